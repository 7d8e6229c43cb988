"""A repair discards at most one torn write, and keeps the bytes that it cuts off."""

import os

import pytest

from persistence.test_damage import last_file, refusal
from support.encryption import KeyFile, assert_encrypted, contents
from support.harness import eventually, run_binary
from support.resp import encode

AOF = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")
FIRST = encode(["SET", "order:0", "paid"])


def filled(start_node, *options):
    node = start_node(*AOF, *options)
    for number in range(5):
        node.call("SET", f"order:{number}", "paid")
    return node


def kept(node):
    return sorted(path.read_bytes() for path in node.folder.rglob("*.from-*"))


@pytest.mark.parametrize(("old", "new", "end", "cause"), [
    (b"\r\n", b"\n", "stop", "line ends"),
    (b"\r\n", b"\r", "kill", "line ends"),
    (b"*2\r\n$6\r\nSELECT", b"\xef\xbb\xbf*2\r\n$6\r\nSELECT", "kill", "byte order mark"),
    (FIRST, FIRST.replace(b"$4", b"$9004"), "stop", "reaches beyond the end"),
    (FIRST, FIRST.replace(b"$4", b"$9004"), "kill", "reaches beyond the end"),
    (FIRST, encode(["MULTI"]) + FIRST, "stop", "has no EXEC"),
], ids=["LF", "CR", "BOM", "length", "length without checksum", "MULTI"])
def test_more_than_a_torn_write_is_cut_only_on_request(start_node, old, new, end, cause):
    node = filled(start_node)
    getattr(node, end)()
    damaged = last_file(node).read_bytes().replace(old, new)
    last_file(node).write_bytes(damaged)
    before = contents(node.folder)
    assert cause in refusal(node)
    assert cause in run_binary("check", "aof", node.folder)[1]
    assert contents(node.folder) == before
    node.command += ["--aof-load-corrupt-tail-max-size", "1mb"]
    (tail,) = kept(node.start())
    assert last_file(node).read_bytes() + tail == damaged


def test_each_torn_write_is_kept(start_node):
    node = filled(start_node)
    tails = [FIRST[:9], FIRST[:-3] + b"\0" * 100]
    for tail in tails:
        node.kill()
        last_file(node).write_bytes(last_file(node).read_bytes() + tail)
        assert node.start().call("DBSIZE") == 5
    assert kept(node) == tails
    assert all(path.name in node.log for path in node.folder.rglob("*.from-*"))


def test_bytes_that_cannot_be_decrypted_are_kept(start_node, tmp_path):
    keys = KeyFile(tmp_path)
    node = filled(start_node, *keys.options)
    node.kill()
    torn = last_file(node).read_bytes()[:-5]
    last_file(node).write_bytes(torn)
    assert node.start().call("DBSIZE") == 4
    node.kill()
    assert_encrypted([node], "order:")
    (stored,) = node.folder.rglob("*-stored-*")
    assert run_binary("decrypt", stored, tmp_path / "tail", *keys.options)[0] == 0
    assert (tmp_path / "tail").read_bytes() == torn[int(stored.name.rpartition("-")[2]):]


def test_a_base_that_is_cut_off_is_not_torn(start_node):
    node = filled(start_node, "--aof-use-rdb-preamble", "no")
    node.call("BGREWRITEAOF")
    eventually(lambda: not node.info("persistence")["aof_rewrite_in_progress"], "the rewrite")
    node.kill()
    os.truncate(last_file(node), 0)
    os.truncate(last_file(node, "*.base.aof"), 70)
    assert "is not the last file" in refusal(node)


@pytest.mark.parametrize("lines", [0, 1])
def test_files_that_the_manifest_has_lost_are_kept(start_node, lines):
    node = filled(start_node)
    node.stop()
    increment = last_file(node).read_bytes()
    manifest = node.folder / "appendonlydir" / "appendonly.aof.manifest"
    manifest.write_text("# edited\n" + "".join(manifest.read_text().splitlines(keepends=True)[:lines]))
    (path,) = node.start().folder.rglob("*.incr.aof.unlisted")
    assert path.read_bytes() == increment and path.name in node.log
