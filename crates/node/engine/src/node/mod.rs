//! The node: everything that its workers, its replication and its control plane share.

mod active;
pub mod capacity;
pub mod cluster_change;
pub mod directory;
pub mod live;
mod log_chunks;
mod member_auth;
pub(crate) mod memory;
mod parts;
pub mod positions;
mod replication_limits;
pub mod role;
pub mod subsystem;
pub mod tier;

use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use slotward_client::refusals;
use slotward_clients::acl::Acl;
use slotward_clients::held_replies::HeldReplies;
use slotward_clients::maintenance::MaintenanceContext;
use slotward_clients::observe::Observe;
use slotward_clients::pause::{Pause, Paused};
use slotward_clients::pubsub::PubSub;
use slotward_clients::registry::Clients;
use slotward_clients::stats::Stats;
use slotward_clients::tracking::Tracking;
use slotward_commands::{CommandId, Expiration, parse_integer};
use slotward_config::{Config, Settings};
use slotward_indexer::Search;
use slotward_keyspace::{Db, DbIndex, ExpiredFields, ExpiryPolicy, Keyspace};
use slotward_replication::Sequence;
use slotward_resp::Args;
use slotward_runtime::barrier::Barrier;
use slotward_runtime::lazy_free::LazyFree;
use slotward_runtime::machine::Machine;
use slotward_runtime::stream::Stream;
use slotward_topology::{ShardSettings, SlotMap};
use slotward_types::Slot;

use crate::commands::call::NodeCommand;
use crate::commands::command_table::CommandTable;
use crate::memory::policy;
use crate::node::cluster_change::ControlPlane;
use crate::node::live::{LiveSettings, database_count};
use crate::node::memory::MemoryState;
use crate::node::parts::{
    ClusterState, Configuration, Housekeeping, Network, Persistence, Process, Workers,
};
use crate::node::role::{RoleView, RoleWord};
use crate::node::subsystem::Subsystem;
use crate::output::in_sync::InSync;
use crate::script::Scripts;
use crate::state::regions::RegionState;
use crate::state::release_marker::has_release_marker;
use crate::state::replication::Replication;
use crate::state::tier::Tier;
use crate::worker::{Inbox, Job, Worker};

pub use crate::node::member_auth::Grant;

/// Timeout for a reply from another node.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A data node. One per process, shared by all its threads.
pub struct Node {
    /// The process's identity and lifecycle.
    pub process: Process,
    /// The settings and their sources.
    pub config: Configuration,
    /// An immutable snapshot of the settings for all other readers.
    pub live: ArcSwap<LiveSettings>,
    /// The settings that other members of the shard have. Locked while `live` is replaced.
    inherited_settings: parking_lot::Mutex<ShardSettings>,

    /// All commands.
    pub commands: CommandTable,
    /// The subsystems that the server has registered.
    pub subsystems: Vec<Box<dyn Subsystem>>,
    /// The data.
    pub keyspace: &'static Keyspace,
    /// The worker barrier.
    pub barrier: Arc<Barrier>,
    /// The threads that execute commands.
    pub workers: Workers,
    /// Scripts and functions.
    pub scripts: Scripts,
    /// Indexes over documents.
    pub search: Arc<Search>,
    /// Memory accounting.
    pub memory: MemoryState,
    /// The store of offloaded values, if there is a `tier-dir`.
    tier: OnceLock<Arc<Tier>>,
    /// Background work that returns memory.
    pub housekeeping: Housekeeping,

    /// Listeners and outgoing connections.
    pub network: Network,
    /// The connections.
    pub clients: Arc<Clients>,
    /// The users.
    pub acl: Acl,
    /// `CLIENT PAUSE`.
    pub pause: Pause,
    /// Wait queues for connections with held replies.
    pub held_replies: Arc<HeldReplies>,
    /// Pub/sub subscriptions.
    pub pubsub: Arc<PubSub>,
    /// Key tracking for client-side caching.
    pub tracking: Arc<Tracking>,

    /// Role, epoch and lease.
    pub role: RoleView,
    /// Replication state: the log, the replicas and the master link.
    pub replication: Replication,
    /// The in-sync set's acknowledgements of this master's writes.
    pub in_sync: InSync,
    /// The node's place in the topology, and its link to the sentinels.
    pub cluster: ClusterState,
    /// Replication between regions.
    pub regions: RegionState,
    /// The node's files, and the disk that holds them.
    pub persistence: Persistence,

