"""The pages for operators, run as they stand.

A block fenced as `sh` is run from top to bottom, on machines in network namespaces; one fenced as `conf` is written to
the file that its first line names. Comments say what a reader has to know as well:

    systemctl enable --now slotward        # on 10.0.0.1 to 10.0.0.6: runs there; without it, on the operator's machine
    redis-cli INFO replication             # wait for master_link_status:up: repeated until it says so
    redis-cli DEBUG DIGEST                 # the same …: it prints what the command before it has printed
    slotward backup … --follow             # runs until Ctrl-C: which comes at the end of the block
    slotward restore … --to-time …         # that second: the last one that a command has printed
    # on 10.0.0.1, then on 10.0.0.2        the first line of a block that is run whole on one machine after the other

A block without comments that starts no server and exports nothing is pasted whole into one shell.
"""

import contextlib
import os
import re
import signal
from typing import NamedTuple

import pytest

from support import netns, s3_server, timing
from support.harness import BINARY, ROOT, eventually
from support.machines import Machines
from support.pages import blocks, commands

pytestmark = [pytest.mark.privileged, pytest.mark.skipif(netns.why_not() is not None, reason=str(netns.why_not()))]

OPERATOR = "10.0.9.9"
PAGES = ["first-steps", "migration", "cluster", "backup", "users", "tls", "monitoring", "regions", "upgrades"]
SERVER = re.compile(r"^(slotward (server|sentinel)|redis-server|redis-sentinel)\b")


def turns(first_line):
    """Where a block is run, one machine after the other."""
    return re.findall(r"\bon (\d+\.\d+\.\d+\.\d+)", first_line) if first_line.startswith("# on ") else [OPERATOR]


def places(comment, here):
    """The addresses behind `on`."""
    found = re.match(r"on (\d+\.\d+\.\d+\.)(\d+)(?: to \d+\.\d+\.\d+\.(\d+))?", comment)
    if not found:
        return [here]
    first, last = int(found[2]), int(found[3] or found[2])
    return [f"{found[1]}{number}" for number in range(first, last + 1)]


def is_pasted(lines):
    """Whether one shell runs the whole block, so that each line meets the directory and variables of those before."""
    return not lines[0].startswith("#") and not any(
        comment or SERVER.match(command) or command.startswith("export ") for command, comment in commands(lines))


class Reader:
    """Who does what the page says."""

    def __init__(self, machines, folder):
        self.machines = machines
        folder.mkdir()
        os.symlink(BINARY, folder / "slotward")
        machines.write_tools(folder)
        self.environment = {"PATH": f"{folder}:{os.environ['PATH']}", "HOME": "/root", "LC_ALL": "C.UTF-8"}
        self.environment |= timing.environment()
        # The tools keep their progress there, and would otherwise resume an earlier test's.
        self.environment["TMPDIR"] = str(folder.parent)
        self.files = {}
        self.written = set()
        self.until_interrupted = []
        self.printed = ""
        self.second = None

    def on(self, address):
        """The machine there, with the files that the page has named so far. Servers may have written to them since."""
        machine = self.machines[address]
        for path, text in self.files.items():
            if (address, path, text) in self.written:
                continue
            self.written.add((address, path, text))
            write = f"mkdir -p $(dirname {path}); cat > {path} <<'END'\n{text}\nEND"
            status, out = machine.run(write, self.environment)
            assert status == 0, out
        return machine

    def read(self, language, lines):
        if language == "conf":
            path = lines[0].removeprefix("# ")
            assert path.startswith("/"), f"no file is named: {lines[0]}"
            self.files[path] = "\n".join(lines[1:])
        elif language == "sh" and is_pasted(lines):
            self.do("\n".join(["set -e -o pipefail", *lines]), "", OPERATOR)
        elif language == "sh":
            for here in turns(lines[0]):
                for command, comment in commands(lines):
                    self.do(command, comment, here)
            while self.until_interrupted:
                process = self.until_interrupted.pop()
                process.send_signal(signal.SIGINT)
                assert process.wait(60) == 0, process.args

    def do(self, command, comment, here):
        exported = re.fullmatch(r"export (\w+)=(\S*)", command)
        if exported:
            self.environment[exported[1]] = exported[2]
        elif comment.startswith("runs until Ctrl-C"):
            self.until_interrupted.append(self.on(here).start(command, self.environment))
        elif SERVER.match(command):
            for address in places(comment, here):
                machine = self.on(address)
                process = machine.start(command.removesuffix("&"), self.environment)
                log = self.machines.folder / f"{address}.log"
                eventually(lambda: process.poll() is not None or machine.listens(process), command)
                assert process.poll() is None, f"{command} ended:\n{log.read_text()[-1500:]}"
        else:
            wanted = re.search(r"wait for (OK \d|\S+?)[:;,]?(\s|$)", comment)
            if comment == "that second":
                command = re.sub(r"(--to-time) \S+", rf"\1 {self.second}", command)
            for address in places(comment, here):
                machine = self.on(address)

                def done():
                    status, out = machine.run(command, self.environment)
                    assert status == 0 and "(error)" not in out and (not wanted or wanted[1] in out), \
                        f"{command}\n{out[-1500:]}"
                    if comment.startswith("the same"):
                        assert out == self.printed, f"{command}\n{out}is not\n{self.printed}"
                    self.printed = out
                    self.second = (re.findall(r"--to-time (\S+)", out) or [self.second])[-1]
                    return True
                # Without `wait for` the page promises that it works at once.
                eventually(done, command) if wanted else done()


