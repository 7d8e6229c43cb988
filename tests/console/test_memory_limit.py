"""The console refuses a `maxmemory` that the stored keys exceed."""


def test_a_limit_without_its_unit_is_refused(console, start_node):
    node = start_node("--maxmemory-policy", "allkeys-lru")
    node.call("SET", "key", "value")
    api = console(node)
    api.post("session", {"readOnly": False})
    for words in (["config", "set"], ["SLOTWARD", "SETTINGS", "SET"]):
        reply = api.post("command", {"arguments": [*words, "maxmemory", "4"], "confirm": True}, want=400)
        assert "maxmemory of 4 bytes" in reply["error"]
    api.post("command", {"arguments": ["CONFIG", "SET", "maxmemory", "4gb"], "confirm": True})
    assert node.info("memory")["maxmemory"] == 4 << 30
    assert node.call("DBSIZE") == 1
