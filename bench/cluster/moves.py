"""Moving slots whole while clients write, beside Valkey: `make bench-moves`.

Two masters; 1000 slots go from one to the other and back. Clients follow MOVED, and know what was
acknowledged to them: every value is looked for at the end.

Options: --keys N, --clients N, --rounds N, --bytes N.
"""

import argparse
import multiprocessing
import pathlib
import random
import statistics
import tempfile
import time

from support import harness  # noqa: E402
from bench.support import peer  # noqa: E402
from support.harness import HOST, join  # noqa: E402
from redis.crc import key_slot  # noqa: E402
from support.resp import Connection, Error, Status, encode  # noqa: E402

SLOTS = 1000
BATCH = 1000


def start(folder, command):
    port = harness.free_port()
    place = pathlib.Path(folder) / str(port)
    return harness.Process([*command, "--port", port, "--dir", place, "--bind", HOST, "--save", "",
                            "--cluster-enabled", "yes"], port, place).start()


def tags():
    """A hash tag for each of the slots that move."""
    found = {}
    for number in range(1 << 20):
        found.setdefault(key_slot(b"%d" % number), number)
        if len(found) == 16384:
            return [found[slot] for slot in range(SLOTS)]
    raise AssertionError("a million numbers leave a slot out")


def fill(port, names, keys, size):
    connection = Connection(port, timeout=120)
    for begin in range(0, keys, BATCH):
        batch = range(begin, min(begin + BATCH, keys))
        connection.send(b"".join(encode(["SET", f"{{{names[number % SLOTS]}}}:{number}", "x" * size])
                                 for number in batch))
        for _ in batch:
            assert connection.read() == Status(b"OK")


def write(ports, names, name, stopping, results):
    """One client: how long each write took, with all redirections, and what was not kept."""
    links, owners, draw = [Connection(port, timeout=60) for port in ports], {}, random.Random(name)
    waits, kept, refused = [], {}, 0

    def call(tag, *words):
        nonlocal refused
        while True:
            reply = links[owners.get(tag, 0)].call(*words)
            if not isinstance(reply, Error):
                return reply
            if reply.startswith(b"MOVED"):
                owners[tag] = ports.index(int(reply.rsplit(b":", 1)[1]))
            else:
                refused += 1
                time.sleep(0.001)

    while not stopping.is_set():
        tag = draw.choice(names)
        key, value = f"{{{tag}}}:{name}:{draw.randrange(10)}", str(len(waits))
        begun = time.perf_counter()
        call(tag, "SET", key, value)
        waits.append(time.perf_counter() - begun)
        kept[key] = (tag, value)
    lost = sum(call(tag, "GET", key) != value.encode() for key, (tag, value) in kept.items())
    results.put((waits, refused, lost))


def move(source, target, last=SLOTS - 1):
    """Seconds until the source says that its slots, the first to this one, have gone."""
    begun = time.monotonic()
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, last, "NODE", target.call("CLUSTER", "MYID"))

    def state():
        newest = source.call("CLUSTER", "GETSLOTMIGRATIONS")[0]
        return dict(zip(newest[::2], newest[1::2]))["state"]
    while (now := state()) != "success":
        assert now not in ("failed", "cancelled"), now
        time.sleep(0.005)
    return time.monotonic() - begun


def measure(folder, command, options):
    masters = [start(folder, command) for _ in range(2)]
    join(masters)
    names = tags()
    fill(masters[0].port, names, options.keys, options.bytes)
    stopping, results = multiprocessing.Event(), multiprocessing.Queue()
    ports = [master.port for master in masters]
    clients = [multiprocessing.Process(target=write, args=(ports, names, f"client{number}", stopping, results))
               for number in range(options.clients)]
    for client in clients:
        client.start()
    time.sleep(1)
    took = []
    for number in range(options.rounds):
        took.append(move(masters[number % 2], masters[1 - number % 2]))
        time.sleep(0.5)
    stopping.set()
    found = [results.get() for _ in clients]
    for client in clients:
        client.join()
    for master in masters:
        master.kill()
    waits = sorted(wait * 1e3 for waits, _, _ in found for wait in waits)
    refused, lost = (sum(row[index] for row in found) for index in (1, 2))
    return took, waits, refused, lost


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--bytes", type=int, default=100)
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=10)
    options = parser.parse_args()
    kinds = {"slotward": [harness.BINARY, "server"], "valkey-9.1": peer.command("valkey-9.1")}
    print(f"{SLOTS} slots with {options.keys} keys, {options.rounds} moves, {options.clients} clients:")
    with tempfile.TemporaryDirectory() as folder:
        for name, command in kinds.items():
            took, waits, refused, lost = measure(folder, command, options)
            print(f"  {name:12} {statistics.median(took):.2f} s a move (most {max(took):.2f}); writes wait "
                  f"{statistics.median(waits):.2f} ms, 99.9 % {waits[len(waits) * 999 // 1000]:.1f}, "
                  f"most {waits[-1]:.0f}; {len(waits)} writes, {refused} refused at first, {lost} lost", flush=True)


if __name__ == "__main__":
    main()
