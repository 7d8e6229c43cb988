"""What an operator meets around the data path: certificates, passwords, memory and figures."""

import os
import shutil

import pytest

from support.command_table import Client
from support.harness import eventually
from support.regions import commands_in, disconnected, two_regions, wait_equal


def test_a_forced_switch_needs_no_certificate_and_can_be_taken_back(folder):
    with two_regions(folder, (1, 2)) as (east, west):
        assert "already the primary" in east.run("switch", "--force") and east.infos("term") == [1]
        authority = west.authority

        def install(name, days):
            for new, path in zip(authority.issue(name, days=days), authority.issue("region")):
                shutil.copy(new, path)

        install("expired", 0)
        west.wait_problem("has expired")
        with disconnected(east, west):
            west.run("switch", "--force")
            west.write("list", 1, "lost")
            east.run("switch", "--force")
            east.write("list", 1, "kept")
            install("renewed", 30)
        wait_equal(east, west)
        assert west.call("LRANGE", "list:0", 0, -1) == [b"kept"]
        assert list(commands_in(west.loss_reports())) == [["RPUSH", "list:0", "lost"]]


@pytest.mark.parametrize("masters", [(1, 1), (0, 0)], ids=["one-hash-tag", "group"])
def test_a_follower_needs_no_more_memory_than_the_primary(folder, masters):
    with two_regions(folder, masters, follow=False) as (east, west):
        script = "for n = 1, 10000 do redis.call('SET', string.format('{a}%d:%099d', ARGV[1], n), n, 'EX', 9999) end"
        for part in range(5):
            east.nodes[0].call("EVAL", script, 1, "a", part)
        # Pairing adds the same tables and buffers on both sides.
        west.nodes[0].call("CONFIG", "SET", "maxmemory", east.nodes[0].info("memory")["used_memory"] + 3_000_000)
        west.run("follow", "--source", east.source)
        assert west.nodes[0].call("DBSIZE") == 50_000


def test_the_primary_reports_what_is_left_to_send(folder):
    with two_regions(folder) as (east, west):
        master = east.nodes[0]
        with disconnected(east, west):
            eventually(lambda: east.infos("links") == [0], "the link to close")
            Client(master).pipeline([["SET", number, os.urandom(10_000)] for number in range(600)])
            assert 6e6 < east.infos("behind_bytes")[0] < 7e6
            master.call("CONFIG", "SET", "region-bytes-per-second", 100_000)
        eventually(lambda: west.nodes[0].call("DBSIZE"), "the first writes")
        assert 3e6 < east.infos("behind_bytes")[0] < 7e6 and east.infos("slots_behind")[0] > 500
        assert "follower region is behind" in " ".join(east.tool("doctor")[1].split())
        master.call("CONFIG", "SET", "region-bytes-per-second", 0)
        eventually(lambda: east.infos("behind_bytes") + east.infos("slots_behind") == [0, 0], "the catch-up")


def test_a_switch_to_an_incomplete_copy_can_be_taken_back(folder):
    with two_regions(folder, (0, 0), follow=False, options=("--region-bytes-per-second", 100_000)) as (east, west):
        east.call("SET", "large", os.urandom(6 << 20))
        west.run("follow", "--source", east.source, "--no-wait")
        assert "--allow-incomplete" in west.refusal("switch", "--force")
        west.run("switch", "--force", "--allow-incomplete")
        west.write("list", 1)
        east.nodes[0].call("CONFIG", "SET", "region-bytes-per-second", 0)
        east.wait_problem("the primary lacks writes")
        east.run("switch", "--force")
        wait_equal(east, west)
        assert west.call("STRLEN", "large") == 6 << 20


def test_a_new_password_in_the_primary_does_not_lock_the_follower_out(folder):
    login = ("--user", "member", "on", ">old", "~*", "&*", "+@all", "--masteruser", "member", "--masterauth", "old")
    with two_regions(folder, (1, 2), follow=False, replicas=1, options=login) as (east, west):
        west.run("follow", "--source", east.source, "--with-users")

        def accepts(node, word):
            return Client(node).pipeline([["AUTH", "member", word], ["ACL", "WHOAMI"]])[1] == b"member"

        def accepted():
            return [word for word in ("old", "new") if any(accepts(node, word) for node in west.nodes)]

        def assert_replicates(key):
            for node in west.nodes:
                node.call("CLIENT", "KILL", "TYPE", "replica")
            east.write(key, 7)
            wait_equal(east, west)

        east.run("password", "member", "--new-pass", "new")
        assert "region west" in "".join(east.tool("password", "member", "--new-pass", "new", "--end-old")[1:])
        for region in (east, west):
            region.wait_problem("masterauth")
        eventually(lambda: accepted() == ["new"], "the revocation")
        assert_replicates("with a generated password")
        west.run("config", "masterauth=new")
        eventually(lambda: accepted() == ["new"] and not east.problems() + west.problems(), "the primary's users")
        Client(east.nodes[0]).check("ACL", "SETUSER", "member", "-psync")
        west.wait_problem("masterauth")
        assert "-psync" not in str(Client(west.nodes[0]).check("ACL", "GETUSER", "member"))
        Client(east.nodes[0]).check("ACL", "SETUSER", "member", "off")
        eventually(lambda: not accepted(), "the user to be locked out")
        assert_replicates("with a disabled user")
