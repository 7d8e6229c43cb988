"""Procedures that change who belongs to the deployment. One that does not apply raises `NotNow` before any change."""

import time

from . import configuration
from .access import Refused
from .faults import Fault, require


class NotNow(Exception):
    pass


def only_if(condition):
    if not condition:
        raise NotNow


def pick(site, candidates):
    candidates = list(candidates)
    only_if(candidates)
    return site.random.choice(candidates)


def dispensable(site, members):
    """Those whose crash would lose nothing."""
    report = site.report()
    return [member for member in members if not report.losses([member])]


def maybe_crash(site, *members):
    """Half of the members that leave have died."""
    if site.random.random() < 0.5 and not site.report().losses(members):
        site.kill(*members)
        site.settle()


def _start_node(site, group=None):
    shares_machine = site.deployment.packed and site.random.random() < 0.7
    machine = site.random.choice(site.running()).machine if shares_machine else site.new_machine()
    node = site.new_member("node", machine, group=group)
    site.install(node, site.contacts())
    site.start(node)
    return node


def add_replica(site):
    node = _start_node(site, site.random.choice(site.groups))
    if not site.deployment.is_cluster:
        site.members.append(node)
        return
    report = site.report()
    choice = site.random.choice([[], ["--replica-of", report.addresses(site.random.choice(report.shards))[0]]])
    site.tools.change("add", node.address, *choice, then=lambda: site.members.append(node))


def _spare_nodes(site, report):
    """Those whose shard can do with one node fewer, though perhaps at a risk."""
    least = 3 if site.deployment.database else site.random.choice([1, 2, 2])
    return [node for node in dispensable(site, site.nodes()) if len(report.shard_of(node)["members"]) > least]


def move_replica(site):
    report = site.report()
    replica = pick(site, (node for node in _spare_nodes(site, report) if not report.is_master(node)))
    target = pick(site, (shard for shard in report.shards if shard is not report.shard_of(replica)))
    site.tools.change("add", replica.address, "--replica-of", report.addresses(target)[0],
                      accepts_risk=site.random.random() < 0.5)


def remove_replica(site):
    only_if(len(site.nodes()) > (4 if site.deployment.is_embedded else 2))
    report = site.report()
    node = pick(site, (node for node in _spare_nodes(site, report) if not report.is_master(node)))
    maybe_crash(site, node)
    site.tools.release.remove(node, then=lambda: site.retire(node))


def add_shard(site):
    master, *replicas = (_start_node(site) for _ in range(site.deployment.copies))
    # An operator may well try the master alone first.
    if site.random.random() < 0.5 and site.tools.change(
            "add", master.address, "--master", accepts_risk=False, then=lambda: site.members.append(master)):
        for replica in replicas:
            site.tools.change("add", replica.address, "--replica-of", master.address,
                              then=lambda: site.members.append(replica))
    else:
        site.tools.release.add_shard(master, replicas)


def remove_shard(site):
    """Its replicas go to the other shards."""
    report = site.report()
    only_if(len(site.nodes()) > 4)
    whole = (shard for shard in report.shards if report.copies(shard) == report.addresses(shard))
    master = site.at(report.addresses(pick(site, whole))[0])
    site.tools.release.remove(master, then=lambda: site.retire(master))


def rebalance(site):
    report = site.report()
    first = site.random.randrange(16384 - 600)
    target = report.addresses(site.random.choice(report.shards))[0]
    site.tools.change("reshard", "--to", target, "--ranges", f"{first}-{first + 600}")
    site.tools.change("rebalance")


def fail_over(site):
    report = site.report()
    replica = pick(site, (node for node in site.nodes() if not report.is_master(node)))
    site.tools.change("failover", replica.address, group=replica.group)


def _next_contacts(site, arriving, leaving=()):
    """The addresses as they will be after a change."""
    members = [member for member in site.members if member not in leaving] + arriving
    return site.contacts()._replace(sentinels=[member.address for member in members if not member.is_node])


def add_sentinel(site):
    only_if(site.tools.release.has_membership or site.deployment.joining != "peers")
    sentinel = site.new_member("sentinel", site.new_machine())
    is_in_own_file = site.random.random() < 0.5 or not site.tools.release.has_membership
    site.install(sentinel, _next_contacts(site, [sentinel]) if is_in_own_file else site.contacts())
    site.start(sentinel)
    site.members.append(sentinel)