    /// Statistics.
    pub stats: Stats,
    /// `MONITOR`, command logs and latency monitoring.
    pub observe: Observe,
}

/// Lists the encrypted files in a sentinel's directory.
pub type SentinelFiles = fn(&Path) -> io::Result<Vec<PathBuf>>;

/// Opens listeners with new settings. The server provides these, because it accepts the connections.
#[derive(Clone, Copy)]
pub struct Rebind {
    /// For `port` and `bind`.
    pub client_port: fn(&Arc<Node>, &Settings) -> anyhow::Result<()>,
    /// For `proxy-port` and `proxy-read-port`.
    pub proxy_ports: fn(&Arc<Node>, &Settings) -> anyhow::Result<()>,
    /// For the TLS port and its files.
    pub tls: ApplyTls,
}

/// Takes the configuration before and after a change, and the names of the changed settings. The
/// error has the offending setting and the reason.
pub type ApplyTls = fn(&Arc<Node>, &Config, &Config, &[&str]) -> Result<(), (String, String)>;

/// Parameters for constructing a node.
pub struct NodeParams {
    /// The settings.
    pub config: Config,
    /// The path of the configuration file.
    pub config_file: String,
    /// The number of workers.
    pub workers: usize,
    /// Random seed for hashing and IDs.
    pub seed: [u64; 4],
    /// The initial slot ownership.
    pub slot_map: SlotMap,
    /// Whether the node starts with sentinels.
    pub is_managed: bool,
    /// The link to the sentinels.
    pub control: Box<dyn ControlPlane>,
    /// Lists the encrypted files of an embedded sentinel, which need not be running.
    pub sentinel_files: SentinelFiles,
    /// Sets the log level.
    pub set_log_level: fn(&str),
    /// All commands, including those of the subsystems.
    pub commands: CommandTable,
    /// The subsystems.
    pub subsystems: Vec<Box<dyn Subsystem>>,
    /// How to open the ports again after a change of settings.
    pub rebind: Rebind,
}

impl NodeParams {
    /// The parameters of a node with one worker, and without ports, sentinels or randomness. It has
    /// the engine's commands, those of `families` and those of the subsystems.
    ///
    /// # Errors
    /// If a command is renamed wrongly.
    pub fn new(
        config: Config,
        families: &[&'static [NodeCommand]],
        subsystems: Vec<Box<dyn Subsystem>>,
    ) -> anyhow::Result<NodeParams> {
        Ok(NodeParams {
            commands: CommandTable::new(families, &subsystems, config.settings())?,
            subsystems,
            config,
            config_file: String::new(),
            workers: 1,
            seed: [1, 2, 3, 4],
            slot_map: SlotMap::new(Arc::default(), None),
            is_managed: false,
            control: Box::new(cluster_change::NoControlPlane),
            sentinel_files: |_| Ok(Vec::new()),
            set_log_level: |_| {},
            rebind: Rebind {
                client_port: |_, _| Ok(()),
                proxy_ports: |_, _| Ok(()),
                tls: |_, _, _, _| Ok(()),
            },
        })
    }
}

/// A node released from sentinel control keeps the ACL users that the sentinels distributed.
fn new_acl(commands: &CommandTable, config: &Config, is_managed: bool) -> anyhow::Result<Acl> {
    let is_released = has_release_marker(config.settings());
    Acl::new(commands.registry(), config, is_managed || is_released)
}

/// Leaks the keyspace: there is one node per process, and its data lives until exit.
fn new_keyspace(settings: &Settings, seed: u64) -> anyhow::Result<&'static Keyspace> {
    let keyspace = Keyspace::new(u16::try_from(database_count(settings))?, seed);
    keyspace.set_access_rule(policy::access_rule(settings));
    Ok(Box::leak(Box::new(keyspace)))
}

