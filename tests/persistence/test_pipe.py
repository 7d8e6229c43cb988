"""`slotward check aof --commands` converts an AOF for `redis-cli --pipe`."""

import subprocess

from persistence.test_aof import LOG, fill, rewrite
from persistence.test_damage import last_file, replace_in
from replication.test_replication import content
from support import harness
from support.encryption import KeyFile


def convert(node, *options):
    command = [harness.BINARY, "check", "aof", node.folder, "--commands", *options]
    return subprocess.run(command, capture_output=True, timeout=harness.DEADLINE_S, check=False)


def test_an_encrypted_aof_is_piped_into_slotward_and_redis(start_node, start_redis, tmp_path):
    keys = KeyFile(tmp_path)
    node = start_node(*LOG, *keys.options, "--aof-timestamp-enabled", "yes")
    fill(node, 20)
    node.call("SET", "other", "base", db=3)
    node.call("FUNCTION", "LOAD", "#!lua name=one\nredis.register_function('one', function() return 1 end)")
    rewrite(node)
    fill(node, 30)
    node.call("SET", "note", "a\r\n#CRC:0:1:2\r\n")
    node.call("EVAL", "redis.call('INCR', 'n') redis.call('SELECT', 3) redis.call('APPEND', 'other', '+')", 0)
    node.call("PUBLISH", "channel", "not again")
    expected = content(node)
    node.stop()
    converted = convert(node, *keys.options)
    assert converted.returncode == 0 and b"not again" not in converted.stdout, converted.stderr
    for target in (start_node(), start_redis()):
        piped = subprocess.run(["redis-cli", "-p", str(target.port), "--pipe"], input=converted.stdout,
                               capture_output=True, timeout=harness.DEADLINE_S, check=False)
        assert piped.returncode == 0 and b"errors: 0," in piped.stdout, piped
        assert content(target) == expected
        assert (target.call("GET", "other", db=3), target.call("FCALL", "one", 0)) == ("base+", 1)


def test_nothing_of_a_damaged_aof_is_printed(start_node):
    node = start_node(*LOG)
    node.call("SET", "balance", 1000042)
    node.stop()
    replace_in(last_file(node), b"1000042", b"9000042")
    converted = convert(node)
    assert (converted.returncode, converted.stdout) == (1, b"") and b"checksum" in converted.stderr
