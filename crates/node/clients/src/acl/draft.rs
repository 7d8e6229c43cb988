//! Staged user changes, which avoid copying all users.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLockReadGuard;
use slotward_acl::{DEFAULT_USER, User, Users};

use super::{Account, Acl};

/// Changed users by name; `None` means deleted.
pub(super) type Changes = BTreeMap<Box<[u8]>, Option<User>>;

/// The node's users with staged changes overlaid.
///
/// **Invariant:** there is a default user.
pub struct Draft<'a> {
    accounts: RwLockReadGuard<'a, BTreeMap<Box<[u8]>, Arc<Account>>>,
    changes: Changes,
}

impl Acl {
    /// Starts a draft. The caller must hold `change_lock`.
    pub fn draft(&self) -> Draft<'_> {
        Draft { accounts: self.accounts.read(), changes: Changes::new() }
    }
}

impl Draft<'_> {
    /// The user of this name, if there is one.
    pub fn get(&self, name: &[u8]) -> Option<User> {
        match self.changes.get(name) {
            Some(changed) => changed.clone(),
            None => self.accounts.get(name).map(|account| User::clone(&account.user.load())),
        }
    }

    /// Inserts or replaces a user.
    pub fn insert(&mut self, name: &[u8], user: User) {
        self.changes.insert(name.into(), Some(user));
    }

    /// Removes a user and returns whether it existed. The default user cannot be removed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let exists = match self.changes.get(name) {
            Some(changed) => changed.is_some(),
            None => self.accounts.contains_key(name),
        };
        if !exists || name == DEFAULT_USER {
            return false;
        }
        self.changes.insert(name.into(), None);
        true
    }

    /// Replaces all users.
    pub fn replace_all(&mut self, users: Users) {
        assert!(users.get(DEFAULT_USER).is_some(), "there is always a default user");
        let removed = self.accounts.keys().filter(|name| users.get(name).is_none());
        self.changes = removed.map(|name| (name.clone(), None)).collect();
        self.changes.extend(users.into_iter().map(|(name, user)| (name, Some(user))));
    }

    /// Returns the staged changes.
    pub fn into_changes(self) -> Changes {
        self.changes
    }

    /// Serializes all users in ACL file format.
    pub fn text(&self) -> Vec<u8> {
        let mut lines: BTreeMap<&[u8], Vec<u8>> = BTreeMap::new();
        for (name, account) in
            self.accounts.iter().filter(|(name, _)| !self.changes.contains_key(*name))
        {
            lines.insert(name, account.user.load().to_acl_line(name));
        }
        for (name, user) in &self.changes {
            if let Some(user) = user {
                lines.insert(name, user.to_acl_line(name));
            }
        }
        let mut text = Vec::new();
        for line in lines.values() {
            text.extend(line);
            text.push(b'\n');
        }
        text
    }
}
