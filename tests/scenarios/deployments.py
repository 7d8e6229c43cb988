"""The list of deployments. Apart from a scenario's options, they have default settings."""

import random
import time

from support import certificates, harness
from support.disks import Disk
from support.encryption import KeyFile
from support.regions import certificate_options

from . import client, configurations
from .guarantees import MIB
from .links import Link
from .sites import Layout, Site
from .subscribers import Subscribers

# Small enough to fill in a second, and large enough that a second copy of the data exceeds the plan for memory.
MAXMEMORY = 56 * MIB
TIERED_MAXMEMORY, TIER_SIZE = 16 * MIB, 96 * MIB
# What an empty node uses, and what the buffers of a second region add. They would fill most of a tiered node.
PROCESS_MEMORY, REGION_BUFFERS = 5 * MIB, 16 * MIB
REPLICATED = "With replicas and sentinels"


class ApplicationClient(client.Client):
    """Adds what an application's installer would do, and subscriptions."""

    def __init__(self, deployment, is_remote, errors):
        super().__init__(lambda: deployment.ports(is_remote), errors)
        self.deployment = deployment

    def load_functions(self, library):
        for site in self.deployment.writable():
            for master in site.masters():
                client.ask(master.port, "FUNCTION", "LOAD", "REPLACE", library, timeout_s=10)

    def create_index(self, *definition):
        for site in self.deployment.writable():
            client.ask(site.masters()[0].port, "FT.CREATE", *definition, timeout_s=10)

    def subscribers(self, channel, summarize):
        return Subscribers(channel, summarize, self.errors)

    def notifying_ports(self):
        return self.deployment.notifying_ports()


class Deployment:
    """A subclass says which regions it has, what it offers to events, and which tables of guarantees apply."""

    layouts = (Layout(),)
    features = frozenset()
    headings = ()
    runs_on_redis = False

    def __init__(self, folder, scenario, settings=(), site_class=Site):
        self.folder = folder
        self.scenario = scenario
        self.settings = settings
        tiered_maxmemory = TIERED_MAXMEMORY + REGION_BUFFERS * ("regions" in self.features)
        self.maxmemory = tiered_maxmemory if scenario.tier else MAXMEMORY
        self.tier_size = TIER_SIZE * scenario.tier
        self.key_options = KeyFile(folder).options if scenario.encryption else ()
        if scenario.production:
            replicas = configurations.replicas_needed(scenario.application)
            self.layouts = [layout._replace(replicas=replicas) if layout.replicas else layout
                            for layout in self.layouts]
        self.sites = [site_class(folder / name, layout, lambda node, name=name: self.node_options(node, name))
                      for name, layout in zip(("east", "west"), self.layouts, strict=False)]
        self.primary = self.sites[0]
        # Regions that are gone for good.
        self.lost = []
        self.links = {}
        self.disks = None

    def use_faulty_disks(self):
        """Call it before the start."""
        self.disks = {}

    def node_options(self, node, _region):
        scenario = self.scenario
        if self.disks is not None:
            self.disks[node] = Disk(node)
        options = ["--maxmemory", self.maxmemory, "--maxmemory-policy", scenario.policy, *self.key_options,
                   "--io-threads", harness.PRODUCTION_WORKERS if scenario.workers else 1, *self.settings]
        if scenario.production:
            # First, so that the scenario's `maxmemory` overrides the file's.
            options[:0] = ["--include", configurations.path_for(scenario.application)]
        if scenario.tier:
            options += ["--tier-dir", "tier", "--tier-size", self.tier_size]
        if scenario.aof:
            options += ["--appendonly", "yes"]
        if scenario.aof_only:
            options += ["--save", ""]
        if scenario.insync:
            options += ["--write-acks", "insync"]
        return options

    def all_headings(self):
        needs_a_replica = self.scenario.production and configurations.replicas_needed(self.scenario.application) > 1
        return {"Every deployment", *self.headings, *["With an AOF"] * self.scenario.aof,
                *["With in-sync writes"] * self.scenario.insync,
                *["In a cluster with `min-replicas-to-write`"] * needs_a_replica}

    def start(self):
        for site in self.sites:
            site.start()
        for site in self.sites:
            site.form()

    def kill(self):
        for site in self.sites:
            site.kill()

    def remaining(self):
        return [site for site in self.sites if site not in self.lost]

    def writable(self):
        return [self.primary]

    def possible_primaries(self):
        return [self.primary]

    def nodes(self):
        return [node for site in self.sites for node in site.nodes]

    def ports(self, _is_remote):
        return self.primary.slot_owners()

    def notifying_ports(self):
        """{name: port} of the listeners that together hear of all keys. Each node reports only its own."""
        return {node.port: node.port for site in self.possible_primaries() for node in site.nodes}

    def connect(self, errors=None, is_remote=False):
        return ApplicationClient(self, is_remote, errors)

    def settle(self):
        """Waits until every copy has all writes so far."""
        for site in self.remaining():
            site.wait_replicated()


