//! Extends the analysis to function libraries, whose callbacks take their keys as a parameter.
//!
//! Each callback is checked as a script: its first parameter stands for `KEYS`, and the code outside
//! the callbacks is included. The callbacks share that code's variables, so one that is not proven
//! spoils the proof for all.

use std::ops::Range;

use super::Token::{Punct, Text, Word};
use super::{Code, KeyPositionsFn, Token, tokenize};

/// The work grows with the callbacks times the tokens. Larger libraries stay unproven.
const WORK_MAX: usize = 1 << 18;

/// A function that only the server calls, so that its first argument is always the declared keys.
struct Callback {
    /// The token index of the first parameter.
    keys_at: usize,
    /// The tokens from the parameter list up to the function's `end`.
    body: Range<usize>,
}

/// Whether all functions of a library provably access only their declared keys.
pub fn library_uses_only_declared_keys(code: &[u8], keys_of: KeyPositionsFn<'_>) -> bool {
    let Some(library) = tokenize(code).map(Code::unscanned) else { return false };
    let Some(callbacks) = library.callbacks() else { return false };
    let mut is_shared = vec![true; library.tokens.len()];
    callbacks.iter().for_each(|callback| is_shared[callback.body.clone()].fill(false));
    let is_proven = |callback: Option<&Callback>| {
        Code::new(library.as_script(&is_shared, callback)).uses_only_declared_keys(keys_of)
    };
    is_proven(None) && callbacks.iter().all(|callback| is_proven(Some(callback)))
}

