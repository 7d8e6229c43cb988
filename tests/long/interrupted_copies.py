"""An interrupted transfer reaches rollback files, backups and other regions whole or not at all.

Each transfer has its own accounts, so one look at the end covers all the interruptions before it.
"""

import contextlib
import pathlib
import signal

import pytest

from cluster import conftest
from support import active, modules, regions
from support.following import Following, utc
from support.harness import DEADLINE_S, eventually
from support.recovery import members, run
from support.resp import Connection, Error, Status, encode
from support.shards import pair, rollback_files

start = conftest.start

OPTIONS = ("--appendonly", "yes", "--appendfsync", "always", "--save", "", "--maxmemory", "32mb",
           "--shutdown-timeout", 2, "--busy-reply-threshold", 50, "--busy-reply-scope", "held-up")
DEBIT = "redis.call('DECRBY', KEYS[1], 100) redis.call('APPEND', KEYS[3], 'x') "
CREDIT = " return redis.call('INCRBY', KEYS[2], 100)"
AWAIT_APPROVAL = "repeat for i = 1, 1e5 do end until redis.call('PUBSUB', 'NUMSUB', 'approved')[2] > 0"
EXCEED_MEMORY = "redis.call('SETRANGE', KEYS[3], 4e8, 'x')"
UNTOUCHED, MOVED = (100, 0), (0, 100)


def keys(transfer):
    return [f"{{b}}{transfer}:{part}" for part in ("from", "to", "journal")]


def balances(node, transfer):
    return tuple(int(balance) for balance in node.call("MGET", *keys(transfer)[:2]))


def wait_master(group):
    def master():
        group.promotable()
        (found,) = (node for node in group.nodes if node.alive() and node.info("replication")["role"] == "master")
        assert found.call("SET", "{b}serving", "yes")
        return found
    return eventually(master, "a healthy shard")


def wait_promoted(node):
    eventually(lambda: node.info("replication")["role"] == "master", "the failover")


class Bank:
    """Interrupts transfers on a group with one shard. Each interruption is a method."""

    def __init__(self, group, journal, is_active=False):
        self.group = group
        # A write to a large value cannot be undone.
        self.journal = "j" * (100_000 if journal == "large" else 1)
        self.can_undo = journal == "small" and not is_active
        # The balances that each transfer may leave.
        self.outcomes = {}

    def open_accounts(self, interruptions):
        master = wait_master(self.group)
        for transfer in [*(interruption.__name__ for interruption in interruptions), "completed"]:
            master.client().mset(dict(zip(keys(transfer), (100, 0, self.journal))))
        master.wait_replicated(len(self.group.nodes) - 1)

    def go_through(self, interruptions):
        """Ends with a transfer that completes, which tells a current copy from one that has stood still."""
        for interruption in interruptions:
            self.master, self.transfer = wait_master(self.group), interruption.__name__
            self.replica = next(node for node in self.group.nodes if node is not self.master)
            with contextlib.closing(Connection(self.master.port, timeout=DEADLINE_S)) as self.client:
                self.outcomes[self.transfer] = interruption(self)
        wait_master(self.group).call("EVAL", DEBIT + CREDIT, 3, *keys("completed"))
        self.outcomes["completed"] = {MOVED}

    def check(self, node, copy):
        found = {transfer: balances(node, transfer) for transfer in self.outcomes}
        wrong = {transfer: left for transfer, left in found.items() if left not in self.outcomes[transfer]}
        assert not wrong, f"in {copy}: {wrong}"

    def _begin(self):
        self.client.send(encode(("EVAL", DEBIT + AWAIT_APPROVAL + CREDIT, 3, *keys(self.transfer))))
        with contextlib.closing(Connection(self.master.port)) as other:
            eventually(lambda: other.call("GET", keys(self.transfer)[0]).startswith(b"BUSY"), "the debit")

    def _approve(self):
        """Lets the script end. Returns its reply, or None if the node has dropped the client."""
        def subscribe():
            subscriber = stack.enter_context(contextlib.closing(Connection(self.master.port)))
            return isinstance(subscriber.call("SUBSCRIBE", "approved"), list)
        with contextlib.ExitStack() as stack:
            eventually(subscribe, "the approval")
            return self._reply()

    def _reply(self):
        with contextlib.suppress(ConnectionError):
            return self.client.read()

    def _is_undone_or_ends(self):
        """A script that ends on a deposed master is missing from the shard until its rollback file is replayed."""
        if self.can_undo:
            assert self._reply() != 100
            return {UNTOUCHED}
        self._approve()
        return {UNTOUCHED, MOVED}

    def _restart(self):
        self.master.process.wait(DEADLINE_S)
        self.master.start()
        return {UNTOUCHED}

    def sigterm(self):
        self._begin()
        self.master.process.terminate()
        return self._restart()

    def shutdown_nosave(self):
        self._begin()
        with contextlib.closing(Connection(self.master.port)) as operator:
            operator.send(encode(("SHUTDOWN", "NOSAVE")))
            return self._restart()

    def crash(self):
        self._begin()
        # This write takes whatever the node has logged so far to the disk.
        self.master.call("SET", "{c}later", 1)
        self.master.kill()
        return self._restart()

    def manual_failover(self):
        self._begin()
        assert Connection(self.replica.port).call("CLUSTER", "FAILOVER") == Status(b"OK")
        outcomes = self._is_undone_or_ends()
        wait_promoted(self.replica)
        return {UNTOUCHED} if self.can_undo else outcomes - {UNTOUCHED}

    def forced_failover(self):
        self._begin()
        assert Connection(self.replica.port).call("CLUSTER", "FAILOVER", "FORCE") == Status(b"OK")
        wait_promoted(self.replica)
        return self._is_undone_or_ends()

    def frozen_master(self):
        self._begin()
        self.master.signal(signal.SIGSTOP)
        wait_promoted(self.replica)
        self.master.signal(signal.SIGCONT)
        return self._is_undone_or_ends()

    def cut_off_master(self):
        self._begin()
        others = [*self.group.sentinels, self.replica]
        for process in others:
            process.signal(signal.SIGSTOP)
        write = ("SET", "{c}later", 1)
        eventually(lambda: isinstance(Connection(self.master.port).call(*write), Error), "the lease to end")
        outcomes = self._is_undone_or_ends()
        for process in others:
            process.signal(signal.SIGCONT)
        return outcomes

    def memory_limit(self):
        """Only for a script that can be undone: any other keeps its earlier writes."""
        reply = self.client.call("EVAL", DEBIT + EXCEED_MEMORY + CREDIT, 3, *keys(self.transfer))
        assert isinstance(reply, Error) and b"maxmemory" in reply, reply
        return {UNTOUCHED}


