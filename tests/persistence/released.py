"""Writes the folders of a small cluster and its backup into tests/persistence/releases, for all later versions to open.

    BINARY=target/release/slotward PYTHONPATH=tests .venv/bin/python -m persistence.released 0.2.0
"""

import json
import pathlib
import sys
import tarfile
import tempfile

import redis

from support import harness
from support.harness import BINARY, HOST, Process, eventually, run_binary

FOLDER = pathlib.Path(__file__).parent / "releases"
# The sentinels' log names them, so they are always the same. No other test uses them.
SENTINEL_PORT, NODE_PORTS = 23379, (23001, 23002, 23003)
FAR = 4_000_000_000_000
LIBRARY = "#!lua name=kept\nredis.register_function('answer', function() return 42 end)"
# With each key a command that reads it whole. A version that lacks a type leaves its key out.
DATA = [
    (["SET", "string", "text", "PXAT", FAR], ["GET", "string"]),
    (["INCRBY", "number", 7], ["GET", "number"]),
    (["SET", "ending", "text", "PXAT", FAR], ["PEXPIRETIME", "ending"]),
    (["RPUSH", "list", *range(300)], ["LRANGE", "list", 0, -1]),
    (["HSET", "hash", "a", 1, "b", "two"], ["HMGET", "hash", "a", "b"]),
    (["HSETEX", "fields", "PXAT", FAR, "FIELDS", 1, "a", 1], ["HPEXPIRETIME", "fields", "FIELDS", 1, "a"]),
    (["SADD", "set", "a", "b", 3], ["SORT", "set", "ALPHA"]),
    (["ZADD", "zset", 1.5, "a", -2, "b"], ["ZRANGE", "zset", 0, -1, "WITHSCORES"]),
    (["XADD", "stream", "1-1", "a", 1], ["XRANGE", "stream", "-", "+"]),
    (["XGROUP", "CREATE", "group", "readers", 0, "MKSTREAM"], ["XPENDING", "group", "readers"]),
    (["PFADD", "unique", *range(100)], ["PFCOUNT", "unique"]),
    (["ARSET", "array", 1000, "a"], ["ARGET", "array", 1000]),
    (["VADD", "vectors", "VALUES", 2, 1, 2, "a"], ["VEMB", "vectors", "a"]),
    (["JSON.SET", "json", "$", '{"a":[1,2.5,null]}'], ["JSON.GET", "json"]),
    (["TS.ADD", "series", 1000, 1.5, "LABELS", "a", "b"], ["TS.RANGE", "series", "-", "+"]),
    (["BF.ADD", "bloom", "a"], ["BF.EXISTS", "bloom", "a"]),
    (["CF.ADD", "cuckoo", "a"], ["CF.COUNT", "cuckoo", "a"]),
    (["FT.SUGADD", "suggestions", "apple", 1], ["FT.SUGGET", "suggestions", "ap"]),
]


def processes(folder: pathlib.Path) -> harness.Group:
    """One sentinel, a master with snapshots, a master with a log, and a replica. None is started."""
    group, sentinel = harness.Group(folder, sentinel_count=1), f"{HOST}:{SENTINEL_PORT}"
    group.sentinels[0].folder.rmdir()
    command = [BINARY, "sentinel", "--port", SENTINEL_PORT, "--dir", ".", "--bind", HOST, "--peers", sentinel]
    group.sentinels = [Process(command, SENTINEL_PORT, folder / "sentinel")]
    for port, log in zip(NODE_PORTS, ["no", "yes", "yes"], strict=True):
        options = ["--sentinels", sentinel, "--cluster-enabled", "yes", "--appendonly", log]
        group.nodes.append(harness.node(folder, *options, port=port))
    return group


def ask(port: int, command: list[object]) -> str:
    """The reply of whichever node has the key, as redis-cli prints it."""
    return harness.redis_cli("-c", "-p", port, *command)


def slotward(*arguments: object) -> None:
    status, out, err = run_binary(*arguments)
    assert status == 0, out + err


def write(folder: pathlib.Path) -> None:
    group = processes(folder).start()
    first, port = group.nodes[0], NODE_PORTS[0]
    slotward("cluster", "form", *(node.address for node in group.nodes), "--masters", 2,
             "--sentinels", group.sentinels[0].address)
    eventually(group.promotable, "the cluster")
    reads = [read for command, read in DATA if not ask(port, command).startswith("ERR unknown command")]
    master = next(node for node in group.nodes if node.info("replication")["role"] == "master")
    master.call("FUNCTION", "LOAD", LIBRARY)
    master.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read")
    slotward("cluster", "config", "--cluster", first.address, "maxmemory-policy=volatile-lru")
    shared = [["FUNCTION", "LIST"], ["ACL", "GETUSER", "reader"], ["CONFIG", "GET", "maxmemory-policy"]]
    try:
        master.call("FT.CREATE", "index", "PREFIX", 1, "hash", "SCHEMA", "b", "TEXT")
        shared.append(["FT.SEARCH", "index", "two", "NOCONTENT"])
    except redis.ResponseError as error:
        assert "unknown command" in str(error)
    slotward("backup", folder / "backup", "--cluster", first.address)
    replies = {"keys": [[read, ask(port, read)] for read in reads], "shared": [[one, ask(port, one)] for one in shared]}
    (folder / "replies.json").write_text(json.dumps(replies, indent=1))
    for node in group.nodes:
        node.call("SAVE")
    # As after a power cut: nobody hands over.
    for process in group.sentinels + group.nodes:
        process.kill()
        process.log_path.unlink()


def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False)


def main() -> None:
    (version,) = sys.argv[1:]
    assert version in run_binary("--version")[1].split(), f"{BINARY} is not of version {version}"
    FOLDER.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        write(pathlib.Path(folder))
        with tarfile.open(FOLDER / f"{version}.tar.gz", "w:gz") as archive:
            archive.add(folder, ".", filter=without_owner)


if __name__ == "__main__":
    main()
