//! Runs notification and client reconfiguration scripts.

use std::collections::BTreeMap;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use slotward_types::Millis;

const RUNNING_MAX: usize = 16;
const JOBS_MAX: usize = 256;
const RETRIES_MAX: u32 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The timeouts of scripts. `SENTINEL DEBUG` changes them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScriptTimers {
    pub(crate) run_time_max: Millis,
    /// The initial retry delay. Doubles each time.
    pub(crate) retry_delay: Millis,
}

impl Default for ScriptTimers {
    fn default() -> Self {
        ScriptTimers { run_time_max: Millis(60_000), retry_delay: Millis(30_000) }
    }
}

/// A running or queued script invocation.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    /// The program and its arguments.
    pub(crate) argv: Vec<String>,
    /// The process id, while running.
    pub(crate) pid: Option<u32>,
    /// The start time, actual or scheduled.
    pub(crate) start_at: Instant,
    /// Number of retries so far.
    pub(crate) retries: u32,
    /// Jobs of the same series do not overlap.
    series: Option<String>,
}

/// The script queue. Shared by clones.
#[derive(Clone, Default)]
pub(crate) struct Scripts(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    /// By sequence number.
    jobs: BTreeMap<u64, Job>,
    last_id: u64,
    timers: ScriptTimers,
    /// Whether the runner thread is active.
    has_runner: bool,
}

impl Scripts {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Queues a script. An empty name is ignored. The scripts of a `series` run one after the other,
    /// so that the last of several quick failovers has the last word.
    pub(super) fn run(&self, program: &str, arguments: Vec<String>, series: Option<&str>) {
        if program.is_empty() {
            return;
        }
        let mut argv = vec![program.to_owned()];
        argv.extend(arguments);
        let mut queue = self.queue();
        if queue.jobs.len() >= JOBS_MAX {
            tracing::warn!("{program} was skipped: the script queue is full");
            return;
        }
        queue.last_id += 1;
        let id = queue.last_id;
        let series = series.map(str::to_owned);
        queue
            .jobs
            .insert(id, Job { argv, pid: None, start_at: Instant::now(), retries: 0, series });
        if !queue.has_runner {
            let scripts = self.clone();
            let thread = std::thread::Builder::new().name("sentinel-script".into());
            queue.has_runner = match thread.spawn(move || scripts.run_queue()) {
                Ok(_) => true,
                Err(error) => {
                    tracing::warn!("cannot start a thread for {program}: {error}");
                    false
                }
            };
        }
    }

    /// Returns the running and queued scripts.
    pub(crate) fn jobs(&self) -> Vec<Job> {
        self.queue().jobs.values().cloned().collect()
    }

    pub(crate) fn set_timers(&self, timers: ScriptTimers) {
        self.queue().timers = timers;
    }

    /// Spawns and reaps processes until the queue is empty. Both may wait for a disk, so they hold
    /// no lock: the thread that acknowledges heartbeats queues scripts too.
    fn run_queue(self) {
        let mut children: BTreeMap<u64, Child> = BTreeMap::new();
        loop {
            children.retain(|id, child| self.is_running(*id, child));
            while children.len() < RUNNING_MAX
                && let Some((id, argv)) = self.next_due()
            {
                children.extend(self.start(id, &argv).map(|child| (id, child)));
            }
            {
                let mut queue = self.queue();
                if queue.jobs.is_empty() {
                    queue.has_runner = false;
                    return;
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn next_due(&self) -> Option<(u64, Vec<String>)> {
        let queue = self.queue();
        let is_busy = |series: &String| {
            queue.jobs.values().any(|job| job.pid.is_some() && job.series.as_ref() == Some(series))
        };
        let now = Instant::now();
        let (id, job) = queue.jobs.iter().find(|(_, job)| {
            job.pid.is_none() && job.start_at <= now && !job.series.as_ref().is_some_and(is_busy)
        })?;
        Some((*id, job.argv.clone()))
    }

    fn start(&self, id: u64, argv: &[String]) -> Option<Child> {
        let mut command = Command::new(&argv[0]);
        command.args(&argv[1..]).stdin(Stdio::null()).stdout(Stdio::null());
        match command.spawn() {
            Ok(child) => {
                let mut queue = self.queue();
                let job = queue.jobs.get_mut(&id).expect("only this thread removes jobs");
                job.pid = Some(child.id());
                job.start_at = Instant::now();
                Some(child)
            }
            Err(error) => {
                tracing::warn!("cannot run {}: {error}", argv[0]);
                self.finish(id, None);
                None
            }
        }
    }

    /// Polls a started job, and finishes it if it has ended.
    fn is_running(&self, id: u64, child: &mut Child) -> bool {
        let job = self.queue().jobs[&id].clone();
        let run_time_max = Duration::from_millis(self.queue().timers.run_time_max.0);
        let code = match child.try_wait() {
            Ok(None) if job.start_at.elapsed() < run_time_max => return true,
            Ok(None) => {
                tracing::warn!("{} timed out; killing it", job.argv[0]);
                // The process may have just exited.
                let _ = child.kill();
                let _ = child.wait();
                None
            }
            Ok(Some(status)) => status.code(),
            Err(_) => None,
        };
        self.finish(id, code);
        false
    }

    /// Removes a job, or schedules a retry after exit code 1 or a signal.
    fn finish(&self, id: u64, code: Option<i32>) {
        let mut queue = self.queue();
        let mut job = queue.jobs.remove(&id).expect("only this thread removes jobs");
        let delay = queue.timers.retry_delay.0.saturating_mul(1 << job.retries);
        let retry_at = Instant::now().checked_add(Duration::from_millis(delay));
        match (code, retry_at) {
            (Some(0), _) => {}
            (None | Some(1), Some(retry_at)) if job.retries < RETRIES_MAX => {
                job.pid = None;
                job.start_at = retry_at;
                job.retries += 1;
                queue.jobs.insert(id, job);
            }
            _ => tracing::warn!("{} failed ({code:?})", job.argv[0]),
        }
    }
}
