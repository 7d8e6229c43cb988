//! A deterministic, single-threaded simulation of sentinels, servers and the network.

use std::collections::{BTreeMap, BTreeSet};

use slotward_resp::Value;
use slotward_types::{Millis, NodeId};

pub(super) use crate::Settings;
use crate::{
    Address, Destination, Effect, Event, LinkAddresses, LinkId, Monitor, Myself, PersistedGroup,
    PersistentState, RequestKind,
};

use super::GROUP;

pub(super) fn settings() -> Settings {
    Settings {
        quorum: 2,
        down_after: Millis(1000),
        failover_timeout: Millis(10_000),
        parallel_syncs: 1,
        reboot_down_after: None,
        renamed_commands: BTreeMap::new(),
    }
}

/// The server state that a sentinel can observe.
pub(super) struct Server {
    up: bool,
    run: u32,
    pub(super) follows: Option<Address>,
    pub(super) priority: u32,
    /// The server's replication lag.
    pub(super) behind: u64,
    offset: u64,
}

/// A sentinel's process and disk.
pub(super) struct Sentinel {
    id: NodeId,
    monitor: Option<Monitor>,
    disk: PersistentState,
    /// Planted bug: votes for every candidate.
    pub(super) votes_for_all: bool,
}

impl Sentinel {
    pub(super) fn id(&self) -> NodeId {
        self.id
    }

    pub(super) fn monitor(&mut self) -> &mut Monitor {
        self.monitor.as_mut().expect("it runs")
    }
}

/// A network endpoint: a server or sentinel, by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Endpoint {
    Server(usize),
    Sentinel(usize),
}

#[derive(Debug)]
enum Delivery {
    Connect(LinkId, Destination),
    Request(LinkId, RequestKind, Vec<String>),
    Reply(LinkId, RequestKind, Value),
    Message(LinkId, String),
    Closed(LinkId),
}

pub(super) struct World {
    pub(super) now: Millis,
    pub(super) servers: Vec<Server>,
    pub(super) sentinels: Vec<Sentinel>,
    /// Pending deliveries, with time, sequence number and sentinel.
    queue: BTreeMap<(Millis, u64), (usize, Delivery)>,
    queued: u64,
    /// The sentinels' connections: destination, and whether subscribed.
    links: BTreeMap<(usize, LinkId), (Endpoint, bool)>,
    /// Maximum message latency. It is constant for each pair of endpoints.
    pub(super) latency_max: u64,
    /// Partitioned pairs.
    cuts: BTreeSet<(Endpoint, Endpoint)>,
    random: u64,
    /// Emitted events: sentinel, channel, message.
    pub(super) emitted: Vec<(usize, &'static str, String)>,
    /// Promotions and their epochs.
    promoted: BTreeMap<u64, Address>,
}

impl World {
    /// Creates sentinels that monitor the first server, with the other servers as its replicas.
    pub(super) fn new(seed: u64, sentinels: usize, servers: usize) -> World {
        let server = |index: usize| Server {
            up: true,
            run: 0,
            follows: (index > 0).then(|| Address::new("s0", 1)),
            priority: 100,
            behind: 0,
            offset: 0,
        };
        let sentinel = |index: usize| Sentinel {
            id: NodeId::from_bytes([index as u8 + 1; 20]),
            monitor: None,
            disk: PersistentState::default(),
            votes_for_all: false,
        };
        let mut world = World {
            now: Millis(0),
            servers: (0..servers).map(server).collect(),
            sentinels: (0..sentinels).map(sentinel).collect(),
            queue: BTreeMap::new(),
            queued: 0,
            links: BTreeMap::new(),
            latency_max: 1,
            cuts: BTreeSet::new(),
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            emitted: Vec::new(),
            promoted: BTreeMap::new(),
        };
        (0..sentinels).for_each(|index| world.start_sentinel(index));
        world
    }

    fn random_below(&mut self, below: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random >> 11) % below
    }

    pub(super) fn start_sentinel(&mut self, index: usize) {
        let (now, seed) = (self.now, self.random_below(u64::MAX));
        let sentinel = &mut self.sentinels[index];
        let me = Myself { id: sentinel.id, host: None, port: 1, announces_hostnames: true };
        let mut monitor = Monitor::new(now, me, sentinel.disk.epoch, seed);
        let known = sentinel.disk.groups.get(GROUP).cloned();
        let known = known.unwrap_or_else(|| PersistedGroup::from_master(Address::new("s0", 1)));
        monitor.watch(now, GROUP, settings(), known);
        sentinel.monitor = Some(monitor);
        self.with_monitor(index, |_| ());
    }

