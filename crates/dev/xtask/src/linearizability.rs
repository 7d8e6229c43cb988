//! Checks histories of lists with the `todc-utils` crate, which implements the search of Wing, Gong
//! and Lowe. We supply only the sequential behavior of a list.
//!
//! Reads one operation per line from stdin, and prints the keys whose history is not linearizable:
//!
//! ```text
//! KEY START END append VALUE LENGTH
//! KEY START END read [VALUE ...]
//! KEY START END length LENGTH
//! ```

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::rc::Rc;

use todc_utils::{Action, History, Specification, WGLChecker};

#[derive(Debug, Clone)]
enum Operation {
    Append { value: Rc<str>, length: usize },
    Read(Rc<[Rc<str>]>),
    Length(usize),
}

struct List;

impl Specification for List {
    type State = Rc<[Rc<str>]>;
    type Operation = Operation;

    fn init() -> Self::State {
        Rc::default()
    }

    fn apply(operation: &Operation, list: &Self::State) -> (bool, Self::State) {
        match operation {
            Operation::Append { value, length } if *length == list.len() + 1 => {
                (true, list.iter().chain([value]).cloned().collect())
            }
            Operation::Append { .. } => (false, list.clone()),
            Operation::Read(values) => (values == list, list.clone()),
            Operation::Length(length) => (*length == list.len(), list.clone()),
        }
    }
}

/// An operation, and the times of its call and its response.
type Timed = (f64, f64, Operation);

pub(crate) fn check_stdin() -> Result<(), String> {
    let text = io::read_to_string(io::stdin()).map_err(|error| error.to_string())?;
    let keys = nonlinearizable_keys(&text)?;
    keys.iter()
        .try_for_each(|key| writeln!(io::stdout(), "{key}"))
        .map_err(|error| error.to_string())
}

fn nonlinearizable_keys(text: &str) -> Result<Vec<&str>, String> {
    let mut by_key: BTreeMap<&str, Vec<Timed>> = BTreeMap::new();
    for line in text.lines() {
        let (key, timed) = parse(line).ok_or_else(|| format!("not an operation: {line}"))?;
        by_key.entry(key).or_default().push(timed);
    }
    by_key.retain(|_, operations| !WGLChecker::<List>::is_linearizable(history(operations)));
    Ok(by_key.into_keys().collect())
}

fn parse(line: &str) -> Option<(&str, Timed)> {
    let words: Vec<&str> = line.split(' ').collect();
    let [key, start, end, rest @ ..] = &words[..] else { return None };
    let operation = match *rest {
        ["append", value, length] => {
            Operation::Append { value: value.into(), length: length.parse().ok()? }
        }
        ["read", ref values @ ..] => {
            Operation::Read(values.iter().map(|&value| value.into()).collect())
        }
        ["length", length] => Operation::Length(length.parse().ok()?),
        _ => return None,
    };
    let (start, end) = (start.parse().ok()?, end.parse().ok()?);
    (start <= end).then_some((key, (start, end, operation)))
}

/// Each operation is a process of its own. At the same time, calls come before responses.
fn history(operations: &[Timed]) -> History<Operation> {
    let mut events = Vec::new();
    for (process, (start, end, operation)) in operations.iter().enumerate() {
        events.push((*start, false, process, Action::Call(operation.clone())));
        events.push((*end, true, process, Action::Response(operation.clone())));
    }
    events.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
    History::from_actions(
        events.into_iter().map(|(_, _, process, action)| (process, action)).collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_may_miss_only_concurrent_writes() {
        let history = "concurrent 0 3 append a 1\nconcurrent 1 2 read\nconcurrent 4 5 length 1\n\
                       stale 0 1 append a 1\nstale 2 3 read";
        assert_eq!(nonlinearizable_keys(history), Ok(vec!["stale"]));
        assert!(nonlinearizable_keys("key 0 1 remove").is_err());
    }
}
