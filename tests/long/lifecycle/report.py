"""The sentinels' status, and what follows from it."""

from typing import NamedTuple

from redis.crc import key_slot

SENTINELS = "sentinels"


class Claim(NamedTuple):
    """What a crash of a node, sentinel, host or zone would lose: shards by name, and `SENTINELS`."""

    kind: str
    name: str
    loses: list

    def __str__(self):
        return f"{self.kind} {self.name}"

    def victims(self, members):
        def name(member):
            return {"host": member.host, "zone": member.machine.zone}.get(self.kind, member.address)
        return [member for member in members if name(member) == self.name]


class Report:
    def __init__(self, document):
        self.document = document
        self.shards = document["shards"]
        self.voters = [sentinel for sentinel in document["sentinels"] if sentinel["voter"]]

    @staticmethod
    def addresses(shard):
        """The master's is first."""
        return [node["address"] for node in shard["members"]]

    @staticmethod
    def copies(shard):
        """The addresses of the nodes that run and have all writes."""
        return [node["address"] for node in shard["members"] if node["promotable"] and node["state"] == "online"]

    def entry(self, node):
        return next(entry for entry in self.shard_of(node)["members"] if entry["address"] == node.address)

    def shard_of(self, node):
        return next(shard for shard in self.shards if node.address in self.addresses(shard))

    def is_master(self, node):
        return node.is_node and self.addresses(self.shard_of(node))[0] == node.address

    def shard_with(self, group, key):
        if group:
            return next(shard for shard in self.shards if shard["name"] == group)
        slot = key_slot(key.encode())
        return next(shard for shard in self.shards if any(first <= slot <= last for first, last in shard["slots"]))

    def losses(self, members):
        """What a crash of these members would lose, going by promotable copies and by votes."""
        gone = {member.address for member in members}
        votes = sum(not voter["down"] and voter["address"] not in gone for voter in self.voters)
        lost = [shard["name"] for shard in self.shards if set(self.copies(shard)) <= gone]
        return lost + [SENTINELS] * (2 * votes <= len(self.voters))

    def outline(self):
        def node(entry):
            return entry["address"] + "".join(
                mark for mark, applies in [("(down)", entry["state"] != "online"), ("(stale)", not entry["promotable"])]
                if applies)
        shards = [f"{shard['name']} {' '.join(map(node, shard['members']))}" for shard in self.shards]
        voters = [voter["address"] + "(down)" * voter["down"] + "(leader)" * voter["leader"] for voter in self.voters]
        return "; ".join([*shards, f"voters {' '.join(voters)}"])
