"""Sends the same random commands to a node and to real servers and compares every reply.

`make conformance` runs a million commands: against Redis 7.0 from Debian, and against the newer
Redis and Valkey that PyPI's wheels carry; in RESP2 and RESP3, alone and in cluster mode. A
difference is shrunk to the few commands that show it and printed; the exit status is then 1.

Filters and other types of Redis Stack are compared with the server that REDIS_STACK names, if it is
set; what it dumps is restored here, and what we dump is restored there. That server cannot search in
cluster mode. So there it runs alone, and is compared with a cluster of three shards of ours.

    PYTHONPATH=tests .venv/bin/python -m conformance.runner --commands 100000 --peer redis-7.0 --seed 5
"""

import argparse
import contextlib
import random
import re
import subprocess
import sys
import tempfile
import time

from conformance import diff_json
from conformance import diff_search
from conformance import diff_series
from conformance import diff_sketch
from conformance import diff_table
from support import harness
from conformance.differences import FAMILIES, OF_MODULES, YOUNG, Words, comparable, near
from support.resp import Connection, Error, Status
from conformance.sharded import ShardedConnection

# Commands between two FLUSHALLs: short enough to shrink, long enough for values to grow.
EPISODE = 1500
BATCH = 50
QUEUED = Status(b"QUEUED")


def is_error(reply, words):
    return isinstance(reply, Error) and words in bytes(reply)


def same_number(ours, theirs):
    # A string in RESP2, (",", digits) in RESP3.
    digits = [reply[1] if isinstance(reply, tuple) and len(reply) == 2 else reply for reply in (ours, theirs)]
    try:
        return all(isinstance(each, bytes) for each in digits) and float(digits[0]) == float(digits[1])
    except ValueError:
        return False


def doubles_alike(ours, theirs):
    """Whether all is the same but for the digits of doubles of RESP3."""
    if isinstance(ours, (list, tuple)) and isinstance(theirs, (list, tuple)):
        if ours[:1] == (",",):
            return ours == theirs or same_number(ours, theirs)
        return len(ours) == len(theirs) and all(doubles_alike(one, other) for one, other in zip(ours, theirs))
    return ours == theirs


def sums_alike(ours, theirs):
    """Whether only the last digits of numbers differ, however deep these are."""
    if isinstance(ours, (list, tuple)) and isinstance(theirs, (list, tuple)):
        return len(ours) == len(theirs) and all(sums_alike(one, other) for one, other in zip(ours, theirs))
    numbers = number_of(ours), number_of(theirs)
    return ours == theirs or None not in numbers and abs(numbers[0] - numbers[1]) <= 1e-14 * abs(numbers[1])


def counts_attributes_less(ours, theirs):
    numbers = [int(re.search(r"attributes-count\D+(\d+)", str(reply))[1]) for reply in (ours, theirs)]
    return numbers[0] < numbers[1]


def numbers_in(reply):
    """The numbers among an array's items, and the array without them."""
    numbers, others = [], []
    for item in reply:
        text = item[1] if isinstance(item, tuple) and item[:1] == (",",) else item
        try:
            numbers.append(float(text))
        except (TypeError, ValueError):
            others.append(item)
    return numbers, others


def nearly_alike(ours, theirs):
    """Whether only the last digits of numbers differ."""
    if not (isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs)):
        return False
    (mine, names), (other, other_names) = numbers_in(ours), numbers_in(theirs)
    return names == other_names and len(mine) == len(other) and all(
        abs(one - two) < 1e-6 for one, two in zip(mine, other))


def listed(reply):
    return reply if isinstance(reply, list) else [reply]


def number_of(item):
    """What an item of a reply says as a number, or None."""
    try:
        return float(item[1] if isinstance(item, tuple) else item)
    except (TypeError, ValueError):
        return None


def estimates_alike(ours, theirs):
    """Whether all are numbers, of which some differ by a hundredth, or in the last digit as they are printed."""
    pairs = [(number_of(one), number_of(other)) for one, other in zip(listed(ours), listed(theirs))]
    return all(None not in pair and abs(pair[0] - pair[1]) <= max(1e-9, abs(pair[1]) / 100) for pair in pairs)


