//! Messaging and liveness tracking between sentinels.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use slotward_auth::Connector;
use slotward_failover::{ClusterEvent, EventKind, PeerMessage, SentinelId};
use slotward_proto::control::PeerEnvelope;
use slotward_proto::control::control_client::ControlClient;
use slotward_proto::raft::raft_client::RaftClient;
use slotward_redis_sentinel::Subject;
use slotward_tasks::Ticker;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::{Control, SentinelView};
use crate::events::{Endpoint, Event};
use crate::raft::{Group, Member, RaftId, Status, open_channel};

const SEND_TIMEOUT: Duration = Duration::from_millis(500);
const HELLO_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than the interval, since a late reply still shows liveness.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of in-flight messages.
const IN_FLIGHT_MAX: usize = 256;

/// Channels to the other sentinels and the time of each one's last reply. Shared by clones.
#[derive(Clone)]
pub(crate) struct Peers {
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
    liveness: Arc<Mutex<BTreeMap<RaftId, Liveness>>>,
    in_flight: Arc<Semaphore>,
    connector: Connector,
}

#[derive(Debug, Clone, Copy)]
struct Liveness {
    last_reply: Instant,
    has_replied: bool,
    down: bool,
}

impl Peers {
    /// Creates an empty peer set.
    pub(crate) fn new(connector: Connector) -> Peers {
        Peers {
            connector,
            channels: Arc::default(),
            liveness: Arc::default(),
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
        }
    }

    /// Returns the shared channel to this address, or `None` if the address is invalid.
    pub(crate) fn channel(&self, grpc: &str) -> Option<Channel> {
        let mut channels = self.channels.lock().expect("the lock is not poisoned");
        if let Some(channel) = channels.get(grpc) {
            return Some(channel.clone());
        }
        let channel = open_channel(grpc, &self.connector)
            .inspect_err(|error| tracing::error!("{grpc} cannot be used as an address: {error}"))
            .ok()?;
        channels.insert(grpc.to_owned(), channel.clone());
        Some(channel)
    }

    /// Sends without waiting. The state machine retries important messages.
    pub(crate) fn send(&self, group: &Group, to: SentinelId, message: PeerMessage) {
        let status = group.status();
        let Some(channel) = status.members.get(&to.0).and_then(|peer| self.channel(&peer.grpc))
        else {
            return;
        };
        let Ok(permit) = Arc::clone(&self.in_flight).try_acquire_owned() else { return };
        let envelope =
            PeerEnvelope { from: group.raft_id(), to: to.0, message: Some(message.into()) };
        let limit = SEND_TIMEOUT + group.rtt(to.0) * 2;
        slotward_tasks::spawn(async move {
            let mut client = ControlClient::new(channel);
            if let Ok(Err(status)) = timeout(limit, client.tell(envelope)).await {
                tracing::debug!("cannot send to peer: {}", status.message());
            }
            drop(permit);
        });
    }

    /// Returns the time since a peer's last reply, and whether it is considered down.
    pub(crate) fn liveness_of(&self, id: RaftId) -> (Duration, bool) {
        let liveness = self.liveness.lock().expect("the lock is not poisoned");
        liveness.get(&id).map_or((Duration::ZERO, false), |liveness| {
            (liveness.last_reply.elapsed(), liveness.down)
        })
    }

