//! The options that `SET`, `GETEX` and `MSETEX` share.

use slotward_keyspace::{Key, Kind, SetExpiry};
use slotward_types::UnixMillis;

use super::compare::Compare;
use crate::call::Call;
use crate::error::CmdError;
use crate::expire::{Unit, parse_expiry_time};

/// The command being parsed. Each accepts a subset of the options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandKind {
    Set,
    GetEx,
    MSetEx,
}

/// The parsed options.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Options<'a> {
    pub(super) condition: Condition<'a>,
    pub(super) get: bool,
    pub(super) keep_ttl: bool,
    pub(super) persist: bool,
    pub(super) expiry: Option<Expiry<'a>>,
}

/// The condition for setting a value.
#[derive(Debug, Default, Clone, Copy)]
pub(super) enum Condition<'a> {
    #[default]
    None,
    IfAbsent,
    IfPresent,
    Compare(Compare<'a>),
}

/// `EX`, `PX`, `EXAT` or `PXAT` with its number.
#[derive(Debug, Clone, Copy)]
pub(super) struct Expiry<'a> {
    number: &'a [u8],
    unit: Unit,
    /// Whether this is a Unix time rather than a TTL.
    pub(super) is_absolute: bool,
}

impl<'a> Expiry<'a> {
    /// Parses the expiry option at `index`.
    pub(super) fn parse(call: &Call<'a>, index: usize) -> Option<Expiry<'a>> {
        let (_, unit, is_absolute) = [
            ("EX", Unit::Seconds, false),
            ("PX", Unit::Millis, false),
            ("EXAT", Unit::Seconds, true),
            ("PXAT", Unit::Millis, true),
        ]
        .into_iter()
        .find(|(word, ..)| call.is_keyword(index, word))?;
        Some(Expiry { number: call.argv.get(index + 1)?, unit, is_absolute })
    }

    /// Whether this is `PXAT`, which can be propagated verbatim.
    pub(super) fn is_pxat(self) -> bool {
        self.is_absolute && matches!(self.unit, Unit::Millis)
    }

    /// Returns the absolute expiry time. `command` is used in errors.
    ///
    /// # Errors
    /// If the number is invalid, not positive, or too large.
    pub(super) fn resolve(
        self,
        now: UnixMillis,
        command: &'static str,
    ) -> Result<UnixMillis, CmdError> {
        let base = if self.is_absolute { 0 } else { now.0 };
        parse_expiry_time(self.number, self.unit, base, true, command)
    }
}

impl<'a> Options<'a> {
    /// Parses the options, starting at argument `first`.
    ///
    /// # Errors
    /// If an option is unknown, conflicts with another, or lacks its operand.
    pub(super) fn parse(
        call: &Call<'a>,
        first: usize,
        kind: CommandKind,
    ) -> Result<Self, CmdError> {
        let mut options = Options::default();
        let mut index = first;
        while index < call.argv.len() {
            let is = |word| call.is_keyword(index, word);
            let takes_condition = kind != CommandKind::GetEx;
            if takes_condition && is("NX") && options.allows_condition("NX") {
                options.condition = Condition::IfAbsent;
            } else if takes_condition && is("XX") && options.allows_condition("XX") {
                options.condition = Condition::IfPresent;
            } else if kind == CommandKind::Set && is("GET") {
                options.get = true;
            } else if takes_condition && is("KEEPTTL") && options.expiry.is_none() {
                options.keep_ttl = true;
            } else if kind == CommandKind::GetEx && is("PERSIST") && options.expiry.is_none() {
                options.persist = true;
            } else if let Some(expiry) = Expiry::parse(call, index)
                && options.allows_expiry(expiry)
            {
                options.expiry = Some(expiry);
                index += 1;
            } else if kind == CommandKind::Set
                && let Some(operand) = call.argv.get(index + 1)
                && let Some(compare) = Compare::parse(call.arg(index), operand)
                && matches!(options.condition, Condition::None)
            {
                options.condition = Condition::Compare(compare);
                index += 1;
            } else {
                return Err(CmdError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }

    /// The same condition may be repeated, as in Redis.
    fn allows_condition(&self, word: &str) -> bool {
        match self.condition {
            Condition::None => true,
            Condition::IfAbsent => word == "NX",
            Condition::IfPresent => word == "XX",
            Condition::Compare(_) => false,
        }
    }

    /// An expiry may be repeated only with the same keyword, as in Redis.
    fn allows_expiry(&self, expiry: Expiry<'_>) -> bool {
        let same =
            |old: Expiry<'_>| (old.unit, old.is_absolute) == (expiry.unit, expiry.is_absolute);
        !self.keep_ttl && !self.persist && self.expiry.is_none_or(same)
    }

    /// Returns the expiry time, if one was given.
    ///
    /// # Errors
    /// As [`Expiry::resolve`].
    pub(super) fn expires_at(
        &self,
        now: UnixMillis,
        command: &'static str,
    ) -> Result<Option<UnixMillis>, CmdError> {
        self.expiry.map(|expiry| expiry.resolve(now, command)).transpose()
    }

    /// Stores a value, and reports that change.
    pub(super) fn store(
        &self,
        call: &mut Call<'_>,
        key: &Key<'_>,
        value: &[u8],
        expires_at: Option<UnixMillis>,
    ) {
        // A TTL that is only kept may be stale, so other regions must not take it for a new one.
        let is_edit = self.keep_ttl
            && call.effects.elements.are_tracked()
            && call.db.kind(key) == Some(Kind::String);
        call.db.set_string(key, value, self.set_expiry(expires_at));
        if is_edit {
            call.effects.elements.edited(key);
        } else {
            call.effects.elements.replaced(key);
        }
    }

    /// Returns whether to set, keep or clear the key's TTL.
    fn set_expiry(&self, expires_at: Option<UnixMillis>) -> SetExpiry {
        match expires_at {
            Some(at) => SetExpiry::At(at),
            None if self.keep_ttl => SetExpiry::Keep,
            None => SetExpiry::Clear,
        }
    }
}
