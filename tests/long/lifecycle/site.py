"""A running deployment, and the operator's idea of who belongs to it."""

import collections
import contextlib
import datetime
import itertools
import json
from typing import NamedTuple

from . import configuration
from .access import Access
from .faults import Fault, require
from .member import Member
from .network import Network
from .report import Report
from .tools import Tools
from .writers import Writers


class Contacts(NamedTuple):
    """The addresses of others that go into a configuration file."""

    sentinels: list
    masters: dict


class Site(contextlib.AbstractContextManager):
    def __init__(self, folder, deployment, random):
        self.folder, self.deployment, self.random = folder, deployment, random
        self.network = Network(folder)
        self.access = Access(folder, deployment)
        # A cluster is one group without a name.
        self.groups = [None] if deployment.is_cluster else ["mymaster", "other"][:deployment.shards]
        self.members, self.everyone = [], []
        self.first_contacts = None
        # The cluster-wide ones.
        self.settings = {}
        # Those after which the walk can go on.
        self.faults = []
        self.tools, self.writers = Tools(self), Writers(self)

    def __exit__(self, *_):
        self.writers.stop()
        for member in self.everyone:
            member.kill()

    def note(self, text):
        # UTC, like the members' logs.
        with open(self.folder / "walk.log", "a") as log:
            print(datetime.datetime.now(datetime.UTC).time().isoformat("milliseconds"), text, file=log)

    def record(self, fault):
        self.note(f"FAULT {fault}")
        self.faults.append(fault)

    # Members

    def running(self):
        return [member for member in self.members if member.is_running]

    def nodes(self, group=None):
        """The running ones, of one group or of all."""
        return [member for member in self.running() if member.is_node and group in (None, member.group)]

    def sentinels(self):
        """The running members that have a sentinel, embedded or not."""
        return [member for member in self.running() if self.deployment.is_embedded or not member.is_node]

    def at(self, address):
        return next(member for member in self.members if member.address == address)

    def new_machine(self, zone=None):
        return self.network.add_machine(zone or self.random.choice(self.deployment.zones or [""]))

    def new_member(self, kind, machine, port=None, group=None):
        """It has no file yet, and does not belong to the deployment."""
        if not port:
            taken = {member.port for member in self.everyone if member.machine is machine}
            first = configuration.SENTINEL_PORT if kind == "sentinel" else 6379
            port = next(port for port in itertools.count(first) if port not in taken)
        self.everyone.append(Member(self, kind, machine, port, group))
        return self.everyone[-1]

    def contacts(self):
        masters = {shard["name"]: Report.addresses(shard)[0] for shard in self.report().shards}
        return Contacts([member.address for member in self.members if not member.is_node], masters)

    def install(self, member, contacts):
        member.file.write_text(configuration.text(self.deployment, self.access, member, contacts))

    def start(self, *members):
        self.note(f"start {list(members)}")
        for member in members:
            member.start()
        for member in members:
            if member in self.members and member.group:
                self.writers.write_at_once(member)
        for member in members:
            member.wait_until_listening()

    def kill(self, *members):
        self.note(f"kill {list(members)}")
        for member in members:
            member.check_process()
            member.process.kill()
        for member in members:
            member.wait_until_gone()

    def stop(self, *members):
        self.note(f"stop {list(members)}")
        for member in members:
            member.check_process()
            member.stop()

    def retire(self, *members):
        """Stops members for good, and switches off the machines that are empty then."""
        self.members = [member for member in self.members if member not in members]
        for member in members:
            member.kill()
        for machine in {member.machine for member in members} - {member.machine for member in self.members}:
            machine.unplug()

    # The first day

    def create(self):
        deployment = self.deployment
        count = deployment.shards * deployment.copies
        zones = itertools.cycle(deployment.zones or [""])
        machines = [self.network.add_machine(next(zones)) for _ in range(3 if deployment.packed else count)]
        for copy, shard in itertools.product(range(deployment.copies), range(deployment.shards)):
            machine = machines[(shard + copy) % 3 if deployment.packed else len(self.members)]
            self.members.append(self.new_member("node", machine, group=self.groups[shard % len(self.groups)]))
        nodes = list(self.members)
        if not deployment.is_embedded:
            self.members += [self.new_member("sentinel", machine) for machine in machines[:3]]
        self.first_contacts = Contacts([member.address for member in self.members if not member.is_node],
                                       {node.group: node.address for node in nodes[:deployment.shards]})
        for member in self.members:
            self.install(member, self.first_contacts)
            member.start()
        for member in self.members:
            member.wait_until_listening()
        if deployment.is_cluster:
            self.tools.create([node.address for node in nodes])
        self.settle()
        self.writers.start()

    # State

    def _read_report(self):
        for member in self.everyone:
            if member in self.members and not self.tools.is_busy:
                member.check_process()
        command = ["SLOTWARD", "STATUS"] if self.deployment.is_embedded else ["SENTINEL", "SLOTWARD-STATUS"]
        last = None
        for sentinel in self.sentinels():
            try:
                last = json.loads(sentinel.poll(*command))
                # The others may be behind.
                for leader in self.sentinels():
                    if leader.address == last["leader"] != last["me"]:
                        last = json.loads(leader.poll(*command))
                        break
                if last["quorum"]:
                    return Report(last)
            except OSError as error:
                last = error
        raise AssertionError(f"no sentinel has a quorum: {str(last)[:300]}")

    def glance(self):
        """The report, or None if the sentinels have no quorum right now."""
        with contextlib.suppress(AssertionError):
            return self._read_report()
        return None

    def report(self):
        return require("quorum", "the sentinels to report", self._read_report)

    def _check_nodes(self, report):
        listed = sorted(address for shard in report.shards for address in report.addresses(shard))
        expected = sorted(member.address for member in self.members if member.is_node)
        assert listed == expected, f"the shards should have {expected}"
        assert not report.document["moves"], "slots are moving"
        for shard in report.shards:
            assert shard["state"] == "ok", f"{shard['name']} is {shard['state']}"
            for entry in shard["members"]:
                node = self.at(entry["address"])
                if not node.is_running:
                    assert entry["state"] != "online", f"{node} counts as running"
                    continue
                assert node.address in report.copies(shard), f"{node} is not promotable"
                unreached = set(entry.get("unreached", ())) & {member.address for member in self.sentinels()}
                assert not unreached, f"{node} has no connection to {unreached}"
                assert node.group in (None, shard["name"]), f"{node} is in another group"
        # Right after a restart, the sentinels still describe the process before it.
        for node in self.nodes():
            replication = node.info("replication")
            if report.is_master(node):
                assert replication["role"] == "master", f"{node} is no master"
            else:
                assert replication.get("master_link_status") == "up", f"{node} has no link"

    def _check_sentinels(self, report):
        for voter in report.voters:
            member = next((member for member in self.members if member.address == voter["address"]), None)
            assert member, f"{voter['address']} is no member, but has a vote"
            assert voter["down"] != member.is_running, f"the sentinels are wrong about whether {member} runs"
        if not self.deployment.is_embedded:
            expected = sorted(member.address for member in self.members if not member.is_node)
            assert sorted(voter["address"] for voter in report.voters) == expected, f"the voters should be {expected}"
        elif len(self.running()) == len(self.members):
            count = 5 if len(self.members) >= 5 else 3 if len(self.members) >= 3 else 1
            # Three are better than five of which one host or zone must have the majority.
            places = [collections.Counter(place(member.machine) or member for member in self.members)
                      for place in (lambda machine: machine, lambda machine: machine.zone)]
            is_crowded = count == 5 and any(sum(min(size, 2) for size in sizes.values()) < 5 for sizes in places)
            assert len(report.voters) in ({3, 5} if is_crowded else {count}), f"there should be {count} voters"

    def settle(self):
        """Waits until the sentinels know exactly the members, and all that run are in sync. Returns their report."""
        def settled():
            report = self._read_report()
            try:
                self._check_nodes(report)
                self._check_sentinels(report)
            except AssertionError as error:
                raise AssertionError(f"{error} [{report.outline()}]") from None
            return report
        return require("settles", "the members to be in sync", settled)

    def check_logs(self):
        for member in self.everyone:
            _, panic, rest = member.log.partition("panicked at")
            if panic:
                raise Fault("no-crash", f"{member} {panic}{rest[:300]}")
