"""An edit in the console changes only its target, and never overwrites a concurrent change."""

import concurrent.futures
import dataclasses
import os
import random

import pytest
import redis

from support import seeds
from support.console_client import Page
from support.harness import HOST

SEEDS = range(int(os.environ.get("SEEDS", "1")))
EXPIRES_AT_MS = 4_000_000_000_123
PIECES = ["\r\n", "\n", "\rx", "\t", " ", "é", "😀", "\\", '"', "\u00a0", "\u2028", "<b>", "10.0"]
NUMBERS = ["10.0", "1.10", "-0.0", "1e300", "9007199254740993", "0.30000000000000004", "5e-324"]


@dataclasses.dataclass
class Case:
    """Commands without their key. The edit replaces OLD by NEW, or removes an element."""

    create: list
    read: list
    concurrent: list
    remove_at: int | None = None
    after_removal: list | None = None


def make_cases(rng):
    before, after = ("".join(rng.sample(PIECES, len(PIECES))) for _ in range(2))
    text, binary = f"{before}OLD{after}", b"\xff" + rng.randbytes(8)
    document = '{"z":"OLD","7":"\\u00e9\\/","n":[' + ",".join(rng.sample(NUMBERS, len(NUMBERS))) + "]}"
    get, lrange, zrange = [["GET"]], [["LRANGE", 0, -1]], [["ZRANGE", 0, -1, "WITHSCORES"]]
    elements = [binary, text, binary, "c", binary]
    vector = ["VADD", "VALUES", 2, rng.random(), -1, binary, "SETATTR", document]

    def hash_case(field, value):
        create = [["HSET", binary, binary, field, value], ["HPEXPIREAT", EXPIRES_AT_MS, "FIELDS", 1, field]]
        read = [["HLEN"], ["HMGET", binary, field], ["HPEXPIRETIME", "FIELDS", 2, binary, field]]
        return Case(create, read, ["HSET", field, "other"])

    return {
        "string": Case([["SET", text]], get, ["APPEND", "x"]),
        "string-compact-json": Case([["SET", document]], get, ["PEXPIREAT", 1]),
        "string-spaced-json": Case([["SET", document.replace(",", ", ") + "\r\n"]], get, ["APPEND", " "]),
        "json": Case([["JSON.SET", "$", document]], [["JSON.GET"]], ["JSON.ARRPOP", "$.n"]),
        "hash-value": hash_case(before, text),
        "hash-name": hash_case(text, after),
        "hash-removal": Case([["HSET", binary, text]], [["HGETALL"]], ["HSET", binary, "x"], 0, []),
        "list": Case([["RPUSH", *elements]], lrange, ["LPOP"]),
        "list-removal": Case([["RPUSH", *elements]], lrange, ["LPOP", 2], 2, [["RPUSH", binary, text, "c", binary]]),
        "set-removal": Case([["SADD", binary]], [["SMEMBERS"]], ["SREM", binary], 0, []),
        "zset": Case([["ZADD", "inf", binary, rng.choice(NUMBERS), text]], zrange, ["ZADD", 7, text]),
        "zset-member-ttl": Case([["ZADDEX", "PXAT", EXPIRES_AT_MS, "MEMBERS", 1, 1, text]],
                                [*zrange, ["ZPEXPIRETIME", "MEMBERS", 1, text]], ["ZPERSIST", "MEMBERS", 1, text]),
        "zset-removal": Case([["ZADD", "-inf", binary, 1, "a"]], zrange, ["ZADD", 0, binary], 0, [["ZADD", 1, "a"]]),
        "array": Case([["ARMSET", 0, binary, 2**63 + 1, text]], [["ARMGET", 0, 2**63 + 1], ["ARCOUNT"]],
                      ["ARSET", 2**63 + 1, "x"]),
        "array-removal": Case([["ARSET", 7, binary, binary]], [["ARMGET", 7, 8]], ["ARSET", 7, "x"], 0,
                              [["ARSET", 8, binary]]),
        "vectorset": Case([vector], [["VGETATTR", binary], ["VEMB", binary]], ["VSETATTR", binary, "{}"]),
        "vectorset-removal": Case([vector], [["VGETATTR", binary]], ["VSETATTR", binary, "{}"], 0, []),
        "stream-removal": Case([["XADD", 1, binary, text], ["XADD", 2, "a", "b"]], [["XRANGE", "-", "+"]],
                               ["XDEL", 1], 1, [["XADD", 2, "a", "b"]]),
    }


