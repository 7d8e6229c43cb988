//! The parts of [`Node`](super::Node) that consist of several components.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use slotward_clients::balance::WorkerLoad;
use slotward_clients::feeds::IncomingFeeds;
use slotward_clients::held_replies::HeldReplies;
use slotward_clients::maintenance::Maintenance;
use slotward_clients::proxy::Proxy;
use slotward_clients::secret_record::SecretRecord;
use slotward_config::{Config, Settings};
use slotward_runtime::lazy_free::LazyFree;
use slotward_runtime::pressure::Pressure;
use slotward_topology::{Health, SlotMap};
use tokio::runtime::Handle;

use super::{Rebind, SentinelFiles};
use crate::memory::defrag::DefragState;
use crate::memory::expiry::ExpiryState;
use crate::node::cluster_change::ControlPlane;
use crate::node::directory::Directory;
use crate::node::role::ServedSlots;
use crate::state::aof::Aof;
use crate::state::disk_health::DiskHealth;
use crate::state::http_port::HttpPort;
use crate::state::listening::ListenSockets;
use crate::state::loading::Loading;
use crate::state::moves::Moves;
use crate::state::open_slots::OpenSlots;
use crate::state::saves::Saves;
use crate::state::shutdown::Shutdown;
use crate::state::stalls::Stalls;
use crate::state::tls::Security;
use crate::worker::Inbox;

/// The process's identity and lifecycle.
pub struct Process {
    /// Process start time.
    pub started_at: Instant,
    /// Identifies this run of the process: 40 hexadecimal digits.
    pub run_id: String,
    /// Sets the log level.
    pub set_log_level: fn(&str),
    /// Lists the encrypted files of an embedded sentinel.
    pub sentinel_files: SentinelFiles,
    /// Shutdown state.
    pub shutdown: Shutdown,
    /// `DEBUG PAUSE-CRON`: pauses all periodic work, including shutdown.
    pub timers_paused: AtomicBool,
    /// Whether the watchdog has found a worker blocked.
    pub stalls: Stalls,
}

impl Process {
    pub(super) fn new(
        run_id: String,
        set_log_level: fn(&str),
        sentinel_files: SentinelFiles,
    ) -> Process {
        Process {
            started_at: Instant::now(),
            run_id,
            set_log_level,
            sentinel_files,
            shutdown: Shutdown::default(),
            timers_paused: AtomicBool::new(false),
            stalls: Stalls::default(),
        }
    }
}

/// The node's place in the topology, and its link to the sentinels.
pub struct ClusterState {
    /// Slot ownership.
    pub slot_map: ArcSwap<SlotMap>,
    /// Slots served without consulting the slot map.
    pub served_slots: ServedSlots,
    /// Slots in the `MIGRATING` or `IMPORTING` state.
    pub open_slots: OpenSlots,
    /// Slot moves in progress.
    pub moves: Moves,
    /// The link to the sentinels.
    pub control: Box<dyn ControlPlane>,
    /// The health of all nodes, as last reported by the sentinels.
    pub health: ArcSwap<Health>,
    /// How to reach the other members.
    pub directory: Arc<Directory>,
    /// Whether the sentinels know this run of the process. Until then, it has no role.
    pub is_registered: AtomicBool,
    /// Whether this node's shard has lacked a master for longer than a failover takes.
    pub needs_operator: AtomicBool,
    /// Why the sentinels refuse to register this node, if they do.
    pub registration_error: Mutex<Option<String>>,
    /// Maintenance notifications.
    pub maintenance: Maintenance,
}

impl ClusterState {
    pub(super) fn new(
        settings: &Settings,
        slot_map: SlotMap,
        control: Box<dyn ControlPlane>,
    ) -> ClusterState {
        ClusterState {
            slot_map: ArcSwap::from_pointee(slot_map),
            served_slots: ServedSlots::new(!settings.cluster_enabled),
            open_slots: OpenSlots::default(),
            moves: Moves::default(),
            control,
            health: ArcSwap::default(),
            directory: Arc::default(),
            is_registered: AtomicBool::new(false),
            needs_operator: AtomicBool::new(false),
            registration_error: Mutex::default(),
            maintenance: Maintenance::default(),
        }
    }
}

