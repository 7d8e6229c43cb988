"""The configurations of docs/operate/production.md: a cluster runs with each, and the doctor has nothing to add."""

import json

import pytest

from support import harness
from support.harness import ROOT, eventually, run_binary

FILES = sorted((ROOT / "deploy/config").glob("*.conf"))
# Rules about the host, which no configuration can satisfy: kernel settings, and commands that a busy machine delays.
ABOUT_THE_HOST = {"system", "slow-commands", "delays"}


def settings(path):
    lines = (line.split(" ", 1) for line in path.read_text().splitlines() if line and not line.startswith("#"))
    return {name: value.strip('"') for name, value in lines}


def findings(node):
    status, out, err = run_binary("doctor", "--json", "--cluster", node.address)
    assert status in (0, 1), out + err
    report = json.loads(out)
    assert report["nodes"] == 2, report
    return [finding for finding in report["findings"] if finding["rule"] not in ABOUT_THE_HOST]


def test_the_page_links_every_configuration():
    page = (ROOT / "docs/operate/production.md").read_text()
    assert FILES and [path.name for path in FILES if f"deploy/config/{path.name}" not in page] == []


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_the_doctor_finds_nothing_that_the_configuration_could_fix(path, folder):
    # The files assume a machine per node. These nodes share one, so they get a size, as the files advise.
    cluster = harness.Cluster(folder, masters=1, options=("--include", path, "--maxmemory", "64mb"))
    try:
        cluster.start()
        status, out, err = run_binary("cluster", "create", "--masters", 1, *(node.address for node in cluster.nodes))
        assert status == 0, out + err
        cluster.wait_healthy()

        for name, value in (settings(path) | {"maxmemory": str(64 << 20)}).items():
            for node in cluster.nodes:
                assert node.client(decode_responses=True).config_get(name) == {name: value}
        eventually(lambda: cluster.master_of("key").call("SET", "key", "value", "EX", 3600), "a write")

        def is_well():
            assert findings(cluster.nodes[0]) == []
            return True
        eventually(is_well, "the doctor to find nothing")
    finally:
        cluster.kill()
        harness.assert_no_panic(cluster.sentinels + cluster.nodes)
