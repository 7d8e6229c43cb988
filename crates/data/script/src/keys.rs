//! Static analysis that detects scripts which access only their declared keys.
//!
//! Such a script needs only the slots of those keys, which are known up front. Any other script may
//! need a slot whose holder is waiting for it, and deadlock. The analysis is therefore
//! conservative: true is a proof, false is not. It covers typical scripts: every command name is a
//! literal; keys are `KEYS[…]`, or locals and loop variables assigned once from `KEYS`; and nothing
//! modifies `KEYS`, aliases `redis` or loads code dynamically.

mod library;

pub use library::library_uses_only_declared_keys;

/// The positions of a command's key arguments. The command name is at index 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyPositions {
    /// The command takes and accesses no keys.
    None,
    /// From `first` to `last` (negative: counted from the end), every `step`th.
    Range {
        /// Index of the first key.
        first: usize,
        /// Index of the last key.
        last: isize,
        /// Distance between consecutive keys.
        step: usize,
    },
}

/// Returns a command's key positions; `None` if they depend on its arguments.
pub type KeyPositionsFn<'a> = &'a dyn Fn(&[u8]) -> Option<KeyPositions>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Token<'a> {
    /// An identifier or keyword.
    Word(&'a [u8]),
    /// A string without escapes.
    Text(&'a [u8]),
    /// A number, or a string with escapes.
    Other,
    Punct(&'a [u8]),
}

use Token::{Punct, Text, Word};

/// Whether the code provably accesses only declared keys.
pub(crate) fn uses_only_declared_keys(code: &[u8], keys_of: KeyPositionsFn<'_>) -> bool {
    tokenize(code).is_some_and(|tokens| Code::new(tokens).uses_only_declared_keys(keys_of))
}

fn tokenize(code: &[u8]) -> Option<Vec<Token<'_>>> {
    let mut tokens = Vec::new();
    let mut at = 0;
    while let Some(token) = next_token(code, &mut at)? {
        tokens.push(token);
    }
    Some(tokens)
}

/// Identifiers that give a script indirect access to any global.
const GLOBAL_ACCESSORS: &[&[u8]] = &[b"_G", b"getfenv", b"setfenv", b"load", b"loadstring"];

struct Code<'a> {
    tokens: Vec<Token<'a>>,
    /// Per token: whether it is inside brackets where no assignment can occur.
    is_bracketed: Vec<bool>,
    /// Locals that hold a declared key, with the token index of their definition.
    key_locals: Vec<(&'a [u8], usize)>,
    /// Token indexes where the initializers of `local a, b = …` start.
    initializers: Vec<usize>,
}

impl<'a> Code<'a> {
    fn new(tokens: Vec<Token<'a>>) -> Code<'a> {
        let mut code = Code::unscanned(tokens);
        code.find_key_locals();
        code
    }

    fn unscanned(tokens: Vec<Token<'a>>) -> Code<'a> {
        Code {
            is_bracketed: mark_bracketed(&tokens),
            tokens,
            key_locals: Vec::new(),
            initializers: Vec::new(),
        }
    }

    fn at(&self, index: usize) -> Option<Token<'a>> {
        self.tokens.get(index).copied()
    }

    fn token_before(&self, index: usize) -> Option<Token<'a>> {
        self.tokens.get(index.checked_sub(1)?).copied()
    }

    fn is_punct(&self, index: usize, punct: &[u8]) -> bool {
        self.at(index) == Some(Punct(punct))
    }

    fn is_word(&self, index: usize, word: &[u8]) -> bool {
        self.at(index) == Some(Word(word))
    }

    /// Whether the identifier at `index` names a variable, not a field.
    fn is_variable(&self, index: usize) -> bool {
        !matches!(self.token_before(index), Some(Punct(b"." | b":")))
    }

    /// Whether the variable at `index` is only read there. False if uncertain.
    fn is_read(&self, index: usize) -> bool {
        match self.token_before(index) {
            Some(Punct(b"(" | b",")) => {
                self.is_bracketed[index]
                    || self.initializers.contains(&index)
                    || self.follows_keys(index)
            }
            Some(Punct(punct)) => !matches!(punct, b")" | b"]" | b"}" | b";" | b"..."),
            Some(Word(word)) => matches!(
                word,
                b"and"
                    | b"or"
                    | b"not"
                    | b"return"
                    | b"if"
                    | b"elseif"
                    | b"while"
                    | b"until"
                    | b"in"
            ),
            _ => false,
        }
    }

    /// Whether `index` is preceded by `=` and one or more `KEYS[n],`.
    fn follows_keys(&self, mut index: usize) -> bool {
        while index >= 5
            && self.is_punct(index - 1, b",")
            && self.is_punct(index - 2, b"]")
            && self.is_punct(index - 4, b"[")
            && self.is_word(index - 5, b"KEYS")
        {
            index -= 5;
            if index > 0 && self.is_punct(index - 1, b"=") {
                return true;
            }
        }
        false
    }

    /// The index after the bracket that closes the one at `open`.
    fn skip_brackets(&self, open: usize) -> Option<usize> {
        let mut depth = 0usize;
        for (index, token) in self.tokens.iter().enumerate().skip(open) {
            match token {
                Punct(b"(" | b"[" | b"{") => depth += 1,
                Punct(b")" | b"]" | b"}") => depth = depth.checked_sub(1)?,
                _ => {}
            }
            if depth == 0 {
                return Some(index + 1);
            }
        }
        None
    }

    fn find_key_locals(&mut self) {
        let mut found = Vec::new();
        let mut initializers = Vec::new();
        for index in 0..self.tokens.len() {
            if self.is_word(index, b"local") {
                self.scan_local_statement(index + 1, &mut found, &mut initializers);
            }
            // `for _, key in ipairs(KEYS) do`
            if self.is_word(index, b"for")
                && self.is_punct(index + 2, b",")
                && let Some(Word(name)) = self.at(index + 3)
                && self.is_loop_over_keys(index + 4)
            {
                found.push((name, index + 3));
            }
        }
        self.initializers = initializers;
        let is_set_once = |(name, definition): &(&[u8], usize)| {
            (0..self.tokens.len()).all(|index| {
                index == *definition
                    || !self.is_word(index, name)
                    || !self.is_variable(index)
                    || self.is_read(index)
            })
        };
        found.retain(is_set_once);
        self.key_locals = found;
    }

    fn is_loop_over_keys(&self, index: usize) -> bool {
        self.is_word(index, b"in")
            && matches!(self.at(index + 1), Some(Word(b"ipairs" | b"pairs")))
            && self.is_punct(index + 2, b"(")
            && self.is_word(index + 3, b"KEYS")
            && self.is_punct(index + 4, b")")
            && self.is_word(index + 5, b"do")
    }

    /// Finds the key locals in a statement such as `local a, b = KEYS[1], ARGV[1]`.
    fn scan_local_statement(
        &self,
        start: usize,
        found: &mut Vec<(&'a [u8], usize)>,
        initializers: &mut Vec<usize>,
    ) {
        let mut names = Vec::new();
        let mut index = start;
        while let Some(Word(name)) = self.at(index) {
            names.push((name, index));
            index += 1;
            if !self.is_punct(index, b",") {
                break;
            }
            index += 1;
        }
        if !self.is_punct(index, b"=") {
            return;
        }
        index += 1;
        for name in names {
            initializers.push(index);
            let is_key = self.is_word(index, b"KEYS");
            // Commas inside a table or parentheses do not separate initializers.
            if matches!(self.at(index), Some(Punct(b"{" | b"("))) {
                return;
            }
            // A single token, optionally followed by one pair of brackets.
            let end = match self.at(index + 1) {
                Some(Punct(b"[" | b"(")) => match self.skip_brackets(index + 1) {
                    Some(end) => end,
                    None => return,
                },
                _ => index + 1,
            };
            let has_more = self.is_punct(end, b",");
            let ends_statement = match self.at(end) {
                None | Some(Punct(b";")) => true,
                Some(Word(word)) => !matches!(word, b"and" | b"or"),
                _ => false,
            };
            if is_key && self.is_punct(index + 1, b"[") && (has_more || ends_statement) {
                found.push(name);
            }
            if !has_more {
                return;
            }
            index = end + 1;
        }
    }

    fn uses_only_declared_keys(&self, keys_of: KeyPositionsFn<'_>) -> bool {
        (0..self.tokens.len()).all(|index| match self.tokens[index] {
            Word(word) if self.is_variable(index) => match word {
                b"KEYS" => self.is_read(index) && self.is_read_only_use(index),
                b"redis" | b"server" => self.is_known_call(index, keys_of),
                // These receive `KEYS`, so they must not be reassigned.
                b"unpack" | b"ipairs" | b"pairs" => self.is_read(index) || self.is_call(index),
                _ => !GLOBAL_ACCESSORS.contains(&word),
            },
            _ => true,
        })
    }

    /// Whether the identifier at `index` starts a function call.
    fn is_call(&self, index: usize) -> bool {
        self.is_punct(index + 1, b"(")
            && !matches!(self.token_before(index), Some(Word(b"function" | b"local")))
    }

    /// Whether the use of `KEYS` at `index` leaves the table unmodified.
    fn is_read_only_use(&self, index: usize) -> bool {
        self.is_punct(index + 1, b"[")
            || self.token_before(index) == Some(Punct(b"#"))
            || self.is_unpacked(index)
            || index >= 3 && self.is_loop_over_keys(index - 3)
    }

    fn is_unpacked(&self, index: usize) -> bool {
        index >= 2
            && self.is_word(index - 2, b"unpack")
            && self.is_variable(index - 2)
            && self.is_punct(index - 1, b"(")
            && self.is_punct(index + 1, b")")
    }

    fn is_known_call(&self, index: usize, keys_of: KeyPositionsFn<'_>) -> bool {
        if !self.is_punct(index + 1, b".") {
            return false;
        }
        match self.at(index + 2) {
            Some(Word(b"call" | b"pcall")) => {}
            Some(Word(_)) => return true,
            _ => return false,
        }
        let Some(args) = self.args(index + 3) else { return false };
        let Some(Text(name)) = args.first().and_then(|(from, to)| self.single_token(*from, *to))
        else {
            return false;
        };
        match keys_of(name) {
            None => false,
            Some(KeyPositions::None) => true,
            Some(KeyPositions::Range { first, last, step }) => {
                self.are_declared(&args, first, last, step)
            }
        }
    }

    fn single_token(&self, from: usize, to: usize) -> Option<Token<'a>> {
        if to == from + 1 { self.at(from) } else { None }
    }

    /// Returns the token range of each argument of the call whose parenthesis is at `open`.
    fn args(&self, open: usize) -> Option<Vec<(usize, usize)>> {
        if !self.is_punct(open, b"(") {
            return None;
        }
        let end = self.skip_brackets(open)? - 1;
        let mut args = Vec::new();
        let mut from = open + 1;
        let mut index = open + 1;
        while index < end {
            match self.tokens[index] {
                Punct(b"(" | b"[" | b"{") => index = self.skip_brackets(index)?,
                Punct(b",") => {
                    args.push((from, index));
                    index += 1;
                    from = index;
                }
                // A comma in a function body does not separate arguments.
                Word(b"function") => return None,
                _ => index += 1,
            }
        }
        args.push((from, end));
        Some(args)
    }

    fn are_declared(
        &self,
        args: &[(usize, usize)],
        first: usize,
        last: isize,
        step: usize,
    ) -> bool {
        let (from, to) = args[args.len() - 1];
        let unpacks_keys =
            to == from + 4 && self.is_word(from + 2, b"KEYS") && self.is_unpacked(from + 2);
        // Any other multi-value expression makes positions relative to the end unknown.
        let is_single_value = !matches!(self.at(to - 1), Some(Punct(b")" | b"...")));
        let last = match usize::try_from(last) {
            Ok(last) => last,
            Err(_) if is_single_value || (unpacks_keys && step == 1) => {
                (args.len() + 1).saturating_sub(last.unsigned_abs() + 1)
            }
            Err(_) => return false,
        };
        (first..=last).step_by(step).take_while(|at| *at < args.len()).all(|at| {
            let (from, to) = args[at];
            self.is_declared(from, to) || (at == args.len() - 1 && unpacks_keys)
        }) && (last < args.len() || is_single_value || unpacks_keys)
    }

    fn is_declared(&self, from: usize, to: usize) -> bool {
        match self.at(from) {
            Some(Word(b"KEYS")) => {
                self.is_punct(from + 1, b"[") && self.skip_brackets(from + 1) == Some(to)
            }
            Some(Word(name)) => {
                to == from + 1 && self.key_locals.iter().any(|(known, _)| *known == name)
            }
            _ => false,
        }
    }
}

fn mark_bracketed(tokens: &[Token<'_>]) -> Vec<bool> {
    let mut open: Vec<bool> = Vec::new();
    let mut in_signature = false;
    let mut is_bracketed = Vec::with_capacity(tokens.len());
    for token in tokens {
        if let Punct(b")" | b"]" | b"}") = token {
            open.pop();
        }
        is_bracketed.push(open.last() == Some(&true));
        match token {
            // The next parentheses hold parameters, followed by a body with statements.
            Word(b"function") => {
                in_signature = true;
                if let Some(last) = open.last_mut() {
                    *last = false;
                }
            }
            Punct(b"(") => open.push(!std::mem::take(&mut in_signature)),
            Punct(b"[" | b"{") => open.push(true),
            _ => {}
        }
    }
    is_bracketed
}

/// Returns the next token. The outer `None` means a lexical error.
#[allow(clippy::option_option)]
fn next_token<'a>(code: &'a [u8], at: &mut usize) -> Option<Option<Token<'a>>> {
    loop {
        while code.get(*at).is_some_and(|byte| byte.is_ascii_whitespace() || *byte == 11) {
            *at += 1;
        }
        if !code[*at..].starts_with(b"--") {
            break;
        }
        *at += 2;
        if skip_long_string(code, at)?.is_none() {
            let rest = &code[*at..];
            *at += rest.iter().position(|byte| matches!(byte, b'\n' | b'\r')).unwrap_or(rest.len());
        }
    }
    let Some(first) = code.get(*at) else { return Some(None) };
    let start = *at;
    let is_in_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let skip_while = |mut at: usize, predicate: &dyn Fn(&u8) -> bool| {
        while code.get(at).is_some_and(predicate) {
            at += 1;
        }
        at
    };
    Some(Some(match first {
        b'a'..=b'z' | b'A'..=b'Z' | b'_' => {
            *at = skip_while(start, &is_in_word);
            Word(&code[start..*at])
        }
        b'0'..=b'9' => {
            // An exponent's sign becomes a separate token, which is harmless.
            *at = skip_while(start, &|byte| is_in_word(byte) || *byte == b'.');
            Token::Other
        }
        b'\'' | b'"' => {
            let mut end = start + 1;
            while code.get(end)? != first {
                end += if code[end] == b'\\' { 2 } else { 1 };
            }
            *at = end + 1;
            let text = &code[start + 1..end];
            if text.contains(&b'\\') { Token::Other } else { Text(text) }
        }
        b'[' => match skip_long_string(code, at)? {
            Some(()) => Token::Other,
            None => {
                *at += 1;
                Punct(&code[start..*at])
            }
        },
        _ => {
            const LONG_OPERATORS: [&[u8]; 7] = [b"...", b"..", b"==", b"~=", b"<=", b">=", b"::"];
            let punct = LONG_OPERATORS.iter().find(|punct| code[start..].starts_with(punct));
            *at += punct.map_or(1, |punct| punct.len());
            Punct(&code[start..*at])
        }
    }))
}