impl Node {
    /// Creates a node that does not serve clients yet.
    pub fn new(params: NodeParams) -> anyhow::Result<Arc<Node>> {
        let NodeParams { config, commands, seed, is_managed, .. } = params;
        let settings = config.settings().clone();
        // The applier has its own share of all per-thread state.
        let threads = params.workers + 1;

        let keyspace = new_keyspace(&settings, seed[3])?;
        let lazy_free = LazyFree::start(settings.bio_cpulist.clone())?;
        let clients = Arc::<Clients>::default();
        let held_replies = Arc::new(HeldReplies::new(threads));
        let pubsub = Arc::new(PubSub::new(threads));
        let acl = new_acl(&commands, &config, is_managed)?;
        let run_id = format!("{:016x}{:016x}{:08x}", seed[0], seed[1], seed[2] as u32);

        let live = LiveSettings::new(settings.clone(), Machine::read(), ShardSettings::default());
        let replication =
            Replication::new(live.retention(), is_managed || settings.cluster_enabled);

        let node = Node {
            process: Process::new(run_id, params.set_log_level, params.sentinel_files),
            config: Configuration::new(config, params.config_file),
            live: ArcSwap::from_pointee(live),
            inherited_settings: Default::default(),
            keyspace,
            barrier: Arc::default(),
            workers: Workers::new(params.workers, seed[2].rotate_left(17) ^ seed[3]),
            scripts: Scripts::default(),
            search: Search::new(keyspace, lazy_free.clone(), seed[3]),
            memory: MemoryState::new(),
            tier: OnceLock::new(),
            housekeeping: Housekeeping::new(lazy_free),
            network: Network::new(&settings, params.rebind)?,
            acl,
            pause: Pause::default(),
            tracking: Tracking::new(keyspace, clients.clone(), pubsub.clone()),
            role: RoleView::new(is_managed),
            replication,
            in_sync: InSync::new(held_replies.clone()),
            cluster: ClusterState::new(&settings, params.slot_map, params.control),
            regions: RegionState::default(),
            persistence: Persistence::new(held_replies.clone()),
            stats: Stats::new(threads, commands.capacity()),
            observe: Observe::default(),
            commands,
            subsystems: params.subsystems,
            clients,
            held_replies,
            pubsub,
        };
        node.register_key_listeners();
        node.on_memory_settings();
        Ok(Arc::new(node))
    }

    /// Subscribes client tracking and search indexing to key changes.
    fn register_key_listeners(&self) {
        self.keyspace.set_listener(self.tracking.clone());
        self.keyspace.set_observer(self.search.clone());
    }

    /// Registers the workers' inboxes.
    pub fn set_workers(&self, inboxes: Vec<Inbox>, applier: Inbox) {
        assert!(self.workers.inboxes.set(inboxes).is_ok(), "workers are already registered");
        assert!(self.workers.applier.set(applier).is_ok(), "the applier is already registered");
    }

    /// The number of workers.
    pub fn worker_count(&self) -> usize {
        self.workers.inboxes.get().map_or(0, Vec::len)
    }

    /// Sends a job to worker `index`, modulo the number of workers.
    pub fn send(&self, index: usize, job: Job) {
        let workers = self.workers.inboxes.get().expect("the workers have started");
        // Inboxes close at shutdown; later jobs are dropped.
        let _closed = workers[index % workers.len()].send(job);
    }

    /// Spawns a task on a worker's thread. It runs until completion or shutdown.
    pub fn spawn_on<F, T>(&self, worker: usize, task: T)
    where
        T: FnOnce(Rc<Worker>) -> F + Send + 'static,
        F: Future<Output = ()> + 'static,
    {
        let boxed = move |worker: Rc<Worker>| -> Pin<Box<dyn Future<Output = ()>>> {
            Box::pin(task(worker))
        };
        self.send(worker, Job::Run(Box::new(boxed)));
    }

    /// Waits until every worker has finished its current round.
    pub async fn wait_for_workers(&self) {
        self.on_each_worker(|_| async {}).await;
    }

    /// Waits until the replies to executed data commands are written, as far as the sockets accept
    /// them. Held replies get a short grace period. The caller must block new data commands.
    pub async fn flush_replies(&self) {
        self.on_each_worker(|worker| async move { worker.pending_replies.drained().await }).await;
    }

