//! Which keys may be read and written.

use slotward_commands::Access;

use crate::pattern::Pattern;
use crate::{RuleError, is_space};

/// What may be done to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rights(u8);

impl Rights {
    const NONE: Rights = Rights(0);
    /// To learn what it holds.
    pub(crate) const READ: Rights = Rights(1);
    /// To change it.
    pub(crate) const WRITE: Rights = Rights(2);
    pub(crate) const ALL: Rights = Rights(3);

    /// What a command needs that does this to a key. Who may do anything to it, may also ask for facts
    /// such as its length.
    pub(crate) fn for_access(access: Access) -> Rights {
        let reads = access.has(Access::ACCESS);
        let writes = [Access::INSERT, Access::DELETE, Access::UPDATE];
        let writes = writes.into_iter().any(|change| access.has(change));
        Rights(u8::from(reads) | u8::from(writes) << 1)
    }

    fn covers(self, needed: Rights) -> bool {
        self.0 & needed.0 == needed.0
    }
}

/// Patterns of keys, with what may be done to those that match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyRules {
    /// Everything to every key.
    All,
    /// What a pattern says.
    Some(Vec<(Rights, Pattern)>),
}

impl KeyRules {
    pub(crate) const NONE: KeyRules = KeyRules::Some(Vec::new());

    /// Adds a rule: `~pattern`, `%R~pattern`, `%W~pattern`, `%RW~pattern`.
    pub(crate) fn add(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let KeyRules::Some(patterns) = self else { return Err(RuleError::AfterAllKeys) };
        let (rights, pattern) = match rule {
            [b'~', pattern @ ..] => (Rights::ALL, pattern),
            _ => parse_rights(&rule[1..])?,
        };
        if pattern.iter().copied().any(is_space) {
            return Err(RuleError::Syntax);
        }
        match patterns.iter_mut().find(|(_, known)| known.text() == pattern) {
            Some((known, _)) => known.0 |= rights.0,
            None => patterns.push((rights, Pattern::new(pattern))),
        }
        Ok(())
    }

    /// Whether this much may be done to a key.
    #[inline]
    pub(crate) fn allow(&self, key: &[u8], needed: Rights) -> bool {
        match self {
            KeyRules::All => true,
            KeyRules::Some(patterns) => patterns
                .iter()
                .any(|(rights, pattern)| rights.covers(needed) && pattern.matches(key)),
        }
    }

    /// Whether this much may be done to every key with a prefix.
    pub(crate) fn allow_prefix(&self, prefix: &[u8], needed: Rights) -> bool {
        match self {
            KeyRules::All => true,
            KeyRules::Some(patterns) => patterns
                .iter()
                .any(|(rights, pattern)| rights.covers(needed) && pattern.covers(prefix)),
        }
    }

    /// Whether this much may be done to every key there is.
    pub(crate) fn allow_any(&self, needed: Rights) -> bool {
        match self {
            KeyRules::All => true,
            KeyRules::Some(patterns) => patterns
                .iter()
                .any(|(rights, pattern)| rights.covers(needed) && pattern.text() == b"*"),
        }
    }

    /// The rules as words, each followed by a blank.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        match self {
            KeyRules::All => out.extend(b"~* "),
            KeyRules::Some(patterns) => {
                for (rights, pattern) in patterns {
                    out.extend(match *rights {
                        Rights::READ => &b"%R~"[..],
                        Rights::WRITE => b"%W~",
                        _ => b"~",
                    });
                    out.extend(pattern.text());
                    out.push(b' ');
                }
            }
        }
    }
}

/// What stands between `%` and `~`, and the pattern.
fn parse_rights(rest: &[u8]) -> Result<(Rights, &[u8]), RuleError> {
    let mut rights = Rights::NONE;
    for (at, byte) in rest.iter().enumerate() {
        let right = match byte.to_ascii_uppercase() {
            b'R' => Rights::READ,
            b'W' => Rights::WRITE,
            b'~' if rights != Rights::NONE => return Ok((rights, &rest[at + 1..])),
            _ => break,
        };
        if rights.covers(right) {
            break;
        }
        rights.0 |= right.0;
    }
    Err(RuleError::Syntax)
}
