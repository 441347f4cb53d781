//! `exec`: boots, runs shell commands and prints their output.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::doctor;
use crate::outcome::Outcome;
use crate::qemu::QemuConfig;
use crate::qemu::forward;
use crate::qemu_options::MachineOptions;
use crate::run;
use crate::session::{Session, SessionError};

/// Time limit for QEMU to start. `--timeout` applies only to the kernel.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Boot, run shell commands and print their output
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Shell commands, one argument each
    #[arg(required = true, value_name = "CMD")]
    commands: Vec<String>,

    #[command(flatten)]
    config: MachineOptions,

    /// Time limit in seconds for the boot and all commands; building does not count
    #[arg(long, value_name = "S", default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..))]
    timeout: u64,

    /// Print one JSON document per command
    #[arg(long)]
    json: bool,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    doctor::ensure_installed(&options.config.purposes()?)?;
    let shell = if options.json {
        "shell=framed-json"
    } else {
        "shell=framed"
    };
    let config = options.config.machine_with_devices()?.setting(shell);
    let within = Duration::from_secs(options.timeout);
    let outcome = match Session::start(&config, START_TIMEOUT) {
        Ok(mut session) => {
            open_ports(&mut session, &config, options.config.verbose)?;
            run_all(&mut session, &options.commands, within)
                .unwrap_or_else(|failure| explain(&failure, Some(session.serial_log_path())))
        }
        Err(failure) => explain(&failure, None),
    };
    Ok(outcome.into())
}

/// Opens the port forwards, and lists them only in verbose mode.
fn open_ports(session: &mut Session, config: &QemuConfig, is_verbose: bool) -> anyhow::Result<()> {
    let Some(machine) = session.machine() else {
        return Ok(());
    };
    let forwards = forward::open(machine, config)?;
    if is_verbose {
        run::print_machine_details(machine, config);
        forwards
            .iter()
            .for_each(|forward| eprintln!("port: {forward}"));
    }
    Ok(())
}

fn run_all(
    session: &mut Session,
    commands: &[String],
    within: Duration,
) -> Result<Outcome, SessionError> {
    let started = Instant::now();
    let left = || within.saturating_sub(started.elapsed());
    session.wait_until_ready(left())?;
    let mut outcome = Outcome::Success;
    for command in commands {
        let answer = session.run_within(command, left())?;
        // Ignore a closed stdout; the command's status still counts.
        let mut stdout = std::io::stdout().lock();
        let _ = stdout
            .write_all(answer.output.as_bytes())
            .and_then(|()| stdout.flush());
        if !answer.ok {
            outcome = Outcome::Failure;
        }
    }
    wait_until_done(session, commands, left()).map(|()| outcome)
}

/// Waits until the last command has fully finished, since the kernel may crash after replying.
fn wait_until_done(
    session: &mut Session,
    commands: &[String],
    within: Duration,
) -> Result<(), SessionError> {
    match session.wait_until_ready(within) {
        Err(SessionError::Ended(_))
            if commands.last().is_some_and(|last| ends_the_machine(last)) =>
        {
            Ok(())
        }
        result => result,
    }
}

/// Returns whether `line` requests a shutdown. If so, the machine is expected to stop.
fn ends_the_machine(line: &str) -> bool {
    line.split(|c: char| c.is_whitespace() || c == ';')
        .any(|word| word == "poweroff" || word == "reboot")
}

/// Prints the failure to stderr, with the serial log's path if the kernel caused it.
fn explain(failure: &SessionError, serial_log: Option<&Path>) -> Outcome {
    eprintln!("error: {failure}");
    let outcome = failure.outcome();
    if let (Outcome::Crashed | Outcome::TimedOut, Some(path)) = (outcome, serial_log) {
        eprintln!("serial log: {}", path.display());
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_that_asks_for_the_end_may_end_the_machine() {
        assert!(ends_the_machine("poweroff"));
        assert!(ends_the_machine("version;reboot"));
        assert!(!ends_the_machine("echo rebooting"));
        assert!(!ends_the_machine("debug panic"));
    }
}
