//! One round of a drill: wait for readiness, write, inject the fault, observe, heal, read back.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use slotward_admin_client::client::Client;
use slotward_admin_client::progress::Progress;
use slotward_admin_cluster::process::wait_until;
use slotward_admin_cluster::status::{Report, ShardReport, Source};
use slotward_resp::encode_command;

use super::Fault;
use super::load::{Load, LoadConfig, ShardTarget, WriterOutcome};
use super::outcome::{Event, Loss, RoundReport, Span, millis};
use super::target::{Action, Target};
use super::undo::Undo;

/// Time for which clients write before the fault and after recovery.
const WARM_UP: Duration = Duration::from_millis(700);
/// Poll interval while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for one sentinel's status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout for a deposed master to report its final offset.
const LOSS_REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of writes sent to a frozen node.
const FENCING_PROBES: usize = 3;

/// The configuration shared by all rounds.
pub(super) struct Drill {
    pub(super) sentinels: Vec<String>,
    /// A status source that queries `sentinels`.
    pub(super) source: Source,
    pub(super) shard_targets: Vec<ShardTarget>,
    pub(super) load_config: LoadConfig,
    pub(super) fault: Fault,
    pub(super) shard: Option<String>,
    pub(super) node: Option<String>,
    pub(super) duration: Duration,
    pub(super) round_timeout: Duration,
    pub(super) hook: Option<Vec<String>>,
    pub(super) undo: Undo,
}

/// The targets of a fault.
struct FaultPlan {
    targets: Vec<Target>,
    /// The shard that loses its master, in its state before the fault, and that master's address.
    shard: Option<(ShardReport, String)>,
}

impl FaultPlan {
    fn shard_name(&self) -> Option<&str> {
        self.shard.as_ref().map(|(shard, _)| shard.name.as_str())
    }
}

/// A round's timed events and problems.
struct EventLog {
    fault_at: Instant,
    events: Vec<Event>,
    problems: Vec<String>,
}

impl EventLog {
    fn record_at(&mut self, at: Instant, what: String) {
        let after = at.saturating_duration_since(self.fault_at).as_millis() as i64;
        let before = self.fault_at.saturating_duration_since(at).as_millis() as i64;
        self.events.push(Event { at_ms: after - before, what });
    }

    fn record(&mut self, what: String) {
        self.record_at(Instant::now(), what);
    }
}

/// A round's raw results.
struct Observations {
    writers: Vec<WriterOutcome>,
    probes_sent: u64,
    probes_executed: u64,
    losses: Vec<Loss>,
    recovery_time: Option<Duration>,
    stop_outcome: StopOutcome,
    recovered: bool,
}

/// The result of a graceful stop.
#[derive(Default)]
struct StopOutcome {
    duration: Option<Duration>,
    status: Option<i32>,
}

impl Drill {
    /// Runs one round. Violations are part of the report; an error means that the round could not
    /// be run.
    pub(super) fn round(&self, number: u32, progress: &Progress) -> anyhow::Result<RoundReport> {
        progress.waiting("waiting until every shard has a promotable replica");
        let before = self.wait_until_ready(Instant::now() + self.round_timeout)?;
        let mut fault_plan = self.fault_plan(&before, number)?;
        let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let run_id = format!("{}-{number}", clock.as_millis());
        let load = Load::start(&self.current_targets(&before), &self.load_config, &run_id);
        self.await_writes(&load)?;
        std::thread::sleep(WARM_UP);

        let mut probes = FencingProbes::prepare(self, &fault_plan, &run_id)?;
        let mut event_log =
            EventLog { fault_at: Instant::now(), events: Vec::new(), problems: Vec::new() };
        progress.waiting(&format!("round {number}: {}", self.fault.name()));
        let stop_outcome = self.inject(&mut fault_plan, &mut event_log);
        let mut recovered =
            self.wait_for_failover(&load, &fault_plan, &mut event_log, stop_outcome.is_ok());
        let stop_outcome = stop_outcome.unwrap_or_else(|error| {
            event_log.problems.push(format!("{error:#}"));
            StopOutcome::default()
        });
        probes.send(recovered);
        let healed_at = Instant::now();
        self.heal(&mut fault_plan, &mut event_log)?;
        progress.waiting("waiting for full recovery");
        let after = self.wait_until_ready(Instant::now() + self.round_timeout);
        let recovery_time = after.is_ok().then(|| healed_at.elapsed());
        match &after {
            // Scripts select this event from the JSON report by its text.
            Ok(_) => event_log.record("all is as before".to_owned()),
            Err(error) => {
                recovered = false;
                event_log.problems.push(format!("{error:#}"));
            }
        }
        let (probes_sent, probes_executed) = probes.count();
        let losses = self.losses(&fault_plan);
        std::thread::sleep(WARM_UP);
        let fault = event_log.fault_at;
        let end = Instant::now();
        let writers = load.finish(Instant::now() + self.round_timeout)?;

        let observed = Observations {
            writers,
            probes_sent,
            probes_executed,
            losses,
            recovery_time,
            stop_outcome,
            recovered,
        };
        let mut outcome =
            self.outcome(number, &fault_plan, event_log, Span::new(fault, end), observed);
        self.check_guarantees(&mut outcome, after.ok().as_ref(), &before);
        Ok(outcome)
    }

