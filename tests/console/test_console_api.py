"""The console's interface and its rules of safety: a cluster, a node with a password, a plain Redis."""

import base64
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import harness
from support.console_client import Page
from support.harness import HOST, eventually, free_port

MARKUP = '<img src=x onerror="alert(1)">'


@pytest.fixture(scope="module")
def page(console, shared_cluster):
    return console(shared_cluster.nodes[0])


@pytest.fixture
def writer(page):
    """A session that may change something."""
    other = Page(page.port)
    assert other.post("session", {"readOnly": False})["readOnly"] is False
    return other


def fill(cluster, names):
    """Gives each of these names a value that ends some day."""
    commands = cluster.client().pipeline()
    for name in names:
        commands.set(name, "x", px=10_000_000)
    commands.execute()


def test_a_session_only_reads_until_somebody_allows_more(page, shared_cluster):
    visitor = Page(page.port)
    assert visitor.get("session") == {"user": "default", "readOnly": True, "loginNeeded": False,
                                      "product": "slotward", "version": visitor.get("session")["version"]}
    for words in (["SET", "a", "1"], ["EVAL", "return 1", "0"], ["EVAL_RO", "return 1", "0"],
                  ["CONFIG", "SET", "maxclients", "9"], ["FLUSHALL"], ["NONSENSE"], ["SHUTDOWN"]):
        refused = visitor.post("command", {"arguments": words, "confirm": True}, want=403)
        assert refused["readOnly"] is True, words
    visitor.post("delete-by-pattern", {"pattern": "*", "dryRun": False}, want=403)
    visitor.post("move", {"rebalance": True, "confirm": True}, want=403)
    assert visitor.run("GET", "a") is None
    assert visitor.run("CONFIG", "GET", "maxclients") == {"map": [["maxclients", "10000"]]}
    assert visitor.post("session", {"readOnly": False})["readOnly"] is False
    assert visitor.run("SET", "a", "1") == "OK"
    assert Page(page.port).get("session")["readOnly"] is True, "others go on reading"
    visitor.post("session", {"readOnly": True})
    visitor.post("command", {"arguments": ["SET", "a", "2"]}, want=403)
    visitor.post("logout", {})
    assert visitor.get("session")["readOnly"] is True


def test_only_our_own_page_is_served(page):
    command = {"arguments": ["PING"]}
    port = page.port
    for why, headers, get, post in (
            ("our page", {}, 200, 200),
            ("a name that points here", {"Host": f"evil.example:{port}"}, 421, 421),
            ("another site", {"Sec-Fetch-Site": "cross-site"}, 403, 403),
            ("another port of this host", {"Sec-Fetch-Site": "same-site"}, 403, 403),
            ("nobody says who asks", {"Sec-Fetch-Site": None}, 200, 403),
            ("an old browser", {"Sec-Fetch-Site": None, "Origin": f"http://{HOST}:{port}"}, 200, 200),
            ("and a foreign page in it", {"Sec-Fetch-Site": None, "Origin": "http://evil.example"}, 403, 403),
            ("a form", {"Content-Type": "text/plain"}, 200, 400)):
        assert page.status("GET", "api/session", headers=headers) == get, why
        assert page.status("POST", "api/command", command, headers=headers) == post, why
    status, headers, text = page.ask("GET", "")
    assert status == 200 and b"<html" in text.lower()
    assert "default-src 'none'" in headers["Content-Security-Policy"]
    assert "unsafe" not in headers["Content-Security-Policy"]


def test_bad_input_is_told_and_harms_nothing(page):
    for path, raw, want in (
            ("command", "{", 400), ("command", "[]", 400), ("command", '{"arguments": []}', 400),
            ("command", '{"arguments": [null]}', 400), ("command", '{"arguments": ["GET", {"base64": "!"}]}', 400),
            ("command", '{"arguments": ["MONITOR"]}', 400), ("command", '{"arguments": ["PING"], "node": "x"}', 404),
            ("command", "[" * 100_000, 400), ("keys", '{"cursor": "x"}', 400), ("key", "{}", 400),
            ("key", '{"key": "absent"}', 404), ("move", "{}", 400), ("absent", "{}", 404),
            ("command", '"' + "a" * (5 << 20) + '"', 413)):
        status, _, text = page.ask("POST", f"api/{path}", raw=raw)
        assert status == want and json.loads(text)["error"], (path, raw[:50], status, text[:200])
    assert page.run("PING") == "PONG"


