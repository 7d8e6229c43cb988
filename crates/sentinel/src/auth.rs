//! Member authentication. Every sentinel applies the group's keys, and the leader updates them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use slotward_auth::{Announcement, Credentials, Key, Listener, MemberKeyStatus, Mode, Peer};
use slotward_config::Settings;
use slotward_failover::{Entry, StreamId};
use slotward_proto::control::AuthAnnouncement;
use slotward_tasks::Ticker;
use slotward_tls::Reloader;
use slotward_topology::{SharedStateKind, Topology};
use slotward_types::NodeId;
use slotward_types::host_port;

use crate::config::SentinelConfig;
use crate::control::{Control, SentinelView};
use crate::raft::{Group, RaftId, Status};
use crate::watched::MonitoredGroups;

pub(crate) const KEYS_FILE: &str = "sentinel.keys";
const INTERVAL: Duration = Duration::from_millis(200);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time allowed for a node to apply the shared settings after it attaches.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);
/// Enforcement does not wait for a member that has been silent for this long. If it returns without
/// the keys, it needs the password like a new one.
const DEAD_AFTER: Duration = Duration::from_secs(5);
const NODE_KEYS_MAX: usize = 4;

/// A node's stream.
struct AttachedStream {
    node: NodeId,
    since: Instant,
    peer: Option<Arc<Peer>>,
    /// The node's authentication state. Older versions do not send it.
    announcement: Option<Announcement>,
}

#[derive(Default)]
struct State {
    topology: Arc<Topology>,
    streams: BTreeMap<u64, AttachedStream>,
}

impl State {
    fn registered_streams(&self) -> impl Iterator<Item = &AttachedStream> {
        self.streams.values().filter(|stream| self.topology.nodes.contains_key(&stream.node))
    }

    fn announcements(&self) -> impl Iterator<Item = (NodeId, &Announcement)> {
        self.registered_streams()
            .filter_map(|stream| Some((stream.node, stream.announcement.as_ref()?)))
    }
}

/// Authenticates connections to the gRPC port.
pub(crate) struct Authenticator {
    config: SentinelConfig,
    pub(crate) listener: Arc<Listener>,
    state: Mutex<State>,
}

