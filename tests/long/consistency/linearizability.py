"""Hands the history to a checker that we did not write: see crates/dev/xtask/src/linearizability.rs."""

import os
import subprocess

from support import harness

from .client import OK, UNKNOWN

# The end of a write whose outcome is unknown, and the time of the final read.
NEVER, LAST = 1e18, 1e17


def nonlinearizable_lists(history, lists, loss_windows):
    command = [os.environ["XTASK"]] if "XTASK" in os.environ else ["cargo", "xtask"]
    lines = "".join(" ".join(map(str, words)) + "\n" for words in _operations(history, lists, loss_windows))
    done = subprocess.run([*command, "linearizability"], input=lines, text=True, capture_output=True,
                          cwd=harness.ROOT, check=False)
    assert done.returncode == 0, done.stderr
    return [f"no order of the operations on {key} explains their results" for key in done.stdout.split()]


def _operations(history, lists, loss_windows):
    """Yields key, start, end, kind and the kind's values."""
    lengths = {key: {value: index + 1 for index, value in enumerate(values)} for key, values in lists.items()}
    for operation in history:
        key, value, result = operation.key, operation.value, operation.result
        head = (key, operation.start, operation.end)
        # Such a result may count writes that a failover was allowed to lose.
        may_be_lost = any(start <= operation.end and operation.start <= end for start, end in loss_windows)
        if value and (operation.outcome == UNKNOWN or (operation.outcome == OK and may_be_lost)):
            # The final list shows whether the write took effect, and the length that it must have returned.
            if value in lengths[key]:
                end = NEVER if operation.outcome == UNKNOWN else operation.end
                yield key, operation.start, end, "append", value, lengths[key][value]
        elif operation.outcome != OK:
            continue
        elif value:
            yield *head, "append", value, result[-1] if operation.kind == "multi" else result
        elif operation.kind == "read":
            yield *head, "read", *(value for value in result if not may_be_lost or value in lengths[key])
        elif not may_be_lost:
            yield *head, "length", result[-1]
    for key, values in lists.items():
        yield key, LAST, LAST, "read", *values
