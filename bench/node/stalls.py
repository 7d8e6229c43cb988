"""What one client's long work does to the others, beside Redis and Valkey: `make bench-stalls`.

Probes read and write single keys at moments fixed beforehand while something large goes on. A long wait
counts for the questions, too, that it kept from being asked; that a probe itself got no processor, which a
small machine shares with the servers, does not count. Prints the median, two percentiles and the longest wait in
milliseconds, and the ratio of those percentiles to the ones without anything large.

Options: --keys N, --seconds N, --only NAME,NAME, --rate N, --cluster (servers in cluster mode, each with
all slots).
"""

import argparse
import multiprocessing
import random
import threading
import time

from bench.node import cpu  # The servers are the same.

from support import harness  # noqa: E402
from conformance.runner import own_all_slots  # noqa: E402
from support.resp import Connection, encode  # noqa: E402

PROBES = 4
DATABASES = 5000


def pipeline(process, commands, depth=10_000):
    """Sends commands without waiting for each; the last reply."""
    connection = Connection(process.port, timeout=120)
    reply, batch = None, []

    def flush():
        nonlocal reply
        connection.send(b"".join(batch))
        for _ in batch:
            reply = connection.read()
        batch.clear()

    for command in commands:
        batch.append(encode(command))
        if len(batch) == depth:
            flush()
    flush()
    connection.close()
    return reply


def repeat(*command):
    """Sends a command again and again."""
    def work(process, until):
        connection, count = Connection(process.port, timeout=120), 0
        while time.monotonic() < until:
            connection.call(*command)
            count += 1
        return f"{count} times"
    return work


def free_giants(process, until):
    """Frees a set of a million members in every way there is."""
    connection, count = Connection(process.port, timeout=120), 0
    ways = [("UNLINK", "copy"), ("SET", "copy", "small"), ("PEXPIRE", "copy", "1")]
    while time.monotonic() < until:
        connection.call("COPY", "giant:set", "copy", "REPLACE")
        connection.call(*ways[count % len(ways)])
        count += 1
    return f"{count} times"


