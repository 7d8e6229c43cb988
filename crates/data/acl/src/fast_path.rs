//! Precomputed per-command verdicts. Most commands can then be authorized by checking only their
//! keys.

use slotward_commands::{Access, Channels, CommandId, Flags, KeyShape, Registry};
use slotward_resp::Args;

use crate::databases::DatabaseRules;
use crate::keys::{KeyPermissions, KeyRules};
use crate::permissions::Permissions;

/// Fast path for authorization. Undecided commands fall back to
/// [`User::check`](crate::User::check).
#[derive(Debug)]
pub struct AclFastPath {
    /// Indexed by command ID.
    verdicts: Box<[Verdict]>,
    keys: KeyRules,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// Needs the full check.
    Unknown,
    /// Allowed, whatever its arguments are.
    Allowed,
    /// Allowed if the user has these permissions on the keys.
    OnKeys(KeyPositions, KeyPermissions),
}

/// Key positions: every `step`th argument from `first` to `last` (counted from the end if
/// negative).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KeyPositions {
    first: u8,
    last: i8,
    step: u8,
}

impl KeyPositions {
    fn of(shape: KeyShape) -> Option<KeyPositions> {
        let (first, last, step) = match shape {
            KeyShape::One(index) => (index, i8::try_from(index).ok()?, 1),
            KeyShape::Range { first, last, step } => (first, i8::try_from(last).ok()?, step),
            _ => return None,
        };
        Some(KeyPositions { first: first.try_into().ok()?, last, step: step.try_into().ok()? })
    }

    #[inline]
    fn all(self, argv: Args<'_>, allows: impl Fn(&[u8]) -> bool) -> bool {
        let end = match usize::try_from(self.last) {
            Ok(last) => last + 1,
            Err(_) => (argv.len() + 1).saturating_sub(self.last.unsigned_abs().into()),
        };
        let mut positions = (usize::from(self.first)..end).step_by(self.step.into());
        positions.all(|at| argv.get(at).is_some_and(&allows))
    }
}

impl AclFastPath {
    /// Precomputes the verdicts for a user's selectors.
    pub(crate) fn new(registry: &Registry, permissions: &[Permissions]) -> AclFastPath {
        match permissions {
            [selector] => AclFastPath {
                verdicts: registry
                    .built_in_ids()
                    .map(|id| verdict(registry, selector, id))
                    .collect(),
                keys: selector.keys.clone(),
            },
            // With several selectors, the one that applies depends on the arguments.
            _ => AclFastPath { verdicts: Box::default(), keys: KeyRules::NONE },
        }
    }

    /// Whether the fast path allows the command. `false` means undecided.
    #[inline]
    pub fn allows(&self, id: CommandId, argv: Args<'_>) -> bool {
        match self.verdicts.get(id.index()) {
            Some(Verdict::Allowed) => true,
            Some(Verdict::OnKeys(positions, needed)) => {
                positions.all(argv, |key| self.keys.allows(key, *needed))
            }
            Some(Verdict::Unknown) | None => false,
        }
    }
}

fn verdict(registry: &Registry, permissions: &Permissions, id: CommandId) -> Verdict {
    let command = registry.command(id);
    let needs_full_check = command.scope.channels != Channels::None
        || command.scope.any_key.is_some()
        || permissions.databases != DatabaseRules::All;
    if needs_full_check
        || !(command.flags.contains(Flags::NO_AUTH) || permissions.commands.allows_any_args(id))
    {
        return Verdict::Unknown;
    }
    match (registry.key_shape(id), command.keys) {
        _ if permissions.keys == KeyRules::All => Verdict::Allowed,
        (KeyShape::None, []) => Verdict::Allowed,
        (shape, [keys]) if !keys.access.contains(Access::NOT_KEY) => {
            let is_variable = keys.access.contains(Access::VARIABLE);
            let needed = if is_variable {
                KeyPermissions::ALL
            } else {
                KeyPermissions::for_access(keys.access)
            };
            KeyPositions::of(shape)
                .map_or(Verdict::Unknown, |positions| Verdict::OnKeys(positions, needed))
        }
        _ => Verdict::Unknown,
    }
}
