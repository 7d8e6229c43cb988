//! The cutover from a source without `PSYNC`, whose writers only the operator can stop.
//!
//! **Invariant:** the copy counts as complete only if the source refused writes before and after a
//! comparison of all keys that found no difference. The reported changes play no part in that proof.
//! Whatever can fail without the fence is tried before it, and a failure behind it lowers it again.

use std::os::unix::process::CommandExt;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use slotward_admin_client::access::Access;
use slotward_admin_client::stop;
use slotward_commands::Flags;
use slotward_resp::info::{fields, subfield};

use super::changes::REGISTRY;
use super::copier::ROUND_KEYS;
use super::cutover::{Committed, CutoverOptions, FENCED_STALL_TIMEOUT, shell};
use super::follow::Migration;
use super::operator_fence::{Users, check_command, check_shared_login, run_unfence};
use super::side::{Side, is_refusal, is_transient};
use super::write_probe::WriteProbe;

/// The first comparison repairs what was not reported, and one more may meet a broken connection.
const COMPARISONS_MAX: u32 = 3;
/// How long the source is watched for other writers before each comparison.
const QUIET_TIME: Duration = Duration::from_secs(1);
const REPLICAS_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
pub(super) struct FenceOptions {
    /// Without PSYNC: a shell command that makes the source refuse the applications' writes
    #[arg(long, value_name = "COMMAND", requires = "cutover")]
    fence: Option<String>,
    /// A shell command that undoes --fence if the cutover fails; by default, the source's users are restored
    #[arg(long, value_name = "COMMAND", requires = "fence")]
    unfence: Option<String>,
    /// A URL or profile with the applications' login, which verifies the fence; by default that of --from
    #[arg(long, value_name = "SOURCE", requires = "fence")]
    writer: Option<String>,
    /// How long the fence may take to have effect, after its command has ended
    #[arg(long, value_name = "SECONDS", default_value_t = 30, requires = "fence")]
    fence_timeout_s: u64,
    /// Accept a fence that only stops or cuts off the applications. The copy is then not proven complete
    #[arg(long, requires = "fence", conflicts_with = "writer")]
    pub(super) unverified_fence: bool,
}

impl FenceOptions {
    /// Fails unless the options suit the method.
    pub(super) fn check(&self, scans: bool) -> anyhow::Result<()> {
        match (scans, &self.fence) {
            (true, None) => bail!(
                "without PSYNC, the cutover needs --fence COMMAND to stop the source's writers (docs/operate/managed.md)"
            ),
            (false, Some(_)) => bail!(
                "this migration uses PSYNC, and fences the source itself: omit --fence, or start it with --method scan"
            ),
            _ => Ok(()),
        }
    }
}

/// What lowers an operator's fence again.
struct Undo {
    /// The source's masters and reachable replicas.
    nodes: Vec<String>,
    /// Their users before the fence. Once it has run, only those that it has changed.
    users: Users,
}

