"""`make test-clients`: Celery and Django's sessions in two active regions, through a partition."""

import contextlib
import json
import os
import subprocess

import pytest

from long.client_suite import SUITE
from support import harness
from support.active import active_regions, check_equal
from support.harness import eventually
from support.regions import disconnected

pytestmark = pytest.mark.timeout(600)
JOBS = 100


class Site:
    """The application in one region."""

    def __init__(self, stack, region, folder):
        self.stack, self.region, self.file = stack, region, folder / f"{region.name}.runs"
        self.file.touch()
        self.app = self.start("long.active_app", stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def start(self, *arguments, **options):
        environment = {**os.environ, "REDIS_URL": f"redis://{self.region.nodes[0].address}/0",
                       "RUNS_FILE": str(self.file), "PYTHONPATH": f"{harness.ROOT}/tests:{SUITE}/source"}
        process = subprocess.Popen([f"{SUITE}/venv/bin/python", "-m", *arguments], env=environment, **options)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def start_worker(self):
        return self.start("celery", "--quiet", "-A", "long.active_app", "worker", "--pool=solo", "-n", self.region.name)

    def call(self, *words):
        self.app.stdin.write(json.dumps(words).encode() + b"\n")
        return json.loads(self.app.stdout.readline())

    def runs(self, batch):
        return sorted(job for job in self.file.read_text().split() if job.startswith(batch))


@pytest.fixture
def sites(tmp_path):
    with active_regions(tmp_path, (0, 0)) as regions, contextlib.ExitStack() as stack:
        yield [Site(stack, region, tmp_path) for region in regions]


def jobs(batch):
    return [f"{batch}-{number:03}" for number in range(JOBS)]


def test_celery_runs_each_job_at_least_once(sites):
    def run(site, batch):
        assert site.call("results", site.call("submit", jobs(batch))) == jobs(batch)

    east, west = sites
    regions = east.region, west.region

    # With workers in one region, the other's jobs wait for the link.
    worker = east.start_worker()
    run(west, "remote")
    with disconnected(*regions):
        ids = west.call("submit", jobs("waiting"))
        run(east, "local")
        assert not east.runs("waiting")
    assert west.call("results", ids) == jobs("waiting")
    assert all(east.runs(batch) == jobs(batch) for batch in ("remote", "waiting", "local"))
    worker.terminate()
    worker.wait()

    # With workers in both, each runs the backlog from before the partition.
    east.call("submit", jobs("backlog"))
    eventually(lambda: west.region.call("LLEN", "celery") == JOBS, "the backlog")
    with disconnected(*regions):
        for site in sites:
            site.start_worker()
            run(site, site.region.name)
    eventually(lambda: check_equal(*regions), "the regions to converge")
    run(east, "shared")
    eventually(lambda: check_equal(*regions), "the regions to converge")
    assert east.runs("backlog") == west.runs("backlog") == jobs("backlog")
    assert all(east.runs(batch) + west.runs(batch) == jobs(batch) for batch in ("east", "west"))
    shared = east.runs("shared") + west.runs("shared")
    assert sorted(set(shared)) == jobs("shared")
    print(f"{len(shared) - JOBS} of {JOBS} jobs ran twice while both regions consumed one queue")


def test_django_sessions_follow_their_users(sites):
    east, west = sites
    ended, contested, revived = keys = [east.call("save_session", None, {"user": "ann"}) for _ in range(3)]
    eventually(lambda: all(west.call("load_session", key) == {"user": "ann"} for key in keys), "the sessions")
    with disconnected(east.region, west.region):
        new = west.call("save_session", None, {"user": "bob"})
        east.call("log_out", ended)
        assert east.call("load_session", new) == {} and west.call("load_session", ended) == {"user": "ann"}
        east.call("save_session", contested, {"cart": 1})
        east.call("log_out", revived)
        for key in (revived, contested):
            west.call("save_session", key, {"page": 2})
    expected = {new: {"user": "bob"}, ended: {}, contested: {"user": "ann", "page": 2},
                revived: {"user": "ann", "page": 2}}
    for site in sites:
        eventually(lambda site=site: {key: site.call("load_session", key) for key in expected} == expected, "the merge")
