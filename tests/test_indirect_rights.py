"""No command reads or changes keys outside its user's patterns, whether or not it names them."""

import re

import pytest
import redis
from command_table import DEBUG, Client, rows, split

import harness
from resp import Error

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
# As in Redis, these follow the rights to the command alone (docs/security.md).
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


def test_a_rule_needs_the_right_to_read_its_source(start_node):
    client = Client(start_node())
    lines = ["TS.CREATE their", "TS.CREATE own", "ACL SETUSER app on nopass ~own %W~their +@all", "AUTH app x",
             "TS.CREATERULE their own AGGREGATION last 1"]
    assert client.pipeline([*map(split, lines)])[-1] == Error(b"NOPERM No permissions to access a key")


def test_the_documented_users_work_with_a_cluster_client(cluster):
    for line in re.findall(r"^ACL SETUSER .*", (harness.ROOT / "docs/security.md").read_text(), re.M):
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