    fn outcome(
        &self,
        number: u32,
        fault_plan: &FaultPlan,
        event_log: EventLog,
        span: Span,
        observed: Observations,
    ) -> RoundReport {
        let sum = |of: fn(&WriterOutcome) -> u64| observed.writers.iter().map(of).sum();
        let lost = sum(|writer| writer.lost_writes);
        let backwards = sum(|writer| writer.non_monotonic_reads);
        let contradictions = sum(|writer| writer.violations);
        let shards: Vec<_> = self
            .shard_targets
            .iter()
            .map(|shard_target| {
                let affected = fault_plan.shard_name() == Some(shard_target.shard.as_str());
                span.shard(&shard_target.shard, affected, &observed.writers)
            })
            .collect();
        let affected = shards.iter().filter(|s| s.affected || fault_plan.shard.is_none());
        RoundReport {
            round: number,
            fault: self.fault,
            fault_at_ms: unix_ms(event_log.fault_at),
            victims: fault_plan.targets.iter().map(|target| target.address.clone()).collect(),
            shard: fault_plan.shard_name().map(str::to_owned),
            outage_ms: affected.map(|shard| shard.longest_gap_ms).max().unwrap_or(0),
            recovered: observed.recovered,
            back_after_ms: observed.recovery_time.map(millis),
            stop_ms: observed.stop_outcome.duration.map(millis),
            exit_status: observed.stop_outcome.status,
            shards,
            lost_acknowledged: lost,
            reads_gone_backwards: backwards,
            contradictions,
            writes_to_the_frozen: observed.probes_sent,
            executed_by_the_thawed: observed.probes_executed,
            loss_reports: observed.losses,
            events: event_log.events,
            cell_ms: millis(span.cell_duration),
            first_cell_ms: span.first_ms(),
            problems: event_log.problems,
        }
    }

    /// Returns the shard targets with the current masters first.
    fn current_targets(&self, report: &Report) -> Vec<ShardTarget> {
        let current = |shard_target: &ShardTarget| {
            let shard = report.shards.iter().find(|shard| shard.name == shard_target.shard);
            let nodes = shard.map(|shard| {
                shard.members.iter().map(|node| node.address.clone()).collect::<Vec<_>>()
            });
            ShardTarget {
                nodes: nodes.unwrap_or_else(|| shard_target.nodes.clone()),
                ..shard_target.clone()
            }
        };
        self.shard_targets.iter().map(current).collect()
    }

    /// Waits until every shard serves and could survive a master failure, and all sentinels are up.
    fn wait_until_ready(&self, deadline: Instant) -> anyhow::Result<Report> {
        let mut last = None;
        let is_ready = wait_until(deadline, || {
            last = self.source.report(STATUS_TIMEOUT).ok();
            let all_up = |report: &Report| {
                report.leader.is_some() && !report.sentinels.iter().any(|sentinel| sentinel.down)
            };
            last.as_ref().is_some_and(|report| report.is_ready() && all_up(report))
                && self.sentinels.iter().all(|sentinel| {
                    let reply = self
                        .source
                        .with_addresses(std::slice::from_ref(sentinel))
                        .report(STATUS_TIMEOUT);
                    reply.is_ok_and(|report| all_up(&report))
                })
        });
        ensure!(is_ready, "the group does not settle within {} s", self.round_timeout.as_secs());
        last.context("the sentinels reported their status a moment ago")
    }