@pytest.fixture(scope="module")
def api(console, shared_node):
    return console(shared_node)


@pytest.fixture(scope="module")
def tab(chromium):
    with chromium.page() as page:
        yield page


@pytest.fixture
def db(shared_node):
    with redis.Redis(HOST, shared_node.port) as client:
        client.response_callbacks.clear()
        client.flushall()
        yield client.execute_command


def visit(tab, api, view):
    tab.goto("about:blank")
    tab.goto(f"http://{HOST}:{api.port}/console/#{view}")


def confirm(tab, message):
    tab.locator("dialog[open] button.main").click()
    tab.get_by_text(message).wait_for()


def edited(commands):
    return [[word.replace("OLD", "NEW") if isinstance(word, str) else word for word in words] for words in commands]


def open_edit(tab, name, case):
    if case.remove_at is not None:
        tab.get_by_role("button", name="Remove this").nth(case.remove_at).click()
        return
    is_whole = name.startswith(("string", "json"))
    (tab.get_by_role("button", name="Edit") if is_whole else tab.get_by_role("cell", name="OLD")).click()
    tab.locator("textarea").first.wait_for()
    (field,) = (field for field in tab.locator("textarea").all() if "OLD" in field.input_value())
    field.fill(field.input_value().replace("OLD", "NEW"))
    if is_whole:
        tab.get_by_role("button", name="Save").click()


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("has_conflict", [False, True])
@pytest.mark.parametrize("name", make_cases(random.Random(0)))
def test_edit_changes_only_its_target(api, tab, db, name, has_conflict, seed):
    case = make_cases(seeds.generator(f"{name}{seed}"))[name]

    def run(key, commands):
        return [db(command, key, *arguments) for command, *arguments in commands]

    expire = ["PEXPIREAT", EXPIRES_AT_MS]
    run("key", [*case.create, expire])
    visit(tab, api, "keys?key=key")
    open_edit(tab, name, case)
    if has_conflict:
        run("key", [case.concurrent])
        run("expected", [*case.create, expire, case.concurrent])
        confirm(tab, "Nothing was changed.")
    elif case.remove_at is None:
        run("expected", [*edited(case.create), expire])
        confirm(tab, "Saved.")
    else:
        run("expected", [*case.after_removal, expire])
        confirm(tab, "Removed.")
    read = [*case.read, *edited(case.read), ["PEXPIRETIME"]]
    assert run("key", read) == run("expected", read)


def test_existing_names_are_not_overwritten(api, tab, db):
    db("HSET", "a", "f", "1")
    db("SET", "b", "2")
    for button, label, name in [("New key", "Name", "b"), ("Add field", "Field", "f"), ("Copy or", "New name", "b")]:
        visit(tab, api, "keys?key=a")
        tab.get_by_role("button", name=button).click()
        field = tab.get_by_role("dialog").get_by_label(label, exact=True)
        field.fill(name)
        confirm(tab, "already exists")
        assert field.input_value() == name
    assert (db("HGET", "a", "f"), db("GET", "b")) == (b"1", b"2")


def test_a_draft_survives_a_new_ttl_and_gains_no_indentation(api, tab, db):
    db("SET", "key", '{"a":1}')
    visit(tab, api, "keys?key=key")
    tab.get_by_role("button", name="Edit").click()
    editor = tab.get_by_label("Value", exact=True)
    editor.fill(draft := editor.input_value().replace("1", "01"))
    tab.get_by_text("never expires").click()
    tab.get_by_label("Expires in").fill("1000")
    confirm(tab, "TTL updated.")
    tab.get_by_text("never expires").wait_for(state="detached")
    assert editor.input_value() == draft
    tab.get_by_role("button", name="Save").click()
    tab.get_by_text("not valid JSON").wait_for()
    assert db("GET", "key") == b'{"a":1}'


