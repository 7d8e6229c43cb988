//! A simulated sentinel: a machine, and the process on it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use slotward_commands::Random;
use slotward_proto::raft::raft_server::RaftServer;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::checks::Checks;
use super::disk::{Backup, Plant};
use super::network::{Caller, Message};
use super::seams::{self, Hardware};
use crate::addresses::AddressBook;
use crate::raft::scaled_clock::{self, Clock};
use crate::raft::{Group, GroupConfig, Member};
use crate::report::Failure;

/// A sentinel's place in the world. It outlives the sentinel's id and address.
pub(super) type Slot = usize;

pub(super) struct Sentinel {
    pub(super) member: Member,
    pub(super) hardware: Arc<Hardware>,
    process: Option<Process>,
    /// When a stopped sentinel starts, or a frozen one continues.
    pub(super) resumes_at_ms: u64,
    /// Whether its machine is off, and so does not refuse connections.
    pub(super) is_off: bool,
    pub(super) is_retired: bool,
    pub(super) backup: Option<Backup>,
}

struct Process {
    runtime: Runtime,
    clock: Clock,
    /// Empty during startup.
    group: Arc<OnceLock<Group>>,
    failure: Failure,
    /// The time that has passed while it was frozen.
    missed: Duration,
}

pub(super) fn random_id(random: &mut Random) -> String {
    format!("{:016x}{:024}", random.next_u64(), 0)
}

impl Sentinel {
    pub(super) fn new(plant: Plant, random: &mut Random) -> Sentinel {
        let mut sentinel = Sentinel {
            member: Member { id: random_id(random), ..Member::default() },
            hardware: Hardware::new(plant),
            process: None,
            resumes_at_ms: 0,
            is_off: false,
            is_retired: false,
            backup: None,
        };
        sentinel.change_address(random);
        sentinel
    }

    pub(super) fn change_address(&mut self, random: &mut Random) {
        let host = format!("host-{:08x}", random.below(1 << 32));
        (self.member.resp, self.member.grpc) = (format!("{host}:1"), format!("{host}:2"));
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn group(&self) -> Option<&Group> {
        self.process.as_ref()?.group.get()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.failure.is_reported())
    }

    pub(super) fn start(
        &mut self,
        seeds: BTreeSet<String>,
        snapshot_every: u64,
        checks: &Arc<Mutex<Checks>>,
    ) {
        let config = GroupConfig {
            addresses: AddressBook::new(None, 2),
            me: self.member.clone(),
            dir: self.hardware.disk.lock().unwrap().path(),
            peers: BTreeSet::new(),
            seeds,
            connector: Default::default(),
            open_formation: true,
            zone: String::new(),
            tls_port: None,
            embedded: None,
            discovers_via_masters: false,
            quorum: 2,
            heartbeat_ms: 100,
            election_ms: (150, 300),
            snapshot_every,
        };
        let runtime =
            Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let clock = Clock::new(runtime.block_on(async { Instant::now() }));
        let (group, failure) = (Arc::default(), Failure::new());
        runtime.spawn(serve(config, Arc::clone(&group), failure.clone(), checks.clone()));
        self.process = Some(Process { runtime, clock, group, failure, missed: Duration::ZERO });
        self.is_off = false;
    }

    /// Ends the process at once.
    pub(super) fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            scaled_clock::swap(process.clock);
        }
        let mut disk = self.hardware.disk.lock().unwrap();
        (disk.kills_in_sync, disk.has_killed) = (false, false);
    }

    /// Lets `elapsed` pass.
    pub(super) fn advance(&mut self, elapsed: Duration, is_frozen: bool) {
        let Some(process) = &mut self.process else { return };
        if is_frozen {
            process.missed += elapsed;
            return;
        }
        seams::set_current(Some(self.hardware.clone()));
        scaled_clock::swap(process.clock);
        let missed = std::mem::take(&mut process.missed);
        process.runtime.block_on(async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            sleep(elapsed).await;
        });
        process.clock = scaled_clock::swap(process.clock);
        seams::set_current(None);
    }

    /// Runs a task in the process, if that has started.
    pub(super) fn spawn<T>(&self, task: impl FnOnce(Group) -> T)
    where
        T: Future<Output = ()> + Send + 'static,
    {
        if let (Some(process), Some(group)) = (&self.process, self.group()) {
            slotward_tasks::spawn_on(process.runtime.handle(), task(group.clone()));
        }
    }

    pub(super) fn handle(&self, from: Slot, request: http::Request<Body>, caller: Caller) {
        let hardware = self.hardware.clone();
        self.spawn(|group| async move {
            let Ok(response) = RaftServer::new(group).call(request).await;
            hardware.outbox.lock().unwrap().push(Message::Response { to: from, response, caller });
        });
    }
}

/// What the rest of the sentinel does for its Raft member.
async fn serve(
    config: GroupConfig,
    started: Arc<OnceLock<Group>>,
    failure: Failure,
    checks: Arc<Mutex<Checks>>,
) {
    let observer = checks.clone();
    let on_applied = Arc::new(move |topology| observer.lock().unwrap().on_applied(topology));
    let group = match Group::start(config, on_applied, failure.clone()).await {
        Ok((group, topology)) => {
            checks.lock().unwrap().on_applied(topology);
            started.get_or_init(|| group)
        }
        Err(error) => return failure.report(error.to_string()),
    };
    loop {
        group.scale_timeouts_to_rtt();
        let greeter = group.clone();
        slotward_tasks::spawn(async move { drop(greeter.broadcast_hello().await) });
        sleep(Duration::from_millis(500)).await;
    }
}
