//! Runs scripts against a mock host to test their results and the sandbox.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotward_resp::{Args, OwnedArgs, Protocol, Reply};

use crate::{CallOutcome, Host, Machine, PropagationTargets, Script, ScriptOutcome, Step, Tick};

/// A mock host that stores strings and counts calls.
struct MockHost {
    reply: Reply,
    strings: BTreeMap<Vec<u8>, Vec<u8>>,
    ticks: u32,
    /// Number of times to pause the script.
    pauses: u32,
    /// Number of ticks before the script is killed.
    dies_after: u32,
    /// Number of commands that block first.
    waits: u32,
}

impl MockHost {
    fn new(protocol: Protocol) -> MockHost {
        let reply = Reply::new(Vec::new(), protocol);
        MockHost {
            reply,
            strings: BTreeMap::new(),
            ticks: 0,
            pauses: 0,
            dies_after: 20_000,
            waits: 0,
        }
    }
}

impl Host for MockHost {
    fn call(&mut self, argv: Args<'_>, reply: &mut Reply) -> CallOutcome {
        if self.waits > 0 {
            self.waits -= 1;
            return CallOutcome::WouldBlock;
        }
        match argv[0].to_ascii_lowercase().as_slice() {
            b"set" => {
                self.strings.insert(argv[1].to_vec(), argv[2].to_vec());
                reply.ok();
            }
            b"get" => reply.bulk_or_null(self.strings.get(&argv[1]).map(Vec::as_slice)),
            b"count" => reply.integer(argv.len() as i64 - 1),
            // Returns a reply chosen by the test.
            b"reply" => reply.raw(&argv[1]),
            _ => reply.error("ERR unknown command"),
        }
        CallOutcome::Replied
    }

    fn tick(&mut self) -> Tick {
        self.ticks += 1;
        if self.ticks > self.dies_after {
            Tick::Kill
        } else if self.pauses > 0 {
            self.pauses -= 1;
            Tick::Pause
        } else {
            Tick::Continue
        }
    }

    fn reply(&mut self) -> &mut Reply {
        &mut self.reply
    }

    fn log(&mut self, _: u8, _: &[u8]) {}

    fn allows(&mut self, argv: Args<'_>) -> Option<bool> {
        (&argv[0] == b"get").then_some(true)
    }

    fn set_propagation(&mut self, _: PropagationTargets) {}

    fn cpu_seconds(&mut self) -> f64 {
        1.5
    }
}

fn machine() -> Machine {
    Machine::new(64 << 20, 1).expect("memory for an interpreter")
}

/// Runs a script to completion and returns its reply or error reply.
fn run_in(
    machine: &mut Machine,
    host: &mut MockHost,
    code: &str,
    keys: &[&str],
    args: &[&str],
) -> String {
    let script = Arc::new(Script::new(code.as_bytes(), &|_| None).expect("a first line"));
    if let Err(text) = machine.compile(&script) {
        return format!("compiler: {text}");
    }
    let owned =
        |texts: &[&str]| -> OwnedArgs { texts.iter().map(|text| text.as_bytes()).collect() };
    let (keys, args) = (owned(keys), owned(args));
    let mut step = machine.run(script.sha(), keys.as_args(), args.as_args(), host);
    while step != Step::Done {
        step = machine.resume(host);
    }
    let reply = String::from_utf8_lossy(host.reply.as_bytes()).into_owned();
    host.reply.truncate(0);
    match machine.take_outcome() {
        ScriptOutcome::Replied => reply,
        ScriptOutcome::Failed { text, .. } => text.replace(&script.sha().to_text(), "SHA"),
    }
}

fn run(code: &str) -> String {
    run_in(&mut machine(), &mut MockHost::new(Protocol::Resp2), code, &["k1", "k2"], &["a1"])
}

