"""What modules assume of Redis although the API does not promise it."""

import re
import subprocess

import pytest

from modules.test_module_commands import is_error
from replication.test_replication import follow
from support.command_table import Client
from support.harness import eventually
from support.modules import ROOT, THREADED, header_functions

RUST_MODULE = """
use std::cell::Cell;
use std::ffi::{CStr, c_char};
use std::sync::Mutex;

type Callback = extern "C" fn(usize) -> i32;
static mut GET_API: Option<extern "C" fn(*const c_char, *mut ()) -> i32> = None;
static LOCK: Mutex<()> = Mutex::new(());
thread_local!(static LAST: Cell<i64> = Cell::new(0));

fn api<F>(name: &CStr) -> Option<F> {
    let mut function = None;
    unsafe { GET_API.unwrap()(name.as_ptr(), (&raw mut function).cast()) };
    function
}

extern "C" fn next(context: usize) -> i32 {
    let _guard = LOCK.lock();
    LAST.set(LAST.get() + 1);
    api::<extern "C" fn(usize, i64) -> i32>(c"RedisModule_ReplyWithLongLong").unwrap()(context, LAST.get())
}

extern "C" fn block(context: usize) -> i32 {
    let _guard = LOCK.lock();
    api::<Callback>(c"RedisModule_BlockClient").unwrap()(context)
}

#[no_mangle]
unsafe extern "C" fn RedisModule_OnLoad(context: usize) -> i32 {
    GET_API = *(context as *const _);
    LAST.set(1000);
    std::panic::set_hook(Box::new(|_| ()));
    api::<extern "C" fn(usize, *const c_char, i32, i32)>(c"RedisModule_SetModuleAttribs").unwrap()(
        context, c"tickets".as_ptr(), 1, 1);
    type Create = extern "C" fn(usize, *const c_char, Callback, *const c_char, i32, i32, i32) -> i32;
    let create = api::<Create>(c"RedisModule_CreateCommand").unwrap();
    create(context, c"t.next".as_ptr(), next, c"".as_ptr(), 0, 0, 0);
    create(context, c"t.block".as_ptr(), block, c"".as_ptr(), 0, 0, 0)
}
"""


def test_only_the_listed_functions_exist(start):
    listed = set(re.findall(r"`(\w+)`", (ROOT / "docs/reference/module-api.md").read_text().partition("|---|")[2]))
    names = [*header_functions(), "NotYetInvented"]
    replies = Client(start()).pipeline([("P.HAS", f"RedisModule_{name}") for name in names])
    assert len(names) > 300 and replies == [2 if name in listed else 0 for name in names]


def test_a_rust_module_keeps_its_thread_and_survives_a_missing_function(start_node, folder):
    library = f"{folder}/tickets.so"
    subprocess.run(["rustc", "--edition=2021", "--crate-type=cdylib", "-o", library, "-"], input=RUST_MODULE, text=True,
                   cwd=ROOT, check=True)
    node = start_node("--loadmodule", library, "--io-threads", 3)
    for number in range(1001, 1007):
        client = Client(node)
        assert is_error(client.call("T.BLOCK"), "'tickets' panicked")
        assert client.call("EVAL", "return redis.call('T.NEXT')", 0) == number


def test_strings_of_any_size_end_in_a_null_byte(start):
    node = start("--rdb-key-save-delay", 1_000_000)
    client = Client(node)
    for size in 1000, 32_768, 34_000, 49_152, 65_536, 300_000:
        for write in [("SET", "k", "p" * size)], [("SET", "k", "p"), ("APPEND", "k", "p" * (size - 1))]:
            client.pipeline([("SET", "earlier", "s" * (size + 3000)), ("DEL", "earlier"), *write, ("WATCH", "k")])
            assert client.call("P.TEXT", "k") == [size, size, b"p"]
            assert client.pipeline([("MULTI",), ("EXEC",)])[1] == []
            assert client.call("P.TEXT", "k", "SETRANGE", "k", 0, "q") == [size, size, b"q"]
    client.pipeline([*(("SET", n, "p" * 100_000) for n in range(50)), ("BGSAVE",),
                     *(("PERSIST", n) for n in range(50))])
    assert client.pipeline([("P.TEXT", n) for n in range(50)]) == [[100_000, 100_000, b"p"]] * 50


@pytest.mark.parametrize("flags", [(), THREADED])
def test_a_refused_call_leaves_no_lock_and_no_change(start, flags):
    node = start(flags=flags)
    client, reader = Client(node), Client(node)
    client.check("P.APPEND", "k", "v")
    client.check("ACL", "SETUSER", "reader", "on", "nopass", "%R~k", "+@all")
    reader.check("AUTH", "reader", "")
    for how, cause in [("missing", "PublishMessage"), ("loop", "StreamIteratorNextID"), ("event", "ServerEvent")] * 2:
        assert is_error(client.call("P.LOCKED", how, "k"), cause)
        assert is_error(reader.call("P.LOCKED", "plain", "k"), "NOPERM")
    assert client.pipeline([("P.LOCKED", "plain", "k"), ("P.GET", "k")]) == [1, b"v!"]


def test_a_module_that_is_left_holding_a_lock_is_disabled(start):
    node = start(flags=THREADED)
    client = Client(node)
    client.check("P.APPEND", "k", "v")
    assert is_error(client.call("P.LOCKED", "dereference", "k"), "GetMyClusterID")
    assert is_error(client.call("P.LOCKED", "plain", "k"), "disabled until a restart")
    client.check("SAVE")
    node.stop()
    assert Client(node.start()).call("P.GET", "k") == b"v"


def test_a_command_without_the_write_flag_runs_on_a_replica(start):
    master, replica = start(), start()
    follow(replica, master)
    master.call("P.APPEND", "k", "v")
    eventually(lambda: Client(replica).call("P.UNFLAGGED", "k") == b"v", "the value")
