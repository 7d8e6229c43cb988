"""The set of scenarios, their names, and the page that has their bounds. No server runs here."""

import itertools

import pytest

from . import guarantees, planning, suite
from .deployments import DEPLOYMENTS
from .events import EVENTS
from .known_failures import KNOWN_FAILURES, KnownFailure
from .scenario import CHOICES, OPTIONS, Scenario, parse

# These options rule nothing out.
FREE = [option for option in OPTIONS if option not in ("full", "tier", "aof", "aof_only", "insync", "long_copies")]


@pytest.fixture(scope="module")
def possible():
    """Every possible scenario, with the free options off."""
    lists = [[False] if field in FREE else choices for field, choices in CHOICES.items()]
    return list(filter(planning.is_possible, itertools.starmap(Scenario, itertools.product(*lists))))


def test_a_set_covers_every_possible_pair(possible):
    chosen = planning.plan(1)
    assert all(map(planning.is_possible, chosen))
    variants = [{}, dict.fromkeys(FREE, True), *({option: True} for option in FREE)]
    # One scenario for each pair is enough to vary the other options on.
    samples = {pair: scenario for scenario in possible for pair in itertools.combinations(enumerate(scenario[:10]), 2)}
    wanted = set().union(*(planning.pairs_of(scenario._replace(**variant))
                           for scenario in set(samples.values()) for variant in variants))
    assert set().union(*map(planning.pairs_of, chosen)) == wanted
    assert [parse(scenario.name) for scenario in chosen] == chosen


@pytest.mark.parametrize("name", ["bank", "bank/moon/none", "bank/single/none/fast"])
def test_a_wrong_name_is_refused(name):
    with pytest.raises(ValueError, match=r"bank|moon|fast"):
        parse(name)


def test_the_manual_has_a_bound_for_every_scenario_and_no_other(possible, tmp_path):
    used = set()
    for deployment, event, aof, insync in {(each.deployment, each.event, each.aof, each.insync) for each in possible}:
        scenario = Scenario("bank", deployment, event, aof=aof, insync=insync)
        headings = DEPLOYMENTS[deployment](tmp_path, scenario).all_headings()
        guarantees.for_event(EVENTS[event].row, headings)
        used.update((heading, EVENTS[event].row) for heading in headings)
    headings = {heading for heading, _ in used}
    assert {(heading, row) for heading in headings for row in guarantees.tables()[heading]} <= used


def test_no_failure_is_excused():
    assert not KNOWN_FAILURES, "faults are fixed, not listed"


def test_a_known_failure_excuses_only_itself_and_must_keep_failing(monkeypatch):
    entry = KnownFailure("Tiers are slow", "bank/single/none/tier", {"tier": "^progress"})
    monkeypatch.setattr(suite, "KNOWN_FAILURES", [entry])
    slow, torn = suite.Failure("progress", "slow"), suite.Failure("invariant", "torn")
    assert suite.apply_known_failures(parse("cache/group/crash/tier"), [slow, torn]) == ([torn], [slow])
    assert suite.apply_known_failures(parse("cache/group/crash"), [slow]) == ([slow], [])
    assert suite.apply_known_failures(parse("cache/group/crash/tier"), []) == ([], [])
    (failure,), _ = suite.apply_known_failures(parse(entry.example), [])
    assert "remove it from the list" in failure.message