#[test]
fn values_become_replies() {
    for (code, want) in [
        ("return 1", ":1\r\n"),
        ("return 3.99", ":3\r\n"),
        ("return -3.99", ":-3\r\n"),
        ("return 'x'", "$1\r\nx\r\n"),
        ("return true", ":1\r\n"),
        ("return false", "$-1\r\n"),
        ("return nil", "$-1\r\n"),
        ("", "$-1\r\n"),
        ("return {1,'a',{2},nil,3}", "*3\r\n:1\r\n$1\r\na\r\n*1\r\n:2\r\n"),
        ("return {}", "*0\r\n"),
        ("return {ok='fine'}", "+fine\r\n"),
        ("return {err='ERR bad'}", "ERR bad"),
        ("return {{err='ERR bad'}}", "*1\r\n-ERR bad\r\n"),
        ("return {double=1.5}", "$3\r\n1.5\r\n"),
        ("return {map={a=1}}", "*2\r\n$1\r\na\r\n:1\r\n"),
        ("return {set={a=true}}", "*1\r\n$1\r\na\r\n"),
        ("return {big_number='123\\n4'}", "$5\r\n123 4\r\n"),
        ("return {verbatim_string={string='hi', format='txt'}}", "$2\r\nhi\r\n"),
        ("return _G", "*0\r\n"),
        ("return KEYS", "*2\r\n$2\r\nk1\r\n$2\r\nk2\r\n"),
        ("return ARGV[1] .. #ARGV", "$3\r\na11\r\n"),
        ("return redis.sha1hex('')", "$40\r\nda39a3ee5e6b4b0d3255bfef95601890afd80709\r\n"),
        ("return redis.status_reply('x')", "+x\r\n"),
        ("return redis.error_reply('x')", "ERR x"),
        ("return redis.error_reply('-X y')", "X y"),
        ("return {redis.REPL_ALL, redis.LOG_WARNING}", "*2\r\n:3\r\n:3\r\n"),
        ("return os.clock() * 2", ":3\r\n"),
        (
            "math.randomseed(7) local a = math.random() math.randomseed(7) return a == math.random()",
            ":1\r\n",
        ),
    ] {
        assert_eq!(run(code), want, "{code}");
    }
}

#[test]
fn replies_become_values() {
    for (reply, code, want) in [
        ("+fine", "return r.ok", "$4\r\nfine\r\n"),
        ("-WRONG no", "return r.err", "$8\r\nWRONG no\r\n"),
        ("$-1", "return r == false", ":1\r\n"),
        ("*-1", "return r == false", ":1\r\n"),
        ("_", "return r == nil", ":1\r\n"),
        ("#t", "return r == true", ":1\r\n"),
        (",1.25", "return tostring(r.double)", "$4\r\n1.25\r\n"),
        ("(12345678901234567890", "return r.big_number", "$20\r\n12345678901234567890\r\n"),
        (
            "=6\r\ntxt:hi",
            "return r.verbatim_string.format .. r.verbatim_string.string",
            "$5\r\ntxthi\r\n",
        ),
        (
            "%1\r\n+a\r\n:5",
            "for k, v in pairs(r.map) do return {k.ok, v} end",
            "*2\r\n$1\r\na\r\n:5\r\n",
        ),
        ("~1\r\n:5", "return r.set[5]", ":1\r\n"),
        ("|1\r\n:1\r\n:2\r\n:7", "return r", ":7\r\n"),
        ("*2\r\n:-1\r\n$2\r\nab", "return r", "*2\r\n:-1\r\n$2\r\nab\r\n"),
    ] {
        let code = format!("local r = redis.pcall('reply', ARGV[1]) {code}");
        let reply = format!("{reply}\r\n");
        let got =
            run_in(&mut machine(), &mut MockHost::new(Protocol::Resp2), &code, &[], &[&reply]);
        assert_eq!(got, want, "{reply:?}");
    }
    let got = run_in(
        &mut machine(),
        &mut MockHost::new(Protocol::Resp3),
        "redis.setresp(3) return true",
        &[],
        &[],
    );
    assert_eq!(got, "#t\r\n");
}

#[test]
fn errors_include_message_and_location() {
    for (code, want) in [
        ("return redis.call('nope')", "ERR unknown command script: SHA, on @user_script:1."),
        ("\nerror('bad')", "ERR user_script:2: bad script: SHA, on @user_script:2."),
        ("error({err='MY bad'})", "MY bad script: SHA, on @user_script:1."),
        (
            "return redis.call()",
            "ERR Please specify at least one argument for this redis lib call script: SHA, on @user_script:1.",
        ),
        (
            "return redis.call({})",
            "ERR Lua redis lib command arguments must be strings or integers script: SHA, on @user_script:1.",
        ),
        ("return redis.pcall('nope')", "ERR unknown command"),
        ("local ok, e = pcall(redis.call, 'nope') return e", "$19\r\nERR unknown command\r\n"),
        ("local ok, e = pcall(error, {1}) return e", "*1\r\n:1\r\n"),
        (
            "return a",
            "ERR user_script:1: Script attempted to access nonexistent global variable 'a' script: SHA, on @user_script:1.",
        ),
        ("return 1 +", "compiler: user_script:1: unexpected symbol near '<eof>'"),
        (
            "return ('x'):rep(1e9)",
            "ERR Error running script SHA, not enough memory (limited by 'script-memory-limit' and 'maxmemory')",
        ),
    ] {
        assert_eq!(run(code), want, "{code}");
    }
}

