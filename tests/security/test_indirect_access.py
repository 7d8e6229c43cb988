"""No command reads or changes keys outside its user's patterns, whether or not it names them."""

import re

import pytest
import redis

from support import harness
from support.command_table import DEBUG, Client, rows, split

# "classified" stands only in what the user must not read.
FIXTURE = [
    "FT.CREATE idx PREFIX 1 their: SCHEMA t TAG x TEXT", "FT.ALIASADD alias idx", "FT.SYNUPDATE idx g classified word",
    "HSET their:1 t classified x classified", "SET their:s1 classified", "TS.ADD their:ts 1 1 LABELS a b c classified",
    "FT.CREATE mine PREFIX 1 own: SCHEMA t TAG", "TS.CREATE their:sum",
]
OWN = ["DEL own:list", "RPUSH own:list 1", "TS.CREATE own:ts", "TS.CREATERULE own:ts their:sum AGGREGATION sum 1"]
VALUES = {"index": "idx", "alias": "alias", "query": "*", "field": "t", "filter": "a=b", "label": "c", "from": "-",
          "to": "+", "pattern": "their:s*", "timestamp": "*", "path": "$"}
LINES = {
    "ft.aggregate": ["FT.AGGREGATE idx * LOAD *"], "ft.alter": ["FT.ALTER alias SCHEMA ADD n TAG"],
    "ft._alterifnx": ["FT._ALTERIFNX idx SCHEMA ADD n TAG"], "ft.aliasupdate": ["FT.ALIASUPDATE alias mine"],
    "ft.aliasadd": ["FT.ALIASADD another idx"], "ft.spellcheck": ["FT.SPELLCHECK idx classifie"],
    "ft.create": ["FT.CREATE spy PREFIX 1 their: SCHEMA t TAG", "FT.CREATE spy SCHEMA t TAG", "FT.SEARCH spy *"],
    "slotward|ask": ["SLOTWARD ASK series 0 0-16383 mget WITHLABELS FILTER a=b",
                     "SLOTWARD ASK drop-documents 0 0-16383 0 idx plain"],
    "ts.add": ["TS.ADD own:ts 5 1", "TS.ADD own:ts 50 1"],
}
# As in Redis, these follow the rights to the command alone (docs/operate/security.md).
WHOLE_DATABASE = {"flushall", "flushdb", "swapdb"}
USERS = {
    "other keys": "~own:* +@all", "the prefix itself": "~own:* ~their: ~ +@all", "other database": "~* +@all db=1",
    "other selector": "~own:* +@all (~* +strlen)", "read only": "~own:* %R~their:* +@all",
}


def state(admin):
    info = admin.check("FT.INFO", "idx")
    values = admin.check("DEBUG", "DIGEST-VALUE", "their:1", "their:s1", "their:ts")
    more = admin.pipeline([["FT.ALIASLIST", "idx"], ["FT.SYNDUMP", "idx"], ["TS.RANGE", "their:sum", "-", "+"]])
    return info[:8], values, more


@pytest.mark.parametrize("rules", USERS)
def test_no_command_reaches_other_keys(start_node, rules):
    node = start_node(*DEBUG)
    admin, user = Client(node), Client(node)
    for line in [*FIXTURE, f"ACL SETUSER app on nopass {USERS[rules]}"]:
        admin.check(*split(line))
    user.pipeline([["AUTH", "app", "x"], ["SELECT", int(rules == "other database")]])
    before = state(admin)
    for row in rows().values():
        if not {"readonly", "write"} & {*row.flags} or row.name in WHOLE_DATABASE | {"migrate"}:
            continue
        forms = [words for key in ("own:list", "own:ts", "their:1") for words in row.variants({**VALUES, "key": key})]
        admin.pipeline([["DEL", "own:ts"], *map(split, OWN)])
        requests = []
        for words in [*map(split, LINES.get(row.name, [])), *forms]:
            requests += [["MULTI"], words, ["EXEC"], ["EVAL", "return redis.pcall(unpack(ARGV))", 0, *words]]
            requests += [] if "blocking" in row.flags else [words]
        replies = user.pipeline(requests)
        assert rules == "read only" or "classified" not in repr(replies), row.name
        assert state(admin) == before, row.name