def test_keys_of_all_masters_come_in_pages(page, shared_cluster):
    names = {f"many:{number}" for number in range(700)} | {MARKUP}
    fill(shared_cluster, names)
    found, cursor, pages = [], None, 0
    while cursor or not pages:
        told = page.post("keys", {"cursor": cursor, "count": 100, "sizes": True})
        found += told["keys"]
        cursor, pages = told["cursor"], pages + 1
        assert pages < 100 and len(told["keys"]) < 300
    assert names <= {key["name"] for key in found}
    assert pages > 3 and told["total"] >= len(names)
    one = next(key for key in found if key["name"] == MARKUP)
    assert one["type"] == "string" and 0 < one["ttlMs"] <= 10_000_000 and one["bytes"] > 0
    assert one["slot"] == int(harness.redis_cli("-p", shared_cluster.nodes[0].port, "CLUSTER", "KEYSLOT", MARKUP))
    # A page also ends when its time is up.
    query = {"pattern": "many:1?", "type": "string"}
    told = page.post("keys", query)
    found = told["keys"]
    while told["cursor"]:
        told = page.post("keys", {**query, "cursor": told["cursor"]})
        found += told["keys"]
    assert len(found) == 10
    for node in shared_cluster.nodes:
        node.call("CONFIG", "RESETSTAT")
    names = [key["name"] for key in page.post("keys", {})["keys"]]
    assert not any("cmdstat_type" in node.info("commandstats") for node in shared_cluster.nodes), "a page is a SCAN"
    facts = page.post("key-facts", {"names": [*names, "absent"]})["keys"]
    assert sorted(key["name"] for key in facts if key["type"]) == sorted(names)
    page.post("key-facts", {"names": ["x"] * 1001}, want=400)
    stats = [node.info("commandstats") for node in shared_cluster.nodes]
    assert not any("cmdstat_keys" in told for told in stats), "nothing is asked that stops a node"


def test_a_node_is_chosen_by_its_id(page, writer):
    writer.run("SET", "chosen", "x")
    told = page.post("command", {"arguments": ["GET", "chosen"]})
    nodes = {node["id"]: node for node in page.get("cluster")["nodes"]}
    shard = nodes[told["node"]]["shard"]
    replica = next(node for node in nodes.values() if node["shard"] == shard and node["role"] == "replica")
    eventually(lambda: page.run("GET", "chosen", node=replica["id"]) == "x", "the replica to have it")
    other = next(node for node in nodes.values() if node["shard"] != shard and node["role"] == "master")
    assert page.run("GET", "chosen", node=other["id"])["error"].startswith("MOVED")
    page.post("command", {"arguments": ["PING"], "node": replica["address"]}, want=404)


def test_every_type_is_shown(page, writer):
    big = "y" * 100_000
    for words in (["SET", "t:string", big], ["RPUSH", "t:list", "a", "b"], ["SADD", "t:set", "a"],
                  ["ZADD", "t:zset", "1.5", "a", "2", MARKUP], ["HSET", "t:hash", "f", "v"],
                  ["XADD", "t:stream", "1-1", "f", "v"], ["XGROUP", "CREATE", "t:stream", "g", "0"],
                  ["JSON.SET", "t:json", "$", '{"a":[1,2]}'], ["BF.RESERVE", "t:bloom", "0.01", "100"],
                  ["SET", {"base64": base64.b64encode(b"t:\xff").decode()}, {"base64": "/w=="}]):
        reply = writer.run(*words)
        assert not isinstance(reply, dict) or "error" not in reply, (words[:2], reply)

    def show(name, **how):
        return page.post("key", {"key": name, **how})
    told = show("t:string")
    assert told["length"] == 100_000 and told["ttlMs"] is None and told["bytes"] > 100_000
    assert told["value"] + show("t:string", cursor=told["cursor"])["value"] == big
    assert show("t:list", count=1)["value"] == ["a"]
    assert show("t:list", count=1, cursor=show("t:list", count=1)["cursor"])["value"] == ["b"]
    assert show("t:set")["value"] == ["a"]
    assert show("t:zset")["value"] == [["a", 1.5], [MARKUP, 2]]
    assert show("t:hash")["value"] == [["f", "v", None]]
    stream = show("t:stream")
    assert stream["value"] == [["1-1", [["f", "v"]]]] and len(stream["groups"]) == 1
    assert json.loads(show("t:json")["value"]) == {"a": [1, 2]}
    assert "map" in show("t:bloom")["value"] or isinstance(show("t:bloom")["value"], list)
    assert show({"base64": base64.b64encode(b"t:\xff").decode()})["value"] == {"base64": "/w=="}


