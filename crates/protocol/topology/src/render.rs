//! Replies to `CLUSTER SLOTS|SHARDS|NODES|INFO|REPLICAS|LINKS`, in the Redis 7.2 format.

use std::fmt::Write;

use slotward_resp::Reply;
use slotward_types::{Epoch, NodeId, UnixMillis};

use crate::topology::{Health, Liveness, Node, Shard, Topology};
use crate::viewpoint::{EndpointType, Viewpoint};

/// One node's view of the topology: the input to all rendering functions.
#[derive(Debug, Clone, Copy)]
pub struct TopologyView<'a> {
    /// The topology.
    pub topology: &'a Topology,
    /// The local node; `None` for a sentinel.
    pub viewer: Option<NodeId>,
    /// The observed health of the nodes.
    pub health: &'a Health,
    /// The current time, used for last-pong timestamps.
    pub now: UnixMillis,
    /// Determines which addresses the client is shown.
    pub client: &'a Viewpoint,
}

impl<'a> TopologyView<'a> {
    fn nodes(&self) -> Vec<&'a Node> {
        self.topology.visible_to(self.viewer)
    }

    /// The shards of visible nodes, by id.
    fn shards(&self) -> Vec<&'a Shard> {
        let nodes = self.nodes();
        let visible = |id: &NodeId| nodes.iter().any(|node| node.id == *id);
        self.topology.shards.values().filter(|shard| visible(&shard.master.node)).collect()
    }

    /// The members that are visible, master first.
    fn members(&self, shard: &'a Shard) -> Vec<&'a Node> {
        let nodes = self.nodes();
        let find = |id: NodeId| nodes.iter().find(|node| node.id == id).copied();
        std::iter::once(shard.master.node).chain(shard.replicas()).filter_map(find).collect()
    }

    fn has_failed(&self, node: &Node) -> bool {
        self.health.of(node.id).liveness == Liveness::Failed
    }

    fn offers(&self, replica: &Node) -> bool {
        self.topology.offers_replica(self.health, replica.id)
    }
}

/// `CLUSTER SLOTS`: for each slot range, the master followed by the replicas that have its data.
pub fn slots(view: &TopologyView<'_>, reply: &mut Reply) {
    let mut ranges: Vec<((u16, u16), &Shard)> = view
        .shards()
        .into_iter()
        .flat_map(|shard| shard.slots.ranges().iter().map(move |&range| (range, shard)))
        .collect();
    ranges.sort_by_key(|&((start, _), _)| start);
    reply.array(ranges.len());
    for ((start, end), shard) in ranges {
        let mut members = view.members(shard);
        members.retain(|node| node.id == shard.master.node || view.offers(node));
        reply.array(2 + members.len());
        reply.integer(i64::from(start));
        reply.integer(i64::from(end));
        for node in members {
            slots_entry(view.client, node, reply);
        }
    }
}

