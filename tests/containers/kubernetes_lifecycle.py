"""Changes and failures under writes, with the chart and the operator, in both modes."""

import concurrent.futures
import itertools
import os
import random
import time

import pytest

from support.kubernetes import PASSWORD, Chart, Operator, namespace, wait

pytestmark = [pytest.mark.timeout(2400), pytest.mark.parametrize("manager", [Chart, Operator]),
              pytest.mark.parametrize("mode", ["cluster", "group"])]


def test_upgrade_and_rolling_restart(manager, mode):
    """OLD and OLD_CHART are the binary and the chart of an earlier release."""
    with namespace() as space:
        prod = manager(space, mode)
        if os.environ.get("OLD"):
            prod.tag, prod.chart = "old", os.environ["OLD_CHART"]
            space.apply("Secret", "auth", stringData={"password": PASSWORD})
        with prod.change().load() as load:
            if prod.tag == "old":
                with load.during("upgrade"):
                    prod.tag, prod.chart = "test", Chart.chart
                    prod.change()
            before = prod.pod_ids()
            with load.during("rolling restart"):
                prod.restart()
                prod.wait_healthy()
            assert not before.items() & prod.pod_ids().items()


def change_with_kills(prod, values):
    """Kills the Job or operator up to three times: shortly after a change of the layout, or at a random time."""
    def layout():
        status = prod.status()
        return [(shard["slots"], len(shard["members"])) for shard in status["shards"]], len(status["sentinels"])

    kills, seen, due = 0, layout(), time.monotonic() + random.uniform(0, 5)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        change = pool.submit(prod.change, **values)
        while kills < 3 and not change.done():
            time.sleep(random.uniform(0.1, 0.6))
            if (layout() != seen or time.monotonic() > due) and prod.kill_manager():
                kills, seen, due = kills + 1, layout(), time.monotonic() + random.uniform(2, 20)
        change.result()
    # Resets the restart backoff.
    prod.space.kubectl("delete", "pods", "-l", Operator.MANAGER)
    return kills


def test_scaling_converges_despite_kills(manager, mode):
    with namespace() as space:
        prod = manager(space, mode)
        with prod.change(**prod.size(3), sentinels={"count": 5}).load() as load:
            kills, changes = 0, [prod.size(4), prod.size(3), prod.size(4), {"sentinels": {"count": 3}}]
            more = itertools.cycle([prod.size(3), prod.size(4)])
            # A group's Jobs mostly finish before they can be killed.
            while changes or (prod.is_cluster and kills < 10):
                values = changes.pop(0) if changes else next(more)
                with load.during(f"scaling to {values}"):
                    kills += change_with_kills(prod, values)
            print(f"{kills} kills")


def test_failures_and_restore(manager, mode):
    with namespace() as space:
        space.apply("PersistentVolumeClaim", "backups",
                    spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
        prod, store = manager(space, mode), {"store": "/backups/prod", "claimName": "backups"}
        with prod.change().load() as load:
            sick = f"{prod.name}-node-0"
            (partner,) = (pod for shard in prod.shards() if sick in shard for pod in shard if pod != sick)
            with load.during("an update with a sick pod"):
                space.kubectl("exec", sick, "--", "sh", "-c", "echo corrupt | tee appendonlydir/*.manifest")
                space.kubectl("delete", "pod", sick)
                time.sleep(10)
                before = prod.pod_ids()[partner]
                prod.restart()
                time.sleep(120)
                assert prod.pod_ids()[partner] == before
            with load.during("a lost volume"):
                claim = space.get("pvc", f"data-{sick}")
                if manager is Operator:
                    space.kubectl("delete", "pv", claim["spec"]["volumeName"], "--wait=false")
                    space.kubectl("patch", "pv", claim["spec"]["volumeName"], "-p", '{"metadata":{"finalizers":null}}')
                else:
                    space.kubectl("delete", f"pvc/data-{sick}", f"pod/{sick}", "--wait=false")
                wait(lambda: space.kubectl("wait", f"pod/{sick}", "--for=condition=Ready"), "the replacement")
            with load.during("deleting all pods", outage_s=120):
                old = prod.pod_ids().items()
                # kubectl may wait for ever if a pod of the same name appears at once.
                space.kubectl("delete", "pods", "--wait=false", "-l", "app.kubernetes.io/component in (node,sentinel)")
                wait(lambda: not old & prod.pod_ids().items(), "new pods")
                prod.wait_healthy()
        prod.change(backup={**store, "schedule": "* * * * *", "keep": "2"})
        wait(lambda: space.get("cronjob", f"{prod.name}-backup")["status"]["lastSuccessfulTime"], "a backup")
        copy = manager(space, mode, "copy").change(masters=2, replicas=0, sentinels={"count": 1}, restore=store)
        assert load.lost(copy.client()) == 0
        for job in space.kubectl("get", "jobs", "-o", "name").split():
            if "restore" in job:
                space.kubectl("delete", job)
        copy.change(rebalance=False)
        assert "restore" not in space.kubectl("get", "jobs")
