"""Random commands on time series, for comparisons with Redis Stack.

Left out is what depends on the clock, and

- what ends that server: a TIMESTAMP without a time, TS.DEL where chunks are not compressed or a rule has seen samples;
- what loses samples there: a late one after TS.ALTER has made chunks smaller;
- what leaves labels in its index that nothing has any more: other commands that replace a series;
- what it answers otherwise if the newest sample is to come first: empty and latest buckets, the first and last value;
- what gives a series two orders of time there, or a time twice: samples that somebody adds to one that a rule fills,
  and a second rule that fills it after the first.
"""

from support.resp import Error, Tagged

# In one slot: a rule between slots is refused in a cluster.
KEYS = [f"{{t}}{number}" for number in range(6)]
# The only one that is not compressed.
PLAIN = KEYS[-1]
STRING = "{t}string"
# Series that fill others; and all to read.
RULES = [("{t}r0", "{t}r0:a"), ("{t}r0", "{t}r0:b"), ("{t}r1", "{t}r1:a")]
ALL_KEYS = [*KEYS, *sorted({key for pair in RULES for key in pair})]
AGGREGATORS = ["avg", "sum", "min", "max", "range", "count", "first", "last", "std.p", "std.s", "var.p", "var.s", "twa"]
VALUES = ["0", "1", "2", "3", "5", "-7", "0.5", "-0.25", "100", "1e3", "1e17", "12345.678", "1e-7"]
LABELS = [("n", "a"), ("n", "b"), ("room", "x"), ("room", "y"), ("z", "1"), ("long name", "a value")]
BAD_NUMBERS = ["x", "", "-1", "1.5", "99999999999999999999"]
REDUCERS = ["sum", "min", "max", "avg", "count", "range", "std.p", "x"]
POLICIES = ["BLOCK", "FIRST", "LAST", "MIN", "MAX", "SUM"]


def _time(w, most=400):
    return w.one(BAD_NUMBERS) if w.chance(0.01) else str(w.random.randrange(most))


def _span(w):
    return sorted([str(w.random.randrange(400)), str(w.random.randrange(400))], key=int)


def _value(w):
    return w.one(["x", "", "inf"]) if w.chance(0.01) else w.one(VALUES)


def _options(w, *options):
    return [word for option in options if w.chance(0.2) for word in option]


def _creation(w, key, sizes=("48", "64", "128", "4096")):
    labels = [word for pair in w.random.sample(LABELS, w.random.randint(1, 3)) for word in pair]
    return [*_options(w, ["RETENTION", w.one(["0", "50", "100", "1000"])],
                      ["CHUNK_SIZE", w.one(sizes)],
                      ["ENCODING", "UNCOMPRESSED" if key == PLAIN else "COMPRESSED"],
                      ["DUPLICATE_POLICY", w.one(POLICIES)],
                      ["IGNORE", w.one(["0", "5", "20"]), w.one(["0", "1", "10"])],
                      [w.one(["RETENTION", "CHUNK_SIZE", "DUPLICATE_POLICY"]), w.one(BAD_NUMBERS)]
                      if w.chance(0.05) else []),
            *(["LABELS", *labels] if w.chance(0.7) else [])]


def _buckets(w, reverse=False):
    if w.chance(0.02):
        return w.one([["x", "10"], ["avg", "0"], ["avg", "x"]])
    aggregators = [name for name in AGGREGATORS if not reverse or name not in ("first", "last")]
    return [w.one(aggregators), str(w.random.randint(1, 60))]


