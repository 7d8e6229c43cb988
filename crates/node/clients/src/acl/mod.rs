//! Authentication and authorization of connections.
//!
//! All connections of a user share an [`Account`], so permission changes apply from each
//! connection's next command. Unrestricted users are recognised by one flag and skip all checks.
//! Rules and checks are in `slotward-acl`.
//!
//! **Invariant:** a command that had to wait runs with the permissions in effect when it executes.

pub mod declared;
pub mod draft;
pub mod files;
mod http_login;
pub mod requirepass;
mod usage;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use slotward_acl::{AclFastPath, DEFAULT_USER, Defaults, Log, PasswordHash, User, Users};
use slotward_commands::Registry;
use slotward_config::{Config, Settings};

use crate::registry::{Client, Clients};
use declared::DeclaredUsers;
use draft::Changes;

pub use files::lines;
pub use http_login::HttpLogin;
pub use usage::Usage;

/// Denial reasons, as named in `ACL LOG` and `INFO`.
pub const REASONS: [&str; 5] = ["auth", "command", "key", "channel", "database"];

/// A user, shared by its connections.
#[derive(Debug)]
pub struct Account {
    /// The user's name.
    pub name: Box<[u8]>,
    /// The current permissions.
    pub user: ArcSwap<Grants>,
    /// Whether the user is unrestricted.
    pub unlimited: AtomicBool,
    /// Incremented when the permissions change.
    pub version: AtomicU64,
    /// What its connections have passed on so far.
    pub usage: Usage,
}

/// A user and its precomputed argument-independent permissions. These grow with the number of
/// commands, so they are computed on first use: typically few users are connected.
#[derive(Debug)]
pub struct Grants {
    /// The rules.
    pub user: User,
    /// The checks that need no full evaluation, built at first use.
    pub fast_path: OnceLock<AclFastPath>,
}

impl From<User> for Grants {
    fn from(user: User) -> Grants {
        Grants { user, fast_path: OnceLock::new() }
    }
}

impl Deref for Grants {
    type Target = User;
    fn deref(&self) -> &User {
        &self.user
    }
}

impl Account {
    fn new(name: &[u8], user: User) -> Arc<Account> {
        let unlimited = AtomicBool::new(user.is_unlimited());
        Arc::new(Account {
            name: name.into(),
            user: ArcSwap::from_pointee(user.into()),
            unlimited,
            version: AtomicU64::new(1),
            usage: Usage::default(),
        })
    }

    /// The internal user of a link from a node that has proved its membership.
    pub fn member(registry: &Registry) -> Arc<Account> {
        Account::new(b"(member)", User::unlimited(registry))
    }

    /// The internal user of a node that has proved that it may join.
    pub fn joiner(registry: &Registry) -> Arc<Account> {
        let rules =
            ["+slotward|meet", "+slotward|bus", "+slotward|group", "+cluster|info", "+info"];
        Account::new(b"(joiner)", User::with_all_keys(registry, &rules))
    }

    fn set_user(&self, user: User) {
        let unlimited = user.is_unlimited();
        // The flag must never be set while the permissions are restricted.
        self.unlimited.store(false, Ordering::SeqCst);
        self.user.store(Arc::new(user.into()));
        self.version.fetch_add(1, Ordering::SeqCst);
        self.unlimited.store(unlimited, Ordering::SeqCst);
    }

    /// The name, lossily converted to UTF-8.
    pub fn display_name(&self) -> String {
        String::from_utf8_lossy(&self.name).into_owned()
    }

    /// Whether this user is enabled and needs no password.
    fn allows_anonymous(&self) -> bool {
        let user = self.user.load();
        user.is_enabled() && user.is_nopass()
    }
}

/// A connection's cached permissions. Checking the version is cheaper than reloading them for every
/// command.
#[derive(Debug, Default)]
pub struct CachedPermissions {
    /// The account's version when they were cached.
    pub version: u64,
    /// The permissions, once they have been needed.
    pub grants: Option<Arc<Grants>>,
}

/// The internal user that puts back what was popped for a client that has left a proxy port. No
/// other user's name can contain a space.
pub const PUSHER: &[u8] = b"(proxy pusher)";

