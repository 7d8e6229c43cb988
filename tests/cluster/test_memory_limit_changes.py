"""The tools refuse a `maxmemory` that the stored keys exceed."""

from support import harness
from support.recovery import run


def test_a_limit_below_the_keys_needs_consent(start):
    (node,) = start(plain=0, sentinels=1).nodes
    harness.eventually(lambda: node.call("SET", "large", "x" * (20 << 20)), "writes")
    config = ("cluster", "config", "--cluster", node.address)
    apply = ("cluster", "apply", "--group", "mymaster", "--before-scale-in", node.address)
    assert "maxmemory of 4 bytes" in run(*config, "maxmemory=4", "maxmemory-policy=allkeys-lru", status=1)
    assert "maxmemory of 10 MiB" in run(*config, "MaxMemory=10mb", "--dry-run", status=1)
    assert "maxmemory of 10 MiB" in run(*apply, "--next-maxmemory", "10mb", status=1)
    run(*apply, "--next-maxmemory", "50%")

    # The node's own limit is far below its data, which it cannot evict.
    node.call("CONFIG", "SET", "maxmemory", "5mb")
    assert "--allow-eviction" in run(*config, "maxmemory-policy=allkeys-lru", status=1)
    run(*config, "maxmemory=1gb", "maxmemory-policy=allkeys-lru")
    run(*apply, "--next-maxmemory", "10mb")
    assert "maxmemory of 5 MiB" in run(*config, "--unset", "maxmemory", status=1)
    assert node.call("EXISTS", "large")

    run(*config, "maxmemory=10mb", "--allow-eviction")
    harness.eventually(lambda: not node.call("EXISTS", "large"), "the eviction")
