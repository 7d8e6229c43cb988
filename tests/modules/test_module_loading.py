"""`loadmodule`, `MODULE` and the settings of modules."""

import pathlib

from modules.test_module_commands import is_error
from support import harness
from support.command_table import Client
from support.harness import eventually
from support.modules import THREADED, probe

ENABLED = ("--enable-module-command", "yes")


def test_a_module_is_loaded_and_unloaded(start_node):
    node = start_node(*ENABLED)
    client, queued = Client(node), Client(node)
    count = client.call("COMMAND", "COUNT")
    for _ in range(2):
        client.check("MODULE", "LOADEX", probe(), "CONFIG", "probe.limit", 9, "ARGS", "plain")
        assert client.call("MODULE", "LIST")[-1][1::2] == [b"probe", 7, probe().encode(), [b"plain"]]
        assert client.pipeline([("CONFIG", "GET", "probe.*"), ("P.COUNT",)]) == [[b"probe.limit", b"9"], 1]
        assert is_error(client.call("MODULE", "LOAD", probe()), "already loaded")
        queued.pipeline([("MULTI",), ("P.COUNT",), ("P.LAST", "k")])
        client.check("ACL", "SETUSER", "u", "+p.count")
        assert is_error(client.call("MODULE", "UNLOAD", "probe"), "user 'u'")
        client.check("ACL", "DELUSER", "u")
        client.check("MODULE", "UNLOAD", "probe")
        assert [is_error(reply, "was unloaded") for reply in queued.call("EXEC")] == [True, True]
        assert is_error(client.call("P.COUNT"), "unknown command")
        assert client.call("COMMAND", "COUNT") == count
    client.check("MODULE", "LOAD", probe())
    assert is_error(client.call("MODULE", "UNLOAD", "probe"), "data types")


def test_a_failed_load_names_its_cause(start_node):
    client = Client(start_node(*ENABLED))
    for words, cause in [((probe(), "ARGS", "events"), "RedisModule_SubscribeToKeyspaceEvents"),
                         ((probe(*THREADED), "ARGS", "events"), "RedisModule_SubscribeToKeyspaceEvents"),
                         ((probe(), "ARGS", "unsaved"), "probe-tmp no rdb_save"), (("/none.so",), "No such file"),
                         ((probe(), "ARGS", "named", "get"), "'get' already exists"), (("libm.so.6",), "OnLoad"),
                         ((probe(), "CONFIG", "probe.limit", 5000), "between 0 and 4096"), ((__file__,), "execute"),
                         ((probe(), "CONFIG", "probe.none", 1), "probe.none"), (("/lib/rejson.so",), "built in")]:
        assert is_error(client.call("MODULE", "LOADEX", *words), cause), words
        assert is_error(client.call("P.COUNT"), "unknown command")
    client.check("MODULE", "LOAD", probe())


def test_a_module_replaces_the_built_in_throttle(start_node):
    client = Client(start_node(*ENABLED, "--loadmodule", probe(), "named", "cl.throttle"))
    assert client.call("CL.THROTTLE", "u", 15, 30, 60) == 1
    client.check("MODULE", "UNLOAD", "probe")
    assert client.call("CL.THROTTLE", "u", 15, 30, 60) == [0, 16, 15, -1, 2]


def test_a_node_starts_without_a_module_unless_it_is_required(start_node, folder):
    node = start_node("--loadmodule", probe(), "events", "--probe.limit", 1)
    assert "RedisModule_SubscribeToKeyspaceEvents" in node.log
    assert is_error(Client(node).call("MODULE", "LOAD", probe()), "not allowed")
    start_node("--loadmodule", "/opt/redisearch.so", "--loadmodule-required", "yes")
    for options, cause in [(("--loadmodule", "/none.so", "--loadmodule-required", "yes"), "/none.so"),
                           (("--loadmodule", probe(), "--probe.typo", 1), "probe.typo"),
                           (("--requirpass", "x", "--loadmodule", "/opt/redisearch.so"), "'requirepass'?")]:
        status, out, error = harness.run_binary("server", "--port", harness.free_port(), "--dir", folder, *options)
        assert status != 0 and cause in out + error


def test_config_rewrite_keeps_modules_and_their_settings(folder):
    path = pathlib.Path(folder) / "node.conf"
    path.write_text("enable-module-command yes\n")
    node = harness.node(folder)
    node.command.insert(2, str(path))
    client = Client(node.start())
    client.check("MODULE", "LOAD", probe(), "plain")
    client.check("CONFIG", "SET", "probe.limit", 7)
    assert is_error(client.call("CONFIG", "SET", "probe.limit", 8, "maxmemory", "x"), "maxmemory")
    client.check("CONFIG", "REWRITE")
    node.stop()
    client = Client(node.start())
    assert client.call("CONFIG", "GET", "probe.limit")[1] == b"7"
    client.check("MODULE", "UNLOAD", "probe")
    client.check("CONFIG", "REWRITE")
    assert "probe" not in path.read_text()


def test_a_setting_without_a_prefix_is_read_and_rewritten(folder):
    path = pathlib.Path(folder) / "node.conf"
    path.write_text(f"hurry yes\nloadmodule {probe()} plain\nenable-module-command yes\n")
    node = harness.node(folder)
    node.command.insert(2, str(path))
    client = Client(node.start())
    assert client.call("CONFIG", "GET", "go-*") == [b"go-fast", b"yes"]
    client.check("CONFIG", "REWRITE")
    assert "go-fast yes" in path.read_text() and "hurry" not in path.read_text()
    client.check("MODULE", "UNLOAD", "probe")
    client.check("CONFIG", "REWRITE")
    assert "go-fast" not in path.read_text()


def test_a_node_that_loads_a_module_late_applies_the_clusters_rules(start, start_node):
    first, late = start("--cluster-enabled", "yes"), start_node("--cluster-enabled", "yes", *ENABLED)
    harness.join([first, late])
    eventually(lambda: first.call("ACL", "SETUSER", "u", "on", "nopass", "~*", "&*", "+@all", "-p.count"), "the user")
    client = Client(late)
    eventually(lambda: client.check("AUTH", "u", ""), "the user to arrive")
    assert "lack the module probe/7" in harness.run_binary("cluster", "doctor", "--cluster", first.address)[1]
    client.check("MODULE", "LOAD", probe())
    assert is_error(client.call("P.COUNT"), "NOPERM")