/// A node's users and ACL log.
#[derive(Debug)]
pub struct Acl {
    accounts: RwLock<BTreeMap<Box<[u8]>, Arc<Account>>>,
    /// Always also present in `accounts`.
    pub default: Arc<Account>,
    /// The internal superuser, used to apply the master's replication stream.
    superuser: Arc<Account>,
    /// The account named [`PUSHER`].
    pub pusher: Arc<Account>,
    /// `ACL LOG`.
    pub log: Mutex<Log>,
    /// Denials, in the order of [`REASONS`].
    pub denial_count: [AtomicU64; REASONS.len()],
    /// Serializes user changes to prevent lost updates.
    pub change_lock: Mutex<()>,
    /// See [`Acl::version`].
    pub version: AtomicU64,
    /// ID of the client that requested the pending cluster-wide change.
    pub requester: AtomicU64,
    pending_password: Mutex<Option<requirepass::PendingPassword>>,
    declared: Mutex<DeclaredUsers>,
    /// Whether `requirepass` came from the environment. It then overrides the users' files.
    has_external_password: bool,
    /// The cluster's users as text, if they have rules for commands that this node does not know.
    unknown_rules: Mutex<Option<Vec<u8>>>,
}

impl Acl {
    /// Loads the users from the configuration or, with sentinels, from the cached cluster users.
    pub fn new(registry: &Registry, config: &Config, has_sentinels: bool) -> anyhow::Result<Acl> {
        let settings = config.settings();
        let external_password = config.external_secret("requirepass");
        let cached = has_sentinels.then(|| files::load_cached(registry, settings)).flatten();
        let pending_password =
            cached.as_ref().and_then(|_| requirepass::PendingPassword::read(settings));
        let mut users = files::load_declared(registry, settings)?;
        let mut declared = DeclaredUsers::new(settings, &users);
        if let Some(mut cached) = cached {
            pending_password.iter().for_each(|pending| pending.apply(registry, &mut cached));
            declared.find_edits(registry, settings, &users, external_password.is_some(), &cached);
            declared.apply_edits(registry, &mut cached);
            users = cached;
        } else {
            if let Some(password) = &external_password {
                users.require_default_password(registry, password);
            }
            if settings.aclfile.is_empty() {
                files::log_disabled(&users);
            }
        }
        declared.note_author(settings);
        let accounts: BTreeMap<Box<[u8]>, Arc<Account>> = users
            .into_iter()
            .map(|(name, user)| (name.clone(), Account::new(&name, user)))
            .collect();
        Ok(Acl {
            default: accounts[DEFAULT_USER].clone(),
            accounts: RwLock::new(accounts),
            superuser: Account::new(b"(superuser)", User::unlimited(registry)),
            pusher: Account::new(
                PUSHER,
                User::with_all_keys(registry, &["+lpush", "+rpush", "+zadd"]),
            ),
            log: Mutex::default(),
            denial_count: Default::default(),
            change_lock: Mutex::default(),
            version: AtomicU64::new(0),
            requester: AtomicU64::new(0),
            pending_password: Mutex::new(pending_password),
            declared: Mutex::new(declared),
            has_external_password: external_password.is_some(),
            unknown_rules: Mutex::default(),
        })
    }

    /// Whether `requirepass` came from the environment.
    pub fn has_external_password(&self) -> bool {
        self.has_external_password
    }

    /// The hashes of the default user's passwords.
    pub fn default_passwords(&self) -> Vec<PasswordHash> {
        self.default.user.load().passwords().to_vec()
    }

    /// Whether this user could log in with this password.
    pub fn accepts(&self, name: &[u8], password: &[u8]) -> bool {
        self.account(name).is_some_and(|account| account.user.load().accepts_password(password))
    }

    /// The account of a connection that has not authenticated: the default user, if it needs no
    /// password.
    pub fn implicit_account(&self) -> Option<Arc<Account>> {
        self.default.allows_anonymous().then(|| self.default.clone())
    }

    /// The user named by the client certificate, if `tls-auth-clients-user` enables this.
    pub fn account_for_certificate(
        &self,
        settings: &Settings,
        name: Option<&str>,
    ) -> Option<Arc<Account>> {
        self.enabled_account(name.filter(|_| settings.tls_auth_clients_user == "CN")?)
    }

    /// The user with this name, unless it is disabled.
    pub fn enabled_account(&self, name: &str) -> Option<Arc<Account>> {
        self.account(name.as_bytes()).filter(|account| account.user.load().is_enabled())
    }

    /// The internal superuser.
    pub fn superuser(&self) -> Arc<Account> {
        self.superuser.clone()
    }