/// Writes a node's preferred endpoint, with its other addresses as metadata.
fn slots_entry(client: &Viewpoint, node: &Node, reply: &mut Reply) {
    let endpoint_type = client.endpoint_type;
    let hostname = &node.for_clients.hostname;
    reply.array(4);
    match client.endpoint(node) {
        "" => reply.null(),
        endpoint => reply.bulk(endpoint.as_bytes()),
    }
    reply.integer(i64::from(client.port(node)));
    reply.bulk(node.id.to_string().as_bytes());
    let ip = ("ip", client.ip(node));
    let ip = (endpoint_type != EndpointType::Ip).then_some(ip);
    let hostname = Some(("hostname", &**hostname));
    let hostname =
        hostname.filter(|(_, name)| endpoint_type != EndpointType::Hostname && !name.is_empty());
    reply.map(usize::from(ip.is_some()) + usize::from(hostname.is_some()));
    for (name, value) in ip.into_iter().chain(hostname) {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// `CLUSTER SHARDS`. An unassigned node is listed as its own shard.
pub fn shards(view: &TopologyView<'_>, reply: &mut Reply) {
    let shards = view.shards();
    let unassigned: Vec<&Node> =
        view.nodes().into_iter().filter(|node| view.topology.shard_of(node.id).is_none()).collect();
    reply.array(shards.len() + unassigned.len());
    for shard in shards {
        shard_entry(view, shard.slots.ranges(), &view.members(shard), reply);
    }
    for node in unassigned {
        shard_entry(view, &[], &[node], reply);
    }
}

/// Writes one shard; the first of `members` is its master.
fn shard_entry(
    view: &TopologyView<'_>,
    ranges: &[(u16, u16)],
    members: &[&Node],
    reply: &mut Reply,
) {
    reply.map(2);
    reply.bulk(b"slots");
    reply.array(ranges.len() * 2);
    for &(start, end) in ranges {
        reply.integer(i64::from(start));
        reply.integer(i64::from(end));
    }
    reply.bulk(b"nodes");
    reply.array(members.len());
    for (index, node) in members.iter().enumerate() {
        let health = view.health.of(node.id);
        let client = view.client;
        let hostname = &node.for_clients.hostname;
        let optional = [node.tls_port != 0, !hostname.is_empty(), !node.zone.is_empty()];
        reply.map(7 + optional.into_iter().filter(|is_set| *is_set).count());
        reply.bulk(b"id");
        reply.bulk(node.id.to_string().as_bytes());
        reply.bulk(b"port");
        reply.integer(i64::from(node.client_port(false)));
        if node.tls_port != 0 {
            reply.bulk(b"tls-port");
            reply.integer(i64::from(node.client_port(true)));
        }
        reply.bulk(b"ip");
        reply.bulk(client.ip(node).as_bytes());
        reply.bulk(b"endpoint");
        reply.bulk(client.endpoint(node).as_bytes());
        if !hostname.is_empty() {
            reply.bulk(b"hostname");
            reply.bulk(hostname.as_bytes());
        }
        reply.bulk(b"role");
        reply.bulk(if index == 0 { b"master" } else { b"replica" });
        reply.bulk(b"replication-offset");
        reply.integer(i64::try_from(health.offset.0).unwrap_or(i64::MAX));
        reply.bulk(b"health");
        reply.bulk(if view.has_failed(node) {
            b"fail".as_slice()
        } else if index > 0 && !view.offers(node) {
            b"loading"
        } else {
            b"online"
        });
        if !node.zone.is_empty() {
            reply.bulk(b"availability-zone");
            reply.bulk(node.zone.as_bytes());
        }
    }
}

/// `CLUSTER NODES`: one line per node.
pub fn nodes(view: &TopologyView<'_>) -> String {
    let mut text = String::new();
    for node in view.nodes() {
        node_line(view, node, &mut text);
        text.push('\n');
    }
    text
}

fn node_line(view: &TopologyView<'_>, node: &Node, line: &mut String) {
    let shard = view.topology.shard_of(node.id);
    let master = shard.map(|shard| shard.master.node).filter(|&master| master != node.id);
    let liveness = view.health.of(node.id).liveness;
    let myself = view.viewer == Some(node.id);
    let mut flags = String::new();
    if myself {
        flags.push_str("myself,");
    }
    flags.push_str(if master.is_some() { "slave" } else { "master" });
    flags.push_str(match liveness {
        _ if myself => "",
        Liveness::Online => "",
        Liveness::Suspected => ",fail?",
        Liveness::Failed => ",fail",
    });
    let epoch = shard.map_or(node.config_epoch, |shard| view.topology.config_epoch(shard));
    // Round to seconds so that consecutive calls return the same output.
    let pong = if myself { 0 } else { view.now.0 / 1000 * 1000 };
    let link = if myself || liveness == Liveness::Online { "connected" } else { "disconnected" };
    let write = |line: &mut String| -> std::fmt::Result {
        let ip = view.client.ip(node);
        let port = view.client.port(node);
        write!(line, "{} {ip}:{port}@{}", node.id, node.cport)?;
        if !node.for_clients.hostname.is_empty() {
            write!(line, ",{}", node.for_clients.hostname)?;
        }
        write!(line, " {flags} ")?;
        match master {
            Some(master) => write!(line, "{master}")?,
            None => line.push('-'),
        }
        write!(line, " 0 {pong} {epoch} {link}")?;
        match shard {
            Some(shard) if master.is_none() && !shard.slots.is_empty() => {
                write!(line, " {}", shard.slots)
            }
            _ => Ok(()),
        }
    };
    write(line).expect("writing to a String cannot fail");
}

/// `CLUSTER REPLICAS <node>`: the lines of the replicas of a master.
///
/// # Errors
/// Returns the error reply if the node is unknown or not a master.
pub fn replicas(view: &TopologyView<'_>, node: &[u8], reply: &mut Reply) -> Result<(), String> {
    let unknown = || format!("ERR Unknown node {}", String::from_utf8_lossy(node));
    let id: NodeId =
        std::str::from_utf8(node).ok().and_then(|text| text.parse().ok()).ok_or_else(unknown)?;
    if !view.nodes().iter().any(|node| node.id == id) {
        return Err(unknown());
    }
    let members = match view.topology.shard_of(id) {
        Some(shard) if shard.master.node != id => {
            return Err("ERR The specified node is not a master".to_owned());
        }
        Some(shard) => view.members(shard),
        None => Vec::new(),
    };
    let replicas: Vec<&Node> = members.into_iter().filter(|node| node.id != id).collect();
    reply.array(replicas.len());
    for node in replicas {
        let mut line = String::new();
        node_line(view, node, &mut line);
        reply.bulk(line.as_bytes());
    }
    Ok(())
}

/// Cluster bus statistics for published messages, as (messages, bytes).
#[derive(Debug, Clone, Copy, Default)]
pub struct BusTraffic {
    /// Sent to other nodes.
    pub sent: (u64, u64),
    /// Received from other nodes.
    pub received: (u64, u64),
    /// Outgoing messages dropped because the send buffer was full.
    pub limit_exceeded: u64,
}

/// A connection to another node.
#[derive(Debug, Clone, Copy)]
pub struct BusLink {
    /// The other node.
    pub node: NodeId,
    /// The time the connection was established.
    pub connected_at: UnixMillis,
    /// Allocated size of the send buffer.
    pub buffer_bytes: u64,
    /// Bytes queued in the send buffer.
    pub queued_bytes: u64,
}

/// `CLUSTER INFO`. `full_coverage` is `cluster-require-full-coverage`.
pub fn info(view: &TopologyView<'_>, full_coverage: bool, traffic: &BusTraffic) -> String {
    let shards = view.shards();
    let assigned: usize = shards.iter().map(|shard| shard.slots.count()).sum();
    let slots_with = |liveness: Liveness| -> usize {
        let has_liveness = |shard: &&&Shard| view.health.of(shard.master.node).liveness == liveness;
        shards.iter().filter(has_liveness).map(|shard| shard.slots.count()).sum()
    };
    let suspected = slots_with(Liveness::Suspected);
    let failed = slots_with(Liveness::Failed);
    let covered = assigned == usize::from(slotward_types::Slot::COUNT)
        && !view.topology.has_failed_master(view.health);
    let is_waiting = view.viewer.is_some_and(|me| view.health.of(me).waiting);
    let ok = covered || (!full_coverage && assigned > 0 && !is_waiting);
    let my_epoch = view.viewer.map_or(Epoch(0), |me| {
        let node = view.topology.nodes.get(&me).map_or(Epoch(0), |node| node.config_epoch);
        view.topology.shard_of(me).map_or(node, |shard| view.topology.config_epoch(shard))
    });
    let epochs = shards.iter().map(|shard| shard.epoch);
    let epochs = epochs.chain(view.nodes().into_iter().map(|node| node.config_epoch));
    let size = shards.iter().filter(|shard| !shard.slots.is_empty()).count();
    let nodes = |liveness: Liveness, voters_only: bool| -> u64 {
        let is_counted = |node: &&&Node| {
            let own = view.topology.shard_of(node.id).filter(|s| s.master.node == node.id);
            view.health.of(node.id).liveness == liveness
                && (!voters_only || own.is_some_and(|shard| !shard.slots.is_empty()))
        };
        view.nodes().iter().filter(is_counted).count() as u64
    };
    let fields = [
        ("cluster_slots_assigned", assigned as u64),
        ("cluster_slots_ok", (assigned - suspected - failed) as u64),
        ("cluster_slots_pfail", suspected as u64),
        ("cluster_slots_fail", failed as u64),
        ("cluster_nodes_pfail", nodes(Liveness::Suspected, false)),
        ("cluster_nodes_fail", nodes(Liveness::Failed, false)),
        ("cluster_voting_nodes_pfail", nodes(Liveness::Suspected, true)),
        ("cluster_voting_nodes_fail", nodes(Liveness::Failed, true)),
        ("cluster_known_nodes", view.nodes().len() as u64),
        ("cluster_size", size as u64),
        ("cluster_current_epoch", epochs.max().unwrap_or_default().0),
        ("cluster_my_epoch", my_epoch.0),
        // The bus carries no gossip: the sentinels track slot ownership.
        ("cluster_stats_messages_publish_sent", traffic.sent.0),
        ("cluster_stats_messages_sent", traffic.sent.0),
        ("cluster_stats_messages_publish_received", traffic.received.0),
        ("cluster_stats_messages_received", traffic.received.0),
        ("cluster_stats_bytes_sent", traffic.sent.1),
        ("cluster_stats_bytes_received", traffic.received.1),
        ("cluster_stats_pubsub_bytes_sent", traffic.sent.1),
        ("cluster_stats_pubsub_bytes_received", traffic.received.1),
        ("total_cluster_links_buffer_limit_exceeded", traffic.limit_exceeded),
    ];
    let mut text = format!("cluster_state:{}\r\n", if ok { "ok" } else { "fail" });
    for (name, value) in fields {
        write!(text, "{name}:{value}\r\n").expect("writing to a String cannot fail");
    }
    text
}

/// `CLUSTER LINKS`: this node's outbound bus connections.
pub fn links(links: &[BusLink], reply: &mut Reply) {
    reply.array(links.len());
    for link in links {
        reply.map(6);
        reply.bulk(b"direction");
        reply.bulk(b"to");
        reply.bulk(b"node");
        reply.bulk(link.node.to_string().as_bytes());
        reply.bulk(b"create-time");
        reply.integer(link.connected_at.0);
        reply.bulk(b"events");
        reply.bulk(if link.queued_bytes > 0 { b"rw" } else { b"r" });
        reply.bulk(b"send-buffer-allocated");
        reply.integer(link.buffer_bytes as i64);
        reply.bulk(b"send-buffer-used");
        reply.integer(link.queued_bytes as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{InSyncSet, Member, NodeHealth, NodeKind, Phase, ShardId};
    use crate::{ClientEndpoints, Route, SlotMap, SlotRanges};
    use expect_test::expect;
    use slotward_resp::Protocol;
    use slotward_types::{Incarnation, ReplOffset, Slot};
    use std::collections::BTreeSet;
    use std::sync::{Arc, LazyLock};

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 20])
    }

    fn node(number: u8) -> Node {
        Node {
            id: id(number),
            incarnation: Incarnation(1),
            host: "127.0.0.1".to_owned(),
            port: 7000 + u16::from(number),
            cport: 17000 + u16::from(number),
            tls_port: 0,
            kind: NodeKind::Cluster,
            met: true,
            zone: String::new(),
            priority: 100,
            for_clients: ClientEndpoints::default(),
            config_epoch: Epoch(0),
            safety: Default::default(),
        }
    }

    fn shard(number: u64, master: u8, replica: u8, slots: &[(u16, u16)]) -> Shard {
        let master = Member { node: id(master), incarnation: Incarnation(1) };
        Shard {
            id: ShardId(number),
            name: format!("shard-{number}"),
            epoch: Epoch(number),
            master,
            waived: false,
            members: BTreeSet::from([master.node, id(replica)]),
            in_sync: InSyncSet { version: 1, members: BTreeSet::from([master]) },
            slots: SlotRanges::try_from(slots.to_vec()).unwrap(),
            phase: Phase::Served,
            takeovers: Vec::new(),
        }
    }

    /// Two shards of two nodes, plus two unassigned nodes, only one of which has joined with
    /// `CLUSTER MEET`.
    fn topology() -> Topology {
        let mut topology = Topology { version: 9, ..Topology::default() };
        for number in 1..=6 {
            topology.nodes.insert(id(number), node(number));
        }
        topology.nodes.get_mut(&id(6)).unwrap().met = false;
        topology.shards.insert(ShardId(1), shard(1, 1, 2, &[(0, 8190), (8192, 8192)]));
        topology.shards.insert(ShardId(2), shard(2, 3, 4, &[(8191, 8191), (8193, 16383)]));
        topology
    }

    fn health() -> Health {
        let failed = NodeHealth { liveness: Liveness::Failed, ..NodeHealth::default() };
        let well = NodeHealth { offset: ReplOffset(77), ..NodeHealth::default() };
        Health([(id(4), failed), (id(1), well), (id(2), well)].into())
    }

    fn view<'a>(
        topology: &'a Topology,
        health: &'a Health,
        viewer: Option<u8>,
    ) -> TopologyView<'a> {
        static CLIENT: LazyLock<Viewpoint> = LazyLock::new(Viewpoint::default);
        TopologyView {
            topology,
            viewer: viewer.map(id),
            health,
            now: UnixMillis(1234),
            client: &CLIENT,
        }
    }

    fn reply(protocol: Protocol, write: impl FnOnce(&mut Reply)) -> String {
        let mut reply = Reply::new(Vec::new(), protocol);
        write(&mut reply);
        String::from_utf8(reply.into_buffer()).unwrap().replace("\r\n", " ")
    }

    #[test]
    fn a_replica_is_not_offered_before_it_has_reported() {
        assert!(topology().offers_replica(&health(), id(2)));
        assert!(!topology().offers_replica(&Health::default(), id(2)));
    }

    #[test]
    fn nodes_output_matches_redis() {
        let (topology, health) = (topology(), health());
        expect![[r#"
            0101010101010101010101010101010101010101 127.0.0.1:7001@17001 myself,master - 0 0 1 connected 0-8190 8192
            0202020202020202020202020202020202020202 127.0.0.1:7002@17002 slave 0101010101010101010101010101010101010101 0 1000 1 connected
            0303030303030303030303030303030303030303 127.0.0.1:7003@17003 master - 0 1000 2 connected 8191 8193-16383
            0404040404040404040404040404040404040404 127.0.0.1:7004@17004 slave,fail 0303030303030303030303030303030303030303 0 1000 2 disconnected
            0505050505050505050505050505050505050505 127.0.0.1:7005@17005 master - 0 1000 0 connected
        "#]].assert_eq(&nodes(&view(&topology, &health, Some(1))));
        expect![[r#"
            0606060606060606060606060606060606060606 127.0.0.1:7006@17006 myself,master - 0 0 0 connected
        "#]]
        .assert_eq(&nodes(&view(&topology, &health, Some(6))));
    }

    #[test]
    fn slots_are_sorted_and_omit_failed_replicas() {
        let (topology, health) = (topology(), health());
        let text = reply(Protocol::Resp2, |r| slots(&view(&topology, &health, None), r));
        let ids = text
            .replace("$40 0101010101010101010101010101010101010101", "n1")
            .replace("$40 0202020202020202020202020202020202020202", "n2")
            .replace("$40 0303030303030303030303030303030303030303", "n3");
        expect![[r#"*4 *4 :0 :8190 *4 $9 127.0.0.1 :7001 n1 *0 *4 $9 127.0.0.1 :7002 n2 *0 *3 :8191 :8191 *4 $9 127.0.0.1 :7003 n3 *0 *4 :8192 :8192 *4 $9 127.0.0.1 :7001 n1 *0 *4 $9 127.0.0.1 :7002 n2 *0 *3 :8193 :16383 *4 $9 127.0.0.1 :7003 n3 *0 "#]].assert_eq(&ids);
    }

    #[test]
    fn cached_replies_follow_each_of_their_inputs() {
        let cache = crate::ReplyCache::default();
        let mut moved = topology();
        moved.nodes.get_mut(&id(1)).unwrap().port = 9;
        let topologies = [topology(), moved].map(Arc::new);
        let healths = [health(), Health::default()];
        let clients =
            [None, Some("nat".into())].map(|host| Viewpoint { host, ..Viewpoint::default() });
        // A Gray code changes one input at a time. Each case runs twice.
        for case in (0..64).map(|step| (step / 2) ^ (step / 4)) {
            let pick = |input: usize| case >> input & 1;
            let topology = &topologies[pick(0)];
            let view = view(topology, &healths[pick(1)], [Some(1), Some(6)][pick(2)]);
            let view = TopologyView { client: &clients[pick(3)], ..view };
            let text = |write: &dyn Fn(&mut Reply)| {
                reply([Protocol::Resp2, Protocol::Resp3][pick(4)], write)
            };
            assert_eq!(
                text(&|out| cache.slots(topology, &view, out)),
                text(&|out| slots(&view, out))
            );
            assert_eq!(
                text(&|out| cache.shards(topology, &view, out)),
                text(&|out| shards(&view, out))
            );
        }
    }

    #[test]
    fn shards_are_maps_in_resp3() {
        let (mut topology, health) = (topology(), health());
        topology.nodes.get_mut(&id(6)).unwrap().zone = "z1".to_owned();
        let text = reply(Protocol::Resp3, |r| shards(&view(&topology, &health, Some(6)), r));
        expect![[r#"*1 %2 $5 slots *0 $5 nodes *1 %8 $2 id $40 0606060606060606060606060606060606060606 $4 port :7006 $2 ip $9 127.0.0.1 $8 endpoint $9 127.0.0.1 $4 role $6 master $18 replication-offset :0 $6 health $6 online $17 availability-zone $2 z1 "#]].assert_eq(&text);
        let text = reply(Protocol::Resp2, |r| shards(&view(&topology, &health, Some(1)), r));
        assert!(
            text.starts_with("*3 *4 $5 slots *4 :0 :8190 :8192 :8192 $5 nodes *2 *14 "),
            "{text}"
        );
        assert!(text.contains("$18 replication-offset :77 $6 health $6 online "), "{text}");
        assert!(text.contains("$4 role $7 replica $18 replication-offset :0 $6 health $4 fail "));
    }

    #[test]
    fn info_counts() {
        let (mut topology, mut health) = (topology(), health());
        health.0.insert(id(3), NodeHealth { liveness: Liveness::Suspected, ..Default::default() });
        let traffic = BusTraffic { sent: (3, 99), ..BusTraffic::default() };
        expect![[r#"
            cluster_state:ok
            cluster_slots_assigned:16384
            cluster_slots_ok:8192
            cluster_slots_pfail:8192
            cluster_slots_fail:0
            cluster_nodes_pfail:1
            cluster_nodes_fail:1
            cluster_voting_nodes_pfail:1
            cluster_voting_nodes_fail:0
            cluster_known_nodes:5
            cluster_size:2
            cluster_current_epoch:2
            cluster_my_epoch:1
            cluster_stats_messages_publish_sent:3
            cluster_stats_messages_sent:3
            cluster_stats_messages_publish_received:0
            cluster_stats_messages_received:0
            cluster_stats_bytes_sent:99
            cluster_stats_bytes_received:0
            cluster_stats_pubsub_bytes_sent:99
            cluster_stats_pubsub_bytes_received:0
            total_cluster_links_buffer_limit_exceeded:0
        "#]]
        .assert_eq(&info(&view(&topology, &health, Some(2)), true, &traffic).replace("\r\n", "\n"));
        let unmet = info(&view(&topology, &health, Some(6)), true, &BusTraffic::default());
        assert!(unmet.contains("cluster_state:fail\r\n") && unmet.contains("known_nodes:1\r\n"));
        topology.shards.remove(&ShardId(2));
        let partly = |full| info(&view(&topology, &health, Some(1)), full, &BusTraffic::default());
        assert!(partly(true).starts_with("cluster_state:fail"));
        assert!(partly(false).starts_with("cluster_state:ok"));
    }

    #[test]
    fn replicas_requires_a_known_master() {
        let (topology, health) = (topology(), health());
        let view = view(&topology, &health, Some(1));
        let ask = |who: &str| {
            let mut reply = Reply::new(Vec::new(), Protocol::Resp2);
            replicas(&view, who.as_bytes(), &mut reply)
                .map(|()| String::from_utf8(reply.into_buffer()).unwrap())
        };
        assert_eq!(ask("nobody"), Err("ERR Unknown node nobody".to_owned()));
        assert_eq!(ask(&id(2).to_string()), Err("ERR The specified node is not a master".into()));
        assert!(ask(&id(1).to_string()).unwrap().starts_with("*1\r\n$"));
        assert_eq!(ask(&id(5).to_string()), Ok("*0\r\n".to_owned()), "a master without slots");
    }

    #[test]
    fn slot_map_routes_by_local_role() {
        let topology = Arc::new(topology());
        let slot = |number| Slot::new(number).unwrap();
        let moved =
            |number: u64, to| Route::Moved { slot: slot(number), to: &topology.nodes[&id(to)] };
        for (why, me, number, replica_reads, want) in [
            ("its master serves", Some(1), 0, false, Route::Serve),
            ("a replica redirects writes", Some(2), 0, false, moved(0, 1)),
            ("a replica serves readers", Some(2), 0, true, Route::Serve),
            ("of its own shard only", Some(2), 8191, true, moved(8191, 3)),
            ("a node without a shard", Some(5), 8192, false, moved(8192, 1)),
            (
                "before MEET, a node knows no others",
                Some(6),
                0,
                false,
                Route::Down(crate::ClusterDown::Unassigned),
            ),
            ("a sentinel", None, 16383, false, moved(16383, 3)),
        ] {
            let map = SlotMap::new(Arc::clone(&topology), me.map(id));
            assert_eq!(map.route(slot(number), replica_reads, true), want, "{why}");
        }
        let not_yet = SlotMap::new(Arc::clone(&topology), Some(id(1))).with_pending_promotion();
        let down = Route::Down(crate::ClusterDown::State);
        assert_eq!(not_yet.route(slot(0), false, true), down, "appointed, not yet master");
        assert!(!not_yet.is_mine(slot(0)));
    }

    #[test]
    fn clients_get_reachable_addresses() {
        let shard = ClientEndpoints {
            hostname: "one.example".to_owned(),
            ipv4: "192.0.2.1".to_owned(),
            ipv6: "2001:db8::1".to_owned(),
            port: 31_001,
            tls_port: 32_001,
            hidden: false,
        };
        let (plain, with_tls) = (node(1), Node { tls_port: 7101, ..node(1) });
        let full = Node { for_clients: shard, ..with_tls.clone() };
        let from = |host: &str, over_tls, over_ipv6, endpoint_type| Viewpoint {
            host: Some(host).filter(|host| !host.is_empty()).map(Arc::from),
            over_tls,
            over_ipv6,
            endpoint_type,
        };
        use EndpointType::{Hostname, Ip, Unknown};
        for (client, to, want) in [
            (from("", false, false, Ip), &plain, "127.0.0.1:7001"),
            (from("", true, false, Ip), &plain, "127.0.0.1:7001"),
            (from("", true, false, Ip), &with_tls, "127.0.0.1:7101"),
            (from("", false, true, Ip), &with_tls, "127.0.0.1:7001"),
            (from("nat", false, false, Ip), &with_tls, "nat:7001"),
            (from("", false, false, Ip), &full, "192.0.2.1:31001"),
            (from("", true, true, Ip), &full, "2001:db8::1:32001"),
            (from("", false, false, Hostname), &full, "one.example:31001"),
            (from("", false, false, Hostname), &plain, "?:7001"),
            (from("", false, false, Unknown), &plain, ":7001"),
            (from("nat", true, false, Unknown), &full, "nat:32001"),
        ] {
            let slot = Slot::new(3).unwrap();
            let moved = Route::Moved { slot, to }.error_reply(&client).unwrap();
            assert_eq!(moved, format!("MOVED 3 {want}"), "{client:?}");
            assert_eq!(Route::ask(slot, to, &client), format!("ASK 3 {want}"));
        }
        assert_eq!(Route::Serve.error_reply(&Viewpoint::default()), None);

        let (mut topology, health) = (topology(), health());
        topology.nodes.insert(id(1), full);
        topology.shards.remove(&ShardId(2));
        let show = |client: &Viewpoint| {
            let view = TopologyView { client, ..view(&topology, &health, Some(1)) };
            let line = nodes(&view).lines().next().unwrap().split(' ').nth(1).unwrap().to_owned();
            let slots = reply(Protocol::Resp2, |r| slots(&view, r));
            // Skip the start and end of the first range.
            let slots =
                slots.replace(&id(1).to_string(), "n1").split(" *4 ").nth(2).unwrap().to_owned();
            let shards = reply(Protocol::Resp2, |r| shards(&view, r));
            let shards = &shards[shards.find("$4 port").unwrap()..shards.find(" $4 role").unwrap()];
            [line, slots, shards.to_owned()].join("\n")
        };
        expect![[r#"
            192.0.2.1:31001@17001,one.example
            $9 192.0.2.1 :31001 $40 n1 *2 $8 hostname $11 one.example
            $4 port :31001 $8 tls-port :32001 $2 ip $9 192.0.2.1 $8 endpoint $9 192.0.2.1 $8 hostname $11 one.example"#]].assert_eq(&show(&from("", false, false, Ip)));
        expect![[r#"
            192.0.2.1:32001@17001,one.example
            $11 one.example :32001 $40 n1 *2 $2 ip $9 192.0.2.1
            $4 port :31001 $8 tls-port :32001 $2 ip $9 192.0.2.1 $8 endpoint $11 one.example $8 hostname $11 one.example"#]].assert_eq(&show(&from("", true, false, Hostname)));
        expect![[r#"
            2001:db8::1:31001@17001,one.example
            $-1 :31001 $40 n1
            $4 port :31001 $8 tls-port :32001 $2 ip $11 2001:db8::1 $8 endpoint $0  $8 hostname $11 one.example"#]].assert_eq(&show(&from("", false, true, Unknown)));
    }

    #[test]
    fn patch_reproduces_the_newer_topology() {
        let old = topology();
        let mut new = old.clone();
        new.version += 3;
        new.nodes.remove(&id(6));
        new.nodes.get_mut(&id(2)).unwrap().port += 1;
        new.shards.get_mut(&ShardId(1)).unwrap().epoch = Epoch(77);
        new.shards.remove(&ShardId(2));
        new.users = crate::SharedState { version: 1, payload: b"user default on".to_vec() };
        let mut last = new.clone();
        last.version += 1;
        last.settings = crate::SharedState { version: 1, payload: Vec::new() };
        for (from, to, nodes) in [(&old, &new, 1), (&new, &last, 0), (&last, &last, 0)] {
            let patch = to.diff_from(from);
            assert_eq!(patch.changed.nodes.len(), nodes, "only what has changed");
            assert_eq!(patch.apply(from).as_ref(), Some(to));
        }
        assert_eq!(last.diff_from(&new).apply(&old), None, "of another version");
    }

    #[test]
    fn unassigned_slot_stops_cluster_only_with_full_coverage() {
        let mut topology = topology();
        topology.shards.remove(&ShardId(2));
        let map = SlotMap::new(Arc::new(topology.clone()), Some(id(1)));
        let slot = |number| Slot::new(number).unwrap();
        let down = |down| Route::Down(down);
        assert_eq!(map.route(slot(0), false, true), down(crate::ClusterDown::State));
        assert_eq!(map.route(slot(0), false, false), Route::Serve);
        assert_eq!(map.route(slot(16383), false, false), down(crate::ClusterDown::Unassigned));
        assert!(map.rebuild_if_newer(&Arc::new(topology.clone())).is_none(), "the same version");
        topology.version += 1;
        assert!(map.rebuild_if_newer(&Arc::new(topology)).is_some());
    }
}
