"""What replication costs and how long it takes, beside Redis and Valkey: `make bench-replication`.

Parts, all or by name:
  cost     CPU per SET of a master alone and with one replica, and of that replica; with sentinels also what
           `write-acks insync` adds, and how far behind a replica is
  sync     a full synchronisation under 10,000 writes a second
  migrate  from Redis and from Valkey to us and back, under 20,000 writes a second: every key compared
  limited  a replica on a slow road, for half an hour; only when named

Options: --keys N, --rounds N, --minutes N.
"""

import argparse
import contextlib
import pathlib
import random
import re
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time

from bench.node.cpu import cpu_us  # noqa: E402

from support import harness  # noqa: E402
from bench.support import peer  # noqa: E402
from support.harness import HOST, eventually  # noqa: E402
from support.resp import Connection, encode  # noqa: E402

# A writer sends so many batches a second.
BEATS = 100
MODES = ("async", "insync")


def kinds():
    """Name and command line of each kind of server."""
    found = {"slotward": [harness.BINARY, "server"], "redis": peer.command(harness.newest_redis()),
             "valkey-9.1": peer.command("valkey-9.1")}
    return {name: [*command, "--save", "", "--io-threads", "1"] for name, command in found.items()}


def start(folder, command, *options):
    port = harness.free_port()
    place = pathlib.Path(folder) / str(port)
    return harness.Process([*command, "--port", port, "--dir", place, "--bind", HOST, *options],
                           port, place).start()


def benchmark(port, *options):
    """Requests a second of redis-benchmark with SET."""
    done = subprocess.run(
        ["redis-benchmark", "-h", HOST, "-p", str(port), "-t", "set", "-r", "100000", "-q", *map(str, options)],
        text=True, capture_output=True, check=True)
    return float(re.findall(r"([\d.]+) requests per second", done.stdout)[-1])


def offset(process):
    info = process.info("replication")
    return info["master_repl_offset"]


def caught_up(master, replicas, timeout_s=300):
    def all_there():
        return all(replica.info("replication").get("master_link_status") == "up"
                   and offset(replica) == offset(master) for replica in replicas)
    eventually(all_there, "the replicas to catch up", timeout_s)


class Writer(threading.Thread):
    """So many writes a second, all over the keys; `lag` is how late it was at most."""

    def __init__(self, port, per_second, keys):
        super().__init__(daemon=True)
        self.connection = Connection(port, timeout=120)
        self.per_beat, self.keys = per_second // BEATS, keys
        self.stopping, self.sent, self.lag = threading.Event(), 0, 0.0
        self.start()

    def run(self):
        begun, draw = time.monotonic(), random.Random(1)
        for beat in range(1 << 40):
            if self.stopping.is_set():
                return
            batch = [encode(["SET", f"key:{draw.randrange(self.keys)}", f"new:{self.sent + n}"])
                     for n in range(self.per_beat)]
            self.connection.send(b"".join(batch))
            for _ in batch:
                self.connection.read()
            self.sent += len(batch)
            late = time.monotonic() - begun - (beat + 1) / BEATS
            self.lag = max(self.lag, late)
            time.sleep(max(0, -late))

    def stop(self):
        self.stopping.set()
        self.join()


def median(rows):
    return [statistics.median(column) for column in zip(*rows)]


def cost(folder, options):
    print("CPU per SET, 16 deep, 50 clients, us:")
    for name, command in kinds().items():
        # Where a process has its memory makes a difference of some per cent: each round has new ones.
        rows = [row for _ in range(options.rounds) for row in cost_pairs(folder, command)]
        alone, beside, of_replica = median(rows)
        print(f"  {name:12} alone {alone:.2f}  with a replica {beside:.2f}  the replica {of_replica:.2f} "
              f"({of_replica / beside:.2f} of its master)")
        print(f"{'':15}with a replica / alone: {spread([row[1] / row[0] for row in rows])}", flush=True)
    in_sync(folder, options)


def cost_pairs(folder, command):
    """What a write costs a master without and with a replica, and the replica, twenty times."""
    # One that has lost its replica goes on keeping a backlog: that is no master alone.
    lonely, master, replica = (start(folder, command) for _ in range(3))
    replica.call("REPLICAOF", HOST, master.port)
    caught_up(master, [replica])
    loads, rows = [paused_load(lonely), paused_load(master)], []
    # In turns of half a second: what else goes on in the machine meets all alike.
    for turn in range(20):
        # Neither is always the one that comes after the other.
        if turn % 2:
            alone, beside = moment(loads[0], lonely), moment(loads[1], master, replica)
        else:
            beside, alone = moment(loads[1], master, replica), moment(loads[0], lonely)
        rows.append((alone[0], *beside[:2]))
    for process in (*loads, lonely, master, replica):
        process.kill()
    return rows