def test_a_command_is_described_before_it_runs(page, writer):
    writer.run("MSET", "{e}1", "x", "{e}2", "x")
    told = page.post("explain", {"arguments": ["DEL", "{e}1", "{e}2", "{e}3"]})
    assert told["writes"] and told["keys"] == ["{e}1", "{e}2", "{e}3"]
    assert "3 keys, of which 2 exist" in told["what"]
    assert "several slots" in page.post("explain", {"arguments": ["DEL", "a", "b"]})["what"]
    assert page.post("explain", {"arguments": ["GET", "a"]})["writes"] is False
    told = writer.post("command", {"arguments": ["FLUSHALL"]}, want=409)
    assert "removes all keys" in told["what"]
    assert writer.run("GET", "{e}1") == "x"


def test_a_pattern_is_counted_before_it_is_removed(page, writer, shared_cluster):
    fill(shared_cluster, ["older", *(f"old:{number}" for number in range(300))])
    *_, (_, counted), (name, _) = page.events("POST", "delete-by-pattern", {"pattern": "old:*", "dryRun": True})
    assert name == "end" and (counted["found"], counted["deleted"], counted["done"]) == (300, 0, True)
    *_, (_, removed), _ = writer.events("POST", "delete-by-pattern", {"pattern": "old:*", "dryRun": False})
    assert removed["deleted"] == 300
    assert page.run("GET", "older") == "x" and page.run("GET", "old:7") is None


def test_the_whole_cluster_is_seen(page, shared_cluster):
    told = page.get("cluster")
    assert (told["mode"], told["state"], len(told["nodes"]), len(told["sentinels"])) == ("cluster", "ok", 6, 3)
    assert {node["address"] for node in told["nodes"]} == {node.address for node in shared_cluster.nodes}
    assert all(node["reachable"] and node["memory"] > 0 for node in told["nodes"])
    masters = [node for node in told["nodes"] if node["role"] == "master"]
    assert len(masters) == 3 and all(node["leaseLeftMs"] > 0 for node in masters)
    slots = page.get("slots?by=shard")
    assert len(slots["slots"]) == 16384 and set(slots["slots"]) == {0, 1, 2}
    eventually(lambda: sum(page.get("slots?by=keys")["slots"]) == page.post("keys", {})["total"], "the same count")
    assert page.get("commands")["SET"]["syntax"].startswith("SET key value")
    node = masters[0]["id"]
    assert any(entry["name"] == "maxmemory" for entry in page.get(f"settings?node={node}")["entries"])
    assert any(entry["name"] == "slotward-console" for entry in page.get(f"clients?node={node}")["entries"])
    assert page.get(f"users?node={node}")["entries"][0].startswith("user default")
    for path in ("slowlog", "hot-keys", "history", "memory?prefix=&separator=:"):
        assert page.get(path)
    shared_cluster.client().set("group:1", "x" * 1000)
    groups = {group["prefix"]: group for group in page.get("memory")["groups"]}
    assert groups["group:"]["keys"] == 1 and groups["group:"]["bytes"] > 1000


def test_figures_commands_and_messages_are_streamed(page, writer, shared_cluster):
    (_, sample), = page.events("GET", "live", count=1)
    assert len(sample["nodes"]) == 6
    assert all({"ops", "memory", "commands", "cpu"} <= set(node) for node in sample["nodes"].values())
    node = writer.post("command", {"arguments": ["SET", "seen", "x"]})["node"]
    with ThreadPoolExecutor() as pool:
        stream = pool.submit(page.events, "GET", f"monitor?node={node}&seconds=20&filter=seen", count=1)
        master = shared_cluster.master_of("seen").client()
        eventually(lambda: any("O" in client["flags"] for client in master.client_list()), "the monitor")
        writer.run("SET", "seen", MARKUP)
        (_, event), *_ = stream.result()
    assert event["arguments"] == ["SET", "seen", MARKUP]
    with ThreadPoolExecutor() as pool:
        stream = pool.submit(page.events, "GET", "subscribe?pattern=new*", count=1)
        eventually(lambda: any(one.call("PUBSUB", "NUMPAT") for one in shared_cluster.nodes), "the subscription")
        writer.run("PUBLISH", "news", MARKUP)
        (_, event), = stream.result()
    assert (event["channel"], event["pattern"], event["message"]) == ("news", "new*", MARKUP)
    assert page.events("GET", "monitor?seconds=1&filter=nothing-has-this") == [("end", {})]