    pub(super) fn kill_sentinel(&mut self, index: usize) {
        self.sentinels[index].monitor = None;
        self.links.retain(|(owner, _), _| *owner != index);
        self.queue.retain(|_, (owner, _)| *owner != index);
        self.break_links(Endpoint::Sentinel(index));
    }

    pub(super) fn kill_server(&mut self, index: usize) {
        self.servers[index].up = false;
        self.break_links(Endpoint::Server(index));
    }

    pub(super) fn start_server(&mut self, index: usize) {
        let server = &mut self.servers[index];
        (server.up, server.run) = (true, server.run + 1);
    }

    fn break_links(&mut self, at: Endpoint) {
        let gone = self.links.iter().filter(|(_, (to, _))| *to == at).map(|(link, _)| *link);
        for (owner, link) in gone.collect::<Vec<_>>() {
            if !self.is_partitioned(Endpoint::Sentinel(owner), at) {
                self.send(owner, Delivery::Closed(link));
            }
        }
    }

    fn is_partitioned(&self, a: Endpoint, b: Endpoint) -> bool {
        self.cuts.contains(&(a, b)) || self.cuts.contains(&(b, a))
    }

    /// Calls a sentinel's monitor and executes its effects.
    pub(super) fn with_monitor<T>(
        &mut self,
        index: usize,
        call: impl FnOnce(&mut Monitor) -> T,
    ) -> T {
        let monitor = self.sentinels[index].monitor();
        let result = call(monitor);
        for effect in monitor.take_effects() {
            self.perform(index, effect);
        }
        result
    }

    fn perform(&mut self, index: usize, effect: Effect) {
        match effect {
            Effect::Persist => {
                let sentinel = &mut self.sentinels[index];
                sentinel.disk = sentinel.monitor().persistent_state();
            }
            Effect::Connect(link, to) => self.send(index, Delivery::Connect(link, to)),
            Effect::Disconnect(link) => drop(self.links.remove(&(index, link))),
            Effect::Request { link, request: request_kind, words: argv } => {
                self.send(index, Delivery::Request(link, request_kind, argv));
            }
            Effect::Publish(notice) => {
                self.emitted.push((index, notice.channel, notice.to_string()))
            }
            Effect::MasterChanged { is_leader: true, to, .. } => {
                let epoch = self.sentinels[index].disk.groups[GROUP].config_epoch;
                let first = self.promoted.entry(epoch).or_insert_with(|| to.clone()).clone();
                assert_eq!(first, to, "two masters in epoch {epoch}: {:#?}", self.recent_events());
            }
            Effect::MasterChanged { .. } => {}
            Effect::Crash => self.kill_sentinel(index),
        }
    }

    fn send(&mut self, index: usize, delivery: Delivery) {
        self.queued += 1;
        let link = match &delivery {
            Delivery::Connect(link, _)
            | Delivery::Request(link, ..)
            | Delivery::Reply(link, ..)
            | Delivery::Message(link, _)
            | Delivery::Closed(link) => *link,
        };
        // Messages on one connection stay in order.
        let latency = 1 + (link.0 * 31 + index as u64 * 17) % self.latency_max;
        self.queue.insert((self.now + Millis(latency), self.queued), (index, delivery));
    }

    /// Advances simulated time.
    pub(super) fn run(&mut self, span: Millis) {
        let end = self.now + span;
        while self.now < end {
            while let Some(entry) = self.queue.first_entry() {
                if entry.key().0 > self.now {
                    break;
                }
                let (index, delivery) = entry.remove();
                self.deliver(index, delivery);
            }
            // The sentinels' ticks are staggered.
            let to_tick = |index: usize| (50 - (self.now.0 + 17 * index as u64) % 50) % 50;
            let indices = 0..self.sentinels.len();
            let due: Vec<usize> = indices.clone().filter(|index| to_tick(*index) == 0).collect();
            let next_tick = indices.map(to_tick).filter(|left| *left > 0).min().unwrap_or(50);
            for index in due {
                if self.sentinels[index].monitor.is_some() {
                    let now = self.now;
                    self.with_monitor(index, |monitor| monitor.step(now, Event::Tick));
                }
            }
            self.replicate();
            let next = self.queue.first_key_value().map_or(end, |((at, _), _)| *at);
            self.now = next.min(self.now + Millis(next_tick)).min(end).max(self.now + Millis(1));
        }
    }

