"""The ways to deploy."""

import dataclasses

# `stock` is `monitor` with the file that Redis ships, whose `dir` is emptied at a reboot.
FORMS = [
    ("cluster", "peers"), ("embedded", "meet"), ("groups", "monitor"), ("cluster", "seeds"), ("groups", "peers"),
    ("embedded", "meet"), ("groups", "stock"), ("cluster", "peers"), ("groups", "seeds"), ("published", "meet"),
]


@dataclasses.dataclass(frozen=True)
class Deployment:
    # `cluster` and `groups` have separate sentinels. `published` is `embedded` in containers on one host.
    form: str
    # How the sentinels find each other.
    joining: str
    shards: int = 2
    # The zones of the first machines, a letter each.
    zones: str = ""
    # Three machines have all members, instead of one node each.
    packed: bool = False
    names: bool = False
    tls: bool = False
    password: bool = False
    # As deploy/config/database.conf: two replicas, of which a write needs one.
    database: bool = False
    backup: bool = False
    by_redis_cli: bool = False

    @property
    def is_cluster(self):
        return self.form != "groups"

    @property
    def is_embedded(self):
        return self.joining == "meet"

    @property
    def is_monitored(self):
        return self.joining in ("monitor", "stock")

    @property
    def copies(self):
        return 3 if self.database or self.shards == 1 else 2

    def __str__(self):
        options = [name for name, value in dataclasses.asdict(self).items() if value is True]
        zones = [f"zones {self.zones}"] if self.zones else []
        return ", ".join([self.form, self.joining, f"{self.shards} x {self.copies} nodes", *zones, *options])


def choose(seed, random):
    """Any ten consecutive seeds cover all forms."""
    def chance(share):
        return random.random() < share

    form, joining = FORMS[(seed - 1) % len(FORMS)]
    is_published, database, tls = form == "published", chance(0.3), chance(0.4)
    by_redis_cli = form != "groups" and not database and chance(0.4)
    if form == "groups":
        shards = random.choice([1, 2])
    else:
        shards = 3 if by_redis_cli or (joining == "meet" and not database) else 2
    return Deployment(
        form, joining, shards, zones=random.choice(["", "abc", "abcaab", "abcaaa"]),
        packed=not is_published and chance(0.4), names=not is_published and chance(0.35), tls=tls,
        password=chance(0.5), database=database, backup=chance(0.7 if tls else 0.15), by_redis_cli=by_redis_cli)
