"""The console in a browser, on a real cluster: what a newcomer does, names with markup, dark and narrow screens."""

import dataclasses
import json
import math
import os
import re
import signal
import urllib.request

import pytest
import redis

from support.browser import assert_accessible
from support.harness import BINARY, HOST, ROOT, Process, eventually, free_port, free_ports, redis_cli, run_binary

MARKUP = "<img src=x onerror=alert(1)>"
DATA_VIEWS = ["keys?key=temperature", "keys?key=orders", "keys?key=seats", "keys?key=products", "keys?key=popular",
              "search?sort=visits", "search?mode=aggregate", "search?mode=explain&query=ann|bob", "search?mode=schema",
              "largest", "latency"]
VIEWS = ["topology", "live", "timeline", "slots", "keys", "keys?key=user:1", "keys?key=motd", "search", "commands",
         "messages", "memory", "hot", "slow", "profiler", "clients", "users", "settings", "node", "regions",
         *DATA_VIEWS]
# Colours and widths are the same everywhere: these views have all that is made of them.
SOME = ["topology", "live", "timeline", "slots", "keys?key=user:1", "commands", "users"]
SOME += DATA_VIEWS if "SCREENSHOTS" in os.environ else ["keys?key=temperature", "search?mode=schema"]
# Those of docs/operate/console.md.
PICTURES = {"topology": "topology", "keys": "keys?pattern=user&key=user:1", "timeline": "timeline"}


class Console:
    """The console at this address."""

    def __init__(self, url):
        self.url = url
        eventually(lambda: self.ask("cluster")["state"] == "ok", "the console to see the cluster")

    def ask(self, path):
        with urllib.request.urlopen(f"{self.url}api/{path}", timeout=10) as answer:
            return json.load(answer)


@dataclasses.dataclass
class Cluster:
    """What `make up` starts: the ports of its nodes, and the console whose address it prints."""

    ports: list[int]
    console_url: str


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    ports, sentinel_port = free_ports(6), free_ports(3)[0]
    layout = ["--dir", tmp_path_factory.mktemp("console"), "--port", ports[0], "--sentinel-port", sentinel_port]
    try:
        status, out, err = run_binary("cluster", "up", *layout)
        assert status == 0, out + err
        cluster = Cluster(ports, re.search(r"Console: +(http://\S+)", out)[1])
        fill(cluster)
        yield cluster
    finally:
        run_binary("cluster", "down", *layout)


@pytest.fixture(scope="module")
def console(cluster, tmp_path_factory):
    if "PAGE" not in os.environ:
        yield Console(cluster.console_url)
        return
    # PAGE=crates/access/console/page: who writes the page need not build.
    port = free_port()
    command = [BINARY, "console", "--cluster", f"{HOST}:{cluster.ports[0]}", "--listen", f"{HOST}:{port}",
               "--page", ROOT / os.environ["PAGE"]]
    process = Process(command, port, tmp_path_factory.mktemp("page")).start(wait=False)
    try:
        yield Console(f"http://{HOST}:{port}/console/")
    finally:
        process.kill()


def run(cluster, *words):
    """A command where its key is."""
    return redis_cli("-c", "-p", cluster.ports[0], *words).strip()


def show(page, console, view):
    """Opens a view and waits until it has its data."""
    page.goto(f"{console.url}#{view}")
    page.locator(f"main.view-{view.partition('?')[0]}").wait_for()
    page.evaluate("new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))")
    page.locator(".loading").first.wait_for(state="detached")


def fill(cluster):
    """Somebody's shop."""
    people = ["Ann Archer", "Bob Baker", "Cleo Carter", "Dora Dean", "Emil Ebert", "Fay Fisher"]
    client = redis.RedisCluster(HOST, cluster.ports[0], decode_responses=True)
    for at, name in enumerate(people, 1):
        mail = f"{name.split()[0].lower()}@example.com"
        client.hset(f"user:{at}", mapping={"name": name, "email": mail, "plan": "pro", "visits": at * 17})
        client.rpush(f"cart:{at}:items", "lamp", "desk", "chair")
        client.set(f"session:{at * 7919:x}", f"user:{at}", ex=86_400)
        client.zadd("bestsellers", {name: at * 12.5})
        client.xadd("orders", {"user": at, "total": at * 99})
    client.xgroup_create("orders", "mailers", "0")
    client.set("motd", '{"text":"Welcome","until":null}')
    client.set(MARKUP, "<script>alert(2)</script>")
    client.xreadgroup("mailers", "worker-1", {"orders": ">"}, count=2)
    client.close()
    run(cluster, "TS.CREATE", "temperature")
    samples = [("temperature", 1_750_000_000_000 + n * 600_000, round(9 * math.sin(n / 23), 1)) for n in range(400)]
    run(cluster, "TS.MADD", *(word for sample in samples for word in sample))
    for line in ["ARMSET seats 4 Ann 90 Bob", 'VADD products VALUES 2 1 2 lamp SETATTR {"price":30}',
                 "VADD products VALUES 2 2 1 desk", "TOPK.RESERVE popular 3", "TOPK.ADD popular lamp desk lamp",
                 "FT.CREATE users PREFIX 1 user: SCHEMA name TEXT plan TAG visits NUMERIC SORTABLE"]:
        run(cluster, *line.split())