def is_nothing(number):
    """Whether it is no number, or what becomes of that as an integer."""
    return number in (b"nan", (",", b"nan"), -2 ** 63)


def bits(reply):
    return set(numbers_in(reply)[0]) if isinstance(reply, list) else set()


def attributes(reply):
    """What `VSIM … WITHATTRIBS` tells of each element, an empty text like none at all; in no order, for that of
    equally near elements means nothing."""
    if isinstance(reply, list):
        pairs = zip(reply[::2], reply[1::2])
    else:
        pairs = reply[1] if isinstance(reply, tuple) else []
    return {name: attribute(text) for name, text in pairs}


def attribute(told):
    """With scores, RESP3 pairs each attribute with one, whose last digits may differ."""
    if isinstance(told, list):
        return round(number_of(told[0]), 4), attribute(told[1])
    return None if told in (b"", ("null",)) else told


def differs_in_chunks(ours, theirs):
    """Whether two replies to TS.INFO are otherwise equal."""
    def rest(reply):
        facts = diff_series.comparable(["TS.INFO"], reply)
        return [fact for fact in facts if fact[0] not in (b"chunkCount", b"Chunks")]

    return not (isinstance(ours, Error) or isinstance(theirs, Error)) and near(rest(ours), rest(theirs))


def drops_claim_later(ours, theirs):
    """Whether only the two numbers of CLAIM are missing, in streams that follow a read of the history."""
    ours, theirs = (reply[1] if isinstance(reply, tuple) and reply[0] == "map" else reply for reply in (ours, theirs))
    if not (isinstance(ours, list) and isinstance(theirs, list)):
        return False
    expected, follows_history = [], False
    for key, entries in ours:
        expected.append([key, [entry[:2] for entry in entries] if follows_history else entries])
        follows_history |= all(len(entry) == 2 for entry in entries)
    return expected == [list(stream) for stream in theirs]


