"""The two active regions in a release's archive. Each has changes that the other has not received."""

import json
import pathlib
from typing import NamedTuple

from persistence.released_cluster import cluster_of, form, rewrite_aof
from persistence.released_regions import REGION_PORT_OFFSET, node_options, start, status, stop, tool
from persistence.released_values import FAR, for_key, run
from support import harness
from support.certificates import Authority
from support.harness import HOST, eventually

# The sentinels' logs name them, so they are always the same. No other test uses them.
EAST_SENTINEL_PORT, EAST_PORT = 23383, 23051
WEST_SENTINEL_PORT, WEST_PORT = 23384, 23061
# The IDs of entries depend on the time, and the whole reply of XINFO would change with each new field.
ENTRIES = "local v = {} for i, e in ipairs(redis.call('XRANGE', KEYS[1], '-', '+')) do v[i] = e[2][2] end return v"
LAG = "redis.setresp(3) return redis.call('XINFO', 'GROUPS', KEYS[1])[1].map['lag']"


class Change(NamedTuple):
    key: str
    # These writes have reached both regions.
    common: list[str]
    # These have not, so they are concurrent. West's come later.
    east: list[str]
    west: list[str]
    # Reads, and the words of their replies after the merge.
    merged: dict[str, str]


CHANGES = [
    Change("unchanged", ["SET KEY old"], [], [], {"GET KEY": "old"}),
    Change("new-in-east", [], ["SET KEY east"], [], {"GET KEY": "east"}),
    Change("new-in-west", [], [], ["SET KEY west"], {"GET KEY": "west"}),
    Change("deleted-in-east", ["SET KEY old"], ["DEL KEY"], [], {"EXISTS KEY": "0"}),
    Change("deleted-in-west", ["HSET KEY a 1"], [], ["DEL KEY"], {"EXISTS KEY": "0"}),
    Change("string", ["SET KEY old"], ["SET KEY east"], ["SET KEY west"], {"GET KEY": "west"}),
    Change("types", [], ["HSET KEY a 1"], ["SET KEY west"], {"HGETALL KEY": "a 1"}),
    Change("ttl", ["SET KEY old"], [f"PEXPIREAT KEY {FAR + 1}"], [f"PEXPIREAT KEY {FAR}"],
           {"PEXPIRETIME KEY": f"{FAR + 1}"}),
    Change("counter", ["INCRBY KEY 1"], ["INCRBY KEY 10"], ["INCRBY KEY 100"], {"GET KEY": "111"}),
    Change("float", ["INCRBYFLOAT KEY 1"], ["INCRBYFLOAT KEY 0.5"], ["INCRBYFLOAT KEY 0.25"], {"GET KEY": "1.75"}),
    Change("reset", ["INCRBY KEY 1"], ["INCRBY KEY 10", "DEL KEY"], ["INCRBY KEY 100"], {"GET KEY": "100"}),
    Change("hash", ["HSET KEY a 1 b 2 n 1"], ["HDEL KEY a", "HINCRBY KEY n 10"], ["HSET KEY c 3", "HINCRBY KEY n 100"],
           {"HMGET KEY b c n": "2 3 111", "HLEN KEY": "3"}),
    Change("deleted-hash", ["HSET KEY a 1"], ["DEL KEY"], ["HSET KEY b 2"], {"HGETALL KEY": "b 2"}),
    Change("fields", ["HSET KEY a 1 b 2"], [f"HPEXPIREAT KEY {FAR} FIELDS 1 a"], [f"HPEXPIREAT KEY {FAR} FIELDS 1 b"],
           {"HPEXPIRETIME KEY FIELDS 2 a b": f"{FAR} {FAR}"}),
    Change("set", ["SADD KEY a b c"], ["SREM KEY a", "SADD KEY d"], ["SREM KEY b", "SADD KEY e"],
           {"SORT_RO KEY ALPHA": "c d e"}),
    Change("zset", ["ZADD KEY 1 a 2 b 3 c"], ["ZINCRBY KEY 10 a", "ZADD KEY GT 9 c"],
           ["ZINCRBY KEY 100 a", "ZREM KEY b", "ZADD KEY GT 5 c"], {"ZRANGE KEY 0 -1 WITHSCORES": "c 9 a 111"}),
    Change("list", ["RPUSH KEY a b c"], ["LPOP KEY", "RPUSH KEY east"], ["RPOP KEY", "RPUSH KEY west"],
           {"LRANGE KEY 0 -1": "b east west"}),
    Change("stream", ["XADD KEY * from old"], ["XTRIM KEY MAXLEN 0", "XADD KEY * from east"], ["XADD KEY * from west"],
           {f'EVAL_RO "{ENTRIES}" 1 KEY': "east west"}),
    Change("group", ["XADD KEY * a 1", "XGROUP CREATE KEY readers 0"],
           ["XREADGROUP GROUP readers one NOACK STREAMS KEY >"], [], {f'EVAL_RO "{LAG}" 1 KEY': "0"}),
    Change("unique", ["PFADD KEY a"], ["PFADD KEY b"], ["PFADD KEY c"], {"PFCOUNT KEY": "3"}),
    Change("json", ["""JSON.SET KEY $ '{"a":1,"n":1}'"""], ["JSON.DEL KEY $.a", "JSON.NUMINCRBY KEY $.n 10"],
           ["JSON.SET KEY $.b [2]", "JSON.NUMINCRBY KEY $.n 100"],
           {"JSON.GET KEY $.a": "[]", "JSON.GET KEY $.b": "[[2]]", "JSON.GET KEY $.n": "[111]"}),
]
# Each change is made to two keys. In west, one has its metadata in the AOF's base file, and one in the increment.
SUFFIXES = ("-base", "-increment")