impl<'a> Code<'a> {
    /// The shared tokens, and those of one callback with its keys renamed to `KEYS`.
    fn as_script(&self, is_shared: &[bool], callback: Option<&Callback>) -> Vec<Token<'a>> {
        let token_at = |(index, token): (usize, &Token<'a>)| match callback {
            Some(callback) if index == callback.keys_at => Some(Token::Other),
            Some(callback) if callback.body.contains(&index) => {
                let is_keys = *token == self.tokens[callback.keys_at] && self.is_variable(index);
                Some(if is_keys { Word(b"KEYS") } else { *token })
            }
            _ => is_shared[index].then_some(*token),
        };
        self.tokens.iter().enumerate().filter_map(token_at).collect()
    }

    /// The recognized callbacks. Any other function counts as shared code, which has no keys.
    fn callbacks(&self) -> Option<Vec<Callback>> {
        let calls = (2..self.tokens.len()).filter(|&index| {
            self.is_word(index, b"register_function")
                && self.is_punct(index - 1, b".")
                && matches!(self.at(index - 2), Some(Word(b"redis" | b"server")))
                && self.is_variable(index - 2)
        });
        let calls: Vec<usize> = calls.collect();
        if calls.len().saturating_mul(self.tokens.len()) > WORK_MAX {
            return None;
        }
        let arguments: Vec<usize> =
            calls.into_iter().filter_map(|call| self.callback_argument(call + 1)).collect();
        let parameters = arguments.iter().filter_map(|&at| match self.tokens[at] {
            Word(b"function") => Some(at + 1),
            Word(name) => self.only_definition(name, &arguments),
            _ => None,
        });
        Some(parameters.filter_map(|open| self.callback_at(open)).collect())
    }

    /// The index of the callback among the arguments that start at `open`. It is a function
    /// expression or a plain name, and the whole argument.
    fn callback_argument(&self, open: usize) -> Option<usize> {
        let at = match (self.at(open)?, self.at(open + 1)?) {
            (Punct(b"("), Text(_)) if self.is_punct(open + 2, b",") => open + 3,
            (Punct(b"("), Punct(b"{")) => self.callback_field(open + 1)?,
            (Punct(b"{"), _) => self.callback_field(open)?,
            _ => return None,
        };
        let last = if self.is_word(at, b"function") { self.end_of_function(at + 1)? } else { at };
        matches!(self.at(last + 1)?, Punct(b")" | b"}" | b"," | b";")).then_some(at)
    }

    /// The index of the value of the field `callback`, in the table that starts at `open`.
    fn callback_field(&self, open: usize) -> Option<usize> {
        let mut index = open + 1;
        loop {
            match self.at(index)? {
                Word(b"callback") if self.is_punct(index + 1, b"=") => return Some(index + 2),
                Punct(b"(" | b"[" | b"{") => index = self.skip_brackets(index)?,
                Punct(b"}") | Word(b"function") => return None,
                _ => index += 1,
            }
        }
    }

    /// The index of the parameter list of `local function name`, if the name occurs otherwise only
    /// in `arguments`.
    fn only_definition(&self, name: &[u8], arguments: &[usize]) -> Option<usize> {
        let mut uses = (0..self.tokens.len()).filter(|index| {
            self.is_word(*index, name) && self.is_variable(*index) && !arguments.contains(index)
        });
        let (Some(at), None) = (uses.next(), uses.next()) else { return None };
        let is_definition =
            at >= 2 && self.is_word(at - 2, b"local") && self.is_word(at - 1, b"function");
        is_definition.then_some(at + 1)
    }

    fn callback_at(&self, open: usize) -> Option<Callback> {
        let keys_at = open + 1;
        let has_keys = self.is_punct(open, b"(") && matches!(self.at(keys_at), Some(Word(_)));
        has_keys.then_some(Callback { keys_at, body: open..self.end_of_function(open)? })
    }

    /// The index of the `end` of the function whose parameters start at `open`. `None` if it has an
    /// inner function, which could keep the keys of one call for the next.
    fn end_of_function(&self, open: usize) -> Option<usize> {
        let mut depth = 0usize;
        for (index, token) in self.tokens.iter().enumerate().skip(open) {
            match token {
                Word(b"function") => return None,
                Word(b"if" | b"do") => depth += 1,
                Word(b"end") if depth == 0 => return Some(index),
                Word(b"end") => depth -= 1,
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::key_positions;
    use super::*;

    const GET: &str = "(keys, args) return redis.call('get', keys[1]) end";

    fn is_proven(code: &str) -> bool {
        library_uses_only_declared_keys(code.replace("$GET", GET).as_bytes(), &key_positions)
    }

    #[test]
    fn common_libraries_are_proven() {
        for code in [
            "redis.register_function('f', function$GET)",
            "local function f$GET redis.register_function('f', f) redis.register_function('g', f)",
            "local function f$GET server.register_function{function_name='f', callback=f}",
            "redis.register_function({flags={'no-writes'}, callback=function$GET, function_name='f'})",
            "redis.register_function('f', function(KEYS) redis.call('del', unpack(KEYS)) end)",
            "redis.register_function('f', function() return redis.call('time') end)",
            "local function twice(n) return 2 * n end
             local function a(k, args) local key = k[1] if k[2] then redis.call('set', key, twice(1)) end end
             local function b(k) for _, key in ipairs(k) do redis.call('del', key) end end
             redis.register_function('a', a) redis.register_function('b', b)",
        ] {
            assert!(is_proven(code), "{code}");
        }
    }

    #[test]
    fn the_analysis_of_libraries_is_conservative() {
        for (why, code) in [
            ("a literal", "redis.register_function('f', function(k) redis.call('get', 'x') end)"),
            (
                "an argument",
                "redis.register_function('f', function(k, a) redis.call('get', a[1]) end)",
            ),
            (
                "two parameters of one name",
                "redis.register_function('f', function(k, k) redis.call('get', k[1]) end)",
            ),
            (
                "a callback that is called",
                "local function f$GET redis.register_function('f', f)
                 redis.register_function('g', function() return f({'x'}) end)",
            ),
            (
                "a helper with keys",
                "local function get$GET redis.register_function('f', function(k) return get({'x'}) end)",
            ),
            (
                "a closure that outlives the call",
                "local saved redis.register_function('f', function(k)
                 saved = saved or function() redis.call('get', k[1]) end saved() end)",
            ),
            (
                "a shared variable of a key's name",
                "local key = 'x' redis.register_function('f', function(k)
                 if k[1] then local key = k[1] end redis.call('get', key) end)",
            ),
            (
                "one of two callbacks",
                "redis.register_function('f', function$GET)
                 redis.register_function('g', function(k) redis.call('get', 'x') end)",
            ),
            ("a wrapped callback", "redis.register_function('f', wrap(function$GET))"),
            ("a called expression", "local function f$GET redis.register_function('f', f({'x'}))"),
            ("another table", "local function f$GET local t = {callback = f} t.callback({'x'})"),
        ] {
            assert!(!is_proven(code), "{why}: {code}");
        }
    }
}