impl Authenticator {
    pub(crate) fn open(config: &SentinelConfig) -> io::Result<Arc<Authenticator>> {
        if config.embedded.is_none() {
            slotward_system::make_private(&config.dir.join(KEYS_FILE));
            config.keyring.load(config.dir.join(KEYS_FILE))?;
            config.keyring.configure(credentials(config, config.settings.settings()));
        }
        let listener = Arc::new(Listener::new(config.connector()));
        Ok(Arc::new(Authenticator { config: config.clone(), listener, state: Mutex::default() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Applies the initial topology, unless the log has already applied a newer one.
    pub(crate) fn on_start(&self, topology: &Arc<Topology>) {
        self.config.keyring.adopt(&topology.auth_keys.payload);
        let mut state = self.state();
        if state.topology.version < topology.version {
            state.topology = Arc::clone(topology);
        }
    }

    pub(crate) fn on_topology(&self, topology: &Arc<Topology>) {
        self.config.keyring.adopt(&topology.auth_keys.payload);
        self.state().topology = Arc::clone(topology);
    }

    pub(crate) fn on_attached(&self, stream: StreamId, node: NodeId, peer: Option<Arc<Peer>>) {
        self.state().streams.insert(
            stream.0,
            AttachedStream { node, since: Instant::now(), peer, announcement: None },
        );
    }

    pub(crate) fn on_announcement(&self, stream: StreamId, message: AuthAnnouncement) {
        let AuthAnnouncement { serial, is_restricted, keys } = message;
        let keys = keys
            .into_iter()
            .filter_map(|key| key.try_into().ok().map(Key))
            .take(NODE_KEYS_MAX)
            .collect();
        if let Some(attached) = self.state().streams.get_mut(&stream.0) {
            attached.announcement = Some(Announcement { serial, is_restricted, keys });
        }
    }

    pub(crate) fn on_closed(&self, stream: StreamId) {
        self.state().streams.remove(&stream.0);
    }

    /// The field `authentication` of the status.
    pub(crate) fn status(&self) -> &'static str {
        let keyring = &self.config.keyring;
        if keyring.is_enforced() {
            "enforced"
        } else if self.state().announcements().any(|(_, node)| node.is_restricted) {
            "pending"
        } else if keyring.is_in_protected_mode() {
            "protected-mode"
        } else {
            "open"
        }
    }

    /// Runs as long as the sentinel does.
    pub(crate) async fn run(
        self: Arc<Self>,
        group: Group,
        control: Control,
        watched: MonitoredGroups,
    ) {
        let config = &self.config;
        // Otherwise any client could make itself a member with `SENTINEL SET … auth-pass`.
        let trusts_clients = crate::resp::requires_login(&config.settings);
        let mut reloader = Reloader::new(config.settings.settings());
        let mut ticker = Ticker::new(INTERVAL);
        loop {
            if trusts_clients {
                let settings = watched.with(|state| Arc::clone(state.config.settings()));
                config.keyring.configure(credentials(config, &settings));
            }
            if let (None, Some(security)) = (config.embedded, &config.security) {
                reloader.tick(&security.tls, config.settings.settings());
            }
            config.keyring.maintain();
            let status = group.status();
            if config.keyring.is_in_protected_mode() {
                self.listener.set_known_hosts(self.known_hosts(&status));
            }
            // Exempt registered nodes: closing their streams would start a failover, and they
            // receive the new keys over those streams.
            let members: Vec<_> = self
                .state()
                .registered_streams()
                .filter_map(|stream| stream.peer.clone())
                .collect();
            self.listener.revoke_stale(&members);
            if status.is_leader
                && let Some(view) = control.view().await
            {
                self.update_keys(&group, &view).await;
            }
            ticker.tick().await;
        }
    }

    fn known_hosts(&self, status: &Status) -> BTreeSet<String> {
        let state = self.state();
        let configured =
            self.config.peers.iter().chain(&self.config.seeds).map(|peer| peer.host.as_str());
        let sentinels = status.members.values().map(|member| host_port::host(&member.grpc));
        let nodes = state.topology.nodes.values().map(|node| node.host.as_str());
        configured.chain(sentinels).chain(nodes).map(str::to_owned).collect()
    }

    async fn update_keys(&self, group: &Group, view: &SentinelView) {
        // Read first: if the keys change after this, the proposal is refused.
        let committed = self.state().topology.auth_keys.clone();
        let Some(members) = self.members(group, view) else { return };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let keys = self.config.keyring.group().next(&members, now.as_millis() as u64);
        let payload = keys.encode();
        if !keys.is_empty() && payload != committed.payload {
            let entry = Entry::SetCommon {
                kind: SharedStateKind::AuthKeys,
                version: committed.version,
                payload,
            };
            let _result = group.propose(entry, PROPOSE_TIMEOUT).await;
        }
    }

    fn members(&self, group: &Group, view: &SentinelView) -> Option<MemberKeyStatus> {
        let local = self.config.keyring.announcement()?;
        let status = &view.group;
        let is_dead_sentinel =
            |id: &RaftId| view.liveness.get(id).is_some_and(|(silence, _)| *silence > DEAD_AFTER);
        let is_dead_node = |id: &NodeId| {
            let node = view.nodes.get(id);
            node.is_some_and(|node| Duration::from_millis(node.since_heartbeat.0) > DEAD_AFTER)
        };
        let sentinels = status.members.keys().filter(|id| !is_dead_sentinel(id));
        let mut serials: Vec<_> = sentinels.map(|id| group.keys_serial(*id)).collect();
        let configured = self.config.peers.len().max(self.config.seeds.len());
        if local.keys.is_empty()
            && self.config.embedded.is_none()
            && status.members.len() < configured
        {
            // Without a password, the missing sentinels could not join later.
            serials.push(None);
        }
        let state = self.state();
        let (topology, nodes): (_, BTreeMap<_, _>) =
            (&state.topology, state.announcements().collect());
        let living_nodes = topology.nodes.keys().filter(|id| !is_dead_node(id));
        serials.extend(living_nodes.map(|id| nodes.get(id).map(|node| node.serial)));
        let has_secret = |one: &Announcement| one.is_restricted && !one.keys.is_empty();
        let is_covered = |shard: &slotward_topology::Shard| {
            shard.members.iter().any(|id| nodes.contains_key(id))
        };
        let passwords: BTreeSet<Key> =
            nodes.values().flat_map(|node| &node.keys).copied().collect();
        let is_settled =
            state.registered_streams().all(|stream| stream.since.elapsed() > CATCH_UP_TIME);
        let is_unanimous =
            |key: &Key| is_settled && nodes.values().all(|node| node.keys.contains(key));
        Some(MemberKeyStatus {
            serials,
            has_dead_member: status.members.keys().any(is_dead_sentinel)
                || topology.nodes.keys().any(is_dead_node),
            have_secret: nodes.values().any(|node| has_secret(node))
                || topology.nodes.is_empty() && has_secret(&local),
            unanimous_keys: passwords.iter().copied().filter(is_unanimous).collect(),
            passwords,
            cover_all_shards: !nodes.is_empty() && topology.shards.values().all(is_covered),
        })
    }
}

/// Returns the membership credentials for these settings.
fn credentials(config: &SentinelConfig, settings: &Settings) -> Credentials {
    let lines = &settings.sentinel;
    let monitor_passwords = || lines.monitors.iter().map(|monitor| &monitor.password);
    let server_passwords = monitor_passwords().chain([&settings.masterauth]).collect();
    // Applications know the sentinel's `requirepass`, so it is the last choice.
    let choices = [
        vec![&settings.cluster_secret],
        server_passwords,
        vec![&lines.password, &settings.requirepass],
    ];
    let passwords =
        choices.into_iter().find(|choice| choice.iter().any(|password| !password.is_empty()));
    // Sentinels that discover each other through a master do not know each other's hosts. Redis
    // Sentinel's default is `no`, too. Where they have certificates, those admit them.
    let has_certificates = settings.tls_replication && settings.tls_auth_clients != "no";
    let is_default_off = !lines.monitors.is_empty()
        && !has_certificates
        && !config.settings.is_explicit("protected-mode");
    Credentials {
        is_restricted: !settings.cluster_secret.is_empty()
            || !settings.masterauth.is_empty() && settings.masteruser.is_empty()
            || !lines.monitors.is_empty()
                && monitor_passwords().all(|password| !password.is_empty()),
        mode: Mode::from_name(settings.cluster_auth),
        protected_mode: settings.protected_mode
            && passwords.is_none()
            && !settings.tls_cluster
            && !is_default_off,
        passwords: passwords.into_iter().flatten().cloned().collect(),
    }
}
