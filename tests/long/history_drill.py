"""`make drill-history`: ten drills of different kinds, and whether the sentinels' history agrees with each to 50 ms."""

import json
import os
import tempfile

from support.harness import HOST, eventually, free_ports, run_binary
from support.history import differences, told

AGREED_MS = 50
# Fault, options.
DRILLS = [
    ("kill", []), ("stop", []), ("freeze", []), ("leader-and-master", []), ("sentinels", ["--duration", "2"]),
    ("kill", ["--insync"]), ("stop", ["--insync"]), ("freeze", ["--duration", "5"]), ("kill", ["--writers", "4"]),
    ("stop", ["--shard", "shard-2"]),
]


def test_ten_drills():
    folder = tempfile.mkdtemp(prefix="slotward-history-")
    sentinel_port, port = free_ports(3)[0], free_ports(6)[0]
    layout = ["--dir", os.path.join(folder, "data"), "--port", port, "--sentinel-port", sentinel_port]
    sentinels = [f"{HOST}:{sentinel_port + n}" for n in range(3)]
    too_far = []
    try:
        eventually(lambda: run_binary("cluster", "up", *layout)[0] == 0, "the cluster to be up")
        for number, (fault, options) in enumerate(DRILLS, 1):
            status, out, err = run_binary(
                "drill", "--sentinels", ",".join(sentinels), "--fault", fault, "--json", *options)
            assert status == 0, out + err
            (outcome,) = json.loads(out)["rounds"]
            for sentinel in sentinels:
                found = differences(told(sentinel), outcome)
            told_as = ", ".join(f"{what} {by:+} ms" for what, by in found.items()) or "no change of master"
            print(f"{number:2} {fault:17} {' '.join(options):18} {told_as}")
            too_far += [(number, what, by) for what, by in found.items() if abs(by) > AGREED_MS]
    finally:
        run_binary("cluster", "down", *layout)
    assert not too_far, too_far
