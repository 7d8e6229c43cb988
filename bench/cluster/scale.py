"""How far a cluster of real processes grows on this machine: `make bench-scale`.

Three sentinels and pairs of master and replica. Prints what the control plane costs when nothing happens, and how long
it takes until all slots are served again when half of the masters die in the same moment.

Options: --sizes N,N (of nodes).
"""

import argparse
import subprocess
import tempfile
import time

from bench.node import cpu

from support import harness  # noqa: E402
from support.harness import BINARY, Group, eventually  # noqa: E402
from redis.crc import key_slot  # noqa: E402
from support.resp import Connection, Status  # noqa: E402

IDLE_S = 10
COLUMNS = ["Nodes", "MB each", "CPU each", "CPU of the leader", "kB/s each", "Formed after s", "Masters that die",
           "Served again after ms"]


def sent_bytes():
    """What has gone over the loopback device."""
    line = next(line for line in open("/proc/net/dev") if line.strip().startswith("lo:"))
    return int(line.split()[9])


def form(group, masters):
    addresses = [node.address for node in group.nodes]
    done = subprocess.run(
        [BINARY, "cluster", "form", "--masters", str(masters), "--timeout-s", "300",
         "--sentinels", ",".join(sentinel.address for sentinel in group.sentinels), *addresses],
        text=True, capture_output=True)
    assert done.returncode == 0, done.stderr


def at_rest(group):
    """Shares of a core: of a node on average, of the busiest sentinel; and bytes a second of a node."""
    nodes, sentinels = ([process.pid for process in some] for some in (group.nodes, group.sentinels))
    before, sent, begun = {pid: cpu.cpu_us(pid) for pid in nodes + sentinels}, sent_bytes(), time.monotonic()
    time.sleep(IDLE_S)
    seconds = time.monotonic() - begun
    used = {pid: (cpu.cpu_us(pid) - before[pid]) / 1e6 / seconds for pid in before}
    return (sum(used[pid] for pid in nodes) / len(nodes), max(used[pid] for pid in sentinels),
            (sent_bytes() - sent) / seconds / len(nodes))


def fail_over(group, masters):
    """How many masters die at once, and after how many milliseconds their replicas take writes."""
    of_slot = {key_slot(b"%d" % number): number for number in range(300_000)}
    keys = {master.port: of_slot[len(of_slot) * index // len(masters)] for index, master in enumerate(masters)}
    dying = masters[::2]
    waiting = []
    for replica in group.nodes:
        info = replica.info("replication")
        if info["role"] == "slave" and info["master_port"] in {master.port for master in dying}:
            waiting.append((Connection(replica.port, timeout=60), keys[info["master_port"]]))
    assert len(waiting) == len(dying)
    for master in dying:
        master.process.kill()
    begun = time.monotonic()
    while waiting:
        waiting = [(replica, key) for replica, key in waiting if replica.call("SET", key, "x") != Status(b"OK")]
    return len(dying), (time.monotonic() - begun) * 1e3


def measure(size):
    with tempfile.TemporaryDirectory() as folder:
        group = Group(folder)
        for _ in range(size):
            group.add_node("--cluster-enabled", "yes", "--io-threads", "1", "--save", "")
        try:
            group.start()
            begun = time.monotonic()
            form(group, size // 2)
            formed = time.monotonic() - begun
            eventually(group.promotable, "every replica to be ready", 120)
            memory = sum(harness.resident_bytes(node.pid) for node in group.nodes) / size / 1e6
            node, leader, sent = at_rest(group)
            died, served = fail_over(group, group.nodes[:size // 2])
            return [size, f"{memory:.0f}", f"{node:.1%}", f"{leader:.1%}", f"{sent / 1e3:.0f}", f"{formed:.1f}", died,
                    f"{served:.0f}"]
        finally:
            group.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sizes", default="10,30,100")
    options = parser.parse_args()
    print("| " + " | ".join(COLUMNS) + " |\n|" + "--:|" * len(COLUMNS))
    for size in map(int, options.sizes.split(",")):
        print("| " + " | ".join(map(str, measure(size))) + " |", flush=True)


if __name__ == "__main__":
    main()
