//! One sentinel's part: what it is told, what it wants done, and what its groups have in common.

use std::collections::{BTreeMap, BTreeSet};

use slotward_resp::Value;
use slotward_types::{Millis, NodeId, glob_match};

use crate::group::{Group, Settings};
use crate::hello::Hello;
use crate::peers::Peer;
use crate::server::ServerId;
use crate::{Address, FailoverRefused, GroupMemory, Memory};

/// One connection, never used again for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub u64);

/// What was asked over a connection; comes back with the reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// Whether anybody is there.
    Ping,
    /// What a server says of itself.
    Info,
    /// Whether another sentinel holds this group's master down, and for whom it votes.
    Down(String),
    /// Nothing that would need an answer.
    Order,
}

/// Whom a connection leads to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum To {
    /// A server of this group.
    Server {
        /// The group's name, which tells the password.
        group: String,
        /// Where.
        address: Address,
        /// Whether it subscribes to [`crate::CHANNEL`]; else it takes requests.
        listens: bool,
    },
    /// Another sentinel.
    Sentinel(Address),
}

/// What the caller has to do, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// To write [`Monitor::memory`] to the disk before anything that follows.
    Remember,
    /// To connect, to log in, and to tell [`Event::Opened`] or [`Event::Closed`].
    Connect(LinkId, To),
    /// To end a connection, silently.
    Disconnect(LinkId),
    /// To send a request.
    Ask {
        /// Over this connection.
        link: LinkId,
        /// What is expected.
        question: Question,
        /// The command.
        words: Vec<String>,
    },
    /// To tell subscribers and the log.
    Say {
        /// `+sdown`, `+switch-master`…
        channel: &'static str,
        /// What it is about.
        message: String,
        /// The group whose notification script is to hear of it, if one is.
        notify: Option<String>,
    },
    /// To call the script that tells clients of a group's new master.
    MasterChanged {
        /// The group.
        group: String,
        /// Whether this sentinel did it.
        leads: bool,
        /// The old master.
        from: Address,
        /// The new one.
        to: Address,
    },
    /// To end the process at once, as `SENTINEL SIMULATE-FAILURE` wants it.
    Crash,
}

/// What happens.
#[derive(Debug)]
pub enum Event {
    /// Time has passed; ten times a second or more often.
    Tick,
    /// A connection can be used.
    Opened(LinkId, Ends),
    /// A connection is gone, or came to nothing.
    Closed(LinkId),
    /// A reply.
    Replied(LinkId, Question, Value),
    /// A message of another sentinel, or of this one.
    Heard(LinkId, String),
}

/// The addresses of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ends {
    /// Ours.
    pub here: String,
    /// Theirs.
    pub there: String,
}

/// Who this sentinel is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Myself {
    /// Its id, for life.
    pub id: NodeId,
    /// The host at which others reach it; if none is told, the address from which it speaks to them.
    pub host: Option<String>,
    /// The port there.
    pub port: u16,
    /// Whether servers are told of by their names, not by the addresses behind them.
    pub announces_hostnames: bool,
}

/// The times that all groups have in common; `SENTINEL DEBUG` changes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Periods {
    /// Between two looks at what a server says of itself.
    pub info: Millis,
    /// Between two pings, at most.
    pub ping: Millis,
    /// Between two questions whether others hold a master down.
    pub ask: Millis,
    /// Between two hellos.
    pub publish: Millis,
    /// After how much time between two ticks nothing that was measured is believed.
    pub tilt_trigger: Millis,
    /// For how long then.
    pub tilt: Millis,
    /// How long a replica may take to say that it follows its new master.
    pub replica_reconf: Millis,
    /// Youngest connection that is given up because nothing comes over it.
    pub reconnect: Millis,
    /// How long a candidate waits for votes.
    pub election: Millis,
}

impl Default for Periods {
    fn default() -> Self {
        Periods {
            info: Millis(10_000),
            ping: Millis(1000),
            ask: Millis(100),
            publish: Millis(2000),
            tilt_trigger: Millis(2000),
            tilt: Millis(30_000),
            replica_reconf: Millis(10_000),
            reconnect: Millis(15_000),
            election: Millis(10_000),
        }
    }
}

