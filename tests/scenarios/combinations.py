"""What the product refuses to combine. The planner avoids these, and the manual's table is generated from them."""

from typing import NamedTuple


class Refusal(NamedTuple):
    feature: str
    other: str
    # How the refusal shows, and a part of its message.
    effect: str
    message: str
    # The traits of the scenarios that it rules out.
    traits: frozenset = frozenset()


REFUSALS = {
    "tier in active regions": Refusal(
        "[Values on SSD](tiering.md)", "Active regions", "`join` fails", "tier", frozenset({"tier", "active"})),
    "in-sync writes on one node": Refusal(
        "[In-sync writes](in-sync.md)", "Nodes without sentinels", "Writes fail", "sentinel",
        frozenset({"insync", "single"})),
    "follower in active regions": Refusal(
        "[A follower region](regions.md)", "Active regions", "`join` fails", "follow"),
    "time series in active regions": Refusal(
        "Time series and [some other types and commands](active-active-data.md#merge-rules)", "Active regions",
        "The command fails", "not supported with active-active replication"),
    "shard channels on a proxy port": Refusal(
        "Sharded Pub/Sub", "A cluster's [proxy ports](proxy.md)", "`SSUBSCRIBE` fails", "proxy"),
}


def refusal_of(scenario):
    traits = scenario.traits()
    return next((name for name, refusal in REFUSALS.items() if refusal.traits and refusal.traits <= traits), None)


def table():
    rows = [f"| {refusal.feature} | {refusal.other} | {refusal.effect} |\n" for refusal in REFUSALS.values()]
    return "| Feature | Cannot be used with | Effect |\n|---|---|---|\n" + "".join(rows)