def in_sync(folder, options):
    """A master and a replica under sentinels, in both modes."""
    rows = []
    for turn in range(options.rounds):
        with in_sync_pair(folder) as (master, replica):
            rows += in_sync_pairs(master, replica)
            if turn + 1 < options.rounds:
                continue
            for index, mode in enumerate(MODES):
                of_master, of_replica, speed = median([row[index] for row in rows])
                master.call("CONFIG", "SET", "write-acks", mode)
                wait = 1e6 / benchmark(master.port, "-n", 50_000, "-c", "1")
                print(f"  {mode:7} master {of_master:.2f}  replica {of_replica:.2f}  {speed:,.0f} writes a second; "
                      f"one client alone waits {wait:.0f} us", flush=True)
            print(f"  insync / async: {spread([in_sync[0] / plain[0] for plain, in_sync in rows])}", flush=True)
            master.call("CONFIG", "SET", "write-acks", "async")
            lag(master, replica)


@contextlib.contextmanager
def in_sync_pair(folder):
    group = harness.PlainGroup(folder, nodes=2, options=("--save", "", "--io-threads", "1"))
    try:
        group.start()
        master = group.wait_settled()
        yield master, next(node for node in group.nodes if node is not master)
    finally:
        group.kill()


def in_sync_pairs(master, replica):
    """What a write costs both in each mode, and writes a second, twenty times."""
    load, rows = paused_load(master), []
    for _ in range(20):
        rows.append([])
        for mode in MODES:
            master.call("CONFIG", "SET", "write-acks", mode)
            rows[-1].append(moment(load, master, replica))
    load.kill()
    load.wait()
    return rows


def paused_load(master):
    """A redis-benchmark that writes without end while it may."""
    load = subprocess.Popen(
        ["redis-benchmark", "-h", HOST, "-p", str(master.port), "-t", "set", "-r", "100000", "-n", "1000000000",
         "-P", "16", "-c", "50"], stdout=subprocess.DEVNULL)
    time.sleep(0.3)
    load.send_signal(signal.SIGSTOP)
    return load


def moment(load, master, *replicas):
    """For half a second of load: microseconds that each server spends on a write, and writes a second."""
    def seen():
        commands = master.call("INFO", "stats")["total_commands_processed"]
        return commands, time.monotonic(), *(cpu_us(server.pid) for server in (master, *replicas))

    load.send_signal(signal.SIGCONT)
    time.sleep(0.05)
    before = seen()
    time.sleep(0.5)
    commands, seconds, *spent = (now - then for now, then in zip(seen(), before))
    load.send_signal(signal.SIGSTOP)
    return *(each / commands for each in spent), commands / seconds


def spread(ratios):
    low, middle, high = statistics.quantiles(ratios, n=4)
    return f"{middle:.3f} (median of {len(ratios)} pairs, half of them from {low:.2f} to {high:.2f})"


def lag(master, replica):
    """How long after its answer a write is seen on the replica, under 50,000 others a second."""
    # Else one of this process's threads has to wait 5 ms for the other, and that would count.
    sys.setswitchinterval(0.0001)
    writer = Writer(master.port, 50_000, 100_000)
    here, there, waits = Connection(master.port), Connection(replica.port), []
    for number in range(2000):
        here.call("SET", "probe", number)
        answered = time.monotonic()
        while there.call("GET", "probe") != b"%d" % number:
            pass
        waits.append(time.monotonic() - answered)
    writer.stop()
    waits.sort()
    print(f"  behind by {waits[1000] * 1e3:.2f} ms (median), {waits[1980] * 1e3:.2f} (99 %), {waits[-1] * 1e3:.2f} "
          f"(most); {writer.sent} writes beside, late by {writer.lag * 1e3:.0f} ms at most")


def synchronise(folder, options):
    print(f"Full synchronisation of {options.keys} keys under 10,000 writes a second:")
    for name, command in kinds().items():
        master = start(folder, command, "--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0")
        master.call("DEBUG", "POPULATE", options.keys, socket_timeout=600)
        rows = []
        for _ in range(options.rounds):
            replica = start(folder, command)
            writer = Writer(master.port, 10_000, options.keys)
            time.sleep(0.5)
            memory = peak = harness.resident_bytes(master.pid)
            begun = time.monotonic()
            replica.call("REPLICAOF", HOST, master.port)
            client = replica.client()
            while client.info("replication")["master_link_status"] != "up":
                peak = max(peak, harness.resident_bytes(master.pid))
                time.sleep(0.05)
            rows.append((time.monotonic() - begun, (peak - memory) / memory, writer.lag))
            writer.stop()
            caught_up(master, [replica])
            replica.kill()
        took, grown, late = median(rows)
        print(f"  {name:12} {took:.1f} s, the master grew by {grown:.1%} (its children not counted), "
              f"writes late by {late * 1e3:.0f} ms at most", flush=True)
        master.kill()