# Differences that are known and meant: (peers, command, are these replies it, quote). "SETBIT … OBJECT" is an
# OBJECT of a key that a SETBIT was about before. The quote is from "Replies that differ" in
# docs/reference/compatibility.md: the commands of a table row or, where there is no short example, a sentence.
EXPLAINED = [
    (("redis-7.0", "valkey-9.1"), "BITCOUNT",
     lambda ours, theirs: isinstance(ours, Error),
     "BITCOUNT k 0"),
    (("redis-7.0", "valkey-9.1"), "BITPOS", lambda ours, theirs: is_error(ours, b"not an integer"),
     "BITPOS k 0 x"),
    (("redis-7.0", "redis-8.2", "valkey-9.1"), "OBJECT",
     lambda ours, theirs: (ours, theirs) == (b"listpack", b"skiplist"),
     "ZADD z 1 1; SORT z; OBJECT ENCODING z"),
    (("redis-7.0", "redis-8.2", "valkey-9.1"), "SORT",
     lambda ours, theirs: isinstance(ours, list) and isinstance(theirs, list) and sorted(ours) == sorted(theirs)
     and any(b"\0" in item for item in ours),
     r'RPUSH l "a\x00c" "a\x00b"; SORT l ALPHA'),
    (("redis-7.0",), "OBJECT", lambda ours, theirs: {ours, theirs} == {b"listpack", b"quicklist"},
     "RPUSH l a; OBJECT ENCODING l"),
    (("redis-7.0",), "OBJECT", lambda ours, theirs: (ours, theirs) == (b"listpack", b"hashtable"),
     "SADD s a; OBJECT ENCODING s"),
    (("redis-8.2", "valkey-9.1"), "SORT", lambda ours, theirs: is_error(theirs, b"converted into double"),
     'RPUSH l " 1" ""; SORT l'),
    (("redis-7.0", "redis-8.2", "valkey-9.1"), "OBJECT",
     lambda ours, theirs: ours == 1 and isinstance(theirs, int),
     "MULTI; SET k v; OBJECT REFCOUNT k; EXEC"),
    (("redis-7.0", "redis-8.2", "valkey-9.1"), "EXEC",
     lambda ours, theirs: is_error(ours, b"EXECABORT") and is_error(theirs, b"CROSSSLOT"),
     "MULTI; SET a 1; SET b 1; NOSUCH; EXEC"),
    (("valkey-9.1",), "GETEX", lambda ours, theirs: is_error(theirs, b"invalid expire time"),
     "GETEX k EX 0"),
    (("valkey-9.1",), "MULTI", lambda ours, theirs: is_error(ours, b"nested") and is_error(theirs, b"not allowed"),
     "MULTI; MULTI"),
    (("valkey-9.1",), "WATCH", lambda ours, theirs: is_error(theirs, b"not allowed inside a transaction"),
     "MULTI; WATCH k"),
    (("valkey-9.1",), "EXEC", lambda ours, theirs: is_error(theirs, b"EXECABORT"),
     "MULTI; WATCH k; EXEC"),
    (("valkey-9.1",), "SCAN", lambda ours, theirs: is_error(theirs, b"unknown type name"),
     "SCAN 0 TYPE nothing"),
    (("redis-7.0", "redis-8.2", "valkey-9.1"), "SETBIT … OBJECT",
     lambda ours, theirs: ours in (b"int", b"embstr") and theirs == b"raw",
     "SET k 1; SETBIT k 0 0; OBJECT ENCODING k"),
    (("redis-8.2",), "COPY", lambda ours, theirs: ours == 1 and is_error(theirs, b"not supported for this module key"),
     "VADD v VALUES 2 1 0 a; COPY v w"),
    (("redis-7.0",), "SORT", lambda ours, theirs: is_error(theirs, b"converted into double"),
     "In Redis 7.0, an out-of-range number in an earlier command can make `SORT` fail."),
    (("redis-8.2",), "VADD", lambda ours, theirs: is_error(theirs, b"asked M value mismatch"),
     "VADD v VALUES 2 1 0 a M 4; VADD v VALUES 2 0 1 b"),
    (("redis-8.2",), "VSIM", lambda ours, theirs: is_error(theirs, b"invalid FILTER-EF"),
     "VADD v VALUES 2 1 0 a; VSIM v ELE a FILTER-EF 0"),
    (("redis-8.2",), "VSIM", nearly_alike,
     "VADD v VALUES 2 1 2 a; VSIM v VALUES 2 3 1 WITHSCORES"),
    (("redis-8.2",), "VEMB", lambda ours, theirs: bits(theirs) == {-1} and bits(ours) <= {-1, 1},
     "VADD v VALUES 2 1e30 -1e30 a BIN; VEMB v a"),
    (("redis-8.2",), "VSIM", lambda ours, theirs: attributes(ours) and attributes(ours) == attributes(theirs),
     'VADD v VALUES 2 1 0 a SETATTR ""; VGETATTR v a'),
    (("redis-8.2",), "VGETATTR", lambda ours, theirs: theirs == b"",
     'VADD v VALUES 2 1 0 a SETATTR ""; VGETATTR v a'),
    (("redis-8.2",), "VINFO", counts_attributes_less,
     'VADD v VALUES 2 1 0 a SETATTR ""; VGETATTR v a'),
    (("redis-8.2", "valkey-9.1"), "OBJECT", lambda ours, theirs: {ours, theirs} == {b"raw", b"embstr"},
     "SET k aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa; OBJECT ENCODING k"),
    (("valkey-9.1",), "GEO", lambda ours, theirs: is_error(ours, b"could not decode") and is_error(theirs, b"does not exist"),
     "GEOADD g 0 0 a; GEOSEARCH g FROMMEMBER b BYRADIUS 1 m"),
    (("valkey-9.1",), "GEO", lambda ours, theirs: is_error(ours, b"BYRADIUS and BYBOX") and is_error(theirs, b"BYPOLYGON"),
     "GEOSEARCH g FROMLONLAT 0 0 ASC WITHDIST"),
    (("redis-7.0", "redis-8.2", "valkey-9.1"), "PFADD",
     lambda ours, theirs: is_error(ours, b"INVALIDOBJ") and theirs in (0, 1),
     "`PFADD` may reject a damaged HyperLogLog that Redis accepts."),
    (("redis-7.0", "redis-8.2", "valkey-9.1"), "INCRBYFLOAT",
     lambda ours, theirs: isinstance(ours, bytes) and isinstance(theirs, bytes) and abs(float(ours)) > 2 ** 63
     and abs(float(ours) / float(theirs) - 1) < 1e-15,
     "INCRBYFLOAT k 1000.1"),
    (("valkey-9.1",), "MSETEX",
     lambda ours, theirs: is_error(ours, b"numkeys") and is_error(theirs, b"numkeys")
     or is_error(ours, b"number of key-value pairs") and is_error(theirs, b"syntax"),
     "MSETEX 2 k v"),
    (("valkey-9.1",), "MOVE", lambda ours, theirs: is_error(ours, b"not allowed in cluster mode"),
     "MOVE k 1"),
    (("redis-8.2", "valkey-9.1"), "SELECT", lambda ours, theirs: is_error(ours, b"not allowed in cluster mode"),
     "SELECT 1"),
    (("redis-7.0",), "Z", same_number,
     "ZADD z 0.1 a; ZSCORE z a"),
    (("redis-stack-7.4",), "TDIGEST", estimates_alike,
     "Estimates of a large t-digest differ slightly, because in Redis they depend on earlier reads."),
    (("redis-stack-7.4",), "TDIGEST", lambda ours, theirs: any(is_nothing(number) for number in listed(theirs)),
     "TDIGEST.CREATE t; TDIGEST.ADD t 5; TDIGEST.QUANTILE t 0.5"),
    (("redis-stack-7.4",), "JSON.", lambda ours, theirs: is_error(ours, b"Error occurred on position"),
     "JSON.SET j $ {}; JSON.MGET j $["),
    (("redis-stack-7.4",), "JSON.NUM", lambda ours, theirs: is_error(ours, b"out of the range of 64-bit integers"),
     "JSON.SET j $ 9223372036854775807; JSON.NUMINCRBY j $ 1"),
    (("redis-stack-7.4",), "JSON.MSET",
     lambda ours, theirs: is_error(ours, b"created at the root") and is_error(theirs, b"index out of range"),
     "JSON.SET j $ []; JSON.MSET j [2] 1 k $.a 1"),
    (("redis-stack-7.4",), "JSON.MGET", lambda ours, theirs: is_error(ours, b"CROSSSLOT"),
     "JSON.MGET a b $"),
    (("redis-stack-7.4",), "CMS.MERGE", lambda ours, theirs: is_error(ours, b"CROSSSLOT"),
     "CMS.MERGE a 1 b"),
    (("redis-stack-7.4",), "TDIGEST.MERGE", lambda ours, theirs: is_error(ours, b"CROSSSLOT"),
     "TDIGEST.MERGE a 1 b"),
    (("redis-stack-7.4",), "FT.SUGADD", lambda ours, theirs: isinstance(theirs, int) and ours == theirs + 1,
     "FT.SUGADD s hello 0"),
    (("redis-stack-7.4",), "TS.INFO", differs_in_chunks,
     "A rejected sample splits no chunk, so `TS.INFO` may show other chunks than in Redis."),
    (("redis-stack-7.4",), "TS.M", sums_alike,
     "Time series values in RESP3, and sums of `TS.MRANGE … GROUPBY`, may differ in their last digits."),
    (("redis-stack-7.4",), "TS.", doubles_alike,
     "Time series values in RESP3, and sums of `TS.MRANGE … GROUPBY`, may differ in their last digits."),
    (("valkey-9.1",), "Z", lambda ours, theirs: ours == [] and isinstance(theirs, list),
     "ZADD z 0 a 0 b; ZRANGEBYLEX z - + LIMIT -1 1"),
    (("redis-8.8",), "H", lambda ours, theirs: isinstance(ours, Error) and isinstance(theirs, Error)
     and (b"field" in bytes(ours).lower() or is_error(ours, b"wrong number") or is_error(theirs, b"wrong number")),
     "HEXPIRE h 10 a b c"),
    (("redis-8.8",), "HSETEX", lambda ours, theirs: is_error(theirs, b"argument: NX") or is_error(theirs, b"argument: XX"),
     "HSETEX h NX FIELDS 1 f v"),
    (("redis-8.8",), "VADD", lambda ours, theirs: is_error(theirs, b"invalid vector specification")
     and not isinstance(ours, Error),
     "VADD v REDUCE 3 VALUES 2 1 0 a"),
    (("redis-8.8",), "VRANGE", lambda ours, theirs: ours == [] and is_error(theirs, b"can only be used as"),
     "VRANGE v + -"),
    (("redis-8.8",), "XREAD", lambda ours, theirs: isinstance(ours, Error) and is_error(theirs, b"CROSSSLOT"),
     "XREAD STREAMS a b c 0 0"),
    (("redis-8.8",), "XREADGROUP", drops_claim_later,
     "`XREADGROUP` applies `CLAIM` to every stream with the ID `>`."),
    (("redis-8.8",), "AR", lambda ours, theirs: is_error(ours, b"regular expression"),
     "ARSET a 0 x; ARGREP a 0 0 RE *x"),
    (("redis-8.8",), "AROP", lambda ours, theirs: isinstance(ours, bytes) and isinstance(theirs, bytes)
     and b"." in ours and ours[:16] == theirs[:16],
     "ARSET a 0 0.1 3.141592653589793; AROP a 0 2 SUM"),
]