#[test]
fn globals_and_libraries_are_read_only() {
    for code in [
        "a = 1",
        "redis = 1",
        "_G = {}",
        "redis.call = 1",
        "server.call = 1",
        "cjson.encode = 1",
        "string.rep = 1",
        "rawset(_G, 'a', 1)",
        "rawset(redis, 'call', 1)",
        "setmetatable(_G, {})",
        "setmetatable(redis, {})",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "getmetatable('').__add = 1",
        "table.insert(redis, 1)",
        "table.sort(math)",
        "setfenv(0, {})",
        "local k, real = next({redis}) real.call = 1",
        "local f, t = pairs(redis) t.call = 1",
    ] {
        let error = run(code);
        assert!(error.contains("Attempt to modify a readonly table"), "{code}: {error}");
    }
    // Changes to the script's own function do not persist to the next run.
    let mut machine = machine();
    for _ in 0..2 {
        let got = run_in(
            &mut machine,
            &mut MockHost::new(Protocol::Resp2),
            "local n = type(redis) setfenv(1, {}) return n",
            &[],
            &[],
        );
        assert_eq!(got, "$5\r\ntable\r\n");
    }
}

#[test]
fn protected_tables_can_be_inspected() {
    assert_eq!(run("local n = 0 for k in pairs(redis) do n = n + 1 end return n > 20"), ":1\r\n");
    assert_eq!(
        run("return type(rawget(_G, 'redis')) .. type(next(string))"),
        "$11\r\ntablestring\r\n"
    );
}

/// Sandbox escapes from Redis security advisories and Lua 5.1 bug reports.
#[test]
fn known_escapes_fail() {
    for (why, code, want) in [
        (
            "CVE-2022-0543: the loader of C libraries",
            "return package",
            "nonexistent global variable 'package'",
        ),
        ("files", "return io", "nonexistent global variable 'io'"),
        ("the debugger", "return debug", "nonexistent global variable 'debug'"),
        ("code of files", "return dofile('x')", "nonexistent global variable 'dofile'"),
        (
            "CVE-2024-46981: code run by the collector",
            "return newproxy(true)",
            "nonexistent global variable 'newproxy'",
        ),
        (
            "compiled code",
            "return loadstring(string.dump(function() end))()",
            "attempt to call a nil value",
        ),
        (
            "CVE-2025-46817: numbers of values that overflow",
            "return unpack({}, 0, 2147483647)",
            "too many results to unpack",
        ),
        (
            "the same from below",
            "return unpack({}, -2147483648, 2147483647)",
            "too many results to unpack",
        ),
        (
            "CVE-2025-46818: metatables that others use",
            "getmetatable('').__index = {}",
            "readonly table",
        ),
        (
            "CVE-2025-49844: a name that is collected while it is needed",
            "local n = 0 local f = load(function() n = n + 1 collectgarbage() return ({'return', ' 1'})[n] end, 'a\\0' .. ('b'):rep(50)) return f()",
            ":1",
        ),
        (
            "CVE-2025-46819: long brackets",
            "return loadstring('return [' .. ('='):rep(100000) .. 'x')",
            "$-1",
        ),
        ("runaway patterns", "return ('a'):rep(1e5):find(('a?'):rep(1e5))", "pattern too complex"),
        (
            "coroutines in coroutines",
            "local function f() return coroutine.wrap(f)() end return f()",
            "C stack overflow",
        ),
        (
            "the same by another name",
            "local function f() local ok, e = coroutine.resume(coroutine.create(f)) return e end return f()",
            "C stack overflow",
        ),
        (
            "deep calls through C",
            "local function f(x) return (('x'):gsub('x', f)) end return f()",
            "stack overflow",
        ),
        ("nothing, very often", "return #(''):rep(2147483647)", ":0"),
        ("memory", "local t = {} for i = 1, 1e9 do t[i] = {} end", "not enough memory"),
        ("code nested too deeply", "return loadstring(('('):rep(1e5))", "$-1"),
        ("cyclic values", "local a = {} a[1] = a return a", "reached lua stack limit"),
    ] {
        let got = run(code);
        assert!(got.contains(want), "{why}: {}", &got[got.len().saturating_sub(200)..]);
    }
}

#[test]
fn scripts_suspend_and_resume() {
    let mut host = MockHost { pauses: 50, waits: 3, ..MockHost::new(Protocol::Resp2) };
    let code = "local n = 0 for i = 1, 3e6 do n = n + 1 end redis.call('set', KEYS[1], n) return redis.call('get', KEYS[1])";
    let got = run_in(&mut machine(), &mut host, code, &["k"], &[]);
    assert_eq!(got, "$7\r\n3000000\r\n");
    assert_eq!((host.pauses, host.waits), (0, 0), "it did stand still");
}

