"""Picks a small set of scenarios that has every possible pair of choices."""

import itertools
import random

from . import combinations, configurations
from .scenario import CHOICES, Scenario

# So many random scenarios are drawn to find one with a given pair. If none is possible, neither is the pair.
ATTEMPTS = 600
# The one that covers the most new pairs is taken from so many.
CANDIDATES = 12
# Where the pairs leave a choice, what takes little CPU time is more likely. That halves the time of a set.
WEIGHTS = {("deployment", "single"): 4, ("deployment", "group"): 4, ("large_values", True): 4, ("tier", False): 12,
           ("full", False): 2, ("aof", False): 3, ("aof_only", False): 2,
           ("workers", False): 5, ("insync", False): 3, ("encryption", False): 3, ("long_copies", False): 3}


def is_possible(scenario):
    return scenario.makes_sense() and not combinations.refusal_of(scenario)


def pairs_of(scenario):
    return set(itertools.combinations(zip(CHOICES, scenario, strict=False), 2))


def _all_pairs():
    return [((first, one), (second, other)) for first, second in itertools.combinations(CHOICES, 2)
            for one in CHOICES[first] for other in CHOICES[second]]


def _draw(rng):
    return Scenario(*(rng.choices(choices, [WEIGHTS.get((field, choice), 1) for choice in choices])[0]
                      for field, choices in CHOICES.items()))


def _with_pair(pair, rng):
    drawn = (_draw(rng)._replace(**dict(pair)) for _ in range(ATTEMPTS))
    return list(itertools.islice(filter(is_possible, drawn), CANDIDATES))


def production_scenarios():
    """Each of the manual's configurations on a cluster, through the common events."""
    return [Scenario(application, "cluster", event, full=application == "cache", production=True,
                     **configurations.choices_of(application))
            for application in configurations.FILES for event in configurations.EVENTS]


def plan(seed, required=()):
    """Returns the required scenarios, and others that cover what those leave."""
    rng = random.Random(seed)
    pairs = _all_pairs()
    rng.shuffle(pairs)
    # The two longest lists decide the size of the set, so their pairs go first.
    pairs.sort(key=lambda pair: -len(CHOICES[pair[0][0]]) * len(CHOICES[pair[1][0]]))
    chosen = list(required)
    covered = set().union(*map(pairs_of, chosen))
    for pair in pairs:
        if pair not in covered and (candidates := _with_pair(pair, rng)):
            chosen.append(max(candidates, key=lambda scenario: len(pairs_of(scenario) - covered)))
            covered |= pairs_of(chosen[-1])
    rng.shuffle(chosen)
    return chosen