    /// Pings peers forever, and publishes an event when one appears, goes down or recovers. The
    /// leader pings all members; the others ping only the voters, since all-to-all traffic would
    /// dominate with a sentinel in every node.
    pub(crate) async fn watch(self, group: Group, control: Control, has_clients: bool) {
        let mut announced: BTreeMap<RaftId, Member> = BTreeMap::new();
        let mut ticker = Ticker::new(HELLO_INTERVAL);
        loop {
            group.scale_timeouts_to_rtt();
            let Status { is_leader: leading, mut members, voters, .. } = group.status();
            announced.retain(|id, member| members.get(id) == Some(&*member));
            members.retain(|id, _| *id != group.raft_id() && (leading || voters.contains(id)));
            // Before the view is taken, so that it has their TLS ports.
            let replied: Vec<RaftId> =
                members.keys().copied().filter(|id| self.has_replied(*id)).collect();
            let Some(view) = control.view().await else { return };
            let down_after = Duration::from_millis(view.topology.timing.down_after.0);
            self.liveness
                .lock()
                .expect("the lock is not poisoned")
                .retain(|id, _| members.contains_key(id));
            for (id, member) in members {
                let down = self.is_down(id, down_after);
                self.set_down(&control, &view, id, &member, down);
                if has_clients && !announced.contains_key(&id) && replied.contains(&id) {
                    publish(&control, &view, "+sentinel", id, &member);
                    announced.insert(id, member.clone());
                }
                slotward_tasks::spawn(self.clone().send_hello(group.clone(), id, member));
            }
            ticker.tick().await;
        }
    }

    fn is_down(&self, id: RaftId, down_after: Duration) -> bool {
        let mut liveness = self.liveness.lock().expect("the lock is not poisoned");
        let liveness = liveness.entry(id).or_insert_with(|| Liveness {
            last_reply: Instant::now(),
            has_replied: false,
            down: false,
        });
        liveness.last_reply.elapsed() > down_after.max(HELLO_INTERVAL * 3)
    }

    fn set_down(
        &self,
        control: &Control,
        view: &SentinelView,
        id: RaftId,
        member: &Member,
        down: bool,
    ) {
        let mut liveness = self.liveness.lock().expect("the lock is not poisoned");
        let Some(liveness) = liveness.get_mut(&id) else { return };
        if liveness.down == down {
            return;
        }
        liveness.down = down;
        let channel = if down { "+sdown" } else { "-sdown" };
        let (kind, text) = if down {
            (EventKind::Silent, format!("sentinel {} is unreachable", member.resp))
        } else {
            (EventKind::Heard, format!("sentinel {} is reachable again", member.resp))
        };
        control.record(ClusterEvent::new(kind, text).with_address(&member.resp));
        publish(control, view, channel, id, member);
        if view.topology.shards.is_empty() {
            tracing::info!("{channel} sentinel {} {}", member.id, member.resp);
        }
    }

    /// Whether the peer has replied, and so has told its TLS port.
    fn has_replied(&self, id: RaftId) -> bool {
        let liveness = self.liveness.lock().expect("the lock is not poisoned");
        liveness.get(&id).is_some_and(|liveness| liveness.has_replied && !liveness.down)
    }

    async fn send_hello(self, group: Group, id: RaftId, member: Member) {
        let Some(channel) = self.channel(&member.grpc) else { return };
        let request = group.hello_request();
        let mut client = RaftClient::new(channel);
        let sent_at = Instant::now();
        let Ok(Ok(reply)) = timeout(HELLO_TIMEOUT, client.hello(request)).await else { return };
        group.record_hello_reply(reply.get_ref());
        let remote = reply.into_inner().sentinel.map(Member::try_from);
        // A different id at the same address is a different sentinel.
        if remote.is_some_and(|remote| remote.is_ok_and(|remote| remote.id == member.id)) {
            group.record_rtt(id, sent_at.elapsed());
            let mut liveness = self.liveness.lock().expect("the lock is not poisoned");
            if let Some(liveness) = liveness.get_mut(&id) {
                liveness.last_reply = Instant::now();
                liveness.has_replied = true;
            }
        }
    }
}

/// Publishes an event about another sentinel once for each master, as Redis Sentinel does.
fn publish(
    control: &Control,
    view: &SentinelView,
    channel: &'static str,
    id: RaftId,
    member: &Member,
) {
    for shard in view.topology.shards.values() {
        let Some(master) = view.topology.nodes.get(&shard.master.node) else { continue };
        let subject = Subject::Sentinel {
            id: member.id.clone(),
            sentinel: Endpoint::sentinel(member, view.tls_ports.get(&id).copied()),
            master: Endpoint::node(master),
        };
        control.events.publish(Event::new(channel, &shard.name, subject));
    }
}