    /// Runs a task on each worker, and waits for all of them.
    async fn on_each_worker<F: Future<Output = ()> + 'static>(&self, task: fn(Rc<Worker>) -> F) {
        let receivers = (0..self.worker_count()).map(|worker| {
            let (sender, receiver) = tokio::sync::oneshot::channel();
            self.spawn_on(worker, move |worker| async move {
                task(worker).await;
                // The receiver is dropped only at shutdown.
                let _ignored = sender.send(());
            });
            receiver
        });
        for receiver in receivers.collect::<Vec<_>>() {
            let _ignored = receiver.await;
        }
    }

    /// Spawns a task on the applier thread. It runs until completion or shutdown.
    pub fn spawn_on_applier<F, T>(&self, task: T)
    where
        T: FnOnce(Rc<Worker>) -> F + Send + 'static,
        F: Future<Output = ()> + 'static,
    {
        let boxed = move |worker: Rc<Worker>| -> Pin<Box<dyn Future<Output = ()>>> {
            Box::pin(task(worker))
        };
        let applier = self.workers.applier.get().expect("the workers have started");
        // The inbox closes at shutdown; later jobs are dropped.
        let _closed = applier.send(Job::Run(Box::new(boxed)));
    }

    /// Returns a worker's RNG seed.
    pub fn seed_for(&self, worker: usize) -> u64 {
        self.workers.seed.wrapping_add((worker as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// Returns the policy for expired keys: a master deletes them; a replica hides them until its
    /// master propagates the deletion. Nothing is deleted while writes are paused, or by a master
    /// without a lease: advancing its log would prevent a partial resync with the new master.
    #[inline]
    pub fn expiry_policy(&self) -> ExpiryPolicy {
        let role = self.role.load();
        let paused = self.pause.data_mode() != Paused::Nothing;
        self.expiry_policy_of(role, self.role.holds_lease(role), paused)
    }

    /// Whether the node may expire and evict keys in the background.
    pub(crate) fn may_delete_keys(&self) -> bool {
        let role = self.role.load();
        role.is_master()
            && self.role.holds_lease(role)
            && self.pause.data_mode() == Paused::Nothing
            && self.regions.gate().is_writable()
    }

    /// Like [`Node::expiry_policy`], for callers that have already read the lease and pause state.
    #[inline]
    pub(crate) fn expiry_policy_of(
        &self,
        role: RoleWord,
        has_lease: bool,
        paused: bool,
    ) -> ExpiryPolicy {
        if role.is_master() && has_lease && !paused && self.regions.gate().expires_on_access() {
            ExpiryPolicy::Delete
        } else {
            ExpiryPolicy::Hide
        }
    }

    /// Whether expired keys must be reported to replicas, subscribers or tracking clients.
    pub(crate) fn has_expiry_listeners(&self) -> bool {
        self.replication.is_propagating() || self.pubsub.has_listeners() || self.tracking.is_used()
    }

    /// Propagates expired keys to replicas and notifies subscribers. Call while the slots are still
    /// locked.
    pub fn propagate_expired(&self, db: &mut Db<'_>) -> usize {
        if !self.has_expiry_listeners() {
            let keys = db.take_expired().len();
            return self.count_expired(keys, &db.take_expired_fields());
        }
        let removed = self.take_expired(db);
        let mut commands = Sequence::default();
        let count = removed.len();
        self.encode_expired(removed, &mut commands);
        if !commands.is_empty() {
            self.replication.append_each(&commands);
        }
        count
    }

    /// Adds the commands that propagate these expirations, if the log needs them.
    pub(crate) fn encode_expired(&self, removed: Vec<Expiration>, commands: &mut Sequence) {
        if !self.replication.is_propagating() {
            return;
        }
        for mut removal in removed {
            self.regions.mark_automatic(&mut removal.command);
            let slot = slotward_types::slot_of(removal.key());
            self.push_removal(
                removal.db,
                slot,
                removal.command.as_args(),
                || removal.changes(),
                commands,
            );
        }
    }

    /// Reports and counts the data that `db` has expired. The caller logs its deletion.
    pub fn take_expired(&self, db: &mut Db<'_>) -> Vec<Expiration> {
        let removed = self.notify_expired(db);
        // Keys that expire during loading are counted separately.
        if !removed.is_empty() && !self.persistence.loading.is_active() {
            self.stats.shared.on_expirations(&removed);
        }
        removed
    }

    /// Like [`Node::take_expired`], but also leaves the statistics to the caller.
    pub(crate) fn notify_expired(&self, db: &mut Db<'_>) -> Vec<Expiration> {
        let live = self.live.load();
        let removed = slotward_commands::take_expirations(db, live.data.lazy_free.expire);
        let notifier = self.pubsub.notifier(live.data.notify);
        removed.iter().for_each(|removal| notifier.notify_expiration(removal));
        self.tracking.flush();
        removed
    }

    /// Counts expired keys and hashes with expired fields.
    fn count_expired(&self, keys: usize, hashes: &[ExpiredFields]) -> usize {
        // Keys that expire during loading are counted separately.
        if keys + hashes.len() > 0 && !self.persistence.loading.is_active() {
            let fields = hashes.iter().map(|hash| hash.fields.len()).sum();
            self.stats.shared.on_expired(keys, fields);
        }
        keys + hashes.len()
    }

    /// What maintenance notifications are made from.
    pub fn maintenance_context(&self) -> MaintenanceContext {
        MaintenanceContext {
            map: self.cluster.slot_map.load_full(),
            settings: self.live.load().settings.clone(),
        }
    }

    /// Call after the served slots change. Notifies affected blocked, tracking and subscribed clients.
    pub fn on_slots_changed(&self) {
        self.cluster.maintenance.on_topology(&self.pubsub, &self.maintenance_context());
        crate::blocking::on_slots_changed(self);
        self.tracking.on_slots_changed(|slot| self.may_track(slot));
        self.pubsub.on_slots_changed(&self.cluster.slot_map.load());
    }

    /// Resumes the clients after a change of master, or after an attempt at one.
    pub fn end_handover(&self, successor: Option<(String, u16)>) {
        self.cluster.maintenance.end_handover(&self.pubsub, &self.maintenance_context(), successor);
        self.pause.release_hold();
    }

    /// Whether this node, as master or replica, serves reads of the slot's keys and shard channels.
    pub(crate) fn may_read(&self, slot: Slot) -> bool {
        self.cluster.served_slots.contains(slot)
            || self.cluster.slot_map.load().route(slot, true, false)
                == slotward_topology::Route::Serve
    }

    /// Whether this node sees all changes to a slot's keys. While the slot migrates, a missing key
    /// may appear on the target.
    pub fn may_track(&self, slot: Slot) -> bool {
        self.cluster.served_slots.contains(slot)
            || (self.may_read(slot) && !self.cluster.open_slots.is_open(slot))
    }

    /// Connects to another server, over TLS if `use_tls`.
    ///
    /// # Errors
    /// If the connection or the TLS handshake fails.
    pub async fn connect(&self, use_tls: bool, host: &str, port: u16) -> io::Result<Stream> {
        let source = self.live.load().settings.bind_source_addr.clone();
        self.network.security.connect(&source, use_tls, (host, port)).await
    }

    fn replace_live(&self, config: &Config, machine: Machine) {
        if self.live.load().settings.peer_credentials() != config.settings().peer_credentials() {
            refusals::forget_all();
        }
        let inherited = self.inherited_settings.lock();
        self.live.store(Arc::new(LiveSettings::new(
            config.settings().clone(),
            machine,
            *inherited,
        )));
    }

    /// Applies the settings that other members of the shard have.
    pub fn inherit_settings(&self, settings: ShardSettings) {
        let mut inherited = self.inherited_settings.lock();
        if std::mem::replace(&mut *inherited, settings) != settings {
            tracing::info!(
                write_acks_insync = settings.waits_in_sync,
                insync_durable = settings.is_durable,
                stale_replica_failover = settings.stale_failover,
                "the settings of other members of the shard apply to this node too"
            );
            let live = self.live.load();
            let new = LiveSettings::new(live.settings.clone(), live.machine.clone(), settings);
            self.live.store(Arc::new(new));
        }
    }

    /// Has the changes so far saved without waiting for a save point, if the node relies on snapshots.
    pub fn request_save(&self) {
        if self.persistence.aof.is_off() && !self.live.load().settings.save.is_empty() {
            self.persistence.saves.request(self.stats.changes());
        }
    }

    /// Publishes the settings after a change.
    pub fn publish_settings(&self, config: &Config) {
        let machine = self.live.load().machine.clone();
        self.replace_live(config, machine);
        self.keyspace.set_access_rule(policy::access_rule(config.settings()));
        self.on_memory_settings();
        let memory_limit = self.live.load().data.memory_limit;
        self.tracking.enforce_limit(config.settings().tracking_table_max_keys, memory_limit);
        self.evict_clients();
    }

    /// The database that is selected after this command, for looking ahead in a pipeline or a
    /// transaction.
    pub(crate) fn database_after(&self, db: DbIndex, id: CommandId, argv: Args<'_>) -> DbIndex {
        if !self.commands.registry().command(id).selects_database {
            return db;
        }
        let number = argv.get(1).and_then(parse_integer).and_then(|it| u16::try_from(it).ok());
        number.filter(|number| *number < self.keyspace.databases()).map_or(db, DbIndex)
    }

    /// Whether queries on this node may have to wait for an index build.
    pub fn is_indexing(&self) -> bool {
        self.search.is_any_scanning() && !self.live.load().settings.search_partial_results
    }

    /// Whether the node is part of a cluster.
    pub fn is_cluster(&self) -> bool {
        self.live.load().settings.cluster_enabled
    }

    /// Seconds since startup.
    pub fn uptime_seconds(&self) -> u64 {
        self.process.started_at.elapsed().as_secs()
    }
}
