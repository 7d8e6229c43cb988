"""The two regions in a release's archive. West follows east, and was stopped before east's last writes."""

import json
import pathlib
import string

from persistence.released_cluster import APPENDONLY, cluster_of, cut_power, form
from persistence.released_values import TAGS, ask, record_replies, run, slotward, write_definitions, write_keys
from support import harness
from support.certificates import Authority
from support.harness import HOST, eventually

# The sentinels' logs name them, so they are always the same. No other test uses them.
EAST_SENTINEL_PORT, EAST_PORT = 23380, 23011
WEST_SENTINEL_PORT, WEST_PORTS = 23381, (23021, 23022, 23023)
REGION_PORT_OFFSET = 100
# A list in each shard of west. It shows a write that is missing or repeated.
JOURNALS = ["journal" + tag for tag in TAGS]
CENTURY_S = 100 * 365 * 24 * 3600
MIB = 1 << 20


def node_options(name: str, port: int, authority: Authority) -> list[object]:
    certificate, key = authority.issue("region")
    return [
        "--region-name", name, "--region-port", port + REGION_PORT_OFFSET,
        "--region-cert-file", certificate, "--region-key-file", key, "--region-ca-cert-file", authority.trusted,
        # The smallest log has the smallest segments.
        "--region-log-size", "1mb",
        # By default, a node would delete the archived rollback files a week after the release.
        "--rollback-max-age", CENTURY_S,
    ]


def processes(folder: pathlib.Path, authority: Authority) -> tuple[harness.Group, harness.Group]:
    """East and west. No process is started. Certificates expire, so they are not archived but issued for each run."""
    # East has no AOF, from which it would rebuild its region log.
    east_options = {EAST_PORT: node_options("east", EAST_PORT, authority)}
    west_options = {}
    for port, appendonly in zip(WEST_PORTS, APPENDONLY, strict=True):
        west_options[port] = ["--appendonly", appendonly, *node_options("west", port, authority)]
    return (cluster_of(folder / "east", EAST_SENTINEL_PORT, east_options),
            cluster_of(folder / "west", WEST_SENTINEL_PORT, west_options))


def start(*regions: harness.Group) -> None:
    """Starts them together, because each waits for its old leases to end."""
    for region in regions:
        region.start()
    for region in regions:
        eventually(region.promotable, f"{region.folder.name} to serve")


def tool(region: harness.Group, *arguments: object) -> str:
    return slotward("cluster", *arguments, "--cluster", region.nodes[0].address)


def status(region: harness.Group) -> dict:
    return json.loads(region.nodes[0].call("SLOTWARD", "REGIONS"))


def append(region: harness.Group, word: str) -> None:
    port = region.nodes[0].port
    # Tries a write without effect, because a repeated RPUSH would show.
    for key in JOURNALS:
        eventually(lambda: run(port, ["LREM", key, 0, "absent"]), f"{region.folder.name} to accept writes")
        run(port, ["RPUSH", key, word])


def wait_journals(region: harness.Group, *words: str) -> None:
    def has_words(key: str) -> bool:
        found = ask(region.nodes[0].port, ["LRANGE", key, 0, -1])
        assert found.split() == list(words), found
        return True

    for key in JOURNALS:
        eventually(lambda: has_words(key), f"{key} in {region.folder.name} to be {words}")


def wait_following(region: harness.Group) -> None:
    def follows() -> bool:
        now = status(region)
        assert now["region"]["role"] == "follower" and now["region"]["resync"] == "never", now
        for master in now["masters"]:
            assert master["progress"]["streaming"] == master["slots"], master
            assert master["lagMs"] is not None and master["lagMs"] < 1000, master
        return True

    eventually(follows, f"{region.folder.name} to follow")


def stop(region: harness.Group) -> None:
    for process in region.nodes + region.sentinels:
        assert process.stop() == 0, process.log


def lose_writes_in_a_forced_switch(east: harness.Group, west: harness.Group) -> None:
    """Makes west the follower the hard way, which leaves it rollback files, copied slots and a later term."""
    tool(east, "follow", "--source", f"{HOST}:{WEST_PORTS[0] + REGION_PORT_OFFSET}")
    append(west, "first")
    wait_journals(east, "first")
    stop(east)
    append(west, "lost")
    cut_power(west)
    start(east)
    tool(east, "switch", "--force")
    start(west)
    wait_following(west)


def complete_a_log_segment(node: harness.Process) -> None:
    """Only a full segment has an index file. These values fill it, and take almost no room in the archive."""
    def has_index() -> bool:
        node.call("SET", "padding", "x" * MIB)
        return any(node.folder.glob("region-log-*/*.idx"))

    eventually(has_index, "a full segment")
    node.call("DEL", "padding")


def compact_the_raft_log(region: harness.Group) -> None:
    """Grows the log until the sentinel replaces it with a snapshot, which stores the region's role in another form."""
    node, raft = region.nodes[0], region.sentinels[0].folder / "raft"
    first_segment = min(raft.glob("log-*"))
    for letter in string.ascii_lowercase[:18]:
        node.call("ACL", "SETUSER", "padding", "resetkeys", "~" + letter * (MIB // 2))
    node.call("ACL", "DELUSER", "padding")
    eventually(lambda: not first_segment.exists(), "the log's compaction")


def write(folder: pathlib.Path, authority: Authority) -> None:
    east, west = processes(folder, authority)
    form(east, masters=1)
    form(west, masters=2)
    lose_writes_in_a_forced_switch(east, west)

    keys = write_keys(EAST_PORT)
    shared = write_definitions(EAST_PORT)
    record_replies(EAST_PORT, folder, keys=keys, shared=shared)
    append(east, "crossed")
    wait_journals(west, "first", "crossed")
    for command in shared:
        eventually(lambda: ask(WEST_PORTS[0], command) == ask(EAST_PORT, command), f"{command} to cross")
    for node in west.nodes:
        eventually(lambda: node.info("regions")["region_log_bytes"], "the region log to be written")
    states = {region.folder.name: status(region)["region"] for region in (east, west)}
    (folder / "states.json").write_text(json.dumps(states, indent=1))
    cut_power(west)

    # West can get these only from east's region log: from a segment with an index, and from one without.
    append(east, "indexed")
    complete_a_log_segment(east.nodes[0])
    append(east, "last")
    compact_the_raft_log(east)
    stop(east)