def old_server(*settings):
    """A Redis server with a key."""
    return [("conf", ["# /etc/redis/redis.conf", "protected-mode no", "dir /var/lib/redis", *settings]),
            ("sh", ["redis-server /etc/redis/redis.conf  # on 10.0.0.1", "redis-cli -h 10.0.0.1 SET old data"])]


OLD_CLUSTER = [("sh", ["redis-server --protected-mode no --cluster-enabled yes --repl-diskless-sync-delay 0"
                       "  # on 10.0.0.1 to 10.0.0.3",
                       "redis-cli --cluster create 10.0.0.{1,2,3}:6379 --cluster-yes",
                       "redis-cli --cluster check 10.0.0.1:6379  # wait for [OK]",
                       "redis-cli -c -h 10.0.0.1 SET old data  # wait for OK"])]
OLD_GROUP = [("conf", ["# /etc/redis/redis.conf", "protected-mode no", "dir /var/lib/redis"]),
             ("conf", ["# /etc/slotward/slotward.conf", "protected-mode no"]),
             ("conf", ["# /etc/redis/sentinel.conf", "protected-mode no", "port 26379", "dir /var/lib/redis",
                       "sentinel monitor mymaster 10.0.0.1 6379 2"]),
             ("sh", ["redis-server /etc/redis/redis.conf  # on 10.0.0.1",
                     "redis-server /etc/redis/redis.conf --replicaof 10.0.0.1 6379  # on 10.0.0.4",
                     "redis-cli -h 10.0.0.1 SET old data",
                     "redis-server /etc/redis/sentinel.conf --sentinel  # on 10.0.0.11 to 10.0.0.13",
                     "redis-cli -h 10.0.0.11 -p 26379 SENTINEL CKQUORUM mymaster  # wait for OK 3"])]
NEW_CLUSTER = [("sh", [
    "slotward server --port 7000 --cluster-enabled yes --protected-mode no  # on 10.0.1.1 to 10.0.1.2",
    "slotward cluster create --masters 2 10.0.1.{1,2}:7000"])]
# The cluster that cluster.md begins with.
SERVICES = [("conf", ["# /etc/slotward/slotward.conf", "port 7000", "cluster-enabled yes", "protected-mode no",
                      "dir /var/lib/slotward"]),
            ("sh", ["systemctl enable --now slotward  # on 10.0.0.1 to 10.0.0.6",
                    "slotward cluster create 10.0.0.{1,2,3,4,5,6}:7000"])]