# After these the data differ, too.
DIVERGING = {"EXEC", "PFADD", "INCRBYFLOAT", "COPY", "VADD", "JSON.NUMINCRBY", "JSON.NUMMULTBY", "JSON.NUMPOWBY"}


def is_explained(peer, command, before, ours, theirs):
    def is_it(which):
        earlier, _, name = which.rpartition(" … ")
        return command[0].upper().startswith(name) and (
            not earlier or any(other[0].upper() == earlier and other[1] == command[-1] for other in before))
    # Redis 8.8 differs wherever 8.2 does.
    names = {peer, "redis-8.2"} if peer == "redis-8.8" else {peer}
    return any(names & {*peers} and is_it(which) and matches(ours, theirs) for peers, which, matches, _ in EXPLAINED)


class Transcript:
    """Takes the replies of `EXEC` apart: what of them may differ, the queued commands tell."""

    def __init__(self):
        self.queued = []

    def pairs(self, command, reply):
        if reply == QUEUED:
            self.queued.append(command)
        elif command[0] in ("EXEC", "DISCARD") and not is_error(reply, b"without MULTI"):
            queued, self.queued = self.queued, []
            if command[0] == "EXEC" and isinstance(reply, list) and len(reply) == len(queued):
                return [(command, len(reply)), *zip(queued, reply)]
        return [(command, reply)]


