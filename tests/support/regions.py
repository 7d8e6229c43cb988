"""Two regions of real nodes, and comparisons of their data."""

import collections
import contextlib
import io
import itertools
import json
import pathlib
import socket
import threading

from redis.crc import key_slot

from support import certificates, harness, resp, shards
from support.command_table import DEBUG, Client
from support.harness import HOST, eventually


class Gateway:
    """A load balancer in front of a region's ports, whose connections can be cut."""

    def __init__(self, ports):
        self.listener = socket.create_server((HOST, harness.free_port()))
        self.address = f"{HOST}:{self.listener.getsockname()[1]}"
        self.ports, self.sockets, self.is_cut, self.lock = ports, set(), False, threading.Lock()
        # Regions whose connections are refused.
        self.blocked = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with self.listener, contextlib.suppress(OSError):
            for turn in itertools.count():
                with self.listener.accept()[0] as client, self.lock, contextlib.suppress(OSError):
                    if not self.is_cut and not self._is_blocked(client):
                        ends = socket.create_connection((HOST, self.ports[turn % len(self.ports)])), client.dup()
                        self.sockets.update(ends)
                        for pair in (ends, ends[::-1]):
                            threading.Thread(target=self._copy, args=pair, daemon=True).start()

    def _is_blocked(self, client):
        if not self.blocked:
            return False
        ports = [client.getpeername()[1], client.getsockname()[1]]
        rows = (line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:])
        names = {f"socket:[{row[9]}]" for row in rows if [int(end[-4:], 16) for end in row[1:3]] == ports}
        for node in (node for region in self.blocked for node in region.living()):
            for descriptor in pathlib.Path(f"/proc/{node.process.pid}/fd").iterdir():
                with contextlib.suppress(OSError):
                    if str(descriptor.readlink()) in names:
                        return True
        return not names

    def _copy(self, source, target):
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                target.sendall(data)
        with self.lock, contextlib.suppress(OSError):
            self.sockets.discard(source)
            target.shutdown(socket.SHUT_RDWR)

    def cut(self):
        with self.lock:
            self.is_cut = True
            for end in self.sockets:
                with contextlib.suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)

    def close(self):
        self.cut()
        self.listener.shutdown(socket.SHUT_RDWR)


def certificate_options(authority):
    certificate, key = authority.issue("region")
    return ["--region-cert-file", certificate, "--region-key-file", key, "--region-ca-cert-file", authority.trusted]


