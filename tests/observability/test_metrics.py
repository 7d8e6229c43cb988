"""The HTTP port of nodes and sentinels: metrics, health, who may ask."""

import base64
import contextlib
import http.client
import json
import re
import shutil
import signal
import socket
import ssl
import subprocess

import pytest

from support import harness
from support.certificates import Authority
from support.harness import HOST, eventually, free_port

SAMPLE = re.compile(r'^([a-z_]+)(?:\{(.*)\})? (\S+)$')
LABEL = re.compile(r'([a-z_]+)="((?:[^"\\]|\\.)*)"')


def ask(port, path="/metrics", method="GET", headers=None, login=None, context=None):
    """(status, headers, text) of a request."""
    headers = dict(headers or {})
    if login:
        headers["Authorization"] = "Basic " + base64.b64encode(login.encode()).decode()
    if context:
        connection = http.client.HTTPSConnection(HOST, port, timeout=30, context=context)
    else:
        connection = http.client.HTTPConnection(HOST, port, timeout=30)
    try:
        connection.request(method, path, headers=headers)
        reply = connection.getresponse()
        return reply.status, reply.headers, reply.read().decode()
    finally:
        connection.close()


def status(port, path, **how):
    return ask(port, path, **how)[0]


def parse(text):
    """({name: type}, {(name, labels): value}) of an exposition; every sample belongs to the type above it."""
    types, samples, family = {}, {}, None
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            _, _, family, kind = line.split(" ")
            assert family not in types, f"{family} stands in two places"
            types[family] = kind
        elif not line.startswith("#"):
            name, labels, value = SAMPLE.match(line).groups()
            assert re.sub("_(bucket|sum|count)$", "", name) == family or name == family, line
            key = (name, tuple(sorted(LABEL.findall(labels or ""))))
            assert key not in samples, line
            samples[key] = float(value)
    return types, samples


def values(port, name, path="/metrics", **how):
    """{labels: value} of a metric; a label's name is left out if there is one only."""
    code, _, text = ask(port, path, **how)
    assert code == 200, text
    found = {}
    for (known, labels), value in parse(text)[1].items():
        if known == name:
            found[labels[0][1] if len(labels) == 1 else labels] = value
    return found


def value(port, name, **how):
    (only,) = values(port, name, **how).values()
    return only


@pytest.fixture
def start(start_node):
    """A node with an HTTP port: (node, port)."""
    def start(*options):
        port = free_port()
        return start_node("--http-port", port, *options), port
    return start


