"""The steps that depend on the release. The walk also runs on 0.5.0, to show that it finds that release's faults."""

import contextlib
import json

from support import harness

from .faults import require
from .report import Claim


class Current:
    # Whether `peers` and `sentinels` are only seeds, and a removed sentinel stays removed.
    has_membership = True

    def __init__(self, site):
        self.site, self.tools = site, site.tools

    def claims(self):
        return [Claim(entry["kind"], entry["name"], entry["loses"])
                for entry in self.tools.status().document["survival"]]

    def _sentinel_login(self):
        return ["--sentinel-pass", self.site.access.passwords["default"]] if self.site.deployment.password else []

    def replace(self, pairs, is_machine, done):
        """`pairs` are (old member, running new member). `done` makes the site follow, for one pair."""
        def then():
            for pair in pairs:
                done(*pair)

        old, new = pairs[0]
        names = (old.host, new.host) if is_machine else (old.address, new.address)
        self.tools.change("replace", *names, *self._sentinel_login(), group=old.group, then=then)

    def remove(self, member, then):
        self.tools.change("remove", member.address, group=member.group, then=then)

    def add_shard(self, master, replicas):
        options = [word for replica in replicas for word in ("--with-replica", replica.address)]
        self.tools.change("add", master.address, "--master", *options,
                          then=lambda: self.site.members.extend([master, *replicas]))

    def is_done_anyway(self, output):
        """Whether the walk can go on after a command has failed with this output."""
        return False

    def password_options(self, user):
        return []

    def after_new_password(self, user):
        pass


class Previous(Current):
    """As that release's manual has it."""

    has_membership = False

    def claims(self):
        site, report = self.site, self.site.report()
        running = site.running()
        names = {(member.kind, member.address) for member in running} | {("host", member.host) for member in running}
        names |= {("zone", member.machine.zone) for member in running if member.machine.zone}
        claims = [Claim(kind, name, []) for kind, name in sorted(names)]
        return [claim._replace(loses=report.losses(claim.victims(running))) for claim in claims]

    def replace(self, pairs, is_machine, done):
        site = self.site
        for old, new in pairs:
            if old.address == new.address:
                done(old, new)
            else:
                site.members.append(new)
        for old, new in pairs:
            if site.deployment.is_cluster and old.is_node and old.address != new.address:
                report = site.report()
                self.tools.run("cluster", "add", new.address, "--replica-of", report.addresses(report.shard_of(old))[0],
                               seeds=[node for node in site.nodes() if node not in dict(pairs).values()])
            elif site.deployment.is_embedded:
                self.tools.run("cluster", "add", new.address)
        site.settle()
        for old, new in pairs:
            if old.address != new.address:
                if site.report().is_master(old):
                    self.tools.run("cluster", "failover", new.address, group=old.group)
                self._remove(old)
                site.retire(old)
                site.settle()

    def remove(self, member, then):
        if member.is_node and self.site.deployment.is_cluster:
            return super().remove(member, then)
        self._remove(member)
        return then()

    def _remove(self, member):
        site = self.site
        if not member.is_node:
            self._remove_sentinel(member)
        elif site.deployment.is_cluster:
            self.tools.run("cluster", "remove", member.address, "--if-exists")
        else:
            member.kill()
            stay = [node.address for node in site.members if node.group == member.group and node is not member]
            self.tools.execute([harness.BINARY, "cluster", "apply", "--group", member.group, *stay, "--timeout-s", 30,
                                *site.access.tool_options()])

    def _remove_sentinel(self, sentinel):
        def has_no_vote():
            if sentinel.is_running:
                sentinel.call("SENTINEL", "SLOTWARD-VOTER", "NO")
            else:
                for other in self.site.sentinels():
                    with contextlib.suppress(OSError):
                        other.call("SENTINEL", "RESET", "mymaster")
            return sentinel.address not in [voter["address"] for voter in self.site.report().voters]
        how = "SENTINEL SLOTWARD-VOTER NO" if sentinel.is_running else "SENTINEL RESET mymaster"
        require("tool-succeeds", f"{how} to take the vote of {sentinel}", has_no_vote, 30)

    def add_shard(self, master, replicas):
        self.tools.change("add", master.address, "--master", then=lambda: self.site.members.append(master))
        for replica in replicas:
            self.tools.change("add", replica.address, "--replica-of", master.address,
                              then=lambda: self.site.members.append(replica))

    def is_done_anyway(self, output):
        return "all steps are done" in output

    def password_options(self, user):
        if user != "default" or self.site.deployment.is_embedded:
            return []
        addresses = ",".join(sentinel.address for sentinel in self.site.sentinels())
        return ["--sentinels", addresses, *self._sentinel_login()]

    def after_new_password(self, user):
        if user == "default" and not self.site.deployment.is_embedded:
            for sentinel in self.site.sentinels():
                self.site.stop(sentinel)
                self.site.start(sentinel)
                require("quorum", f"{sentinel} to return",
                        lambda: json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS"))["quorum"])


def detect(site):
    _, usage, _ = harness.run_binary("cluster", "--help")
    return (Current if "\n  replace " in usage else Previous)(site)