def test_slots_move_and_replicas_take_over_when_told(page, writer, shared_cluster):
    shards = page.get("cluster")["shards"]
    first, second = shards[0], shards[1]
    change = {"slots": "0-9", "to": second["id"]}
    told = page.post("move", change)
    assert told["what"].startswith("10 slots") and len(told["steps"]) == 1
    writer.post("move", {**change, "confirm": True})

    def has_arrived():
        told = page.get("slots?by=shard")
        return {told["shards"][index] for index in told["slots"][:10]} == {second["id"]}
    eventually(has_arrived, "the slots to arrive")
    writer.post("move", {"slots": "0-9", "to": first["id"], "confirm": True})
    eventually(lambda: page.get("slots?by=shard")["slots"][0] == 0, "the slots to come back")
    replica = next(node for node in page.get("cluster")["nodes"] if node["role"] == "replica")
    assert "takes over" in page.post("move", {"failover": replica["id"]})["what"]


def test_users_have_their_own_rights(console, start_node):
    node = start_node("--requirepass", "secret", "--http-port", http_port := free_port())
    node.client(password="secret").execute_command(
        "ACL", "SETUSER", "reader", "on", ">pass", "~app:*", "+@read", "+info", "+command", "+ping", "+cluster|nodes")
    page = console(node)
    assert page.get("session") == {"user": None, "readOnly": True, "loginNeeded": True}
    assert page.post("command", {"arguments": ["GET", "app:1"]}, want=401)
    told = page.post("login", {"user": "reader", "password": "pass"})
    assert (told["user"], told["readOnly"], told["loginNeeded"]) == ("reader", True, False)
    assert page.run("GET", "app:1") is None
    assert page.run("GET", "other")["error"].startswith("NOPERM")
    page.post("session", {"readOnly": False})
    assert page.run("SET", "app:1", "x")["error"].startswith("NOPERM")
    stranger = Page(page.port)
    stranger.cookie = page.cookie.split("=")[0] + "=" + "0" * 64
    stranger.post("command", {"arguments": ["GET", "app:1"]}, want=401)
    page.post("logout", {})
    page.post("command", {"arguments": ["GET", "app:1"]}, want=401)

    # The same page and rules are on the node's own port.
    own = Page(http_port)
    assert own.status("GET", "") == 200 and own.get("session")["loginNeeded"]
    own.post("login", {"user": "default", "password": "secret"})
    assert own.run("PING") == "PONG"

    # Who guesses waits, and stands in the log of the node.
    def log_in(password):
        return stranger.status("POST", "api/login", {"user": "default", "password": password})
    answers = [log_in(f"guess{number}") for number in range(5)]
    assert answers == [401, 401, 401, 429, 429]
    assert log_in("secret") == 429, "also if it is right"
    assert node.client(password="secret").execute_command("ACL", "LOG")
    eventually(lambda: stranger.post("login", {"user": "default", "password": "secret"}), "the wait to end")


def test_an_address_logs_in(console, start_node):
    node = start_node("--requirepass", "secret")
    page = console(node, options=("--pass", "secret"))
    entrance = next(line for line in page.process.log.splitlines() if "token=" in line)
    path = entrance.split("/console/")[1]
    assert page.status("GET", path[:-1] + ("0" if path[-1] != "0" else "1")) == 401
    status, headers, _ = page.ask("GET", path, headers={"Sec-Fetch-Site": "none"})
    assert (status, headers["Location"]) == (303, "../")
    assert page.get("session")["user"] == "default"


def test_a_plain_redis_is_shown_too(console, start_redis):
    redis = start_redis()
    page = console(redis)
    told = page.get("session")
    assert (told["product"], told["loginNeeded"]) == ("redis", False)
    told = page.get("cluster")
    assert (told["mode"], told["state"], len(told["nodes"])) == ("single", "ok", 1)
    page.post("command", {"arguments": ["SET", "a", "1"]}, want=403)
    page.post("session", {"readOnly": False})
    assert page.run("SET", "a", "1") == "OK"
    assert [key["name"] for key in page.post("keys", {})["keys"]] == ["a"]
    assert page.post("key", {"key": "a"})["value"] == "1"
    assert page.get("history")["events"] == []
    (_, sample), = page.events("GET", "live", count=1)
    assert len(sample["nodes"]) == 1
    redis.kill()
    begun = time.monotonic()
    assert page.status("GET", "api/session") == 502
    assert time.monotonic() - begun < 20, "nothing hangs"


def test_sentinels_serve_it_and_lead_to_it(console, shared_cluster):
    sentinel = shared_cluster.sentinels[0]
    page = console(sentinel)
    assert page.get("cluster")["mode"] == "cluster"