class Pair:
    """A connection to each, that have seen the same commands."""

    def __init__(self, peer, ours, theirs, protocol):
        self.peer = peer
        self.processes = [ours, theirs]
        self.protocol = protocol
        # How many commands were compared.
        self.compared = 0
        self.connect()

    def connect(self):
        self.connections = [Connection(process.port) for process in self.processes]
        for connection in self.connections:
            # A slow machine is no difference.
            connection.socket.settimeout(120)
            if self.protocol == 3:
                connection.call("HELLO", "3")

    def known(self):
        """The commands that both have."""
        lists = [connection.call("COMMAND", "LIST") for connection in self.connections]
        # An array in RESP2, ("~", array) in RESP3.
        ours, theirs = ({name.decode().upper() for name in (names[1] if isinstance(names, tuple) else names)}
                        for names in lists)
        return ours & theirs

    def run(self, commands):
        """Runs from an empty data set; where and how the replies first differ, or None."""
        try:
            return self.compare(commands)
        except ConnectionError:
            theirs = self.processes[1]
            with contextlib.suppress(subprocess.TimeoutExpired):
                theirs.process.wait(10)
            if theirs.alive():
                raise
            # Modules have crashes of their own.
            print(f"{self.peer} crashed and is started again", flush=True)
            self.close()
            theirs.start()
            if "cluster-enabled" in " ".join(theirs.command):
                own_all_slots(theirs)
            self.connect()
            return None

    def compare(self, commands):
        for connection in self.connections:
            # What the run before may have left open.
            for command in (["DISCARD"], ["UNWATCH"], ["SELECT", "0"]):
                connection.call(*command)
            flushed = connection.call("FLUSHALL")
            assert not isinstance(flushed, Error), flushed
        seen = [Transcript(), Transcript()]
        for start in range(0, len(commands), BATCH):
            batch = commands[start:start + BATCH]
            for connection in self.connections:
                connection.send_all(batch)
            # All replies are read before they are compared: a connection is never left half read.
            replies = [[connection.read() for _ in batch] for connection in self.connections]
            for at, (command, ours, theirs) in enumerate(zip(batch, *replies)):
                self.compared += 1
                left, right = (of.pairs(command, reply) for of, reply in zip(seen, (ours, theirs)))
                if len(left) == len(right):
                    parts = zip(left, right)
                else:
                    parts = [((command, ours), (command, theirs))]
                for (part, a), (_, b) in parts:
                    if near(comparable(part, a), comparable(part, b)):
                        continue
                    if not is_explained(self.peer, part, commands[:start + at], a, b):
                        return start + at, a, b
                    if part[0] in DIVERGING:
                        # One holds now what the other does not: nothing more to compare.
                        for connection in self.connections:
                            connection.call("DISCARD")
                        return None
        if self.peer not in OF_MODULES:
            return None
        modules = (diff_sketch, diff_series, diff_json, diff_search)
        found = next(filter(None, (module.exchange(self.connections) for module in modules)), None)
        return found and (len(commands) - 1, *found[1:])

    def shrink(self, commands):
        """The fewest commands found that still end in a difference."""
        found = self.run(commands)
        if found is None:
            return commands, None
        commands = commands[:found[0] + 1]
        size = len(commands) // 2
        while size >= 1:
            at = 0
            while at < len(commands) - 1:
                fewer = commands[:at] + commands[min(at + size, len(commands) - 1):]
                again = self.run(fewer)
                if again is not None:
                    commands, found = fewer[:again[0] + 1], again
                else:
                    at += size
            size //= 2
        return commands, found

    def close(self):
        for connection in self.connections:
            connection.close()


