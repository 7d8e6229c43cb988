"""What is over goes first, and goes soon: keys, fields of hashes, under a memory limit, on a promoted replica."""

import pytest

from support.harness import eventually

MIB = 1 << 20


@pytest.fixture
def client(start_node):
    return start_node("--enable-debug-command", "yes").client()


def write_short(client, count, prefix="short", live_ms=1, size=1000):
    """Writes keys that live for a moment; the replies."""
    pipe = client.pipeline(transaction=False)
    for number in range(count):
        pipe.set(f"{prefix}:{number}", "v" * size, px=live_ms)
    return pipe.execute(raise_on_error=False)


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru", "allkeys-random", "volatile-ttl"])
def test_dead_keys_make_room_before_anything_that_lives(client, policy):
    client.config_set("maxmemory-policy", policy)
    client.mset({f"lasting:{number}": "v" * 100 for number in range(2000)})
    # Keys with an end of their own, which a `volatile` policy may take.
    for number in range(2000):
        client.set(f"tomorrow:{number}", "v" * 100, ex=86_400)
    client.config_set("maxmemory", client.info("memory")["used_memory"] + 8 * MIB)
    # Only who needs memory removes something now.
    client.execute_command("DEBUG", "PAUSE-CRON", "1")
    # Fewer than 8,400 values of 1,000 bytes fit.
    for batch in range(30):
        replies = write_short(client, 1000, f"short:{batch}")
        assert all(reply is True for reply in replies), next(reply for reply in replies if reply is not True)
    assert client.info("stats")["evicted_keys"] == 0
    assert client.info("stats")["expired_keys"] > 20_000
    for prefix in ("lasting", "tomorrow"):
        assert client.exists(*(f"{prefix}:{number}" for number in range(2000))) == 2000


@pytest.mark.parametrize("tag", ["", "{one}"])
def test_all_that_is_over_goes_by_itself(client, tag):
    client.mset({f"{tag}lasting:{number}": "v" for number in range(1000)})
    for batch in range(20):
        write_short(client, 5000, f"{tag}short:{batch}", size=10)
    eventually(lambda: client.dbsize() == 1000, "everything that is over goes")
    eventually(lambda: client.info("stats")["expired_keys"] >= 100_000, "all of it is counted")
    assert client.info("keyspace")["db0"]["expires"] == 0


def test_fields_of_hashes_go_by_themselves(client):
    pipe = client.pipeline(transaction=False)
    for number in range(5000):
        pipe.hset(f"hash:{number}", mapping={"stays": 1, "goes": 2})
        pipe.hpexpire(f"hash:{number}", 1, "goes")
    pipe.hset("large", mapping={f"field:{number}": number for number in range(20_000)})
    pipe.hpexpire("large", 1, *(f"field:{number}" for number in range(19_000)))
    pipe.execute()
    # Nobody reads them: what is kept of them gets smaller.
    eventually(lambda: client.info("stats")["expired_subkeys"] == 24_000, "fields go")
    assert client.hlen("large") == 1000 and client.hlen("hash:17") == 1


def test_a_promoted_replica_removes_what_its_master_left(start_node, client):
    replica = start_node().client()
    replica.replicaof("127.0.0.1", client.connection_pool.connection_kwargs["port"])
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the replica follows")
    client.execute_command("DEBUG", "SET-ACTIVE-EXPIRE", "0")
    write_short(client, 20_000, size=10)
    client.set("lasting", "v")
    # A replica that is behind applies writes in parallel: the last one may show before the others.
    assert client.wait(1, 20_000) == 1
    assert replica.dbsize() == 20_001, "its master says when they go"
    replica.replicaof("NO", "ONE")
    eventually(lambda: replica.dbsize() == 1, "it removes them itself now")


def test_a_writable_replica_removes_what_was_written_to_it(start_node, client):
    replica = start_node("--replica-read-only", "no").client()
    replica.replicaof("127.0.0.1", client.connection_pool.connection_kwargs["port"])
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the replica follows")
    write_short(replica, 20_000, "own", size=10)
    replica.set("own:later", "v", ex=1000)
    replica.set("own:stays", "v")
    eventually(lambda: replica.dbsize() == 2, "its own keys go, too")
