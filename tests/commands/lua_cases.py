"""Random expressions for the libraries of scripts, and a script that tells what they come to.

Values are compared as text: strings byte by byte, numbers to the last bit, tables by sorted keys.
JSON that is written keeps its order, which follows from Lua's tables.
"""

import random

# `show` writes any value; `try` calls a function and shows its results or its error.
PRELUDE = r"""
local function show(v)
  local t = type(v)
  if t == 'string' then return '"' .. v:gsub('[^%w ]', function(c) return string.format('\\%03d', c:byte()) end) .. '"' end
  if t == 'number' then return v == v and string.format('%.17g', v) or 'nan' end
  if t ~= 'table' then return v == cjson.null and 'null' or tostring(v) end
  local parts = {}
  for k, w in pairs(v) do parts[#parts + 1] = show(k) .. '=' .. show(w) end
  table.sort(parts)
  return '{' .. table.concat(parts, ',') .. '}'
end
local function try(f)
  local r = {pcall(f)}
  local parts = {tostring(r[1])}
  for i = 2, table.maxn(r) do parts[i] = show(r[i]) end
  return table.concat(parts, ' ')
end
local out = {}
"""


def script(expressions):
    """A script that returns one line of text for each expression."""
    lines = [f"out[#out + 1] = try(function() return {expression} end)" for expression in expressions]
    return "\n".join([PRELUDE, *lines, "return out"])


def quoted(data):
    return '"' + "".join(f"\\{byte:03}" for byte in data) + '"'


