//! Key permissions.

use slotward_commands::Access;

use crate::pattern::Pattern;
use crate::{RuleError, is_space};

/// Read and write permissions on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyPermissions(u8);

impl KeyPermissions {
    const NONE: KeyPermissions = KeyPermissions(0);
    /// Permission to read the value.
    pub(crate) const READ: KeyPermissions = KeyPermissions(1);
    /// Permission to modify the key.
    pub(crate) const WRITE: KeyPermissions = KeyPermissions(2);
    pub(crate) const ALL: KeyPermissions = KeyPermissions(3);

    /// Returns the permissions that `access` requires. Any permission suffices to read metadata
    /// such as the length.
    pub(crate) fn for_access(access: Access) -> KeyPermissions {
        let reads = access.contains(Access::ACCESS);
        let writes = [Access::INSERT, Access::DELETE, Access::UPDATE];
        let writes = writes.into_iter().any(|change| access.contains(change));
        KeyPermissions(u8::from(reads) | u8::from(writes) << 1)
    }

    fn covers(self, needed: KeyPermissions) -> bool {
        self.0 & needed.0 == needed.0
    }
}

/// Key patterns and the permissions they grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyRules {
    /// Full access to all keys.
    All,
    /// Permissions per pattern.
    Some(Vec<(KeyPermissions, Pattern)>),
}

impl KeyRules {
    pub(crate) const NONE: KeyRules = KeyRules::Some(Vec::new());

    /// Adds a rule: `~pattern`, `%R~pattern`, `%W~pattern`, `%RW~pattern`.
    pub(crate) fn add(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let KeyRules::Some(patterns) = self else { return Err(RuleError::AfterAllKeys) };
        let (permissions, pattern) = match rule {
            [b'~', pattern @ ..] => (KeyPermissions::ALL, pattern),
            _ => parse_permissions(&rule[1..])?,
        };
        if pattern.iter().copied().any(is_space) {
            return Err(RuleError::Syntax);
        }
        match patterns.iter_mut().find(|(_, existing)| existing.text() == pattern) {
            Some((existing, _)) => existing.0 |= permissions.0,
            None => patterns.push((permissions, Pattern::new(pattern))),
        }
        Ok(())
    }

    /// Whether `needed` is granted on `key`.
    #[inline]
    pub(crate) fn allows(&self, key: &[u8], needed: KeyPermissions) -> bool {
        match self {
            KeyRules::All => true,
            KeyRules::Some(patterns) => patterns
                .iter()
                .any(|(permissions, pattern)| permissions.covers(needed) && pattern.matches(key)),
        }
    }

    /// Whether `needed` is granted on every key with this prefix.
    pub(crate) fn allows_prefix(&self, prefix: &[u8], needed: KeyPermissions) -> bool {
        match self {
            KeyRules::All => true,
            KeyRules::Some(patterns) => patterns
                .iter()
                .any(|(permissions, pattern)| permissions.covers(needed) && pattern.covers(prefix)),
        }
    }

    /// Whether `needed` is granted on all keys.
    pub(crate) fn allows_all(&self, needed: KeyPermissions) -> bool {
        match self {
            KeyRules::All => true,
            KeyRules::Some(patterns) => patterns
                .iter()
                .any(|(permissions, pattern)| permissions.covers(needed) && pattern.text() == b"*"),
        }
    }

    /// Appends the rules, each followed by a space.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        match self {
            KeyRules::All => out.extend(b"~* "),
            KeyRules::Some(patterns) => {
                for (permissions, pattern) in patterns {
                    out.extend(match *permissions {
                        KeyPermissions::READ => &b"%R~"[..],
                        KeyPermissions::WRITE => b"%W~",
                        _ => b"~",
                    });
                    out.extend(pattern.text());
                    out.push(b' ');
                }
            }
        }
    }
}

/// Parses the permissions between `%` and `~`, and returns them with the pattern.
fn parse_permissions(rest: &[u8]) -> Result<(KeyPermissions, &[u8]), RuleError> {
    let mut permissions = KeyPermissions::NONE;
    for (at, byte) in rest.iter().enumerate() {
        let permission = match byte.to_ascii_uppercase() {
            b'R' => KeyPermissions::READ,
            b'W' => KeyPermissions::WRITE,
            b'~' if permissions != KeyPermissions::NONE => {
                return Ok((permissions, &rest[at + 1..]));
            }
            _ => break,
        };
        if permissions.covers(permission) {
            break;
        }
        permissions.0 |= permission.0;
    }
    Err(RuleError::Syntax)
}
