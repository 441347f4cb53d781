//! Runs scenarios against a real kernel.

use std::time::Duration;

use rayos_sim::framed::Answer;
use rayos_sim::scenario::{Scenario, Target};
use xtask::qemu::{Boot, QemuConfig};
use xtask::session::Session;

use crate::poll;
use crate::report;

/// Extra time allowed for a wait: the machine has its own clock, and the host may be busy.
const SPAN_GRACE: Duration = Duration::from_secs(60);

/// A kernel in QEMU with a framed shell.
pub struct MachineTarget {
    session: Session,
}

impl MachineTarget {
    /// Boots a machine with the scenario's command line.
    pub fn for_scenario(scenario: &Scenario) -> anyhow::Result<Self> {
        let config = QemuConfig::new(Boot::Pvh).setting("shell=framed");
        let session = Session::boot(&config.setting(&scenario.command_line))?;
        Ok(MachineTarget { session })
    }

    fn uptime_ns(&mut self) -> anyhow::Result<u64> {
        report::Report::query(&mut self.session, "uptime | json")?.number("uptime", "uptime_ns")
    }

    /// Waits for the machine's clock to advance by `span`; it cannot be fast-forwarded.
    fn wait(&mut self, span: Duration) -> anyhow::Result<()> {
        let span_ns = u64::try_from(span.as_nanos())?;
        let end_ns = self.uptime_ns()?.saturating_add(span_ns);
        poll::until("the machine's clock goes on", span + SPAN_GRACE, || {
            Ok((self.uptime_ns()? >= end_ns).then_some(()))
        })
    }
}

impl Target for MachineTarget {
    fn run(&mut self, line: &str) -> Result<Answer, String> {
        let answer = self
            .session
            .run(line)
            .map_err(|failure| failure.to_string())?;
        Ok(Answer {
            text: answer.output,
            has_succeeded: answer.ok,
        })
    }

    fn advance(&mut self, span: rayos_base::time::Duration) -> Result<(), String> {
        self.wait(Duration::from_nanos(span.as_nanos()))
            .map_err(|error| format!("{error:#}"))
    }

    fn act(&mut self, action: &str) -> Result<(), String> {
        Err(format!(
            "a real machine cannot \"{action}\"; mark the scenario with # only: sim"
        ))
    }
}