    fn await_writes(&self, load: &Load) -> anyhow::Result<()> {
        let writing = wait_until(Instant::now() + self.round_timeout, || {
            load.writers.iter().all(|writer| writer.with_log(|observed| observed.acks.len() > 20))
        });
        ensure!(writing, "not every shard accepts writes");
        Ok(())
    }

    fn fault_plan(&self, report: &Report, number: u32) -> anyhow::Result<FaultPlan> {
        let master_of = |shard: &ShardReport| {
            let master = shard.members.iter().find(|node| node.role == "master");
            master.map(|node| node.address.clone()).context("a shard without a master")
        };
        let leader = || report.leader.clone().context("the sentinels have no leader");
        let chosen = match (&self.node, &self.shard) {
            (Some(node), _) => report.shards.iter().find(|shard| {
                shard
                    .members
                    .iter()
                    .any(|member| member.address == *node && member.role == "master")
            }),
            (None, Some(name)) => Some(
                report
                    .shards
                    .iter()
                    .find(|shard| shard.name == *name)
                    .with_context(|| format!("there is no shard {name}"))?,
            ),
            (None, None) => {
                let shard_target =
                    &self.shard_targets[(number as usize - 1) % self.shard_targets.len()];
                report.shards.iter().find(|shard| shard.name == shard_target.shard)
            }
        };
        let chosen = chosen.filter(|_| self.fault != Fault::Sentinels);
        let shard = chosen.map(|shard| Ok::<_, anyhow::Error>((shard.clone(), master_of(shard)?)));
        let shard = shard.transpose()?;
        let victim = match (&self.node, &shard) {
            (Some(node), _) => Some(node.clone()),
            (None, shard) => shard.as_ref().map(|(_, master)| master.clone()),
        };
        let addresses = match self.fault {
            Fault::Sentinels => self.sentinels.clone(),
            Fault::LeaderAndMaster => victim.into_iter().chain([leader()?]).collect(),
            _ => victim.into_iter().collect(),
        };
        let find = |address: &String| {
            Target::find(address, &self.load_config.setup.access, self.hook.as_deref())
        };
        let targets = addresses.iter().map(find).collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(!targets.is_empty(), "there is nothing to break");
        Ok(FaultPlan { targets, shard })
    }

