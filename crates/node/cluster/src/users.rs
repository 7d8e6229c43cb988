//! Applies user changes: locally, or cluster-wide through the sentinels.
//!
//! The sentinels' Raft log stores all users as one text, like the cluster's functions. A change
//! proposes the whole new text against the version it was based on. Until the first change, each
//! node uses the users from its own configuration. A node caches the latest version in its data
//! directory, so it can authenticate clients without waiting for the sentinels.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_acl::{AclRequest, DEFAULT_USER, User};
use slotward_client::refusals;
use slotward_clients::acl::draft::Draft;
use slotward_clients::acl::files::{cache_path, load_cached, parse_cluster_users};
use slotward_clients::acl::requirepass::password_rules;
use slotward_commands::{CmdError, Registry};
use slotward_encryption::key_store;
use slotward_engine::commands::call::NodeCall;
use slotward_engine::node::Node;
use slotward_engine::pipeline::acl::disconnect_denied_subscribers;
use slotward_resp::OwnedArgs;
use slotward_tasks::Ticker;
use slotward_topology::{SharedState, SharedStateKind};
use tokio::sync::oneshot;

use crate::control::{self, update_shared_state};

/// Whether a user change can complete synchronously: there are no sentinels or subscribers to wait
/// for.
pub fn can_change_synchronously(node: &Node) -> bool {
    !control::has_sentinels(node) && !node.pubsub.has_subscribers()
}

