//! Runs other programs in the repository's root.

use std::env;
use std::process::{Command, ExitStatus};

use crate::walk::root;

/// The Cargo that started this program.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
    command.args(arguments);
    command
}

/// The Python of the virtual environment, which has the test dependencies.
pub(crate) fn python() -> Result<Command, String> {
    let python = root().join(".venv/bin/python");
    if !python.exists() {
        return Err("there is no .venv; `make test` creates it".to_owned());
    }
    Ok(Command::new(python))
}

/// Runs a module with [`python`].
pub(crate) fn python_module(name: &str) -> Result<Command, String> {
    let mut command = python()?;
    command.args(["-m", name]);
    Ok(command)
}

/// Runs the command, and fails unless it succeeds.
pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    let status = status(command)?;
    if status.success() { Ok(()) } else { Err(failure(command, status)) }
}

/// Runs the command, and fails only if it cannot be started.
pub(crate) fn status(command: &mut Command) -> Result<ExitStatus, String> {
    let status = command.current_dir(root()).status();
    status.map_err(|error| format!("{}: {error}", command_line(command)))
}

/// Runs the command, and returns its standard output if it succeeds.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let output = command.current_dir(root()).output();
    let output = output.map_err(|error| format!("{}: {error}", command_line(command)))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{}\n{stderr}", failure(command, output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs the commands one after the other at the lowest priority. Their output appears only on failure.
pub(crate) fn run_in_background(commands: &[Command]) -> Result<(), String> {
    commands.iter().try_for_each(|command| {
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
        nice.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        output(&mut nice).map(drop)
    })
}

/// The message for a command that has failed.
pub(crate) fn failure(command: &Command, status: ExitStatus) -> String {
    format!("failed ({status}): {}", command_line(command))
}

fn command_line(command: &Command) -> String {
    format!("{command:?}").replace('"', "")
}
