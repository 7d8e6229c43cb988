"""Settings that all nodes of a group share."""

import json
import subprocess

from support import harness
import redis
from support.harness import eventually


def setting(node, name):
    return node.client().config_get(name)[name]


def cluster_config(group, *arguments):
    """`slotward cluster config` of a running group: (exit status, what it says)."""
    command = [harness.BINARY, "cluster", "config", "--cluster", group.nodes[0].address, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    return done.returncode, done.stdout + done.stderr


def test_nodes_share_settings_from_their_start_on(plain_group):
    first, second, third = plain_group.nodes
    second.client().config_set("timeout", 77)
    status, said = cluster_config(plain_group, "timeout=120", "maxmemory=1gb", "--dry-run")
    assert status == 0 and "timeout: each node's own -> 120" in said, said
    assert setting(first, "timeout") == "0", "nothing is done"
    third.kill()
    # Those that run have them; the one that does not is told to.
    client = first.client()
    assert client.execute_command("SLOTWARD SETTINGS SET", "timeout", "120", "maxmemory", "1gb")[0] == 1
    for node in (first, second):
        eventually(lambda: setting(node, "maxmemory") == str(1 << 30), "it has them")
        assert setting(node, "timeout") == "120"
    third.start()
    eventually(lambda: setting(third, "timeout") == "120", "so has who was away")
    try:
        second.client().config_set("timeout", 5)
        raise AssertionError("it went its own way")
    except redis.ResponseError as error:
        assert "share" in str(error)
    for sentinel in plain_group.sentinels:
        sentinel.kill()
    third.kill()
    third.start()
    assert setting(third, "timeout") == "120", "it needs no sentinel for that"
    for sentinel in plain_group.sentinels:
        sentinel.start()
    eventually(lambda: cluster_config(plain_group, "--unset", "timeout")[0] == 0, "they are back")
    own = ["0", "77", "0"]
    eventually(lambda: [setting(node, "timeout") for node in plain_group.nodes] == own, "each has its own again")
    status, said = cluster_config(plain_group, "--json")
    assert status == 0 and json.loads(said) == {"version": 2, "settings": {"maxmemory": "1gb"}}


def test_what_cannot_be_shared_is_refused(start):
    plain_group = start(plain=0, sentinels=1)
    for pair, why in [("port=1", "cluster-wide"), ("hz=many", "integer"), ("nonsense=1", "Unknown option")]:
        status, said = cluster_config(plain_group, pair)
        assert status == 1 and why in said, said
    status, said = cluster_config(plain_group, "--unset", "hz")
    assert status == 0 and "do not share" in said, "there is nothing left to do"
