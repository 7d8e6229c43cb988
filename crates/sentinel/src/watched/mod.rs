//! The I/O driver of [`slotward_redis_sentinel::Monitor`], for groups whose servers are not
//! Slotward nodes or are excluded from adoption.
//!
//! Client tasks, connections and the timer all go through [`MonitoredGroups::with`], which executes
//! the effects before releasing its lock. A vote is therefore durable before its reply is sent.

mod files;
mod link;
mod passwords;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use slotward_config::{Config, SentinelLines};
use slotward_redis_sentinel::{
    Address, Destination, Effect, Event, LinkId, Monitor, Myself, Notice, PersistedGroup,
    RequestKind, Subject, Survey,
};
use slotward_tls::Tls;
use slotward_types::NodeId;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};

use crate::control::now;
use crate::events::{Endpoint, Events, Mode, ScriptTimers};
use crate::report::Failure;
use files::Files;
pub(crate) use files::SaveError;
pub(crate) use files::{REDIS_CONFIG_FILE, STATE_FILE};
use link::Login;
use passwords::SavedPasswords;
pub(crate) use settings::Defaults;

const TICK: Duration = Duration::from_millis(50);

/// The parameters of [`MonitoredGroups::start`].
pub(crate) struct StartOptions {
    pub(crate) config: Config,
    /// The config file, if any.
    pub(crate) file: Option<PathBuf>,
    pub(crate) dir: PathBuf,
    pub(crate) id: NodeId,
    /// The announced port.
    pub(crate) port: u16,
    /// The TLS configuration for servers and other sentinels, if they use TLS.
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) events: Events,
    pub(crate) failure: Failure,
    pub(crate) handle: Handle,
}

/// A cloneable handle to the monitor.
#[derive(Clone)]
pub(crate) struct MonitoredGroups(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    events: Events,
    tls: Option<Arc<Tls>>,
    failure: Failure,
    handle: Handle,
    /// Notified when a group is added.
    group_added: Notify,
}

/// The state guarded by [`MonitoredGroups::with`].
pub(crate) struct State {
    pub(crate) monitor: Monitor,
    /// The settings. Their [`SentinelLines`] configure the monitored groups.
    pub(crate) config: Config,
    /// Defaults for per-group settings.
    pub(crate) defaults: Defaults,
    pub(crate) script_timers: ScriptTimers,
    /// The passwords that outlast a restart.
    pub(crate) passwords: SavedPasswords,
    /// Groups that clients have excluded from adoption.
    excluded: BTreeSet<String>,
    /// The default announced port.
    port: u16,
    files: Files,
    links: BTreeMap<LinkId, mpsc::UnboundedSender<(RequestKind, Vec<String>)>>,
}

impl MonitoredGroups {
    /// Starts monitoring the groups in the state file and those excluded from adoption.
    pub(crate) fn start(start: StartOptions) -> std::io::Result<MonitoredGroups> {
        let StartOptions { mut config, file, dir, id, port, tls, events, failure, handle } = start;
        let (files, stored) = Files::open(dir, file)?;
        if let Some(lines) = stored.lines.filter(|_| config.settings().sentinel.is_empty()) {
            config.set_sentinel(SentinelLines::from_lines(lines).unwrap_or_default());
        }
        let lines = config.settings().sentinel.clone();
        let me = Myself { id, host: None, port, announces_hostnames: false };
        let epoch = stored.memory.epoch.max(lines.current_epoch);
        let seed = u64::from_le_bytes(id.as_bytes()[..8].try_into().expect("eight bytes"));
        let state = State {
            monitor: Monitor::new(now(), me, epoch, seed),
            defaults: Defaults::default(),
            script_timers: ScriptTimers::default(),
            passwords: stored.passwords,
            excluded: stored.kept_out,
            port,
            config,
            files,
            links: BTreeMap::new(),
        };
        let group_added = Notify::new();
        let state = Mutex::new(state);
        let watched =
            MonitoredGroups(Arc::new(Shared { state, events, tls, failure, handle, group_added }));
        watched.with(|state| state.apply_announce_settings());
        for monitor in &lines.monitors {
            let configured = Address::new(&monitor.host, monitor.port);
            let persisted = stored.memory.groups.get(&monitor.name);
            let persisted =
                persisted.filter(|_| stored.told.get(&monitor.name) == Some(&configured)).cloned();
            if persisted.is_some() || !watched.is_adoptable(&monitor.name) {
                watched.watch(&monitor.name, persisted);
                // Suspend failover until we know that Raft did not adopt the group while this
                // sentinel was down.
                watched.suspend_failover(&monitor.name, true);
            }
        }
        watched.0.handle.spawn(watched.clone().tick());
        Ok(watched)
    }

