"""Everyday tasks in the console, on a cluster: files, every type, databases, search and permissions."""

import json
import random

import pytest
import redis

from support import harness
from support.browser import assert_accessible
from support.harness import HOST

LATER = 4_000_000_000_123


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tasks")
    nodes = [harness.node(folder, "--cluster-enabled", "yes", "--cluster-databases", "2").start() for _ in range(2)]
    harness.join(nodes)
    yield nodes
    for node in nodes:
        node.kill()
    harness.assert_no_panic(nodes)


@pytest.fixture
def db(nodes):
    with redis.RedisCluster(HOST, nodes[0].port) as client:
        harness.eventually(client.flushall, "writes")
        yield client


@pytest.fixture(scope="module")
def url(console, nodes):
    return f"http://{HOST}:{console(nodes[0]).port}/console/"


@pytest.fixture
def page(chromium):
    with chromium.page() as page:
        yield page


def click(page, name):
    page.get_by_role("button", name=name, exact=True).last.click()


def confirm(page, message):
    page.locator("dialog[open] button.main").click()
    page.get_by_text(message).last.wait_for()


def choose_file(page, button, data):
    with page.expect_file_chooser() as chooser:
        click(page, button)
    chooser.value.set_files({"name": "data", "mimeType": "text/plain", "buffer": data})


def test_export_imports_into_another_database(page, url, db, nodes):
    db.mset_nonatomic({f"k{n}": b"\xff" * 30_000 for n in range(40)} | {"other": 1})
    page.goto(url + "#keys?pattern=k*")
    click(page, "Export")
    with page.expect_download() as download:
        confirm(page, "Exported 40 keys.")
    click(page, "Close")
    exported = download.value.path().read_bytes()
    page.get_by_label("Database").select_option("1")
    page.get_by_text("No matching keys").wait_for()
    choose_file(page, "Import", exported + b"{")
    page.get_by_text("Nothing was imported: line 43").wait_for()
    assert_accessible(page, "import")
    click(page, "Cancel")
    choose_file(page, "Import", b"".join(exported.splitlines(keepends=True)[:-1]))
    page.get_by_text("Nothing was imported: the file lacks the last line").wait_for()
    click(page, "Cancel")
    choose_file(page, "Import", exported)
    confirm(page, "Imported 40 keys.")
    copied = harness.run_binary("export", "--db", 1, "--cluster", nodes[0].address)[1]
    assert sorted(copied.splitlines()) == sorted(exported.decode().splitlines())


@pytest.mark.parametrize("kind", ["string", "json"])
def test_large_value_is_uploaded_and_downloaded(page, url, db, kind):
    data = random.Random(1).randbytes(5 << 20) if kind == "string" else json.dumps("x" * (2 << 20)).encode()
    write = ["SET", "v"] if kind == "string" else ["JSON.SET", "v", "$"]
    db.execute_command(*write, 1)
    page.goto(url + "#keys?key=v")
    choose_file(page, "Upload a value", b"3")
    db.execute_command(*write, 2)
    db.pexpireat("v", LATER)
    confirm(page, "Another client has changed the value")
    page.reload()
    choose_file(page, "Upload a value", data)
    confirm(page, "Value uploaded.")
    with page.expect_download() as download:
        click(page, "Download the value")
    assert download.value.path().read_bytes() == data and db.pexpiretime("v") == LATER


def test_rename_across_slots_keeps_ttls_and_overwrites_nothing(page, url, db):
    db.hset("a", "f", b"\xff")
    db.hpexpireat("a", LATER - 1, "f")
    db.pexpireat("a", LATER)
    db.set("c", "taken")
    page.goto(url + "#keys?key=a")
    click(page, "Copy or rename the key")
    page.get_by_label("Operation").select_option(label="Rename")
    for name, message in [("c", "already exists"), ("b", "Key saved")]:
        page.get_by_label("New name").fill(name)
        confirm(page, message)
    assert (db.exists("a"), db.get("c"), db.hget("b", "f")) == (0, b"taken", b"\xff")
    assert [db.pexpiretime("b"), *db.hpexpiretime("b", "f")] == [LATER, LATER - 1]


def test_rename_keeps_the_original_if_the_copy_is_evicted(console, db, nodes):
    api, target = console(nodes[0]), nodes[1]
    api.post("session", {"readOnly": False})
    db.setrange("b", 4_000_000, "x")
    limit = target.info("memory")["used_memory"] + 2_000_000
    target.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", max(limit, 4_100_000))
    try:
        assert "evicted" in api.post("copy", {"key": "b", "to": "a", "rename": True}, want=409)["error"]
    finally:
        target.call("CONFIG", "SET", "maxmemory", 0)
    assert db.exists("b")


