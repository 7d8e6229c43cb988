//! The topology, as reported by the sentinels or, without sentinels, by the nodes.

use serde_json::{Value as Json, json};
use slotward_deployment::Topology;
use slotward_resp::info::subfield;
use slotward_topology::cluster_nodes;
use slotward_types::Slot;

use crate::info::Info;
use crate::link::Address;

/// The deployment mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Cluster mode.
    Cluster,
    /// A master and its replicas.
    Group,
    /// A standalone node.
    Single,
}

/// The topology, without per-node details.
#[derive(Debug, Clone)]
pub(crate) struct Cluster {
    pub(crate) mode: Mode,
    /// The topology version, if the deployment has sentinels.
    pub(crate) version: Option<u64>,
    pub(crate) nodes: Vec<Node>,
    /// Sorted by first slot.
    pub(crate) shards: Vec<Shard>,
    /// The sentinels, in the API's format.
    pub(crate) sentinels: Vec<Json>,
    /// What the loss of each member, host and zone would cost, as the sentinels report it.
    pub(crate) survival: Json,
    /// Slot moves in progress, with shard names.
    pub(crate) moves: Vec<Move>,
    /// Whether only the masters are known, from redirects.
    pub(crate) is_probed: bool,
}

/// A node.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Node {
    /// The node's ID in the API.
    pub(crate) id: String,
    pub(crate) address: Address,
    /// The ID of its shard; `None` if unassigned.
    pub(crate) shard: Option<String>,
    pub(crate) is_master: bool,
    /// Whether the node's peers consider it online.
    pub(crate) is_online: bool,
    pub(crate) link: Option<String>,
    pub(crate) lag_bytes: Option<u64>,
    pub(crate) lease_ms_left: Option<u64>,
    pub(crate) in_sync: Option<bool>,
}

/// A master and its replicas.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Shard {
    pub(crate) id: String,
    pub(crate) epoch: Option<u64>,
    /// The master's node ID.
    pub(crate) master: String,
    /// Inclusive slot ranges.
    pub(crate) slots: Vec<(u16, u16)>,
    pub(crate) serving: bool,
    /// The shard's recent failovers, as reported by the sentinels.
    pub(crate) failovers: Json,
}

/// A slot move between two shards.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Move {
    pub(crate) slots: Vec<(u16, u16)>,
    pub(crate) from: String,
    pub(crate) to: String,
}

/// All slots.
const ALL_SLOTS: (u16, u16) = (0, Slot::COUNT - 1);

impl Cluster {
    /// The node with this id.
    pub(crate) fn node(&self, id: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The node at this address.
    pub(crate) fn node_at(&self, address: &Address) -> Option<&Node> {
        self.nodes.iter().find(|node| node.address == *address)
    }

    /// The masters, in the order of their shards.
    pub(crate) fn masters(&self) -> impl Iterator<Item = &Node> {
        self.shards.iter().filter_map(|shard| self.node(&shard.master))
    }

    /// The shard that owns a slot.
    pub(crate) fn shard_of(&self, slot: u16) -> Option<&Shard> {
        let owns_slot = |shard: &&Shard| shard.slots.iter().any(|(a, b)| (*a..=*b).contains(&slot));
        self.shards.iter().find(owns_slot)
    }

    /// The overall state: `ok`, `degraded` (a node is down) or `down` (some slots are not served).
    pub(crate) fn state(&self) -> &'static str {
        let count = |(first, last): &(u16, u16)| usize::from(last - first) + 1;
        let served: usize =
            self.shards.iter().filter(|it| it.serving).flat_map(|it| &it.slots).map(count).sum();
        if served < usize::from(Slot::COUNT) {
            "down"
        } else if self.nodes.iter().any(|node| !node.is_online) {
            "degraded"
        } else {
            "ok"
        }
    }

    /// Parses the `SLOTWARD STATUS` document. With `use_tls`, uses the nodes' TLS ports.
    pub(crate) fn from_status(document: &Json, use_tls: bool) -> Option<Cluster> {
        let mut nodes = Vec::new();
        let mut shards = Vec::new();
        for shard in list(&document["shards"]) {
            let id = text(&shard["name"])?;
            let members = list(&shard["members"]);
            nodes.extend(members.filter_map(|one| Node::from_status(one, Some(&id), use_tls)));
            shards.push(Shard {
                epoch: shard["epoch"].as_u64(),
                master: text(&shard["master"])?,
                slots: ranges(&shard["slots"]),
                serving: shard["state"] == "ok",
                failovers: shard["takeovers"].clone(),
                id,
            });
        }
        let unassigned = list(&document["unassigned"]);
        nodes.extend(unassigned.filter_map(|one| Node::from_status(one, None, use_tls)));
        let is_cluster = shards.iter().any(|shard| !shard.slots.is_empty()) || shards.len() > 1;
        if let ([shard], false) = (&mut shards[..], is_cluster) {
            shard.slots = vec![ALL_SLOTS];
        }
        shards.sort_by_key(|shard| shard.slots.first().copied().unwrap_or((Slot::COUNT, 0)));
        let moves = list(&document["moves"]).filter_map(|one| {
            let from = text(&one["from"])?;
            let to = text(&one["to"])?;
            Some(Move { slots: ranges(&one["slots"]), from, to })
        });
        let sentinels = list(&document["sentinels"]).map(|one| {
            json!({
                "id": one["id"], "address": one["address"], "leader": one["leader"],
                "reachable": one["down"] == false,
            })
        });
        Some(Cluster {
            mode: if is_cluster { Mode::Cluster } else { Mode::Group },
            version: document["version"].as_u64(),
            moves: moves.collect(),
            is_probed: false,
            sentinels: sentinels.collect(),
            survival: document["survival"].clone(),
            nodes,
            shards,
        })
    }

