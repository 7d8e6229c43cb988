"""Reads the checks' bounds from the manual's page of guarantees."""

import collections
import functools
import math
import re
from typing import NamedTuple

from support.harness import ROOT

PAGE = ROOT / "docs/operate/guarantees.md"
MIB = 1 << 20


class Guarantee(NamedTuple):
    """What one event may do to the clients of one deployment."""

    # The age of the oldest acknowledged write that may be lost.
    loss_s: float
    loses_messages: bool
    errors: frozenset
    # Infinite if clients may wait for as long as the event lasts.
    write_pause_s: float
    read_pause_s: float


def _cells(line):
    return [cell.strip() for cell in line.strip().strip("|").split("|")]


@functools.cache
def tables():
    """{heading: {first cell of a row: {column: cell}}}, in the page's order."""
    found, heading, columns = collections.defaultdict(dict), None, None
    for line in PAGE.read_text().splitlines():
        if line.startswith("#"):
            heading = line.lstrip("# ")
        elif not line.startswith("|"):
            columns = None
        elif columns is None:
            columns = _cells(line)[1:]
        elif not line.startswith("|--"):
            name, *cells = _cells(line)
            found[heading].setdefault(name, {}).update(zip(columns, cells, strict=True))
    return dict(found)


def _seconds(cell, words):
    if cell in words:
        return words[cell]
    match = re.fullmatch(r"(?:The last )?([\d.]+) s", cell)
    assert match, f"{PAGE.name} has a cell that the scenarios cannot read: {cell!r}"
    return float(match[1])


def for_event(row, headings):
    """Merges that row of the tables under these headings."""
    assert set(headings) <= set(tables()), headings
    cells = {}
    for heading, rows in tables().items():
        if heading in headings:
            cells |= rows.get(row, {})
    assert cells, f"{PAGE.name} says nothing about {row!r} under {headings}"
    losses = {"Nothing": 0, "Messages": 0, "Since the last snapshot": math.inf, "What had not crossed": math.inf}
    pauses = {"None": 0, "While it lasts": math.inf}
    errors = frozenset(re.findall(r"`(\w+)`", cells["Errors"]))
    return Guarantee(
        loss_s=_seconds(cells["Lost"], losses),
        loses_messages=cells["Lost"] != "Nothing" or "disconnect" in errors,
        errors=errors,
        write_pause_s=_seconds(cells["Writes pause"], pauses),
        read_pause_s=_seconds(cells["Reads pause"], pauses),
    )


def planned_bytes(heading, rows, size):
    """The sum of these rows of the table for memory or disk."""
    total = 0
    for row in rows:
        share, constant = tables()[heading][row].values()
        total += float(share) * size + int(constant.removesuffix(" MiB")) * MIB
    return total


def multiple(destination):
    return float(tables()["Cost of writes"][destination]["Multiple"])


def hit_rate_margin():
    return int(re.search(r"at most (\d+) percentage points", PAGE.read_text())[1]) / 100
