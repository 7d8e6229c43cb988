"""`make monitoring`: a real Prometheus (Debian's package `prometheus`) reads a cluster of 3 + 3. Every expression of
every dashboard has data; after each fault the alert fires that is meant for it, and no other."""

import contextlib
import json
import os
import pathlib
import subprocess
import threading
import time
import urllib.parse
import urllib.request

import pytest
import yaml

from support import harness
from support.harness import HOST, ROOT, eventually, free_port
from support.slow_link import SlowLink

harness.need("prometheus")
# An alert waits for a minute before it fires.
pytestmark = pytest.mark.timeout(1800)
DASHBOARDS = sorted((ROOT / "deploy/grafana/dashboards").glob("*.json"))
# What Grafana would put in.
VARIABLES = {"$cluster": ".*", "$instance": ".*", "$__rate_interval": "10s"}


class Prometheus:
    """Scrapes every second, and judges by the rules that are shipped."""

    def __init__(self, folder, jobs):
        self.port = free_port()
        folder = pathlib.Path(folder) / "prometheus"
        folder.mkdir()
        config = {
            "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(ROOT / "deploy/prometheus/rules.yml")],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": [f"{HOST}:{port}" for port in ports]}]}
                for job, ports in jobs.items()],
        }
        (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
        with open(folder / "log", "w") as log:
            self.process = subprocess.Popen(
                ["prometheus", f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data",
                 f"--web.listen-address={HOST}:{self.port}"],
                stdout=log, stderr=log, preexec_fn=harness._die_with_us)
        eventually(lambda: self.query("up"), "Prometheus")

    def query(self, expression):
        """What an expression gives: [(labels, value)]."""
        query = urllib.parse.urlencode({"query": expression})
        with urllib.request.urlopen(f"http://{HOST}:{self.port}/api/v1/query?{query}", timeout=10) as reply:
            answer = json.load(reply)
        assert answer["status"] == "success", answer
        return [(one["metric"], float(one["value"][1])) for one in answer["data"]["result"]]

    def firing(self):
        return {labels["alertname"].removeprefix("Slotward")
                for labels, _ in self.query('ALERTS{alertstate="firing"}')}

    def wait_for(self, wanted, what):
        """Waits until these alerts fire, and no other has. Prints how long that took."""
        begun, seen = time.monotonic(), set()

        def fire():
            seen.update(self.firing())
            return wanted <= seen
        eventually(fire, f"{wanted} after {what}", 180)
        print(f"\n{what}: {', '.join(sorted(wanted))} after {time.monotonic() - begun:.0f} s", end="")
        assert seen == wanted, f"{what}: {seen}"

    def stop(self):
        self.process.terminate()
        self.process.wait(30)


def open_http_ports(nodes, sentinels):
    """Gives each of them an HTTP port: {job: ports}."""
    ports = {"slotward-nodes": [], "slotward-sentinels": []}
    for job, processes in zip(ports, (nodes, sentinels)):
        for process in processes:
            ports[job].append(free_port())
            process.command += ["--http-port", str(ports[job][-1])]
    return ports


@pytest.fixture(scope="module")
def watched(tmp_path_factory):
    """A cluster under some load, and the Prometheus that watches it."""
    folder = tmp_path_factory.mktemp("monitoring")
    cluster = harness.Cluster(folder, options=("--maxmemory", "1gb", "--enable-debug-command", "yes"))
    ports = open_http_ports(cluster.nodes, cluster.sentinels)
    prometheus, done = None, threading.Event()

    def work():
        client = harness.redis.RedisCluster(HOST, cluster.nodes[0].port)
        number = 0
        while not done.wait(0.01):
            number += 1
            try:
                client.set(f"key:{number % 1000}", number, ex=60)
                client.get(f"key:{number % 2000}")
                client.execute_command("LPUSH", f"key:{number % 1000}", "x")
            except harness.redis.RedisError:
                pass
    try:
        cluster.start()
        cluster.create()
        prometheus = Prometheus(folder, ports)
        worker = threading.Thread(target=work, daemon=True)
        worker.start()
        # Rates need some seconds.
        eventually(lambda: prometheus.query("sum(rate(redis_commands_total[10s])) > 10"), "the load")
        time.sleep(10)
        yield cluster, prometheus
    finally:
        done.set()
        if prometheus:
            prometheus.stop()
        cluster.kill()
        harness.assert_no_panic(cluster.sentinels + cluster.nodes)


@pytest.mark.parametrize("dashboard", DASHBOARDS, ids=lambda path: path.stem)
def test_every_expression_has_data(watched, dashboard):
    _, prometheus = watched
    empty = []
    for panel in json.loads(dashboard.read_text())["panels"]:
        for target in panel.get("targets", []):
            expression = target["expr"]
            for name, value in VARIABLES.items():
                expression = expression.replace(name, value)
            if not prometheus.query(expression):
                empty.append((panel["title"], expression))
    assert not empty, "\n".join(map(str, empty))


def test_a_healthy_cluster_is_silent_and_each_fault_has_its_alert(watched):
    cluster, prometheus = watched
    assert prometheus.firing() == set()

    def story(what, want, begin, end):
        """Begins a fault, waits for the alert, ends it, waits for silence."""
        begin()
        prometheus.wait_for({want}, what)
        end()
        eventually(lambda: not prometheus.firing(), f"silence after {what}", 400)

    replica = next(node for node in cluster.nodes if node.info("replication")["role"] == "slave")
    story("a killed replica", "NodeDown", replica.kill, replica.start)
    story("a frozen replica", "NodeDown", lambda: replica.signal(harness.signal.SIGSTOP),
          lambda: replica.signal(harness.signal.SIGCONT))
    most = cluster.sentinels[1:]
    story("two killed sentinels", "NoLeader", lambda: [one.kill() for one in most],
          lambda: [one.start() for one in most])


@pytest.mark.privileged
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small disk")
def test_a_full_disk_has_its_alerts(tmp_path):
    node = harness.node(tmp_path, "--appendonly", "yes")
    with contextlib.ExitStack() as ending:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", node.folder], check=True)
        ending.callback(subprocess.run, ["umount", node.folder], check=True)
        ports = open_http_ports([node], [])
        ending.callback(node.start().kill)
        prometheus = Prometheus(tmp_path, ports)
        ending.callback(prometheus.stop)
        assert prometheus.firing() == set()
        with pytest.raises(harness.redis.ResponseError, match="MISCONF"):
            for _ in range(1000):
                node.call("SET", "key", "x" * 100_000)
        # Clients that are refused are what a full disk leads to.
        prometheus.wait_for({"DiskFails", "WritesRefused"}, "a full disk")


def test_a_replica_behind_a_slow_link_has_its_alert(tmp_path):
    group = harness.PlainGroup(tmp_path, nodes=2)
    master, replica = group.nodes
    link = SlowLink(master.port, 20_000)
    master.command += ["--announce-port", str(link.port)]
    ports, done = open_http_ports(group.nodes, group.sentinels), threading.Event()

    def write():
        client = master.client()
        while not done.wait(0.5):
            client.set("key", "x" * 20_000)

    with contextlib.ExitStack() as ending:
        ending.enter_context(link)
        ending.callback(group.kill)
        for process in [*group.sentinels, master]:
            process.start()
        eventually(lambda: master.call("SET", "key", "value"), "a master")
        replica.start()
        eventually(lambda: replica.call("GET", "key"), "a replica")
        prometheus = Prometheus(tmp_path, ports)
        ending.callback(prometheus.stop)
        assert prometheus.firing() == set()
        writer = threading.Thread(target=write)
        writer.start()
        ending.callback(writer.join)
        ending.callback(done.set)
        prometheus.wait_for({"ReplicaLags"}, "a link that carries half of the writes")
