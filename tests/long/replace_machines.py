"""A cluster that has none of its first machines left fails over as it did on its first day: `make test-lifecycle`."""

import contextlib
import random
import statistics
import time

import pytest

from long.lifecycle import maintenance, membership, releases
from long.lifecycle.deployment import Deployment
from long.lifecycle.network import in_own_process
from long.lifecycle.site import Site
from support import netns
from support.harness import DEADLINE_S

pytestmark = [pytest.mark.privileged, pytest.mark.skipif(netns.why_not() is not None, reason=str(netns.why_not())),
              pytest.mark.timeout(900)]
CRASHES = 5
# A failover usually takes a tenth of a second. One that waits for these members' lease takes 2.5 s or more.
MAX_FAILOVER_S = 1.2


def time_a_failover(site):
    """From the crash of a master until its replica acknowledges a write."""
    report = site.settle()
    # The crash of an embedded leader would add an election.
    writer = site.random.choice([writer for writer in site.writers.all if report.document["leader"]
                                 != report.addresses(report.shard_with(None, writer.key))[0]])
    master, replica = map(site.at, report.addresses(report.shard_with(None, writer.key)))
    with contextlib.closing(site.access.connect(replica.address, "app")) as connection:
        started = time.monotonic()
        master.process.kill()
        while True:
            with contextlib.suppress(OSError):
                writer.write(connection.call)
                break
            assert time.monotonic() < started + DEADLINE_S, f"{replica} has not replaced {master}"
            time.sleep(0.002)
        seconds = time.monotonic() - started
    master.wait_until_gone()
    site.writers.require_no_loss(f"after the crash of {master}")
    site.start(master)
    return seconds


def median_failover(site):
    return statistics.median(time_a_failover(site) for _ in range(CRASHES))


def replace_all_machines(folder, deployment):
    with Site(folder, deployment, random.Random(1)) as site:
        site.tools.release = releases.Current(site)
        site.create()
        first_day = median_failover(site)
        for machine, is_dead in zip(list(site.network.machines), [False, True, True]):
            site.settle()
            members = [member for member in site.members if member.machine is machine]
            membership.replace(site, members, is_machine=True, are_dead=is_dead)
            site.writers.require_no_loss(f"after the replacement of {machine.name}")
        # No address in the members' `peers` and `sentinels` exists any more.
        maintenance.reboot(site)
        at_the_end = median_failover(site)
        site.settle()
        site.writers.require_no_loss("at the end")
        site.check_logs()
        return first_day, at_the_end, site.faults


@pytest.mark.parametrize(("form", "joining"), [("cluster", "peers"), ("embedded", "meet")])
def test_failover_is_as_quick_after_every_machine_is_replaced(tmp_path, form, joining):
    deployment = Deployment(form, joining, shards=3, packed=True, tls=True, password=True)
    print(f"\n{deployment}; the logs are in {tmp_path}")
    first_day, at_the_end, faults = in_own_process(replace_all_machines, tmp_path, deployment)
    print(f"median of {CRASHES} failovers: {first_day:.3f} s on the first day, {at_the_end:.3f} s at the end")
    assert not faults
    assert max(first_day, at_the_end) < MAX_FAILOVER_S
