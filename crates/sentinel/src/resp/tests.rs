//! Golden tests of the reply formats that Redis Sentinel clients parse.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use expect_test::{Expect, expect};
use slotward_failover::{
    ClusterEvent, EventKind, Heartbeat, LinkState, NodeRole, NodeStatus, ReplPosition,
};
use slotward_redis_sentinel::Subject;
use slotward_resp::{OwnedArgs, Protocol, Reply};
use slotward_topology::{
    ClientEndpoints, DivergencePoint, Health, InSyncSet, Member as Run, Node, NodeKind, Phase,
    PromotionRecord, Shard, ShardId, SlotRanges, Topology, Viewpoint,
};
use slotward_types::{Epoch, Incarnation, Millis, NodeId, ReplId, ReplOffset};
use tempfile::TempDir;

use super::commands::{Call, FollowUp, execute};
use super::server::Server;
use super::session::Session;
use crate::config::SentinelConfig;
use crate::control::{Control, SentinelView};
use crate::events::{Endpoint, Event, for_client};
use crate::raft::{Member, Status};
use crate::report::Failure;
use crate::watched::{MonitoredGroups, StartOptions};

fn id(byte: u8) -> NodeId {
    NodeId::from_bytes([byte; 20])
}

fn run(byte: u8) -> Run {
    Run { node: id(byte), incarnation: Incarnation(1) }
}

fn node(byte: u8, port: u16) -> Node {
    Node {
        id: id(byte),
        incarnation: Incarnation(1),
        host: "10.0.0.1".into(),
        port,
        cport: port + 10_000,
        tls_port: 0,
        kind: NodeKind::Plain { group: "mymaster".into() },
        met: true,
        zone: String::new(),
        priority: 100,
        for_clients: ClientEndpoints::default(),
        config_epoch: Epoch(0),
        safety: Default::default(),
    }
}

fn status(byte: u8, role: NodeRole, offset: u64) -> NodeStatus {
    NodeStatus {
        is_direct: Some(true),
        heartbeat: Some(Heartbeat {
            from: run(byte),
            seq: 9,
            shard: Some(ShardId(1)),
            epoch: Epoch(3),
            promised: Epoch(3),
            role,
            repl_id: ReplId::from_bytes([7; 20]),
            history: ReplPosition { epoch: Epoch(3), offset: ReplOffset(offset) },
            written: ReplOffset(offset),
            link: if role == NodeRole::Master { LinkState::None } else { LinkState::Up },
            lease: Millis(1000),
            serving: role == NodeRole::Master,
            topology: 12,
            features: slotward_topology::Features::ALL,
            stale_failover: true,
            rollback_files: 2,
            indexing: false,
            disk: slotward_failover::DiskStatus::Healthy,
            ahead: false,
            sentinels: Vec::new(),
            last_topology: 12,
        }),
        since_heartbeat: Millis(40),
        connected: true,
        sdown: false,
        odown: false,
        failing_over: false,
    }
}