def processes(folder: pathlib.Path, authority: Authority) -> tuple[harness.Group, harness.Group]:
    """East with snapshots, and west with an AOF. No process is started."""
    east = node_options("east", EAST_PORT, authority)
    west = ["--appendonly", "yes", "--appendfsync", "always", *node_options("west", WEST_PORT, authority)]
    return (cluster_of(folder / "east", EAST_SENTINEL_PORT, {EAST_PORT: east}),
            cluster_of(folder / "west", WEST_SENTINEL_PORT, {WEST_PORT: west}))


def wait_settled(*regions: harness.Group) -> None:
    """Waits until all slots exchange writes and the metadata is dropped, which needs every region to have them."""
    def is_settled(region: harness.Group) -> bool:
        (master,) = status(region)["active"]["masters"]
        assert master["receiving"] == master["slots"], master
        return region.nodes[0].info("regions")["region_metadata_bytes"] == 0

    eventually(lambda: all(map(is_settled, regions)), "the regions to converge")


def wait_writable(region: harness.Group) -> None:
    """Tries a write without effect, because a repeated increment would show."""
    eventually(lambda: run(region.nodes[0].port, ["DEL", "absent"]), f"{region.folder.name} to accept writes")


def change(region: harness.Group, part: str, *suffixes: str) -> None:
    """Runs one column of `CHANGES`."""
    wait_writable(region)
    for suffix in suffixes:
        for row in CHANGES:
            for line in getattr(row, part):
                run(region.nodes[0].port, for_key(line, row.key + suffix))


def write_merged_replies(folder: pathlib.Path) -> None:
    """They are archived because `CHANGES` may grow. They cannot be recorded, because nothing has merged yet."""
    replies = [[for_key(line, row.key + suffix), "\n".join(words.split()) + "\n"]
               for suffix in SUFFIXES for row in CHANGES for line, words in row.merged.items()]
    (folder / "replies.json").write_text(json.dumps({"merged": replies}, indent=1))


def write(folder: pathlib.Path, authority: Authority) -> None:
    east, west = processes(folder, authority)
    form(east, masters=1)
    form(west, masters=1)
    tool(west, "join", "--peer", f"{HOST}:{EAST_PORT + REGION_PORT_OFFSET}")
    change(east, "common", *SUFFIXES)
    wait_settled(east, west)

    # From here on, the regions never run at the same time.
    stop(west)
    change(east, "east", *SUFFIXES)
    stop(east)
    start(west)
    change(west, "west", SUFFIXES[0])
    rewrite_aof(west.nodes[0])
    change(west, "west", SUFFIXES[1])
    west.kill()
    (west.nodes[0].folder / "dump.rdb").unlink(missing_ok=True)
    write_merged_replies(folder)
