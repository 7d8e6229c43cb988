//! Lua expressions and their expected results, as returned by Redis 7.0.

use mlua::{Lua, MultiValue, StdLib, Value};

/// An interpreter with the libraries in it and no sandbox.
fn lua() -> Lua {
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, Default::default());
    let lua = lua.expect("Lua starts");
    for (name, table) in super::tables(&lua).expect("the libraries are made") {
        lua.globals().set(name, table).expect("globals can be set");
    }
    lua
}

/// The results of an expression or the error that it raises, as text.
fn result(lua: &Lua, expression: &str) -> String {
    let code = format!("return select(2, pcall(function() return {expression} end))");
    let results: MultiValue = lua
        .load(code)
        .set_name("=script")
        .eval()
        .unwrap_or_else(|error| panic!("{expression}: {error}"));
    let text = |value: &Value| match value {
        Value::String(text) => printable(&text.as_bytes()),
        Value::Table(_) => "table".to_owned(),
        Value::LightUserData(_) => "null".to_owned(),
        other => other.to_string().expect("a simple value"),
    };
    results.iter().map(text).collect::<Vec<_>>().join(" ")
}

/// Keeps printable characters and escapes other bytes numerically.
fn printable(bytes: &[u8]) -> String {
    let letter = |byte: &u8| match byte {
        b' '..=b'~' => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    bytes.iter().map(letter).collect()
}

fn check(rows: &[(&str, &str)]) {
    let lua = lua();
    for (expression, want) in rows {
        assert_eq!(result(&lua, expression), *want, "{expression}");
    }
}

#[test]
fn json_is_encoded() {
    check(&[
        ("cjson.encode({1, 2.5, 'a', true, cjson.null})", r#"[1,2.5,"a",true,null]"#),
        ("cjson.encode({})", "{}"),
        (r#"cjson.encode('/"\\\127\1')"#, r#""\/\"\\\u007f\u0001""#),
        ("cjson.encode({[1]=1, [2]=2, [4]=1})", "[1,2,null,1]"),
        ("cjson.encode({1, [1.5]=2})", r#"{"1":1,"1.5":2}"#),
        ("cjson.encode(0.1 + 0.2)", "0.3"),
        ("cjson.encode(1e14)", "1e+14"),
        ("cjson.encode(123456789012345678)", "1.2345678901235e+17"),
        ("cjson.encode(-0)", "-0"),
        (
            "cjson.encode({[1]=1, [20]=2})",
            "script:1: Cannot serialise table: excessively sparse array",
        ),
        (
            "cjson.encode({[true]=1})",
            "script:1: Cannot serialise boolean: table key must be a number or string",
        ),
        ("cjson.encode(print)", "script:1: Cannot serialise function: type not supported"),
        ("cjson.encode(0/0)", "script:1: Cannot serialise number: must not be NaN or Inf"),
        ("cjson.encode(1, 2)", "script:1: bad argument #1 to 'encode' (expected 1 argument)"),
    ]);
}

/// The fast paths for formatting and parsing numbers match C.
#[test]
fn numbers_are_written_and_read_as_in_c() {
    let code = "
        math.randomseed(1)
        for _ = 1, 20000 do
            local size = 10 ^ math.random(-6, 16)
            local decimals = math.random(0, 12)
            local number = tonumber(string.format('%.' .. decimals .. 'f', (math.random() - .5) * size))
            for _, number in ipairs({number, number * (1 + 2 ^ -52), math.floor(number)}) do
                local text = string.format('%.14g', number)
                assert(cjson.encode(number) == text, text)
                local digits = string.format('%.' .. decimals .. 'f', number)
                assert(cjson.decode(digits) == tonumber(digits), digits)
            end
        end";
    lua().load(code).exec().expect("every number is the same");
}

#[test]
fn json_is_decoded() {
    let unexpected = |expected: &str, found: &str, at: u32| {
        format!("script:1: Expected {expected} but found {found} at character {at}")
    };
    check(&[
        (r#"cjson.decode('{"a":[1,{"b":"\\u00e9\\ud83d\\ude00"}]}').a[2].b == 'é😀'"#, "true"),
        ("unpack(cjson.decode('[0x10, 007, +1, 1.5e1, -inf, null]'))", "16 7 1 15 -inf null"),
        ("cjson.decode(5)", "5"),
        ("cjson.decode('[1')", &unexpected("comma or array end", "T_END", 3)),
        (r#"cjson.decode('{"a":1,}')"#, &unexpected("object key string", "T_OBJ_END", 8)),
        (r#"cjson.decode('{"a" 1}')"#, &unexpected("colon", "T_NUMBER", 6)),
        ("cjson.decode('[1 2]')", &unexpected("comma or array end", "T_NUMBER", 4)),
        (r#"cjson.decode('"a\\x"')"#, &unexpected("value", "invalid escape code", 3)),
        (r#"cjson.decode('"abc')"#, &unexpected("value", "unexpected end of string", 5)),
        (r#"cjson.decode('"\\ud800"')"#, &unexpected("value", "invalid unicode escape code", 2)),
        ("cjson.decode('')", &unexpected("value", "T_END", 1)),
        ("cjson.decode('1 2')", &unexpected("the end", "T_NUMBER", 3)),
        ("cjson.decode('1\\0002')", "script:1: JSON parser does not support UTF-16 or UTF-32"),
        ("cjson.decode({})", "script:1: bad argument #1 to 'decode' (string expected, got table)"),
    ]);
}

#[test]
fn json_has_settings() {
    check(&[
        ("cjson.encode_max_depth()", "1000"),
        ("cjson.encode_sparse_array()", "false 2 10"),
        ("cjson.encode_invalid_numbers()", "false"),
        (
            "cjson.encode_max_depth(0)",
            "script:1: bad argument #1 to 'encode_max_depth' \
             (expected integer between 1 and 2147483647)",
        ),
        (
            "cjson.encode_max_depth(1, 2)",
            "script:1: bad argument #2 to 'encode_max_depth' (found too many arguments)",
        ),
        (
            "cjson.encode_sparse_array('maybe')",
            "script:1: bad argument #1 to 'encode_sparse_array' (invalid option 'maybe')",
        ),
        ("cjson.encode_number_precision(3), cjson.encode(3.14159)", "3 3.14"),
        ("cjson.new().encode(3.14159)", "3.14159"),
    ]);
}

#[test]
fn decoded_arrays_are_marked_if_enabled() {
    check(&[
        ("cjson.encode(cjson.decode('{\"a\":[]}'))", r#"{"a":{}}"#),
        ("cjson.decode_array_with_array_mt(true)", "true"),
        ("cjson.encode(cjson.decode('{\"a\":[],\"b\":{}}').a)", "[]"),
        ("cjson.encode(cjson.decode('{}'))", "{}"),
        ("getmetatable(cjson.decode('[]')).__is_cjson_array", "true"),
        (
            "(function() getmetatable(cjson.decode('[]')).__is_cjson_array = 1 end)()",
            "script:1: Attempt to modify a readonly table",
        ),
        ("cjson.encode(setmetatable({}, {__is_cjson_array = true}))", "[]"),
    ]);
}

#[test]
fn settings_are_reset_between_scripts() {
    let lua = lua();
    assert_eq!(result(&lua, "cjson.encode_max_depth(5)"), "5");
    super::SharedSettings::of(&lua).expect("there is memory").reset();
    assert_eq!(result(&lua, "cjson.encode_max_depth()"), "1000");
}

#[test]
fn msgpack_round_trips() {
    check(&[
        ("cmsgpack.pack(1, 'a', {1}, {a=1})", r"\x01\xa1a\x91\x01\x81\xa1a\x01"),
        ("cmsgpack.pack(2^63)", r"\xca_\x00\x00\x00"),
        ("cmsgpack.pack(-2^63)", r"\xd3\x80\x00\x00\x00\x00\x00\x00\x00"),
        ("cmsgpack.pack()", "script:1: bad argument #0 to 'pack' (MessagePack pack needs input.)"),
        ("(function() local t = {} t[1] = t return #cmsgpack.pack(t) end)()", "17"),
        ("cmsgpack.unpack('')", ""),
        ("cmsgpack.unpack('\\1\\161a')", "1 a"),
        ("cmsgpack.unpack('\\207\\255\\255\\255\\255\\255\\255\\255\\255')", "-1"),
        ("cmsgpack.unpack('\\146\\1')", "script:1: Missing bytes in input."),
        ("cmsgpack.unpack('\\193')", "script:1: Bad data format in input."),
        ("cmsgpack.unpack('\\129\\192\\1')", "table index is nil"),
        ("cmsgpack.unpack_one('\\1\\2\\3')", "1 1"),
        ("cmsgpack.unpack_one('\\1\\2\\3', 2)", "-1 3"),
        ("cmsgpack.unpack_limit('\\1\\2\\3', 2)", "2 1 2"),
        (
            "cmsgpack.unpack_one('\\1\\2\\3', 4)",
            "script:1: Start offset 4 greater than input length 3.",
        ),
        (
            "cmsgpack.unpack_limit('\\1\\2\\3', -1, 1)",
            "script:1: Invalid request to unpack with offset of 1 and limit of 3.",
        ),
    ]);
}

#[test]
fn structs_are_packed_and_unpacked() {
    check(&[
        ("struct.pack('>I2>I4i', 1, 2, -1)", r"\x00\x01\x00\x00\x00\x02\xff\xff\xff\xff"),
        ("struct.pack('!4bi', 1, 2)", r"\x01\x00\x00\x00\x02\x00\x00\x00"),
        ("struct.unpack('bc0', '\\3abc')", "abc 5"),
        ("struct.size('!8bd')", "16"),
        ("struct.pack('i')", "script:1: bad argument #2 to 'pack' (number expected, got nil)"),
        ("struct.pack('z', 1)", "script:1: bad argument #1 to 'pack' (invalid format option 'z')"),
        ("struct.pack('c5', 'abc')", "script:1: bad argument #3 to 'pack' (string too short)"),
        ("struct.unpack('c0', 'abc')", "script:1: format 'c0' needs a previous size"),
        ("struct.unpack('s', 'abc')", "script:1: unfinished string in data"),
        ("struct.size('s')", "script:1: bad argument #1 to 'size' (option 's' has no fixed size)"),
    ]);
}

#[test]
fn bit_operations_match_redis() {
    check(&[
        ("bit.tohex(255, 4), bit.tohex(255, -4), bit.tohex(255)", "00ff 00FF 000000ff"),
        ("bit.band(7, 5, 12), bit.bor(1, 2, 4), bit.bxor(7, 5), bit.bnot(0)", "4 7 2 -1"),
        (
            "bit.rol(0x12345678, 12), bit.arshift(-256, 8), bit.rshift(-256, 8)",
            "1164411171 -1 16777215",
        ),
        ("bit.bnot(1e20)", "-2025163841"),
        ("bit.band()", "script:1: bad argument #1 to 'band' (number expected, got no value)"),
    ]);
}

#[test]
fn patterns_match_as_in_lua() {
    check(&[
        ("('key = value'):match('^(%w+)%s*=%s*(%w+)$')", "key value"),
        ("('THE (quick) fox'):find('%((%a+)%)')", "5 11 quick"),
        ("('hello world'):gsub('o', '0', 1)", "hell0 world 1"),
        ("('abc'):gsub('%w', '%0%0')", "aabbcc 3"),
        ("('a,b'):gsub('(%w),(%w)', '%2,%1')", "b,a 1"),
        ("('$name is $age'):gsub('%$(%w+)', {name = 'Lua'})", "Lua is $age 2"),
        ("('f(a(b)c)d'):match('%b()')", "(a(b)c)"),
        ("('THE (quick) fox'):gsub('%f[%a]%a+', string.len)", "3 (5) 3 3"),
        ("('abc'):find('b', 1, true)", "2 2"),
        ("('abc'):find('')", "1 0"),
        ("('x'):rep(300):find(('x?'):rep(300))", "script:1: pattern too complex"),
        ("('a'):find('[a')", "script:1: malformed pattern (missing ']')"),
        ("('a'):gsub('a', '%2')", "script:1: invalid capture index"),
    ]);
}

/// In C, this search would run for a minute and could not be interrupted.
#[test]
fn long_searches_can_be_interrupted() {
    let lua = lua();
    let often = mlua::HookTriggers::new().every_nth_instruction(1_000_000);
    lua.set_hook(often, |_, _| Err(mlua::Error::runtime("it is over"))).expect("it is set");
    let result = result(&lua, "('a'):rep(3000):find('.-.-b')");
    assert!(result.contains("it is over"), "{result}");
}

/// Inputs that once crashed or compromised Redis give an ordinary error or result.
#[test]
fn known_redis_cves_do_not_apply() {
    check(&[
        // CVE-2018-11218: messages that would overflow the C stack.
        (
            "cmsgpack.unpack(string.rep('\\145', 1000000))",
            "script:1: stack overflow (too many return values at once; \
             use unpack_one or unpack_limit instead.)",
        ),
        ("cmsgpack.unpack('\\221\\255\\255\\255\\255')", "script:1: Missing bytes in input."),
        ("cmsgpack.unpack('\\219\\255\\255\\255\\255a')", "script:1: Missing bytes in input."),
        // CVE-2018-11219 and CVE-2020-14147: sizes that overflow.
        (
            "struct.unpack('c2147483647', 'abcd', 2)",
            "script:1: bad argument #2 to 'unpack' (data string too short)",
        ),
        (
            "struct.unpack('i', 'abcd', -1)",
            "script:1: bad argument #2 to 'unpack' (data string too short)",
        ),
        ("struct.pack('I99999999999', 1)", "script:1: integral size overflow"),
        ("struct.pack('i33', 1)", "script:1: integral size 33 is larger than limit of 32"),
        // CVE-2022-24834: a string whose escaped length overflowed an int. Here, reaching the
        // buffer limit is an error.
        ("cjson.encode(string.rep('\\1', 1000000))", "script:1: not enough memory"),
        // CVE-2024-31449: `i32::MIN` cannot be negated.
        ("bit.tohex(65535, -2147483648)", "0000FFFF"),
        // Nested tables use no native stack, whatever their depth.
        (
            "cjson.new().decode_max_depth(1000000), cjson.decode(string.rep('[', 1001))",
            "script:1: Found too many nested data structures (1001) at character 1001",
        ),
        (
            "(function() local j, t = cjson.new(), {} j.encode_max_depth(1000000) \
             for _ = 1, 7000 do t = {t} end return #j.encode(t) end)()",
            "14002",
        ),
    ]);
}

/// Tables with shared subtables can expand to output of any size.
#[test]
fn unbounded_results_are_rejected() {
    let lua = lua();
    let code = "(function() local t = {} for _ = 1, 60 do t = {t, t} end return %(t) end)()";
    let result = result(&lua, &code.replace('%', "cjson.encode"));
    assert_eq!(result, "script:1: not enough memory");
}

/// A Lua error skips our frames, so anything a library function owned would leak.
#[test]
fn library_functions_own_no_heap_memory() {
    let sources = [
        ("bit", include_str!("bit.rs")),
        ("cjson", include_str!("cjson/mod.rs")),
        ("cjson decode", include_str!("cjson/decode.rs")),
        ("cjson encode", include_str!("cjson/encode.rs")),
        ("cmsgpack", include_str!("cmsgpack.rs")),
        ("patterns", include_str!("patterns.rs")),
        ("layout", include_str!("layout.rs")),
    ];
    for (name, source) in sources {
        for owner in ["Vec", "String::", "Box", "Rc<", "format!(", "vec!", "to_owned", "to_vec"] {
            assert!(!source.contains(owner), "{name} has a {owner}");
        }
        assert!(!source.contains("unsafe"), "{name} has unsafe code, which belongs in `stack`");
    }
}
