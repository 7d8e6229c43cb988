"""A scenario is one choice from each list, with a name that repeats it."""

from typing import NamedTuple

from . import configurations
from .applications import APPLICATIONS
from .deployments import DEPLOYMENTS
from .events import EVENTS

POLICIES = ("noeviction", "allkeys-lru", "allkeys-lfu", "volatile-lru")


class Scenario(NamedTuple):
    application: str
    deployment: str
    event: str
    policy: str = "noeviction"
    # At `maxmemory`, or near it under `noeviction`.
    full: bool = False
    tier: bool = False
    aof: bool = False
    # No save points beside the AOF.
    aof_only: bool = False
    insync: bool = False
    # The event's copies outlast the replica's buffer and the timeouts.
    long_copies: bool = False
    encryption: bool = False
    # Twelve workers in place of one.
    workers: bool = False
    long_keys: bool = False
    large_values: bool = False
    # Most keys have a TTL, in place of few.
    ttls: bool = False
    # With the manual's configuration file for the application.
    production: bool = False

    @property
    def evicts(self):
        return self.full and self.policy != "noeviction"

    def options(self):
        return [option.replace("_", "-") for option in OPTIONS if getattr(self, option)]

    @property
    def name(self):
        return f"{self.application}/{self.deployment}/{self.event}/" + ",".join([self.policy, *self.options()])

    def traits(self):
        """Everything that events, refusals and known failures can refer to."""
        return {self.application, self.deployment, self.event, self.policy, *self.options(),
                *DEPLOYMENTS[self.deployment].features, *["evicts"] * self.evicts}

    def makes_sense(self):
        """Whether the event and the options fit together, and the application can live with the policy."""
        if self.production and not (self.application in configurations.FILES
                                    and self == self._replace(**configurations.choices_of(self.application))):
            return False
        if self.long_copies and not EVENTS[self.event].slow_down:
            return False
        return (EVENTS[self.event].needs <= self.traits() and (self.aof or not self.aof_only)
                and (not self.full or self.policy in APPLICATIONS[self.application].policies))

    def runs_on_redis(self):
        return (DEPLOYMENTS[self.deployment].runs_on_redis and EVENTS[self.event].runs_on_redis
                and not (self.tier or self.insync or self.encryption or self.production or self.long_copies))


OPTIONS = Scenario._fields[4:]
# What a set covers in pairs.
CHOICES = {"application": list(APPLICATIONS), "deployment": list(DEPLOYMENTS), "event": list(EVENTS),
           "policy": list(POLICIES), **{option: [False, True] for option in OPTIONS if option != "production"}}


def parse(name):
    """Reads `application/deployment/event`, optionally followed by `/policy,option,…`."""
    parts = name.split("/")
    if len(parts) not in (3, 4):
        raise ValueError(f"{name!r} is not application/deployment/event[/option,…]")
    fields = dict(zip(("application", "deployment", "event"), parts, strict=False))
    for field, choice in fields.items():
        if choice not in CHOICES[field]:
            raise ValueError(f"unknown {field} {choice!r}; choose from {', '.join(CHOICES[field])}")
    for word in filter(None, "".join(parts[3:]).split(",")):
        if word in POLICIES:
            fields["policy"] = word
        elif word.replace("-", "_") in OPTIONS:
            fields[word.replace("-", "_")] = True
        else:
            raise ValueError(f"unknown option {word!r}")
    return Scenario(**fields)
