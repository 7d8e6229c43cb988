"""`redis.set_repl` and the AOF."""


def test_a_write_for_the_aof_alone_survives_a_crash(start_node):
    node = start_node("--appendonly", "yes", "--appendfsync", "always")
    for target in ("REPL_AOF", "REPL_NONE"):
        node.call("EVAL", f"redis.set_repl(redis.{target}) redis.call('SET', KEYS[1], 1)", 1, target)
    node.kill()
    assert node.start().call("KEYS", "*") == ["REPL_AOF"]
