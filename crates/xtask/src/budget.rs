//! Limits the number of crates that a first build compiles.
//!
//! A limit may only fall. Before adding a dependency, turn off its optional features, and remove as
//! many crates elsewhere.

use std::collections::BTreeSet;

use crate::command::{cargo, output};

struct Budget {
    /// The command that waits for these crates.
    command: &'static str,
    /// The arguments of `cargo tree` that list them.
    selection: &'static [&'static str],
    crates_max: usize,
}

const BUDGETS: &[Budget] = &[
    Budget {
        command: "make up",
        selection: &["-p", "slotward", "--edges", "normal,build"],
        crates_max: 383,
    },
    Budget {
        command: "make test-all",
        selection: &["--workspace", "--edges", "normal,build,dev"],
        crates_max: 481,
    },
];

/// A fixed target gives the same count on every machine.
const TARGET: &str = "x86_64-unknown-linux-gnu";

/// Reports each build whose number of crates differs from its limit.
pub(crate) fn check() -> Result<Vec<String>, String> {
    let mut errors = Vec::new();
    for budget in BUDGETS {
        let mut tree = cargo(&["tree", "--locked", "--prefix", "none", "--target", TARGET]);
        let tree = output(tree.args(budget.selection))?;
        errors.extend(budget.compare(count_crates(&tree)));
    }
    Ok(errors)
}

impl Budget {
    fn compare(&self, count: usize) -> Option<String> {
        if count == self.crates_max {
            return None;
        }
        let advice = if count > self.crates_max { "remove dependencies" } else { "lower it" };
        Some(format!(
            "{}: `{}` compiles {count} crates, and the limit is {}: {advice}",
            file!(),
            self.command,
            self.crates_max
        ))
    }
}

/// Counts each version of a crate once. A line of the tree begins with a name and a version.
fn count_crates(tree: &str) -> usize {
    let crates: BTreeSet<Vec<&str>> = tree
        .lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.split(' ').take(2).collect())
        .collect();
    crates.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_count_separately_and_repetitions_do_not() {
        let tree = "app v1.0.0 (/app)\nsyn v2.0.1\nsyn v3.0.0\n\nsyn v2.0.1 (*)\n";
        assert_eq!(count_crates(tree), 3);
    }

    #[test]
    fn limit_must_follow_a_falling_count() {
        let budget = Budget { command: "make up", selection: &[], crates_max: 10 };
        assert_eq!(budget.compare(10), None);
        assert!(budget.compare(11).is_some_and(|error| error.ends_with("remove dependencies")));
        assert!(budget.compare(9).is_some_and(|error| error.ends_with("lower it")));
    }
}
