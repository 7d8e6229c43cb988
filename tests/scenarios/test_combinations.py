"""The product refuses each listed combination, and the manual shows the list. `UPDATE=1` writes that table."""

import os
import re

from support import harness
from support.active import active_regions
from support.command_table import Client
from support.proxy import primary

from . import combinations
from .combinations import REFUSALS
from .guarantees import PAGE

TABLE = re.compile(r"(?<=test_combinations\.py\. -->\n).*(?=<!-- End)", re.DOTALL)


def test_the_manual_has_the_table():
    if os.environ.get("UPDATE"):
        PAGE.write_text(TABLE.sub(f"\n{combinations.table()}\n", PAGE.read_text()))
    assert TABLE.search(PAGE.read_text())[0] == f"\n{combinations.table()}\n", "run `cargo xtask docs`"


def _replies_of_nodes(start_node):
    yield "in-sync writes on one node", Client(start_node("--write-acks", "insync")).call("SET", "a", 1)
    port = harness.free_port()
    entry = start_node("--cluster-enabled", "yes", "--proxy-port", port)
    entry.proxy_port = port
    yield "shard channels on a proxy port", primary(entry).call("SSUBSCRIBE", "news")


def _replies_of_regions(folder):
    tier = ("--tier-dir", "tier", "--maxmemory", "32mb")
    with active_regions(f"{folder}/tiered", (0, 0), join=False, options=tier) as (east, west):
        yield "tier in active regions", west.refusal("join", "--peer", east.source)
    with active_regions(folder, (0, 0), join=False) as (east, west):
        west.run("follow", "--source", east.source)
        yield "follower in active regions", west.refusal("join", "--peer", east.source)
        for region in (west, east):
            region.tool("unfollow")
        west.run("join", "--peer", east.source, "--replace")
        yield "time series in active regions", east.call("TS.ADD", "series", 1, 1)


def test_each_combination_is_refused_by_name(start_node, folder):
    replies = dict([*_replies_of_nodes(start_node), *_replies_of_regions(folder)])
    assert replies.keys() == REFUSALS.keys()
    assert {name: reply for name, reply in replies.items() if REFUSALS[name].message not in str(reply)} == {}