class Region(harness.Group):
    """A cluster, or with `masters=0` a non-clustered group. As a context manager it starts and kills its processes.

    With a `site` it runs in that network namespace. Otherwise the other region reaches it through a gateway.
    """

    def __init__(self, folder, name, authority, masters=1, replicas=0, options=(), sentinels=1, site=None):
        super().__init__(pathlib.Path(folder) / name, sentinels)
        self.name, self.master_count, self.authority = name, masters, authority
        self.inside = site.inside if site else contextlib.nullcontext
        ports = [harness.free_port() for _ in range(max(masters, 1) * (1 + replicas))]
        self.gateway = None if site else Gateway(ports)
        self.source = f"{site.address}:{ports[0]}" if site else self.gateway.address
        for port in ports:
            self.add_node(*DEBUG, "--cluster-enabled", "yes" if masters else "no", "--io-threads", 1,
                          "--proxy-port", harness.free_port(),
                          "--region-name", name, "--region-port", port, *certificate_options(authority),
                          "--region-announce", f"{site.address}:{port}" if site else self.source,
                          *(["--bind", HOST, site.address] if site else []), *options)

    def __enter__(self):
        with self.inside():
            self.start()
        if self.master_count:
            self.run("form", "--masters", self.master_count)
        self.wait_healthy()
        return self

    def __exit__(self, error, *_):
        self.kill()
        if self.gateway:
            self.gateway.close()
        for node in self.nodes if error else ():
            print(f"--- {self.name}, {node.address}\n{node.log[-1200:]}")
        harness.assert_no_panic(self.sentinels + self.nodes)

    def tool(self, *arguments):
        """Runs `slotward cluster …`: (exit status, stdout, stderr)."""
        with self.inside():
            return harness.run_binary("cluster", *arguments, "--cluster", ",".join(n.address for n in self.living()))

    def run(self, *arguments):
        status, output, error = self.tool(*arguments)
        assert status == 0, output + error
        return output

    def refusal(self, *arguments):
        status, output, error = self.tool(*arguments)
        assert status != 0, output
        return " ".join(error.split())

    def switch(self):
        """A planned switch, repeated while the lag is too high to start one. Returns its output."""
        def attempt():
            status, output, error = self.tool("switch")
            assert "has not caught up" not in " ".join(error.split()), error
            return status, output, error
        status, output, error = eventually(attempt, f"{self.name} to catch up")
        assert status == 0, output + error
        return output

    def proxy(self):
        """A connection to the first node's proxy port."""
        command = self.nodes[0].command
        return resp.Connection(int(command[command.index("--proxy-port") + 1]))

    def living(self):
        return [node for node in self.nodes if node.alive()]

    def masters(self):
        with self.inside():
            return [node for node in self.living() if node.info("replication")["role"] == "master"]

    def owner(self, key):
        if not self.master_count:
            return self.masters()[0]
        with self.inside():
            ranges = Client(self.living()[0]).check("CLUSTER", "SLOTS")
        return next(self.node_at(node[1]) for low, high, node, *_ in ranges if low <= key_slot(key.encode()) <= high)

    def call(self, name, key, *arguments):
        """The reply of the key's master."""
        with self.inside():
            return Client(self.owner(key)).call(name, key, *arguments)

    def write(self, name, count=200, value="x"):
        """Appends to lists all over the slots, so that a repeated or missing write shows."""
        commands = [("RPUSH", f"{name}:{number}", value) for number in range(count)]

        def send():
            for master in self.masters():
                replies = Client(master).pipeline(commands)
                commands[:] = [command for command, reply in zip(commands, replies) if isinstance(reply, resp.Error)]
            assert not commands, replies[-1]
            return True
        with self.inside():
            eventually(send, f"writes in {self.name}")

    def status(self):
        with self.inside():
            return json.loads(self.living()[0].call("SLOTWARD", "REGIONS"))

    def infos(self, field):
        """A field of `INFO regions`, on each living node."""
        with self.inside():
            return [node.info("regions").get(f"region_{field}") for node in self.living()]

    def problems(self):
        return [text for master in self.status()["masters"]
                for text in [*master["progress"]["stopped"], master["error"]] if text]

    def wait_problem(self, text):
        def is_reported():
            assert text in str(problems := self.problems()), problems
            return True
        eventually(is_reported, f"the problem {text!r}")

    def wait_healthy(self):
        with self.inside():
            eventually(self.promotable, f"{self.name} to be healthy")

    def wait_following(self):
        def follows():
            status = self.status()
            assert (status["region"]["role"], status["region"]["resync"]) == ("follower", "never"), status
            for master in status["masters"]:
                assert master["progress"]["streaming"] == master["slots"] and (master["lagMs"] or 1e9) < 1000, master
            return True
        eventually(follows, f"{self.name} to follow")

    def digests(self):
        """{slot: {(database, key): (digest, expiry time)}} on the masters."""
        found = collections.defaultdict(dict)
        with self.inside():
            for master in self.masters():
                client = Client(master)
                for database in master.info("keyspace"):
                    client.check("SELECT", database[2:])
                    keys = client.check("KEYS", "*")
                    replies = [client.pipeline([(*read, key) for key in keys])
                               for read in (("DEBUG", "DIGEST-VALUE"), ("PEXPIRETIME",))]
                    for key, digest, expiry in zip(keys, *replies):
                        assert isinstance(digest, list) and isinstance(expiry, int), (digest, expiry)
                        found[key_slot(key)][database, key] = digest, expiry
        return dict(found)

    def check_replicas(self):
        with self.inside():
            for node in self.living():
                if port := node.info("replication").get("master_port"):
                    assert node.call("DEBUG", "DIGEST") == self.node_at(port).call("DEBUG", "DIGEST"), node.address

    def loss_reports(self):
        """The paths of the rollback files that hold writes which the primary lacks."""
        with self.inside():
            return {node.folder / "rollback" / file["name"] for node in self.living()
                    for file in shards.rollback_files(node) if file["reason"] == "region"}


def commands_in(paths):
    """The writes in rollback files, as lists of strings."""
    for path in paths:
        reader = resp.Connection.__new__(resp.Connection)
        reader.file = io.BufferedReader(io.BytesIO(path.read_bytes()))
        while first := reader.file.peek(1):
            if first.startswith(b"#"):
                reader.file.readline()
                continue
            command = [word.decode(errors="replace") for word in reader.read()]
            if command[0] not in ("SELECT", "MULTI", "EXEC"):
                yield command


def wait_equal(primary, follower):
    """Waits until each slot has the same keys, values and expiry times on all its nodes."""
    def agree():
        ours, theirs = primary.digests(), follower.digests()
        differing = [(key, ours.get(slot, {}).get(key), theirs.get(slot, {}).get(key))
                     for slot in ours | theirs for key in ours.get(slot, {}) | theirs.get(slot, {})
                     if ours.get(slot, {}).get(key) != theirs.get(slot, {}).get(key)]
        assert not differing, (len(differing), differing[:5], follower.problems())
        primary.check_replicas()
        follower.check_replicas()
        return True
    follower.wait_following()
    eventually(agree, "equal regions")


@contextlib.contextmanager
def disconnected(*regions):
    for region in regions:
        region.gateway.cut()
    try:
        yield
    finally:
        for region in regions:
            region.gateway.is_cut = False


@contextlib.contextmanager
def separated(*pairs):
    """Cuts only the direct links between these pairs of regions. Their other links reconnect."""
    directions = [direction for pair in pairs for direction in (pair, pair[::-1])]
    with disconnected(*(region for region, _ in directions)):
        for region, other in directions:
            region.gateway.blocked.add(other)
    yield
    for region, _ in directions:
        region.gateway.blocked = set()


@contextlib.contextmanager
def two_regions(folder, masters=(1, 1), follow=True, sites=(None, None), **layout):
    """The regions east and west. West follows east, unless `follow` is false."""
    authority = certificates.Authority(pathlib.Path(folder) / "ca")
    east, west = (Region(folder, name, authority, count, site=site, **layout)
                  for name, count, site in zip(("east", "west"), masters, sites))
    with east, west:
        if follow:
            west.run("follow", "--source", east.source)
        yield east, west