/// Crashes that were ordered, to see what the others do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Simulated {
    /// Once it leads a failover.
    pub after_election: bool,
    /// Once its choice is a master.
    pub after_promotion: bool,
}

/// How many sentinels answer, and whether that is enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quorum {
    /// This one included.
    pub usable: usize,
    /// Whether they can agree that the master is down.
    pub can_agree: bool,
    /// Whether they can elect a leader.
    pub can_elect: bool,
}

/// Whose a connection is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    Server(String, ServerId),
    Ears(String, ServerId),
    Peer(NodeId),
}

/// What all groups have in common.
#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) now: Millis,
    pub(crate) me: Myself,
    pub(crate) epoch: u64,
    pub(crate) periods: Periods,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    pub(crate) tilted: Option<Millis>,
    pub(crate) crashes: Simulated,
    pub(crate) effects: Vec<Effect>,
    links: BTreeMap<LinkId, Target>,
    last_link: u64,
    random: u64,
}

impl Common {
    pub(crate) fn connect(&mut self, target: Target, to: To) -> LinkId {
        self.last_link += 1;
        let id = LinkId(self.last_link);
        self.links.insert(id, target);
        self.effects.push(Effect::Connect(id, to));
        id
    }

    pub(crate) fn disconnect(&mut self, id: LinkId) {
        if self.links.remove(&id).is_some() {
            self.effects.push(Effect::Disconnect(id));
        }
    }

    pub(crate) fn remember(&mut self) {
        self.effects.push(Effect::Remember);
    }

    /// Takes over a higher epoch.
    pub(crate) fn raise_epoch(&mut self, epoch: u64) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.remember();
            let message = epoch.to_string();
            self.effects.push(Effect::Say { channel: "+new-epoch", message, notify: None });
        }
    }

    /// Less than `limit`, different on every sentinel.
    pub(crate) fn jitter(&mut self, limit: Millis) -> Millis {
        // Xorshift.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        Millis(self.random % limit.0.max(1))
    }
}

/// One sentinel's part in watching its groups.
#[derive(Debug)]
pub struct Monitor {
    pub(crate) groups: BTreeMap<String, Group>,
    pub(crate) common: Common,
    ticked: Millis,
}

impl Monitor {
    /// One that watches nothing yet and knows this epoch. `seed` makes its choices differ from those of
    /// others.
    pub fn new(now: Millis, me: Myself, epoch: u64, seed: u64) -> Monitor {
        let common = Common {
            now,
            me,
            epoch,
            periods: Periods::default(),
            peers: BTreeMap::new(),
            tilted: None,
            crashes: Simulated::default(),
            effects: Vec::new(),
            links: BTreeMap::new(),
            last_link: 0,
            random: seed | 1,
        };
        Monitor { groups: BTreeMap::new(), common, ticked: now }
    }

