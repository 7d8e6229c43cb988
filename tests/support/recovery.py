"""Runs the recovery tools on a group of processes."""

import json
import shutil

from support import harness
from support.harness import run_binary


def run(*arguments, status=0):
    code, out, err = run_binary(*arguments, timeout_s=60)
    assert code == status, f"{arguments}\n{out}{err}"
    return out + err


def report(node):
    return json.loads(node.call("SLOTWARD", "STATUS"))


def members(node):
    return {member["address"]: member for shard in report(node)["shards"] for member in shard["members"]}


def wipe(process):
    process.kill()
    harness.assert_no_panic([process])
    shutil.rmtree(process.folder)
    process.folder.mkdir()