class Cases:
    """Expressions that follow from a seed."""

    def __init__(self, seed):
        self.random = random.Random(seed)

    def expression(self):
        return self.random.choice([
            self.encode, self.decode, self.decode, self.pack, self.unpack, self.unpack,
            self.struct_pack, self.struct_unpack, self.struct_size, self.bit, self.pattern, self.pattern,
        ])()

    def number(self):
        pick = self.random
        return pick.choice([
            lambda: str(pick.randrange(-3, 20)),
            lambda: str(pick.choice([1, -1]) * 2 ** pick.randrange(70) + pick.randrange(-2, 3)),
            lambda: repr(pick.uniform(-1000, 1000)),
            lambda: str(pick.randrange(-10 ** 6, 10 ** 6) / 10 ** pick.randrange(7)),
            lambda: f"{pick.uniform(-10, 10)}e{pick.randrange(-320, 308)}",
            lambda: pick.choice(["0", "-0", "0/0", "1/0", "-1/0", "1e15", "123456789012345678"]),
        ])()

    def data(self, most=12):
        pick = self.random
        alphabet = pick.choice([b"abc /\"\\\x00\x7f\x80\xff\n\t", bytes(range(256)), b"az"])
        length = pick.randrange(most) if most < 12 else pick.choice([pick.randrange(most), 0, 1, 31, 32, 40])
        return bytes(pick.choice(alphabet) for _ in range(length))

    def value(self, depth=0):
        pick = self.random
        kind = pick.randrange(12 if depth < 4 else 7)
        if kind < 3:
            return self.number()
        if kind < 5:
            return quoted(self.data())
        if kind < 7:
            return pick.choice(["true", "false", "nil", "cjson.null", "tostring"])
        count = pick.choice([0, 1, 2, 3, 5, 17])
        if kind < 10:
            return "{" + ",".join(self.value(depth + 1) for _ in range(count)) + "}"
        # Short ones: from 32 bytes on, the Lua of Redis puts them in another order.
        keys = [pick.choice([quoted(self.data(4)), f'"k{n}"', f'"k{n}"', self.number(), str(n + 1), "true"])
                for n in range(count)]
        return "{" + ",".join(f"[{key}]={self.value(depth + 1)}" for key in keys if key != "0/0") + "}"

    def encode(self):
        setting = self.random.choice([
            "", "", "", "j.encode_sparse_array(true)", "j.encode_sparse_array(false, 0)",
            "j.encode_sparse_array(true, 1, 3)", "j.encode_max_depth(2)", "j.encode_number_precision(3)",
            "j.encode_invalid_numbers(true)", "j.encode_invalid_numbers('null')", "j.encode_keep_buffer(false)",
            "j.encode_number_precision(15)", "j.encode_max_depth(0)", "j.encode_sparse_array('no')",
            "j.encode_sparse_array(1,2,3,4)", "j.encode_invalid_numbers(2)", "j.encode_number_precision('x')",
        ])
        return f"(function() local j = cjson.new() local a = {{{setting}}} return j.encode({self.value()}), a end)()"

    def json(self, depth=0):
        pick = self.random
        kind = pick.randrange(10 if depth < 4 else 6)
        space = lambda: pick.choice(["", "", "", " ", "\n\t"])
        if kind < 2:
            return pick.choice([
                str(pick.randrange(-100, 100)), repr(pick.uniform(-1e3, 1e3)), "1e5", "-0", "007", "0x1F", "1.", "1.5E-3",
                "123456789012345678901234567890", "0.1234567890123456789", "-", "+1", "inf", "-Infinity", "NaN", "nan",
                "nAn(12)", "1e999", "1e-999", "0x", "1.2.3", "99999999999999.5", "0.30000000000000004", "-0.0",
            ])
        if kind < 5:
            letters = ["a", "é", "\\n", "\\u0041", "\\u00e9", "\\ud83d\\ude00", "\\/", "\\\"", "\\\\", " ", "\\u0000"]
            if pick.random() < .1:
                letters += ["\\x", "\\ud83d", "\\ude00", "\\u12", "\\ud83dx", "\\uD83D\\u0041", "\0"]
            return '"' + "".join(pick.choice(letters) for _ in range(pick.randrange(8))) + '"'
        if kind < 6:
            return pick.choice(["true", "false", "null", "tru", "nul", "False"])
        count = pick.choice([0, 1, 2, 5])
        if kind < 8:
            return "[" + ",".join(space() + self.json(depth + 1) + space() for _ in range(count)) + "]"
        return "{" + ",".join(f'{space()}"k{pick.randrange(9)}"{space()}:{space()}{self.json(depth + 1)}'
                              for _ in range(count)) + space() + "}"

    def damaged(self, data):
        """The bytes, and now and then some of them changed, taken away or doubled."""
        data = bytearray(data)
        while data and self.random.random() < .3:
            at = self.random.randrange(len(data))
            change = self.random.randrange(4)
            if change == 0:
                data[at] = self.random.choice(b'{}[],:"\\0e-tn \x00\xc0\xdd\xff' + bytes([self.random.randrange(256)]))
            elif change == 1:
                del data[at:at + self.random.randrange(4)]
            elif change == 2:
                data[at:at] = data[at:at + 3]
            else:
                del data[at:]
        return bytes(data)

    def decode(self):
        text = quoted(self.damaged(self.json().encode()))
        setting = self.random.choice(["", "", "", "j.decode_invalid_numbers(false)", "j.decode_max_depth(2)"])
        return f"(function() local j = cjson.new() {setting} return j.decode({text}) end)()"

    def pack(self):
        return f"cmsgpack.pack({', '.join(self.value() for _ in range(self.random.choice([0, 1, 1, 1, 3])))})"

    def message(self, depth=0):
        pick = self.random
        marker = pick.choice([pick.randrange(256), pick.randrange(0x80, 0xe0)])
        size = {0xca: 4, 0xcb: 8, 0xcc: 1, 0xcd: 2, 0xce: 4, 0xcf: 8, 0xd0: 1, 0xd1: 2, 0xd2: 4, 0xd3: 8}
        if marker in size:
            return bytes([marker]) + pick.randbytes(size[marker])
        if 0xa0 <= marker < 0xc0:
            return bytes([marker]) + self.data()[:marker & 31].ljust(marker & 31)
        if 0xd9 <= marker <= 0xdf:
            width = {0xd9: 1, 0xda: 2, 0xdb: 4, 0xdc: 2, 0xdd: 4, 0xde: 2, 0xdf: 4}[marker]
            count = pick.randrange(5)
            head = bytes([marker]) + count.to_bytes(width, "big")
            if marker <= 0xdb:
                return head + self.data()[:count].ljust(count)
        elif 0x80 <= marker < 0xa0:
            count, head = marker & 3, bytes([marker & 0xf3])
        else:
            return bytes([marker])
        if depth > 4:
            return b"\x01"
        pairs = marker in (0xde, 0xdf) or marker < 0x90
        return head + b"".join(self.message(depth + 1) for _ in range(count * (2 if pairs else 1)))

    def unpack(self):
        pick = self.random
        data = quoted(self.damaged(b"".join(self.message() for _ in range(pick.choice([0, 1, 1, 1, 2, 4])))))
        offset = pick.choice(["", ", 0", ", 1", ", 2", ", 100", ", -1"])
        return pick.choice([
            f"cmsgpack.unpack({data})",
            f"cmsgpack.unpack_one({data}{offset})",
            f"cmsgpack.unpack_limit({data}, {pick.choice([0, 1, 2, 5, -1])}{offset})",
        ])

    def format(self):
        pick = self.random
        options = ["<", ">", "!", "!4", "!2", "!8", " ", "x", "b", "B", "h", "H", "l", "L", "T", "f", "d", "s", "c0", "c",
                   "c3", "i", "I", "i1", "i2", "i3", "I4", "i8", "I8", "i9", "I16", "i32"]
        if pick.random() < .1:
            options += ["z", "!3", "i33", "I99999999999", "!0", "%", "i0", "\\200", "Q", "7", "\\0"]
        return '"' + "".join(pick.choice(options) for _ in range(pick.randrange(8))) + '"'

    def struct_pack(self):
        values = [self.random.choice([self.number(), self.number(), quoted(self.data())])
                  for _ in range(self.random.choice([8, 8, 8, 2, 0]))]
        return f"struct.pack({', '.join([self.format(), *values])})"

    def struct_unpack(self):
        data = self.random.randbytes(self.random.choice([0, 3, 8, 20, 60]))
        if self.random.random() < .5:
            data = bytes(byte % 4 for byte in data)
        position = self.random.choice(["", "", "", ", 1", ", 2", ", 7", ", 0", ", -1", ", 1000"])
        return f"struct.unpack({self.format()}, {quoted(data)}{position})"

    def struct_size(self):
        return f"struct.size({self.format()})"

    def bit(self):
        pick = self.random
        name = pick.choice(["tobit", "bnot", "band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror",
                            "bswap", "tohex"])
        values = [pick.choice([self.number, self.number, self.number, lambda: "'12'", lambda: "'x'", lambda: "nil"])()
                  for _ in range(pick.choice([0, 1, 2, 2, 2, 3]))]
        if name == "tohex" and len(values) > 1:
            # The lowest integer ends a server that is a little older (CVE-2024-31449).
            values[1] = str(pick.randrange(-12, 12))
        return f"bit.{name}({', '.join(values)})"

    def pattern(self):
        pick = self.random
        items = ["a", "b", ".", "%a", "%d", "%W", "%s", "[ab]", "[^a]", "[a-c%d]", "[]x]", "[%]a]", "x", "()", "(a)",
                 "(.-)", "(", ")", "%1", "%b()", "%f[a]", "%f[%A]", "$", "^", "%%", "(a*b)"]
        if pick.random() < .15:
            items += ["%", "[a", "%b(", "%fa", "%0", "%2", "\\0", "[a-", "[^", "%z", "\\200"]
        pattern = pick.choice(["", "", "^"]) + "".join(
            pick.choice(items) + pick.choice(["", "", "", "*", "+", "-", "?"]) for _ in range(pick.randrange(5)))
        text = quoted(bytes(pick.choice(b"aab b(x)1\x00\xc8a") for _ in range(pick.randrange(20))))
        place = pick.choice(["", "", ", 1", ", 3", ", -2", ", 0", ", 99", ", -99", ", 1, true"])
        new = pick.choice(["'<%0>'", "'%1%2'", "'%1'", "'%'", "'x'", "7", "{a = 1, b = false, ab = 'X'}", "string.upper",
                           "function(...) return select('#', ...) end", "function() end", "function() return {} end", "nil"])
        return pick.choice([
            f'string.find({text}, "{pattern}"{place})',
            f'string.match({text}, "{pattern}"{place.removesuffix(", true")})',
            f'string.gsub({text}, "{pattern}", {new}{pick.choice(["", "", ", 2", ", 0", ", -1"])})',
            f"""(function() local all = {{}} for a, b in ({text}):gmatch("{pattern}") do
                all[#all + 1] = {{a, b}} end return all end)()""".replace("\n", " "),
        ])