    /// Whether the state could not be saved. The sentinel is then stopping, and must not reveal a
    /// vote or an epoch that it will have forgotten after a restart.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.failure.is_reported()
    }

    /// Runs `call` under the lock, and executes the monitor's effects before returning. Once the
    /// sentinel [has failed](Self::has_failed), they are dropped.
    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = call(&mut state);
        for effect in state.monitor.take_effects() {
            if self.has_failed() {
                break;
            }
            self.perform(&mut state, effect);
        }
        // Afterwards, so that a removed group's script still hears of the removal.
        self.0.events.set_settings(state.config.settings());
        result
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("the lock is not poisoned")
    }

    /// Feeds an event to the monitor.
    fn step(&self, event: Event) {
        self.with(|state| state.monitor.step(now(), event));
    }

    /// Starts monitoring a configured group, from its `persisted` state if any.
    pub(crate) fn watch(&self, name: &str, persisted: Option<PersistedGroup>) {
        self.with(|state| {
            let lines = &state.config.settings().sentinel;
            let Some(monitor) = lines.monitor(name).filter(|_| !state.monitor.has_group(name))
            else {
                return;
            };
            let persisted = persisted
                .unwrap_or_else(|| settings::state_from_config(monitor, state.monitor.me().id));
            let settings = state.defaults.settings_of(monitor);
            state.monitor.watch(now(), name, settings, persisted);
        });
        self.0.group_added.notify_one();
    }

    /// Starts monitoring a configured group with this master, unless it is already monitored.
    pub(crate) fn watch_with_master(&self, name: &str, master: Address) {
        let persisted = {
            let state = self.lock();
            let monitor = state.config.settings().sentinel.monitor(name);
            monitor.map(|monitor| settings::state_from_config(monitor, state.monitor.me().id))
        };
        self.watch(name, persisted.map(|persisted| PersistedGroup { master, ..persisted }));
    }

    /// Returns the groups to adopt if their servers are Slotward nodes.
    pub(crate) fn adoptable(&self) -> Vec<crate::config::Monitor> {
        let state = self.lock();
        let monitors = state.config.settings().sentinel.monitors.iter();
        let adoptable = monitors.filter(|monitor| state.is_adoptable(&monitor.name));
        adoptable
            .map(|monitor| crate::config::Monitor::from_settings(monitor, self.0.tls.clone()))
            .collect()
    }

    /// Whether adoption is enabled for this group.
    pub(crate) fn is_adoptable(&self, name: &str) -> bool {
        self.lock().is_adoptable(name)
    }

    /// Suspends or resumes failover for an adoptable group.
    pub(crate) fn suspend_failover(&self, name: &str, suspended: bool) {
        self.with(|state| {
            if state.is_adoptable(name) {
                state.monitor.set_suspended(now(), name, suspended);
            }
        });
    }

    /// Stops monitoring a group that Raft manages or has released.
    pub(crate) fn hand_over(&self, name: &str) {
        self.with(|state| state.is_adoptable(name) && state.monitor.hand_over(name));
    }

    /// Returns a snapshot of a watched group.
    pub(crate) fn survey(&self, name: &str) -> Option<Survey> {
        self.lock().monitor.survey(now(), name)
    }

    /// Whether a group of this name is watched.
    pub(crate) fn has_group(&self, name: &str) -> bool {
        self.lock().monitor.has_group(name)
    }

    async fn tick(self) {
        loop {
            if self.lock().monitor.names().len() == 0 {
                self.0.group_added.notified().await;
            }
            self.step(Event::Tick);
            self.publish_masters();
            tokio::time::sleep(TICK).await;
        }
    }

    /// A master's address also changes without a failover, when its name resolves differently.
    fn publish_masters(&self) {
        for (group, master) in self.lock().monitor.settled_masters() {
            self.0.events.publish_watched_master(group, master);
        }
    }

    fn perform(&self, state: &mut State, effect: Effect) {
        match effect {
            Effect::Persist => {
                if let Err(error) = state.persist() {
                    self.0.failure.report(format!("cannot persist the monitor's state: {error}"));
                }
            }
            Effect::Connect(id, to) => {
                let (requests, inbox) = mpsc::unbounded_channel();
                state.links.insert(id, requests);
                let login = Login::of(&state.config, &to);
                let watched = self.clone();
                let tls = self.0.tls.clone();
                self.0.handle.spawn(async move {
                    let (address, subscribes) = match &to {
                        Destination::Server { address, subscribes, .. } => (address, *subscribes),
                        Destination::Sentinel(address) => (address, false),
                    };
                    let connection =
                        link::run(&watched, id, address, subscribes, (tls, login), inbox);
                    if let Err(error) = connection.await {
                        tracing::debug!("the connection to {address} failed: {error}");
                    }
                    watched.with(|state| {
                        state.links.remove(&id);
                        state.monitor.step(now(), Event::Closed(id));
                    });
                });
            }
            Effect::Disconnect(id) => drop(state.links.remove(&id)),
            Effect::Request { link, request, words } => {
                if let Some(requests) = state.links.get(&link) {
                    // If the task has ended, the monitor is about to get `Event::Closed`.
                    let _ = requests.send((request, words));
                }
            }
            Effect::Publish(notice) => self.0.events.publish_watched(&notice),
            Effect::MasterChanged { group, is_leader, from, to } => {
                if self.0.events.mode(&group) != Some(Mode::Managed) {
                    let from = Endpoint::Watched(from);
                    let subject = Subject::Switch { from, to: Endpoint::Watched(to) };
                    let switch = Notice::new("+switch-master", &group, subject);
                    self.0.events.run_reconfig_script(&switch, is_leader);
                }
            }
            // Simulate a power failure.
            Effect::Crash => std::process::abort(),
        }
    }
}

