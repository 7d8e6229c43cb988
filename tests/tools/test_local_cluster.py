"""Without `--cluster`, the commands that only read find the cluster that `cluster up` has started."""

import subprocess

import pytest

from support import harness, netns

pytestmark = pytest.mark.skipif(netns.why_not() is not None, reason=str(netns.why_not()))

# The default ports are free in a network namespace, and all processes end with the PID namespace.
ISOLATED = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
SCRIPT = """
ip link set lo up
"$0" cluster up --masters 1
for command in status 'cluster verify' 'cluster regions' 'top --once' export 'backup copy'; do
    "$0" $command
done
for command in 'cluster rebalance' 'delete * --yes'; do
    "$0" $command 2>&1 | grep 'no cluster specified'
done
"""


def test_only_commands_that_read_find_the_local_cluster(tmp_path):
    done = subprocess.run([*ISOLATED, "sh", "-efxc", SCRIPT, harness.BINARY], cwd=tmp_path, capture_output=True,
                          text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