def expire(process, until):
    """100,000 keys end in every second; how long after their end the last one was still there."""
    seconds = int(until - time.monotonic()) - 1
    start = int(time.time() * 1000) + 1500
    pipeline(process, (("SET", f"ends:{n}", "x" * 32, "PXAT", start + n // 100)
                       for n in range(seconds * 100_000)))
    connection = Connection(process.port)
    end = (start + seconds * 1000) / 1000
    while b"expires=0" not in connection.call("INFO", "keyspace"):
        time.sleep(0.01)
    return f"gone {max(0, time.time() - end):.2f} s after the last end"


def script(process, until):
    """One script that runs all the time."""
    connection = Connection(process.port, timeout=120)
    text = ("local n = 0 redis.call('SET', KEYS[1], 1) local begun = redis.call('TIME')[1] "
            "while n < tonumber(ARGV[1]) do n = n + 1 end return n")
    count = 0
    while time.monotonic() < until:
        # A key whose slot none of the probes' keys shares.
        connection.call("EVAL", text, "1", "script", "200000000")
        count += 1
    return f"{count} times"


def save(process, until):
    """A snapshot, and the next as soon as it is complete."""
    connection, count = Connection(process.port, timeout=120), 0
    while time.monotonic() < until:
        connection.call("BGSAVE")
        while b"rdb_bgsave_in_progress:1" in connection.call("INFO", "persistence"):
            time.sleep(0.02)
        count += 1
    return f"{count} times"


def beside_save(work):
    """Runs `work` while snapshots follow each other."""
    def both(process, until):
        saver = threading.Thread(target=save, args=(process, until))
        saver.start()
        said = work(process, until)
        saver.join()
        return said
    return both


def write_giants(process, until):
    """Changes one huge value of each type in turn."""
    connection, count = Connection(process.port, timeout=120), 0
    while time.monotonic() < until:
        for command in [("SETRANGE", "giant:string", count, "x"), ("LSET", "giant:list", 0, count),
                        ("SADD", "giant:set", count), ("HINCRBY", "giant:hash", count, 1),
                        ("ZINCRBY", "giant:zset", 1, count), ("XADD", "giant:stream", "*", "f", count)]:
            connection.call(*command)
        count += 1
    return f"{count} times"


def expire_fields(process, until):
    """300,000 fields of one hash expire at once, while it is read."""
    at = int(time.time() * 1000) + 3000
    for start in range(0, 300_000, 1000):
        fields = range(start, start + 1000)
        pipeline(process, [("HSET", "expiring", "stays", 1, *(word for n in fields for word in (n, n))),
                           ("HPEXPIREAT", "expiring", at, "FIELDS", 1000, *fields)])
    return repeat("HGET", "expiring", "stays")(process, until)


def fill_and_flush(commands):
    """Stores skewed data in other databases, and removes it."""
    def work(process, until):
        count = 0
        while time.monotonic() < until:
            pipeline(process, commands(), depth=100)
            count += 1
        return f"{count} times"
    return work


def one_tag():
    yield ("SELECT", 1)
    yield from (("SET", f"{{tag}}:{n}", n, "EX", 1000) for n in range(300_000))
    yield ("FLUSHDB", "ASYNC")


def many_databases():
    for last in [("SET", "key", "value", "EX", 1000), ("DEL", "key")]:
        for db in range(1, DATABASES):
            yield from [("SELECT", db), last]


CASES = {
    "nothing": lambda process, until: time.sleep(until - time.monotonic()),
    "KEYS": repeat("KEYS", "no*match"),
    "SORT": repeat("SORT", "giant:list", "LIMIT", "0", "10"),
    "free": free_giants,
    "expire": expire,
    "script": script,
    "BGSAVE": save,
    "giants": beside_save(write_giants),
    "fields": expire_fields,
    "tag": beside_save(fill_and_flush(one_tag)),
    "databases": fill_and_flush(many_databases),
}
# A cluster has one database.
UNCLUSTERED = ("tag", "databases")


def probe(port, seed, seconds, rate, connected, waits):
    """Asks at fixed moments; puts the waits in milliseconds."""
    connection, chosen = Connection(port, timeout=120), random.Random(seed)
    connection.call("PING")
    connected.wait()
    begun, found = time.perf_counter(), []
    for number in range(int(seconds * rate)):
        due = begun + number / rate
        while (left := due - time.perf_counter()) > 0:
            time.sleep(left)
        key = f"probe:{chosen.randrange(1000)}"
        asked = time.perf_counter()
        connection.call(*(("GET", key) if number % 2 else ("SET", key, "value")))
        wait = time.perf_counter() - asked
        while wait > 0:
            found.append(wait * 1000)
            wait -= 1 / rate
    waits.put(found)


def measure(process, work, chosen):
    """(median, 99th percentile, 99.9th, longest) wait while `work` goes on, and what it says."""
    waits, said = multiprocessing.Queue(), []
    seconds = chosen.seconds
    # They are to be there already.
    connected = multiprocessing.Barrier(PROBES + 1)
    probes = [multiprocessing.Process(
        target=probe, args=(process.port, seed, seconds, chosen.rate / PROBES, connected, waits))
        for seed in range(PROBES)]
    for one in probes:
        one.start()
    connected.wait()
    until = time.monotonic() + seconds
    worker = threading.Thread(target=lambda: said.append(work(process, until)))
    worker.start()
    found = sorted(wait for _ in probes for wait in waits.get())
    for one in [*probes, worker]:
        one.join()
    return [found[int(len(found) * share)] for share in (0.5, 0.99, 0.999)] + [found[-1]], said[0] or ""


def prepare(process, keys):
    pipeline(process, (("SET", f"key:{n}", "x" * 32) for n in range(keys)))
    for start in range(0, 1_000_000, 1000):
        numbers = range(start, start + 1000)
        pipeline(process, [("SADD", "giant:set", *(f"member:{n}" for n in numbers)),
                           ("RPUSH", "giant:list", *((n * 7919) % 1_000_003 for n in numbers)),
                           ("HSET", "giant:hash", *(word for n in numbers for word in (n, n))),
                           ("ZADD", "giant:zset", *(word for n in numbers for word in (n, n))),
                           ("XADD", "giant:stream", "*", "f", "x" * 100_000),
                           ("APPEND", "giant:string", "x" * 100_000)])


def main():
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    options.add_argument("--keys", type=int, default=2_000_000)
    options.add_argument("--seconds", type=float, default=8)
    options.add_argument("--rate", type=int, default=2000, help="questions a second, of all probes")
    options.add_argument("--only", default="", help="names of cases, separated by commas")
    options.add_argument("--servers", default="slotward,redis,valkey")
    options.add_argument("--cluster", action="store_true", help="in cluster mode")
    chosen = options.parse_args()
    cases = ["nothing", *(name for name in chosen.only.split(",") if name)]
    print(f"{'ms':10}{'':10}{'median':>9}{'p99':>9}{'p99.9':>9}{'longest':>9}{'of quiet: p99':>15}{'p99.9':>7}")
    mode = ["--cluster-enabled", "yes"] if chosen.cluster else ["--databases", str(DATABASES)]
    for name, process in cpu.in_turn(chosen.servers, *mode):
        if chosen.cluster:
            own_all_slots(process)
        prepare(process, chosen.keys)
        quiet = None
        for case in cases if len(cases) > 1 else CASES:
            if chosen.cluster and case in UNCLUSTERED:
                continue
            waits, said = measure(process, CASES[case], chosen)
            quiet = quiet or waits
            print(f"{name:10}{case:10}" + "".join(f"{wait:9.2f}" for wait in waits) +
                  f"{waits[1] / quiet[1]:15.1f}{waits[2] / quiet[2]:7.1f}  {said}", flush=True)


if __name__ == "__main__":
    main()