/// A master on 6379, a replica on 6380, and three sentinels, of which the second is unreachable.
fn view() -> SentinelView {
    let shard = Shard {
        id: ShardId(1),
        name: "mymaster".into(),
        epoch: Epoch(3),
        master: run(1),
        waived: false,
        members: BTreeSet::from([id(1), id(2)]),
        in_sync: InSyncSet { version: 2, members: BTreeSet::from([run(1), run(2)]) },
        slots: SlotRanges::new(),
        phase: Phase::Served,
        takeovers: vec![PromotionRecord {
            epoch: Epoch(3),
            from: run(2),
            to: run(1),
            cut: DivergencePoint { taken: ReplOffset(900), end: ReplOffset(950), exact: false },
        }],
    };
    let topology = Topology {
        version: 12,
        nodes: [node(1, 6379), node(2, 6380)].into_iter().map(|node| (node.id, node)).collect(),
        shards: BTreeMap::from([(shard.id, shard)]),
        shards_ever: 1,
        ..Topology::default()
    };
    let member = |n: u8| Member {
        id: id(0xa0 + n).to_string(),
        resp: format!("10.0.0.9:2637{n}"),
        grpc: format!("10.0.0.9:3637{n}"),
    };
    SentinelView {
        fencing: Default::default(),
        zones: BTreeMap::new(),
        tls_ports: BTreeMap::new(),
        nodes_ahead: BTreeMap::new(),
        topology: Arc::new(topology),
        nodes: BTreeMap::from([
            (id(1), status(1, NodeRole::Master, 500)),
            (id(2), status(2, NodeRole::Replica, 480)),
        ]),
        health: Health::default(),
        group: Status {
            leader: Some(1),
            is_leader: true,
            term: 5,
            members: (1..=3).map(|n| (n.into(), member(n))).collect(),
            voters: BTreeSet::from([1, 2, 3]),
            members_version: 1,
            is_disk_stalled: false,
        },
        name: Some(crate::raft::GroupId(7)),
        liveness: BTreeMap::from([
            (2, (Duration::from_millis(5000), true)),
            (3, (Duration::from_millis(200), false)),
        ]),
        history: Arc::default(),
        stale_hosts: Default::default(),
        greeted_by: Default::default(),
        uncommitted_events: vec![ClusterEvent {
            at_ms: 1000,
            ..ClusterEvent::new(EventKind::Silent, "10.0.0.1:7001 has been silent for 1200 ms")
        }],
        features: slotward_topology::Features::ALL,
        authentication: "open",
    }
}

fn server(requirepass: Option<&str>) -> Server {
    let dir = TempDir::new().unwrap();
    let mut settings = slotward_config::Config::for_sentinel();
    if let Some(password) = requirepass {
        settings.set(&[("requirepass", password)], false).unwrap();
    }
    let (control, _) = Control::new();
    let me = view().group.members[&1].clone();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let watched = MonitoredGroups::start(StartOptions {
        config: settings.clone(),
        file: None,
        dir: dir.path().to_owned(),
        id: me.id.parse().unwrap(),
        port: 26_371,
        tls: None,
        events: control.events.clone(),
        failure: Failure::new(),
        handle: runtime.handle().clone(),
    });
    let config = SentinelConfig { port: 26_371, settings, ..SentinelConfig::default() };
    Server::new(&config, me, control, watched.unwrap()).unwrap()
}

/// One connection to one sentinel.
struct Client {
    server: Server,
    session: Session,
    view: SentinelView,
    then: FollowUp,
}

impl Client {
    fn new() -> Client {
        let session =
            Session { id: 1, user: Some(b"default".as_slice().into()), ..Session::default() };
        Client { server: server(None), session, view: view(), then: FollowUp::Nothing }
    }

    /// Runs a command and returns the raw reply, line by line.
    fn raw_reply(&mut self, command: &str) -> String {
        let args: OwnedArgs = command.split(' ').map(str::as_bytes).collect();
        let mut reply = Reply::new(Vec::new(), self.session.protocol);
        let mut call = Call {
            server: &self.server,
            session: &mut self.session,
            view: &self.view,
            args: args.as_args(),
            reply: &mut reply,
            skip_audit: false,
            follow_up: FollowUp::Nothing,
        };
        execute(&mut call);
        self.then = call.follow_up;
        String::from_utf8(reply.into_buffer()).unwrap().replace("\r\n", "\n")
    }

    /// The reply without the lengths of its strings, fields on one line.
    fn fields(&mut self, command: &str) -> String {
        let reply = self.raw_reply(command);
        let lines: Vec<&str> = reply.lines().filter(|line| !line.starts_with('$')).collect();
        let mut text = String::new();
        for line in lines {
            let begins = line.starts_with(['*', '%', '~', '>']);
            text.push_str(if begins { "\n" } else { " " });
            text.push_str(line);
        }
        text.trim_start().to_owned() + "\n"
    }
}

fn check(command: &str, want: &Expect) {
    want.assert_eq(&Client::new().fields(command));
}

