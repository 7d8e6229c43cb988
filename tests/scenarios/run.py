"""One run: start the deployment, let the application work through the event, and record what the checks need."""

import contextlib
import itertools
import math
import subprocess
import time

from support import harness

from . import client, copies, filling, guarantees, long_copies, meters
from .applications import APPLICATIONS
from .applications.base import LARGE_VALUE_BYTES, SMALL_VALUE_BYTES, Allowances, Shape, Write
from .applications.bystanders import Crawler, Witness
from .deployments import DEPLOYMENTS, MAXMEMORY
from .load import Load
from .redis_site import RedisSite, program
from .sites import Site, wait

# The length of the phases before and after the event.
CALM_S = 1.5
# The share of one node's capacity that the application may use.
BUDGET = 0.2
# How long a write or message may be under way, or a client may take to notice that it is over.
TRANSIT_S = 0.5
# What an operation raises if it cannot be completed.
STUCK = (AssertionError, OSError, RuntimeError, LookupError, StopIteration, subprocess.TimeoutExpired, client.Failed)


class Run:
    def __init__(self, scenario, event, folder, seed=1, stretch=1, on_redis=False):
        self.scenario = scenario
        self.event = event
        self.folder = folder
        self.stretch = stretch
        self.on_redis = on_redis
        application_class = APPLICATIONS[scenario.application]
        settings = application_class.settings
        if on_redis and not scenario.full:
            settings = (*settings, "--maxmemory", MAXMEMORY + application_class.reply_bytes)
        self.deployment = DEPLOYMENTS[scenario.deployment](folder, scenario, settings, RedisSite if on_redis else Site)
        if event.breaks_disks:
            self.deployment.use_faulty_disks()
        self.guarantee = guarantees.for_event(event.row, self.deployment.all_headings())
        self.shape = Shape(
            has_long_keys=scenario.long_keys,
            value_bytes=LARGE_VALUE_BYTES if scenario.large_values else SMALL_VALUE_BYTES,
            ttl_share=0.9 if scenario.ttls else 0.1,
            budget_bytes=int(BUDGET * max(self.deployment.maxmemory, self.deployment.tier_size)),
            needs_tags=bool(self.site.layout.shards),
            needs_ttls=scenario.policy.startswith("volatile"))
        self.allowances = Allowances()
        may_lose_keys = scenario.evicts and scenario.policy.startswith("allkeys")
        self.application = application_class(self.shape, self.allowances, seed, scenario.evicts)
        self.witness = Witness(self.shape, self.allowances, seed, may_lose_keys)
        self.crawler = Crawler(self.shape, self.allowances, seed, scenario.evicts)
        self.applications = [self.application, self.witness, self.crawler]

        # What events leave to be checked.
        self.later_copies = []
        self.absent_keys = []
        # What the checks read.
        self.errors = []
        self.peaks = meters.Peaks(self.deployment)
        self.readings = {}
        self.former_masters = set()
        self.load = None
        self.event_period = [math.inf, math.inf]
        self.stuck = None
        self.crashes = []

        self._safe_since = self._crossed_since = None
        self._event_scope = contextlib.ExitStack()

    @property
    def site(self):
        return self.deployment.primary

    def execute(self, checks_copies=True):
        try:
            self.deployment.start()
            with self.peaks.watching():
                self._set_up()
                self._work()
            if checks_copies:
                self._check_copies()
        except STUCK as error:
            self.stuck = str(error) or repr(error)
        finally:
            self._note_crashes()
            self._keep_state()
            self.deployment.kill()
        return self

    def _set_up(self):
        with contextlib.closing(self.deployment.connect(self.errors)) as connection:
            for application in self.applications:
                application.set_up(connection)
            filling.fill(self, self.crawler, connection)
            self.deployment.settle()
            self.application.warm_up(connection)

    def _work(self):
        self.load = Load(self.applications, self.deployment, self.errors)
        with self.load.running():
            time.sleep(TRANSIT_S)
            self._calm_phase("start", "before the event")
            self.event_period[0] = time.monotonic()
            with self._event_scope:
                if self.guarantee.loses_messages or self.on_redis:
                    since = time.monotonic() - TRANSIT_S
                    self._event_scope.enter_context(self.allowances.lost_messages.covering(since))
                with long_copies.outlasting_limits(self) if self.scenario.long_copies else contextlib.nullcontext():
                    self.event.happen(self)
                    for site in self.deployment.remaining():
                        site.wait_healthy()
                self.deployment.settle()
                time.sleep(TRANSIT_S)
            self.event_period[1] = time.monotonic()
            self._calm_phase("after the event", "end")
            # Rewrites start by themselves, and one would outweigh all steps of so short a phase.
            if self.readings["end"].has_rewritten_since(self.readings["after the event"]):
                self._wait_for_rewrites()
                self._calm_phase("after a rewrite", "second end")

    def _wait_for_rewrites(self):
        for node in filter(harness.Process.alive, self.deployment.nodes()):
            wait(lambda node=node: client.info(node.port, "persistence")["aof_rewrite_in_progress"] == "0", "a rewrite")

    def _calm_phase(self, *names):
        self.former_masters.update(master for site in self.deployment.remaining() for master in site.masters())
        self._read(names[0])
        self.sleep(CALM_S)
        self._read(names[1])

    def _read(self, name):
        own_bytes = self.load.sent_bytes(self.application)
        self.readings[name] = meters.Reading(
            at=time.monotonic(), steps=self.load.steps(), request_bytes=own_bytes,
            other_request_bytes=sum(map(self.load.sent_bytes, self.applications)) - own_bytes,
            link_bytes=sum(link.forwarded_bytes for link in self.deployment.links.values()),
            counters=meters.read_counters(self.deployment.nodes()))

    def _check_copies(self):
        self.deployment.settle()
        # From here on, writes that were hidden for a while must be back.
        self.allowances.blind_deletions += [[start, self.event_period[1]] for start, _ in self.allowances.hidden_writes]
        self.allowances.hidden_writes.clear()
        with contextlib.closing(self.deployment.connect(self.errors)) as connection:
            self.application.finish(connection)
        self.deployment.settle()
        for opening in itertools.chain(copies.live(self), [copies.files(self)], self.later_copies):
            with opening as copy:
                for application in self.applications:
                    application.check(copy)
                for key in self.absent_keys:
                    self.witness.expect(not copy.client.call("EXISTS", key), f"half a script is in {copy.name}")
        if self.application.survives_replay and not self.on_redis and "replicas" in self.deployment.features:
            for opening in copies.with_rollback_files(self):
                with opening as copy:
                    self.application.check(copy)

    def _note_crashes(self):
        for site in self.deployment.sites:
            for process in site.processes:
                self.crashes += [line for line in process.log.splitlines() if "panicked at" in line][:1]
                status = process.process.poll()
                if status not in (None, 0, -9):
                    self.crashes.append(f"a process has exited with {status}: {process.log.strip().splitlines()[-1]}")

    def _keep_state(self):
        """Leaves each node's INFO next to its log."""
        for node in filter(harness.Process.alive, self.deployment.nodes()):
            with contextlib.suppress(OSError):
                (node.folder / "info.txt").write_bytes(client.ask(node.port, "INFO"))

    # For events

    def sleep(self, seconds):
        time.sleep(seconds * self.stretch)

    def busiest_shard(self):
        """Returns while that shard runs a slow request, if the application has any: the worst moment for a fault."""
        shards = self.site.shards()
        port = self.load.wait_for_slow_request()
        return next((shard for shard in shards if port in (shard.master.port, getattr(shard.master, "proxy_port", 0))),
                    shards[0])

    def key_on(self, master, name):
        owners = self.site.slot_owners()
        keys = (f"{name}:{number}" for number in itertools.count())
        return next(key for key in keys if owners[client.slot_of(key)] == master.port)

    def save(self):
        for master in self.site.masters():
            wait(lambda master=master: client.ask(master.port, "SAVE", timeout_s=30), "a snapshot")

    def checkpoint(self):
        """Makes all writes so far safe, so that only later ones can be lost."""
        self._safe_since = time.monotonic()
        self.deployment.settle()
        if self.guarantee.loss_s == math.inf and not self.scenario.aof:
            self.save()

    def note_what_has_crossed(self):
        if "active" in self.deployment.features:
            self._crossed_since = time.monotonic()
            self.deployment.settle()

    @contextlib.contextmanager
    def losing_writes(self):
        """The block may lose as much as the guarantees allow."""
        now = time.monotonic()
        # A master that is too far ahead stops acknowledging writes, and the bound counts back from there.
        start = max(Write.last_acknowledged - self.guarantee.loss_s, self._safe_since or now - TRANSIT_S)
        if self._crossed_since:
            self.allowances.hidden_writes.append([start, math.inf])
            start = self._crossed_since
        if self.on_redis:
            # It has no bound, loses writes in a planned failover too, and may have two masters for a while.
            self._event_scope.enter_context(self.allowances.lost_writes.covering(self._safe_since or now - TRANSIT_S))
        with self.allowances.lost_writes.covering(start) if self.guarantee.loss_s else contextlib.nullcontext():
            yield

    @contextlib.contextmanager
    def changing_master(self):
        self.allowances.cold_cache.append([time.monotonic(), math.inf])
        with self.losing_writes():
            yield

    def accept_loss_in_follower(self):
        """A primary that has lost writes stops its follower. The operator keeps the primary's data."""
        if "follower" in self.deployment.features:
            source = self.deployment.links["east"].address
            self.deployment.other().cluster_tool("follow", "--replace", "--source", source)

    def new_plain_node(self, folder):
        if not self.on_redis:
            return harness.node(folder, "--save", "", "--io-threads", 1, *self.deployment.key_options)
        node = harness.real_redis(folder)
        node.command[0] = str(program())
        return node