def test_migrated_key_is_editable_while_its_slot_moves(console, start_node):
    source, target = (start_node("--cluster-enabled", "yes") for _ in range(2))
    harness.join([source, target])
    harness.eventually(lambda: source.call("SET", "b", "old"), "writes")
    target.call("CLUSTER", "SETSLOT", 3300, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", 3300, "MIGRATING", target.call("CLUSTER", "MYID"))
    source.call("MIGRATE", HOST, target.port, "b", 0, 30000)
    api = console(source)
    api.post("session", {"readOnly": False})
    edit = {"key": "b", "conditions": [{"arguments": ["GET", "b"], "reply": "old"}], "commands": [["SET", "b", "new"]]}
    api.post("edit", edit)
    assert api.post("edit", edit, want=409)["actual"] == "new"
    assert "MOVED" in harness.redis_cli("-p", target.port, input="ASKING\nWATCH b\nGET b\n")


def test_element_found_by_search_is_edited_at_its_index(page, url, db):
    db.rpush("jobs", *(f"job-{n}" for n in range(3000)))
    page.goto(url + "#keys?key=jobs")
    page.get_by_label("Search in this key").fill("JOB-2000")
    page.keyboard.press("Enter")
    page.get_by_text("1 match in 3,000 of 3,000").wait_for()
    page.get_by_role("cell", name="job-2000").click()
    page.get_by_role("textbox", name="Element").fill("done")
    confirm(page, "Saved.")
    assert db.lrange("jobs", 1999, 2001) == [b"job-1999", b"done", b"job-2001"]


def test_index_is_created_sorted_paged_and_aggregated(page, url, db):
    for n in range(60):
        db.hset(f"doc:{n}", mapping={"n": n, "parity": n % 2})
    page.goto(url + "#search")
    click(page, "New index")
    page.get_by_label("Name").fill("docs")
    page.get_by_label("Fields").fill("n NUMERIC SORTABLE\nparity TAG")
    confirm(page, "Index created.")
    page.get_by_role("cell", name="SORTABLE").wait_for()
    click(page, "Documents")
    page.get_by_label("Sort by").select_option("n")
    page.get_by_label("Order").select_option("DESC")
    page.get_by_role("link", name="doc:59").wait_for()
    click(page, "Next")
    page.get_by_text("60 of 60 documents").wait_for()
    assert page.locator("td a").all_inner_texts() == [f"doc:{n}" for n in range(9, -1, -1)]
    click(page, "Aggregate")
    page.get_by_role("row", name="1 30", exact=True).wait_for()
    click(page, "Explain")
    page.get_by_text("WILDCARD").wait_for()


def test_reader_sees_every_type_and_learns_missing_permissions(page, console, db, nodes):
    for line in ["XADD a 1 f old", "XADD a 2 f new", "XGROUP CREATE a g 0", "XREADGROUP GROUP g worker STREAMS a >",
                 "TS.ADD b 1000 -3", "TS.ADD b 2000 10", "VADD c VALUES 2 1 0 east", "TOPK.RESERVE d 2",
                 "TOPK.ADD d hot", "SETRANGE large 99999 x", "ACL SETUSER reader on >secret ~* +@read"]:
        harness.redis_cli("-c", "-p", nodes[0].port, *line.split())
    harness.eventually(lambda: all("reader" in node.call("ACL", "USERS") for node in nodes), "the user")
    # A new console has no command table from other users.
    url = f"http://{HOST}:{console(nodes[0]).port}/console/"
    page.request.post(url + "api/login", data={"user": "reader", "password": "secret"},
                      headers={"Sec-Fetch-Site": "same-origin"})
    page.goto(url + "#keys?key=a")
    page.get_by_text("5 keys in total").wait_for()
    assert page.locator(".pair").first.inner_text() == "f new"
    click(page, "2 pending")
    page.get_by_role("row", name="2-0 worker").wait_for()
    assert_accessible(page, "pending entries")
    click(page, "Close")
    page.goto(url + "#keys?key=b")
    page.get_by_label("Aggregation").select_option("sum")
    page.get_by_label("Bucket").select_option("60000")
    page.get_by_role("cell", name="7", exact=True).wait_for()
    page.goto(url + "#keys?key=c")
    click(page, "Vector")
    page.get_by_text("1, 0", exact=True).wait_for()
    page.goto(url + "#largest")
    page.get_by_text("Measured all 5 keys").wait_for()
    assert page.locator("td a").first.inner_text() == "large"
    for view, text in [("keys?key=d", "hot"), ("topology", "+info"), ("live", "+info"), ("slow", "+slowlog|get"),
                       ("latency", "+latency|histogram"), ("users", "+acl|list"), ("clients", "+client|list")]:
        page.goto(f"{url}#{view}")
        page.locator("main").get_by_text(text).first.wait_for()
