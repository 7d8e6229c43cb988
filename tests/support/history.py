"""Compares the history that sentinels keep with what the clients of `slotward drill` saw."""

import json
import re

from support.harness import redis_cli

# A node says something every so often: its silence may begin so much later than its last word.
HEARTBEAT_MS = 100


def told(sentinel, *options):
    host, port = sentinel.split(":")
    return json.loads(redis_cli("-h", host, "-p", port, "SENTINEL", "SLOTWARD-HISTORY", *options))


def one(events, kind, **about):
    found = [event for event in events
             if event["kind"] == kind and all(event.get(name) == value for name, value in about.items())]
    assert len(found) == 1, f"{kind} {about}: {found or [(event['kind'], event['text']) for event in events]}"
    return found[0]


def differences(events, outcome):
    """By how many milliseconds the history differs from what a round of a drill saw, for each thing that both tell.
    What one of them lacks is an error."""
    fault = outcome["fault_at_ms"]
    events = [event for event in events if event["atMs"] >= fault - HEARTBEAT_MS]
    found = {}
    for event in outcome["events"]:
        at = fault + event["at_ms"]
        if named := re.fullmatch(r"the sentinels name (\S+), epoch (\d+)", event["what"]):
            node, epoch = named[1], int(named[2])
            promoted = one(events, "promoted", shard=outcome["shard"], node=node, epoch=epoch)
            found["promoted"] = promoted["atMs"] - at
    if "promoted" not in found:
        assert not [event for event in events if event["kind"] == "promoted"], "a master was replaced"
        return found
    for event in outcome["events"]:
        if first := re.fullmatch(r"(\S+) acknowledges the first write", event["what"]):
            written = one(events, "first-write", shard=outcome["shard"], node=first[1], epoch=epoch)
            found["first write"] = written["atMs"] - fault - event["at_ms"]
    order = [event["kind"] for event in events if event.get("epoch") == epoch and event["shard"] == outcome["shard"]]
    assert order.index("promoted") < order.index("serving") < order.index("first-write"), order
    if outcome["fault"] == "stop":
        # The drill waits for the end of the process, and only then for a successor.
        assert found.pop("promoted") <= 0
    else:
        silent = one(events, "silent", node=outcome["victims"][0])
        since = silent["atMs"] - silent["forMs"]
        is_heartbeat_late = outcome["fault"] in ("freeze", "isolate")
        found["silent"] = since - fault + (HEARTBEAT_MS // 2 if is_heartbeat_late else 0)
    (loss,) = outcome["loss_reports"]
    losses = [event["lostBytes"] for event in events
              if event["kind"] in ("promoted", "lost")
              and (event["shard"], event["epoch"]) == (outcome["shard"], loss["epoch"])]
    assert losses[-1] == loss["lost_bytes"], (losses, loss)
    return found