def test_a_newcomer_sees_the_cluster_and_changes_a_key(console, cluster, chromium):
    with chromium.page() as page:
        page.goto(console.url)
        for shard in ["Shard 1", "Shard 2", "Shard 3"]:
            page.get_by_text(shard, exact=True).wait_for()
        for port in cluster.ports:
            page.get_by_role("link", name=f"{HOST}:{port}").wait_for()
        page.get_by_role("link", name="Keys", exact=True).click()
        search = page.get_by_role("searchbox")
        search.fill("user")
        search.press("Enter")
        page.get_by_role("treeitem", name="user:2").get_by_text("hash").click()
        page.get_by_role("cell", name="Bob Baker").click()
        page.get_by_role("textbox", name="Value").fill("Bob Baxter")
        # It says what it will do, and that nothing was allowed so far.
        page.get_by_text('HSET user:2 name "Bob Baxter"').wait_for()
        page.get_by_text("This session is read-only.").wait_for()
        assert run(cluster, "HGET", "user:2", "name") == "Bob Baker"
        page.get_by_role("button", name="Save").click()
        page.get_by_role("cell", name="Bob Baxter").wait_for()
        assert run(cluster, "HGET", "user:2", "name") == "Bob Baxter"
        # The address has all of it: somebody else sees the same.
        address = page.url
    with chromium.page() as page:
        page.goto(address)
        page.get_by_role("cell", name="Bob Baxter").wait_for()


def test_markup_in_names_and_values_is_text(console, chromium):
    with chromium.page() as page:
        page.goto(console.url + "#keys")
        page.get_by_role("treeitem", name=MARKUP).click()
        page.get_by_role("heading", name=MARKUP).wait_for()
        page.get_by_text("<script>alert(2)</script>", exact=True).wait_for()
        page.goto(console.url + "#commands")
        page.get_by_label("Command", exact=True).fill(f"GET '{MARKUP}'")
        page.get_by_role("button", name="Run").click()
        page.get_by_role("log").get_by_text('"<script>alert(2)</script>"').wait_for()
        assert page.locator("img[src=x]").count() == 0


@pytest.mark.parametrize(("look", "views"), [({}, VIEWS), ({"scheme": "dark"}, SOME), ({"width": 390}, SOME)],
                         ids=["light", "dark", "narrow"])
def test_every_view_is_accessible(console, chromium, look, views):
    with chromium.page(**look) as page:
        for view in views:
            show(page, console, view)
            assert_accessible(page, view)
            assert not page.get_by_role("alert").all_inner_texts(), view
            if folder := os.environ.get("SCREENSHOTS"):
                page.screenshot(path=f"{folder}/{'-'.join(map(str, look.values())) or 'light'}-{view}.png")
            sideways = page.evaluate("document.documentElement.scrollWidth - innerWidth")
            assert sideways <= 0, f"{view} is {sideways} points wider than the screen"


def test_the_nodes_stay_on_their_card_at_every_width(console, chromium):
    with chromium.page() as page:
        show(page, console, "topology")
        for width in (761, 900, 1100, 1280):
            page.set_viewport_size({"width": width, "height": 800})
            beyond = page.locator("table.nodes").evaluate("it => it.offsetWidth - it.parentElement.clientWidth")
            assert beyond <= 1, f"on a screen of {width} points, {beyond} are beside the card"


def test_charts_start_with_the_nodes_history(console, chromium):
    eventually(lambda: len(console.ask("metrics-history")["samples"]) > 1, "two samples")
    with chromium.page() as page:
        page.route("**/api/live", lambda route: route.abort())
        show(page, console, "live")
        page.get_by_role("figure", name="p99 latency").wait_for()


def test_slots_move_by_the_map(console, chromium):
    # By name, as the page has them: the console's order changes with the slots.
    third = sorted(shard["id"] for shard in console.ask("cluster")["shards"])[2]
    with chromium.page() as page:
        page.goto(console.url + "#slots")
        page.get_by_label("Slots", exact=True).fill("0-9")
        page.get_by_role("combobox", name="To").select_option(label="Shard 3")
        page.get_by_role("button", name="Move …").click()
        page.get_by_role("button", name="Start move").click()
        page.get_by_text("Slot move started.").wait_for()

    def moved():
        shard = next(shard for shard in console.ask("cluster")["shards"] if shard["id"] == third)
        return [0, 9] in shard["slots"]
    eventually(moved, "the slots to have another owner")


def test_a_master_dies_and_its_replacement_is_on_the_timeline(console, cluster, chromium):
    seen = console.ask("cluster")
    # Not the node that serves the page.
    master = next(node for node in seen["nodes"]
                  if node["role"] == "master" and node["address"] != f"{HOST}:{cluster.ports[0]}")
    replica = next(node for node in seen["nodes"] if node["shard"] == master["shard"] and node["role"] == "replica")
    with chromium.page() as page:
        page.goto(console.url)
        page.get_by_role("link", name=master["address"]).wait_for()
        os.kill(redis.Redis.from_url(f"redis://{master['address']}").info("server")["process_id"], signal.SIGKILL)
        page.get_by_text(f"{master['address']} is unreachable.").wait_for()
        page.get_by_role("link", name="Timeline").click()
        page.get_by_role("heading", name=f"{replica['address']} took over").wait_for()
        page.get_by_text("Lost", exact=True).first.wait_for()
        page.set_viewport_size({"width": 360, "height": 800})
        assert page.locator("main").evaluate("it => it.scrollWidth <= it.clientWidth")
        # In one call, because a refresh replaces the elements.
        widths = page.locator(".single > span").evaluate_all("all => all.map(it => it.getBoundingClientRect().width)")
        assert min(widths) > 250


def test_pictures_for_the_manual(console, chromium, tmp_path):
    """They are of this cluster after its failover. `UPDATE=1` puts them into docs/."""
    folder = ROOT / "docs/images" if "UPDATE" in os.environ else tmp_path
    with chromium.page(width=1120, height=640) as page:
        for name, view in PICTURES.items():
            show(page, console, view)
            picture = folder / f"console-{name}.png"
            page.screenshot(path=picture)
            assert picture.stat().st_size < 150_000, f"{picture}: too large for a repository"