class ShardedPair(Pair):
    """A cluster of ours, and one server with all keys."""

    def connect(self):
        cluster, theirs = self.processes
        self.connections = [ShardedConnection(cluster, self.protocol), Connection(theirs.port, timeout=120)]
        self.connections[1].call("HELLO", self.protocol)

    def compare(self, commands):
        # A cluster indexes the keys that were there before an index, whatever it is told.
        return super().compare(commands) if commands[:2] == diff_search.CREATE else None


def episodes(seed, known, peer, names=None):
    """Endless lists of commands: most about one family, each with some of all others."""
    words = Words(seed)
    words.peer = peer
    families = OF_MODULES.get(peer) or {**FAMILIES, **YOUNG.get(peer, {})}
    generators = [family for name, family in families.items() if not names or name in names]
    while True:
        family = words.one([None, *generators])
        commands = []
        while len(commands) < EPISODE:
            chosen = family if family is not None and not words.chance(0.1) else words.one(generators)
            command = chosen(words)
            if command[0].upper() in known and not (peer != "redis-8.8" and diff_table.changed_in_8_8(command)):
                commands.append(command)
        yield commands


def own_all_slots(process):
    assert process.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    harness.eventually(lambda: "cluster_state:ok" in harness.redis_cli("-p", process.port, "CLUSTER", "INFO"),
                       "the node to own all slots")


def start_pair(folder, binary, cluster):
    """A node of ours and a real server, each alone or owning all slots."""
    options = ["--cluster-enabled", "yes"] if cluster else []
    ours = harness.node(folder, *options, "--enable-debug-command", "yes")
    theirs = harness.real_redis(folder, *options, "--hz", 500)
    theirs.command[0] = str(binary)
    for process in (ours, theirs):
        process.start()
        if cluster:
            own_all_slots(process)
    return ours, theirs