#[test]
fn master_address_reply() {
    let mut client = Client::new();
    assert_eq!(
        client.raw_reply("SENTINEL get-master-addr-by-name mymaster"),
        "*2\n$8\n10.0.0.1\n$4\n6379\n"
    );
    assert_eq!(client.raw_reply("SENTINEL get-master-addr-by-name other"), "*-1\n");
    client.raw_reply("HELLO 3");
    assert_eq!(client.raw_reply("sentinel GET-MASTER-ADDR-BY-NAME other"), "_\n");
}

#[test]
fn master_reply() {
    check(
        "SENTINEL master mymaster",
        &expect![[r#"
        *40 name mymaster ip 10.0.0.1 port 6379 runid 0101010101010101010101010101010101010101 flags master link-pending-commands 0 link-refcount 1 last-ping-sent 0 last-ok-ping-reply 40 last-ping-reply 40 down-after-milliseconds 1200 info-refresh 40 role-reported master role-reported-time 40 config-epoch 3 num-slaves 1 num-other-sentinels 2 quorum 2 failover-timeout 180000 parallel-syncs 1
    "#]],
    );
    check(
        "SENTINEL masters",
        &expect![[r#"
        *1
        *40 name mymaster ip 10.0.0.1 port 6379 runid 0101010101010101010101010101010101010101 flags master link-pending-commands 0 link-refcount 1 last-ping-sent 0 last-ok-ping-reply 40 last-ping-reply 40 down-after-milliseconds 1200 info-refresh 40 role-reported master role-reported-time 40 config-epoch 3 num-slaves 1 num-other-sentinels 2 quorum 2 failover-timeout 180000 parallel-syncs 1
    "#]],
    );
    let mut client = Client::new();
    client.raw_reply("HELLO 3");
    expect![[r#"
        %20 name mymaster ip 10.0.0.1 port 6379 runid 0101010101010101010101010101010101010101 flags master link-pending-commands 0 link-refcount 1 last-ping-sent 0 last-ok-ping-reply 40 last-ping-reply 40 down-after-milliseconds 1200 info-refresh 40 role-reported master role-reported-time 40 config-epoch 3 num-slaves 1 num-other-sentinels 2 quorum 2 failover-timeout 180000 parallel-syncs 1
    "#]].assert_eq(&client.fields("SENTINEL master mymaster"));
}

#[test]
fn master_reply_when_down() {
    let mut client = Client::new();
    let master = client.view.nodes.get_mut(&id(1)).unwrap();
    (master.sdown, master.odown, master.connected) = (true, true, false);
    (master.failing_over, master.since_heartbeat) = (true, Millis(3200));
    expect![[r#"
        *46 name mymaster ip 10.0.0.1 port 6379 runid 0101010101010101010101010101010101010101 flags s_down,o_down,master,disconnected,failover_in_progress link-pending-commands 0 link-refcount 1 failover-state select_slave last-ping-sent 3200 last-ok-ping-reply 3200 last-ping-reply 3200 s-down-time 2000 o-down-time 2000 down-after-milliseconds 1200 info-refresh 3200 role-reported master role-reported-time 3200 config-epoch 3 num-slaves 1 num-other-sentinels 2 quorum 2 failover-timeout 180000 parallel-syncs 1
    "#]].assert_eq(&client.fields("SENTINEL master mymaster"));
    expect![[r#"
        $279
        # Sentinel
        sentinel_masters:1
        sentinel_tilt:0
        sentinel_tilt_since_seconds:-1
        sentinel_total_tilt:0
        sentinel_running_scripts:0
        sentinel_scripts_queue_length:0
        sentinel_simulate_failure_flags:0
        master0:name=mymaster,status=odown,address=10.0.0.1:6379,slaves=1,sentinels=3

    "#]]
    .assert_eq(&client.raw_reply("INFO sentinel"));
    assert_eq!(
        client.raw_reply("SENTINEL FAILOVER mymaster"),
        "-INPROG Failover already in progress\n"
    );
}

#[test]
fn replicas_and_sentinels() {
    check(
        "SENTINEL replicas mymaster",
        &expect![[r#"
        *1
        *42 name 10.0.0.1:6380 ip 10.0.0.1 port 6380 runid 0202020202020202020202020202020202020202 flags slave link-pending-commands 0 link-refcount 1 last-ping-sent 0 last-ok-ping-reply 40 last-ping-reply 40 down-after-milliseconds 1200 info-refresh 40 role-reported slave role-reported-time 40 master-link-down-time 0 master-link-status ok master-host 10.0.0.1 master-port 6379 slave-priority 100 slave-repl-offset 480 replica-announced 1
    "#]],
    );
    check(
        "SENTINEL sentinels mymaster",
        &expect![[r#"
        *2
        *30 name a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2 ip 10.0.0.9 port 26372 runid a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2 flags s_down,sentinel,disconnected link-pending-commands 0 link-refcount 1 last-ping-sent 5000 last-ok-ping-reply 5000 last-ping-reply 5000 s-down-time 5000 down-after-milliseconds 1200 last-hello-message 5000 voted-leader a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1 voted-leader-epoch 5
        *28 name a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3 ip 10.0.0.9 port 26373 runid a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3 flags sentinel link-pending-commands 0 link-refcount 1 last-ping-sent 0 last-ok-ping-reply 200 last-ping-reply 200 down-after-milliseconds 1200 last-hello-message 200 voted-leader a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1 voted-leader-epoch 5
    "#]],
    );
}

#[test]
fn miscellaneous_commands() {
    for (command, want) in [
        ("PING", "+PONG\n"),
        ("PING hello", "$5\nhello\n"),
        ("SENTINEL myid", "$40\na1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1\n"),
        ("SENTINEL reset my*", ":1\n"),
        ("SENTINEL reset x*", ":0\n"),
        (
            "SENTINEL ckquorum mymaster",
            "+OK 2 usable Sentinels. Quorum and failover authorization can be reached\n",
        ),
        ("SENTINEL master x", "-ERR No such master with that name\n"),
        ("SENTINEL replicas x", "-ERR No such master with that name\n"),
        ("SENTINEL failover x", "-ERR No such master with that name\n"),
        ("ROLE", "*2\n$8\nsentinel\n*1\n$8\nmymaster\n"),
        ("CLUSTER KEYSLOT foo", ":12182\n"),
        ("CLIENT ID", ":1\n"),
        ("CLIENT GETNAME", "$-1\n"),
        ("CLIENT SETINFO lib-name x", "+OK\n"),
        ("COMMAND COUNT", ":18\n"),
        ("QUIT", "+OK\n"),
        ("GET a b", "-ERR unknown command 'GET', with args beginning with: 'a' 'b' \n"),
        ("SENTINEL nonsense", "-ERR unknown subcommand 'nonsense'. Try SENTINEL HELP.\n"),
        ("SENTINEL master", "-ERR wrong number of arguments for 'sentinel|master' command\n"),
        ("SUBSCRIBE", "-ERR wrong number of arguments for 'subscribe' command\n"),
        ("HELLO 4", "-NOPROTO unsupported protocol version\n"),
        ("SHUTDOWN LATER", "-ERR syntax error\n"),
    ] {
        assert_eq!(Client::new().raw_reply(command), want, "{command}");
    }
}

#[test]
fn replies_without_quorum() {
    let mut client = Client::new();
    client.view.liveness.insert(3, (Duration::from_millis(5000), true));
    let reply = client.raw_reply("SENTINEL ckquorum mymaster");
    assert!(reply.starts_with("-NOQUORUM 1 usable Sentinels. "), "{reply}");
}

#[test]
fn failover_is_sent_to_the_control_task() {
    let mut client = Client::new();
    assert_eq!(client.raw_reply("SENTINEL FAILOVER mymaster"), "", "the follow-up replies");
    assert!(matches!(client.then, FollowUp::FailOver(request) if request.shard == ShardId(1)));
    client.view.nodes.get_mut(&id(2)).unwrap().sdown = true;
    assert_eq!(
        client.raw_reply("SENTINEL FAILOVER mymaster"),
        "-NOGOODSLAVE No suitable replica to promote\n"
    );
    assert_eq!(client.then, FollowUp::Nothing);
}

#[test]
fn subscriptions() {
    let mut client = Client::new();
    assert_eq!(
        client.raw_reply("SUBSCRIBE +sdown -sdown"),
        "*3\n$9\nsubscribe\n$6\n+sdown\n:1\n*3\n$9\nsubscribe\n$6\n-sdown\n:2\n"
    );
    assert_eq!(client.raw_reply("PSUBSCRIBE *"), "*3\n$10\npsubscribe\n$1\n*\n:3\n");
    assert_eq!(client.raw_reply("PING"), "*2\n$4\npong\n$0\n\n");
    assert_eq!(
        client.raw_reply("ROLE"),
        "-ERR Can't execute 'role': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context\n"
    );
    assert_eq!(client.raw_reply("PUNSUBSCRIBE"), "*3\n$12\npunsubscribe\n$1\n*\n:2\n");
    assert_eq!(client.raw_reply("PUNSUBSCRIBE"), "*3\n$12\npunsubscribe\n$-1\n:2\n");
    client.raw_reply("UNSUBSCRIBE");
    assert!(!client.session.is_subscribed());
    client.raw_reply("HELLO 3");
    assert_eq!(client.raw_reply("SUBSCRIBE x"), ">3\n$9\nsubscribe\n$1\nx\n:1\n");
    assert_eq!(client.raw_reply("PING"), "+PONG\n", "RESP3 needs no special context");
    assert_eq!(client.raw_reply("RESET"), "+RESET\n");
    assert!(!client.session.is_subscribed());
}

#[test]
fn a_password_is_required() {
    let mut client = Client::new();
    assert!(
        client.raw_reply("AUTH x").starts_with("-ERR AUTH <password> called without any password")
    );
    client.server = server(Some("secret"));
    client.session.user = None;
    assert_eq!(client.raw_reply("PING"), "-NOAUTH Authentication required.\n");
    assert!(client.raw_reply("HELLO 3").starts_with("-NOAUTH HELLO must be called"));
    for wrong in ["AUTH secre", "AUTH secrets", "AUTH bob secret", "HELLO 3 AUTH default x"] {
        let want = "-WRONGPASS invalid username-password pair or user is disabled.\n";
        assert_eq!(client.raw_reply(wrong), want, "{wrong}");
    }
    assert_eq!(client.session.protocol, Protocol::Resp2, "a refused HELLO changes nothing");
    expect![[r#"
        %6 server redis version 8.2.3 proto :3 id :1 mode sentinel modules
        *0
    "#]]
    .assert_eq(&client.fields("HELLO 3 AUTH default secret SETNAME me"));
    assert_eq!(client.raw_reply("CLIENT GETNAME"), "$2\nme\n");
}

#[test]
fn the_history_is_a_json_array() {
    let mut client = Client::new();
    let event = "[{\"id\":0,\"atMs\":1000,\"kind\":\"silent\",\"text\":\"10.0.0.1:7001 has been silent \
                 for 1200 ms\"}]";
    let event_reply = format!("${}\n{event}\n", event.len());
    for (options, want) in [
        ("", event_reply.as_str()),
        (" SINCE 1000 COUNT 5", event_reply.as_str()),
        (" since 1001", "$2\n[]\n"),
        (" COUNT 0", "$2\n[]\n"),
        (" COUNT", "-ERR value is not an integer or out of range\n"),
        (" SINCE -1", "-ERR value is not an integer or out of range\n"),
        (" BEFORE 7", "-ERR syntax error\n"),
    ] {
        assert_eq!(
            client.raw_reply(&format!("SENTINEL SLOTWARD-HISTORY{options}")),
            want,
            "{options}"
        );
    }
}

#[test]
fn status_json() {
    let reply = Client::new().raw_reply("SENTINEL SLOTWARD-STATUS");
    let (_, text) = reply.split_once('\n').unwrap();
    let value: serde_json::Value = serde_json::from_str(text).unwrap();
    expect![[r#"
        {
          "authentication": "open",
          "disk_stalled": false,
          "epoch": 3,
          "features": [
            "forced-promotion",
            "common-deltas",
            "open-slots",
            "member-auth",
            "regions",
            "active-active",
            "active-active-v2",
            "shard-settings",
            "separate-state"
          ],
          "group": "00000000000000000000000000000007",
          "id": "a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1",
          "leader": "10.0.0.9:26371",
          "me": "10.0.0.9:26371",
          "moves": [],
          "nodes_ahead": {},
          "quorum": true,
          "sentinels": [
            {
              "address": "10.0.0.9:26371",
              "down": false,
              "grpc_address": "10.0.0.9:36371",
              "id": "a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1",
              "leader": true,
              "me": true,
              "silence_ms": 0,
              "voter": true,
              "zone": ""
            },
            {
              "address": "10.0.0.9:26372",
              "down": true,
              "grpc_address": "10.0.0.9:36372",
              "id": "a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2",
              "leader": false,
              "me": false,
              "silence_ms": 5000,
              "voter": true,
              "zone": ""
            },
            {
              "address": "10.0.0.9:26373",
              "down": false,
              "grpc_address": "10.0.0.9:36373",
              "id": "a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3a3",
              "leader": false,
              "me": false,
              "silence_ms": 200,
              "voter": true,
              "zone": ""
            }
          ],
          "shards": [
            {
              "crash_wait": {
                "ms": 50,
                "reason": "direct"
              },
              "epoch": 3,
              "fencing": null,
              "id": 1,
              "importing": [],
              "master": "0101010101010101010101010101010101010101",
              "members": [
                {
                  "address": "10.0.0.1:6379",
                  "ahead": false,
                  "connected": true,
                  "disk": "ok",
                  "dns_stale": false,
                  "doing": "master",
                  "epoch": 3,
                  "features": [
                    "forced-promotion",
                    "common-deltas",
                    "open-slots",
                    "member-auth",
                    "regions",
                    "active-active",
                    "active-active-v2",
                    "shard-settings",
                    "separate-state"
                  ],
                  "fitness": "serving",
                  "history_epoch": 3,
                  "id": "0101010101010101010101010101010101010101",
                  "incarnation": 1,
                  "indexing": false,
                  "lag": 0,
                  "lease_ms_left": 960,
                  "link": "none",
                  "met": true,
                  "offset": 500,
                  "priority": 100,
                  "promotable": true,
                  "role": "master",
                  "rollback_files": 2,
                  "serving": true,
                  "silence_ms": 40,
                  "state": "online",
                  "tls_port": 0,
                  "topology": 12,
                  "unreached": [],
                  "zone": ""
                },
                {
                  "address": "10.0.0.1:6380",
                  "ahead": false,
                  "connected": true,
                  "disk": "ok",
                  "dns_stale": false,
                  "doing": "replica",
                  "epoch": 3,
                  "features": [
                    "forced-promotion",
                    "common-deltas",
                    "open-slots",
                    "member-auth",
                    "regions",
                    "active-active",
                    "active-active-v2",
                    "shard-settings",
                    "separate-state"
                  ],
                  "fitness": "promotable",
                  "history_epoch": 3,
                  "id": "0202020202020202020202020202020202020202",
                  "incarnation": 1,
                  "indexing": false,
                  "lag": 20,
                  "lease_ms_left": 0,
                  "link": "up",
                  "met": true,
                  "offset": 480,
                  "priority": 100,
                  "promotable": true,
                  "role": "replica",
                  "rollback_files": 2,
                  "serving": false,
                  "silence_ms": 40,
                  "state": "online",
                  "tls_port": 0,
                  "topology": 12,
                  "unreached": [],
                  "zone": ""
                }
              ],
              "name": "mymaster",
              "promotable_version": 2,
              "served": true,
              "settings": {
                "insync-durable": false,
                "stale-replica-failover": false,
                "write-acks": "async"
              },
              "slots": [],
              "slots_count": 0,
              "state": "ok",
              "takeovers": [
                {
                  "end": 950,
                  "epoch": 3,
                  "exact": false,
                  "from": "0202020202020202020202020202020202020202",
                  "lost_bytes": 50,
                  "taken": 900,
                  "to": "0101010101010101010101010101010101010101"
                }
              ]
            }
          ],
          "slots_assigned": 0,
          "survival": [
            {
              "has_all_nodes": false,
              "kind": "node",
              "loses": [],
              "name": "10.0.0.1:6379"
            },
            {
              "has_all_nodes": false,
              "kind": "node",
              "loses": [],
              "name": "10.0.0.1:6380"
            },
            {
              "has_all_nodes": false,
              "kind": "sentinel",
              "loses": [
                "sentinels"
              ],
              "name": "10.0.0.9:26371"
            },
            {
              "has_all_nodes": false,
              "kind": "sentinel",
              "loses": [
                "sentinels"
              ],
              "name": "10.0.0.9:26373"
            },
            {
              "has_all_nodes": true,
              "kind": "host",
              "loses": [
                "mymaster"
              ],
              "name": "10.0.0.1"
            },
            {
              "has_all_nodes": false,
              "kind": "host",
              "loses": [
                "sentinels"
              ],
              "name": "10.0.0.9"
            }
          ],
          "term": 5,
          "timing": {
            "down_after_ms": 1200,
            "drift_percent": 10,
            "fencing_strict": false,
            "heartbeat_ms": 100,
            "lease_ms": 1000,
            "reconnect_wait_ms": 50
          },
          "unassigned": [],
          "version": 12,
          "zone": ""
        }"#]]
    .assert_eq(&serde_json::to_string_pretty(&value).unwrap());
}

#[test]
fn replies_use_the_clients_host_override() {
    let mut client = Client::new();
    let elsewhere = Viewpoint { host: Some("localhost".into()), ..Viewpoint::default() };
    client.view = super::translate::view(client.view, &elsewhere);
    assert_eq!(
        client.raw_reply("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"),
        "*2\n$9\nlocalhost\n$4\n6379\n"
    );
    let replicas = client.fields("SENTINEL REPLICAS mymaster");
    assert!(replicas.contains("localhost:6380") && !replicas.contains("10.0.0."), "{replicas}");
    let sentinels = client.fields("SENTINEL SENTINELS mymaster");
    assert!(sentinels.contains("ip localhost port 26372"), "{sentinels}");
    assert!(!sentinels.contains("10.0.0."), "{sentinels}");
}

#[test]
fn events_have_the_addresses_of_each_client() {
    let from = Node { tls_port: 7379, ..node(1, 6379) };
    let to = Node { tls_port: 7379, ..node(1, 6380) };
    let [from, to] = [from, to].map(|node| Endpoint::node(&node));
    let member = Member { resp: "[::1]:26379".into(), ..Member::default() };
    let sentinel = Endpoint::sentinel(&member, Some(27_000));
    let joined = Subject::Sentinel { id: "aa".into(), sentinel, master: from.clone() };
    let joined = Event::new("+sentinel", "m", joined);
    let switch = Event::new("+switch-master", "m", Subject::Switch { from, to });
    let plain = Viewpoint::default();
    let tls = Viewpoint { over_tls: true, ..Viewpoint::default() };
    let outside = Viewpoint { host: Some("outside".into()), ..Viewpoint::default() };
    for (event, client, want) in [
        (&switch, &plain, Some("m 10.0.0.1 6379 10.0.0.1 6380")),
        (&switch, &outside, Some("m outside 6379 outside 6380")),
        (&switch, &tls, None),
        (&joined, &plain, Some("sentinel aa ::1 26379 @ m 10.0.0.1 6379")),
        (&joined, &tls, Some("sentinel aa ::1 27000 @ m 10.0.0.1 7379")),
        (&joined, &outside, Some("sentinel aa outside 26379 @ m outside 6379")),
    ] {
        assert_eq!(for_client(event, client).map(|notice| notice.to_string()).as_deref(), want);
    }
}
