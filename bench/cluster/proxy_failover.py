"""Delay of the proxy port after a promotion, and its links for idle clients: `make bench-proxy-failover`."""

import concurrent.futures
import contextlib
import resource
import statistics
import tempfile
import time

from support import harness, proxy
from support.resp import Connection
from support.shards import replica_of

ROUNDS = 5
IDLE_CLIENTS = 10_000
WORKERS = 2


def first_write(port: int) -> float:
    """Returns the time of the first write that succeeds on this port."""
    deadline = time.monotonic() + harness.DEADLINE_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError), contextlib.closing(Connection(port)) as client:
            if isinstance(client.call("INCR", "b"), int):
                return time.monotonic()
        time.sleep(0.001)
    raise TimeoutError(f"no write succeeded on port {port}")


def promotion_delay_ms(cluster: harness.Cluster) -> float:
    """Kills a master. Returns how much later a write succeeds through another shard than on its successor."""
    master = cluster.master_of("b")
    ports = replica_of(cluster, master).port, cluster.master_of("a").proxy_port
    master.kill()
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        direct, forwarded = pool.map(first_write, ports)
    master.start()
    cluster.wait_healthy()
    return (forwarded - direct) * 1000


def idle_links(cluster: harness.Cluster) -> int:
    """Returns the links of a node whose idle clients have each read from every shard."""
    entry = replica_of(cluster, cluster.master_of("b"))
    with contextlib.ExitStack() as stack:
        for _ in range(IDLE_CLIENTS):
            client = stack.enter_context(contextlib.closing(Connection(entry.proxy_port)))
            assert client.call("MGET", "a", "b", "c") == [None] * 3
        return int(entry.info("stats")["proxy_links"])


def main() -> None:
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    options = ("--io-threads", WORKERS, "--maxclients", IDLE_CLIENTS + 100)
    with tempfile.TemporaryDirectory() as folder, proxy.running(harness.Cluster(folder, options=options)) as cluster:
        print(f"{IDLE_CLIENTS} idle clients, {WORKERS} workers, {cluster.masters} masters: {idle_links(cluster)} links")
        delays = [promotion_delay_ms(cluster) for _ in range(ROUNDS)]
        print(f"first write after a promotion: median {statistics.median(delays):.1f} ms, max {max(delays):.1f} ms")


if __name__ == "__main__":
    main()