def compare(peer, binary, protocol, cluster, count, seed, families):
    """Compares so many commands; prints each difference; returns how many there were."""
    names = families or OF_MODULES.get(peer, [])
    if cluster and peer in OF_MODULES and "search" in names:
        others = [name for name in names if name != "search"]
        share = count // len(names)
        found = compare_shards(peer, binary, protocol, share, seed)
        return found + (compare(peer, binary, protocol, cluster, count - share, seed, others) if others else 0)
    with tempfile.TemporaryDirectory() as folder:
        ours, theirs = start_pair(folder, binary, cluster)
        try:
            pair = Pair(peer, ours, theirs, protocol)
            name = f"{peer} RESP{protocol} {'cluster' if cluster else 'alone'}"
            differences = run(pair, name, peer, count, seed, families)
            if peer == "redis-8.8" and not families and not cluster:
                differences += run_table(pair, name, seed)
            pair.close()
            harness.assert_no_panic([ours])
            return differences
        finally:
            for process in (ours, theirs):
                process.kill()


def compare_shards(peer, binary, protocol, count, seed):
    """The same for searches of a whole cluster."""
    with tempfile.TemporaryDirectory() as folder:
        ours, theirs = harness.Cluster(folder), harness.real_redis(folder)
        theirs.command[0] = str(binary)
        try:
            theirs.start()
            ours.start()
            ours.create()
            pair = ShardedPair(peer, ours, theirs, protocol)
            name = f"{peer} RESP{protocol} three shards"
            differences = run(pair, name, peer, count, seed, ["search"], diff_search.CREATE)
            pair.close()
            harness.assert_no_panic(ours.sentinels + ours.nodes)
            return differences
        finally:
            ours.kill()
            theirs.kill()


def run(pair, name, peer, count, seed, families, first=()):
    begun, done, differences, seen = time.monotonic(), 0, 0, set()
    for commands in episodes(f"{seed} {name}", pair.known(), peer, families):
        if done >= count:
            break
        commands = [*first, *commands]
        # Behind a difference that is meant, the data of an episode may differ.
        before = pair.compared
        found = pair.run(commands)
        done += pair.compared - before
        if found is not None:
            fewer, again = pair.shrink(commands)
            if again is None:
                print(f"{name}: the next difference does not come again", flush=True)
                commands = commands[:found[0] + 1]
            else:
                commands, found = fewer, again
            at, ours, theirs = found
            # One bug shows often: told once per command and kind of reply.
            kind = (commands[at][0], repr(ours)[:24], repr(theirs)[:24])
            if kind not in seen:
                seen.add(kind)
                differences += 1
                print(f"{name}: DIFFERENCE", flush=True)
                for command in commands[-12:]:
                    print("   ", " ".join(map(repr, command)))
                print(f"    ours   {ours!r}\n    theirs {theirs!r}", flush=True)
        if sys.stderr.isatty():
            print(f"\r{name}: {done} of {count}", end="", file=sys.stderr)
    seconds = time.monotonic() - begun
    print(f"{name}: {done} commands, {differences} differences, {seconds:.0f} s", flush=True)
    return differences


def run_table(pair, name, seed):
    """Every command that both servers have, with options drawn from the command table."""
    pair.compare([])
    draws = random.Random(f"{seed} {name}")
    found = [one for _ in range(5) for one in diff_table.differences(pair, draws, is_explained)]
    for commands, ours, theirs in found:
        print(f"{name}: DIFFERENCE\n    {commands}\n    ours   {ours!r}\n    theirs {theirs!r}", flush=True)
    return len(found)


def main():
    peers = harness.peers()
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--commands", type=int, default=1_000_000, help="in all")
    parser.add_argument("--seed", default="1")
    parser.add_argument("--peer", choices=sorted(peers), action="append", help="default: all found")
    parser.add_argument("--family", action="append", help="default: all")
    parser.add_argument("--resp", type=int, choices=[2, 3], action="append")
    parser.add_argument("--mode", choices=["alone", "cluster"], action="append")
    options = parser.parse_args()
    chosen = options.peer or sorted(peers)
    if not chosen:
        sys.exit("no real server found: run `make test` once, it installs redis-server")
    runs = [(peer, protocol, mode) for peer in chosen for protocol in options.resp or [2, 3]
            for mode in options.mode or ["alone", "cluster"]]
    each = -(-options.commands // len(runs))
    total = sum(compare(peer, peers[peer], protocol, mode == "cluster", each, options.seed, options.family)
                for peer, protocol, mode in runs)
    print(f"{each * len(runs)} commands, {total} differences")
    sys.exit(1 if total else 0)


if __name__ == "__main__":
    main()
