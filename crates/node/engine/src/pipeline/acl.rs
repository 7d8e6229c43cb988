//! ACL checks for commands, and the handling of denials.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_acl::{AclRequest, Context, Denied, Event, User};
use slotward_clients::acl::{Account, CachedPermissions, REASONS};
use slotward_clients::registry::Client;
use slotward_commands::{CmdError, CommandId, CommandLookup, Flags, IndirectAccess, Registry};
use slotward_keyspace::DbIndex;
use slotward_resp::Args;
use slotward_types::UnixMillis;

use crate::commands::call::NodeCall;
use crate::connection::caller::Caller;
use crate::node::Node;
use crate::pipeline::context::ExecutionContext;
use crate::pipeline::{Check, Origin, Request, Stop};

/// An ACL denial to be logged.
pub(crate) struct AclDenial<'a> {
    pub(crate) node: &'a Node,
    pub(crate) client: &'a Client,
    pub(crate) now: UnixMillis,
    pub(crate) context: Context,
    pub(crate) reason: &'static str,
    pub(crate) object: &'a [u8],
    pub(crate) user: &'a [u8],
}

impl AclDenial<'_> {
    /// Counts the denial and adds it to the ACL log.
    pub(crate) fn record(&self, last_command: CommandId) {
        let acl = &self.node.acl;
        let at = REASONS
            .iter()
            .position(|known| *known == self.reason)
            .expect("the reason is in REASONS");
        acl.denial_count[at].fetch_add(1, Ordering::Relaxed);
        let event = Event::new(self.reason, self.context, self.object, self.user);
        let client =
            self.client.describe(self.now, self.node.commands.registry().full_name(last_command));
        let entries_max = self.node.live.load().settings.acllog_max_len;
        let entries_max = usize::try_from(entries_max).unwrap_or(usize::MAX);
        acl.log.lock().record(self.now, event, client, entries_max);
    }
}

/// Builds the error message. `verbose` names the denied object; use it only for clients that may
/// inspect users anyway.
pub fn text(
    account: &Account,
    denied: Denied,
    acl_request: &AclRequest<'_>,
    verbose: bool,
) -> String {
    denied.text(&account.display_name(), acl_request, verbose)
}

/// The recipient of a denial error.
#[derive(Clone, Copy)]
enum Recipient {
    Client,
    /// The client, within an `EXEC` reply.
    Exec,
    Script,
}

impl Recipient {
    #[cold]
    fn text(self, account: &Account, denied: Denied, acl_request: &AclRequest<'_>) -> String {
        match self {
            Recipient::Client => format!("NOPERM {}", text(account, denied, acl_request, false)),
            Recipient::Script => {
                format!("ERR ACL failure in script: {}", text(account, denied, acl_request, false))
            }
            Recipient::Exec => format!(
                "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
                 EXEC call. This command is no longer allowed for the following reason: {}",
                match denied {
                    Denied::Command => "no permission to execute the command or subcommand",
                    Denied::Key(_) => "no permission to touch the specified keys",
                    Denied::Channel(_) => {
                        "no permission to access one of the channels used as arguments"
                    }
                    Denied::Database(_) => "no permission to access the database",
                }
            ),
        }
    }
}

