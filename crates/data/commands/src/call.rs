//! The execution context of a command handler.

use slotward_keyspace::{Db, Key};
use slotward_resp::{Args, Reply};
use slotward_types::UnixMillis;

use crate::effects::{Effects, EventClass};
use crate::error::CmdError;
use crate::hash::import::Fieldsets;
use crate::number::{parse_double, parse_integer};
use crate::random::Random;
use crate::settings::DataSettings;

/// One execution of a data command: its arguments, the locked slots, and where results go.
pub struct Call<'a> {
    /// The arguments, starting with the command name. The arity has been checked.
    pub argv: Args<'a>,
    /// The database, with the slots of the command's keys locked.
    pub db: Db<'a>,
    /// The reply buffer.
    pub reply: &'a mut Reply,
    /// The random number generator. A handler that uses it must propagate the result instead of the
    /// command.
    pub random: &'a mut Random,
    /// The current settings.
    pub settings: &'a DataSettings,
    /// Collects the command's effects.
    pub effects: &'a mut Effects,
    /// The connection's prepared `HIMPORT` fieldsets.
    pub fieldsets: &'a mut Fieldsets,
    /// The first key, if its slot and hash are known already (from prefetching).
    pub first_key: Option<Key<'a>>,
    /// Checks the permissions of the client's user. `None` for replayed commands.
    pub acl_check: Option<&'a dyn Fn(IndirectAccess<'_>) -> bool>,
}

/// An access to keys that the key specifications of a command do not cover.
#[derive(Debug, Clone, Copy)]
pub enum IndirectAccess<'a> {
    /// Reads this key.
    Read(&'a [u8]),
    /// Changes this key.
    Write(&'a [u8]),
    /// Reads any key with this prefix.
    ReadPrefix(&'a [u8]),
    /// Changes or deletes any key with this prefix, or changes their index.
    WritePrefix(&'a [u8]),
}

impl<'a> Call<'a> {
    /// Fails unless the client's user has permission for this access.
    pub(crate) fn check_access(&self, access: IndirectAccess<'_>) -> Result<(), CmdError> {
        let is_allowed = self.acl_check.is_none_or(|acl_check| acl_check(access));
        if is_allowed {
            Ok(())
        } else {
            Err(CmdError::text("NOPERM No permissions to access a key"))
        }
    }

    /// Returns the argument at `index`. The arity or an `argv.len()` check must guarantee that it
    /// exists.
    ///
    /// # Panics
    /// If `index` is out of bounds.
    #[inline]
    pub fn arg(&self, index: usize) -> &'a [u8] {
        self.argv.get(index).expect("the number of arguments was checked")
    }

    /// The argument at `index` as a key.
    ///
    /// # Panics
    /// If `index` is out of bounds.
    #[inline]
    pub fn key(&self, index: usize) -> Key<'a> {
        let bytes = self.arg(index);
        match self.first_key {
            Some(first) if std::ptr::eq(first.bytes, bytes) => first,
            _ => self.db.key(bytes),
        }
    }

    /// The first key of a write that accesses only the fields or members among its arguments. Other
    /// expired ones can then be left to active expiry.
    #[inline]
    pub(crate) fn key_for_members(&mut self) -> Key<'a> {
        let key = self.key(1);
        self.db.limit_to_members(&key, self.argv.from(2).iter());
        key
    }

    /// The key's string before an increment, if an active region needs it.
    #[inline]
    pub(crate) fn tracked_string(&mut self, key: &Key<'_>) -> Option<Vec<u8>> {
        if !self.effects.elements.are_tracked() {
            return None;
        }
        // The lookup deletes an expired key.
        self.db.kind(key)?;
        self.db.stored_string(key).map(|string| string.to_vec())
    }

    /// The time of the call.
    #[inline]
    pub fn now(&self) -> UnixMillis {
        self.db.now()
    }

    /// The argument at `index` as an integer.
    ///
    /// # Errors
    /// If the argument is not an integer.
    pub fn int(&self, index: usize) -> Result<i64, CmdError> {
        parse_integer(self.arg(index)).ok_or(CmdError::NotAnInteger)
    }

    /// The argument at `index` as a double.
    ///
    /// # Errors
    /// If the argument is not a float.
    pub fn double(&self, index: usize) -> Result<f64, CmdError> {
        parse_double(self.arg(index)).ok_or(CmdError::NotAFloat)
    }

    /// Whether the argument at `index` equals the uppercase keyword `word`, ignoring case.
    #[inline]
    pub fn is_keyword(&self, index: usize, word: &str) -> bool {
        self.arg(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Emits a keyspace event for `key` in the call's database.
    #[inline]
    pub fn notify(&mut self, class: EventClass, name: &'static str, key: &[u8]) {
        self.effects.notify(class, name, self.db.index(), key);
    }

    /// Emits a keyspace event for fields of a hash.
    #[inline]
    pub(crate) fn notify_fields<'f>(
        &mut self,
        name: &'static str,
        key: &[u8],
        fields: impl IntoIterator<Item = &'f [u8]>,
    ) {
        self.notify(EventClass::HASH, name, key);
        if self.effects.reports_fields() {
            self.effects.set_event_fields(&mut fields.into_iter());
        }
    }
}