def differences(one, other, keys):
    """How many keys are not the same."""
    sides, count = [Connection(one.port, timeout=120), Connection(other.port, timeout=120)], 0
    for first in range(0, keys, 10_000):
        ask = encode(["MGET", *(f"key:{number}" for number in range(first, min(first + 10_000, keys)))])
        for side in sides:
            side.send(ask)
        values = [side.read() for side in sides]
        count += sum(ours != theirs for ours, theirs in zip(*values))
    return count


def migrate(folder, options):
    keys = options.keys * 2 // 5
    print(f"Migration of {keys} keys under 20,000 writes a second:")
    ours = kinds().pop("slotward")
    for name, theirs in list(kinds().items())[1:]:
        for what, (source, target) in {f"{name} to us": (theirs, ours), f"us to {name}": (ours, theirs)}.items():
            old, new = start(folder, source, "--enable-debug-command", "yes"), start(folder, target)
            old.call("DEBUG", "POPULATE", keys, socket_timeout=600)
            writer = Writer(old.port, 20_000, keys)
            begun = time.monotonic()
            new.call("REPLICAOF", HOST, old.port)
            eventually(lambda: new.info("replication")["master_link_status"] == "up", "the link", 300)
            took = time.monotonic() - begun
            time.sleep(5)
            writer.stop()
            caught_up(old, [new])
            new.call("REPLICAOF", "NO", "ONE")
            assert new.call("SET", "promoted", "yes")
            wrong = differences(old, new, keys)
            sizes = [process.call("DBSIZE") for process in (old, new)]
            print(f"  {what:17} linked after {took:.1f} s, {writer.sent} writes meanwhile, then promoted: "
                  f"{wrong} of {keys} keys differ; {sizes[0]} and {sizes[1] - 1} keys", flush=True)
            old.kill()
            new.kill()


class SlowRoad(threading.Thread):
    """Passes so many bytes a second from a server to whoever connects, and breaks off now and then."""

    def __init__(self, port, per_second):
        super().__init__(daemon=True)
        self.to, self.per_beat = port, per_second // BEATS
        self.listener = socket.create_server((HOST, 0))
        self.port = self.listener.getsockname()[1]
        self.ends = []
        self.start()

    def run(self):
        while True:
            here = self.listener.accept()[0]
            there = socket.create_connection((HOST, self.to))
            # Little waits on the way.
            there.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
            self.ends = [here, there]
            threading.Thread(target=self.carry, args=(here, there, 1 << 16), daemon=True).start()
            threading.Thread(target=self.carry, args=(there, here, self.per_beat), daemon=True).start()

    @staticmethod
    def carry(source, target, per_beat):
        with contextlib.suppress(OSError):
            while piece := source.recv(per_beat):
                target.sendall(piece)
                time.sleep(len(piece) / per_beat / BEATS)
        for end in (source, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def break_off(self):
        for end in self.ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def limited(folder, options):
    """A replica on a slow road, which breaks every four minutes: it is to arrive, and to stay."""
    command, keys = kinds()["slotward"], options.keys // 5
    print(f"{keys} keys of 100 bytes over 2 MB/s, 10,000 writes a second, {options.minutes} minutes:")
    master, replica = start(folder, command, "--enable-debug-command", "yes"), start(folder, command)
    master.call("DEBUG", "POPULATE", keys, "key", 100, socket_timeout=600)
    road = SlowRoad(master.port, 2_000_000)
    writer = Writer(master.port, 10_000, keys)
    memory = harness.resident_bytes(master.pid)
    replica.call("REPLICAOF", HOST, road.port)
    for minute in range(1, options.minutes + 1):
        time.sleep(60)
        info, stats = replica.info("replication"), master.info("stats")
        grown = harness.resident_bytes(master.pid) - memory
        print(f"  {minute:3} min: link {info['master_link_status']}, {offset(master) - offset(replica):,} bytes behind, "
              f"{stats['sync_full']} full, {stats['sync_partial_ok']} partial, the master grew by {grown >> 20} MB",
              flush=True)
        if minute % 4 == 0:
            road.break_off()
    writer.stop()
    caught_up(master, [replica])
    print(f"  {differences(master, replica, keys)} of {keys} keys differ")


PARTS = {"cost": cost, "sync": synchronise, "migrate": migrate, "limited": limited}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", choices=[*PARTS, []], metavar="part")
    parser.add_argument("--keys", type=int, default=5_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--minutes", type=int, default=30)
    options = parser.parse_args()
    for part in options.parts or ("cost", "sync", "migrate"):
        with tempfile.TemporaryDirectory() as folder:
            PARTS[part](folder, options)


if __name__ == "__main__":
    main()