def test_a_node_tells_what_it_does(start):
    node, port = start("--latency-monitor-threshold", "1", "--enable-debug-command", "yes",
                       "--slowlog-log-slower-than", "500000")
    client = node.client()
    client.set("text", "x", ex=1000)
    client.execute_command("DEBUG", "SLEEP", "0.6")
    with pytest.raises(harness.redis.ResponseError):
        client.lpush("text", "x")
    code, headers, text = ask(port)
    # Prometheus 3 takes nothing else.
    assert (code, headers["Content-Type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    types, samples = parse(text)
    db, commands = (("db", "db0"),), (("cmd", "set"),)
    assert samples["redis_up", ()] == samples["redis_db_keys", db] == samples["redis_db_keys_expiring", db] == 1
    assert 500 < samples["redis_db_avg_ttl_seconds", db] <= 1000
    assert samples["redis_commands_total", commands] == 1
    assert samples["redis_errors_total", (("err", "WRONGTYPE"),)] == 1
    assert samples["redis_errors_total", (("err", "OOM"),)] == 0
    assert samples["redis_commands_latencies_usec_bucket", (("cmd", "set"), ("le", "+Inf"))] == 1
    assert samples["redis_slowlog_length", ()] == 1
    assert samples["redis_last_slow_execution_duration_seconds", ()] >= 0.6
    assert samples["redis_latency_spike_duration_seconds", (("event_name", "command"),)] >= 0.6
    assert types["redis_commands_latencies_usec"] == "histogram"
    assert types["redis_commands_processed_total"] == "counter"


def test_bad_requests_get_short_answers_and_clients_are_served(start):
    node, port = start()
    for path, how, want in [
        ("/metricsx", {}, 404),
        ("/metrics", {"method": "DELETE"}, 405),
        ("/metrics", {"headers": {"Host": "somebody.example"}}, 421),
        ("/metrics", {"headers": {"Host": "node1:9121"}}, 200),
        ("/metrics?" + "x" * 100_000, {}, 431),
        ("/metrics", {"headers": {"X": "x" * 100_000}}, 431),
    ]:
        code, _, text = ask(port, path, **how)
        assert code == want, (path[:20], how, code)
        assert code == 200 or len(text) < 300, text
    # Many who say nothing keep nobody out, and neither does one who goes on for ever.
    idle = [socket.create_connection((HOST, port)) for _ in range(300)]
    with socket.create_connection((HOST, port)) as endless:
        endless.sendall(b"POST /metrics HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
        assert endless.recv(100).startswith(b"HTTP/1.1 405")
        with pytest.raises(OSError):
            for _ in range(1000):
                endless.sendall(b"10000\r\n" + b"x" * 0x10000 + b"\r\n")
    assert status(port, "/metrics") == 200 and node.client().ping()
    for connection in idle:
        connection.close()


def test_who_may_ask(start):
    node, port = start("--requirepass", "secret", "--user", "guest", "on", ">guest", "+ping",
                       "--user", "watcher", "on", ">watcher", "+info")
    code, headers, _ = ask(port)
    assert code == 401 and headers["WWW-Authenticate"].startswith("Basic ")
    for login, want in [("default:secret", 200), (":secret", 200), ("watcher:watcher", 200),
                        ("guest:guest", 403), ("default:wrong", 401), ("nobody:x", 401)]:
        assert status(port, "/metrics", login=login) == want, login
    client = node.client(password="secret")
    assert {entry["username"] for entry in client.acl_log()} == {"default", "nobody"}
    assert client.info("stats")["acl_access_denied_auth"] == 2
    # Load balancers have no password, and learn nothing but this.
    assert status(port, "/health/master") == 200
    assert status(port, "/health/master", headers={"Host": "db.example"}) == 200


def test_the_port_changes_while_the_node_runs(start):
    node, port = start()
    client, other = node.client(), free_port()
    client.config_set("http-port", other)
    assert status(other, "/health") == 200
    with pytest.raises(ConnectionRefusedError):
        status(port, "/health")
    with socket.create_server((HOST, port)), pytest.raises(harness.redis.ResponseError, match="http-port"):
        client.config_set("http-port", port)
    assert client.config_get("http-port") == {"http-port": str(other)}
    assert status(other, "/health") == 200, "all is as before"
    client.config_set("http-port", 0)
    with pytest.raises(ConnectionRefusedError):
        status(other, "/health")


def test_a_taken_port_ends_the_start(folder):
    with socket.create_server((HOST, 0)) as taken:
        port = taken.getsockname()[1]
        node = harness.node(folder, "--http-port", port).start(wait=False)
        assert node.process.wait(60) != 0
        assert f"port {port}" in node.log, node.log


def test_tls_is_spoken_where_clients_speak_it(folder, tmp_path):
    authority = Authority(tmp_path)
    port, tls_port = free_port(), free_port()
    options = ["--port", 0, "--tls-port", tls_port, "--tls-auth-clients", "no", "--http-port", port]
    node = harness.node(folder, *options, *authority.server_options(), port=tls_port)
    node.client_options = authority.client_options()
    try:
        node.start()
        context = ssl.create_default_context(cafile=authority.trusted)
        context.check_hostname = False
        assert status(port, "/metrics", context=context) == 200
        with pytest.raises((OSError, http.client.HTTPException)):
            status(port, "/metrics")
        plain = free_port()
        node.client().config_set("port", plain)
        assert status(port, "/metrics") == status(port, "/metrics", context=context) == 200
        end = value(port, "slotward_tls_certificate_end_timestamp_seconds")
        assert end == node.client().info("server")["slotward_tls_certificate_expires"]
    finally:
        node.kill()


def test_health_of_a_master_and_its_replica(start):
    master, master_port = start()
    replica, replica_port = start("--replicaof", f"{HOST} {master.port}")
    eventually(lambda: status(replica_port, "/health/ready") == 200, "the initial sync")
    eventually(lambda: status(replica_port, "/health/replica") == 200, "the link")
    assert [status(master_port, f"/health{path}") for path in ("", "/ready", "/master", "/replica")] == \
        [200, 200, 200, 503]
    assert status(replica_port, "/health/master") == 503
    assert status(replica_port, "/health/replica?lag=1mb") == 400
    assert status(replica_port, "/health/replica?lag=10m") == 200
    labels = tuple(sorted({"master_host": HOST, "master_port": str(master.port)}.items()))
    assert values(replica_port, "redis_master_link_up") == {labels: 1}
    assert values(master_port, "slotward_replica_lag_bytes").keys() == {f"{HOST}:{replica.port}"}
    master.kill()
    eventually(lambda: status(replica_port, "/health/replica") == 503, "the end of the link")
    assert status(replica_port, "/health/ready") == 200, "its data are served"
    eventually(lambda: values(replica_port, "redis_master_link_up") == {labels: 0}, "the same in the metrics")


@contextlib.contextmanager
def watched(folder):
    """A group whose sentinels have HTTP ports: the group, and the ports."""
    group = harness.PlainGroup(folder)
    ports = []
    for sentinel in group.sentinels:
        ports.append(free_port())
        sentinel.command += ["--http-port", str(ports[-1])]
    try:
        group.start()
        group.wait_settled()
        eventually(lambda: all(status(port, "/health/ready") == 200 for port in ports), "the sentinels to be ready")
        yield group, ports
    finally:
        group.kill()
        harness.assert_no_panic(group.sentinels + group.nodes)


@pytest.fixture
def watched_group(folder):
    with watched(folder) as started:
        yield started


@pytest.fixture(scope="module")
def shared_group(tmp_path_factory):
    """A watched group for tests that leave all its processes running."""
    with watched(tmp_path_factory.mktemp("watched")) as started:
        yield started


def test_sentinels_speak_for_nodes_that_are_gone(watched_group):
    group, ports = watched_group
    port = ports[0]
    (found,) = json.loads(ask(port, "/discover-cluster-nodes")[2])
    assert set(found["targets"]) == {f"redis://{node.address}" for node in group.nodes}
    for target in found["targets"]:
        assert value(port, "redis_up", path=f"/scrape?target={target}") == 1
    assert values(port, "slotward_shard_serving") == {"mymaster": 1}
    assert values(port, "slotward_shard_promotable_replicas") == {"mymaster": 2}
    assert values(port, "slotward_failover_lost_bytes_total") == {"mymaster": 0}
    assert value(port, "redis_sentinel_masters") == 1
    assert set(values(port, "redis_sentinel_master_ok_slaves").values()) == {2}
    assert set(values(port, "redis_sentinel_master_ckquorum_status").values()) == {1}
    epoch = value(port, "slotward_shard_epoch")

    master = group.node_at(group.master_port())
    master.kill()
    eventually(lambda: value(port, "slotward_shard_epoch") > epoch, "another master")
    assert value(port, "redis_up", path=f"/scrape?target={master.address}") == 0
    eventually(lambda: values(port, "slotward_shard_promotable_replicas") == {"mymaster": 1}, "one replica less")
    gone = (("node", master.address), ("shard", "mymaster"))
    eventually(lambda: values(port, "slotward_node_online")[gone] == 0, "the old master to be offline")


def test_nodes_speak_for_their_embedded_sentinels(start_node):
    ports = [free_port() for _ in range(4)]
    nodes = [start_node("--cluster-enabled", "yes", "--cluster-port", free_port(), "--http-port", port)
             for port in ports]
    assert not values(ports[0], "slotward_sentinel_has_leader")
    code, _, error = harness.run_binary("cluster", "create", "--masters", 4, *(node.address for node in nodes))
    assert code == 0, error

    def voters():
        reporting = [port for port in ports if list(values(port, "slotward_shard_serving").values()) == [1] * 4]
        silent = [port for port in ports if not values(port, "slotward_node_online")]
        return reporting if (len(reporting), len(silent)) == (3, 1) else None
    first, second, third = eventually(voters, "three voters to report, and the fourth node to say nothing")
    assert list(values(first, "slotward_failover_lost_bytes_total").values()) == [0] * 4

    nodes[ports.index(third)].kill()
    eventually(lambda: sorted(values(first, "slotward_shard_serving").values()) == [0, 1, 1, 1], "one shard down")
    eventually(lambda: value(first, "slotward_sentinel_has_leader") == 1, "a leader")
    nodes[ports.index(second)].kill()
    eventually(lambda: value(first, "slotward_sentinel_has_leader") == 0, "the majority to be lost")


def test_a_sentinel_without_the_others_is_not_ready(watched_group):
    group, ports = watched_group
    # Whoever leads: one that is left alone may go on believing that it does.
    for sentinel in group.sentinels[1:]:
        sentinel.kill()
    eventually(lambda: status(ports[0], "/health/ready") == 503, "it to notice")
    assert value(ports[0], "slotward_sentinel_has_leader") == 0
    assert status(ports[0], "/health") == 200


def test_sentinels_ask_nobody_but_their_nodes(shared_group):
    group, ports = shared_group
    with socket.create_server((HOST, 0)) as stranger:
        stranger.settimeout(0.2)
        address = f"{HOST}:{stranger.getsockname()[1]}"
        for target in (address, f"redis://{address}", f"http://{group.nodes[0].address}@{address}/"):
            assert status(ports[0], f"/scrape?target={target}") == 403, target
        for target in ("", "x", "file:///etc/passwd"):
            assert status(ports[0], f"/scrape?target={target}") == 400, target
        with pytest.raises(TimeoutError):
            stranger.accept()


def test_a_frozen_node_is_down_and_holds_up_nobody(shared_group):
    group, ports = shared_group
    replica = next(node for node in group.nodes if node.port != group.master_port())
    replica.signal(signal.SIGSTOP)
    try:
        assert value(ports[0], "redis_up", path=f"/scrape?target={replica.address}") == 0
        assert status(ports[0], "/health/ready") == 200
    finally:
        replica.signal(signal.SIGCONT)


# Debian's exporter is older than the names that are common now: there, it is a gauge.
OTHER_TYPES = {"redis_expired_time_cap_reached_total"}
# What an exporter says of itself; and hashes with fields that end, which the old one takes for KeyDB's cached keys.
OF_EXPORTERS = re.compile("redis_(exporter_|target_scrape|last_key_groups|db_keys_cached)")


@pytest.mark.skipif(not shutil.which("prometheus-redis-exporter"),
                    reason="needs Debian's package prometheus-redis-exporter")
def test_dashboards_for_the_exporter_find_everything(start):
    node, port = start()
    node.client().set("key", "value")
    node.client().get("key")
    exporter = f"{HOST}:{free_port()}"
    process = subprocess.Popen(
        ["prometheus-redis-exporter", "--web.listen-address", exporter, "--redis.addr", f"redis://{node.address}"],
        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, preexec_fn=harness._die_with_us)
    try:
        its_port = int(exporter.rsplit(":", 1)[1])
        text = eventually(lambda: ask(its_port)[2], "the exporter")
    finally:
        process.kill()
        process.wait()
    text = "\n".join(line for line in text.splitlines() if re.match(r"(# \w+ )?redis_", line))
    (types, samples), (our_types, ours) = parse(text), parse(ask(port)[2])
    wanted = {name for name in types if not OF_EXPORTERS.match(name)}
    assert wanted <= our_types.keys(), f"missing: {wanted - our_types.keys()}"
    assert {name for name in wanted - OTHER_TYPES if types[name] != our_types[name]} == set()

    def labels(samples, name):
        return {label for known, labels in samples if known == name for label, _ in labels}
    for name in {name for name, _ in samples if not OF_EXPORTERS.match(name)}:
        assert labels(samples, name) <= labels(ours, name), name


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs Debian's package prometheus, which has promtool")
def test_prometheus_can_read_it(start, shared_group):
    _, port = start()
    for asked in (port, shared_group[1][0]):
        done = subprocess.run(["promtool", "check", "metrics"], input=ask(asked)[2], text=True, capture_output=True)
        # It dislikes some of the common names, such as counters without `_total` (3). What it cannot read is worse (1).
        assert done.returncode in (0, 3) and "no help text" not in done.stderr, done.stderr
