"""Planned and forced switches, and the end of a pairing."""

import concurrent.futures
import itertools
import shutil
import signal
import time

import pytest

from support.command_table import Client
from support.harness import HOST, eventually
from support.regions import commands_in, disconnected, two_regions, wait_equal
from support.resp import Error


def append_until_refused(region, key):
    """Returns the number of acknowledged writes."""
    client = Client(region.owner(key))
    for count in itertools.count():
        if isinstance(reply := client.call("RPUSH", key, count), Error):
            assert reply.startswith(b"READONLY"), reply
            return count
        # At full speed, the writers take the CPU time that the follower needs to catch up.
        time.sleep(0.002)


@pytest.mark.parametrize("masters", [(2, 1), (0, 0)], ids=["cluster", "group"])
def test_switches_lose_only_what_they_report(folder, masters):
    with (concurrent.futures.ThreadPoolExecutor() as pool,
          two_regions(folder, masters, replicas=1, options=("--appendonly", "yes")) as (east, west)):
        for old, new in [(east, west), (west, east)]:
            keys = [f"{{{tag}}}{old.name}" for tag in "ab"]
            writers = {key: pool.submit(append_until_refused, old, key) for key in keys}
            blocked = pool.submit(old.call, "BLPOP", "empty", 0)
            eventually(lambda: all(new.call("EXISTS", key) == 1 for key in writers), "writes")
            assert "No write was lost" in new.switch()
            assert all(new.call("LLEN", key) == writer.result() for key, writer in writers.items())
            assert isinstance(blocked.result(), Error)
            new.write("list")
            wait_equal(new, old)
        assert not any(east.infos("slots_copied"))

        with disconnected(east, west):
            east.write("list", 7, "lost")
            west.run("switch", "--force")
            west.write("list", 200, "kept")
        wait_equal(west, east)
        assert east.call("LRANGE", "list:0", 0, -1) == [b"x", b"x", b"kept"]
        assert sorted(commands_in(east.loss_reports())) == [["RPUSH", f"list:{n}", "lost"] for n in range(7)]
        assert sum(east.infos("slots_copied")) == (7 if east.master_count else 1)
        # As after a failover during the copy, each write is in two files.
        reports = list(east.loss_reports())
        copies = [shutil.copy(report, f"{folder}/copy-{report.name}") for report in reports]
        assert "7 skipped as duplicates" in west.run("rollback", "--replay", *reports, *copies)
        later = [shutil.copy(report, f"{folder}/later-{report.name}") for report in reports]
        assert "7 skipped as duplicates" in west.run("rollback", "--replay", *later)
        assert west.call("LRANGE", "list:0", -2, -1) == [b"kept", b"lost"]

        wait_equal(west, east)
        assert "both accept writes" in east.run("unfollow")
        for region in (east, west):
            region.write(region.name)
            eventually(lambda: not list(region.folder.glob("*/region-log-*")), "the log's removal")
            for kind in ("paired", "switching", "switched", "unpaired"):
                eventually(lambda: f"region-{kind}" in region.run("history", "--json"), f"the event {kind}")
        assert east.call("EXISTS", "west:0") == 0 and east.call("LLEN", "list:0") == 4


def test_a_switch_that_cannot_finish_is_abandoned(folder):
    with two_regions(folder) as (east, west):
        # The follower holds its links during a pause, so it cannot reach the primary's last write.
        west.nodes[0].call("CLIENT", "PAUSE", 60_000, "WRITE")
        east.write("list")
        assert "switch" in west.refusal("switch")
        east.write("list")
        west.nodes[0].call("CLIENT", "UNPAUSE")
        wait_equal(east, west)
        assert east.infos("role") == ["primary"] and west.infos("term") == [1]


