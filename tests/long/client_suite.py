"""`make test-clients`: redis-py's own suite against a master with a replica and an AOF.

Some of its tests need servers or features that are not there, so failures are printed and not counted. No process may
end, and master, replica and the restarted master must have equal digests. The suite connects to fixed ports and names,
so the make target runs it in a network namespace that has only loopback.
"""

import os
import re
import subprocess

import pytest

from support import harness
from support.command_table import DEBUG
from support.harness import HOST, eventually

SUITE = harness.ROOT / "target/redis-py"
OTHER_SERVERS = "onlycluster or ssl or cp_integration or multidb_integration"


@pytest.mark.timeout(7200)
def test_redis_py(start_node):
    options = (*DEBUG, "--appendonly", "yes", "--enable-protected-configs", "yes")
    master = start_node(*options, port=6379)
    replica = start_node(*options, "--replicaof", f"{HOST} 6379", port=6380)
    url = "redis://localhost:6379/0"
    command = [SUITE / "venv/bin/python", "-m", "pytest", "-q", "--tb=no", "-p", "long.client_suite_plugin",
               "-m", f"not ({OTHER_SERVERS})", "--ignore-glob=*scenario*", "--redis-url", url, "--redis-mod-url", url]
    environment = {**os.environ, "PYTHONPATH": str(harness.ROOT / "tests")}
    output = subprocess.run(command, cwd=SUITE / "source", env=environment, capture_output=True, text=True).stdout
    print(*re.findall(r"^(?:FAILED|ERROR|DIGESTS|\d+ \w+, ).*", output, re.M), sep="\n")
    assert master.alive() and replica.alive()
    assert int(re.search(r"(\d+) passed", output)[1]) > 3000
    assert re.search(r"DIGESTS compared after \d{4,} tests, different after \[\]", output)
    master.call("SET", "last", 1)
    digest = master.call("DEBUG", "DIGEST")
    eventually(lambda: replica.call("DEBUG", "DIGEST") == digest, "equal digests")
    assert master.stop() == 0
    assert master.start().call("DEBUG", "DIGEST") == digest
