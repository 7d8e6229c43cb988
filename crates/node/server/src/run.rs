//! A data node's lifecycle, from startup to shutdown.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use slotward_cluster::control::{self, Control, SentinelGroup};
use slotward_cluster::users;
use slotward_config::{Config, Settings};
use slotward_engine::memory::expiry;
use slotward_engine::module::timers as module_timers;
use slotward_engine::node::subsystem::Subsystem;
use slotward_engine::node::{Node, NodeParams, Rebind};
use slotward_engine::state::release_marker;
use slotward_indexer as search;
use slotward_node_regions::RegionsSubsystem;
use slotward_node_search::SearchSubsystem;
use slotward_runtime::{clock, descriptors, machine, memory, threads};
use slotward_storage::{aof, dir_lock, encryption, loading, saves};
use slotward_system::PidFile;
use slotward_tiering::Tiering;
use tokio::sync::mpsc;

use crate::connections::listen::{self, Listener};
use crate::connections::{proxy_ports, tls, worker};
use crate::host::Host;
use crate::secrets::ExternalSecrets;
use crate::stop::{Exit, Signals, wait_for_shutdown};
use crate::{VERSION, commands, defrag, http, timers};

/// The time at startup during which connections wait in the backlog instead of getting `LOADING`.
const LOADING_GRACE: Duration = Duration::from_millis(50);

/// Runs a data node until a signal or `SHUTDOWN` stops it. `config_file` is empty if there is none.
/// `ready` is called once clients are served.
///
/// # Errors
/// If the node cannot start, for example because a port is in use or the directory is not writable.
pub fn run(
    mut config: Config,
    config_file: &str,
    host: Host,
    ready: impl FnOnce(),
) -> anyhow::Result<()> {
    clock::start_calibration();
    anyhow::ensure!(
        !config.settings().daemonize,
        "daemonize yes is not supported: start the process under a supervisor, or in the background \
         of a shell"
    );
    let (sentinel_group, mut secrets) = enter_data_dir(&mut config, &host)?;
    let workers = worker_count(config.settings());
    descriptors::limit_clients(&mut config, workers).map_err(anyhow::Error::msg)?;
    let settings = config.settings().clone();
    dir_lock::acquire();
    let listeners = listen::open(&settings)?;
    let region_port = (settings.region_port != 0)
        .then(|| listen::open_port(&settings, settings.region_port))
        .transpose()?;
    let node = Node::new(NodeParams {
        config_file: config_file.to_owned(),
        ..node_params(config, workers, subsystems(region_port), sentinel_group, host)?
    })?;
    secrets.apply(&node);
    prepare(&node, &settings)?;
    node.subsystems.iter().try_for_each(|subsystem| subsystem.open(&node))?;
    let pid_file = PidFile::write(&settings.pidfile)
        .with_context(|| format!("cannot write the pidfile {}", settings.pidfile))?;
    let threads = start_workers(&node, workers)?;
    search::start(node.search.clone(), node.barrier.participant())?;
    // Replaying the AOF fragments memory as its writes once did.
    defrag::start(&node)?;
    // Start the HTTP server before loading, so that health checks can report progress.
    http::start(&node)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = runtime.block_on(async { Signals::new() })?;
    let listeners = match runtime.block_on(load_data(&node, listeners, &mut signals))? {
        AfterLoad::Serve(listeners) => listeners,
        AfterLoad::Exit => return Ok(()),
    };
    node.persistence
        .loading
        .started_with_keys
        .store(node.keyspace.total_keys() > 0, Ordering::Relaxed);
    node.subsystems.iter().try_for_each(|subsystem| subsystem.start(&node))?;
    slotward_replica::start(&node);
    control::start(&node)?;
    slotward_cluster::recall::start(&node);
    node.persistence.loading.end();
    start_tasks(&node, &settings, secrets);
    crate::watchdog::start(&node, &threads)?;
    let port = settings.port;
    listen::serve(&node, listeners)?;
    tracing::info!("Ready to accept connections tcp (port {port}, {workers} workers)");
    ready();
    let exit = runtime.block_on(wait_for_shutdown(&node, &mut signals));
    slotward_storage::disk_monitor::guard_exit(&node);
    Control::of(&node).sentinel_host.stop();
    node.process.shutdown.begin();
    node.network.listen_sockets.close();
    for worker in threads {
        anyhow::ensure!(worker.thread.join().is_ok(), "a worker panicked");
    }
    aof::finish(&node);
    node.subsystems.iter().for_each(|subsystem| subsystem.stop(&node));
    // An unfinished command of a module still holds the module's lock.
    if !node.barrier.has_long_guards() {
        slotward_modules::loaded().into_iter().for_each(slotward_modules::Module::shut_down);
    }
    node.network.listen_sockets.remove_unix();
    drop(pid_file);
    tracing::warn!("Slotward is now ready to exit, bye bye...");
    node.process.shutdown.leak_connections();
    anyhow::ensure!(
        exit == Exit::Complete,
        "a script did not end, so the writes since the last snapshot were not saved"
    );
    Ok(())
}

