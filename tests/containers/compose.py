"""docker-compose.yml and the drills of docs/operate/drills.md."""

import json
import subprocess
import time

import pytest
import yaml

from support.harness import ROOT, eventually, redis_cli, run_binary
from support.pages import blocks, commands
from support.writers import Client, Load

pytestmark = pytest.mark.timeout(900)
PROJECT = "slotward-test"
SENTINELS = ["sentinel1", "sentinel2", "sentinel3"]
GROUP = ["redis-master", "redis-replica-1", "redis-replica-2", "sentinel-1", "sentinel-2", "sentinel-3"]


def docker(*arguments):
    done = subprocess.run(["docker", *arguments], text=True, capture_output=True, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def compose(*arguments):
    return docker("compose", *arguments)


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    """Uses the test image, under a project name that is not the developer's."""
    services = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
    images = {name: {"image": "slotward:test"} for name, service in services.items() if "build" in service}
    (tmp_path / "images.yml").write_text(yaml.safe_dump({"services": images}))
    monkeypatch.setenv("COMPOSE_FILE", f"{ROOT}/docker-compose.yml:{tmp_path}/images.yml")
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", PROJECT)
    yield
    logs = compose("--profile", "*", "logs")
    compose("--profile", "*", "down", "-v")
    assert "panicked" not in logs


def up(*options):
    compose(*options, "up", "-d", "--wait")
    for key in "abc":
        assert redis_cli("-c", "-p", 7000, "SET", key, key).strip() == "OK"


def cluster_load():
    return Load(lambda: Client([("127.0.0.1", port) for port in range(7000, 7006)]))


def master(sentinel=26380, nodes=6):
    """Waits until all nodes are in sync, and returns the service of the first shard's master."""
    def find():
        shards = json.loads(redis_cli("-p", sentinel, "SENTINEL", "SLOTWARD-STATUS"))["shards"]
        members = [member for shard in shards for member in shard["members"]]
        assert [one["promotable"] and one["state"] == "online" for one in members] == [True] * nodes
        port = int(members[0]["address"].rsplit(":", 1)[1])
        return f"node{port - 6999}" if port >= 7000 else GROUP[port - 6379]
    return eventually(find, "all nodes to be in sync")


def fail_masters(load, find_master):
    for fault, repair, outage_s in [("stop", "start", 1), ("kill", "start", 1), ("pause", "unpause", 3),
                                    ("disconnect", "connect", 3)]:
        old = find_master()
        link = [f"{PROJECT}_default", f"{PROJECT}-{old}-1"]
        with load.during(fault, outage_s, may_lose=fault != "stop"):
            docker(*(["network", fault, *link] if fault == "disconnect" else ["compose", fault, old]))
        with load.during(repair):
            docker(*(["network", repair, "--alias", old, *link] if repair == "connect" else ["compose", repair, old]))
            assert find_master() != old


def test_drills():
    up()
    up()
    assert compose("exec", "cli", "redis-cli", "-c", "-h", "node1", "-p", "7000", "GET", "a").strip() == "a"
    with cluster_load() as load:
        fail_masters(load, master)
        with load.during("losing the sentinels"):
            compose("stop", SENTINELS[0])
            compose("kill", *SENTINELS[1:])
            time.sleep(3)
            up()
        for fault in ("down", "kill"):
            with load.during(f"{fault} and up", outage_s=90):
                compose(fault)
                up()
    for options in (["--fault=stop"], ["--fault=kill", "--insync"], ["--fault=isolate", "--insync"]):
        status, out, err = run_binary("drill", *options, "--rounds=1", "--exec", ROOT / "deploy/docker/drill-hook.sh")
        assert status == 0, out + err


def test_the_sentinel_profile():
    compose("--profile", "sentinel", "up", "-d", "--wait", *GROUP)
    master(26479, 3)
    with Load(lambda: Client([("127.0.0.1", 26479)], uses_sentinel=True), 1) as load:
        fail_masters(load, lambda: master(26479, 3))
        with load.during("down and up", outage_s=90):
            compose("--profile", "sentinel", "down")
            compose("--profile", "sentinel", "up", "-d", "--wait", *GROUP)


@pytest.mark.parametrize("drill", ["Lose a region", "Cut the link between active regions"])
def test_the_profiles_with_regions(drill):
    (lines,) = [lines for section, _, lines in blocks("drills") if section == drill]
    for command, comment in commands(lines):
        def run():
            done = subprocess.run(command, shell=True, text=True, capture_output=True, stdin=subprocess.DEVNULL)
            assert done.returncode == 0 and comment.partition("wait for ")[2] in done.stdout, done
            return True
        eventually(run, command, 60 if comment else 0)


def test_the_backup_profile():
    up("--profile", "backup")
    with cluster_load() as load:
        time.sleep(3)
    # Increments are uploaded every 10 s.
    time.sleep(12)
    compose("stop", "backup")
    redis_cli("--cluster", "call", "127.0.0.1:7000", "FLUSHALL", "--cluster-only-masters")
    assert load.lost()
    compose("run", "--rm", "backup", "slotward", "restore", "/backups", "--cluster=node1:7000")
    assert not load.lost()


def test_volumes_without_an_aof_keep_their_data(tmp_path):
    services = {f"node{number}": {"environment": {"SLOTWARD_APPENDONLY": "no"}} for number in range(1, 7)}
    (tmp_path / "old.yml").write_text(yaml.safe_dump({"services": services}))
    up("-f", ROOT / "docker-compose.yml", "-f", tmp_path / "images.yml", "-f", tmp_path / "old.yml")
    with cluster_load() as load, load.during("turning on the AOF", outage_s=90):
        up()