# What production.md asks for in prose: a configuration and certificates on each machine.
CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365"
PREPARED = [("conf", ["# /etc/slotward/workload.conf", (ROOT / "deploy/config/queue.conf").read_text()]),
            ("sh", ["true  # on 10.0.0.1 to 10.0.0.6"]),
            ("sh", [f"{CERTIFICATE} -subj /CN=authority -keyout ca.key -out ca.crt",
                    "cp ca.crt /etc/slotward",
                    "for host in 10.0.0.{1..6}; do",
                    f"{CERTIFICATE} -subj /CN=node -addext basicConstraints=critical,CA:FALSE"
                    " -addext subjectAltName=IP:$host -CA ca.crt -CAkey ca.key -keyout node.key -out node.crt",
                    "tar -c ca.crt node.crt node.key | ssh $host tar -x -C /etc/slotward",
                    "done"])]
SCRAPE = "curl -s --cacert /etc/slotward/ca.crt -u prometheus:METRICS_PASSWORD"


class Story(NamedTuple):
    """A page, or those of its sections that are read one after the other."""

    page: str
    # All of them if none is named.
    sections: tuple = ()
    # What its reader has, and what is there in the end.
    before: tuple | list = ()
    after: str = "true"


STORIES = {
    **{page: Story(page) for page in PAGES if page != "migration"},
    "monitoring": Story("monitoring", before=NEW_CLUSTER),
    "regions": Story(
        "regions", before=[("sh", ["true  # on 10.0.1.1 to 10.0.1.4", "true  # on 10.0.2.1 to 10.0.2.3"])]),
    "upgrades": Story("upgrades", before=SERVICES),
    "production": Story(
        "production", before=PREPARED,
        after="redis-cli -c -h 10.0.0.6 -p 7000 --tls --cacert /etc/slotward/ca.crt --user app --pass APP_PASSWORD "
              "SET key value  # wait for OK\n"
              f"{SCRAPE} https://10.0.0.6:9121/metrics  # wait for redis_up\n"
              f"{SCRAPE} https://10.0.0.3:9122/metrics  # wait for slotward_shard_serving"),
    "migration by a dump file": Story(
        "migration", ("Before you begin", "A dump file"), old_server(),
        "redis-cli -h 10.0.0.1 GET old  # wait for data"),
    "migration by an append-only log": Story(
        "migration", ("Before you begin", "An append-only file"), old_server("appendonly yes"),
        "redis-cli -h 10.0.0.1 GET old  # wait for data"),
    "migration by replication": Story(
        "migration", ("Before you begin", "One server without downtime", "Verify the migration"), old_server()),
    "migration with Sentinel": Story("migration", ("A master with replicas and Sentinel",), OLD_GROUP),
    "migration of a cluster": Story("migration", ("A Redis Cluster",), OLD_CLUSTER,
                                    "redis-cli -c -h 10.0.0.1 APPEND old s  # wait for 5"),
    "migration into a cluster": Story(
        "migration", ("One server into a cluster",), old_server() + NEW_CLUSTER,
        "redis-cli -c -h 10.0.1.1 -p 7000 GET old  # wait for data"),
}
# A cutover gives up if it cannot keep to its pause, as on a machine that runs other tests.
CUTOVERS = ("migration of a cluster", "migration into a cluster")


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.real_timing] if name in CUTOVERS else []) for name in STORIES])
def test_the_page_works_as_it_stands(name, tmp_path):
    story = STORIES[name]
    with Machines(tmp_path) as machines, contextlib.ExitStack() as stack:
        reader = Reader(machines, tmp_path / "bin")
        if story.page == "backup":
            # The operator has a bucket.
            with netns.inside(machines[OPERATOR].namespace):
                reader.environment |= stack.enter_context(s3_server.Store("bucket")).environment
        for language, lines in story.before:
            reader.read(language, lines)
        for section, language, lines in blocks(story.page):
            if not story.sections or section in story.sections:
                reader.read(language, lines)
        reader.read("sh", [story.after])


@pytest.mark.parametrize("page", PAGES)
def test_every_command_of_the_page_is_run(page):
    program = re.compile(r"^(slotward|redis-cli|redis-server|openssl) ", re.M)
    stories = [story for story in STORIES.values() if story.page == page]
    for section, language, lines in blocks(page):
        assert language in ("sh", "conf") or not program.search("\n".join(lines)), (section, lines)
        assert language != "sh" or any(not story.sections or section in story.sections for story in stories), section
