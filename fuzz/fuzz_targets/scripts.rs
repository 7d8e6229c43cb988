//! Runs random scripts with arbitrary arguments and command replies. Each must return a valid reply or an error. A
//! script classified as using only its declared keys must not access others.
#![no_main]

use std::cell::RefCell;
use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use slotward_resp::{Args, OwnedArgs, Protocol, Reply, decode_value};
use slotward_script::{
    CallOutcome, Host, KeyPositions, Machine, PropagationTargets, Script, ScriptOutcome, Step, Tick,
};

/// Script fragments, including constructs that could hide an undeclared key.
const PARTS: &str = r#"
redis.call('get', KEYS[1]) ¦ redis.call('get', a) ¦ redis.pcall('set', KEYS[2], b) ¦
redis.call('get', k) ¦ redis.call('get', KEYS[i]) ¦ redis.call('echo', ARGV[1]) ¦
local a = KEYS[1] ¦ local a, b = KEYS[1], KEYS[2] ¦ local a = ARGV[1] ¦ a = ARGV[1] ¦
a, b = b, 'x' ¦ local k ¦ k = 'x' ¦ local b = redis.call('get', KEYS[1]) ¦ local b = a ¦
for i = 1, #KEYS do ¦ for i, k in ipairs(KEYS) do ¦ for k in pairs(ARGV) do ¦ for a = 1, 2 do ¦
while a do ¦ repeat ¦ until a ¦ do ¦ end ¦ if a then ¦ else ¦ elseif b then ¦ break ¦
KEYS[1] = 'x' ¦ KEYS[#KEYS + 1] = 'x' ¦ KEYS = {'x'} ¦ local KEYS = ARGV ¦ local t = KEYS ¦
t[1] = 'x' ¦ table.insert(KEYS, 1, 'x') ¦ table.sort(KEYS, function() KEYS[1] = 'x' end) ¦
rawset(KEYS, 1, 'x') ¦ setmetatable(KEYS, {__index = function() return 'x' end}) ¦ unpack(KEYS) ¦
local redis = {call = function() end} ¦ redis = nil ¦ local call = redis.call ¦ call('get', 'x') ¦
local function f(a) ¦ local f = function(KEYS) ¦ function(...) ¦ f('x') ¦ f(ARGV) ¦ f() ¦
return a ¦ return {KEYS, ARGV} ¦ return ¦ a ¦ b ¦ 'x' ¦ ( ¦ ) ¦ { ¦ } ¦ [ ¦ ] ¦ , ¦ = ¦ .. ¦ ; ¦
-- ¦ --[[ ¦ ]] ¦ [[ ¦ [==[ ¦ ]==] ¦ NEWLINE ¦ ' ¦ " ¦ \ ¦ # ¦ 1 ¦ nil ¦ not ¦
(redis).call('get', 'x') ¦ redis['call']('get', 'x') ¦ redis.call('sort', KEYS[1], 'by', 'x*') ¦
_G.KEYS = {'x'} ¦ getfenv().KEYS = {'x'} ¦ loadstring(ARGV[1])() ¦ redis.call(ARGV[1], ARGV[2]) ¦
redis.call('get', KEYS[1] .. 'x') ¦ redis.call('get', (KEYS[1])) ¦ redis.call('get', a or 'x') ¦
return cjson.encode(redis.call('echo', 'x')) ¦ redis.setresp(3) ¦ return redis.call('echo', 'x') ¦
return {map = {[a] = b}} ¦ return {err = ARGV[1]} ¦ return {big_number = ARGV[1], ok = ARGV[1]}
"#;

fn keys_of(command: &[u8]) -> Option<KeyPositions> {
    match command {
        b"get" | b"set" => Some(KeyPositions::Range { first: 1, last: 1, step: 1 }),
        b"echo" => Some(KeyPositions::None),
        _ => None,
    }
}

struct World {
    reply: Reply,
    /// The reply to every command, if it is valid RESP.
    answer: Vec<u8>,
    uses_only_declared_keys: bool,
    code: String,
    ticks: u32,
}

impl Host for World {
    fn call(&mut self, argv: Args<'_>, reply: &mut Reply) -> CallOutcome {
        let touches = !argv[0].eq_ignore_ascii_case(b"echo") && argv.len() > 1;
        if self.uses_only_declared_keys && touches {
            assert!([b"k1", b"k2"].iter().any(|key| &argv[1] == *key), "{}", self.code);
        }
        if self.answer.is_empty() {
            reply.bulk(&argv[argv.len() - 1])
        } else {
            reply.raw(&self.answer)
        }
        CallOutcome::Replied
    }

    fn tick(&mut self) -> Tick {
        self.ticks += 1;
        if self.ticks > 20 { Tick::Kill } else { Tick::Continue }
    }

    fn reply(&mut self) -> &mut Reply {
        &mut self.reply
    }

    fn log(&mut self, _: u8, _: &[u8]) {}

    fn allows(&mut self, _: Args<'_>) -> Option<bool> {
        None
    }

    fn set_propagation(&mut self, _: PropagationTargets) {}

    fn cpu_seconds(&mut self) -> f64 {
        0.0
    }
}

thread_local! {
    static MACHINE: RefCell<Machine> = RefCell::new(Machine::new(32 << 20, 1).expect("memory"));
}

/// Compiles the code, appending any missing `end` keywords.
fn compile(machine: &mut Machine, code: &mut String) -> Option<Arc<Script>> {
    for _ in 0..8 {
        let script = Arc::new(Script::new(code.as_bytes(), &keys_of).ok()?);
        match machine.compile(&script) {
            Ok(()) => return Some(script),
            Err(error) if error.contains("'end' expected") => code.push_str("\nend"),
            Err(_) => return None,
        }
    }
    None
}

fuzz_target!(|bytes: &[u8]| {
    let mut pieces = bytes.splitn(3, |byte| *byte == 0xff);
    let parts = pieces.next().unwrap_or_default();
    let answer = pieces.next().unwrap_or_default();
    let argument = pieces.next().unwrap_or_default();
    let known: Vec<_> = PARTS.split('¦').map(str::trim).collect();
    let parts = parts.iter().map(|part| known[usize::from(*part) % known.len()]);
    let mut code = parts.collect::<Vec<_>>().join(" ").replace("NEWLINE", "\n");
    let Some(script) = MACHINE.with_borrow_mut(|machine| compile(machine, &mut code)) else {
        return;
    };
    let is_reply = matches!(decode_value(answer), Ok(Some((_, end))) if end == answer.len());
    let mut world = World {
        reply: Reply::new(
            Vec::new(),
            if argument.len() % 2 == 0 { Protocol::Resp2 } else { Protocol::Resp3 },
        ),
        answer: if is_reply { answer.to_vec() } else { Vec::new() },
        uses_only_declared_keys: script.uses_only_declared_keys(),
        code,
        ticks: 0,
    };
    MACHINE.with_borrow_mut(|machine| {
        let keys: OwnedArgs = [b"k1".as_slice(), b"k2"].into_iter().collect();
        let args: OwnedArgs = [argument, b"x"].into_iter().collect();
        let step = machine.run(script.sha(), keys.as_args(), args.as_args(), &mut world);
        assert_eq!(step, Step::Done);
        if machine.take_outcome() == ScriptOutcome::Replied {
            let reply = world.reply.as_bytes();
            let whole = matches!(decode_value(reply), Ok(Some((_, end))) if end == reply.len());
            assert!(whole, "{}: {}", world.code, reply.escape_ascii());
        }
        script.mark_removed();
    });
});
