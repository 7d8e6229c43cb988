"""The operator's command line."""

import json
import re
import signal
import time

from support import harness

from .faults import Fault, require
from .member import spawn
from .report import SENTINELS, Report

TIMEOUT_S = 150


def exposure(claims):
    """{(kind of crash, what some crash of that kind loses)}. A member's crash is one kind, whatever its role."""
    return {("member" if claim.kind in ("node", "sentinel") else claim.kind, lost)
            for claim in claims for lost in claim.loses}


class Tools:
    def __init__(self, site):
        self.site = site
        # Set by the walk.
        self.release = None
        # Whether the next change is interrupted once.
        self.interrupts = False
        # A tool may shut a node down.
        self.is_busy = False

    def connection(self, group=None, seeds=None):
        seeds = seeds or self.site.nodes(group)
        return ["--cluster", ",".join(node.address for node in seeds), *self.site.access.tool_options()]

    def execute(self, command, meanwhile=None, interruption=None):
        """Returns the exit status and the output. `interruption` is (seconds after the first output, signal)."""
        path = self.site.folder / "output"
        path.write_text("")
        process = spawn(command, path)
        started, first_output = time.monotonic(), None
        try:
            while process.poll() is None:
                now = time.monotonic()
                if now > started + TIMEOUT_S:
                    raise Fault("tool-succeeds", f"`{_summary(command)}` hangs: {path.read_text()[-400:]}")
                first_output = first_output or (path.stat().st_size and now)
                if interruption and first_output and now >= first_output + interruption[0]:
                    self.site.note(f"interrupt with {interruption[1].name}")
                    process.send_signal(interruption[1])
                    interruption = None
                if meanwhile:
                    meanwhile()
                time.sleep(0.03)
        finally:
            process.kill()
            process.wait()
            output = path.read_text()
            if command[1:3] != ["cluster", "status"] or process.returncode:
                head = f"{_summary(command)}: exit {process.returncode} after {time.monotonic() - started:.1f} s"
                self.site.note("\n    ".join([head, *output.splitlines()]))
        if "panicked at" in output:
            raise Fault("no-crash", f"`{_summary(command)}`: {output[-400:]}")
        return process.returncode, output

    def attempt(self, *words, group=None, seeds=None, **options):
        return self.execute([harness.BINARY, *words, *self.connection(group, seeds)], **options)

    def _interrupt(self, words, **options):
        """If the walk wants that, returns the result of a run that gets a signal, unless it is too quick."""
        if not self.interrupts:
            return None, ""
        self.interrupts, random = False, self.site.random
        interruption = random.choice([0, 0.1, 0.3, 1]), random.choice([signal.SIGINT, signal.SIGKILL])
        return self.attempt(*words, interruption=interruption, **options)

    def _require_success(self, words, status, output):
        if status != 0:
            ending = " | ".join(output.strip().splitlines()[-2:])
            fault = Fault("tool-succeeds", f"`{_summary(words)}` exited with {status}: {ending}")
            if not self.release.is_done_anyway(output):
                raise fault
            self.site.record(fault)

    def run(self, *words, **options):
        """A command that must succeed."""
        status, output = self._interrupt(words, **options)
        if status != 0:
            status, output = self.attempt(*words, **options)
        self._require_success(words, status, output)
        return output

    def status(self, group=None):
        def read():
            status, output = self.attempt("cluster", "status", "--json", group=group or self.site.groups[0])
            assert status == 0, output
            return Report(json.loads(output[output.index("{"):]))
        return require("tool-succeeds", "`cluster status`", read)

    def create(self, addresses):
        deployment, access = self.site.deployment, self.site.access
        if deployment.by_redis_cli:
            login = ["--no-auth-warning", "-a", access.passwords["default"]] if deployment.password else []
            command = ["redis-cli", "--cluster", "create", *addresses, "--cluster-replicas", deployment.copies - 1,
                       "--cluster-yes", *access.tls_options(), *login]
        else:
            command = [harness.BINARY, "cluster", "create", "--masters", deployment.shards, *addresses,
                       *access.tool_options()]
        self._require_success(command, *self.execute(command))

    def change(self, *words, then=None, accepts_risk=True, **options):
        """A `cluster` command with a plan. Returns False if it names a risk that the operator does not accept.

        `then` brings the site up to date with the command's effect.
        """
        site, words = self.site, ["cluster", *words]
        before, shards = exposure(self.release.claims()), {shard["name"] for shard in site.report().shards}
        options["meanwhile"] = CopyWatch(site)
        self.is_busy = True
        status, output = self._interrupt(words, **options)
        if status != 0:
            if status is not None and words[1] == "remove":
                words.append("--if-exists")
            status, output = self.attempt(*words, **options)
        risks = dict.fromkeys(re.findall(r"--accept-risk ([\w.:-]*\w)", output)) if status == 1 else {}
        if risks and accepts_risk:
            options["meanwhile"] = None
            status, output = self.attempt(*words, *(f"--accept-risk={name}" for name in risks), **options)
        self.is_busy = False
        if risks and not accepts_risk:
            return False
        self._require_success(words, status, output)
        if then:
            then()
        site.settle()
        if not risks:
            self._require_no_worse(words, before, shards)
            site.writers.require_writes("tool-keeps-writes", f"after `{_summary(words)}`")
        return True

    def _require_no_worse(self, words, before, shards):
        def is_no_worse():
            # A new shard has its slots from the others, and may be as exposed as one of them was.
            worse = {(kind, lost) for kind, lost in exposure(self.release.claims()) - before
                     if lost in shards | {SENTINELS} or not any((kind, shard) in before for shard in shards)}
            assert not worse, ", ".join(f"a {kind}'s crash now loses {lost}" for kind, lost in sorted(worse))
            return True
        try:
            require("claim-no-worse", f"the claim from before `{_summary(words)}`", is_no_worse, 20)
        except Fault as fault:
            self.site.record(fault)


class CopyWatch:
    """Watches that no shard gives away its last promotable replica, even for a moment."""

    def __init__(self, site):
        self.site, self.last, self.next_look = site, None, 0

    def __call__(self):
        if time.monotonic() < self.next_look or not (report := self.site.glance()):
            return
        self.next_look = time.monotonic() + 0.4
        homes = {node["id"]: shard["name"] for shard in report.shards for node in shard["members"]}
        alone = {shard["name"] for shard in report.shards if shard["slots"] and len(report.copies(shard)) == 1}
        for shard in self.last.shards if self.last else []:
            for node in shard["members"][1:]:
                home = homes.get(node["id"], shard["name"])
                if shard["name"] in alone - {home} and node["address"] in self.last.copies(shard):
                    self.site.record(Fault("keeps-a-copy", f"{shard['name']} gave its last promotable replica, "
                                                           f"{node['address']}, to {home} [{report.outline()}]"))
        self.last = report


def _summary(command):
    """Without the program's folder and the connection options."""
    text = " ".join(map(str, command)).replace(str(harness.BINARY), "slotward")
    return re.sub(r" --(tls\b|(cacert|cert|key|pass-file) \S+|cluster \S+:\S+)", "", text)
