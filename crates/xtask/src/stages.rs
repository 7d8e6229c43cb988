//! Announces and times the stages of a run.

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
        let result = run();
        self.finished.push(Stage {
            name: name.to_owned(),
            elapsed: started.elapsed(),
            has_passed: result.is_ok(),
        });
        result
    }

    fn table(&self) -> String {
        let mut table = "== stages\n".to_owned();
        for stage in &self.finished {
            let outcome = if stage.has_passed { "ok" } else { "FAILED" };
            table += &format!("{:>6} s  {}: {outcome}\n", stage.elapsed.as_secs(), stage.name);
        }
        let total: Duration = self.finished.iter().map(|stage| stage.elapsed).sum();
        table + &format!("{:>6} s  in total\n", total.as_secs())
    }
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
        let expected =
            "== stages\n    61 s  first: ok\n     2 s  second: FAILED\n    63 s  in total\n";
        assert_eq!(stages.table(), expected);
    }
}