/// The node's files, and the disk that holds them.
pub struct Persistence {
    /// The AOF writer and its rewrites.
    pub aof: Aof,
    /// The snapshot file.
    pub saves: Saves,
    /// Progress of loading from disk at startup.
    pub loading: Loading,
    /// The health of the disk.
    pub disk: DiskHealth,
    /// Memory held by snapshots.
    pub pressure: Arc<Pressure>,
}

impl Persistence {
    pub(super) fn new(held_replies: Arc<HeldReplies>) -> Persistence {
        Persistence {
            aof: Aof::new(held_replies),
            saves: Saves::default(),
            loading: Loading::default(),
            disk: DiskHealth::default(),
            pressure: Arc::default(),
        }
    }
}

/// Listeners and outgoing connections.
pub struct Network {
    /// TLS configuration for all ports and outgoing connections.
    pub security: Security,
    /// The client listeners.
    pub listen_sockets: ListenSockets,
    /// The HTTP listener for metrics and health checks.
    pub http_port: HttpPort,
    /// The proxy ports.
    pub proxy: Proxy,
    /// The notifications and invalidations that other nodes send for this node's clients.
    pub feeds: IncomingFeeds,
    /// The runtime that accepts connections, once started.
    pub accept_runtime: OnceLock<Handle>,
    /// How to open the ports again.
    pub rebind: Rebind,
}

impl Network {
    pub(super) fn new(settings: &Settings, rebind: Rebind) -> anyhow::Result<Network> {
        Ok(Network {
            security: Security::new(settings)?,
            listen_sockets: ListenSockets::default(),
            http_port: HttpPort::default(),
            proxy: Proxy::default(),
            feeds: IncomingFeeds::default(),
            accept_runtime: OnceLock::new(),
            rebind,
        })
    }
}

/// Background work that returns memory.
pub struct Housekeeping {
    /// The state of active expiry.
    pub expiry: ExpiryState,
    /// The state of the defragmentation thread.
    pub defrag: DefragState,
    /// Frees large values in the background.
    pub lazy_free: LazyFree,
}

impl Housekeeping {
    pub(super) fn new(lazy_free: LazyFree) -> Housekeeping {
        Housekeeping { expiry: ExpiryState::default(), defrag: DefragState::default(), lazy_free }
    }
}

/// The settings and their sources.
pub struct Configuration {
    /// The settings, as `CONFIG` reads and changes them.
    pub current: Mutex<Config>,
    /// The file that the settings came from; empty if there was none.
    pub file: String,
    /// The sorted `user` directives, as last read or written.
    pub user_lines: Mutex<Vec<Vec<String>>>,
    /// The applied version of the cluster-wide settings; 0 if there are none.
    pub shared_version: AtomicU64,
    /// The secrets that this node has had.
    pub secret_record: SecretRecord,
}

impl Configuration {
    pub(super) fn new(config: Config, file: String) -> Configuration {
        let mut user_lines = config.settings().user.0.clone();
        user_lines.sort();
        Configuration {
            secret_record: SecretRecord::new(&config),
            user_lines: Mutex::new(user_lines),
            current: Mutex::new(config),
            file,
            shared_version: AtomicU64::new(0),
        }
    }
}

/// The threads that execute commands.
pub struct Workers {
    /// The inbox of each worker that serves connections, once they have started.
    pub(super) inboxes: OnceLock<Vec<Inbox>>,
    /// A worker without connections, for tasks that must not wait behind a client's slow command.
    pub(super) applier: OnceLock<Inbox>,
    /// The load of each worker that serves connections.
    pub loads: Box<[WorkerLoad]>,
    /// The source of the workers' random seeds.
    pub(super) seed: u64,
}

impl Workers {
    pub(super) fn new(count: usize, seed: u64) -> Workers {
        Workers {
            inboxes: OnceLock::new(),
            applier: OnceLock::new(),
            loads: (0..count).map(|_| WorkerLoad::default()).collect(),
            seed,
        }
    }
}
