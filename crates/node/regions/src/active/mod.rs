//! Active-active replication: sockets and timers around `slotward_crdt`.
//!
//! A master's tasks all run on the applier thread, which also drives slot moves. Between two
//! awaits, no slot can therefore be handed off. Other threads help only with slots that it has locked.
//!
//! See docs/internals/active-active.md.

mod coordinator;
mod exchange;
mod membership;
mod merge;
mod messages;
mod preflight;
pub(super) mod protocol;
mod pruning;
mod reads;
mod room;
pub(super) mod route;
mod session;
mod slot_access;
mod slot_merge;
mod source;
mod status;
mod subscriber;
mod survey;
pub(super) mod version;

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_crdt::Metadata;
use slotward_engine::Node;
use slotward_engine::worker::Worker;
use slotward_keyspace::Listener;
use slotward_regions::active::{Membership, TooOld};
use slotward_runtime::clock;
use slotward_types::{Slot, UnixMillis};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::sleep;

use self::protocol::{ActiveRequest, Envelope, Purpose};
use super::connection::Connection;
use super::master::Master;

pub(crate) use membership::{committed, join, leave, remove_by_name};
pub(crate) use messages::forward;

pub(super) use status::info;
pub(crate) use status::{peer_status, region_status};

/// The interval of heartbeats, of changes to subscriptions and of garbage collection.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which client-side caches are flushed while expiry is held up.
const CACHE_FLUSH_INTERVAL: Duration = Duration::from_secs(2);
/// Expiry counts as held up if a key is not deleted within this time.
const EXPIRY_DELAY_MS_MAX: i64 = 1000;
/// The number of records that are collected while a slot's writers wait, and between two yields.
const RECORDS_PER_LOCK: usize = 128;
const RECORDS_PER_YIELD: usize = 4096;

/// Starts a master's session when it is due, and collects garbage in any role.
pub(super) async fn supervise(worker: Rc<Worker>) {
    let node = &worker.node;
    let active = &node.regions.active;
    let mut changed = node.regions.changed.subscribe();
    let mut flushed_at = Instant::now();
    let mut session = None::<JoinHandle<()>>;
    loop {
        let membership = active.membership();
        if let Some(membership) = &membership
            && session.as_ref().is_none_or(JoinHandle::is_finished)
            && let Ok(master) = Master::new(node)
        {
            session = Some(session::start(&worker, master, membership));
        }
        super::run_if(node, || has_leftovers(node), || node.forget_other_groups()).await;
        messages::drop_stale(node);
        let metadata = active.used_metadata();
        if let Some(metadata) = metadata.filter(|metadata| metadata.bytes() > 0) {
            collect_garbage(metadata).await;
        }
        if flushed_at.elapsed() > CACHE_FLUSH_INTERVAL && hides_expiry_from_caches(node) {
            flushed_at = Instant::now();
            node.barrier
                .run(|| {
                    node.tracking.all_changed();
                    node.tracking.flush();
                })
                .await;
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = sleep(HEARTBEAT_INTERVAL), if membership.is_some() || metadata.is_some() => {}
        }
    }
}

/// Whether this master has metadata without being a member, as after `leave` or a restore.
fn has_leftovers(node: &Arc<Node>) -> bool {
    let active = &node.regions.active;
    if active.used_metadata().is_none() || active.membership().is_some() {
        return false;
    }
    let role = node.role.load();
    if role.is_managed() {
        return Master::new(node).is_ok_and(|master| master.may_append())
            && committed(node).is_none();
    }
    role.is_master() && node.live.load().settings.replicaof.is_none()
}

/// Whether clients may cache keys that have expired. They hear of a key's deletion, which may wait for
/// another region.
fn hides_expiry_from_caches(node: &Node) -> bool {
    let Some(metadata) = node.regions.active.used_metadata() else { return false };
    let overdue = UnixMillis(clock::unix_now().0 - EXPIRY_DELAY_MS_MAX);
    let regions = node.regions.active.counted();
    let is_held =
        |slot| metadata.clock(slot).is_some_and(|it| it.expiry_horizon(&regions) < overdue);
    node.tracking.is_used() && node.keyspace.due_slots(overdue, 0..Slot::COUNT).any(is_held)
}

async fn collect_garbage(metadata: &Metadata) {
    let mut since_yield = 0;
    for slot in Slot::all() {
        loop {
            let count = metadata.collect(slot, RECORDS_PER_LOCK);
            since_yield += count;
            if since_yield >= RECORDS_PER_YIELD {
                since_yield = 0;
                yield_now().await;
            }
            if count < RECORDS_PER_LOCK {
                break;
            }
        }
    }
}

/// Serves a dedicated connection on the applier thread, until it fails.
pub(super) fn attach(
    node: &Node,
    mut connection: Connection,
    envelope: Envelope,
    purpose: Purpose,
) {
    node.spawn_on_applier(move |worker| async move {
        let Err(error) = match purpose {
            Purpose::Link => source::serve(&mut connection, &envelope).await,
            Purpose::Messages => messages::receive(&worker, &mut connection, &envelope).await,
        };
        connection.close_with(&error).await;
    });
}

/// Replies to a request on `region-port`.
pub(super) async fn reply(
    node: &Arc<Node>,
    connection: &Connection,
    request: ActiveRequest,
) -> anyhow::Result<()> {
    match request {
        ActiveRequest::CheckNode { with_keys } => {
            connection.reply(&preflight::check_node(node, with_keys).await?).await
        }
        ActiveRequest::Retired1
        | ActiveRequest::Retired2
        | ActiveRequest::Retired3
        | ActiveRequest::Retired4
        | ActiveRequest::Retired5
        | ActiveRequest::Retired6
        | ActiveRequest::Retired7
        | ActiveRequest::Retired8
        | ActiveRequest::Retired9 => Err(TooOld.into()),
        ActiveRequest::NodeVersion => connection.reply(&Membership::MERGE_VERSION).await,
        ActiveRequest::RegionVersion => connection.reply(&version::of_region(node).await?).await,
        ActiveRequest::CheckJoin(version) => {
            connection.reply(&membership::check_join(node, version).await?).await
        }
        ActiveRequest::Admit(admission, version) => {
            connection.reply(&membership::admit(node, &admission, version).await?).await
        }
        ActiveRequest::Remove(leaver) => {
            connection.reply(&membership::remove(node, &leaver).await?).await
        }
        ActiveRequest::Exchange { envelope, address } => {
            connection.reply(&exchange::reply(node, &envelope, address).await?).await
        }
        ActiveRequest::MasterReport => connection.reply(&status::full_report(node)).await,
        ActiveRequest::RegionStatus => connection.reply(&region_status(node).await).await,
    }
}