impl Migration<'_> {
    /// The pause for one comparison, judging by the last.
    fn expected_pause(&self) -> Duration {
        QUIET_TIME + self.comparison_times[0]
    }

    /// The upper end allows for every attempt, each as slow as the slowest recent comparison.
    pub(super) fn describe_expected_pause(&self) -> String {
        let slowest = self.comparison_times.into_iter().max().unwrap_or_default();
        format!(
            "Expected pause at the cutover: {:.0} to {:.0} s, plus the time of your fence.",
            self.expected_pause().as_secs_f64().floor(),
            (COMPARISONS_MAX * (QUIET_TIME + slowest)).as_secs_f64().ceil()
        )
    }

    pub(super) fn cut_over_behind_fence(
        &mut self,
        options: &CutoverOptions,
    ) -> anyhow::Result<Committed> {
        let limit = options.max_pause_ms.map(Duration::from_millis);
        let options = &options.fence;
        let (mut probe, mut undo) = self
            .prepare_fence(options, limit)
            .context("there was no cutover, and --fence has not run")?;
        let paused_at = Instant::now();
        self.deadline = limit.map(|limit| paused_at + limit);
        let raised = self.run_fence(options.fence.as_deref().unwrap_or_default(), probe.as_mut());
        // Read the users now, so that the rollback does not revert unrelated ACL changes made later.
        // If the read fails, all users count as changed.
        let fenced_users = self.copier.source.users_at(&undo.nodes).unwrap_or_default();
        undo.users = undo.users.missing_in(&fenced_users);
        let outcome = raised.and_then(|()| self.finish_fenced(options, probe.as_mut()));
        self.deadline = None;
        self.copier.compares_changes = false;
        match outcome {
            Ok(()) => Ok(Committed { nodes: Vec::new(), paused_at, uncompared: 0 }),
            Err(error) => {
                let state = self.lower_fence(options, &undo, probe.as_ref());
                Err(error.context(format!("there was no cutover, and {state}")))
            }
        }
    }

    /// Returns the state of the fence, in words.
    fn lower_fence(
        &mut self,
        options: &FenceOptions,
        undo: &Undo,
        probe: Option<&WriteProbe>,
    ) -> String {
        let timeout = Duration::from_secs(options.fence_timeout_s);
        let lowered = match &options.unfence {
            Some(command) => run_unfence(command).map(|output| {
                output.lines().for_each(|line| self.report(line));
                "--unfence has run"
            }),
            None => self.restore_users(undo, timeout).context("your fence has not been undone"),
        };
        let done = match lowered {
            Ok(done) => done,
            Err(error) => return format!("{error:#}"),
        };
        // A command may succeed without any effect, as redis-cli does after an error reply.
        let started_at = Instant::now();
        while let Some(address) = probe.and_then(|it| it.find_refusing(&self.copier.source.masters))
        {
            if started_at.elapsed() >= timeout || stop::is_requested() {
                return format!("{done}, but {address} still refuses the applications' writes");
            }
            std::thread::sleep(PROBE_INTERVAL);
        }
        self.is_fencing = false;
        done.to_owned()
    }

    /// The cutover may have failed because a node is down for a moment, so this tries again.
    fn restore_users(&mut self, undo: &Undo, timeout: Duration) -> anyhow::Result<&'static str> {
        let started_at = Instant::now();
        loop {
            match self.copier.source.restore_users(&undo.users) {
                Err(error) if is_transient(&error) && started_at.elapsed() < timeout => {
                    std::thread::sleep(PROBE_INTERVAL);
                }
                restored => {
                    ensure!(restored?, "there is no --unfence");
                    return Ok("the users that --fence had changed were restored");
                }
            }
        }
    }

    /// The applications' login.
    fn writer(&self, options: &FenceOptions) -> anyhow::Result<Access> {
        match &options.writer {
            Some(name) => self.options.access(name).context("--writer"),
            None => Ok(self.copier.source.access.clone()),
        }
    }

    /// The checks that need no data. A command with `--cutover` takes them before its first copy too.
    pub(super) fn check_fence(&self, options: &FenceOptions) -> anyhow::Result<()> {
        let Some(fence) = &options.fence else { return Ok(()) };
        check_command("--fence", fence)?;
        options.unfence.iter().try_for_each(|command| check_command("--unfence", command))?;
        let user = |access: &Access| access.credentials().0.unwrap_or("default").to_owned();
        if !options.unverified_fence
            && user(&self.writer(options)?) == user(&self.copier.source.access)
        {
            check_shared_login(fence, options.unfence.is_some())?;
        }
        Ok(())
    }

    /// Does everything that needs no fence.
    fn prepare_fence(
        &mut self,
        options: &FenceOptions,
        limit: Option<Duration>,
    ) -> anyhow::Result<(Option<WriteProbe>, Undo)> {
        self.check_fence(options)?;
        self.wait_until_in_sync()?;
        self.sync_catalog(true)?;
        self.persist()?;
        let [_, target_members] = self.wait_until_in_sync()?;
        self.wait_for_replicas(Instant::now() + REPLICAS_TIMEOUT)?;
        self.copier.target.ensure_one_master(target_members)?;
        self.report(&self.describe_expected_pause());
        ensure!(
            limit.is_none_or(|limit| self.expected_pause() < limit),
            "the expected pause exceeds --max-pause-ms"
        );
        let nodes = match options.unfence {
            Some(_) => Vec::new(),
            None => self.copier.source.nodes(),
        };
        let undo = Undo { users: self.copier.source.users_at(&nodes)?, nodes };
        let probe = if options.unverified_fence {
            None
        } else {
            Some(WriteProbe::open(
                self.writer(options)?,
                self.is_fencing && options.writer.is_some(),
                &self.copier.source.masters,
            )?)
        };
        self.check_wanted()?;
        self.is_fencing = true;
        self.save_checkpoint()?;
        Ok((probe, undo))
    }

    /// Runs the operator's command, and ends it at the deadline.
    fn run_fence(&self, command: &str, mut probe: Option<&mut WriteProbe>) -> anyhow::Result<()> {
        let mut command = shell(command);
        if self.deadline.is_some() {
            // Its children must end too, or they could raise the fence after `--unfence`.
            command.process_group(0);
        }
        let mut child = command.spawn()?;
        loop {
            if let Some(status) = child.try_wait()? {
                ensure!(status.success(), "--fence has failed ({status})");
                return Ok(());
            }
            if let Some(Err(error)) = self.deadline.map(|_| self.check_wanted()) {
                kill_process_group(Pid::from_child(&child), Signal::KILL)?;
                child.wait()?;
                return Err(error.context("--fence was killed"));
            }
            probe.iter_mut().for_each(|probe| probe.keep_alive());
            std::thread::sleep(PROBE_INTERVAL);
        }
    }

    fn finish_fenced(
        &mut self,
        options: &FenceOptions,
        mut probe: Option<&mut WriteProbe>,
    ) -> anyhow::Result<()> {
        if let Some(probe) = &mut probe {
            self.wait_for_fence(probe, Duration::from_secs(options.fence_timeout_s))?;
            self.report("The source refuses writes. Comparing all keys.");
        }
        for attempt in 1.. {
            let started_at = Instant::now();
            let objection = match self.compare_fenced() {
                Ok(None) => break,
                Ok(Some(objection)) => objection,
                Err(error)
                    if is_transient(&error)
                        && attempt < COMPARISONS_MAX
                        && started_at.elapsed() < FENCED_STALL_TIMEOUT =>
                {
                    format!("{error:#}")
                }
                Err(error) => return Err(error),
            };
            ensure!(
                attempt < COMPARISONS_MAX,
                "the source has not stopped changing behind the fence: {objection}"
            );
            self.report(&format!("Comparing again: {objection}."));
        }
        if let Some(probe) = &mut probe {
            probe.ensure_refused(&self.copier.source.masters).context("the fence has not held")?;
        }
        self.mark_complete()
    }

    /// A managed service applies a change of permissions some time after it has accepted it.
    fn wait_for_fence(&mut self, probe: &mut WriteProbe, timeout: Duration) -> anyhow::Result<()> {
        let started_at = Instant::now();
        while let Err(error) = probe.ensure_refused(&self.copier.source.masters) {
            ensure!(started_at.elapsed() < timeout, "the fence cannot be verified: {error:#}");
            self.follow_for(PROBE_INTERVAL)
                .with_context(|| format!("the fence is not verified yet ({error:#})"))?;
        }
        Ok(())
    }

    fn follow_for(&mut self, duration: Duration) -> anyhow::Result<()> {
        let started_at = Instant::now();
        while started_at.elapsed() < duration {
            self.check_wanted()?;
            self.step()?;
        }
        Ok(())
    }

    /// Handles the keys that are queued now. Expiry keeps adding others.
    fn drain_queue(&mut self) -> anyhow::Result<()> {
        (0..=self.copier.backlog() / ROUND_KEYS).try_for_each(|_| self.copier.round(true))
    }

    /// Compares all keys, and repairs those that differ. Returns what speaks against a cutover.
    fn compare_fenced(&mut self) -> anyhow::Result<Option<String>> {
        let writes_before = self.copier.source.write_count()?;
        // Reports of the last writes may still be on their way.
        stop::sleep(PROBE_INTERVAL);
        self.drain_queue()?;
        self.copier.compares_changes = true;
        self.copier.last_difference = None;
        self.follow_for(QUIET_TIME - PROBE_INTERVAL)?;
        self.copier.source.forget_probed_topology();
        self.comparison = None;
        let [_, target_members] = self.wait_until_in_sync()?;
        self.drain_queue()?;
        self.sync_catalog(false)?;
        self.wait_for_replicas(Instant::now() + REPLICAS_TIMEOUT)?;
        self.copier.target.ensure_one_master(target_members)?;
        self.copier.source.forget_probed_topology();
        self.poll()?;
        if !self.is_in_sync() {
            return Ok(Some("a topology has changed, or a connection broke".to_owned()));
        }
        if let Some(key) = self.copier.last_difference.take() {
            return Ok(Some(format!("{key} differed")));
        }
        let has_writes = self.copier.source.write_count()? != writes_before;
        Ok(has_writes
            .then(|| "INFO commandstats shows new writes, perhaps by another user".to_owned()))
    }
}

impl Side {
    /// The number of write commands that the masters have executed, as far as they report it. This
    /// reveals a writer that the fence has missed, even at a key that was already compared.
    fn write_count(&mut self) -> anyhow::Result<u64> {
        let mut count = 0u64;
        for address in self.addresses() {
            let info = match self
                .with_client(&address, |client| Ok(client.text(&["INFO", "commandstats"])?))
            {
                Err(error) if is_refusal(&error) => continue,
                info => info?,
            };
            let calls = fields(&info).filter_map(|(name, line)| {
                let flags =
                    REGISTRY.flags(REGISTRY.by_name(name.strip_prefix("cmdstat_")?.as_bytes())?);
                // A blocking command is also counted when it times out.
                let is_write = flags.contains(Flags::WRITE) && !flags.contains(Flags::BLOCKING);
                subfield(line, "calls").filter(|_| is_write)?.parse::<u64>().ok()
            });
            count = calls.fold(count, u64::wrapping_add);
        }
        Ok(count)
    }
}