def test_a_failed_deletion_counts_what_it_has_deleted(api, db):
    db("MSET", "other", 1, *(word for number in range(50) for word in (f"app:{number}", 1)))
    db("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+@all")
    session = writable(api, user="app", password="secret")
    *_, (_, progress), (name, _) = session.events("POST", "delete-by-pattern", {"pattern": "*", "dryRun": False})
    assert (name, progress["done"], progress["deleted"]) == ("problem", False, 51 - db("DBSIZE"))


def test_user_gets_exactly_the_rules_shown(api, tab, db):
    def open_user(rules):
        visit(tab, api, "users")
        tab.locator("li.card", has_text="app").get_by_role("button", name="Change").click()
        tab.get_by_label("Rules").fill(rules)

    db("ACL", "SETUSER", "app", "off", ">secret", "~a:*", "+get", "(%R~b:* +@read)")
    db("ACL", "SETUSER", "model", "off", ">secret", "~a:*", "+get")
    open_user("~a:* +get")
    confirm(tab, "User saved.")
    assert db("ACL", "GETUSER", "app") == db("ACL", "GETUSER", "model")

    open_user("~* +get")
    for user in ("app", "model"):
        db("ACL", "SETUSER", user, "-get")
    confirm(tab, "Another client has changed the user")
    visit(tab, api, "users")
    tab.get_by_role("button", name="New user").click()
    tab.get_by_label("Name").fill("app")
    confirm(tab, "already exists")
    assert db("ACL", "GETUSER", "app") == db("ACL", "GETUSER", "model")


def test_user_with_binary_rules_is_not_overwritten(api, tab, db):
    db("ACL", "SETUSER", "odd", b"~\xff*", "+get")
    before = db("ACL", "GETUSER", "odd")
    visit(tab, api, "users")
    tab.locator("li.card", has_text="odd").get_by_role("button", name="Change").click()
    confirm(tab, "not UTF-8")
    assert db("ACL", "GETUSER", "odd") == before


def increment(seen):
    conditions = [{"arguments": ["GET", "n"], "reply": seen}]
    return {"key": "n", "conditions": conditions, "commands": [["SET", "n", str(int(seen) + 1)]]}


def writable(api, **login):
    session = Page(api.port)
    if login:
        session.post("login", login)
    session.post("session", {"readOnly": False})
    return session


def test_racing_edits_lose_no_update(api, db):
    def count_applied(session):
        statuses = [session.status("POST", "api/edit", increment(session.run("GET", "n"))) for _ in range(50)]
        assert set(statuses) <= {200, 409}
        return statuses.count(200)

    db("SET", "n", 0)
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        applied = sum(pool.map(count_applied, [writable(api) for _ in range(4)]))
    assert applied == int(db("GET", "n")) >= 50


def test_edit_is_confined_to_its_key_and_the_session(api, db):
    db("SET", "n", 0)
    Page(api.port).post("edit", increment("0"), want=403)
    session = writable(api)
    for commands in ([], [["FLUSHALL"]], [["DEL", "n", "other"]], [["EXEC"]], [["BLPOP", "n", "0"]], [[]], "x"):
        session.post("edit", increment("0") | {"commands": commands}, want=400)
    session.post("edit", increment("0") | {"conditions": [{"arguments": ["INCR", "n"], "reply": 1}]}, want=400)
    assert db("GET", "n") == b"0"


def test_restricted_users_read_and_learn_the_missing_permission(api, db):
    db("SET", "n", 0)
    db("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read")
    session = writable(api, user="reader", password="secret")
    assert [key["name"] for key in session.post("keys", {})["keys"]] == ["n"]
    assert session.post("key", {"key": "n"})["value"] == "0"
    db("ACL", "SETUSER", "reader", "+@write", "+command", "+watch")
    assert "'multi'" in session.post("edit", increment("0"), want=403)["error"]
    assert db("GET", "n") == b"0"
    db("ACL", "SETUSER", "reader", "+@transaction")
    assert session.post("edit", increment("0")) == {"replies": ["OK"]}