    /// Parses `CLUSTER NODES` from the node at `queried`, which may not know its own address.
    pub(crate) fn from_cluster_nodes(lines: &str, queried: &Address) -> Cluster {
        let mut lines = cluster_nodes::parse(lines);
        lines.retain(|line| !line.has_flag("noaddr") && !line.has_flag("handshake"));
        let mut shards: Vec<Shard> = lines
            .iter()
            .filter(|line| line.has_flag("master") && !line.slots.is_empty())
            .map(|line| Shard {
                id: line.id.clone(),
                epoch: Some(line.epoch),
                master: line.id.clone(),
                slots: line.slots.clone(),
                serving: !line.has_flag("fail"),
                failovers: Json::Null,
            })
            .collect();
        shards.sort_by_key(|shard| shard.slots[0]);
        let nodes = lines.iter().map(|line| {
            let owner = if line.has_flag("master") {
                &line.id
            } else {
                line.master.as_deref().unwrap_or_default()
            };
            Node {
                id: line.id.clone(),
                address: Address::parse(&line.address).unwrap_or_else(|| queried.clone()),
                shard: shards.iter().any(|shard| shard.id == owner).then(|| owner.to_owned()),
                is_master: line.has_flag("master"),
                is_online: !line.has_flag("fail") && !line.has_flag("fail?"),
                ..Node::new(String::new(), queried.clone())
            }
        });
        let nodes = nodes.collect();
        Cluster { mode: Mode::Cluster, nodes, shards, ..Cluster::empty() }
    }

    /// Parses `INFO replication` of a non-cluster master. Such nodes use their addresses as IDs.
    pub(crate) fn from_master_info(info: &Info, queried: &Address) -> Cluster {
        let id = queried.to_string();
        let replicas = (0..).map_while(|index| info.get(&format!("slave{index}")));
        let replicas = replicas.filter_map(|line| {
            let port = subfield(line, "port")?.parse().ok().filter(|port| *port != 0)?;
            let address = Address { host: subfield(line, "ip")?.to_owned(), port };
            Some(Node { shard: Some(id.clone()), ..Node::new(address.to_string(), address) })
        });
        let master = Node {
            shard: Some(id.clone()),
            is_master: true,
            ..Node::new(id.clone(), queried.clone())
        };
        let nodes: Vec<Node> = [master].into_iter().chain(replicas).collect();
        let shard = Shard {
            id: id.clone(),
            epoch: None,
            master: id,
            slots: vec![ALL_SLOTS],
            serving: true,
            failovers: Json::Null,
        };
        let mode = if nodes.len() > 1 { Mode::Group } else { Mode::Single };
        Cluster { mode, nodes, shards: vec![shard], ..Cluster::empty() }
    }

    /// Builds the topology from probed slot owners.
    pub(crate) fn from_masters(topology: Topology) -> Cluster {
        let mut cluster = Cluster { mode: Mode::Cluster, is_probed: true, ..Cluster::empty() };
        for slotward_deployment::Shard { master, slots, .. } in topology.shards {
            let Some(address) = Address::parse(&master) else { continue };
            let mut single = Cluster::from_master_info(&Info::default(), &address);
            cluster.shards.push(Shard { slots, ..single.shards.remove(0) });
            cluster.nodes.append(&mut single.nodes);
        }
        cluster
    }

    fn empty() -> Cluster {
        Cluster {
            mode: Mode::Single,
            version: None,
            nodes: Vec::new(),
            shards: Vec::new(),
            sentinels: Vec::new(),
            survival: Json::Null,
            moves: Vec::new(),
            is_probed: false,
        }
    }
}

impl Node {
    fn new(id: String, address: Address) -> Node {
        Node {
            id,
            address,
            shard: None,
            is_master: false,
            is_online: true,
            link: None,
            lag_bytes: None,
            lease_ms_left: None,
            in_sync: None,
        }
    }

