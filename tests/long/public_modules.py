"""Unchanged public modules reply as they do in Redis: `make test-modules`. Needs crates.io."""

import shutil

import pytest

from support import harness
from support.command_table import Client
from support.modules import BUILT, cargo, follow_tutorial, rust_example, source_of

pytestmark = pytest.mark.timeout(1800)

# The examples of the Rust SDK.
IN_SCOPE = {
    "call": "CALL.TEST; HGETALL x; RPUSH list a; CALL.BLOCKING",
    "configuration": "CONFIG GET configuration.enum; CONFIG SET configuration.i64 100 configuration.string s; "
                     "CONFIG SET configuration.enum Val2 configuration.bool no; CONFIGURATION.NUM_CHANGES; "
                     "CONFIG GET configuration.string; CONFIG GET configuration.enum; CONFIG GET configuration.bool; "
                     "CONFIG SET configuration.reject_i64 123; CONFIG GET configuration.reject_i64; "
                     "CONFIG SET configuration.enum x; CONFIG SET configuration.bool x; "
                     "CONFIG SET configuration.i64 x; CONFIG SET configuration.reject_valkey_string rejectvalue",
    "ctx_flags": "MY_ROLE",
    "expire": "SET k v; EXPIRE.CMD k 1000; PERSIST k; EXPIRE.CMD k 1000; EXPIRE.CMD k -1; TTL k; EXPIRE.CMD none 1",
    "hello": "HELLO.MUL 3 4; HELLO.MUL x; HELLO.MUL",
    "info": "INFOEX replication role; INFOEX server none",
    "info_handler_builder": "INFO info_handler_builder",
    "info_handler_macro": "INFO info_handler_macro",
    "info_handler_multiple_sections": "INFO info_handler_multiple_sections_InfoSection2",
    "info_handler_struct": "INFO info_handler_struct",
    "keys_pos": "KEYS_POS a 1 b 2; KEYS_POS a; COMMAND GETKEYS KEYS_POS a 1 b 2",
    "lists": "RPUSH a 1 2; LPOPRPUSH a b; LPOPRPUSH a b; LPOPRPUSH a b; LRANGE b 0 -1; SET a v; LPOPRPUSH a b",
    "load_unload": "MODULE UNLOAD load_unload; MODULE UNLOAD load_unload",
    "open_key_with_flags": "OPEN_KEY_WITH_FLAGS.READ k; OPEN_KEY_WITH_FLAGS.WRITE k; OPEN_KEY_WITH_FLAGS.READ",
    "preload": "MODULE UNLOAD preload",
    "proc_macro_commands": "COMMAND GETKEYS classic_keys a 1 b 2; COMMAND GETKEYS keyword_keys foo a 1 b 2; "
                           "COMMAND GETKEYS num_keys 2 a b; NUM_KEYS 0; VALKEY_VALUE_DERIVE; VALKEY_VALUE_DERIVE x",
    "response": "HSET h a 1 b 1; MAP.MGET h a b c; MAP.UNIQUE h a b; MAP.MGET none a",
    "string": "STRING.SET k hello; STRING.GET k; STRING.SET k hi; GET k; STRING.GET none; SADD s a; STRING.SET s v",
    "subcmd": "CMD1; CMD1 s1; CMD1 s1 s1; CMD1 help; CMD1 none",
    "test_helper": "TEST_HELPER.NAME; TEST_HELPER.ERR oops; INFO test_helper",
    "timer": "TIMER.INFO 1; TIMER.STOP 1; TIMER.CREATE x",
}
OUT_OF_SCOPE = ["block", "data_type"]
THROTTLE = ["u 15 30 6000", "u 15 30 6000 14", "u 15 30 6000 2", "u 15 30 6000 0", "u 15 30 6000 17", "u 15 30 6000 -3",
            "v 0 1 1000", "v 0 1 1000"]
MANIFEST = """[workspace]
[package]
name = "public"
edition = "2021"
[profile.dev]
debug = false
[dependencies]
valkey-module = { version = "=0.1.15", features = ["use-redismodule-api", "min-redis-compatibility-version-7-2"] }
valkey-module-macros = "=0.1.15"
lazy_static = "1"
linkme = "0.3"
libc = "0.2"
# Only downloaded.
[target.'cfg(any())'.dependencies]
redis-cell = "=0.2.2"
"""


@pytest.fixture(scope="module", autouse=True)
def build():
    folder = BUILT / "public"
    shutil.copytree(source_of("valkey-module") / "examples", folder / "sdk", dirs_exist_ok=True)
    targets = [f'[[example]]\nname = "{name}"\npath = "sdk/{name}.rs"\ncrate-type = ["cdylib"]\n'
               for name in [*IN_SCOPE, *OUT_OF_SCOPE]]
    (folder / "Cargo.toml").write_text(MANIFEST + "".join(targets))
    cargo(folder, "fetch")
    cargo(folder, "build", "--examples")
    cell = shutil.copytree(source_of("redis-cell", folder), BUILT / "cell", dirs_exist_ok=True)
    with (cell / "Cargo.toml").open("a") as manifest:
        manifest.write("[workspace]\n")
    cargo(cell, "build")


def clients(folder, library):
    options = ("--enable-module-command", "yes", "--loadmodule", BUILT / "debug" / library)
    redis = harness.real_redis(folder, *options)
    redis.command[0] = str(harness.peers()[harness.newest_redis()])
    return Client(harness.node(folder, *options, "--loadmodule-required", "yes").start()), Client(redis.start())


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("name", IN_SCOPE)
def test_an_example_replies_as_in_redis(folder, name, protocol):
    commands = [("HELLO", protocol), *(line.split() for line in IN_SCOPE[name].split(";"))]
    ours, theirs = (client.pipeline(commands)[1:] for client in clients(folder, f"examples/lib{name}.so"))
    assert list(map(repr, ours)) == list(map(repr, theirs)) and "unknown command" not in repr(ours)


def test_the_tutorial_in_rust_works_here_and_in_redis(start_node, start_redis):
    options = ("--loadmodule", rust_example())
    for server in start_node(*options), start_redis(*options):
        follow_tutorial(server, "A command in Rust")


def test_other_examples_fail_without_harm(folder):
    ours, _ = clients(folder, "examples/libblock.so")
    assert all(b"'block' panicked" in reply for reply in ours.pipeline([("BLOCK",)] * 3))
    assert b"no rdb_save" in ours.call("MODULE", "LOAD", str(BUILT / "debug/examples/libdata_type.so"))


def test_redis_cell_replies_as_in_redis_and_as_the_built_in_command(folder, start_node):
    ours, theirs = clients(folder, "libredis_cell.so")
    built_in = Client(start_node())
    for line in THROTTLE:
        expected = theirs.call("CL.THROTTLE", *line.split())
        assert ours.call("CL.THROTTLE", *line.split()) == expected
        # This version of the module rounds seconds down.
        reply = built_in.call("CL.THROTTLE", *line.split())
        assert reply[:3] == expected[:3] and reply[3:] == pytest.approx(expected[3:], abs=1)
    assert repr(ours.call("CL.THROTTLE", "u", "x")) == repr(theirs.call("CL.THROTTLE", "u", "x"))
    built_in.call("SET", "w", theirs.call("GET", "v"))
    assert built_in.call("CL.THROTTLE", "w", 0, 1, 1000)[0] == 1