    /// Whether the default user needs no password.
    pub fn is_default_nopass(&self) -> bool {
        self.default.user.load().is_nopass()
    }

    /// The account of this user, if there is one.
    pub fn account(&self, name: &[u8]) -> Option<Arc<Account>> {
        self.accounts.read().get(name).cloned()
    }

    /// Whether there is such a user.
    pub fn has_user(&self, name: &[u8]) -> bool {
        self.accounts.read().contains_key(name)
    }

    /// All users.
    pub fn users(&self) -> Users {
        let accounts = self.accounts.read();
        accounts
            .values()
            .map(|account| (account.name.clone(), User::clone(&account.user.load())))
            .collect()
    }

    /// All accounts, by name.
    pub fn accounts(&self) -> Vec<Arc<Account>> {
        self.accounts.read().values().cloned().collect()
    }

    /// Whether the account still exists.
    pub fn has_account(&self, account: &Arc<Account>) -> bool {
        self.account(&account.name).is_some_and(|known| Arc::ptr_eq(&known, account))
    }

    /// The number of denials with this reason, for `INFO`.
    pub fn denial_count(&self, reason: &str) -> u64 {
        let at = REASONS.iter().position(|known| *known == reason);
        at.map_or(0, |at| self.denial_count[at].load(Ordering::Relaxed))
    }
}

/// The default channel permissions of new users.
pub fn defaults(settings: &Settings) -> Defaults {
    Defaults { all_channels: settings.acl_pubsub_default == "allchannels" }
}

impl Acl {
    /// The applied version of the cluster's users; 0 if the users are local.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Whether this password gives a client full access as the default user.
    pub fn grants_everything(&self, password: &[u8]) -> bool {
        self.default.unlimited.load(Ordering::Relaxed)
            && self.default.user.load().accepts_password(password)
    }

    /// Updates, creates and deletes users, and disconnects the clients of deleted ones. The caller
    /// holds `change_lock`.
    pub fn apply_changes(
        &self,
        registry: &Registry,
        clients: &Clients,
        requester: u64,
        changes: Changes,
    ) {
        let mut deleted: BTreeMap<Box<[u8]>, Arc<Account>> = BTreeMap::new();
        let mut accounts = self.accounts.write();
        for (name, change) in changes {
            match (accounts.get(&name), change) {
                (Some(existing), Some(user)) => {
                    if existing.user.load().user != user {
                        existing.set_user(user);
                    }
                }
                (None, Some(user)) => {
                    let account = Account::new(&name, user);
                    accounts.insert(name, account);
                }
                (_, None) => {
                    let account = accounts.remove(&name);
                    deleted.extend(account.map(|account| (name, account)));
                }
            }
        }
        drop(accounts);
        if deleted.is_empty() {
            return;
        }
        for account in deleted.values() {
            // Revoke the permissions of in-flight commands too.
            account.set_user(User::new(registry, Defaults::default()));
        }
        let has_deleted_user = |client: &Client| {
            let account = client.account.load();
            let account = account.as_ref();
            account.is_some_and(|current| {
                deleted.get(&current.name).is_some_and(|deleted| Arc::ptr_eq(current, deleted))
            })
        };
        for client in clients.all() {
            if client.id != requester && has_deleted_user(&client) {
                clients.disconnect(&client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_config::Config;
    use slotward_runtime::stream::Peer;
    use slotward_types::UnixMillis;

    #[test]
    fn deleting_a_user_disconnects_its_clients_except_the_caller() {
        let registry = Registry::new(std::iter::empty());
        let config = Config::new();
        let acl = Acl::new(&registry, &config, false).unwrap();
        let clients = Clients::default();
        let new = Changes::from([(b"ann".as_slice().into(), Some(User::unlimited(&registry)))]);
        acl.apply_changes(&registry, &clients, 0, new);
        let ann = acl.account(b"ann").unwrap();
        let connect = || {
            let client = clients.register(-1, Peer::Named("".into()), UnixMillis(0), 0);
            client.account.store(Some(ann.clone()));
            client
        };
        let (requester, other) = (connect(), connect());
        let deleted = Changes::from([(b"ann".as_slice().into(), None)]);
        acl.apply_changes(&registry, &clients, requester.id, deleted);
        assert!(other.is_killed() && !requester.is_killed());
        assert!(!acl.has_user(b"ann") && !ann.unlimited.load(Ordering::Relaxed));
    }
}
