"""A node reads the memory limit of its cgroup."""

import pytest

from memory.usage import MIB
from support import harness
from support.cgroups import limit_container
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
