"""The tools, when they are given a proxy port."""

import pytest

from support import harness
from support.harness import HOST, run_binary
from support.proxy import primary, running


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("proxy")
    with running(harness.Cluster(folder, masters=2, replicas=0, sentinel_count=1)) as cluster:
        cluster.store = cluster.folder / "store"
        assert run_binary("backup", cluster.store, "--cluster", cluster.nodes[0].address)[0] == 0
        yield cluster


@pytest.mark.parametrize("line", [
    "backup {store} --cluster {proxy}",
    "restore {store} --cluster {proxy}",
    "status --cluster {proxy}",
    "doctor --cluster {proxy}",
    "top --once --cluster {proxy}",
    "drill --cluster {proxy}",
    "migrate --from {proxy} --to {node}",
    "migrate --from {node} --to {proxy}",
    "cluster create --masters 1 {proxy}",
    "cluster add {proxy} --cluster {node}",
    "cluster failover {node} --cluster {proxy}",
    "cluster password --new-pass new --cluster {proxy}",
    "cluster config hz=20 --cluster {proxy}",
    "cluster rebalance --cluster {proxy}",
    "cluster history --cluster {proxy}",
    "cluster rollback --cluster {proxy}",
    "cluster recover --cluster {proxy}",
    "cluster regions --cluster {proxy}",
])
def test_the_proxy_port_of_a_cluster_is_named(cluster, line):
    node = cluster.nodes[0]
    words = line.format(store=cluster.store, proxy=f"{HOST}:{node.proxy_port}", node=node.address).split()
    status, out, err = run_binary(*words, timeout_s=20)
    assert status != 0 and "proxy port" in out + err, out + err


def test_export_and_import_see_the_whole_cluster(cluster, tmp_path):
    client, proxy = primary(cluster.nodes[0]), f"{HOST}:{cluster.nodes[0].proxy_port}"
    client.pipeline([["SET", number, 1] for number in range(100)])
    assert run_binary("export", "--cluster", proxy, tmp_path / "keys")[0] == 0
    client.check("FLUSHALL")
    assert run_binary("import", tmp_path / "keys", "--cluster", proxy)[0] == 0
    assert client.call("DBSIZE") == 100


def test_the_proxy_port_of_a_group_works_and_is_named(start_node, tmp_path):
    port = harness.free_port()
    start_node("--proxy-port", port)
    status, _, err = run_binary("backup", tmp_path, "--cluster", f"{HOST}:{port}")
    assert status == 0 and "is a proxy port" in err
