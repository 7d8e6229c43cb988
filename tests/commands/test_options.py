"""Every option in the command table is exercised: by a script of the matrices, and by the random generators."""

import collections
import itertools

import pytest

from conformance import diff_table
from conformance.differences import Words
from long import torture_words
from support import seeds
from support.command_table import DEBUG, Client, accepted_options, rows
from support.harness import HOST, eventually


def data_rows():
    return [row for row in rows().values() if row.script]


def test_each_option_is_accepted_in_the_script_of_its_row(shared_node):
    client, missing = Client(shared_node), {}
    for row in data_rows():
        client.check("FLUSHALL")
        missing[row.name] = row.options - accepted_options(client, row, row.script)
    assert {name: options for name, options in missing.items() if options} == {}


def conformance(seed):
    words = Words(seed)
    return iter(lambda: diff_table.commands(words), None)


@pytest.mark.parametrize("generator", [torture_words.endless, conformance])
def test_each_command_and_option_is_generated(generator):
    missing = collections.defaultdict(set, {row.name: {*row.options} for row in data_rows()})
    for command in itertools.islice(generator(1), 1_000_000):
        words = [word.upper().encode() for word in command[:60] if isinstance(word, str)]
        for name in (words[0].decode().lower(), b"|".join(words[:2]).decode().lower()):
            missing[name] -= {*words}
            if not missing[name]:
                del missing[name]
        if not missing:
            break
    assert missing == {}


def test_random_options_have_the_same_effect_on_a_replica_and_after_a_dump(start_node):
    """The master holds each value in the form that commands gave it, the replica in the form of a loaded dump."""
    master = start_node(*DEBUG)
    replica = start_node(*DEBUG, "--replicaof", f"{HOST} {master.port}", "--replica-read-only", "no")
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the replica")
    writer, reader, draws, found = Client(master), Client(replica), seeds.generator(1), []
    for row in (row for row in diff_table.weighted_rows() * 2 if "write" in row.flags):
        story = diff_table.story(draws, row)
        cut = draws.randrange(len(story))
        *_, keys = writer.pipeline([["FLUSHALL"], *story[:cut], ["WAIT", 1, 0], ["KEYS", "*"]])
        for key in keys if "RULE" not in str(story) else []:
            end, value = reader.pipeline([["PEXPIRETIME", key], ["DUMP", key]])
            if value is not None:
                reader.check("RESTORE", key, max(end, 0), value, "ABSTTL", "REPLACE")
        writer.pipeline([*story[cut:], ["WAIT", 1, 0]])
        # A key of an example may expire between the two digests.
        if all(writer.call("DEBUG", "DIGEST") != reader.call("DEBUG", "DIGEST") for _ in range(3)):
            found.append((story[:cut], story[cut:]))
    assert not found, "\n".join(map(str, found))
