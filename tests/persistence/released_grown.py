"""A cluster in a release's archive that has gained a shard during a continuous backup.

It also holds the formats that the first cluster lacks: in-sync writes as a setting of its shards, the saved graph of a
vector index, and Bloom filters that hash like Valkey's.
"""

import json
import pathlib
import random

from persistence.released_cluster import cluster_of, cut_power
from persistence.released_values import TAGS, Command, record_replies, run, slotward
from support import harness
from support.following import Following
from support.harness import eventually

# No other test uses them.
SENTINEL_PORT, NODE_PORTS = 23385, (23071, 23072)
VECTORS = 200
BACKUP_FORMAT = 3


def processes(folder: pathlib.Path) -> harness.Group:
    return cluster_of(folder, SENTINEL_PORT, {port: ["--write-acks", "insync"] for port in NODE_PORTS})


def vector(number: int) -> str:
    """Four floats whose bytes are letters, so that a query can be recorded as text."""
    return "".join(random.Random(number).choices("ABCDEFGH", k=16))


def write_vectors(port: int) -> list[Command]:
    """Returns the commands that read them."""
    run(port, ["FT.CREATE", "vectors", "PREFIX", 1, "vector", "SCHEMA", "v", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32",
               "DIM", 4, "DISTANCE_METRIC", "L2"])
    for number in range(VECTORS):
        run(port, ["HSET", f"vector{number}{TAGS[number % 2]}", "v", vector(number)])
    # With that many candidates, the result does not depend on how the graph was built.
    nearest = f"*=>[KNN 1 @v $v EF_RUNTIME {VECTORS}]"
    return [["FT.SEARCH", "vectors", nearest, "NOCONTENT", "DIALECT", 2, "PARAMS", 2, "v", vector(number)]
            for number in range(4)]


def write_filters(port: int) -> list[Command]:
    """Returns the commands that read them."""
    keys = ["seeded" + tag for tag in TAGS]
    for key in keys:
        run(port, ["BF.INSERT", key, "SEED", "s" * 32, "ITEMS", "a", "b"])
    return [["BF.MEXISTS", key, "a", "b", "c"] for key in keys]


def write(folder: pathlib.Path) -> None:
    group = processes(folder).start()
    first, second = group.nodes
    slotward("cluster", "form", first.address, "--masters", 1, "--sentinels", group.sentinels[0].address)
    with Following(folder / "backup", first) as following:
        following.catch_up()
        keys = write_vectors(first.port)
        slotward("cluster", "add", second.address, "--master", "--cluster", first.address)
        keys += write_filters(first.port)
        following.catch_up()
        assert following.stop() == 0
    formats = {json.loads(path.read_text())["format"] for path in folder.glob("backup/*/0*.json")}
    assert BACKUP_FORMAT in formats, formats

    def are_graphs_complete() -> bool:
        return all(node.info("search")["search_unlinked_vectors"] == 0 for node in group.nodes)

    eventually(are_graphs_complete, "the graphs")
    record_replies(first.port, folder, keys=keys)
    cut_power(group)