def remove_sentinel(site):
    sentinel = pick(site, site.sentinels())
    maybe_crash(site, sentinel)

    def forget():
        site.members.remove(sentinel)
        sentinel.kill()

    site.tools.release.remove(sentinel, then=forget)
    if site.tools.release.has_membership and site.random.random() < 0.5:
        # Nobody has disabled its service. `settle` fails if it has got its vote back.
        site.start(sentinel)
        time.sleep(configuration.DOWN_AFTER_S)
        site.settle()
    site.retire(sentinel)


def replace(site, olds, is_machine=False, is_in_place=False, are_dead=False):
    """The new members have empty directories and, if the release allows it, the files of the first day."""
    release = site.tools.release
    if are_dead or is_in_place:
        site.kill(*olds)
        site.settle()
    machine = olds[0].machine if is_in_place else site.new_machine(olds[0].machine.zone)
    if are_dead and is_machine and not is_in_place:
        olds[0].machine.unplug()
    pairs = [(old, site.new_member(old.kind, machine, old.port, old.group)) for old in olds]
    news = [new for _, new in pairs]
    for new in news:
        site.install(new, site.first_contacts if release.has_membership else _next_contacts(site, news, olds))
    site.start(*news)

    def done(old, new):
        site.members.append(new)
        site.retire(old)

    release.replace(pairs, is_machine, done)


def _replace_somehow(site, olds, is_machine=False):
    can_crash = not site.report().losses(olds)
    how = site.random.choice(["alive", "dead", "in place"] if can_crash else ["alive"])
    site.note(f"replace {olds}, {how}")
    replace(site, olds, is_machine, is_in_place=how == "in place", are_dead=how == "dead")


def replace_node(site):
    _replace_somehow(site, [pick(site, site.nodes())])


def replace_sentinel(site):
    _replace_somehow(site, [pick(site, site.sentinels())])


def replace_machine(site):
    machine = pick(site, site.running()).machine
    members = [member for member in site.members if member.machine is machine]
    only_if(all(member.is_running for member in members))
    _replace_somehow(site, members, is_machine=True)


def lose_directory(site):
    """The member restarts at its address, with its file."""
    member = pick(site, dispensable(site, site.running()))
    site.kill(member)
    if site.random.random() < 0.7:
        site.settle()
    member.empty_directory()
    site.start(member)
    seeds = [line.split()[1:] for line in member.file.read_text().splitlines() if line.startswith("sentinels ")]
    has_lost_contact = seeds and not any(sentinel.address in seeds[0] for sentinel in site.sentinels())
    if site.deployment.is_embedded or has_lost_contact:
        others = [node for node in site.nodes(member.group) if node is not member]
        site.tools.run("cluster", "add", member.address, seeds=others, group=member.group)


def change_address(site):
    """The member moves to another machine, with its directory and its file."""
    member = pick(site, dispensable(site, site.running()))
    site.stop(member)
    old_machine = member.machine
    old_lines = configuration.place(site.deployment, member)
    names = tuple(line.rpartition(" ")[0] + " " for line in old_lines)
    member.machine = site.new_machine(old_machine.zone)
    kept = [line for line in member.file.read_text().splitlines() if not line.startswith(names)]
    member.file.write_text("\n".join([*kept, *configuration.place(site.deployment, member), ""]))
    if all(other.machine is not old_machine for other in site.members):
        old_machine.unplug()
    site.start(member)


def reuse_address(site):
    """While a node is down, an unrelated server with a key of its own has its address."""
    node = pick(site, dispensable(site, site.nodes()))
    site.kill(node)
    site.settle()
    unrelated = site.new_member("unrelated", site.new_machine(), node.port)
    lines = [*configuration.listening(site.access, node.port), f"dir {unrelated.directory}", "io-threads 1", ""]
    unrelated.file.write_text("\n".join(lines))

    def call(*command):
        return unrelated.call(*command, user=None)

    unrelated.start()
    require("starts", "the unrelated server", lambda: call("SET", "invoice", "paid"))
    unrelated.stop()
    unrelated.machine = node.machine
    site.note(f"start {unrelated}")
    unrelated.start()
    require("starts", "the unrelated server", lambda: call("INFO", "server"))
    # Nothing signals that a server has been left alone.
    time.sleep(2 * configuration.DOWN_AFTER_S)
    try:
        keys = call("KEYS", "*")
        problem = None if keys == [b"invoice"] else f"has {len(keys)} keys, such as {keys[:2]}"
        call("SET", "invoice", "sent")
    except Refused as error:
        problem = f"replies {error}"
    if problem:
        site.record(Fault("leaves-others-alone", f"the server at the address of {node} {problem}"))
    site.kill(unrelated)
    site.start(node)
