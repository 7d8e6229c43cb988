//! Periodic tasks, such as closing idle connections, sampling rates and evicting keys.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_clients::balance::Balancer;
use slotward_clients::client_eviction;
use slotward_clients::registry::{Client, mark};
use slotward_engine::apply::replica_expiry;
use slotward_engine::memory::eviction;
use slotward_engine::worker::Worker;
use slotward_engine::{Node, blocking, proxy};
use slotward_replica::ReplicaSubsystem;
use slotward_runtime::clock;
use slotward_storage::{aof, disk_monitor, saves};
use slotward_tasks::Ticker;
use slotward_types::Millis;

use crate::connections::unauthenticated::Unauthenticated;

/// The tick interval, at which rates are sampled.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Ticks between checks for problems that need an operator's attention.
const NOTICE_TICKS: u64 = 50;
/// Ticks between checks of the container's memory limit.
const MACHINE_TICKS: u64 = 50;
/// Ticks after which a master without a lease may have been replaced without knowing it.
const LEASE_LOST_TICKS: u64 = 10;

/// Runs the node's timers, on one of its workers.
pub(crate) async fn run(worker: Rc<Worker>) {
    let mut client_cursor = 0;
    let mut unauthenticated = Unauthenticated::default();
    let mut ticks = 0u64;
    let mut ticks_without_lease = 0;
    let mut balancer = Balancer::default();
    let mut ticker = Ticker::new(TICK_INTERVAL);
    worker.node.stats.register_main_thread();
    slotward_tasks::spawn_local(monitor_disk(worker.node.clone()));
    loop {
        if ticks > 0 {
            ticker.tick().await;
        }
        ticks += 1;
        let started = Instant::now();
        let node = &worker.node;
        if node.process.timers_paused.load(Ordering::Relaxed) {
            continue;
        }
        node.stats.sample(clock::unix_now().0);
        node.observe.history.lock().tick(clock::unix_now().0, &node.stats, || node.clients.count());
        node.free_removed_values();
        if ticks.is_multiple_of(MACHINE_TICKS) {
            let node = node.clone();
            drop(slotward_tasks::spawn_blocking(move || node.refresh_machine()));
        }
        node.observe.tick(clock::unix_now());
        node.observe.audit.tick(clock::unix_now());
        node.evict_clients();
        check_clients(node, &mut client_cursor, &mut unauthenticated);
        maintain_security(node);
        saves::tick(node);
        aof::tick(node);
        node.in_sync.tick();
        proxy::peers::tick(node);
        node.subsystem::<ReplicaSubsystem>().verification.tick();
        ticks_without_lease =
            if node.role.holds_lease(node.role.load()) { 0 } else { ticks_without_lease + 1 };
        if ticks_without_lease == LEASE_LOST_TICKS {
            node.clients.kill_flagged(mark::MASTER_ONLY);
        }
        if ticks.is_multiple_of(10) {
            balancer.give_orders(&node.workers.loads, clock::boot_now());
            check_mailboxes(node);
            node.observe.end_second(&node.live.load().settings);
            for subsystem in &node.subsystems {
                subsystem.on_timer(node).await;
            }
        }
        if ticks.is_multiple_of(NOTICE_TICKS) {
            log_notices(node);
        }
        node.stats.on_timers(started.elapsed().as_micros() as u64);
        // Normally the command that makes a key ready serves its blocked clients. This is the
        // fallback, for example for a master that could not write at the time.
        if node.keyspace.has_ready() {
            blocking::serve_blocked_in(&worker, node.keyspace.ready_slots()).await;
        }
        if node.housekeeping.expiry.is_active.load(Ordering::Relaxed) {
            replica_expiry::tick(&worker).await;
        }
        eviction::tick(&worker);
    }
}

/// A task of its own, because [`run`] may wait for a slot whose holder waits for a hung disk.
async fn monitor_disk(node: Arc<Node>) {
    let mut ticker = Ticker::new(TICK_INTERVAL);
    loop {
        if !node.process.timers_paused.load(Ordering::Relaxed) {
            disk_monitor::tick(&node, Millis(TICK_INTERVAL.as_millis() as u64));
        }
        ticker.tick().await;
    }
}

fn maintain_security(node: &Node) {
    node.network.security.tick(&node.live.load().settings);
    node.update_credentials();
    node.network.security.keyring.maintain();
}

/// Logs warnings about client errors and lagging replicas.
fn log_notices(node: &Node) {
    let end = node.replication.offset().0;
    let replicas = node.replication.replicas.without_tools().into_iter();
    let lags = replicas.filter(|replica| replica.acked().0 > 0).map(|replica| {
        let address = format!("{}:{}", replica.ip, replica.peer.listening_port);
        (address, end.saturating_sub(replica.acked().0))
    });
    node.observe.log_notices(clock::unix_now().0 / 1000, &node.stats.totals().by_error, lags);
}

/// Checks a tenth of the connections, so that all are covered each second.
fn check_clients(node: &Node, client_cursor: &mut u64, unauthenticated: &mut Unauthenticated) {
    let live = node.live.load();
    let batch_size = node.clients.count() / 10 + 1;
    for client in node.clients.next_batch(client_cursor, batch_size) {
        client_eviction::enforce_soft_limit(&node.stats, &client, &live.settings);
        if client.is_evicted() {
            client.wake_evicted();
        }
        close_if_idle(&client, live.settings.timeout);
        if client.account.load().is_none()
            && !client.has_flag(mark::MASTER) && !client.has_flag(mark::RELAYED)
            && node.acl.implicit_account().is_none()
            // A pause also blocks AUTH.
            && !node.pause.blocks(false)
        {
            close_if_idle(&client, live.settings.auth_timeout);
            unauthenticated.add(client);
        }
    }
    unauthenticated.enforce_limit(node);
}

/// Closes a connection that has been idle for more than `timeout_s` seconds.
fn close_if_idle(client: &Client, timeout_s: u64) {
    let seconds = i64::try_from(timeout_s).unwrap_or(i64::MAX / 2000);
    let exempt = [
        mark::REPLICA,
        mark::MASTER,
        mark::BLOCKED,
        mark::SUBSCRIBED,
        mark::RELAYED,
        mark::PROXY_LINK,
        mark::FORWARDING,
    ];
    let idle_ms = clock::unix_now().0 - client.last_active.load(Ordering::Relaxed);
    if timeout_s > 0
        && idle_ms > seconds * 1000
        && !exempt.into_iter().any(|flag| client.has_flag(flag))
    {
        tracing::debug!(client = client.id, "closing an idle connection");
        client.kill();
    }
}

/// Disconnects subscribers that have exceeded their output buffer limit for too long.
fn check_mailboxes(node: &Arc<Node>) {
    if !node.pubsub.has_subscribers() && !node.tracking.is_used() {
        return;
    }
    for worker in 0..node.worker_count() {
        node.spawn_on(worker, |worker| async move {
            let limit = worker.node.live.load().settings.client_output_buffer_limit.pubsub;
            worker.subscribers.borrow().enforce_soft_limits(&limit);
        });
    }
}