def _range(w, reverse, explicit=False):
    # The first is never later than the last, which ends that server, too.
    first, last = w.one([("-", "+"), ("-", _time(w)), (_time(w), "+")])
    if explicit or w.chance(0.7):
        first, last = _span(w)
    words = [first, last, *_options(w, [] if reverse else ["LATEST"], ["COUNT", w.one(["1", "3", "100"])])]
    if w.chance(0.2):
        words += ["FILTER_BY_TS", *[str(w.random.randrange(400)) for _ in range(w.random.randint(1, 20))]]
    if w.chance(0.2):
        words += ["FILTER_BY_VALUE", w.one(["-10", "0", "-inf"]), w.one(["2", "100", "inf"])]
    if w.chance(0.6):
        words += [*(["ALIGN", w.one(["start", "end", "-", "+", "7", "0"])] if w.chance(0.3) else []),
                  "AGGREGATION", *_buckets(w, reverse),
                  *w.one([[], [], ["EMPTY"], ["BUCKETTIMESTAMP", w.one(["-", "~", "+", "mid", "end", "start"])],
                          ["BUCKETTIMESTAMP", w.one(["~", "end"]), "EMPTY"], ["EMPTY", "BUCKETTIMESTAMP", "+"]])]
    # Empty buckets between samples that a filter leaves out end that server, too.
    is_left_out = reverse or "FILTER_BY_TS" in words or "FILTER_BY_VALUE" in words
    return [word for word in words if not is_left_out or word != "EMPTY"]


def _filter(w):
    name, value = w.one(LABELS)
    other, unwanted = w.one(LABELS)
    matchers = [w.one([f"{name}={value}", f"{name}={value}", "n=(a,b)", "room=(x,y)"]),
                *_options(w, [f"{other}!={unwanted}"], [f"{other}="], [f"{other}!="], [f"{other}!=({unwanted},q)"])]
    return ["FILTER", *matchers] if w.chance(0.98) else w.one([["FILTER", "n!=a"], ["FILTER", "x"], ["FILTER"]])


def _shown(w):
    return w.one([[], [], ["WITHLABELS"], ["SELECTED_LABELS", "n", "z"]])


def write(w):
    """Samples, mostly one after the other."""
    key = w.one(KEYS)
    step = str(w.random.randrange(400))
    return w.one([
        lambda: ["TS.CREATE", key, *_creation(w, key)],
        lambda: ["TS.ADD", key, _time(w), _value(w), *(_creation(w, key) if w.chance(0.1) else [])],
        lambda: ["TS.ADD", key, _time(w), _value(w), "ON_DUPLICATE", w.one(POLICIES)],
        lambda: ["TS.ADD", key, step, w.one(VALUES)],
        lambda: ["TS.MADD", *[word for _ in range(w.random.randint(1, 6))
                              for word in (w.one(KEYS), _time(w), _value(w))]],
        lambda: [w.one(["TS.INCRBY", "TS.DECRBY"]), key, w.one(VALUES), "TIMESTAMP", step],
        lambda: ["TS.ALTER", key, *_creation(w, key, sizes=["4096"])],
        lambda: ["TS.DEL", w.one(KEYS[:-1]), *_span(w)],
        lambda: ["TS.GET", key, *_options(w, ["LATEST"])],
        lambda: ["TS.INFO", key, *_options(w, ["DEBUG"])],
        lambda: ["TS.RANGE", key, "-", "+"],
    ])()


def rules(w):
    """Series that fill others, and what happens to either."""
    source, dest = w.one(RULES)
    return w.one([
        lambda: ["TS.CREATERULE", source, dest, "AGGREGATION", *_buckets(w), *_options(w, [w.one(["0", "3", "17"])])],
        lambda: ["TS.DELETERULE", dest, source] if w.chance(0.3) else ["TS.GET", dest, "LATEST"],
        lambda: ["TS.ADD", source, _time(w), _value(w)],
        lambda: ["TS.ADD", source, _time(w), _value(w), "ON_DUPLICATE", "LAST"],
        lambda: ["TS.MADD", *[word for _ in range(5) for word in (source, _time(w), _value(w))]],
        lambda: ["TS.CREATE", source, *_creation(w, source)],
        lambda: ["TS.CREATE", dest, *_creation(w, dest)],
        lambda: ["TS.RANGE", dest, "-", "+", *_options(w, ["LATEST"])],
        lambda: ["TS.INFO", w.one([source, dest])],
        lambda: ["TS.CREATERULE", dest, source, "AGGREGATION", "avg", "5"] if w.chance(0.2) else ["TS.GET", dest],
        lambda: ["RENAMENX", w.one([source, dest]), w.one(["{t}r2", source, dest])]
        if w.chance(0.1) else ["EXISTS", source],
        lambda: ["COPY", source, w.one(KEYS)] if w.chance(0.1) else ["TYPE", source],
        lambda: ["DEL", *ALL_KEYS[len(KEYS):]] if w.chance(0.1) else ["OBJECT", "ENCODING", dest],
    ])()