impl ExecutionContext<'_> {
    fn acl_request<'a>(&'a self, id: CommandId, argv: Args<'a>) -> AclRequest<'a> {
        AclRequest {
            registry: self.node.commands.registry(),
            id,
            argv,
            db: self.caller.db.0,
            databases: self.node.keyspace.databases(),
        }
    }

    /// Authenticates the client if it needs no password, and checks its user's permissions.
    #[inline(always)]
    pub(crate) fn check_permissions(
        &mut self,
        origin: Origin<'_>,
        request: &Request<'_>,
    ) -> Result<(), Stop> {
        // A module decides for each call whether it acts as the user.
        let is_trusted = matches!(origin, Origin::Module(_, options) if !options.checks_acl);
        if is_trusted || !self.caller.needs_acl_check(request.id, request.argv) {
            return Ok(());
        }
        match self.denial(origin, request) {
            Some(text) => Err(Stop::Reject(Check::Permissions, text.into())),
            None => Ok(()),
        }
    }

    /// Returns the error if the connection's user may not run a command, and logs the denial.
    #[inline(never)]
    fn denial(&mut self, origin: Origin<'_>, request: &Request<'_>) -> Option<String> {
        if self.caller.account.is_none() {
            // The default user may have become `nopass` since the client connected.
            self.caller.set_account(self.node.acl.implicit_account());
        }
        if self.caller.account.is_none() {
            let needs_login = !request.info.flags.contains(Flags::NO_AUTH);
            return needs_login.then(|| "NOAUTH Authentication required.".to_owned());
        }
        let acl_request = AclRequest {
            registry: self.node.commands.registry(),
            id: request.id,
            argv: request.argv,
            db: self.caller.db.0,
            databases: self.node.keyspace.databases(),
        };
        let user = self.caller.current_permissions(acl_request.registry)?;
        let Err(denied) = user.check(&acl_request) else {
            // The ban on writes in a read-only script comes before the options of `SORT`.
            if matches!(origin, Origin::Script(script) if script.is_read_only && request.writes()) {
                return None;
            }
            return user.denied_option(&acl_request).map(|option| {
                format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
            });
        };
        let (context, recipient) = match origin {
            Origin::InTransaction => (Context::Multi, Recipient::Exec),
            Origin::Script(_) => (Context::Script, Recipient::Script),
            Origin::Module(..) => (Context::Module, Recipient::Client),
            _ if self.session.transaction.is_some() => (Context::Multi, Recipient::Client),
            _ => (Context::TopLevel, Recipient::Client),
        };
        let account = self.caller.account.as_ref()?;
        self.record_denial(account, denied, &acl_request, context);
        Some(recipient.text(account, denied, &acl_request))
    }

    #[cold]
    fn record_denial(
        &self,
        account: &Account,
        denied: Denied,
        acl_request: &AclRequest<'_>,
        context: Context,
    ) {
        let (reason, object) = denied.reason(acl_request);
        let denial = AclDenial {
            node: self.node,
            client: &self.caller.client,
            now: self.admission.now,
            context,
            reason,
            object: &object,
            user: &account.name,
        };
        denial.record(CommandId(self.caller.last_command));
    }

    /// Logs that a module's command was denied a key that it has not declared.
    pub(crate) fn record_key_denial(&self, account: &Account, key: &[u8]) {
        let denial = AclDenial {
            node: self.node,
            client: &self.caller.client,
            now: self.admission.now,
            context: Context::Module,
            reason: "key",
            object: key,
            user: &account.name,
        };
        denial.record(CommandId(self.caller.last_command));
    }

    /// Whether the connection's user may run a command (`redis.acl_check_cmd`).
    pub(crate) fn allows(&self, id: CommandId, argv: Args<'_>) -> bool {
        let account = self.caller.account.as_ref();
        account.is_none_or(|account| account.user.load().check(&self.acl_request(id, argv)).is_ok())
    }
}

/// Disconnects clients subscribed to channels that their user may no longer access.
pub async fn disconnect_denied_subscribers(node: &Arc<Node>, may_wait: bool) {
    if !node.pubsub.has_subscribers() {
        return;
    }
    for worker in 0..node.worker_count() {
        node.spawn_on(worker, |worker| async move {
            let node = &worker.node;
            let forbidden =
                worker.subscribers.borrow().matching_subscribers(|client, name, is_pattern| {
                    let account = client.account.load();
                    let user = account.as_ref().map(|account| account.user.load());
                    user.is_some_and(|user| !user.may_subscribe(name, is_pattern))
                });
            forbidden.iter().for_each(|client| node.clients.disconnect(client));
        });
    }
    if may_wait {
        node.wait_for_workers().await;
    }
}

/// Authenticates a username and password. Failures go to the ACL log.
pub fn authenticate_user(
    call: &NodeCall<'_>,
    name: &[u8],
    password: &[u8],
) -> Option<Arc<Account>> {
    let acl = &call.node.acl;
    let account =
        acl.account(name).filter(|account| account.user.load().accepts_password(password));
    if account.is_none() {
        let in_multi = call.session.transaction.is_some();
        let denial = AclDenial {
            node: call.node,
            client: &call.caller.client,
            now: call.now,
            context: if in_multi { Context::Multi } else { Context::TopLevel },
            reason: "auth",
            object: &call.argv[0],
            user: name,
        };
        denial.record(CommandId(call.caller.last_command));
    }
    account
}

/// Whether a command of this user may access keys in `db` that are not among its arguments.
pub(crate) fn allows_indirect(
    node: &Node,
    account: Option<&Account>,
    db: DbIndex,
    argv: Args<'_>,
    access: IndirectAccess<'_>,
) -> bool {
    let Some(account) = account.filter(|account| !account.unlimited.load(Ordering::Relaxed)) else {
        return true;
    };
    let registry = node.commands.registry();
    let CommandLookup::Command(id) = registry.find(argv) else { return false };
    let acl_request =
        AclRequest { registry, id, argv, db: db.0, databases: node.keyspace.databases() };
    account.user.load().allows_indirect(&acl_request, access)
}

