"""What Kubernetes does with a rendered chart, as far as it matters to the pods: names that stay, addresses that do not,
volumes, updates one by one, Jobs. Each pod is a machine of machines.py with real processes."""

import base64
import itertools
import os
import shlex
import signal

from support.certificates import Authority
from support.chart import render
from support.harness import BINARY, eventually
from support.machines import Machines

DOMAIN = "prod-slotward-headless.data.svc.cluster.local"


class Pod:
    """A container that runs, or ran, somewhere."""

    def __init__(self, name, template):
        self.name = name
        self.template = template
        self.machine = None
        self.process = None

    def is_running(self):
        return self.process is not None and self.process.poll() is None


class Kubelet:
    """A namespace with one release."""

    def __init__(self, folder):
        self.folder = folder
        self.machines = Machines(folder)
        self.hosts = folder / "hosts"
        self.hosts.write_text("")
        self.backups = folder / "backups"
        self.backups.mkdir()
        self.pods = {}
        self.objects = {}
        self.client = None
        self.tls_options = ""
        # What the Secrets have.
        self.password = "first"
        authority = Authority(folder / "authority")
        certificate, key = authority.issue("slotward", f"subjectAltName=DNS:*.{DOMAIN}")
        self.tls = {"tls.crt": certificate, "tls.key": key, "ca.crt": authority.trusted}
        self.addresses = (f"10.0.{high}.{low}" for high in itertools.count() for low in range(1, 250))
        programs = folder / "bin"
        programs.mkdir()
        for name in ("slotward", "redis-server", "redis-sentinel"):
            (programs / name).symlink_to(BINARY)
        self.path = f"{programs}:{os.environ['PATH']}"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.machines.__exit__()

    # Volumes, names, variables.

    def _machine(self):
        """A new one, with the names of all pods and the Secrets."""
        machine = self.machines[next(self.addresses)]
        certificates = "; ".join(f"cp {path} /run/tls/{name}" for name, path in self.tls.items())
        self._run(machine, f"mount --bind {self.hosts} /etc/hosts; mount -t tmpfs tmpfs /run; "
                           f"mkdir /run/auth /run/tls; printf %s {self.password} > /run/auth/password; {certificates}")
        return machine

    def _run(self, machine, line, environment=None, timeout_s=120):
        everywhere = {"PATH": self.path, "HOME": str(self.folder), "LC_ALL": "C.UTF-8"}
        return machine.run(line, {**everywhere, **(environment or {})}, timeout_s)

    def _names(self):
        """The headless service has every pod, the other one those that are ready; both as files of hosts have it."""
        lines = ["127.0.0.1 localhost", "10.0.0.1 kubernetes.default.svc.cluster.local"]
        for name, pod in self.pods.items():
            if pod.is_running():
                lines.append(f"{pod.machine.address} {name}.{DOMAIN}")
                lines += [f"{pod.machine.address} prod-slotward"] if name.endswith("-node-0") else []
        self.hosts.write_text("\n".join(lines) + "\n")

    def _environment(self, container, name):
        """What the container's `env` means."""
        values = {}
        for entry in container.get("env", []):
            source = entry.get("valueFrom", {})
            if "secretKeyRef" in source:
                values[entry["name"]] = self.password
            elif "fieldRef" in source:
                values[entry["name"]] = name if source["fieldRef"]["fieldPath"] == "metadata.name" else ""
            else:
                values[entry["name"]] = entry["value"]
        return values

    def _start(self, pod):
        container = pod.template["spec"]["containers"][0]
        pod.machine = self._machine()
        self._names()
        config = self.objects["ConfigMap", "prod-slotward"]["data"]
        for file, text in config.items():
            coded = base64.b64encode(text.encode()).decode()
            self._run(pod.machine, f"mkdir -p /etc/slotward; echo {coded} | base64 -d > /etc/slotward/{file}")
        volume = self.folder / "volumes" / pod.name
        volume.mkdir(parents=True, exist_ok=True)
        words = [word.replace("$(POD_NAME)", pod.name) for word in container["args"]]
        environment = {"PATH": self.path, "SLOTWARD_PROTECTED_MODE": "no", **self._environment(container, pod.name)}
        pod.process = pod.machine.start(shlex.join(["env", "-C", str(volume), *words]), environment)
        self._names()

    def is_ready(self, pod):
        """The pod's own readiness probe."""
        container = pod.template["spec"]["containers"][0]
        probe = container["readinessProbe"]["httpGet"]
        port = next(port["containerPort"] for port in container["ports"] if port["name"] == probe["port"])
        assert pod.is_running(), (self.folder / f"{pod.machine.address}.log").read_text()[-1500:]
        url = f"{probe['scheme'].lower()}://{pod.machine.address}:{port}{probe['path']}"
        return self._run(pod.machine, f"curl -fsSk -m 5 {url}")[0] == 0

    def await_ready(self):
        for pod in self.pods.values():
            eventually(lambda: self.is_ready(pod), f"{pod.name} to be ready", 60)

    def stop(self, pod, how=signal.SIGTERM):
        pod.process.send_signal(how)
        pod.process.wait(timeout=pod.template["spec"]["terminationGracePeriodSeconds"])

    # What Helm and the controllers do.

    def job(self, name):
        """Runs a Job, if the release has it, again if it fails, and returns what it printed."""
        jobs = [one["spec"].get("jobTemplate", one)["spec"] for (kind, full), one in self.objects.items()
                if kind in ("Job", "CronJob") and full.startswith(f"prod-slotward-{name}")]
        if not jobs:
            return ""
        job = jobs[0]
        container = job["template"]["spec"]["containers"][0]
        line = shlex.join(word.replace("/backups", str(self.backups)) for word in container["command"])
        machine = self._machine()
        printed = ""
        for _ in range(min(5, 1 + job["backoffLimit"])):
            status, out = self._run(machine, line, self._environment(container, name), 300)
            printed += out
            if status == 0:
                return printed
        raise AssertionError(f"the Job {name} failed:\n{printed[-3000:]}")

    def apply(self, *values):
        """Installs or upgrades the release."""
        is_upgrade = bool(self.objects)
        self.objects = render(*values)
        has_tls = "tls-port" in self.objects["ConfigMap", "prod-slotward"]["data"]["slotward.conf"]
        self.tls_options = "--tls --cacert /run/tls/ca.crt" if has_tls else ""
        if is_upgrade:
            self.job("shrink")
        wanted = {}
        for (kind, name), one in self.objects.items():
            if kind == "StatefulSet":
                wanted |= {f"{name}-{number}": one["spec"]["template"] for number in range(one["spec"]["replicas"])}
        for name in self.pods.keys() - wanted.keys():
            self.stop(self.pods.pop(name))
        self._names()
        changed = [name for name in self.pods if self.pods[name].template != wanted[name]]
        for name in wanted.keys() - self.pods.keys():
            self.pods[name] = Pod(name, wanted[name])
            self._start(self.pods[name])
        if not changed:
            self.job("grow")
        for name in sorted(changed, reverse=True):
            self.await_ready()
            self.stop(self.pods[name])
            self.pods[name].template = wanted[name]
            self._start(self.pods[name])
        self.await_ready()

    def proxy(self):
        """Starts the pod behind the service for the master, and returns its address."""
        pod = self.objects["Deployment", "prod-slotward-master"]["spec"]["template"]["spec"]["containers"][0]
        machine = self._machine()
        config = self.objects["ConfigMap", "prod-slotward-master"]["data"]["haproxy.cfg"]
        coded = base64.b64encode(config.encode()).decode()
        status, out = self._run(machine, f"mkdir -p /etc/haproxy; echo {coded} | base64 -d > /etc/haproxy/haproxy.cfg")
        assert status == 0, out
        machine.start(shlex.join(pod["command"]), {"PATH": self.path})
        return machine.address

    def execute(self, name, line):
        """What `kubectl exec` does."""
        status, out = self._run(self.pods[name].machine, line)
        assert status == 0, f"{line}\n{out}"
        return out

    def move_all(self):
        """Every pod dies at once and comes back at another address."""
        for pod in self.pods.values():
            self.stop(pod, signal.SIGKILL)
        for pod in self.pods.values():
            self._start(pod)
        self.await_ready()

    def cli(self, line, port="redis"):
        """What redis-cli says to a client in another pod, which comes by a port of the service."""
        service = self.objects["Service", "prod-slotward"]["spec"]
        target = next(one for one in service["ports"] if one["name"] == port)
        pods = (pod for pod in self.pods.values() if pod.is_running())
        ports = ((pod, one) for pod in pods for one in pod.template["spec"]["containers"][0]["ports"])
        pod, found = next((pod, one) for pod, one in ports if one["name"] == target["targetPort"])
        self.client = self.client or self._machine()
        where = f"-h {pod.machine.address} -p {found['containerPort']} {self.tls_options}"
        status, out = self._run(self.client, f"redis-cli -c {where} {line}", {"REDISCLI_AUTH": self.password})
        assert status == 0, out
        return out.strip()