#[test]
#[allow(clippy::disallowed_methods, reason = "as the shell does")]
fn scripts_resume_on_other_threads() {
    let code = b"local words, sum = {}, 0
        local deeper = coroutine.wrap(function() for i = 1, 1e9 do coroutine.yield(#cjson.encode({i})) end end)
        for i = 1, 100 do
            for j = 1, 4000 do sum = sum + deeper() end
            words[#words + 1] = pcall(error, 'caught') and 'no' or redis.call('count', i, i)
        end
        redis.log(redis.LOG_WARNING, 'nearly')
        return {sum, #words, redis.sha1hex(table.concat(words))}";
    let script = Arc::new(Script::new(code, &|_| None).expect("a script"));
    let (mut here, mut host) = (machine(), MockHost::new(Protocol::Resp2));
    here.compile(&script).expect("it compiles");
    assert_eq!(
        here.run(script.sha(), Args::new(&[], &[]), Args::new(&[], &[]), &mut host),
        Step::Done
    );
    let expected = host.reply.as_bytes().to_vec();

    let (mut machine, mut host) =
        (machine(), MockHost { pauses: 1, ..MockHost::new(Protocol::Resp2) });
    machine.compile(&script).expect("it compiles");
    let mut step = machine.run(script.sha(), Args::new(&[], &[]), Args::new(&[], &[]), &mut host);
    let mut alone = [0, 0];
    while step != Step::Done {
        let away = std::thread::spawn(move || {
            let looks = std::cell::Cell::new(0);
            let may_go_on = || looks.replace(looks.get() + 1) < 3;
            let step = machine.resume_detached(&may_go_on);
            (machine, step)
        });
        (machine, step) = away.join().expect("no panic");
        alone[usize::from(step == Step::Blocked)] += 1;
        if step == Step::Blocked {
            host.pauses = 1;
            step = machine.resume(&mut host);
        }
    }
    assert!(alone.iter().all(|times| *times > 10), "it was sent back in both ways: {alone:?}");
    assert_eq!(machine.take_outcome(), ScriptOutcome::Replied);
    assert_eq!(host.reply.as_bytes(), expected);
}

#[test]
fn scripts_cannot_catch_a_kill() {
    let mut machine = machine();
    for code in [
        "while true do end",
        "local function f() while true do end end while true do pcall(f) end",
        "while true do coroutine.wrap(function() while true do end end)() end",
        "while true do pcall(coroutine.wrap(function() while true do end end)) end",
        "local f = function() while true do end end xpcall(f, f)",
    ] {
        let mut host = MockHost { dies_after: 10, ..MockHost::new(Protocol::Resp2) };
        let got = run_in(&mut machine, &mut host, code, &[], &[]);
        assert!(
            got.contains("Script killed by user with SCRIPT KILL") || got.contains("error"),
            "{code}: {got}"
        );
        // The next script runs normally.
        let mut host = MockHost::new(Protocol::Resp2);
        let code = "local n = 0 for i = 1, 1e5 do n = n + 1 end return n";
        assert_eq!(run_in(&mut machine, &mut host, code, &[], &[]), ":100000\r\n");
    }
}

#[test]
fn libraries_register_functions() {
    let mut machine = machine();
    let mut host = MockHost::new(Protocol::Resp2);
    let code = b"local calls = 0
        redis.register_function('f', function(keys, args) calls = calls + 1 return {keys[1], args[1], calls} end)
        redis.register_function{function_name='g', callback=function() return redis.call('count', 1) end,
            flags={'no-writes'}, description='counts'}";
    assert_eq!(machine.load(code, &mut host), Step::Done);
    assert_eq!(machine.take_outcome(), ScriptOutcome::Replied);
    let functions = machine.take_loaded();
    let names: Vec<_> =
        functions.iter().map(|f| (f.name.clone(), f.flags.names().count())).collect();
    assert_eq!(names, [(b"f".to_vec(), 0), (b"g".to_vec(), 1)]);
    machine.insert_library(7, functions);
    let args: OwnedArgs = [b"x".as_slice()].into_iter().collect();
    for calls in 1..3 {
        machine.run_function(7, b"f", args.as_args(), args.as_args(), &mut host);
        assert_eq!(
            host.reply.as_bytes(),
            format!("*3\r\n$1\r\nx\r\n$1\r\nx\r\n:{calls}\r\n").as_bytes()
        );
        host.reply.truncate(0);
    }
    for (code, want) in [
        ("x", "ERR Error compiling function: user_function:1: '=' expected near '<eof>'"),
        ("redis.call('get', 'x')", "attempted to access nonexistent global variable 'call'"),
        ("string.rep('x', 1)", "attempted to access nonexistent global variable 'string'"),
        ("redis.register_function('a b', function() end)", "can only contain letters"),
        ("redis.register_function('a')", "only applicable to Lua table"),
        ("redis.register_function({function_name='a'})", "must get a callback argument"),
        ("a = 1", "readonly table"),
    ] {
        machine.load(code.as_bytes(), &mut host);
        let ScriptOutcome::Failed { text, .. } = machine.take_outcome() else {
            panic!("{code} is loaded")
        };
        assert!(text.contains(want), "{code}: {text}");
    }
}
