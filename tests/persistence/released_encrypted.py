"""The encrypted cluster in a release's archive, and its encrypted backup. The keys are public, and not archived."""

import base64
import hashlib
import pathlib

from persistence.released_cluster import cluster_of, cut_power, form, write_user_and_setting
from persistence.released_values import record_replies, slotward, write_definitions, write_keys
from support import harness
from support.encryption import KeyFile, assert_encrypted

# The sentinel's log names them, so they are always the same. No other test uses them.
SENTINEL_PORT, SNAPSHOT_PORT, AOF_PORT = 23382, 23031, 23032
# The archives can be read only while these keys stay the same.
KEY = base64.b64encode(hashlib.sha256(b"the test key of released data").digest()).decode()
# The age key whose 32 bytes are all 0x42.
AGE_IDENTITY = "AGE-SECRET-KEY-1" + "GFPYYSJZ" * 6 + "GFPQ4EGAEX"
AGE_RECIPIENT = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj"


def processes(folder: pathlib.Path, keys: KeyFile) -> harness.Group:
    """A sentinel, a master with snapshots and a master with an AOF. None is started."""
    group = cluster_of(folder, SENTINEL_PORT, {SNAPSHOT_PORT: [], AOF_PORT: ["--appendonly", "yes"]})
    for process in group.sentinels + group.nodes:
        process.command += keys.options
    return group


def write(folder: pathlib.Path, key_folder: pathlib.Path) -> None:
    group = processes(folder, KeyFile(key_folder, KEY))
    form(group, masters=2)
    first = group.nodes[0]
    keys = write_keys(first.port)
    shared = write_definitions(first.port) + write_user_and_setting(first)
    slotward("backup", folder / "backup", "--cluster", first.address, "--recipient", AGE_RECIPIENT)
    record_replies(first.port, folder, keys=keys, shared=shared)
    cut_power(group)
    assert_encrypted(group.nodes + group.sentinels)