    fn replicate(&mut self) {
        for index in 0..self.servers.len() {
            let master = self.server_at(self.servers[index].follows.as_ref());
            let reached = master.is_none_or(|master| {
                self.servers[master].up
                    && !self.is_partitioned(Endpoint::Server(master), Endpoint::Server(index))
            });
            let source = master.map(|master| self.servers[master].offset);
            let server = &mut self.servers[index];
            if server.up && reached {
                server.offset = match source {
                    Some(offset) => offset.saturating_sub(server.behind),
                    None if server.follows.is_none() => self.now.0,
                    None => server.offset,
                };
            }
        }
    }

    fn server_at(&self, address: Option<&Address>) -> Option<usize> {
        let index = address?.host.strip_prefix('s')?.parse().ok()?;
        (index < self.servers.len()).then_some(index)
    }

    fn deliver(&mut self, index: usize, delivery: Delivery) {
        if self.sentinels[index].monitor.is_none() {
            return;
        }
        let here = Endpoint::Sentinel(index);
        let event = match delivery {
            Delivery::Connect(link, to) => {
                let (address, listens) = match &to {
                    Destination::Server { address, subscribes: listens, .. } => (address, *listens),
                    Destination::Sentinel(address) => (address, false),
                };
                let (kind, number) = address.host.split_at(1);
                let number: usize = number.parse().unwrap_or(usize::MAX);
                let (place, up) = match kind {
                    "s" => {
                        (Endpoint::Server(number), self.servers.get(number).is_some_and(|s| s.up))
                    }
                    _ => {
                        let sentinel = self.sentinels.get(number);
                        (Endpoint::Sentinel(number), sentinel.is_some_and(|s| s.monitor.is_some()))
                    }
                };
                if up && !self.is_partitioned(here, place) {
                    self.links.insert((index, link), (place, listens));
                    Event::Opened(
                        link,
                        LinkAddresses { local: format!("w{index}"), remote: address.host.clone() },
                    )
                } else {
                    Event::Closed(link)
                }
            }
            Delivery::Request(link, request_kind, argv) => {
                let Some(&(place, _)) = self.links.get(&(index, link)) else { return };
                if self.is_partitioned(here, place) {
                    return;
                }
                let reply = match place {
                    Endpoint::Server(number) => self.serve(number, &argv),
                    Endpoint::Sentinel(number) => self.sentinel_reply(number, &argv),
                };
                if let Some(reply) = reply {
                    self.send(index, Delivery::Reply(link, request_kind, reply));
                }
                return;
            }
            Delivery::Reply(link, request_kind, reply) => Event::Replied(link, request_kind, reply),
            Delivery::Message(link, text) => Event::HelloReceived(link, text),
            Delivery::Closed(link) => {
                self.links.remove(&(index, link));
                Event::Closed(link)
            }
        };
        let now = self.now;
        self.with_monitor(index, |monitor| monitor.step(now, event));
    }

    /// A server's reply to a request.
    fn serve(&mut self, number: usize, argv: &[String]) -> Option<Value> {
        if !self.servers[number].up {
            return None;
        }
        let argv: Vec<&str> = argv.iter().map(String::as_str).collect();
        match argv[..] {
            ["PING"] => return Some(Value::Simple("PONG".into())),
            ["INFO"] => return Some(Value::Bulk(self.info(number).into_bytes())),
            ["SLAVEOF", "NO", "ONE"] => self.servers[number].follows = None,
            ["SLAVEOF", host, port] => {
                self.servers[number].follows = Some(Address::new(host, port.parse().unwrap()));
            }
            ["PUBLISH", _, text] => {
                let place = Endpoint::Server(number);
                let subscribers = self.links.iter().filter(|(_, to)| **to == (place, true));
                for (owner, link) in subscribers.map(|(link, _)| *link).collect::<Vec<_>>() {
                    if !self.is_partitioned(Endpoint::Sentinel(owner), place) {
                        self.send(owner, Delivery::Message(link, text.to_owned()));
                    }
                }
            }
            _ => {}
        }
        Some(Value::Simple("OK".into()))
    }

    fn info(&self, number: usize) -> String {
        let Server { run, follows, priority, offset, .. } = &self.servers[number];
        let mut text = format!("run_id:{number}.{run}\r\nmaster_repl_offset:{offset}\r\n");
        match follows {
            None => text.push_str("role:master\r\nmaster_failover_state:no-failover\r\n"),
            Some(Address { host, port }) => {
                let master = self.server_at(follows.as_ref());
                let up = master.is_some_and(|master| self.servers[master].up);
                let status = if up { "up" } else { "down" };
                text.push_str(&format!(
                    "role:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\n\
                     master_link_status:{status}\r\nslave_priority:{priority}\r\n"
                ));
            }
        }
        for (index, server) in self.servers.iter().enumerate() {
            if server.up && self.server_at(server.follows.as_ref()) == Some(number) {
                text.push_str(&format!("slave{index}:ip=s{index},port=1,state=online\r\n"));
            }
        }
        text
    }