class Single(Deployment):
    runs_on_redis = True


class Group(Deployment):
    layouts = (Layout(replicas=1, sentinels=3),)
    features = frozenset({"replicas", "three sentinels"})
    headings = (REPLICATED,)
    runs_on_redis = True


class Cluster(Deployment):
    layouts = (Layout(shards=2, replicas=1),)
    features = frozenset({"replicas", "slots"})
    headings = (REPLICATED, "In a cluster")
    runs_on_redis = True


class Proxied(Deployment):
    """A cluster behind a load balancer, which sends each connection to some master."""

    layouts = (Layout(shards=2, replicas=1, sentinels=3),)
    features = frozenset({"replicas", "slots", "three sentinels"})
    headings = (*Cluster.headings, "Through a cluster's proxy ports")

    def node_options(self, node, region):
        node.proxy_port = harness.free_port()
        return [*super().node_options(node, region), "--proxy-port", node.proxy_port]

    def ports(self, _is_remote):
        masters = set(self.primary.slot_owners())
        return client.one_server(random.choice([node.proxy_port for node in self.primary.living()
                                                if node.port in masters]))

    def notifying_ports(self):
        return {"all shards": self.primary.living()[0].proxy_port}


class TwoRegions(Deployment):
    def start(self):
        self.certificates = certificate_options(certificates.Authority(self.folder / "ca"))
        self.links = {"east": Link(), "west": Link()}
        super().start()
        self.connect_regions(self.sites[1], self.links["east"].address)
        self.settle()

    def connect_regions(self, west, address):
        raise NotImplementedError

    def node_options(self, node, region):
        port = harness.free_port()
        self.links[region].ports.append(port)
        return [*super().node_options(node, region), *self.certificates, "--region-name", region,
                "--region-port", port, "--region-announce", self.links[region].address]

    def other(self):
        return next(site for site in self.sites if site is not self.primary)

    def receivers(self):
        raise NotImplementedError

    def settle(self):
        since = time.monotonic()
        for site in () if self.lost else self.receivers():
            site.wait_regions(since)
        super().settle()

    def cut_links(self):
        for link in self.links.values():
            link.cut()

    def restore_links(self):
        for link in self.links.values():
            link.restore()


class Followed(TwoRegions):
    layouts = (Layout(shards=1, replicas=1, sentinels=1), Layout(shards=1, sentinels=1))
    features = frozenset({"replicas", "regions", "follower"})
    headings = (*Cluster.headings, "With a follower region")

    def connect_regions(self, west, address):
        west.cluster_tool("follow", "--source", address)

    def receivers(self):
        return [self.other()]

    def possible_primaries(self):
        return self.remaining()


class Standby(TwoRegions):
    """Active regions with all clients in one of them."""

    layouts = Followed.layouts
    features = frozenset({"replicas", "regions", "active"})
    headings = (*Cluster.headings, "With active regions")

    def connect_regions(self, west, address):
        west.cluster_tool("join", "--peer", address)

    def receivers(self):
        return self.sites

    def writable(self):
        return self.remaining()


class Active(Standby):
    """Active regions without slots, and with clients in both."""

    layouts = (Layout(replicas=1, sentinels=1), Layout(sentinels=1))
    headings = (REPLICATED, "With active regions")

    def ports(self, is_remote):
        return (self.remaining()[-1] if is_remote else self.primary).slot_owners()


DEPLOYMENTS = {
    "single": Single,
    "group": Group,
    "cluster": Cluster,
    "proxy": Proxied,
    "follower": Followed,
    "standby": Standby,
    "active": Active,
}
