"""What must hold after every procedure."""

import collections
import contextlib
import time

from .configuration import DOWN_AFTER_S
from .faults import Fault, require
from .report import SENTINELS
from .writers import key_in


def check_files(site):
    for member in site.members:
        lines = member.file.read_text().replace('"', "").splitlines()
        for name, value in list(member.edits.items()):
            found = [line for line in lines if line.startswith(f"{name} ")]
            if found[-1:] != [f"{name} {value}"]:
                del member.edits[name]
                site.record(Fault("edits-survive", f"the file of {member} had `{name} {value}`, and now has {found}"))


def check_settings(site):
    for node in site.nodes():
        for name, value in site.settings.items():
            require("settings-spread", f"{node} to have {name} {value}",
                    lambda: node.poll("CONFIG", "GET", name)[1].decode() == value)


def check_voters(site):
    """Embedded sentinels choose their voters, and no zone may have a majority if another choice avoids that."""
    if not (site.deployment.is_embedded and site.deployment.zones):
        return

    def are_spread():
        zones = [site.at(voter["address"]).machine.zone for voter in site.report().voters]
        most = (len(zones) - 1) // 2
        available = collections.Counter(node.machine.zone for node in site.nodes())
        is_possible = sum(min(count, most) for count in available.values()) >= len(zones)
        assert not is_possible or max(map(zones.count, zones)) <= most, (
            f"voters in {''.join(sorted(zones))}, nodes in {''.join(sorted(available.elements()))}")
        return True

    if not any(fault.invariant == "voters-spread" for fault in site.faults):
        try:
            require("voters-spread", "voters that survive the loss of any zone", are_spread, 40)
        except Fault as fault:
            site.record(fault)


def restart_some(site):
    """With the files that they have, one at a time."""
    for member in site.random.sample(site.running(), site.random.choice([1, 1, 2])):
        site.stop(member)
        site.start(member)
        site.settle()


def _steady_claims(site):
    """Right after a restart, the claims rightly count the member or its connections as missing."""
    running = site.running()
    expected = {member.address for member in running} | {member.host for member in running}
    expected |= {member.machine.zone for member in running if member.machine.zone}

    def read():
        before = site.tools.release.claims()
        site.settle()
        claims = site.tools.release.claims()
        missing = expected - {claim.name for claim in claims}
        assert not missing, f"`survival` says nothing of {sorted(missing)}"
        assert claims == before, "`survival` keeps changing"
        return claims
    return require("claim-is-complete", "a claim for each member, host and zone", read, 30)


def _require_loss(site, report, claim):
    # By then, a failover would have happened.
    time.sleep(DOWN_AFTER_S + 1)
    if SENTINELS in claim.loses:
        require("claim-is-exact", f"the sentinels to lose their majority with {claim}", lambda: not site.glance())
    for shard in (shard for shard in report.shards if shard["name"] in claim.loses):
        key = f"{{{key_in(*shard['slots'][0])}}}probe" if site.deployment.is_cluster else "probe"
        for node in (node for node in site.nodes() if node.address in report.addresses(shard)):
            with contextlib.suppress(OSError):
                node.call("SET", key, 1, timeout_s=2)
                site.record(Fault("claim-is-exact", f"{claim} should lose {shard['name']}, but {node} accepts writes"))


def test_claim(site):
    """Crashes something, requires what the deployment has claimed, and brings it back."""
    claims = _steady_claims(site)
    report = site.report()
    claims = [claim for claim in claims if claim.victims(site.running())]
    survived = [claim for claim in claims if not claim.loses]
    fatal = [claim for claim in claims if claim.loses]
    # A replica's crash shows little.
    masters = [claim for claim in survived if any(map(report.is_master, claim.victims(site.running())))]
    choices = site.random.choices([masters, survived, fatal], [6, 3, 1])[0] or survived or fatal
    claim = site.random.choice(choices)
    victims = claim.victims(site.running())
    site.note(f"crash {claim}, which loses {claim.loses} [{report.outline()}]")
    site.kill(*victims)
    if claim.loses:
        _require_loss(site, report, claim)
    if SENTINELS not in claim.loses:
        writers = [writer for writer in site.writers.all
                   if report.shard_with(writer.group, writer.key)["name"] not in claim.loses]
        when = f"after the crash of {claim} [{report.outline()}]"
        site.writers.require_writes("claim-holds", when, writers)
        site.writers.require_no_loss(when, writers)
    site.start(*victims)
    site.settle()
    site.writers.require_writes("serves", f"after the return of {claim}")
    site.writers.require_no_loss(f"after the return of {claim}")