    /// A sentinel's reply to a request.
    fn sentinel_reply(&mut self, number: usize, argv: &[String]) -> Option<Value> {
        self.sentinels[number].monitor.as_ref()?;
        let (now, argv) = (self.now, argv.iter().map(String::as_str).collect::<Vec<_>>());
        match argv[..] {
            ["SENTINEL", _, host, port, epoch, candidate] => {
                let master = Address::new(host, port.parse().unwrap());
                let (epoch, candidate) = (epoch.parse().unwrap(), candidate.parse().ok());
                let mut verdict = self.with_monitor(number, |monitor| {
                    monitor.is_master_down_by_addr(now, &master, epoch, candidate)
                });
                if self.sentinels[number].votes_for_all {
                    verdict.vote = candidate.map(|candidate| (candidate, epoch));
                }
                let (leader, epoch) = match verdict.vote {
                    Some((leader, epoch)) => (leader.to_string(), epoch),
                    None => ("*".to_owned(), 0),
                };
                Some(Value::Array(vec![
                    Value::Integer(verdict.is_down.into()),
                    Value::Bulk(leader.into_bytes()),
                    Value::Integer(epoch as i64),
                ]))
            }
            ["PUBLISH", _, text] => {
                self.with_monitor(number, |monitor| monitor.on_hello(now, text));
                Some(Value::Integer(1))
            }
            _ => Some(Value::Simple("PONG".into())),
        }
    }

    /// Injects or repairs a random fault, or requests a manual failover.
    pub(super) fn inject_fault(&mut self) {
        let server = self.random_below(self.servers.len() as u64) as usize;
        let sentinel = self.random_below(self.sentinels.len() as u64) as usize;
        match self.random_below(8) {
            0 | 1 if self.servers[server].up => self.kill_server(server),
            0 | 1 => self.start_server(server),
            2 if self.sentinels[sentinel].monitor.is_some() => self.kill_sentinel(sentinel),
            2 => self.start_sentinel(sentinel),
            3 => drop(self.cuts.insert((Endpoint::Sentinel(sentinel), Endpoint::Server(server)))),
            4 => {
                let other = (sentinel + 1) % self.sentinels.len();
                self.cuts.insert((Endpoint::Sentinel(sentinel), Endpoint::Sentinel(other)));
            }
            5 => self.cuts.clear(),
            6 if self.sentinels[sentinel].monitor.is_some() => {
                let now = self.now;
                // Refused if a failover is in progress or no replica is eligible.
                let _ = self.with_monitor(sentinel, |monitor| monitor.fail_over(now, GROUP));
            }
            _ => self.heal(),
        }
    }

    /// Starts all stopped processes and heals all partitions.
    pub(super) fn heal(&mut self) {
        self.cuts.clear();
        for index in 0..self.servers.len() {
            if !self.servers[index].up {
                self.start_server(index);
            }
        }
        for index in 0..self.sentinels.len() {
            if self.sentinels[index].monitor.is_none() {
                self.start_sentinel(index);
            }
        }
    }

    /// Returns the master on which all running sentinels agree, if it has the master role.
    pub(super) fn agreed_master(&self) -> Option<usize> {
        let running = self.sentinels.iter().filter_map(|sentinel| sentinel.monitor.as_ref());
        let mut reported =
            running.map(|monitor| self.server_at(monitor.master_address(GROUP).as_ref()));
        let first = reported.next()??;
        let agreed = reported.all(|other| other == Some(first));
        (agreed && self.servers[first].follows.is_none()).then_some(first)
    }

    /// Whether the sentinels agree and all other servers replicate from that master.
    pub(super) fn has_converged(&self) -> bool {
        let Some(master) = self.agreed_master() else { return false };
        let follows = |server: &Server| self.server_at(server.follows.as_ref()) == Some(master);
        let mut others = self.servers.iter().enumerate().filter(|(index, _)| *index != master);
        others.all(|(_, server)| follows(server))
    }

    /// The most recent events.
    pub(super) fn recent_events(&self) -> &[(usize, &'static str, String)] {
        &self.emitted[self.emitted.len().saturating_sub(80)..]
    }
}