/// Skips a long string (`[[…]]` or `[==[…]==]`), if one starts here.
#[allow(clippy::option_option)]
fn skip_long_string(code: &[u8], at: &mut usize) -> Option<Option<()>> {
    let rest = &code[*at..];
    let level = rest.iter().skip(1).take_while(|byte| **byte == b'=').count();
    if rest.first() != Some(&b'[') || rest.get(level + 1) != Some(&b'[') {
        return Some(None);
    }
    let end = [b"]".as_slice(), &rest[1..=level], b"]"].concat();
    let found = memchr::memmem::find(&rest[level + 2..], &end)?;
    *at += level + 2 + found + end.len();
    Some(Some(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn key_positions(name: &[u8]) -> Option<KeyPositions> {
        let range = |first, last, step| Some(KeyPositions::Range { first, last, step });
        match name.to_ascii_lowercase().as_slice() {
            b"get" | b"set" | b"hget" | b"expire" | b"incrby" | b"zadd" => range(1, 1, 1),
            b"del" | b"mget" => range(1, -1, 1),
            b"mset" => range(1, -1, 2),
            b"blpop" => range(1, -2, 1),
            b"time" => Some(KeyPositions::None),
            _ => None,
        }
    }

    #[test]
    fn declared_key_analysis_is_conservative() {
        for (want, why, code) in [
            (true, "the shortest", "return redis.call('GET', KEYS[1])"),
            (false, "a CR ends a comment", "--\rreturn redis.call('GET', 'other')"),
            (true, "no command", "return {KEYS[1], ARGV[1]}"),
            (true, "a computed index", "for i = 1, #KEYS do redis.call('del', KEYS[i]) end"),
            (true, "a loop", "for _, k in ipairs(KEYS) do redis.call('get', k) end"),
            (true, "all of them", "return redis.call('del', unpack(KEYS))"),
            (
                true,
                "a local",
                "local key = KEYS[1] local t = redis.call('time') redis.pcall('zadd', key, t[1], 'x')",
            ),
            (
                true,
                "several locals",
                "local a, n, b = KEYS[1], tonumber(ARGV[1]), KEYS[2] redis.call('mget', a, b)",
            ),
            (
                true,
                "a comment and texts",
                "--[==[ loadstring ]] ]==] local s = [[_G]] -- _G\nreturn redis.call(\"get\", KEYS[1])",
            ),
            (true, "pairs", "redis.call('mset', KEYS[1], 'x', KEYS[2], ARGV[1])"),
            (true, "not the timeout", "redis.call('blpop', KEYS[1], 0)"),
            (false, "a literal", "return redis.call('get', 'x')"),
            (false, "a key made from one", "return redis.call('get', KEYS[1] .. ':x')"),
            (
                false,
                "a local made from one",
                "local k = KEYS[1] .. 'x' return redis.call('get', k)",
            ),
            (false, "an argument", "return redis.call('get', ARGV[1])"),
            (false, "arguments", "return redis.call('del', unpack(ARGV))"),
            (false, "keys and arguments", "return redis.call('del', KEYS[1], unpack(ARGV))"),
            (false, "a command that is computed", "return redis.call(ARGV[1], KEYS[1])"),
            (false, "an unknown command", "return redis.call('frob', KEYS[1])"),
            (false, "another name for it", "local call = redis.call return call('get', 'x')"),
            (false, "passed on", "local r = redis r.call('get', 'x')"),
            (false, "by index", "return redis['call']('get', 'x')"),
            (false, "through the globals", "return _G.redis.call('get', 'x')"),
            (false, "code from text", "return loadstring(ARGV[1])()"),
            (false, "keys that are changed", "KEYS[1] = 'x' return redis.call('get', KEYS[1])"),
            (
                false,
                "among others",
                "local a a, KEYS[1] = 1, 'x' return redis.call('get', KEYS[1])",
            ),
            (false, "in a function", "f(function() KEYS[1] = 'x' end, KEYS[1])"),
            (
                false,
                "keys passed on",
                "local k = KEYS k[1] = 'x' return redis.call('get', KEYS[1])",
            ),
            (
                false,
                "pairs pass them on",
                "local _, k = pairs(KEYS) k[1] = 'x' return redis.call('get', KEYS[1])",
            ),
            (
                false,
                "a local that changes",
                "local k = KEYS[1] k = 'x' return redis.call('get', k)",
            ),
            (
                false,
                "a local of another value",
                "local k = KEYS[1] if 1 then local k = 'x' redis.call('get', k) end",
            ),
            (
                false,
                "a parameter",
                "local k = KEYS[1] local function f(a, k) return redis.call('get', k) end return f(1, 'x')",
            ),
            (
                false,
                "values of a function",
                "local a, k = f(1) b, c = 1, KEYS[1] redis.call('get', k)",
            ),
            (
                false,
                "another unpack",
                "local unpack = function(t) t[1] = 'x' end unpack(KEYS) redis.call('get', KEYS[1])",
            ),
            (
                false,
                "a function of that name",
                "local function unpack(t) t[1] = 'x' end unpack(KEYS) redis.call('get', KEYS[1])",
            ),
            (
                false,
                "commas of a table",
                "local a, k = {(1), KEYS[1], 2}, ARGV[1] redis.call('get', k)",
            ),
            (false, "no code", "return 'x"),
        ] {
            assert_eq!(
                uses_only_declared_keys(code.as_bytes(), &key_positions),
                want,
                "{why}: {code}"
            );
        }
    }
}