def read(w):
    """Ranges of one series, and questions about many."""
    key = w.one(KEYS) if w.chance(0.98) else STRING
    reverse = w.chance(0.5)
    one, many = ("TS.REVRANGE", "TS.MREVRANGE") if reverse else ("TS.RANGE", "TS.MRANGE")
    return w.one([
        lambda: [one, w.one(ALL_KEYS), *_range(w, reverse)],
        lambda: [one, key, *_range(w, reverse, explicit=True)],
        lambda: ["TS.ADD", key, _time(w), _value(w), *(_creation(w, key) if w.chance(0.3) else [])],
        lambda: ["TS.ADD", key, _time(w), _value(w)],
        lambda: ["TS.CREATE", key, *_creation(w, key)],
        lambda: ["TS.MGET", *_options(w, ["LATEST"]), *_shown(w), *_filter(w)],
        lambda: ["TS.QUERYINDEX", *_filter(w)[1:]] if w.chance(0.9) else ["TS.QUERYINDEX"],
        lambda: [many, *_range(w, reverse, explicit=True), *_shown(w), *_filter(w)],
        lambda: [many, *_range(w, reverse, explicit=True), *_shown(w), *_filter(w),
                 "GROUPBY", w.one(["n", "room", "q"]), "REDUCE", w.one(REDUCERS)],
        lambda: ["SET", STRING, "x"] if w.chance(0.05) else ["TYPE", key],
        lambda: ["DEL", key] if w.chance(0.3) else ["EXISTS", key],
    ])()


COMMANDS = {"series-write": write, "series-rules": rules, "series-read": read}


def comparable(command, reply):
    """The reply without what may differ: how much memory a series takes. Redis 7 does not name the usual policy."""
    if command[0] == "TS.INFO" and not isinstance(reply, Error):
        flat = [word for pair in reply[1] for word in pair] if isinstance(reply, Tagged) else reply
        facts = {bytes(name): value for name, value in zip(flat[::2], flat[1::2]) if bytes(name) != b"memoryUsage"}
        policy = facts[b"duplicatePolicy"]
        facts[b"duplicatePolicy"] = bytes(policy) if isinstance(policy, bytes) else b"block"
        return list(facts.items())
    return reply


QUESTIONS = [["TS.RANGE", "-", "+"], ["TS.REVRANGE", "-", "+", "AGGREGATION", "avg", "30"], ["TS.GET"], ["TS.INFO"]]


def _values(reply):
    """The reply with numbers in the place of doubles, which the two print with other digits."""
    if isinstance(reply, (list, tuple)):
        return float(reply[1]) if reply[:1] == (",",) else [_values(item) for item in reply]
    return reply


def exchange(connections):
    """Carries every series over to the other server by DUMP and RESTORE, and asks both. A difference, or None."""
    for source, target in [(0, 1), (1, 0)]:
        for key in ALL_KEYS:
            if connections[0].call("TYPE", key) != b"TSDB-TYPE":
                continue
            payload = connections[source].call("DUMP", key)
            # What ties it to others stays behind: it is compared with a copy.
            connections[source].call("COPY", key, "{t}copied", "REPLACE")
            restored = connections[target].call("RESTORE", "{t}carried", "0", payload, "REPLACE")
            if isinstance(restored, Error):
                return ["RESTORE", key, payload], source, restored
            for name, *words in QUESTIONS:
                asked = [comparable([name], connections[at].call(name, place, *words))
                         for at, place in ((source, "{t}copied"), (target, "{t}carried"))]
                if _values(asked[0]) != _values(asked[1]):
                    return [name, key], *asked
            for connection in connections:
                connection.call("DEL", "{t}copied", "{t}carried")
    return None