impl State {
    fn is_adoptable(&self, name: &str) -> bool {
        let monitor = self.config.settings().sentinel.monitor(name);
        monitor.is_some_and(|monitor| monitor.adopt) && !self.excluded.contains(name)
    }

    /// Disables or enables adoption of a group. Persisted with the next state change.
    pub(crate) fn exclude_from_adoption(&mut self, name: &str, is_excluded: bool) {
        if is_excluded {
            self.excluded.insert(name.to_owned());
            self.monitor.set_suspended(now(), name, false);
        } else {
            self.excluded.remove(name);
        }
    }

    /// Applies the announce settings to the monitor.
    pub(crate) fn apply_announce_settings(&mut self) {
        let lines = &self.config.settings().sentinel;
        let me = Myself {
            id: self.monitor.me().id,
            host: Some(lines.announce_ip.clone()).filter(|host| !host.is_empty()),
            port: if lines.announce_port > 0 { lines.announce_port } else { self.port },
            announces_hostnames: lines.announce_hostnames,
        };
        self.monitor.set_me(me);
    }

    /// Writes the state file.
    pub(crate) fn persist(&mut self) -> std::io::Result<()> {
        let lines = &self.config.settings().sentinel;
        self.files.persist(&self.monitor.persistent_state(), lines, &self.excluded, &self.passwords)
    }

    /// Returns the users defined in included config files.
    pub(crate) fn included_users(&self) -> slotward_config::Lines {
        self.files.included_users(&self.config)
    }

    /// Rewrites the config file. `is_requirepass_revoked` clears that setting in it.
    pub(crate) fn save(&mut self, is_requirepass_revoked: bool) -> Result<(), SaveError> {
        let saved = self.files.save(&mut self.config, &self.monitor, is_requirepass_revoked);
        // A read-only config file must not keep the passwords from being saved.
        self.persist()?;
        saved
    }
}
