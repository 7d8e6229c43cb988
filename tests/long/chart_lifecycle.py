"""A release's life, with real processes that start as the rendered pods say. `make test-chart` runs this, as root."""

import shutil

import pytest

from support import netns
from support.chart import needs_helm
from support.harness import eventually
from support.kubelet import Kubelet

pytestmark = [pytest.mark.privileged,
              needs_helm, pytest.mark.skipif(netns.why_not() is not None, reason=str(netns.why_not()))]

KEYS = 200


def fill(kubelet):
    for number in range(KEYS):
        assert kubelet.cli(f"set key:{number} {number}") == "OK"


def is_whole(kubelet):
    return all(kubelet.cli(f"get key:{number}") == str(number) for number in range(0, KEYS, 10))


def masters(kubelet):
    """How many masters have slots."""
    lines = [line.split() for line in kubelet.cli("cluster nodes").splitlines()]
    return sum("master" in words[2] and len(words) > 8 for words in lines)


def test_a_cluster_keeps_its_data_whatever_happens_to_its_pods(tmp_path):
    small = {"masters": 2, "replicas": 1}
    with Kubelet(tmp_path) as kubelet:
        kubelet.apply(small)
        fill(kubelet)
        assert masters(kubelet) == 2

        kubelet.apply(small, {"settings": {"hz": 20}})
        assert is_whole(kubelet) and kubelet.cli("config get hz").split() == ["hz", "20"]

        kubelet.move_all()
        assert is_whole(kubelet), "names lead to the new addresses"

        kubelet.apply({"masters": 3, "replicas": 1}, {"settings": {"hz": 20}})
        assert is_whole(kubelet) and masters(kubelet) == 3

        kubelet.apply(small, {"settings": {"hz": 20}})
        assert is_whole(kubelet) and masters(kubelet) == 2 and len(kubelet.cli("cluster nodes").splitlines()) == 4


def test_the_password_changes_while_clients_go_on(tmp_path):
    small = {"masters": 1, "replicas": 1}
    change = "slotward cluster password default --new-pass second --cluster prod-slotward:6379 --pass "
    with Kubelet(tmp_path) as kubelet:
        kubelet.apply(small)
        kubelet.execute("prod-slotward-node-0", change + "first")
        assert kubelet.cli("set greeting hello") == "OK", "the old one is still valid"
        kubelet.password = "second"
        kubelet.apply(small, {"podAnnotations": {"restarted": "by kubectl rollout"}})
        kubelet.execute("prod-slotward-node-0", change + "second --end-old")
        assert kubelet.cli("get greeting") == "hello"
        assert "role:slave" in "".join(kubelet.execute(name, "redis-cli --no-auth-warning -a second info replication")
                                       for name in kubelet.pods if "node" in name)


def test_replicas_become_masters_and_masters_replicas(tmp_path):
    with Kubelet(tmp_path) as kubelet:
        for count, replicas in [(1, 2), (3, 0), (1, 2)]:
            kubelet.apply({"masters": count, "replicas": replicas})
            assert masters(kubelet) == count and len(kubelet.cli("cluster nodes").splitlines()) == 3
            fill(kubelet)


def test_everything_speaks_tls(tmp_path):
    with Kubelet(tmp_path) as kubelet:
        kubelet.apply({"masters": 1, "replicas": 1, "tls": {"secretName": "certificates"}})
        assert kubelet.cli("set greeting hello") == "OK" and masters(kubelet) == 1


def test_another_release_begins_with_a_backup(tmp_path):
    small = {"masters": 2, "replicas": 0, "backup": {"store": "/backups", "claimName": "old"}}
    with Kubelet(tmp_path) as kubelet:
        kubelet.apply(small)
        fill(kubelet)
        kubelet.job("backup")
        for pod in kubelet.pods.values():
            kubelet.stop(pod)
        shutil.rmtree(tmp_path / "volumes")
        kubelet.pods, kubelet.objects = {}, {}

        kubelet.apply({"masters": 1, "replicas": 1, "restore": {"store": "/backups", "claimName": "old"}})
        kubelet.job("restore")
        assert is_whole(kubelet) and masters(kubelet) == 1


def test_a_group_has_its_master_by_the_sentinels(tmp_path):
    with Kubelet(tmp_path) as kubelet:
        kubelet.apply({"mode": "group", "replicas": 1})
        ask = "sentinel get-master-addr-by-name mymaster"
        address = eventually(lambda: kubelet.cli(ask, "sentinel").split(), "the sentinels to know the master")
        assert address[0].startswith("prod-slotward-node-")
        assert kubelet.cli(f"-h {address[0]} set greeting hello") == "OK"


@pytest.mark.skipif(not shutil.which("haproxy"), reason="haproxy is not installed")
def test_one_address_leads_to_the_master(tmp_path):
    with Kubelet(tmp_path) as kubelet:
        kubelet.apply({"mode": "group", "replicas": 2, "masterService": {"enabled": True}})
        address = kubelet.proxy()

        def master():
            return kubelet.cli("sentinel get-master-addr-by-name mymaster", "sentinel").split()[0]

        eventually(lambda: kubelet.cli(f"-h {address} set greeting hello") == "OK", "the way to the master")
        before = master()
        eventually(lambda: kubelet.cli("sentinel failover mymaster", "sentinel") == "OK", "a replica to take over")
        eventually(lambda: master() != before, "another master")
        eventually(lambda: kubelet.cli(f"-h {address} role").startswith("master"), "the way to the new master")
        assert kubelet.cli(f"-h {address} set greeting again") == "OK"