/// Changes the users of this node alone.
pub fn change_local<T>(
    node: &Node,
    requester: u64,
    edit: impl Fn(&mut Draft<'_>) -> Result<T, CmdError>,
) -> Result<T, CmdError> {
    let _guard = node.acl.change_lock.lock();
    let mut draft = node.acl.draft();
    let result = edit(&mut draft)?;
    let changes = draft.into_changes();
    node.acl.apply_changes(node.commands.registry(), &node.clients, requester, changes);
    Ok(result)
}

/// Changes the users atomically. Clients of deleted users are disconnected; the calling client gets
/// its reply first.
///
/// # Errors
/// Errors from `edit` or from the sentinels.
pub async fn change<T>(
    call: &NodeCall<'_>,
    edit: impl Fn(&mut Draft<'_>) -> Result<T, CmdError>,
) -> Result<T, CmdError> {
    if follows_users(call.node) {
        return Err(CmdError::text(
            "READONLY This region follows the users of the primary region. Change them there",
        ));
    }
    let client = &call.caller.client;
    change_as(call.node, (client.id, client.user_and_address()), call.locked.is_some(), edit).await
}

fn follows_users(node: &Node) -> bool {
    node.regions.region().is_some_and(|region| region.with_users && region.role.is_follower())
}

/// Like [`change`], on behalf of a given client ID (0 for none). The client may hold a barrier
/// guard.
async fn change_as<T>(
    node: &Arc<Node>,
    (requester, author): (u64, String),
    in_transaction: bool,
    edit: impl Fn(&mut Draft<'_>) -> Result<T, CmdError>,
) -> Result<T, CmdError> {
    if !control::has_sentinels(node) {
        let result = change_local(node, requester, edit)?;
        disconnect_denied_subscribers(node, !in_transaction).await;
        return Ok(result);
    }
    if in_transaction {
        return Err(CmdError::text(
            "ERR Cluster-wide users cannot be changed inside a transaction",
        ));
    }
    update_shared_state(node, author, SharedStateKind::Users, || {
        let _guard = node.acl.change_lock.lock();
        let mut draft = node.acl.draft();
        let result = edit(&mut draft)?;
        if draft.get(DEFAULT_USER).is_some_and(|user| {
            password_rules(&user) != password_rules(&node.acl.default.user.load())
        }) {
            node.acl.drop_pending(&node.live.load().settings);
        }
        node.acl.requester.store(requester, Ordering::Relaxed);
        Ok((node.acl.version(), draft.text(), result))
    })
    .await
}

/// Background task that propagates the password from `CONFIG SET requirepass` to all nodes when
/// due.
pub async fn propagate_password(node: Arc<Node>) {
    let mut ticker = Ticker::new(Duration::from_secs(1));
    loop {
        ticker.tick().await;
        if node.acl.is_password_due() {
            let _ignored =
                change_as(&node, (0, "CONFIG SET requirepass".to_owned()), false, |_| Ok(())).await;
        }
    }
}

/// Hands the edits of the declared users to the cluster. Retries until the sentinels accept them.
pub async fn propagate_edits(node: &Arc<Node>) {
    const RETRY_INTERVAL: Duration = Duration::from_millis(250);
    let edits = node.acl.pending_edits();
    if edits.is_empty() {
        return;
    }
    for edit in &edits {
        let name = String::from_utf8_lossy(&edit.name);
        tracing::warn!(
            "the configuration of the user '{name}' has changed, and applies to all nodes"
        );
    }
    // The node's users include the edits, so proposing them as they are is enough.
    let unchanged = |_: &mut Draft<'_>| {
        if follows_users(node) {
            Err(CmdError::text("ERR this region follows the users of another"))
        } else {
            Ok(())
        }
    };
    let author = || (0, "a changed configuration".to_owned());
    while change_as(node, author(), false, unchanged).await.is_err() {
        if follows_users(node) {
            tracing::warn!("the changed users are ignored: change them in the primary region");
            return discard_edits(node);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    node.acl.clear_edits();
}

/// Returns to the cluster's users.
fn discard_edits(node: &Node) {
    node.acl.clear_edits();
    // The cache is written before the users are applied, so it is never older than they are.
    let _result = change_local(node, 0, |draft| {
        if let Some(users) = load_cached(node.commands.registry(), &node.live.load().settings) {
            draft.replace_all(users);
        }
        Ok(())
    });
}

/// Saves the record of the declared users after a command has read or written their file. A
/// transaction cannot wait for the disk, and leaves that to the next change.
pub async fn record_declared(call: &NodeCall<'_>) {
    if call.locked.is_none() {
        call.node.record_secrets().await;
    }
}

/// Adds `recovery-password` to the default user and grants it all permissions. This restores access
/// for an operator who has lost every password but can start a node. Retries until the sentinels,
/// if any, accept it.
pub async fn apply_recovery_password(node: Arc<Node>) {
    const RETRY_INTERVAL: Duration = Duration::from_millis(500);
    let settings = node.live.load().settings.clone();
    let registry = node.commands.registry();
    let password = [b">", settings.recovery_password.as_slice()].concat();
    let rules: [&[u8]; 6] = [b"on", &password, b"~*", b"&*", b"alldbs", b"+@all"];
    let grant_access = |users: &mut Draft<'_>| {
        let user = users.get(DEFAULT_USER).expect("there is always a default user");
        let user = user.with_rules(registry, slotward_clients::acl::defaults(&settings), rules);
        let user = user.map_err(|error| CmdError::Other(error.to_string().into()))?;
        users.insert(DEFAULT_USER, user);
        Ok(())
    };
    while let Err(error) =
        change_as(&node, (0, "the setting recovery-password".to_owned()), false, grant_access).await
    {
        tracing::warn!(%error, "the recovery password is not valid yet");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    tracing::warn!(
        "the default user may log in with the recovery password: set a new one, then remove 'recovery-password' \
         from the settings"
    );
}

/// Replaces the node's users with the cluster's.
pub(crate) async fn apply_cluster_users(node: &Arc<Node>, shared: SharedState) {
    let (sender, receiver) = oneshot::channel();
    node.spawn_on_applier(move |worker| async move {
        let node = &worker.node;
        let settings = node.live.load().settings.clone();
        node.cache_shared_state(cache_path(&settings), shared.payload.clone()).await;
        {
            let _guard = node.acl.change_lock.lock();
            let registry = node.commands.registry();
            let mut users = parse_cluster_users(registry, &settings, &shared.payload);
            node.acl.keep_unknown_rules(registry, &settings, &shared.payload);
            node.acl.merge_pending(node.commands.registry(), &settings, &mut users);
            let mut draft = node.acl.draft();
            draft.replace_all(users);
            let changes = draft.into_changes();
            let requester = node.acl.requester.swap(0, Ordering::Relaxed);
            node.acl.apply_changes(node.commands.registry(), &node.clients, requester, changes);
            node.acl.version.store(shared.version, Ordering::Release);
            refusals::forget_all();
        }
        disconnect_denied_subscribers(node, true).await;
        // The receiver is dropped at shutdown.
        let _closed = sender.send(());
        node.record_secrets().await;
    });
    let _ignored = receiver.await;
}

/// Deletes the cached cluster users of a node that no longer has sentinels. Call after saving the
/// users to the node's ACL or configuration file.
pub fn remove_cached_users(node: &Node) {
    if !control::has_sentinels(node) {
        // The file exists only if the node ever received cluster users.
        let _ignored = key_store().remove(&cache_path(&node.live.load().settings));
    }
}

/// The node's users in the format of the Raft log.
pub fn users_payload(node: &Node) -> Vec<u8> {
    node.acl.draft().text()
}

/// Whether a replica could log in as this user, and sync.
fn admits_replica(registry: &Registry, user: &User, password: &[u8]) -> bool {
    let may_run = |name: &[u8]| {
        let words = OwnedArgs::from_iter([name]);
        registry.by_name(name).is_none_or(|id| {
            user.check(&AclRequest { registry, id, argv: words.as_args(), db: 0, databases: 1 })
                .is_ok()
        })
    };
    user.accepts_password(password) && may_run(b"psync") && may_run(b"replconf")
}

/// Whether this node's credentials for other members would be valid with these users.
pub fn admits_members(node: &Node, payload: &[u8]) -> bool {
    let settings = &node.live.load().settings;
    let (name, password) = settings.peer_credentials();
    parse_cluster_users(node.commands.registry(), settings, payload)
        .get(name)
        .is_some_and(|user| admits_replica(node.commands.registry(), user, password))
}

/// Whether these users accept the password with which this node logs in to other members, whatever
/// they permit it.
pub fn accepts_member_password(node: &Node, payload: &[u8]) -> bool {
    let settings = &node.live.load().settings;
    let (name, password) = settings.peer_credentials();
    parse_cluster_users(node.commands.registry(), settings, payload)
        .get(name)
        .is_some_and(|user| user.accepts_password(password))
}

/// These users, changed so that this node's credentials for other members stay valid, and so that
/// `next_password` can replace its password. `None` if the credentials are invalid already.
pub fn with_member_login(
    node: &Node,
    payload: &[u8],
    next_password: Option<&str>,
) -> Option<Vec<u8>> {
    let settings = &node.live.load().settings;
    let registry = node.commands.registry();
    let (name, password) = settings.peer_credentials();
    let is_valid = |user: &User| admits_replica(registry, user, password);
    let current = node.acl.draft().get(name).filter(is_valid)?;
    let mut users = parse_cluster_users(registry, settings, payload);
    let listed = users.get(name).filter(|user| user.is_enabled());
    // The user gets the listed passwords and the members' own, and keeps no other.
    let listed_passwords = listed.map(password_rules);
    let listed_passwords = listed_passwords.as_deref().unwrap_or("resetpass");
    let mut rules = Vec::from_iter(listed_passwords.split(' ').map(Vec::from));
    let is_open = password.is_empty() || listed.is_some_and(User::is_nopass);
    if is_open {
        rules.push(b"nopass".to_vec());
    } else {
        rules.push([b">", password].concat());
        rules.extend(next_password.map(|next| format!(">{next}").into_bytes()));
    }
    let amend = |user: &User| {
        let defaults = slotward_clients::acl::defaults(settings);
        user.with_rules(registry, defaults, rules.iter().map(Vec::as_slice)).ok().filter(is_valid)
    };
    // A user that was deleted, disabled or restricted keeps its permissions.
    let amended = listed.and_then(amend).or_else(|| amend(&current))?;
    users.insert(name, amended);
    Some(users.to_acl_file())
}
