"""Slots that move in every way while clients as people use them write: part of `make bench-moves`.

Two masters; 1000 slots with all the keys go from one to the other and back. redis-py and ioredis keep what was
acknowledged to them: no request may fail, no value be lost, no increment count twice. Then single keys of 200 MB move,
while others ask for other keys at both masters.

Options: --keys N, --bytes N, --rounds N (of each way but redis-cli's, which go there and back).
"""

import argparse
import json
import multiprocessing
import pathlib
import random
import subprocess
import sys
import tempfile
import time

from bench.cluster.moves import SLOTS, fill, move, start, tags

from support import harness
import redis
from support.harness import BINARY, HOST, join, redis_cli
from redis.cluster import RedisCluster
from redis.crc import key_slot
from support.resp import Connection, Status

BIG_BYTES = 200_000_000
WRITER = pathlib.Path(__file__).resolve().parents[2] / "tests/support/node/writer.js"


def write(port, names, run, stopping, results):
    """What tests/support/node/writer.js does, with redis-py."""
    client, draw = RedisCluster(HOST, port, decode_responses=True), random.Random(1)
    waits, failures, known, number = [], [], {}, 0

    def timed(call, *words):
        begun = time.perf_counter()
        try:
            call(*words)
        except redis.RedisError as error:
            failures.append(f"{words}: {error!r}")
        waits.append((time.perf_counter() - begun) * 1e3)

    while not stopping.is_set():
        number, tag = number + 1, draw.choice(names)
        count, key = f"{{{tag}}}:{run}:redis-py:count", f"{{{tag}}}:{run}:redis-py:{number % 10}"
        timed(client.incr, count)
        known[count] = str(int(known.get(count, 0)) + 1)
        timed(client.set, key, number)
        known[key] = str(number)
    for key, value in known.items():
        found = client.get(key)
        if found != value:
            failures.append(f"{key}: {found}, not {value}")
    results.put({"waits": waits, "failures": failures})


def by_redis_cli(source, target):
    redis_cli("--cluster", "reshard", source.address, "--cluster-from", source.call("CLUSTER", "MYID"),
              "--cluster-to", target.call("CLUSTER", "MYID"), "--cluster-slots", SLOTS, "--cluster-yes")


def by_slotward(source, target):
    status, said, complaints = harness.run_binary(
        "cluster", "reshard", "--cluster", source.address, "--to", target.address,
        "--ranges", f"0-{SLOTS - 1}")
    assert status == 0, said + complaints


WAYS = {"redis-cli --cluster reshard": by_redis_cli, "CLUSTER MIGRATESLOTS": move, "slotward cluster reshard": by_slotward}


def measure(masters, names, run, way, rounds):
    """Seconds of each move, and what each client has to tell."""
    ports = [master.port for master in masters]
    script = subprocess.Popen(["node", WRITER, ",".join(map(str, ports)), ",".join(map(str, names)), run],
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    stopping, results = multiprocessing.Event(), multiprocessing.Queue()
    client = multiprocessing.Process(target=write, args=(ports[0], names, run, stopping, results))
    client.start()
    time.sleep(1)
    took = []
    for number in range(rounds):
        begun = time.monotonic()
        way(masters[number % 2], masters[1 - number % 2])
        took.append(time.monotonic() - begun)
        time.sleep(0.3)
    stopping.set()
    told = {"redis-py": results.get()}
    client.join()
    told["ioredis"] = json.loads(script.communicate("stop\n", timeout=120)[0])
    return took, told


def big_values(port, tag):
    """Makes a string and a sorted set of 200 MB, one after the other: what each is."""
    connection = Connection(port, timeout=120)
    assert connection.call("SET", f"{{{tag}}}", "x" * BIG_BYTES) == Status(b"OK")
    yield "a string"
    connection.call("DEL", f"{{{tag}}}")
    size, count = 200, BIG_BYTES // 200
    for start in range(0, count, 1000):
        pairs = [word for number in range(start, start + 1000) for word in (number, f"{number:0{size}}")]
        assert connection.call("ZADD", f"{{{tag}}}", *pairs) == 1000
    yield "a sorted set"


def ask(port, tag, stopping, results):
    """How long another key's client waits, in milliseconds."""
    connection, waits = Connection(port, timeout=60), []
    while not stopping.is_set():
        begun = time.perf_counter()
        assert connection.call("SET", f"{{{tag}}}", "x") == Status(b"OK")
        waits.append((time.perf_counter() - begun) * 1e3)
        time.sleep(0.0005)
    results.put(sorted(waits))


def waits_while(masters, others, action):
    """How long others wait at each master while something is done."""
    stopping, results = multiprocessing.Event(), multiprocessing.Queue()
    clients = [multiprocessing.Process(target=ask, args=(master.port, tag, stopping, results))
               for master, tag in zip(masters, others)]
    for client in clients:
        client.start()
    action()
    stopping.set()
    waits = sorted(wait for _ in clients for wait in results.get())
    return f"99.9 % {waits[len(waits) * 999 // 1000]:.1f} ms, most {waits[-1]:.0f}"


def measure_big(folder):
    masters = [start(folder, [BINARY, "server"]) for _ in range(2)]
    join(masters)
    of_slot = {key_slot(b"%d" % number): number for number in range(300_000)}
    # The slot that moves is the first, and there and back again.
    others = [of_slot[8000], of_slot[16000]]
    for kind in big_values(masters[0].port, of_slot[0]):
        quiet, took = waits_while(masters, others, lambda: time.sleep(3)), []
        for source, target in (masters, masters[::-1]):
            moving = waits_while(masters, others, lambda: took.append(move(source, target, 0)))
        print(f"{kind} of {BIG_BYTES >> 20} MiB: {took[-1]:.1f} s; others wait {moving}; without it {quiet}", flush=True)
    for master in masters:
        master.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--bytes", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=10)
    options = parser.parse_args()
    names, failures = tags(), []
    with tempfile.TemporaryDirectory() as folder:
        masters = [start(folder, [BINARY, "server"]) for _ in range(2)]
        join(masters)
        fill(masters[0].port, names, options.keys, options.bytes)
        for name, way in WAYS.items():
            took, told = measure(masters, names, name.split()[0], way, 2 if way is by_redis_cli else options.rounds)
            print(f"{name}: {min(took):.2f} to {max(took):.2f} s a move", flush=True)
            for client, result in told.items():
                waits = sorted(result["waits"])
                failures += result["failures"]
                print(f"  {client:9} {len(waits)} requests; they wait {waits[len(waits) // 2]:.2f} ms, 99.9 % "
                      f"{waits[len(waits) * 999 // 1000]:.1f}, most {waits[-1]:.0f}; {len(result['failures'])} failures",
                      flush=True)
        for master in masters:
            master.kill()
        measure_big(folder)
    sys.exit("\n".join(failures[:20]))


if __name__ == "__main__":
    main()