    /// What is to be done since this was last asked.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.common.effects)
    }

    /// Watches a group, of which so much is known.
    ///
    /// # Panics
    /// When there is one of this name.
    pub fn watch(&mut self, now: Millis, name: &str, settings: Settings, known: GroupMemory) {
        assert!(!self.groups.contains_key(name), "{name} is watched already");
        self.common.now = now;
        if self.groups.is_empty() {
            // Nobody looked at the clock without a group: that is no standstill.
            self.ticked = now;
        }
        let group = Group::new(&mut self.common, name, settings, known);
        self.groups.insert(name.to_owned(), group);
        self.common.remember();
    }

    /// Forgets a group; whether there was one.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(mut group) = self.groups.remove(name) else { return false };
        group.say(&mut self.common, "-monitor", group.master, &[]);
        group.forget_servers(&mut self.common);
        self.forget_strangers();
        self.common.remember();
        true
    }

    /// Whether a group of this name is watched.
    pub fn knows(&self, name: &str) -> bool {
        self.groups.contains_key(name)
    }

    /// The names of the groups, in order.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.groups.keys().map(String::as_str)
    }

    /// Changes how a group is watched.
    pub fn set(&mut self, name: &str, settings: Settings) {
        if let Some(group) = self.groups.get_mut(name) {
            group.settings = settings;
        }
    }

    /// Connects anew to the servers of a group, as after a change of its password.
    pub fn reconnect(&mut self, name: &str) {
        if let Some(group) = self.groups.get_mut(name) {
            group.servers.values_mut().for_each(|server| server.hang_up(&mut self.common));
        }
    }

    /// Connects anew to all other sentinels.
    pub fn reconnect_peers(&mut self) {
        let mut peers = std::mem::take(&mut self.common.peers);
        peers.values_mut().for_each(|peer| peer.pulse.close(&mut self.common));
        self.common.peers = peers;
    }

    /// Forgets the replicas and the other sentinels of the groups whose names match, to find them anew. How
    /// many groups matched.
    pub fn reset(&mut self, now: Millis, pattern: &[u8]) -> usize {
        self.common.now = now;
        let mut count = 0;
        for group in self.groups.values_mut() {
            if glob_match(pattern, group.name.as_bytes()) {
                group.reset(&mut self.common);
                count += 1;
            }
        }
        self.forget_strangers();
        if count > 0 {
            self.common.remember();
        }
        count
    }

    /// Fails a group over without asking others whether its master is down.
    ///
    /// # Errors
    /// When that cannot begin.
    pub fn fail_over(&mut self, now: Millis, name: &str) -> Result<(), FailoverRefused> {
        self.common.now = now;
        let group = self.groups.get_mut(name).ok_or(FailoverRefused::Unknown)?;
        group.start_by_hand(&mut self.common)
    }

    /// How many sentinels of a group answer.
    pub fn quorum(&self, name: &str) -> Option<Quorum> {
        self.groups.get(name).map(|group| group.quorum(&self.common))
    }

    /// Who and where this sentinel is.
    pub fn me(&self) -> &Myself {
        &self.common.me
    }

    /// Changes where others reach it and how it speaks of servers.
    pub fn set_me(&mut self, me: Myself) {
        self.common.me = me;
    }

    /// The times in force.
    pub fn periods(&mut self) -> &mut Periods {
        &mut self.common.periods
    }

    /// The crashes that were ordered.
    pub fn crashes(&mut self) -> &mut Simulated {
        &mut self.common.crashes
    }

    /// Since when nothing that was measured is believed.
    pub fn tilted(&self, now: Millis) -> Option<Millis> {
        self.common.tilted.map(|since| now.since(since))
    }

    /// What must outlast the process.
    pub fn memory(&self) -> Memory {
        let groups = self.groups.iter();
        Memory {
            epoch: self.common.epoch,
            groups: groups
                .map(|(name, group)| (name.clone(), group.memory(&self.common)))
                .collect(),
        }
    }

    /// Takes notice of what has happened.
    pub fn step(&mut self, now: Millis, event: Event) {
        self.common.now = now;
        match event {
            Event::Tick => self.on_tick(),
            Event::Opened(link, ends) => self.on_opened(link, ends),
            Event::Closed(link) => self.on_closed(link),
            Event::Replied(link, question, reply) => self.on_replied(link, &question, &reply),
            Event::Heard(link, text) => self.on_heard(link, &text),
        }
    }

    fn on_tick(&mut self) {
        let common = &mut self.common;
        let (now, since) = (common.now, common.now.since(self.ticked));
        self.ticked = now;
        let say = |channel| Effect::Say { channel, message: "#tilt mode".into(), notify: None };
        if since > common.periods.tilt_trigger {
            if common.tilted.replace(now).is_none() {
                common.effects.push(say("+tilt"));
            }
        } else if common.tilted.is_some_and(|at| now.since(at) > common.periods.tilt) {
            common.tilted = None;
            common.effects.push(say("-tilt"));
        }
        self.tend_peers();
        self.groups.values_mut().for_each(|group| group.on_tick(&mut self.common));
    }

    fn on_opened(&mut self, link: LinkId, ends: Ends) {
        let common = &mut self.common;
        match common.links.get(&link).cloned() {
            Some(Target::Peer(id)) => {
                if let Some(peer) = common.peers.get_mut(&id) {
                    peer.pulse.on_open(common.now, ends.here);
                }
            }
            Some(Target::Server(name, id)) => {
                if let Some(group) = self.groups.get_mut(&name) {
                    group.on_opened(common, id, ends);
                }
            }
            Some(Target::Ears(name, id)) => {
                if let Some(server) = server(&mut self.groups, &name, id) {
                    server.ears.on_open(common.now);
                    server.heard_hello = common.now;
                }
            }
            None => {}
        }
    }

    fn on_closed(&mut self, link: LinkId) {
        let now = self.common.now;
        match self.common.links.remove(&link) {
            Some(Target::Peer(id)) => {
                if let Some(peer) = self.common.peers.get_mut(&id) {
                    peer.pulse.on_closed(now);
                }
            }
            Some(Target::Server(name, id)) => {
                if let Some(server) = server(&mut self.groups, &name, id) {
                    server.pulse.on_closed(now);
                }
            }
            Some(Target::Ears(name, id)) => {
                if let Some(server) = server(&mut self.groups, &name, id) {
                    server.ears.on_closed(now);
                }
            }
            None => {}
        }
    }

    fn on_replied(&mut self, link: LinkId, question: &Question, reply: &Value) {
        match self.common.links.get(&link).cloned() {
            Some(Target::Server(name, id)) => {
                if let Some(group) = self.groups.get_mut(&name) {
                    group.on_replied(&mut self.common, id, question, reply);
                }
            }
            Some(Target::Peer(id)) => {
                let now = self.common.now;
                let Some(peer) = self.common.peers.get_mut(&id) else { return };
                peer.pulse.pending = peer.pulse.pending.saturating_sub(1);
                match question {
                    Question::Ping => peer.pulse.on_pong(now, is_alive(reply)),
                    Question::Down(name) => {
                        if let Some(group) = self.groups.get_mut(name) {
                            group.on_verdict(&mut self.common, id, reply);
                        }
                    }
                    Question::Info | Question::Order => {}
                }
            }
            Some(Target::Ears(..)) | None => {}
        }
    }

    fn on_heard(&mut self, link: LinkId, text: &str) {
        if let Some(Target::Ears(name, id)) = self.common.links.get(&link)
            && let Some(server) = server(&mut self.groups, name, *id)
        {
            server.heard_hello = self.common.now;
        }
        self.on_hello(self.common.now, text);
    }

    /// Takes notice of a message that another sentinel has published, wherever.
    pub fn on_hello(&mut self, now: Millis, text: &str) {
        self.common.now = now;
        let Some(hello) = Hello::parse(text).filter(|hello| hello.id != self.common.me.id) else {
            return;
        };
        let Some(group) = self.groups.get_mut(&hello.group) else { return };
        group.on_hello(&mut self.common, &hello);
        self.forget_strangers();
    }

    /// Lets go of sentinels that no group knows any more.
    fn forget_strangers(&mut self) {
        let known: BTreeSet<NodeId> =
            self.groups.values().flat_map(|group| group.others.keys().copied()).collect();
        let ids: Vec<NodeId> = self.common.peers.keys().copied().collect();
        for id in ids.into_iter().filter(|id| !known.contains(id)) {
            if let Some(mut peer) = self.common.peers.remove(&id) {
                peer.pulse.close(&mut self.common);
            }
        }
    }
}

fn server<'a>(
    groups: &'a mut BTreeMap<String, Group>,
    name: &str,
    id: ServerId,
) -> Option<&'a mut crate::server::Server> {
    groups.get_mut(name)?.servers.get_mut(&id)
}

/// Whether a reply to a ping is one of a server that works, or will when it has its data.
pub(crate) fn is_alive(reply: &Value) -> bool {
    match reply {
        Value::Simple(text) => text == "PONG",
        Value::Error(text) => text.starts_with("LOADING") || text.starts_with("MASTERDOWN"),
        _ => false,
    }
}
