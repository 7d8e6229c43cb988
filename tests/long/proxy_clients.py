"""`make test-clients`: unmodified clients through the proxy ports.

The suites connect to port 6379, so this needs a network namespace. IOREDIS names a checkout of ioredis with its
dependencies installed.
"""

import contextlib
import functools
import json
import os
import re
import subprocess
import tempfile
from xml.etree import ElementTree

import pytest

from long.client_suite import OTHER_SERVERS, SUITE
from support import harness
from support.command_table import DEBUG
from support.harness import HOST
from support.proxy import running
from support.shards import pair

PYTHON = SUITE / "venv/bin/python"
# The errors of the limits in docs/operate/proxy.md.
LIMITS = ("same slot|cluster's proxy port|[cC]luster mode|cluster-wide command|different slots|non local key|"
          "node.s shard")
# Tests that meet such a limit, but do not report its error.
LIMITED_TESTS = "|".join([
    "^monitor|test_monitor", "test_function_(load|delete)$", "test_client_kill_filter_by_addr", "msetnx", "spub/ssub",
    "pipeline custom commands", "pipeline exec should (check and load|reload scripts)", "^scripting ",
    "test_search.*(default_scorer|phonetic_matcher|skip_initial|casesensitive|synupdate|with_coordinator|text_params)",
    "reconnectOnError.*pipelined multi", "send command should support key prefixing"])


@contextlib.contextmanager
def serving(layout, folder):
    """Port 6379 is a master's client port, or the proxy port of a node that must forward."""
    options = (*DEBUG, "--enable-protected-configs", "yes", *["--user", "peer", "on", ">pw", "~*", "&*", "+@all"],
               "--masteruser", "peer", "--masterauth", "pw") if layout != "direct" else DEBUG
    if layout == "cluster":
        options += ("--cluster-enabled", "yes", "--cluster-databases", 16)
    with contextlib.ExitStack() as stack:
        first = harness.node(folder, *options, port=6379 if layout == "direct" else None)
        second = harness.node(folder, *options, "--proxy-port", 0 if layout == "direct" else 6379, port=6380)
        for node in (first, second):
            stack.callback(node.start().kill)
        if layout == "cluster":
            harness.join([first, second])
        else:
            second.call("REPLICAOF", HOST, first.port)
        yield
        harness.assert_no_panic([first, second])


def redis_py(report, _layout):
    url = "redis://localhost:6379/0"
    # Pytest's own tracebacks parse the test's file, which can outlast the suite's timeout and abort the run.
    subprocess.run([PYTHON, "-m", "pytest", "-q", "--tb=native", "--junitxml", report,
                    "-m", f"not ({OTHER_SERVERS})",
                    "--ignore-glob=*scenario*", "--ignore-glob=*multidb*", "--redis-url", url, "--redis-mod-url", url],
                   cwd=SUITE / "source", capture_output=True,
                   env={**os.environ, "PYTHONPATH": f"{harness.ROOT}/tests", "PYTEST_PLUGINS": "long.proxy_plugin"})
    return {f"{case.get('classname')}.{case.get('name')}": " ".join(child.get("message", "") for child in case)
            for case in ElementTree.parse(report).iter("testcase")}


def ioredis(report, layout):
    if "IOREDIS" not in os.environ:
        pytest.skip("IOREDIS is not set")
    # Their callbacks throw after the test, which aborts the run.
    skipped = ["--grep", "^monitor|pipeline custom commands", "--invert"] if layout == "cluster" else []
    subprocess.run(["node_modules/.bin/mocha", "--exit", "--reporter=json", f"--reporter-option=output={report}",
                    "--ignore=test/functional/cluster/**", "test/helpers/*.ts", "test/functional/**/*.ts", *skipped],
                   cwd=os.environ["IOREDIS"], env={**os.environ, "TS_NODE_TRANSPILE_ONLY": "true", "NODE_ENV": "test"},
                   capture_output=True)
    with open(report) as file:
        results = json.load(file)
    return {test["fullTitle"]: test["err"].get("message", "") for test in results["passes"] + results["failures"]}


@functools.cache
def errors(suite, layout):
    """Each test's error, which is empty if it has passed."""
    with tempfile.TemporaryDirectory() as folder, serving(layout, folder):
        return suite(f"{folder}/report", layout)


@pytest.mark.timeout(7200)
@pytest.mark.parametrize("layout", ["group", "cluster"])
@pytest.mark.parametrize("suite", [redis_py, ioredis])
def test_suite(suite, layout):
    expected = [name for name, error in errors(suite, "direct").items() if not error]
    failed = {name: error for name in expected if (error := errors(suite, layout).get(name, "not run"))}
    print(f"{suite.__name__}, {layout}: {len(expected) - len(failed)} of {len(expected)}")
    assert len(expected) > 300
    assert {name: error for name, error in failed.items()
            if layout == "group" or not (re.search(LIMITS, error) or re.search(LIMITED_TESTS, name))} == {}


def relayed_clients(entry):
    return {client["id"] for client in entry.client().client_list() if client["laddr"].endswith(f":{entry.proxy_port}")}


def test_celery_and_django_survive_a_killed_master(folder):
    with running(harness.PlainGroup(folder)) as group, contextlib.ExitStack() as stack:
        entry = pair(group)[1]
        entry.call("CONFIG", "SET", "replica-priority", 0)

        def start(*arguments, **options):
            environment = {**os.environ, "REDIS_URL": f"redis://{HOST}:{entry.proxy_port}/0",
                           "PYTHONPATH": f"{harness.ROOT}/tests:{SUITE}/source"}
            process = stack.enter_context(subprocess.Popen([PYTHON, "-m", *arguments], env=environment, **options))
            stack.callback(process.kill)
            return process

        start("celery", "-A", "long.proxy_app", "worker", "--pool=solo")
        app = start("long.proxy_app", stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        for number in range(1, 5):
            master = group.wait_settled()
            if number > 1:
                earlier = relayed_clients(entry)
                assert earlier
                master.kill()
                # Django does not retry a request that is in flight. The next one precedes the promotion.
                harness.eventually(lambda: not earlier & relayed_clients(entry), "the old connections to close")
            app.stdin.write(b"go\n")
            assert app.stdout.readline() == b"%d 380\n" % number
            if number > 1:
                master.start()