/// Initializes the node before the workers start.
fn prepare(node: &Arc<Node>, settings: &Settings) -> anyhow::Result<()> {
    log_startup(node);
    node.warn_about_container_limit();
    slotward_system::make_private(Path::new(&settings.aclfile));
    node.load_keys()?;
    slotward_storage::commands::backup::load_backup_time(node);
    // Failure is logged and not fatal.
    let _ = slotward_settings::set_oom_score(settings, true);
    if settings.disable_thp {
        machine::disable_huge_pages();
    }
    memory::start(settings.jemalloc_bg_thread);
    Ok(())
}

/// Replays these AOF files as at startup, into a node that opens no port and writes nothing.
///
/// # Errors
/// The errors that startup would report.
pub fn replay_aof(config: Config, directory: &Path, names: &[String]) -> anyhow::Result<()> {
    clock::start_calibration();
    let workers = worker_count(config.settings());
    let node = Node::new(node_params(config, workers, subsystems(None), None, Host::default())?)?;
    start_workers(&node, workers)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(aof::load_read_only(&node, directory, names));
    node.process.shutdown.begin();
    outcome
}

/// All subsystems. `region_port` has the sockets of that port, if it is set.
fn subsystems(region_port: Option<Vec<TcpListener>>) -> Vec<Box<dyn Subsystem>> {
    vec![
        Box::<slotward_storage::Storage>::default(),
        Box::<slotward_replica::ReplicaSubsystem>::default(),
        Box::<slotward_cluster::Cluster>::default(),
        Box::new(Tiering),
        Box::new(SearchSubsystem),
        Box::new(RegionsSubsystem::new(region_port)),
    ]
}

/// The startup parameters of a node without a configuration file.
fn node_params(
    config: Config,
    workers: usize,
    subsystems: Vec<Box<dyn Subsystem>>,
    sentinel_group: Option<SentinelGroup>,
    host: Host,
) -> anyhow::Result<NodeParams> {
    let params = NodeParams::new(config, &commands::all(), subsystems)?;
    commands::module::load_configured(&params.commands, &params.config)?;
    Ok(NodeParams {
        rebind: Rebind {
            client_port: listen::rebind,
            proxy_ports: proxy_ports::rebind,
            tls: tls::on_settings,
        },
        workers,
        seed: random_seed()?,
        is_managed: sentinel_group.is_some(),
        control: Box::new(Control::new(
            sentinel_group,
            host.sentinel,
            slotward_settings::shared::apply_from_cluster,
        )),
        sentinel_files: host.sentinel_files,
        set_log_level: host.set_log_level,
        ..params
    })
}

/// Starts the background tasks of the workers.
fn start_tasks(node: &Node, settings: &Settings, secrets: ExternalSecrets) {
    node.spawn_on(0, timers::run);
    if node.commands.allows_modules() {
        node.spawn_on(0, module_timers::run);
    }
    node.spawn_on(0, |worker| users::propagate_password(worker.node.clone()));
    node.spawn_on(0, |worker| secrets.propagate(worker.node.clone()));
    node.spawn_on(0, |worker| saves::watch_disk(worker.node.clone()));
    (0..node.worker_count()).for_each(|worker| node.spawn_on(worker, expiry::run));
    if !settings.recovery_password.is_empty() {
        node.spawn_on(0, |worker| users::apply_recovery_password(worker.node.clone()));
    }
}

