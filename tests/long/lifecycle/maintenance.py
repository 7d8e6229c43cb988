"""Procedures that keep the members."""

import contextlib
import re
import shutil
import time

from .access import tls_context
from .faults import Fault, require
from .membership import only_if
from .report import Report

LOADING_S = 4
RECOVER = "slotward cluster recover"


def rotate_password(site):
    access, release = site.access, site.tools.release
    user = site.random.choice(list(access.passwords))
    # Groups with different passwords would need a `cluster-secret`, and the sentinels' user is common to all.
    only_if(user == "app" or len(site.groups) == 1)
    old, new = access.passwords[user], f"{user}-secret-{site.random.getrandbits(32)}-"
    for group in site.groups:
        site.tools.run("cluster", "password", user, "--new-pass", new, *release.password_options(user), group=group)
    access.set_password(user, new)
    # The files that the command has not written.
    for member in site.members:
        member.file.write_text(member.file.read_text().replace(old, new))
    release.after_new_password(user)
    # The old password cannot be revoked while a node that is down would still accept it.
    site.start(*(member for member in site.members if not member.is_running))
    site.settle()
    for group in site.groups:
        site.tools.run("cluster", "password", user, "--new-pass", new, "--end-old", group=group)


def rotate_certificates(site):
    """To another authority: trust both, switch, and trust only the new one."""
    access = site.access
    old, new = access.authorities[-1], access.new_authority()

    def wait_for(what, context):
        for member in site.running():
            require("reloads-certificates", f"{member} to {what}", lambda: member.call("PING", context=context))

    access.install(trusted=[old, new], issuer=old)
    wait_for("trust the new authority", tls_context(access.trusted, new.identity))
    access.install(trusted=[old, new], issuer=new)
    wait_for("show the new certificate", tls_context(new.trusted, new.identity))
    access.install(trusted=[new], issuer=new)


def change_setting(site):
    value = str(site.random.randrange(200, 999))
    for group in site.groups:
        site.tools.run("cluster", "config", f"slowlog-max-len={value}", group=group)
    site.settings["slowlog-max-len"] = value


def edit_files(site):
    """A setting that takes effect at each node's next restart."""
    value = str(site.random.randrange(512, 1024))
    for node in (member for member in site.members if member.is_node):
        node.file.write_text(re.sub(r"(?m)^tcp-backlog .*\n", "", node.file.read_text()) + f"tcp-backlog {value}\n")
        node.edits["tcp-backlog"] = value


def upgrade(site):
    """To the same binary. The command returns once the new process runs, as `docker restart` does."""
    report = site.report()
    only_if(all(len(shard["members"]) > 1 for shard in report.shards))
    is_slow = site.random.random() < 0.5
    requests, loading, restarted = site.folder / "restart", {}, set()
    requests.mkdir(exist_ok=True)

    def is_serving(node):
        with contextlib.suppress(OSError):
            return node.info("persistence")["loading"] == "0"
        return False

    def restart_on_request():
        for node, since in list(loading.items()):
            if time.monotonic() > since + LOADING_S:
                with contextlib.suppress(OSError):
                    node.call("CONFIG", "SET", "key-load-delay", 0)
                    del loading[node]
        for request in requests.iterdir():
            node = site.at(request.name)
            if busy := [other for other in restarted - {node} if not is_serving(other)]:
                site.record(Fault("one-at-a-time", f"`cluster upgrade` restarts {node} while {busy[0]} is loading"))
            site.stop(node)
            node.start(*(["--key-load-delay", 50000] if is_slow and len(restarted) < 3 else []))
            loading[node] = time.monotonic()
            restarted.add(node)
            request.unlink()

    command = f"touch {requests}/{{node}}; while [ -e {requests}/{{node}} ]; do sleep 0.1; done"
    site.tools.run("cluster", "upgrade", "--command", command, seeds=[site.random.choice(site.nodes())],
                   meanwhile=restart_on_request)
    if missed := [node for node in site.nodes() if node not in restarted or not is_serving(node)]:
        site.record(Fault("one-at-a-time", f"`cluster upgrade` is done, but {missed[0]} is old or loading"))
    for node in loading:
        require("starts", f"{node} to reply", lambda: node.call("CONFIG", "SET", "key-load-delay", 0))


@contextlib.contextmanager
def _undoing_a_mistake(site, group):
    """Yields a function that writes what the restore must undo."""
    writer = next(writer for writer in site.writers.all if writer.group == group)
    mistake = f"{{{writer.key}}}mistake"
    with site.writers.paused():
        yield lambda: writer.insist("SET", mistake, 1)
        site.settle()
        if writer.insist("DEL", mistake):
            site.record(Fault("restores", "a key from after the backup has survived the restore"))


def restore_backup(site):
    group, store = site.random.choice(site.groups), site.folder / "single-backup"
    shutil.rmtree(store, ignore_errors=True)
    with _undoing_a_mistake(site, group) as make_mistake:
        site.tools.run("backup", store, group=group)
        make_mistake()
        site.tools.run("restore", store, "--replace", "--scratch", site.folder, group=group)


def restore_dump(site):
    """As is usual with Redis: stop a group's nodes, and leave only a dump.rdb in their directories."""
    group = site.random.choice(site.groups)
    nodes, report = site.nodes(group), site.report()
    master = next(node for node in nodes if report.is_master(node))
    with _undoing_a_mistake(site, group) as make_mistake:
        require("serves", "SAVE", lambda: master.call("SAVE"))
        dump = (master.directory / "dump.rdb").read_bytes()
        make_mistake()
        site.kill(*nodes)
        marks = {node: len(node.log) for node in nodes}
        for node in nodes:
            node.empty_directory()
            (node.directory / "dump.rdb").write_bytes(dump)
            node.start()

        def way_out():
            if all(RECOVER in node.log[mark:] for node, mark in marks.items()):
                return RECOVER
            return any(int(node.info("replication")["connected_slaves"]) for node in nodes) and all(
                node.address in Report.copies(site.report().shard_of(node)) for node in nodes)

        if require("names-its-command", "the restored group to serve, or its logs to say how", way_out) == RECOVER:
            site.tools.run("cluster", "recover", "--yes", group=group)


def reboot(site):
    """Of all machines, in good order or by a power cut."""
    members = site.random.sample(site.members, len(site.members))
    if site.random.random() < 0.5:
        site.kill(*members)
    else:
        site.note("stop everything")
        for member in members:
            member.process.terminate()
        for member in members:
            member.wait_until_gone()
    for member in members:
        if site.deployment.joining == "stock" and not member.is_node:
            member.empty_directory()
    site.start(*members)
    site.writers.require_writes("survives-a-reboot", "after a reboot of everything")
