//! Peer discovery and adoption for the configured groups.
//!
//! Sentinels that are configured with a server but not with each other use that server as a
//! rendezvous: a Slotward node stores their hellos and returns them (`SLOTWARD HELLO`). The
//! sentinels then form a Raft group (`raft`).
//!
//! Every group starts under `watched`, which uses the Redis Sentinel protocol with any server, so
//! failover works from the start. Once all its servers are Slotward nodes, the Raft group takes it
//! over (`takeover`), and the leader invites the nodes to attach (`adopt`). From then on, every
//! sentinel watches for a node that returns without its directory (`recall`).
//!
//! **Invariant:** at any log index, a group is managed by either `watched` or Raft, never both.

mod adopt;
mod hello;
mod recall;
mod takeover;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use slotward_client::refusals::{self, Link};
use slotward_redis_sentinel::Address;
use slotward_resp::{ErrorCode, KnownError, Value};
use slotward_tasks::Ticker;
use tokio::task::JoinHandle;

use crate::config::Monitor;
use crate::control::Control;
use crate::link;
use crate::raft::Group;
use crate::report::RateLimitedLog;
use crate::watched::MonitoredGroups;
use hello::Hello;

/// Hello intervals before and after the Raft group has formed.
const HELLO_INTERVAL: Duration = Duration::from_millis(300);
const SETTLED_HELLO_INTERVAL: Duration = Duration::from_secs(2);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// Retry delay for a server that lacks or denies `SLOTWARD HELLO`, which may change later.
const UNSUPPORTED_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Interval between checks for changes to the set of monitored groups.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// State shared by the discovery tasks.
#[derive(Clone)]
pub(crate) struct Discovery {
    /// Whether masters are announced by their configured hostnames.
    pub(crate) announce_hostnames: bool,
    pub(crate) group: Group,
    pub(crate) control: Control,
    pub(crate) watched: MonitoredGroups,
}

/// The server through which sentinels discover each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rendezvous {
    /// The configured server.
    Configured,
    /// The current master, if it is a different server.
    Master,
}

impl Discovery {
    /// Runs the discovery tasks of each monitored group until shutdown.
    pub(crate) async fn run(self) {
        let mut running: BTreeMap<String, [JoinHandle<()>; 3]> = BTreeMap::new();
        let mut ticker = Ticker::new(CHECK_INTERVAL);
        loop {
            // If a group was removed and quickly added again, restart all its tasks.
            running.retain(|_, tasks| {
                let is_running = tasks.iter().all(|task| !task.is_finished());
                if !is_running {
                    tasks.iter().for_each(JoinHandle::abort);
                }
                is_running
            });
            for monitor in self.watched.adoptable() {
                if running.contains_key(&monitor.name) {
                    continue;
                }
                let discover = |rendezvous| {
                    slotward_tasks::spawn(self.clone().discover(monitor.clone(), rendezvous))
                };
                let tasks = [
                    discover(Rendezvous::Configured),
                    discover(Rendezvous::Master),
                    slotward_tasks::spawn(self.clone().manage(monitor.clone())),
                ];
                running.insert(monitor.name, tasks);
            }
            ticker.tick().await;
        }
    }

    async fn address(&self, monitor: &Monitor, rendezvous: Rendezvous) -> Option<Address> {
        let configured = Address::new(&monitor.host, monitor.port);
        let topology = self.control.view().await?.topology;
        let shard = topology.plain_group(&monitor.name);
        let address_of = |id| {
            let node = topology.nodes.get(id)?;
            Some(Address::new(&node.host, node.port_for(monitor.tls.is_some())))
        };
        // Unlike a name, an IP address does not move on to a replacement. It may have gone to another
        // deployment, whose new sentinels would join this group.
        let is_retired = shard.is_some_and(|shard| {
            adopt::is_ip_address(monitor)
                && !shard.members.iter().filter_map(address_of).any(|it| it == configured)
        });
        match rendezvous {
            Rendezvous::Configured => (!is_retired).then_some(configured),
            Rendezvous::Master => {
                // A sentinel that is added later monitors the master of its day.
                let adopted = || address_of(&shard?.master.node);
                let master = self.watched.survey(&monitor.name).map(|survey| survey.master);
                master.or_else(adopted).filter(|master| *master != configured)
            }
        }
    }

    async fn discover(self, monitor: Monitor, rendezvous: Rendezvous) {
        let mut log = RateLimitedLog::new(Duration::from_secs(30));
        while self.watched.is_adoptable(&monitor.name) {
            let Some(address) = self.address(&monitor, rendezvous).await else {
                tokio::time::sleep(SETTLED_HELLO_INTERVAL).await;
                continue;
            };
            let delay = match self.exchange_hellos(&monitor, rendezvous, &address).await {
                Ok(delay) => delay,
                Err(error) => {
                    let name = &monitor.name;
                    self.group.follow_introduction(name);
                    log.info(|| {
                        format!("cannot discover sentinels through {address} ({name}): {error}")
                    });
                    let error = error.to_string();
                    refusals::record(Link::Discovery, (&address.host, address.port), &error);
                    match ErrorCode::of(&error) {
                        ErrorCode::NoPerm => UNSUPPORTED_RETRY_DELAY,
                        _ => RECONNECT_DELAY,
                    }
                }
            };
            tokio::time::sleep(delay).await;
        }
    }

    /// Exchanges hellos on one connection until it fails or the rendezvous changes. Returns the
    /// delay before the next attempt.
    async fn exchange_hellos(
        &self,
        monitor: &Monitor,
        rendezvous: Rendezvous,
        address: &Address,
    ) -> io::Result<Duration> {
        let peer = (address.host.as_str(), address.port);
        let mut link = link::open(&address.host, address.port, monitor).await?;
        while self.watched.is_adoptable(&monitor.name)
            && self.address(monitor, rendezvous).await.as_ref() == Some(address)
        {
            let hello = self.hello(monitor).await.to_string();
            match link.request(&["SLOTWARD", "HELLO", &hello]).await? {
                Value::Error(text) if KnownError::UnknownCommand.matches(&text) => {
                    refusals::clear(Link::Discovery, peer);
                    return Ok(UNSUPPORTED_RETRY_DELAY);
                }
                Value::Error(text) => return Err(io::Error::other(text)),
                reply => {
                    refusals::clear(Link::Discovery, peer);
                    for text in
                        reply.as_array().unwrap_or_default().iter().filter_map(Value::as_str)
                    {
                        self.on_hello(monitor, text);
                    }
                    self.group.on_rendezvous_reply();
                }
            }
            tokio::time::sleep(self.hello_interval()).await;
        }
        Ok(RECONNECT_DELAY)
    }

    fn hello_interval(&self) -> Duration {
        if self.group.is_settled() { SETTLED_HELLO_INTERVAL } else { HELLO_INTERVAL }
    }

    fn on_hello(&self, monitor: &Monitor, text: &str) {
        if let Some(hello) = Hello::parse(text)
            && hello.master == monitor.name
        {
            self.group.record_direct_peer(hello.sentinel);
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