    /// Injects the fault.
    fn inject(
        &self,
        fault_plan: &mut FaultPlan,
        event_log: &mut EventLog,
    ) -> anyhow::Result<StopOutcome> {
        let action = match self.fault {
            Fault::Stop => Action::Stop,
            Fault::Kill | Fault::LeaderAndMaster | Fault::Sentinels => Action::Kill,
            Fault::Freeze => Action::Freeze,
            Fault::Isolate => Action::Isolate,
        };
        let mut stop_outcome = StopOutcome::default();
        event_log.fault_at = Instant::now();
        // Act concurrently, so that no target notices another's failure first.
        let results: Vec<anyhow::Result<Option<i32>>> = std::thread::scope(|scope| {
            let act = |target| scope.spawn(move || Target::act(target, action, &self.undo));
            let threads: Vec<_> = fault_plan.targets.iter_mut().map(act).collect();
            let join = |thread: std::thread::ScopedJoinHandle<'_, _>| {
                thread.join().unwrap_or_else(|_| Err(anyhow::anyhow!("a thread panicked")))
            };
            threads.into_iter().map(join).collect()
        });
        for target in &fault_plan.targets {
            event_log
                .record_at(event_log.fault_at, format!("{} {}", action.name(), target.address));
        }
        if action == Action::Stop {
            stop_outcome.duration = Some(event_log.fault_at.elapsed());
            event_log.record("the process has ended".to_owned());
        }
        for status in results {
            stop_outcome.status = status?.or(stop_outcome.status);
        }
        Ok(stop_outcome)
    }

    /// Waits until another node accepts the shard's writes and the fault's duration has elapsed.
    /// Returns `false` on timeout.
    fn wait_for_failover(
        &self,
        load: &Load,
        fault_plan: &FaultPlan,
        event_log: &mut EventLog,
        injected: bool,
    ) -> bool {
        let min_duration = match self.fault {
            Fault::Freeze | Fault::Isolate | Fault::Sentinels => self.duration,
            Fault::Stop | Fault::Kill | Fault::LeaderAndMaster => Duration::ZERO,
        };
        let Some((shard, master)) = fault_plan.shard.as_ref().filter(|_| injected) else {
            std::thread::sleep(min_duration.saturating_sub(event_log.fault_at.elapsed()));
            return true;
        };
        let deadline = event_log.fault_at + self.round_timeout.max(min_duration);
        let mut has_successor = false;
        let mut first_ack = None;
        while Instant::now() < deadline {
            if !has_successor {
                has_successor = self.record_successor(shard, event_log);
            }
            if first_ack.is_none() {
                first_ack = first_ack_from_successor(load, shard, master, event_log.fault_at);
                if let Some((at, node)) = &first_ack {
                    event_log.record_at(*at, format!("{node} acknowledges the first write"));
                }
            }
            if has_successor && first_ack.is_some() && event_log.fault_at.elapsed() >= min_duration
            {
                event_log.events.sort_by_key(|event| event.at_ms);
                return true;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let seconds = self.round_timeout.as_secs();
        event_log.problems.push(format!("no other node accepted writes within {seconds} s"));
        false
    }

    /// Records the shard's new master. Returns `false` if the sentinels have not reported it yet.
    fn record_successor(&self, shard: &ShardReport, event_log: &mut EventLog) -> bool {
        let Ok(report) = self.source.report(STATUS_TIMEOUT) else { return false };
        let current = report.shards.iter().find(|known| known.name == shard.name);
        let Some(current) = current.filter(|current| current.epoch > shard.epoch) else {
            return false;
        };
        let master = current.members.first().map_or("?", |node| node.address.as_str());
        event_log.record(format!("the sentinels name {master}, epoch {}", current.epoch));
        true
    }

    /// Heals the fault.
    fn heal(&self, fault_plan: &mut FaultPlan, event_log: &mut EventLog) -> anyhow::Result<()> {
        let action = match self.fault {
            Fault::Stop | Fault::Kill | Fault::LeaderAndMaster | Fault::Sentinels => Action::Start,
            Fault::Freeze => Action::Thaw,
            Fault::Isolate => Action::Heal,
        };
        for target in &mut fault_plan.targets {
            target.act(action, &self.undo)?;
            event_log.record(format!("{} {}", action.name(), target.address));
        }
        Ok(())
    }

    /// Returns the sentinels' loss records, waiting for a surviving old master to report its final
    /// offset.
    fn losses(&self, fault_plan: &FaultPlan) -> Vec<Loss> {
        let Some((before, _)) = &fault_plan.shard else { return Vec::new() };
        let master_survives = matches!(self.fault, Fault::Freeze | Fault::Isolate);
        let mut losses: Vec<Loss> = Vec::new();
        wait_until(Instant::now() + LOSS_REPORT_TIMEOUT, || {
            let Ok(report) = self.source.report(STATUS_TIMEOUT) else { return false };
            let Some(current) = report.shards.iter().find(|shard| shard.name == before.name) else {
                return true;
            };
            let new = current.takeovers.iter().filter(|takeover| takeover.epoch > before.epoch);
            losses = new.map(Loss::from).collect();
            !master_survives || losses.iter().all(|loss| loss.exact)
        });
        losses
    }

    /// Adds any violated guarantees to the report.
    fn check_guarantees(&self, outcome: &mut RoundReport, after: Option<&Report>, before: &Report) {
        let lost = outcome.lost_acknowledged;
        let lost_elsewhere: u64 = outcome
            .shards
            .iter()
            .filter(|shard| !shard.affected)
            .map(|shard| shard.lost_acknowledged)
            .sum();
        let problems = &mut outcome.problems;
        if lost_elsewhere > 0 {
            problems.push(format!("{lost_elsewhere} acknowledged writes of other shards are lost"));
        }
        if lost > 0 && self.fault == Fault::Stop {
            problems.push(format!("{lost} acknowledged writes are lost in a graceful stop"));
        }
        if self.load_config.setup.in_sync {
            if lost > 0 {
                problems.push(format!("{lost} writes are lost that all in-sync replicas had"));
            }
            if outcome.contradictions > 0 {
                let text = "writes and reads contradict each other";
                problems.push(format!("{} {text}", outcome.contradictions));
            }
        }
        if let Some(status) = outcome.exit_status.filter(|status| *status != 0) {
            problems.push(format!("the process exited with status {status}"));
        }
        if outcome.executed_by_the_thawed > 0 {
            problems.push("the node that was frozen executed writes after it resumed".to_owned());
        }
        let losses = &outcome.loss_reports;
        if outcome.shard.is_some() && outcome.recovered && losses.is_empty() {
            problems.push("the sentinels recorded no change of master".to_owned());
        }
        if lost > lost_elsewhere
            && !losses.is_empty()
            && losses.iter().all(|l| l.exact && l.lost_bytes == 0)
        {
            problems.push("lost writes are missing from the loss report".to_owned());
        }
        if self.fault == Fault::Sentinels {
            let errors: u64 = outcome.shards.iter().flat_map(|shard| shard.errors.values()).sum();
            if errors > 0 {
                problems
                    .push(format!("clients noticed that the sentinels were gone: {errors} errors"));
            }
            let epochs =
                |report: &Report| report.shards.iter().map(|s| s.epoch).collect::<Vec<_>>();
            if after.is_some_and(|after| epochs(after) != epochs(before)) {
                problems.push("a master was replaced although none had failed".to_owned());
            }
        }
    }
}

/// Converts an instant to Unix milliseconds.
fn unix_ms(at: Instant) -> u64 {
    let then = SystemTime::now().checked_sub(at.elapsed()).unwrap_or(UNIX_EPOCH);
    millis(then.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Returns the first acknowledgement from a node other than the old master.
fn first_ack_from_successor(
    load: &Load,
    shard: &ShardReport,
    master: &str,
    fault: Instant,
) -> Option<(Instant, String)> {
    let mut writers = load.writers.iter().filter(|writer| writer.target.shard == shard.name);
    writers.find_map(|writer| {
        writer.with_log(|observed| {
            let acknowledged = observed.acks.iter().rev();
            let later = acknowledged.take_while(|(_, at, _)| *at > fault);
            let other = later.filter(|(_, _, node)| observed.nodes[*node] != master).last();
            other.map(|(_, at, node)| (*at, observed.nodes[*node].clone()))
        })
    })
}

/// Writes sent to a frozen master. It must not execute them when it resumes, since it has been
/// replaced by then.
struct FencingProbes {
    clients: Vec<Client>,
    key: String,
}

impl FencingProbes {
    fn prepare(
        drill: &Drill,
        fault_plan: &FaultPlan,
        run_id: &str,
    ) -> anyhow::Result<FencingProbes> {
        let shard_target = drill
            .shard_targets
            .iter()
            .find(|shard_target| Some(shard_target.shard.as_str()) == fault_plan.shard_name());
        let (Some(shard_target), Fault::Freeze) = (shard_target, drill.fault) else {
            return Ok(FencingProbes { clients: Vec::new(), key: String::new() });
        };
        let (_, master) = fault_plan.shard.as_ref().context("a shard loses its master")?;
        let timeout = drill.duration + drill.round_timeout;
        let access = &drill.load_config.setup.access;
        let clients = (0..FENCING_PROBES).map(|_| access.connect_with_timeout(master, timeout));
        Ok(FencingProbes {
            clients: clients.collect::<Result<_, _>>()?,
            key: format!("drill:{{{}}}:{run_id}:ghost", shard_target.tag),
        })
    }

    /// Sends the writes if another node has taken over. An earlier one could arrive while the node is
    /// still running, since a signal does not stop its threads at once. The node could then execute
    /// it under its lease, and send the reply after it resumes.
    fn send(&mut self, is_replaced: bool) {
        let mut request = Vec::new();
        encode_command(&mut request, ["SET", &self.key, "executed", "EX", "60"].map(str::as_bytes));
        self.clients.retain_mut(|client| is_replaced && client.send(&request).is_ok());
    }

    /// Waits for the replies. Returns how many writes were sent, and how many were acknowledged.
    fn count(self) -> (u64, u64) {
        let sent = self.clients.len();
        let executed = self.clients.into_iter().filter_map(|mut client| client.receive().ok());
        (sent as u64, executed.count() as u64)
    }
}
