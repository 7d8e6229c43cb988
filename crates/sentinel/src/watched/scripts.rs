//! Runs notification and client reconfiguration scripts.

use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const RUNNING_MAX: usize = 16;
const JOBS_MAX: usize = 256;
const RUN_TIME_MAX: Duration = Duration::from_secs(60);
/// Initial retry delay. Doubles each time.
const RETRY_DELAY: Duration = Duration::from_secs(30);
const RETRIES_MAX: u32 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
}

/// The script queue. Shared by clones.
#[derive(Clone, Default)]
pub(super) struct Scripts(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    jobs: Vec<(Job, Option<Child>)>,
    /// Whether the runner thread is active.
    has_runner: bool,
}

impl Scripts {
    /// Queues a script. An empty name is ignored.
    pub(super) fn run(&self, program: &str, arguments: Vec<String>) {
        if program.is_empty() {
            return;
        }
        let mut argv = vec![program.to_owned()];
        argv.extend(arguments);
        let mut queue = self.0.lock().expect("the lock is not poisoned");
        if queue.jobs.len() >= JOBS_MAX {
            tracing::warn!("{program} was skipped: the script queue is full");
            return;
        }
        queue.jobs.push((Job { argv, pid: None, start_at: Instant::now(), retries: 0 }, None));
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

    pub(super) fn jobs(&self) -> Vec<Job> {
        let queue = self.0.lock().expect("the lock is not poisoned");
        queue.jobs.iter().map(|(job, _)| job.clone()).collect()
    }

    /// Spawns and reaps processes until the queue is empty.
    fn run_queue(self) {
        loop {
            {
                let mut queue = self.0.lock().expect("the lock is not poisoned");
                queue.jobs.retain_mut(|(job, child)| child.is_none() || !is_done(job, child));
                let mut running = queue.jobs.iter().filter(|(_, child)| child.is_some()).count();
                for (job, child) in &mut queue.jobs {
                    if child.is_none() && running < RUNNING_MAX && job.start_at <= Instant::now() {
                        start(job, child);
                        running += 1;
                    }
                }
                if queue.jobs.is_empty() {
                    queue.has_runner = false;
                    return;
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn start(job: &mut Job, child: &mut Option<Child>) {
    let mut command = Command::new(&job.argv[0]);
    command.args(&job.argv[1..]).stdin(Stdio::null()).stdout(Stdio::null());
    job.start_at = Instant::now();
    match command.spawn() {
        Ok(process) => (job.pid, *child) = (Some(process.id()), Some(process)),
        Err(error) => {
            tracing::warn!("cannot run {}: {error}", job.argv[0]);
            retry(job);
        }
    }
}

/// Polls a started job. Returns whether it has finished and needs no retry.
fn is_done(job: &mut Job, child: &mut Option<Child>) -> bool {
    let Some(process) = child else { return true };
    let status = match process.try_wait() {
        Ok(None) if job.start_at.elapsed() < RUN_TIME_MAX => return false,
        Ok(None) => {
            tracing::warn!("{} timed out; killing it", job.argv[0]);
            // The process may have just exited.
            let _ = process.kill();
            let _ = process.wait();
            None
        }
        Ok(Some(status)) => status.code(),
        Err(_) => None,
    };
    *child = None;
    // Retry on exit code 1 or a signal. Higher exit codes are permanent failures.
    match status {
        Some(0) => true,
        None | Some(1) if job.retries < RETRIES_MAX => {
            retry(job);
            false
        }
        code => {
            tracing::warn!("{} failed ({code:?})", job.argv[0]);
            true
        }
    }
}

fn retry(job: &mut Job) {
    job.pid = None;
    job.start_at = Instant::now() + RETRY_DELAY * 2_u32.pow(job.retries);
    job.retries += 1;
}