    fn from_status(status: &Json, shard: Option<&str>, use_tls: bool) -> Option<Node> {
        let mut address = Address::parse(status["address"].as_str()?)?;
        let tls_port = status["tls_port"].as_u64().and_then(|port| u16::try_from(port).ok());
        if let Some(port @ 1..) = tls_port.filter(|_| use_tls) {
            address.port = port;
        }
        Some(Node {
            shard: shard.map(str::to_owned),
            is_master: status["role"] == "master",
            is_online: status["state"] == "online",
            link: text(&status["link"]),
            lag_bytes: status["lag"].as_u64(),
            lease_ms_left: status["lease_ms_left"].as_u64().filter(|_| status["serving"] == true),
            in_sync: status["promotable"].as_bool(),
            ..Node::new(text(&status["id"])?, address)
        })
    }
}

fn list(json: &Json) -> impl Iterator<Item = &Json> {
    json.as_array().into_iter().flatten()
}

fn text(json: &Json) -> Option<String> {
    json.as_str().map(str::to_owned)
}

fn ranges(json: &Json) -> Vec<(u16, u16)> {
    let slot = |json: &Json| u16::try_from(json.as_u64()?).ok().filter(|slot| *slot < Slot::COUNT);
    let range = |pair: &Json| Some((slot(&pair[0])?, slot(&pair[1])?));
    list(json).filter_map(range).filter(|(first, last)| first <= last).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        Address::parse(text).expect("an address")
    }

    #[test]
    fn cluster_nodes_is_parsed() {
        let lines = "bb h:7001@17001,name master - 0 0 2 connected 8192-16382 16383 [5->-aa]\n\
                     cc h:7002@17002 slave aa 0 0 1 connected\n\
                     dd h:7003@17003 slave,fail bb 0 0 2 disconnected\n\
                     ee :0@0 master,noaddr - 0 0 0 disconnected\n\
                     aa :7000@17000 myself,master - 0 0 1 connected 0-8191\n";
        let found = Cluster::from_cluster_nodes(lines, &address("x:7000"));
        let masters: Vec<&str> = found.masters().map(|node| node.id.as_str()).collect();
        assert_eq!((masters, found.nodes.len()), (vec!["aa", "bb"], 4));
        assert_eq!(found.shards[1].slots, [(8192, 16382), (16383, 16383)]);
        assert_eq!(found.node("aa").expect("it").address, address("x:7000"));
        assert_eq!(found.node("cc").expect("it").shard.as_deref(), Some("aa"));
        assert_eq!(found.shard_of(16383).expect("an owner").id, "bb");
        assert_eq!(found.state(), "degraded");
    }

    #[test]
    fn info_replication_is_parsed() {
        let info = |text: &str| Info(text.to_owned());
        let alone = Cluster::from_master_info(&info("role:master\r\n"), &address("h:1"));
        assert_eq!((alone.mode, alone.state()), (Mode::Single, "ok"));
        let status = "role:master\r\nslave0:ip=h,port=2,state=online,offset=9,lag=0\r\n\
                    slave1:ip=h,port=0,state=online\r\n";
        let group = Cluster::from_master_info(&info(status), &address("h:1"));
        assert_eq!((group.mode, group.nodes.len()), (Mode::Group, 2));
        assert_eq!(group.nodes[1].id, "h:2");
    }

    #[test]
    fn sentinel_status_is_parsed() {
        let node = |id: &str, role: &str| {
            json!({"id": id, "address": format!("h:{id}"), "tls_port": 99, "role": role, "lag": 3,
                "state": "online", "serving": role == "master", "lease_ms_left": 5, "promotable": true})
        };
        let document = json!({
            "version": 4, "unassigned": [node("3", "")],
            "sentinels": [{"id": 1, "address": "s:1", "leader": true, "down": false}],
            "shards": [{"name": "shard-1", "epoch": 2, "state": "ok", "master": "1", "takeovers": [],
                "slots": [[0, 16383], [7, 3], [0, 99999]], "members": [node("1", "master"), node("2", "replica")]}],
            "moves": [{"slots": [[1, 2]], "from": "shard-1", "to": "shard-2"}],
        });
        let found = Cluster::from_status(&document, false).expect("a cluster");
        assert_eq!((found.mode, found.state(), found.nodes.len()), (Mode::Cluster, "ok", 3));
        assert_eq!(found.shards[0].slots, [ALL_SLOTS], "malformed input is skipped");
        assert_eq!(found.node("1").expect("it").lease_ms_left, Some(5));
        assert_eq!((found.nodes[2].shard.as_ref(), found.moves.len()), (None, 1));
        let use_tls = Cluster::from_status(&document, true).expect("a cluster");
        assert_eq!(use_tls.nodes[0].address, address("h:99"));
    }
}