def test_the_documented_users_work_with_a_cluster_client(small_cluster):
    cluster = small_cluster
    for line in re.findall(r"^ACL SETUSER .*", (harness.ROOT / "docs/operate/security.md").read_text(), re.M):
        Client(cluster.nodes[0]).check(*split(line))
    harness.eventually(lambda: all(node.call("ACL", "GETUSER", "reports") for node in cluster.nodes), "the users")
    app = cluster.client(username="app", password="PASSWORD")
    reports = cluster.client(username="reports", password="PASSWORD")
    app.execute_command("FT.CREATE", "i", "PREFIX", 1, "app:", "SCHEMA", "t", "TAG")
    assert all(app.hset(f"app:{n}", "t", "x") and reports.hget(f"app:{n}", "t") for n in range(20))
    with pytest.raises(redis.exceptions.NoPermissionError):
        reports.delete("app:1")
    app.execute_command("FT.DROPINDEX", "i", "DD")
    assert reports.exists(*(f"app:{n}" for n in range(20))) == 0


@pytest.mark.parametrize("request_", ["FT.DROPINDEX i DD", "FT.SEARCH i *"])
def test_a_waiting_request_does_not_reach_an_index_that_took_the_name(small_cluster, request_):
    cluster = small_cluster
    admin, user, keys = Client(cluster.nodes[0]), Client(cluster.nodes[0]), [f"their:{n}" for n in range(20)]
    client = cluster.client()
    assert all(client.hset(key, "t", "classified") for key in keys)
    admin.check(*split("ACL SETUSER app on nopass ~own:* +@all"))
    user.pipeline([["AUTH", "app", "x"], split("FT.CREATE i PREFIX 1 own: SCHEMA t TEXT")])
    cluster.nodes[1].call("CLIENT", "PAUSE", 2000, "ALL")
    user.send_all([split(request_)])
    harness.eventually(lambda: b"cmd=" + split(request_)[0].lower() in admin.check("CLIENT", "LIST"), "the request")
    admin.pipeline([split("FT.DROPINDEX i"), split("FT.CREATE i PREFIX 1 their: SCHEMA t TEXT")])
    assert "classified" not in repr(user.read()) and client.exists(*keys) == 20
    assert admin.check("FT._LIST") == [b"i"]


def test_names_conditions_and_stale_rules(start_node):
    node = start_node()
    admin, user = Client(node), Client(node)
    for line in ["ACL SETUSER app on nopass ~own:* %W~drop:* +@all", "HSET drop:1 t x", "HSET their:1 t x",
                 "FT.CREATE theirs PREFIX 1 their: SCHEMA t TEXT", "FT.ALIASADD used theirs", "TS.CREATE own:s",
                 "TS.CREATE their:s", "TS.CREATERULE own:s their:s AGGREGATION sum 9", "DEL their:s"]:
        admin.check(*split(line))
    for line in ["AUTH app x", "TS.ADD own:s 1 1", "FT.CREATE i PREFIX 1 own: SCHEMA t TEXT", "FT.ALIASADD next i"]:
        user.check(*split(line))
    for line in ["FT.CREATE used PREFIX 1 own: SCHEMA t TEXT", "FT.ADD i drop:1 1 REPLACE IF to_number(@t) FIELDS a 1"]:
        assert user.call(*split(line)).startswith(b"NOPERM")
    assert len(admin.check("ACL", "LOG")) == 2
    admin.check(*split("FT.CREATE next PREFIX 1 their: SCHEMA t TEXT"))
    assert admin.check("FT.INFO", "next")[1] == b"next"
