//! Database permissions.

use slotward_commands::{CommandId, Databases, Flags, Registry, parse_integer};
use slotward_resp::Args;

use crate::{AclRequest, RuleError};

/// Allowed databases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DatabaseRules {
    /// Every database.
    All,
    /// Database indexes in ascending order.
    Some(Vec<u16>),
}

impl DatabaseRules {
    /// Parses the comma-separated list after `db=`. It replaces any earlier list.
    pub(crate) fn parse(list: &[u8]) -> Result<DatabaseRules, RuleError> {
        let mut numbers = Vec::new();
        for word in list.split(|byte| *byte == b',') {
            let text = std::str::from_utf8(word).map_err(|_| RuleError::Syntax)?;
            let number: i64 = text.parse().map_err(|_| RuleError::Syntax)?;
            numbers.push(u16::try_from(number).map_err(|_| RuleError::DatabaseOutOfRange)?);
        }
        numbers.sort_unstable();
        numbers.dedup();
        Ok(DatabaseRules::Some(numbers))
    }

    pub(crate) fn allows(&self, number: u16) -> bool {
        match self {
            DatabaseRules::All => true,
            DatabaseRules::Some(numbers) => numbers.binary_search(&number).is_ok(),
        }
    }

    fn first_denied(&self, mut numbers: impl Iterator<Item = u16>) -> Option<u16> {
        numbers.find(|number| !self.allows(*number))
    }

    /// The first database that a command needs and may not use.
    pub(crate) fn denied(&self, request: &AclRequest<'_>) -> Option<u16> {
        let db_at = |index: usize| number(request.argv, index);
        let selected = Some(request.db);
        match request.registry.command(request.id).scope.databases {
            Databases::Selected if accesses_data(request.registry, request.id) => {
                self.first_denied(selected.into_iter())
            }
            Databases::Selected => None,
            Databases::At(positions) => {
                self.first_denied(positions.iter().filter_map(|at| db_at(usize::from(*at))))
            }
            Databases::SelectedAndAt(at) => {
                self.first_denied(selected.into_iter().chain(db_at(at.into())))
            }
            Databases::SelectedAndAfter(word, from) => {
                let words = request.argv.iter().enumerate().skip(from.into());
                let after = words
                    .filter(|(_, arg)| arg.eq_ignore_ascii_case(word.as_bytes()))
                    .filter_map(|(at, _)| db_at(at + 1));
                self.first_denied(selected.into_iter().chain(after))
            }
            Databases::All => self.first_denied(0..request.databases),
        }
    }

    /// Appends the rules, each followed by a space. Appends nothing if all databases are allowed.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        match self {
            DatabaseRules::All => {}
            DatabaseRules::Some(numbers) if numbers.is_empty() => out.extend(b"resetdbs "),
            DatabaseRules::Some(numbers) => {
                let numbers: Vec<String> = numbers.iter().map(u16::to_string).collect();
                out.extend(format!("db={} ", numbers.join(",")).into_bytes());
            }
        }
    }
}

fn accesses_data(registry: &Registry, id: CommandId) -> bool {
    let command = registry.command(id);
    command.flags.contains(Flags::READ)
        || command.flags.contains(Flags::WRITE)
        || command.keys.iter().any(|keys| !keys.access.contains(slotward_commands::Access::NOT_KEY))
}

/// Parses an argument as a database index. The command itself rejects invalid indexes.
fn number(argv: Args<'_>, index: usize) -> Option<u16> {
    argv.get(index).and_then(parse_integer).and_then(|number| u16::try_from(number).ok())
}