impl NodeCall<'_> {
    /// Whether the command may access keys in `db` that are not among its arguments.
    pub fn allows(&self, db: DbIndex, access: IndirectAccess<'_>) -> bool {
        allows_indirect(self.node, self.caller.account.as_deref(), db, self.argv, access)
    }

    /// Like [`Self::allows`], for an access that the command requires: a denial is recorded in
    /// `ACL LOG`.
    pub fn check_access(&self, db: DbIndex, access: IndirectAccess<'_>) -> bool {
        let Some(account) = self.caller.account.as_ref().filter(|_| !self.allows(db, access))
        else {
            return true;
        };
        let object = match access {
            IndirectAccess::Read(key) | IndirectAccess::Write(key) => key.to_vec(),
            IndirectAccess::ReadPrefix(prefix) | IndirectAccess::WritePrefix(prefix) => {
                [prefix, b"*"].concat()
            }
        };
        let denial = AclDenial {
            node: self.node,
            client: &self.caller.client,
            now: self.now,
            context: Context::TopLevel,
            reason: "key",
            object: &object,
            user: &account.name,
        };
        denial.record(CommandId(self.caller.last_command));
        false
    }

    /// Authorizes `SLOTWARD AS`. An empty name stands for a client that has not logged in.
    pub fn account_to_act_as(&self, name: &[u8]) -> Result<Option<Arc<Account>>, CmdError> {
        self.check_member_permissions()?;
        if name.is_empty() {
            return Ok(self.node.acl.implicit_account());
        }
        let own_name = self.caller.account.as_ref().map(|account| &*account.name);
        if !self.caller.is_unlimited()
            && own_name != Some(name)
            && own_name != Some(&self.live.settings.masteruser)
        {
            return Err(CmdError::text(
                "NOPERM Only masteruser and unrestricted users may act as another user",
            ));
        }
        let acl = &self.node.acl;
        let account =
            if name == &*acl.pusher.name { Some(acl.pusher.clone()) } else { acl.account(name) };
        account.map(Some).ok_or(CmdError::text("ERR The user does not exist on this node"))
    }

    /// Inter-node requests can reach any key, so only `masteruser` and users with access to all
    /// keys may send them.
    pub fn check_member_permissions(&self) -> Result<(), CmdError> {
        let is_member = self
            .caller
            .account
            .as_ref()
            .is_some_and(|account| *account.name == *self.live.settings.masteruser);
        let has_all_keys = |db| {
            [IndirectAccess::ReadPrefix(b""), IndirectAccess::WritePrefix(b"")]
                .into_iter()
                .all(|all| self.allows(DbIndex(db), all))
        };
        if is_member || (0..self.node.keyspace.databases()).all(has_all_keys) {
            Ok(())
        } else {
            Err(CmdError::text(
                "NOPERM Only this node's masteruser and users with access to all keys may run this",
            ))
        }
    }
}

impl Caller {
    /// Whether the user is unrestricted. False for an unauthenticated client.
    #[inline]
    pub fn is_unlimited(&self) -> bool {
        self.account.as_ref().is_some_and(|account| account.unlimited.load(Ordering::Relaxed))
    }

    /// Whether this command needs a full ACL check, because the cached fast path does not allow it.
    #[inline(always)]
    pub(crate) fn needs_acl_check(&self, id: CommandId, argv: Args<'_>) -> bool {
        let Some(account) = &self.account else { return true };
        if account.unlimited.load(Ordering::Relaxed) {
            return false;
        }
        let is_current = account.version.load(Ordering::Acquire) == self.permissions.version;
        let cached = self.permissions.grants.as_ref().filter(|_| is_current);
        let fast_path = cached.and_then(|grants| grants.fast_path.get());
        !fast_path.is_some_and(|fast_path| fast_path.allows(id, argv))
    }

    /// Switches the connection to this user.
    pub fn set_account(&mut self, account: Option<Arc<Account>>) {
        self.client.settle_usage();
        self.client.account.store(account.clone());
        self.account = account;
        self.permissions = CachedPermissions::default();
    }

    /// The user's current permissions, refreshing the cache if stale.
    #[inline]
    fn current_permissions(&mut self, registry: &Registry) -> Option<&User> {
        let account = self.account.as_ref()?;
        let version = account.version.load(Ordering::Acquire);
        if self.permissions.version != version {
            let grants = account.user.load_full();
            grants.fast_path.get_or_init(|| grants.user.fast_path(registry));
            self.permissions = CachedPermissions { version, grants: Some(grants) };
        }
        self.permissions.grants.as_ref().map(|grants| &grants.user)
    }
}
