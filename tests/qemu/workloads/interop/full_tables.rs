//! No command holds the control loop for long, even if all tables are full.
//!
//! QEMU counts instructions (`-icount`): a nanosecond of the guest's busy time is one instruction, on any host.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Error, Result};
use rayos_sim::full_tables::{self, ADMIN, DISK_MIB, MEMORY_MIB, MeasuredNode, SETTINGS};
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{GUEST, Lab, shell};
use xtask::deadline::Deadline;
use xtask::qemu_options::ICOUNT_ARGS;
use xtask::{process, workspace};

const STEP_INSTRUCTIONS_MAX: u64 = 100_000_000;
/// Only detects hangs.
const WITHIN: Duration = Duration::from_secs(600);
/// Each user keeps one connection, which ends with the machine.
const SSH_OPTIONS: &str = "-F none -o BatchMode=yes -o LogLevel=error -o StrictHostKeyChecking=no \
    -o UserKnownHostsFile=/dev/null -o ControlPath=%r.socket -o ServerAliveInterval=60";

struct CountedNode {
    guest: Guest,
    /// The users that have a connection.
    users: BTreeSet<String>,
    connections: Vec<process::KillOnDrop>,
    /// The number of the first trace event that has not been read.
    next_event: u64,
    longest_phase: u64,
    lab: Lab,
}

fn new_key(lab: &Lab, user: &str) -> Result<String> {
    let line = format!("ssh-keygen -qN '' -t ed25519 -f {user}; cut -d' ' -f2 {user}.pub");
    Ok(shell(lab, &line)?.trim().into())
}

impl CountedNode {
    fn boot() -> Result<Self> {
        let lab = Lab::new()?;
        let settings = format!("{SETTINGS} ssh-key={}", new_key(&lab, ADMIN)?);
        let config = lab.machine().cores(1).memory_mib(MEMORY_MIB.try_into()?);
        let config = config.setting(&settings).qemu_args(&ICOUNT_ARGS);

        Ok(Self {
            guest: Guest::boot_with_disk(&lab, config, DISK_MIB)?,
            users: BTreeSet::new(),
            connections: Vec::new(),
            next_event: 0,
            longest_phase: 0,
            lab,
        })
    }

    fn ssh(&self, user: &str) -> Result<std::process::Command> {
        let mut ssh = self.lab.namespace().command("ssh")?;
        ssh.current_dir(self.lab.scratch_dir().path());
        ssh.args(SSH_OPTIONS.split_whitespace());
        ssh.args(["-i", user, &format!("{user}@{GUEST}")]);
        Ok(ssh)
    }

    fn connect(&mut self, user: &str) -> Result<()> {
        if user != ADMIN {
            let key = new_key(&self.lab, user)?;
            self.guest
                .run(&format!("user key add {user} ssh-ed25519 {key}"))?;
        }

        let mut ssh = self.ssh(user)?;
        ssh.args(["-M", "-N"]);
        self.connections.push(process::spawn_long_lived(ssh)?);
        Ok(())
    }

    fn try_run(&mut self, user: &str, command: &str, input: &[u8]) -> Result<(bool, String)> {
        if self.users.insert(user.into()) {
            self.connect(user)?;
        }

        let mut ssh = self.ssh(user)?;
        let output = process::output_with_input(ssh.arg(command), input, Deadline::after(WITHIN))?;
        Ok((output.success, output.stdout + &output.stderr))
    }

    /// Returns the longest run of slow phases that the trace has gained. Phases within their budgets are negligible.
    fn longest_traced_step(&mut self) -> Result<u64> {
        let trace = self
            .guest
            .run("trace ring --count 1024 | where kind=slow-tick")?;
        let numbers = trace.number_column("events", "number")?;
        let ends = trace.number_column("events", "at_ns")?;
        let durations = trace.number_column("events", "first")?;

        let mut longest = 0;
        let mut step = 0;
        for (index, number) in numbers.into_iter().enumerate() {
            if number < self.next_event {
                continue;
            }
            let follows_previous = index > 0 && ends[index - 1] + durations[index] == ends[index];
            if !follows_previous {
                step = 0;
            }
            step += durations[index];
            longest = longest.max(step);
            self.next_event = number + 1;
        }
        Ok(longest)
    }

    fn largest_step(&mut self) -> Result<u64> {
        // The trace ring may have overwritten the step, whereas the maximum since the boot only tells of a new record.
        let phases = self
            .guest
            .run("status all")?
            .number_column("tick", "max_ns")?;
        let record = phases
            .into_iter()
            .max()
            .filter(|it| *it > self.longest_phase);
        self.longest_phase = record.unwrap_or(self.longest_phase);

        Ok(self.longest_traced_step()?.max(record.unwrap_or(0)))
    }
}

impl MeasuredNode for CountedNode {
    fn run(&mut self, user: &str, command: &str, input: &[u8]) -> (bool, String) {
        self.try_run(user, command, input).expect("ssh runs")
    }

    fn take_largest_step(&mut self) -> u64 {
        self.largest_step().expect("the node answers")
    }
}

#[test]
#[ignore = "it runs thousands of commands while QEMU counts instructions"]
fn no_step_is_long_when_all_tables_are_full() -> Result<()> {
    let mut node = CountedNode::boot()?;
    node.largest_step()?;

    let script = std::fs::read_to_string(workspace::root().join("crates/sim/full_tables.txt"))?;
    full_tables::run(&mut node, &script, STEP_INSTRUCTIONS_MAX).map_err(Error::msg)
}
