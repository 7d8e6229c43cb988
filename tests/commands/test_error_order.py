"""Which error a script gets when several apply. The expected replies are those of Redis 8.8."""

from support.harness import HOST, free_port
from support.resp import Connection

LIBRARY = """#!lua name=any
redis.register_function{function_name='read', flags={'no-writes'},
    callback=function(_, words) return redis.pcall(unpack(words)) end}
"""


def test_a_stale_replica_reports_a_missing_function(start_node):
    client = Connection(start_node("--replica-serve-stale-data", "no").port)
    client.call("FUNCTION", "LOAD", LIBRARY)
    client.call("REPLICAOF", HOST, free_port())
    for command in "FCALL", "FCALL_RO":
        assert client.call(command, "read", 0, "PING").startswith(b"MASTERDOWN")
        assert client.call(command, "missing", 0).startswith(b"ERR Function not found")
        assert client.call(command, "read", 1).startswith(b"ERR Number of keys")


def test_a_read_only_function_refuses_sort_as_a_write(start_node):
    client = Connection(start_node().port)
    client.call("FUNCTION", "LOAD", LIBRARY)
    client.call("RPUSH", "list", 1)
    client.call("ACL", "SETUSER", "limited", "on", "nopass", "+@all", "~list")
    client.call("AUTH", "limited", "any")
    assert b"Write commands are not allowed" in client.call("FCALL_RO", "read", 0, "SORT", "list", "GET", "secret*")
    assert b"GET option of SORT denied" in client.call("FCALL_RO", "read", 0, "SORT_RO", "list", "GET", "secret*")
