//! Delivers the events of managed and watched groups to subscribers, the log and scripts.
//!
//! **Invariant:** every change of the master that a name stands for is published as
//! `+switch-master`, also when the group changes its mode, or is removed and added again. Some
//! clients ask for the master only once.

mod endpoint;
mod names;
mod scripts;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use slotward_config::{Config, Settings};
use slotward_redis_sentinel::{Address, Notice, Subject};
use slotward_topology::Viewpoint;
use tokio::sync::broadcast;

pub(crate) use endpoint::{Endpoint, for_client};
pub(crate) use names::Names;
pub(crate) use scripts::ScriptTimers;
use scripts::Scripts;

const CAPACITY: usize = 4096;

/// An event whose addresses are still to be chosen for each subscriber.
pub(crate) type Event = Notice<Endpoint>;

/// Who decides on a group's master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The Redis Sentinel protocol.
    Watched,
    /// The Raft group.
    Managed,
}

/// A cloneable handle for publishing and subscribing. No method blocks.
#[derive(Clone)]
pub(crate) struct Events {
    subscribers: broadcast::Sender<Arc<Event>>,
    state: Arc<Mutex<State>>,
    pub(crate) scripts: Scripts,
    pub(crate) names: Names,
}

struct State {
    /// The settings that name the scripts.
    settings: Arc<Settings>,
    groups: BTreeMap<String, Announced>,
}

/// What subscribers know about a group.
struct Announced {
    master: Endpoint,
    /// `None` once the group has been removed.
    mode: Option<Mode>,
}

impl Events {
    pub(crate) fn new() -> Events {
        let settings = Arc::clone(Config::for_sentinel().settings());
        Events {
            subscribers: broadcast::Sender::new(CAPACITY),
            state: Arc::new(Mutex::new(State { settings, groups: BTreeMap::new() })),
            scripts: Scripts::default(),
            names: Names::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.state().settings)
    }

    pub(crate) fn set_settings(&self, settings: &Arc<Settings>) {
        self.names.set_settings(&settings.sentinel);
        self.state().settings = Arc::clone(settings);
    }

    /// Subscribes to all future events.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<Event>> {
        self.subscribers.subscribe()
    }

    /// Logs and publishes an event, and runs its group's notification script.
    pub(crate) fn publish(&self, event: Event) {
        let event = event.map(|endpoint| endpoint.resolved(&self.names));
        let settings = self.settings();
        if event.runs_script()
            && let Some(monitor) = settings.sentinel.monitor(&event.group)
            && let Some(notice) = for_client(&event, &own_viewpoint(&settings))
        {
            let arguments = vec![notice.channel.to_owned(), notice.to_string()];
            self.scripts.run(&monitor.notification_script, arguments, None);
        }
        self.publish_without_script(event);
    }

    /// Logs and publishes an event.
    pub(crate) fn publish_without_script(&self, event: Event) {
        let event = event.map(|endpoint| endpoint.resolved(&self.names));
        if let Some(notice) = for_client(&event, &own_viewpoint(&self.settings())) {
            tracing::info!("{} {notice}", notice.channel);
        }
        // There may be no subscribers.
        let _ = self.subscribers.send(Arc::new(event));
    }

    /// Publishes an event about a group's master, if there is such a group.
    pub(crate) fn publish_about_master(&self, channel: &'static str, group: &str, details: &str) {
        let master = self.state().groups.get(group).map(|known| known.master.clone());
        if let Some(master) = master {
            self.publish(Event::new(channel, group, Subject::Master(master)).with_details(details));
        }
    }

    /// Publishes an event of the Redis Sentinel protocol, unless Raft has taken its group over.
    pub(crate) fn publish_watched(&self, notice: &Notice) {
        let group = &notice.group;
        if self.mode(group) == Some(Mode::Managed) {
            return;
        }
        if let Subject::Switch { to, .. } = &notice.subject {
            return self.publish_watched_master(group, to.clone());
        }
        self.publish(notice.map(|address| Endpoint::Watched(address.clone())));
        match (notice.channel, &notice.subject) {
            ("+monitor", Subject::Master(at)) => self.publish_watched_master(group, at.clone()),
            ("-monitor", _) => self.set_removed(group),
            _ => {}
        }
    }

    /// Publishes `+switch-master` if a watched group's master has a new address.
    pub(crate) fn publish_watched_master(&self, group: &str, master: Address) {
        if let Some(switch) = self.set_master(group, Endpoint::Watched(master), Mode::Watched) {
            self.publish(switch);
        }
    }

    /// The group's mode, or `None` if there is no such group.
    pub(crate) fn mode(&self, group: &str) -> Option<Mode> {
        self.state().groups.get(group)?.mode
    }

    /// Records a group's master. Returns the `+switch-master` that the caller must publish, if any.
    pub(crate) fn set_master(&self, group: &str, master: Endpoint, mode: Mode) -> Option<Event> {
        let master = master.resolved(&self.names);
        let mut state = self.state();
        let Some(known) = state.groups.get_mut(group) else {
            state.groups.insert(group.to_owned(), Announced { master, mode: Some(mode) });
            return None;
        };
        // A group is still watched for a while after its adoption.
        if known.mode == Some(Mode::Managed) && mode == Mode::Watched {
            return None;
        }
        known.mode = Some(mode);
        if known.master == master {
            return None;
        }
        let from = std::mem::replace(&mut known.master, master.clone());
        Some(Event::new("+switch-master", group, Subject::Switch { from, to: master }))
    }

    /// Records that a group is gone. Its master is remembered, in case the name returns.
    pub(crate) fn set_removed(&self, group: &str) {
        if let Some(known) = self.state().groups.get_mut(group) {
            known.mode = None;
        }
    }

    /// Runs the group's client reconfiguration script for this `+switch-master`.
    pub(crate) fn run_reconfig_script(&self, switch: &Event, is_leader: bool) {
        let settings = self.settings();
        let group = &switch.group;
        if let Some(monitor) = settings.sentinel.monitor(group)
            && let Some(notice) = for_client(switch, &own_viewpoint(&settings))
            && let Subject::Switch { from, to } = notice.subject
        {
            let role = if is_leader { "leader" } else { "observer" };
            let old = from.port.to_string();
            let new = to.port.to_string();
            let words = [group, role, "start", &from.host, &old, &to.host, &new];
            let words = words.into_iter().map(str::to_owned).collect();
            self.scripts.run(&monitor.reconfig_script, words, Some(group));
        }
    }
}

/// The log and the scripts get the ports that this sentinel itself connects to, as in Redis.
fn own_viewpoint(settings: &Settings) -> Viewpoint {
    Viewpoint { over_tls: settings.tls_replication, ..Viewpoint::default() }
}
