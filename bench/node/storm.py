"""Ten thousand connections at once, again and again, while a server answers others: `make bench-storm`.

Fifty clients of redis-benchmark keep the server busy. Who storms gets only the time that these and the server leave,
as if on machines of its own. Prints the 99th percentile of the clients' waits, without and with storms, and how long an
administrator waits at most who comes in again and again, in both cases.

Options: --rounds N, --requests N (of a round), --servers NAME,NAME.
"""

import argparse
import multiprocessing
import os
import resource
import select
import socket
import statistics
import struct
import subprocess
import sys
import threading
import time

from bench.node import cpu  # The servers are the same.
from support import harness
from support.resp import Connection

STORM = 10_000
# Seconds between two administrators.
ADMINISTRATOR_EVERY = 0.1


def greet(port, over, waits):
    """An administrator comes in again and again; puts how long that took, in seconds."""
    found = []
    while not over.is_set():
        begun = time.monotonic()
        connection = Connection(port, timeout=120)
        connection.call("INFO", "clients")
        found.append(time.monotonic() - begun)
        connection.close()
        time.sleep(ADMINISTRATOR_EVERY)
    waits.put(found)


def connect_at_once(port, count):
    """So many connections that all begin in the same moment and ask one question each; none may be refused."""
    poll, opened, begun = select.epoll(), {}, time.monotonic()
    for _ in range(count):
        one = socket.socket()
        one.setblocking(False)
        # Its port is free again at once.
        one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        one.connect_ex((harness.HOST, port))
        opened[one.fileno()] = one
        poll.register(one, select.EPOLLOUT)
    answered = 0
    while answered < count:
        for number, _ in poll.poll():
            if answered_by(opened[number], poll):
                answered += 1
    seconds = time.monotonic() - begun
    # What happens when all go at once is another question.
    for number, one in enumerate(opened.values()):
        one.close()
        if number % 100 == 0:
            time.sleep(0.005)
    return seconds


def answered_by(one, poll):
    """Goes on with one of the connections; true once it has its answer."""
    try:
        answer = one.recv(100)
    except BlockingIOError:
        one.send(b"PING\r\n")
        poll.modify(one, select.EPOLLIN)
        return False
    if answer != b"+PONG\r\n":
        sys.exit(f"a connection was told {answer!r}")
    poll.unregister(one)
    return True


def served(process, requests):
    """The 99th percentile of what the clients wait who are there, in milliseconds."""
    command = ["redis-benchmark", "-p", process.port, "-c", 50, "-t", "get", "-r", 10_000, "-n", requests, "--csv"]
    output = subprocess.run([*map(str, command)], capture_output=True, text=True, check=True).stdout
    names, values = (line.replace('"', "").split(",") for line in output.strip().splitlines()[-2:])
    return float(dict(zip(names, values))["p99_latency_ms"])


def served_beside(process, requests, is_stormy):
    """The same while others come; how long an administrator waited at most, and how many storms there were."""
    over, waits, storms = multiprocessing.Event(), multiprocessing.Queue(), []

    def storm():
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        while is_stormy and not over.is_set():
            storms.append(connect_at_once(process.port, STORM))

    others = [multiprocessing.Process(target=greet, args=(process.port, over, waits)), threading.Thread(target=storm)]
    for one in others:
        one.start()
    found = served(process, requests)
    over.set()
    longest = max(waits.get())
    for one in others:
        one.join()
    return found, longest, len(storms)


def main():
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    options.add_argument("--rounds", type=int, default=7)
    options.add_argument("--requests", type=int, default=400_000)
    options.add_argument("--servers", default="slotward,redis,valkey")
    chosen = options.parse_args()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    print(f"{'p99 in ms':12}{'quiet':>8}{'storm':>8}{'ratio':>8}")
    for name, process in cpu.in_turn(chosen.servers, "--maxclients", str(STORM + 1000)):
        served(process, chosen.requests)
        rounds = [[served_beside(process, chosen.requests, is_stormy) for is_stormy in (False, True)]
                  for _ in range(chosen.rounds)]
        (quiet, _, _), (storm, longest, storms) = ([*zip(*side)] for side in zip(*rounds))
        quiet, storm = statistics.median(quiet), statistics.median(storm)
        print(f"{name:12}{quiet:8.2f}{storm:8.2f}{storm / quiet:8.2f}   {sum(storms)} storms; "
              f"an administrator is in after {max(longest):.2f} s at most", flush=True)


if __name__ == "__main__":
    main()
