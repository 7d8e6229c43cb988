//! Announces and times the stages of a run.

use std::fs;
use std::io::Write;
use std::time::{Duration, Instant};

/// The stages that have run so far.
#[derive(Default)]
pub(crate) struct Stages {
    finished: Vec<Stage>,
}

struct Stage {
    name: String,
    elapsed: Duration,
    cpu_time: Duration,
    has_passed: bool,
}

impl Stages {
    /// Calls `run`, then prints the times of its stages, also if one has failed.
    pub(crate) fn record(
        run: impl FnOnce(&mut Stages) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut stages = Stages::default();
        let result = run(&mut stages);
        let _ = write!(std::io::stderr(), "{}", stages.table());
        result
    }

    /// Runs one stage.
    pub(crate) fn run(
        &mut self,
        name: &str,
        run: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let _ = writeln!(std::io::stderr(), "== {name}");
        let started = Instant::now();
        let cpu_time_before = cpu_time_of_children();
        let result = run();
        self.finished.push(Stage {
            name: name.to_owned(),
            elapsed: started.elapsed(),
            cpu_time: cpu_time_of_children().saturating_sub(cpu_time_before),
            has_passed: result.is_ok(),
        });
        result
    }

    fn table(&self) -> String {
        let mut table = "== stages\n elapsed       CPU\n".to_owned();
        for stage in &self.finished {
            let outcome = if stage.has_passed { "ok" } else { "FAILED" };
            table += &row(stage.elapsed, stage.cpu_time, &format!("{}: {outcome}", stage.name));
        }
        let elapsed = self.finished.iter().map(|stage| stage.elapsed).sum();
        let cpu_time = self.finished.iter().map(|stage| stage.cpu_time).sum();
        table + &row(elapsed, cpu_time, "in total")
    }
}

fn row(elapsed: Duration, cpu_time: Duration, text: &str) -> String {
    format!("{:>6} s  {:>6} s  {text}\n", elapsed.as_secs(), cpu_time.as_secs())
}

/// The CPU time of the programs that have ended, with all that they have waited for.
fn cpu_time_of_children() -> Duration {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // `cutime` and `cstime` are the 14th and 15th fields after the name, in ticks of 10 ms.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: u64 = fields.skip(13).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_includes_the_failed_stage() {
        let mut stages = Stages::default();
        assert_eq!(stages.run("first", || Ok(())), Ok(()));
        assert_eq!(stages.run("second", || Err("why".to_owned())), Err("why".to_owned()));
        stages.finished[0].elapsed = Duration::from_secs(61);
        stages.finished[1].elapsed = Duration::from_secs(2);
        stages.finished[0].cpu_time = Duration::from_secs(120);
        stages.finished[1].cpu_time = Duration::from_secs(1);
        let expected = [
            "== stages",
            " elapsed       CPU",
            "    61 s     120 s  first: ok",
            "     2 s       1 s  second: FAILED",
            "    63 s     121 s  in total",
        ];
        assert_eq!(stages.table().lines().collect::<Vec<_>>(), expected);
    }
}
