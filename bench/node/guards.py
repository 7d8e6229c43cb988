"""Server CPU per command for a user with rules, and over TLS: `make bench-guards`.

The user's commands are measured beside the default user's on the same node, those over TLS beside a real server's:
Debian's Redis, or the one that TLS_PEER names. Both sides take turns of a quarter of a second, so that what else goes on
in the machine meets both alike.

Options: --rounds N, --keys N, --only PART,PART (user, tls).
"""

import argparse
import contextlib
import os
import signal
import statistics
import subprocess
import tempfile
import time

from bench.node import cpu  # The commands are the same.
from support import harness
from support.certificates import Authority

CASES = [case for case in cpu.CASES
         if case.name in ("SET", "GET", "MSET 10", "LRANGE 100", "SET, no pipeline", "GET, no pipeline")]
RULES = ["on", ">secret", "~key:*", "~bench:*", "&news*", "+@all", "-@dangerous", "+config|get"]
BARS = {"user": 1.05, "tls": 1.0}


def start(folder, command, authority):
    """A server that listens for plain clients and for TLS: (process, TLS port)."""
    port, tls_port = harness.free_port(), harness.free_port()
    place = os.path.join(folder, str(port))
    process = harness.Process(
        [*command, "--port", port, "--tls-port", tls_port, "--tls-auth-clients", "no", "--bind", harness.HOST,
         "--dir", place, "--save", "", "--io-threads", "1", *authority.server_options()], port, place)
    return process.start(), tls_port


class Load:
    """Clients that send without end, but only while it is their turn."""

    def __init__(self, process, case, keys, where):
        def connected():
            return process.info("clients")["connected_clients"]

        self.server, before = process, connected()
        self.clients = subprocess.Popen(
            ["redis-benchmark", *map(str, where), "-n", "2000000000", "-P", str(case.depth), "-c", "50",
             "-r", str(keys), "-q", *case.command], stdout=subprocess.DEVNULL)
        try:
            harness.eventually(lambda: connected() >= before + 50, "the clients to connect", 60)
            self.turn()
        except BaseException:
            self.end()
            raise

    def turn(self, seconds=0.25):
        """What the server spends on one of their commands, in microseconds."""
        def seen():
            return self.server.call("INFO", "stats")["total_commands_processed"], cpu.cpu_us(self.server.pid)

        self.clients.send_signal(signal.SIGCONT)
        time.sleep(0.02)
        before = seen()
        time.sleep(seconds)
        commands, spent = (now - then for now, then in zip(seen(), before))
        if self.clients.poll() is not None or commands < 100:
            raise RuntimeError(f"no load: {' '.join(self.clients.args)}")
        self.clients.send_signal(signal.SIGSTOP)
        return spent / commands

    def end(self):
        self.clients.kill()
        self.clients.wait()


def compare(case, sides, options):
    """Both sides' medians, and the ratio of each pair of turns."""
    with contextlib.ExitStack() as ends:
        loads, pairs = [], []
        for process, where in sides:
            loads.append(Load(process, case, options.keys, where))
            ends.callback(loads[-1].end)
        for number in range(options.rounds):
            # Who begins changes: one leaves things in the caches for the other.
            order = loads if number % 2 else loads[::-1]
            found = {load: load.turn() for load in order}
            pairs.append([found[load] for load in loads])
    return [statistics.median(side) for side in zip(*pairs)], [ours / beside for ours, beside in pairs]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--only", default="user,tls")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder:
        authority = Authority(os.path.join(folder, "authority"))
        ours, our_tls = start(folder, [os.environ.get("BINARY", cpu.ROOT / "target/slotward-shipped"), "server"],
                              authority)
        peer, peer_tls = start(folder, [os.environ.get("TLS_PEER", "redis-server")], authority)
        ours.call("ACL", "SETUSER", "limited", *RULES)
        tls = ["--tls", "--cacert", authority.trusted]
        for process in (ours, peer):
            cpu.prepare(process)
        parts = {
            "user": [(ours, ["-p", ours.port, "--user", "limited", "-a", "secret"]), (ours, ["-p", ours.port])],
            "tls": [(ours, ["-p", our_tls, *tls]), (peer, ["-p", peer_tls, *tls])],
        }
        version = peer.info("server")["redis_version"]
        titles = {"user": "a user with rules", "tls": f"TLS beside {version}"}
        for part in options.only.split(","):
            print(f"\n{titles[part]:20}{'µs':>8}{'beside':>8}{'ratio':>8}{'half of the pairs':>20}   bar {BARS[part]}")
            for case in CASES:
                (one, other), ratios = compare(case, parts[part], options)
                low, middle, high = statistics.quantiles(ratios, n=4)
                print(f"{case.name:20}{one:8.2f}{other:8.2f}{middle:8.3f}{f'{low:.2f} to {high:.2f}':>20}"
                      f"   {'met' if middle <= BARS[part] else 'MISSED'}", flush=True)
        for process in (ours, peer):
            process.kill()


if __name__ == "__main__":
    main()
