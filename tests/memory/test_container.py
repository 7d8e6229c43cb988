"""A node reads the memory limit of its cgroup."""

import contextlib

import pytest

from memory.usage import CACHE, MIB
from support import harness
from support.cgroups import limit_container
from support.command_table import DEBUG
from support.resp import Connection


@pytest.mark.privileged
def test_maxmemory_follows_the_limit_of_the_container(folder, tmp_path):
    node = harness.node(folder)
    resize = limit_container(node, tmp_path, 200)
    try:
        node.start()
        assert node.info("memory")["slotward_container_memory"] == 200 * MIB
        assert "memory limit is 200.00M and maxmemory is not set" in node.log
        assert b"container" in Connection(node.port).call("SETRANGE", "key", 300 * MIB, "x")
        node.call("CONFIG", "SET", "maxmemory", "50%")
        assert node.info("memory")["maxmemory"] == 100 * MIB
        resize(400)
        harness.eventually(lambda: node.info("memory")["maxmemory"] == 200 * MIB, "the new limit")
        assert node.client().config_get("maxmemory") == {"maxmemory": "50%"}
    finally:
        node.kill()


@pytest.mark.privileged
def test_clients_that_do_not_read_stay_within_the_container(folder, tmp_path):
    node = harness.node(folder, *CACHE, *DEBUG, "--maxmemory", "70%")
    limit_container(node, tmp_path, 200)
    with contextlib.ExitStack() as stack:
        stack.callback(node.kill)
        node.start()
        node.call("DEBUG", "POPULATE", 14_000, "old", 10_000)
        node.call("HSET", "hash", "field", bytes(10_000))
        for _ in range(10):
            client = stack.enter_context(contextlib.closing(Connection(node.port)))
            client.send_all([("HGET", "hash", "field")] * 2000)
        harness.eventually(lambda: node.info("stats")["evicted_clients"] >= 5, "the clients to be disconnected")
        assert node.info("memory")["used_memory_peak"] < 200 * MIB
        assert node.call("DBSIZE") > 8000
