"""Deploys Slotward in a Kubernetes namespace, with the chart or with the operator."""

import contextlib
import json
import os
import secrets
import subprocess
import time

import redis

from support.chart import CHART, merged
from support.writers import Client, Load

CONTEXT = os.environ.get("KUBE_CONTEXT")
REPOSITORY = "/".join(filter(None, [os.environ.get("REGISTRY"), "slotward"]))
PASSWORD = "pass word$1"
SMALL = {"resources": {"requests": {"cpu": "5m", "memory": "16Mi"}, "limits": {"memory": "256Mi"}}}


def wait(condition, what, timeout_s=600):
    """Polls slowly, because kubectl is expensive."""
    deadline, last = time.monotonic() + timeout_s, None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except (AssertionError, KeyError, redis.RedisError) as error:
            last = error
        time.sleep(3)
    raise TimeoutError(f"waiting for {what}: {last!r}")


class Namespace:
    def __init__(self):
        assert CONTEXT or os.environ.get("IN_TESTBED"), "run `make test-kubernetes`"
        self.name = f"slotward-{secrets.token_hex(3)}"

    def run(self, program, *arguments, stdin=None):
        context = [f"--{'kube-' * (program == 'helm')}context={CONTEXT}"] if CONTEXT else []
        done = subprocess.run([program, *context, "-n", self.name, *map(str, arguments)], text=True,
                              input=json.dumps(stdin), capture_output=True)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def kubectl(self, *arguments):
        return self.run("kubectl", *arguments)

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "-o", "json"))

    def apply(self, kind, name, **fields):
        self.run("kubectl", "apply", "-f", "-",
                 stdin=merged({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}}, fields))

    def install_operator(self):
        values = {"image": {"repository": f"{REPOSITORY}-operator", "tag": "test"}}
        self.run("helm", "upgrade", "--install", "operator", f"{CHART}-operator", "-f", "-", stdin=values)


@contextlib.contextmanager
def namespace():
    space = Namespace()
    space.apply("Namespace", space.name, metadata={"labels": {"pod-security.kubernetes.io/enforce": "restricted"}})
    try:
        space.apply("Secret", "auth", stringData={"password": f"{PASSWORD}\n"})
        yield space
    except BaseException:
        print(space.kubectl("get", "pods,jobs", "-o", "wide"))
        with contextlib.suppress(AssertionError):
            print(space.kubectl("logs", "-l", "app.kubernetes.io/name", "--prefix", "--ignore-errors", "--tail=60"))
        raise
    finally:
        space.kubectl("delete", "namespace", space.name, "--wait=false")


class Deployment:
    """The chart's values and the resource's spec have the same fields, apart from the image."""

    def __init__(self, space, mode="cluster", release="prod"):
        self.space, self.release, self.name = space, release, f"{release}-slotward"
        self.is_cluster, self.tag = mode == "cluster", "test"
        self.values = {"mode": mode, "masters": 3, "replicas": 1, "auth": {"secretName": "auth"},
                       "sentinels": {"count": 3, **SMALL}, **SMALL}
        self.login = {"password": PASSWORD}

    def change(self, **values):
        self.values = merged(self.values, values)
        self.submit()
        self.wait_healthy()
        return self

    def size(self, count):
        """The values for this many shards, or nodes of a group."""
        return {"masters": count} if self.is_cluster else {"replicas": count - 1}

    def service(self, port):
        return [(f"{self.name}.{self.space.name}.svc.cluster.local", port)]

    def client(self):
        return Client(self.service(6379 if self.is_cluster else 26379), not self.is_cluster, **self.login)

    def load(self):
        return Load(self.client) if self.is_cluster else Load(self.client, 1)

    def status(self):
        return json.loads(Client(self.service(26379), **self.login).retry("SENTINEL", "SLOTWARD-STATUS"))

    def shards(self):
        """The pods of each shard, the master first."""
        return [[one["address"].split(".")[0] for one in shard["members"]] for shard in self.status()["shards"]]

    def pod_ids(self):
        pods = self.space.get("pods", "-l", "app.kubernetes.io/component in (node,sentinel)")["items"]
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods}

    def restart(self):
        self.space.kubectl("rollout", "restart", "statefulset", f"{self.name}-sentinel", f"{self.name}-node")

    def is_healthy(self):
        for one in self.space.get("statefulset", f"{self.name}-sentinel", f"{self.name}-node")["items"]:
            assert one["status"]["observedGeneration"] == one["metadata"]["generation"]
            counts = {one["status"][name] for name in ("replicas", "updatedReplicas", "readyReplicas")}
            assert counts == {one["spec"]["replicas"]}, one["status"]
        status, masters = self.status(), self.values["masters"] if self.is_cluster else 1
        assert [one["voter"] and not one["down"] for one in status["sentinels"]] == \
            [True] * self.values["sentinels"]["count"], status["sentinels"]
        assert len(status["shards"]) == masters and not status["moves"], status
        for shard in status["shards"]:
            assert [one["promotable"] for one in shard["members"]] == [True] * (1 + self.values["replicas"]), shard
            assert shard["state"] == "ok" and len(shard["slots"]) <= 4, shard
            assert not self.is_cluster or abs(shard["slots_count"] - 16384 / masters) < 100, shard
        return self.is_finished()

    def wait_healthy(self):
        wait(self.is_healthy, f"{self.name} to be healthy")

    def kill_manager(self):
        """Kills a running Job or operator. Returns whether there was one."""
        for pod in self.space.get("pods", "-l", self.MANAGER, "--field-selector=status.phase=Running")["items"]:
            if CONTEXT:
                return bool(self.space.kubectl("delete", "pod", pod["metadata"]["name"], "--force"))
            container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
            kill = ["ctr", "-n", "k8s.io", "tasks", "kill", "-s", "KILL", container]
            return subprocess.run(kill, capture_output=True).returncode == 0
        return False


class Chart(Deployment):
    MANAGER = "app.kubernetes.io/component in (grow,shrink)"
    chart = CHART

    def submit(self):
        values = merged(self.values, {"image": {"repository": REPOSITORY, "tag": self.tag}})
        self.space.run("helm", "upgrade", "--install", self.release, self.chart, "-f", "-", stdin=values)

    def is_finished(self):
        jobs = self.space.get("jobs", "-l", f"helm.sh/chart,app.kubernetes.io/instance={self.release}")["items"]
        return all(job["status"].get("succeeded") for job in jobs)


class Operator(Deployment):
    MANAGER = "app.kubernetes.io/name=slotward-operator"

    def __init__(self, space, *arguments):
        super().__init__(space, *arguments)
        space.install_operator()

    def submit(self, **overrides):
        spec = merged(self.values, {"image": f"{REPOSITORY}:{self.tag}"}, overrides)
        self.space.apply("SlotwardCluster", self.name, apiVersion="slotward.dev/v1alpha1", spec=spec)

    def resource_status(self):
        resource = self.space.get("slotwardcluster", self.name)
        assert resource["status"]["observedGeneration"] == resource["metadata"]["generation"]
        return resource["status"]

    def is_finished(self):
        status = self.resource_status()
        assert status["phase"] == "Ready", status["message"]
        return True