def test_writes_that_wait_through_a_switch_do_not_change_the_new_follower(folder, start_node):
    with two_regions(folder, (0, 0)) as (east, west):
        client, target = Client(east.nodes[0]), start_node()
        client.pipeline([["SET", "k", "v"], ["FT.CREATE", "index", "SCHEMA", "a", "TAG"]])
        wait_equal(east, west)
        target.call("CLIENT", "PAUSE", 300_000, "WRITE")
        client.send_all([["MIGRATE", HOST, target.port, "k", 0, 300_000]])
        eventually(lambda: target.info("clients")["blocked_clients"], "the transfer")
        west.switch()
        target.call("CLIENT", "UNPAUSE")
        assert isinstance(client.read(), Error)
        wait_equal(west, east)

        # A command that may be slow waits until the client has read the earlier replies.
        slow = Client(west.nodes[0])
        slow.send_all([["EVAL_RO", "return ('x'):rep(5e7)", 0], ["FT.DROPINDEX", "index"]])
        length = int(slow.file.readline()[1:]) + 2
        with concurrent.futures.ThreadPoolExecutor() as pool:
            switch = pool.submit(east.switch)
            while concurrent.futures.wait([switch], 0.02).not_done:
                length -= len(slow.file.read(min(length, 200_000)))
            switch.result()
        slow.file.read(length)
        slow.read()
        eventually(lambda: east.nodes[0].call("FT._LIST") == west.nodes[0].call("FT._LIST"), "equal indexes")


def test_a_switch_is_not_forced_while_a_shard_is_down(folder):
    with two_regions(folder, (1, 2)) as (_, west):
        west.nodes[1].kill()
        assert "does not reply" in west.refusal("switch", "--force")
        west.nodes[1].start()
        west.wait_following()
        west.run("switch", "--force")


def test_a_switch_without_a_majority_of_sentinels_is_refused_and_does_not_happen_later(folder):
    with two_regions(folder) as (east, west):
        west.wait_following()
        west.sentinels[0].signal(signal.SIGSTOP)
        reply = Client(west.nodes[0]).call("SLOTWARD", "SWITCH", "FORCE")
        assert isinstance(reply, Error) and b"majority" in reply, reply
        west.sentinels[0].signal(signal.SIGCONT)
        eventually(lambda: west.nodes[0].call("SLOTWARD", "SETTINGS", "SET", "timeout", 100), "a later commit")
        east.write("list", 7)
        west.wait_following()
        wait_equal(east, west)


def test_the_old_primary_follows_once_it_can_write_its_loss_report(folder):
    with two_regions(folder) as (east, west):
        directory = east.nodes[0].folder / "rollback"
        directory.write_text("not a directory")
        with disconnected(east, west):
            east.write("list", 7, "lost")
            west.run("switch", "--force")
        east.wait_problem("cannot save the writes that the primary lacks")
        # Long enough for several retries.
        time.sleep(5)
        assert east.call("LRANGE", "list:0", 0, -1) == [b"lost"]
        directory.unlink()
        wait_equal(west, east)
        assert sorted(commands_in(east.loss_reports())) == [["RPUSH", f"list:{n}", "lost"] for n in range(7)]


def test_temporary_rollback_files_are_removed_only_at_the_start(folder):
    with two_regions(folder, options=("--appendonly", "yes")) as (east, west):
        node = east.nodes[0]
        temporary = node.folder / "rollback" / f"temp-{node.port}-999.rdb"
        temporary.parent.mkdir()
        temporary.write_text("the file of a concurrent save")
        with disconnected(east, west):
            east.write("list", 7, "lost")
            west.run("switch", "--force")
        wait_equal(west, east)
        assert east.loss_reports() and temporary.exists()
        node.kill()
        node.start()
        eventually(lambda: not temporary.exists(), "the file's removal")


def test_reports_list_what_clients_sent(folder):
    with two_regions(folder) as (east, west):
        client, create = Client(east.nodes[0]), ["FT.CREATE", "index", "SCHEMA", "a", "TAG"]
        with disconnected(east, west):
            west.run("switch", "--force")
            client.pipeline([create, ["FLUSHALL"], ["SET", "session", "old", "PX", 50],
                             ["SADDEX", "s", "PX", 50, "MEMBERS", 1, "a"],
                             ["ZADDEX", "z", "PX", 50, "MEMBERS", 1, 1, "a"]])
            eventually(lambda: client.call("DBSIZE") == 0, "the expiry")
            west.call("SET", "session", "new")
        wait_equal(west, east)
        reported = sorted(words[0].upper() for words in commands_in(east.loss_reports()))
        assert reported == ["FLUSHALL", "FT.CREATE", "SADDEX", "SET", "ZADDEX"]
        for path in east.loss_reports():
            west.run("rollback", "--replay", path)
        assert west.call("GET", "session") == b"new" and west.nodes[0].call("FT._LIST") == ["index"]