/// Changes to the data directory, and loads the keys, the saved sentinel group and shared settings.
fn enter_data_dir(
    config: &mut Config,
    host: &Host,
) -> anyhow::Result<(Option<SentinelGroup>, ExternalSecrets)> {
    let dir = &config.settings().dir;
    std::env::set_current_dir(dir).with_context(|| format!("Can't chdir to '{dir}'"))?;
    // Make the path absolute: after the chdir, a relative one would resolve differently.
    let dir = std::env::current_dir().context("cannot determine the working directory")?;
    config.force_set("dir", &dir.to_string_lossy()).map_err(anyhow::Error::msg)?;
    let sentinel_group = control::sentinel_group(config.settings())?;
    encryption::start(config.settings(), host.sentinel_files)?;
    let is_released = release_marker::is_released(config.settings());
    let secrets = ExternalSecrets::compare(config);
    if sentinel_group.is_some() || is_released {
        slotward_settings::shared::load_cached(config);
    }
    if is_released {
        config.adopt_shared();
        release_marker::restore_released(config).map_err(anyhow::Error::msg)?;
    }
    slotward_settings::write_block::load(config).map_err(anyhow::Error::msg)?;
    Ok((sentinel_group, secrets))
}

/// Logs the startup line that supervisors and test suites wait for.
fn log_startup(node: &Node) {
    let settings = node.live.load().settings.clone();
    let mode = if settings.cluster_enabled { "cluster" } else { "standalone" };
    let pid = std::process::id();
    let port = settings.port;
    tracing::info!("Slotward {VERSION}, mode {mode}, port {port}, PID: {pid}, Server initialized");
}

/// The number of workers: `io-threads`, or by default three quarters of the cores.
///
/// Measured with the load generator on the same two cores: one worker uses 0.54 µs per command at
/// pipeline depth 16 and 8.7 µs without pipelining; two use 0.80 and 10.8 µs (more sleeps and
/// wakeups) for the same throughput. The remaining cores go to kernel networking, snapshots and the
/// control plane.
fn worker_count(settings: &Settings) -> usize {
    // Read in any case, before threads are pinned to fewer cores.
    let cores = threads::cores();
    match settings.io_threads {
        0 => (cores * 3 / 4).max(1),
        count => count as usize,
    }
}

fn random_seed() -> anyhow::Result<[u64; 4]> {
    let bytes: [u8; 32] = slotward_system::random_bytes()?;
    let mut seed = [0; 4];
    for (word, bytes) in seed.iter_mut().zip(bytes.as_chunks::<8>().0) {
        *word = u64::from_le_bytes(*bytes);
    }
    Ok(seed)
}

fn start_workers(node: &Arc<Node>, workers: usize) -> anyhow::Result<Vec<worker::WorkerThread>> {
    let mut inboxes = Vec::new();
    let mut receivers = Vec::new();
    // One extra worker, the applier, serves no connections and applies the master's stream.
    for _ in 0..=workers {
        let (inbox, receiver) = mpsc::unbounded_channel();
        inboxes.push(inbox);
        receivers.push(receiver);
    }
    let applier = inboxes.pop().expect("there is at least the applier");
    node.set_workers(inboxes, applier);
    worker::start_all(node, receivers)
}

/// The next step after loading.
enum AfterLoad {
    /// Continue, and start serving these listeners.
    Serve(Vec<Listener>),
    /// Exit, because a signal arrived.
    Exit,
}

/// Loads the persisted data. If that is slow, accepts clients meanwhile and replies `LOADING`.
async fn load_data(
    node: &Arc<Node>,
    mut listeners: Vec<Listener>,
    signals: &mut Signals,
) -> anyhow::Result<AfterLoad> {
    let mut loading = std::pin::pin!(loading::load_persisted(node));
    tokio::select! {
        loaded = &mut loading => return loaded.map(|()| AfterLoad::Serve(listeners)),
        () = tokio::time::sleep(LOADING_GRACE) => {}
        name = signals.next() => return Ok(exit_while_loading(name)),
    }
    listen::serve(node, std::mem::take(&mut listeners))?;
    tokio::select! {
        loaded = &mut loading => loaded.map(|()| AfterLoad::Serve(listeners)),
        name = signals.next() => Ok(exit_while_loading(name)),
    }
}

fn exit_while_loading(signal: &str) -> AfterLoad {
    tracing::warn!("Received {signal} while loading: exiting now...");
    AfterLoad::Exit
}