EXITS = [Bank.sigterm, Bank.shutdown_nosave, Bank.crash]
FAILOVERS = [Bank.manual_failover, Bank.forced_failover, Bank.frozen_master, Bank.cut_off_master]


def replay_rollback_files(group):
    master = wait_master(group)
    names = [f"{node.address}/{file['name']}" for node in group.nodes for file in rollback_files(node)]
    for name in names:
        run("cluster", "rollback", "--cluster", master.address, "--replay", name)


@pytest.mark.parametrize("journal", ["small", "large"])
def test_a_backup_and_a_follower_region_have_no_part_of_a_transfer(folder, start_node, journal):
    store, restored = pathlib.Path(folder) / "store", pathlib.Path(folder) / "restored"
    interruptions = EXITS + FAILOVERS + ([Bank.memory_limit] if journal == "small" else [])
    with regions.two_regions(folder, replicas=1, options=OPTIONS) as (east, west):
        bank = Bank(east, journal)
        bank.open_accounts(interruptions)
        west.wait_following()
        with Following(store, east.nodes[0]) as backup:
            backup.catch_up()
            bank.go_through(interruptions)
            second = backup.catch_up()
        run("restore", store, "--to-time", utc(second), "--folders", restored)
        bank.check(start_node("--dir", restored), "the backup")
        regions.wait_equal(east, west)
        bank.check(wait_master(east), "the primary region")
        bank.check(west.masters()[0], "the follower region")
        replay_rollback_files(east)
        bank.check(wait_master(east), "the rollback files")


def test_an_active_region_has_no_part_of_a_transfer(folder):
    with active.active_regions(folder, replicas=1, options=OPTIONS) as (east, west):
        bank = Bank(east, "small", is_active=True)
        bank.open_accounts(EXITS + FAILOVERS)
        active.settle(east, west)
        bank.go_through(EXITS + FAILOVERS)
        active.settle(east, west)
        for region in (east, west):
            bank.check(wait_master(region), region.name)


@pytest.mark.parametrize("journal", ["small", "large"])
def test_a_rollback_file_has_no_part_of_a_transfer(start, journal):
    """The replica misses all the transfers, and then takes over."""
    interruptions = [Bank.shutdown_nosave, Bank.crash] + ([Bank.memory_limit] if journal == "small" else [])
    group = start(*OPTIONS, plain=1, sentinels=1)
    old, new = pair(group)
    bank = Bank(group, journal)
    bank.open_accounts(interruptions)
    new.stop()
    eventually(lambda: not members(old)[new.address]["promotable"], "the replica to leave the in-sync set")
    bank.go_through(interruptions)
    old.kill()
    new.start()
    eventually(lambda: members(new)[new.address]["connected"], "the replica to reach the sentinel")
    run("cluster", "recover", "--yes", "--cluster", new.address)
    old.start()
    eventually(lambda: rollback_files(old), "a rollback file")
    assert balances(new, "completed") == UNTOUCHED
    replay_rollback_files(group)
    bank.check(new, "the rollback file")


def test_a_backup_has_no_part_of_a_module_command(start, folder, start_node):
    """The command changes its value, and then waits for a file."""
    store, restored, module = pathlib.Path(folder) / "store", pathlib.Path(folder) / "restored", modules.probe()
    group = start(*OPTIONS, "--loadmodule", module, plain=0, sentinels=1)
    (node,) = group.nodes
    with Following(store, node) as backup, contextlib.closing(Connection(node.port)) as client:
        backup.catch_up()
        node.call("P.APPEND", "journal", "opened")
        client.send(encode(("P.APPEND", "journal", ", debited", "call", "P.MISBEHAVE", "wait", f"{folder}/never")))
        eventually(lambda: "/never" in node.log, "the command to wait")
        node.process.terminate()
        node.process.wait(DEADLINE_S)
        node.start()
        group.wait_settled()
        second = backup.catch_up()
    run("restore", store, "--to-time", utc(second), "--folders", restored, "--loadmodule", module)
    for copy in (node, start_node("--dir", restored, "--loadmodule", module)):
        assert copy.call("P.GET", "journal") == "opened"
