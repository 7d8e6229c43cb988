"""A slot that is moved by hand: what each side answers is what a real Redis answers."""

import concurrent.futures

from support import harness
from support.harness import join
from support.resp import Connection, Error, Status

HERE, THERE = "{a}here", "{a}there"
SET_ONE = "return redis.call('SET', KEYS[1], '1')"

# Each on a connection of its own to the master that the slot leaves, which has HERE; THERE has left it.
AT_SOURCE = [
    [["GET", HERE], ["GET", THERE], ["MGET", HERE, THERE], ["MGET", THERE, "{a}too"], ["DEL", THERE, THERE]],
    [["EVAL", "return 1", 1, HERE], ["EVAL", "return 1", 1, THERE], ["EVAL", "return 1", 2, HERE, THERE]],
    [["EVAL", "return redis.call('GET', '{a}there')", 1, HERE], ["EVAL", "return redis.call('GET', '{a}there')", 0]],
    [["MULTI"], ["GET", HERE], ["INCR", HERE], ["EXEC"]],
    [["MULTI"], ["SET", THERE, 1], ["GET", HERE], ["EXEC"]],
    [["MULTI"], ["GET", HERE], ["MGET", HERE, THERE], ["EXEC"]],
    [["WATCH", HERE], ["MULTI"], ["GET", HERE], ["EXEC"]],
]
# The same at the one that it goes to, which has THERE.
AT_TARGET = [
    [["GET", THERE], ["ASKING"], ["GET", THERE], ["GET", THERE]],
    [["ASKING"], ["GET", "{a}new"], ["ASKING"], ["MGET", THERE, "{a}new"], ["ASKING"], ["MGET", THERE, THERE]],
    [["EVAL", SET_ONE, 1, THERE], ["ASKING"], ["EVAL", SET_ONE, 1, THERE], ["ASKING"], ["EVAL", SET_ONE, 1, "{a}new"]],
    [["ASKING"], ["EVAL", SET_ONE, 2, THERE, "{a}newer"]],
    [["ASKING"], ["MULTI"], ["SET", "{a}newest", 1], ["INCR", "{a}newest"], ["EXEC"], ["GET", "{a}newest"]],
    [["MULTI"], ["GET", THERE], ["EXEC"]],
]


def answers(masters, to, dialogues):
    names = {str(master.port): name for master, name in zip(masters, ["SOURCE", "TARGET"])}
    found = []
    for dialogue in dialogues:
        connection = Connection(to.port)
        for words in dialogue:
            reply = connection.call(*words)
            if isinstance(reply, Error):
                for port, name in names.items():
                    reply = reply.replace(port.encode(), name.encode())
                # Redis says where in a script it was.
                reply = reply.split(b" script:")[0]
            found.append((words, reply))
    return found


def all_answers(masters):
    for master in masters:
        master.start()
    join(masters)
    source, target = masters
    # {a} is slot 15495, which the second has.
    source, target = target, source
    slot, ids = 15495, [node.call("CLUSTER", "MYID") for node in (source, target)]
    source.call("SET", HERE, 1)
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[0])
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[1])
    there = Connection(target.port)
    there.call("ASKING")
    assert there.call("SET", THERE, 1) == Status(b"OK")
    masters = (source, target)
    return answers(masters, source, AT_SOURCE) + answers(masters, target, AT_TARGET)


def test_both_sides_answer_as_redis(folder):
    settings = ("--cluster-enabled", "yes")
    ours = [harness.node(folder, *settings) for _ in range(2)]
    theirs = [harness.real_redis(folder, *settings) for _ in range(2)]
    try:
        wanted, found = all_answers(theirs), all_answers(ours)
        different = [(words, want, got) for (words, want), (_, got) in zip(wanted, found) if want != got]
        assert different == []
    finally:
        for node in ours + theirs:
            node.kill()


def test_the_old_owner_serves_nothing_while_the_slot_changes_hands(folder):
    target, source = masters = [harness.node(folder, "--cluster-enabled", "yes").start() for _ in range(2)]
    join(masters)
    source.call("SET", HERE, 1)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for _ in range(6):
            new_owner, connection, codes = target.call("CLUSTER", "MYID"), Connection(source.port), set()
            target.call("CLUSTER", "SETSLOT", 15495, "IMPORTING", source.call("CLUSTER", "MYID"))
            source.call("CLUSTER", "SETSLOT", 15495, "MIGRATING", new_owner)
            source.call("MIGRATE", harness.HOST, target.port, HERE, 0, 5000)
            assigned = pool.submit(target.call, "CLUSTER", "SETSLOT", 15495, "NODE", new_owner)
            while b"MOVED" not in codes:
                connection.socket.sendall(f"SET {HERE} lost\r\n".encode() * 3000)
                codes |= {connection.file.readline()[1:].split()[0] for _ in range(3000)}
            assert assigned.result() and codes <= {b"ASK", b"MOVED"}
            source, target = target, source
