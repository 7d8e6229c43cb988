//! Generates commands from their argument descriptions, using caller-supplied randomness.

use slotward_resp::OwnedArgs;

use crate::arg::{Arg, ArgKind};
use crate::command::{Command, Run};

const KEYS: &[&str] = &["a", "b", "c", "{t}1", "{t}2", ""];
const STRINGS: &[&str] =
    &["", "x", "hello", "12", "-7", "1.5", "3.0e3", "inf", "[a", "(1", "-", "+", "\0\u{1}"];
const INTEGERS: &[&str] =
    &["0", "1", "2", "3", "-1", "-2", "100", "9223372036854775807", "-9223372036854775808", "x"];
const PATHS: &[&str] = &[
    "$",
    ".",
    "$.a",
    "a",
    "$..a",
    "$.*",
    "$[0]",
    "$[-1]",
    "$..[0]",
    "$.a[1:]",
    "$..*",
    "$[?(@>1)]",
];
const DOCUMENTS: &[&str] = &[
    "{\"a\":[1,2.5,[3]],\"b\":{\"a\":\"x\"}}",
    "[[1,2],[],[true]]",
    "{\"a\":null}",
    "\"text\"",
    "7",
    "false",
    "[",
];
const DOUBLES: &[&str] = &["0", "1", "-2.5", "1e3", "inf", "-inf", "nan"];
const PATTERNS: &[&str] = &["*", "h*", "#", "{t}*", "?"];
const TIMESTAMPS: &[&str] = &["1", "1700000100", "1700000100000", "33177117420", "33177117420000"];
/// Maximum length of a string of random bytes.
const RANDOM_BYTES_MAX: u64 = 24;

/// Returns a number below the given nonzero bound.
pub type RandomBelow<'a> = dyn FnMut(u64) -> u64 + 'a;

/// Generates random data commands.
pub struct CommandGenerator {
    /// Command names and table entries.
    commands: Vec<(Vec<&'static str>, &'static Command)>,
}

impl CommandGenerator {
    /// Creates a generator for the commands that pass `include`, and their subcommands.
    pub fn new(include: impl Fn(&Command) -> bool) -> CommandGenerator {
        let mut commands = Vec::new();
        for command in crate::all().filter(|command| include(command)) {
            if matches!(command.run, Run::Data(_)) {
                commands.push((vec![command.name], command));
            }
            let subs = command.subcommands.iter();
            commands.extend(subs.map(|sub| (vec![command.name, sub.name], sub)));
        }
        CommandGenerator { commands }
    }

    /// Generates a command whose arguments usually match its description.
    pub fn command(&self, below: &mut RandomBelow<'_>) -> OwnedArgs {
        let (names, command) = &self.commands[below(self.commands.len() as u64) as usize];
        let mut out: Vec<Vec<u8>> = names.iter().map(|name| name.as_bytes().to_vec()).collect();
        command.args.iter().for_each(|arg| write_arg(below, arg, &mut out));
        match below(20) {
            0 => {
                out.pop();
            }
            1 => out.push(string(below)),
            _ => {}
        }
        out.iter().map(Vec::as_slice).collect()
    }
}

fn pick(below: &mut RandomBelow<'_>, from: &[&str]) -> Vec<u8> {
    from[below(from.len() as u64) as usize].as_bytes().to_vec()
}

fn string(below: &mut RandomBelow<'_>) -> Vec<u8> {
    if below(8) > 0 {
        return pick(below, STRINGS);
    }
    (0..below(RANDOM_BYTES_MAX)).map(|_| below(256) as u8).collect()
}

/// Appends a random instance of `arg`.
fn write_arg(below: &mut RandomBelow<'_>, arg: &Arg, out: &mut Vec<Vec<u8>>) {
    if arg.optional && below(3) > 0 {
        return;
    }
    let times = if arg.multiple { 1 + below(3) } else { 1 };
    for time in 0..times {
        if let Some(token) = arg.token
            && (time == 0 || arg.multiple_token)
        {
            out.push(token.as_bytes().to_vec());
        }
        match arg.kind {
            ArgKind::Token => {}
            ArgKind::OneOf => {
                let member = below(arg.args.len() as u64) as usize;
                write_arg(below, &arg.args[member], out);
            }
            ArgKind::Block => arg.args.iter().for_each(|arg| write_arg(below, arg, out)),
            ArgKind::Key => out.push(pick(below, KEYS)),
            ArgKind::String => out.push(match arg.name {
                "path" => pick(below, PATHS),
                "value" if below(2) == 0 => pick(below, DOCUMENTS),
                _ => string(below),
            }),
            ArgKind::Pattern => out.push(pick(below, PATTERNS)),
            ArgKind::UnixTime => out.push(pick(below, TIMESTAMPS)),
            ArgKind::Integer => out.push(pick(below, INTEGERS)),
            ArgKind::Double => out.push(pick(below, DOUBLES)),
        }
    }
}
