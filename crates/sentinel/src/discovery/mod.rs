//! The groups that the settings name: where their sentinels meet, and who decides about them.
//!
//! Sentinels that are told of a server to watch, and not of each other, meet at that server. Each says hello there and
//! hears who else did: a Slotward node keeps the hellos (`SLOTWARD HELLO`). What comes of that is the sentinels'
//! group (`raft`).
//!
//! Every watched group begins in the care of `watched`, as Redis's sentinels do it, whatever its servers are: so it
//! has failovers from the first moment. When all its servers are Slotward nodes, the log takes it over (`takeover`),
//! and the leader has the nodes join the sentinels (`adopt`).
//!
//! **Invariant:** one of the two decides about a group at any place in the log.

mod adopt;
mod hello;
mod takeover;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use slotward_redis_sentinel::Address;
use slotward_resp::Value;
use tokio::task::JoinHandle;

use crate::config::Monitor;
use crate::control::Control;
use crate::link;
use crate::raft::Group;
use crate::say::Limited;
use crate::watched::Watched;
use hello::Hello;

/// Between two hellos while there is no group, and once there is.
const HELLO_EVERY: Duration = Duration::from_millis(300);
const HELLO_EVERY_LATER: Duration = Duration::from_secs(2);
const RECONNECT_AFTER: Duration = Duration::from_millis(500);
/// Before a server that knows no hello is tried again: another may have taken its place.
const STRANGER_PAUSE: Duration = Duration::from_secs(5);
/// How often clients may have changed what is watched.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// What the meetings need to know.
#[derive(Clone)]
pub(crate) struct Discovery {
    /// Whether masters are known by the names under which they are watched.
    pub(crate) announce_hostnames: bool,
    pub(crate) group: Group,
    pub(crate) control: Control,
    pub(crate) watched: Watched,
}

/// Where sentinels meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// At the server that the settings name.
    Configured,
    /// At the master, if that is another by now.
    Master,
}

impl Discovery {
    /// Runs until its thread ends.
    pub(crate) async fn run(self) {
        let mut tended: BTreeMap<String, [JoinHandle<()>; 3]> = BTreeMap::new();
        loop {
            // One that was removed and named again in a moment begins anew, with all of them.
            tended.retain(|_, tasks| {
                let goes_on = tasks.iter().all(|task| !task.is_finished());
                if !goes_on {
                    tasks.iter().for_each(JoinHandle::abort);
                }
                goes_on
            });
            for monitor in self.watched.to_adopt() {
                if tended.contains_key(&monitor.name) {
                    continue;
                }
                let meet = |place| tokio::spawn(self.clone().meet(monitor.clone(), place));
                let tasks = [
                    meet(Place::Configured),
                    meet(Place::Master),
                    tokio::spawn(self.clone().tend(monitor.clone())),
                ];
                tended.insert(monitor.name, tasks);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn address(&self, monitor: &Monitor, place: Place) -> Option<Address> {
        let configured = Address::new(&monitor.host, monitor.port);
        match place {
            Place::Configured => Some(configured),
            Place::Master => {
                let master = self.watched.survey(&monitor.name)?.master;
                Some(master).filter(|master| *master != configured)
            }
        }
    }

    async fn meet(self, monitor: Monitor, place: Place) {
        let mut said = Limited::new(Duration::from_secs(30));
        while self.watched.adopts(&monitor.name) {
            let Some(address) = self.address(&monitor, place) else {
                tokio::time::sleep(HELLO_EVERY_LATER).await;
                continue;
            };
            let pause = match self.greet(&monitor, place, &address).await {
                Ok(pause) => pause,
                Err(error) => {
                    let name = &monitor.name;
                    said.info(|| format!("cannot meet others at {address} ({name}): {error}"));
                    RECONNECT_AFTER
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Says hello over one connection until it breaks, or leads to the wrong place: then it tells how long to wait.
    async fn greet(
        &self,
        monitor: &Monitor,
        place: Place,
        address: &Address,
    ) -> io::Result<Duration> {
        let mut link = link::open(&address.host, address.port, monitor).await?;
        while self.watched.adopts(&monitor.name)
            && self.address(monitor, place).as_ref() == Some(address)
        {
            let hello = self.hello(monitor).await.to_string();
            match link.ask(&["SLOTWARD", "HELLO", &hello]).await? {
                Value::Error(text) if text.starts_with("ERR unknown command") => {
                    return Ok(STRANGER_PAUSE);
                }
                Value::Error(text) => return Err(io::Error::other(text)),
                reply => {
                    for text in
                        reply.as_array().unwrap_or_default().iter().filter_map(Value::as_str)
                    {
                        self.on_hello(monitor, text);
                    }
                    self.group.has_met();
                }
            }
            tokio::time::sleep(self.pause()).await;
        }
        Ok(RECONNECT_AFTER)
    }

    fn pause(&self) -> Duration {
        if self.group.is_settled() { HELLO_EVERY_LATER } else { HELLO_EVERY }
    }

    fn on_hello(&self, monitor: &Monitor, text: &str) {
        if let Some(hello) = Hello::parse(text)
            && hello.master == monitor.name
        {
            self.group.meet(hello.sentinel);
        }
    }

    async fn hello(&self, monitor: &Monitor) -> Hello {
        let view = self.control.view().await;
        let topology = view.as_ref().map(|view| &view.topology);
        let shard = topology.and_then(|topology| topology.plain_group(&monitor.name));
        let master = shard.and_then(|shard| topology?.nodes.get(&shard.master.node));
        Hello {
            sentinel: self.group.me().clone(),
            group: self.group.name(),
            epoch: topology.map_or(0, |topology| topology.current_epoch().0),
            master: monitor.name.clone(),
            master_host: master.map_or(&monitor.host, |node| &node.host).clone(),
            master_port: master.map_or(monitor.port, |node| node.port),
            master_epoch: shard.map_or(0, |shard| shard.epoch.0),
        }
    }
}
