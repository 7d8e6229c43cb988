//! Channel permissions for publishing and subscribing.

use crate::pattern::Pattern;
use crate::{RuleError, is_space};

/// Allowed channel patterns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ChannelRules {
    /// Every channel.
    All,
    /// Channels that match one of these patterns.
    Some(Vec<Pattern>),
}

impl ChannelRules {
    pub(crate) const NONE: ChannelRules = ChannelRules::Some(Vec::new());

    /// Adds the pattern of a `&pattern` rule.
    pub(crate) fn add(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        let ChannelRules::Some(patterns) = self else { return Err(RuleError::AfterAllChannels) };
        if pattern.iter().copied().any(is_space) {
            return Err(RuleError::Syntax);
        }
        if !patterns.iter().any(|existing| existing.text() == pattern) {
            patterns.push(Pattern::new(pattern));
        }
        Ok(())
    }

    /// Whether a channel is allowed. A pattern subscription must equal one of the rules literally,
    /// because the channels it will match are unknown.
    pub(crate) fn allows(&self, channel: &[u8], is_pattern: bool) -> bool {
        match self {
            ChannelRules::All => true,
            ChannelRules::Some(patterns) => patterns.iter().any(|pattern| {
                if is_pattern { pattern.text() == channel } else { pattern.matches(channel) }
            }),
        }
    }

    /// Appends the rules, each followed by a space.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        match self {
            ChannelRules::All => out.extend(b"&* "),
            ChannelRules::Some(patterns) => {
                for pattern in patterns {
                    out.push(b'&');
                    out.extend(pattern.text());
                    out.push(b' ');
                }
            }
        }
    }
}
