//! Fuzzes `cjson`, `cmsgpack`, `struct` and Lua patterns. Every input must produce a result or an error, and decoded
//! values must round-trip. Some runs hit Lua's memory limit at an arbitrary point.

use mlua::{Function, Lua, StdLib, Table};

/// One function per library.
const CHECKS: &str = r#"
local function stable(read, write, text)
    -- Once written, nothing is lost any more.
    local known, value = pcall(read, text)
    local written, first = pcall(write, value)
    if not (known and written) then return end
    known, value = pcall(read, first)
    if not known then return end
    written, first = pcall(write, value)
    assert(written, first)
    local second = write(read(first))
    assert(#first == #second, first .. ' then ' .. second)
end
local json = {cjson, cjson.new(), cjson.new(), cjson.new()}
json[2].decode_invalid_numbers(false)
json[2].encode_invalid_numbers('null')
json[3].decode_array_with_array_mt(true)
json[3].encode_sparse_array(true, 1, 1)
json[4].decode_max_depth(100000)
json[4].encode_max_depth(100000)
local function all(...) return {n = select('#', ...), ...} end
return {
    cjson = function(text, choice)
        local json = json[choice % 4 + 1]
        stable(json.decode, json.encode, text)
    end,
    cmsgpack = function(text, choice)
        stable(
            function(text) return all(cmsgpack.unpack(text)) end,
            function(values) return cmsgpack.pack(unpack(values, 1, values.n)) end,
            text
        )
        pcall(cmsgpack.unpack_limit, text, choice % 7, choice)
        pcall(cmsgpack.unpack_one, text, choice - 2)
    end,
    struct = function(text, choice)
        local format, data = text:sub(1, choice), text:sub(choice + 1)
        local read = all(pcall(struct.unpack, format, data, #data % 5))
        local written, packed = pcall(struct.pack, format, unpack(read, 2, read.n))
        local sized, size = pcall(struct.size, format)
        assert(not (written and sized) or size == #packed, format)
    end,
    patterns = function(text, choice)
        local pattern, text = text:sub(1, choice % 64), text:sub(choice % 64 + 1)
        -- Where a pattern ends that nothing is special in.
        pattern = pattern:gsub('%z.*', '')
        local found, from = pcall(string.find, text, pattern)
        local replaced, _, count = pcall(string.gsub, text, pattern, '%0', 1)
        assert(not (found and replaced) or (from ~= nil) == (count == 1), pattern)
        pcall(string.gsub, text, pattern, '%1%2')
        pcall(function() for _ in text:gmatch(pattern) do end end)
    end,
}
"#;

thread_local! {
    static LUA: (Lua, Table) = {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, Default::default()).expect("Lua starts");
        for (name, table) in slotward_script::library_tables(&lua).expect("libraries") {
            lua.globals().set(name, table).expect("globals can be set");
        }
        // Interrupt long-running scripts, as the server does.
        let often = mlua::HookTriggers::new().every_nth_instruction(1_000_000);
        lua.set_hook(often, |_, _| Err(mlua::Error::runtime("too long"))).expect("it is set");
        let checks = lua.load(CHECKS).eval().expect("the checks compile");
        (lua, checks)
    };
}

/// Passes the input to the library that `check` selects. The first two bytes choose the mode and the memory limit.
pub fn check_library(check: &str, bytes: &[u8]) {
    let [choice, room, text @ ..] = bytes else { return };
    LUA.with(|(lua, checks)| {
        let check: Function = checks.get(check).expect("it is among the checks");
        let text = lua.create_string(text).expect("short");
        // The limit is usually ample, but sometimes low enough to fail partway through.
        let room = if *room < 200 { 64 << 20 } else { usize::from(*room - 200) * 256 };
        lua.set_memory_limit(lua.used_memory() + room).expect("this Lua has limits");
        let result = check.call::<()>((text, *choice));
        lua.set_memory_limit(0).expect("this Lua has limits");
        if let Err(error) = result {
            let text = error.to_string();
            assert!(text.contains("memory") || text.contains("too long"), "{text}");
        }
        lua.gc_collect().expect("no finalizer fails");
    });
}
