"""Random commands for every row of the command table: part of the row's example, then random forms of the command."""

import functools

from conformance import diff_stream
from conformance.differences import comparable, near
from support.command_table import rows
from support.resp import Error

# Replies that depend on the clock, on chance or on the layout in memory. Only their success is compared.
UNSTABLE = ("PTTL", "PEXPIRETIME", "HPTTL", "HPEXPIRETIME", "DUMP", "OBJECT", "SPOP", "SRANDMEMBER", "HRANDFIELD",
            "ZRANDMEMBER", "VRANDMEMBER", "HSCAN", "SSCAN", "ZSCAN", "ARINFO", "JSON.DEBUG", "CF.SCANDUMP")
# Options that the peers lack or that come from another peer.
EXTENSIONS = {"BYPOLYGON", "MAXSIZE", "MAXCOUNT", "FPHA", "COUNTALL", "COUNTNAN", "NaN", "NOSCORES"}


@functools.cache
def weighted_rows():
    """Rows with many options come more often."""
    return [row for row in rows().values() if row.example for _ in range(1 + len(row.options) // 4)]


def text(word):
    try:
        return word.decode()
    except UnicodeDecodeError:
        return word


def story(random, row):
    """Commands on keys that no other generator uses."""
    first = random.randrange(50) * 100
    names = {key: b"row:%d" % (first + at) for at, key in enumerate(row.keys)}

    def rename(key):
        return names.get(key, key)

    # An example may block without a timeout.
    example = [command for command in row.example if "blocking" not in command.row.flags]
    commands = [[b"DEL", key] for key in names.values()]
    commands += [command.with_keys(rename).words for command in example[:random.randint(1, len(example) + 1)]]
    commands += [row.draw(random, random.choice([None, *sorted(row.options)]), rename) for _ in range(12)]
    return [[text(word) for word in words] for words in commands]


def commands(w):
    """The next command of the current story."""
    if not getattr(w, "story", None):
        w.story = story(w.random, w.one(weighted_rows()))
    return w.story.pop(0)


def changed_in_8_8(command):
    """An approximate trim with references removes nothing in Redis 8.2."""
    return "~" in command and ("DELREF" in command or "ACKED" in command)


def is_portable(command):
    """Whether the peers have its options, and survive its sizes."""
    reserves = command[0].startswith(("TOPK.", "CF.RESERVE", "BF.RESERVE"))
    is_huge = reserves and any(len(word) > 8 for word in command[2:])
    return not EXTENSIONS & {*command} and not is_huge


def is_recordable(command):
    """Whether its effect is the same on another day, and Redis Stack 7.4 has its options."""
    if command[0] in ("TS.INCRBY", "TS.DECRBY") and "TIMESTAMP" not in command:
        return False
    return is_portable(command) and not (command[0].startswith("TS.") and {"*", "min,count,countnan"} & {*command})


def is_same(command, ours, theirs):
    if isinstance(ours, Error) or isinstance(theirs, Error):
        # With several mistakes in one command, either may be reported.
        return isinstance(ours, Error) == isinstance(theirs, Error)
    uses_clock = command[0] in ("TS.INCRBY", "TS.DECRBY") or (command[0] in ("XADD", "TS.ADD") and "*" in command)
    uses_clock |= command[0].endswith("EXPIRE") and ("GT" in command or "LT" in command)
    if command[0] in UNSTABLE or uses_clock or (command[0].startswith("SORT") and "BY" in command):
        return True
    if command[0] == "XINFO":
        return diff_stream.comparable_info(ours) == diff_stream.comparable_info(theirs)
    return near(comparable(command, ours), comparable(command, theirs))


def differences(pair, random, is_explained):
    """Sends stories of each row to both servers. Yields (commands, our reply, theirs) for those that differ."""
    known = pair.known()
    for row in weighted_rows():
        if row.name.upper() not in known:
            continue
        sent = [["FLUSHALL"], *(words for words in story(random, row) if is_portable(words))]
        # Some examples have short TTLs, which may expire on a busy machine.
        if all(found := _first_difference(pair, sent, is_explained) for _ in range(3)):
            yield found


def _first_difference(pair, sent, is_explained):
    for connection in pair.connections:
        connection.send_all(sent)
    replies = [[connection.read() for _ in sent] for connection in pair.connections]
    for at, (command, ours, theirs) in enumerate(zip(sent, *replies)):
        pair.compared += 1
        if not is_same(command, ours, theirs):
            return None if is_explained(pair.peer, command, sent[:at], ours, theirs) else (sent[:at + 1], ours, theirs)
    return None
