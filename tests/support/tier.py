"""Nodes with a tier, and data sets larger than their memory."""

import hashlib
import random
import select

from support.command_table import DEBUG, Client
from support.harness import eventually
from support.resp import Error

OFFLOAD_ALL = ("--tier-dir", "tier", "--tier-offload-all", "yes", "--tier-value-min", 0)
FILE = "slotward-tier-"
MIB = 1 << 20
QUICK = ("--disk-timeout-ms", 2000)
# More values than fit in the memory of `tiered()`.
KEYS = 9000
NOISE = random.Random(1).randbytes(MIB).hex().encode()


def tiered(maxmemory_mib=24, *options):
    return (*DEBUG, "--tier-dir", "tier", "--maxmemory", f"{maxmemory_mib}mb", "--save", "", *options)


def value(number, size=4000):
    """Differs for each number, and does not compress."""
    start = number * 7919 % (len(NOISE) - size)
    return hashlib.sha1(b"%d" % number).hexdigest().encode() + NOISE[start:start + size - 40]


def write(client, numbers, size=4000, prefix=b"key:"):
    """Stores strings, and a hash for every tenth number. Returns the numbers that were refused."""
    refused = []
    for start in range(0, len(numbers), 100):
        batch = numbers[start:start + 100]
        replies = client.pipeline([[*write_command(n, prefix), value(n, size)] for n in batch])
        errors = {n: reply for n, reply in zip(batch, replies) if isinstance(reply, Error)}
        assert all(error.startswith(b"OOM") for error in errors.values()), errors
        refused += errors
    return refused


def write_command(number, prefix):
    key = prefix + b"%d" % number
    return ["HSET", key, "field"] if number % 10 == 0 else ["SET", key]


def read_command(number, prefix=b"key:"):
    key = prefix + b"%d" % number
    return ["HGET", key, "field"] if number % 10 == 0 else ["GET", key]


def check(client, numbers, size=4000, prefix=b"key:"):
    for start in range(0, len(numbers), 100):
        batch = numbers[start:start + 100]
        replies = client.pipeline([read_command(n, prefix) for n in batch])
        assert [n for n, reply in zip(batch, replies) if reply != value(n, size)] == []


def fill(node, count, size=4000):
    client = Client(node)
    assert write(client, range(count), size) == []
    return client


def tier_info(node):
    return {name.removeprefix("tier_"): figure for name, figure in node.info("tier").items()}


def offloaded(node, numbers):
    """Those of the numbers whose values are in the tier."""
    sizes = Client(node).pipeline([["MEMORY", "USAGE", f"key:{n}"] for n in numbers])
    return [n for n, size in zip(numbers, sizes) if size is not None and size < 100]


def has_reply(client, within_s=0):
    return bool(select.select([client.socket], [], [], within_s)[0])


def on_disk(node):
    """Numbers whose values are on the disk: a later write has pushed them out of the buffers."""
    numbers = offloaded(node, range(KEYS))
    assert write(Client(node), range(KEYS, KEYS + 1000)) == []
    eventually(lambda: has_free_memory(node) and not tier_info(node)["queued_bytes"], "the writes")
    return [n for n in numbers if n % 10]


def has_free_memory(node):
    """Whether offloading has caught up. Until then, a write would rightly wait for a hung disk."""
    memory = node.info("memory")
    return memory["used_memory"] - memory["mem_not_counted_for_evict"] < 0.95 * memory["maxmemory"]


def digest(node):
    return node.call("DEBUG", "DIGEST", socket_timeout=300)


def wait_same(master, replica):
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the link", 300)
    master.wait_replicated(1)
    assert digest(replica) == digest(master)


def peak_resident_bytes(node):
    with open(f"/proc/{node.pid}/status") as status:
        return next(int(line.split()[1]) << 10 for line in status if line.startswith("VmHWM"))
