//! Runs the probes of all containers, and ends the programs that fail them.
//!
//! An exec probe runs in an unlisted container, which is removed when it ends.

use super::ContainerTable;
use super::container::{Container, InstanceSlot, State};
use super::probe::{ProbeAttempt, ProbeResult};
use super::probe_settings::ProbeAction;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::oneshot::{Sender, channel};
use rayos_base::time::Instant;

impl ContainerTable {
    /// Returns the number of attempts that failed.
    pub(super) fn probe(&mut self, now: Instant) -> u64 {
        let (mut added, mut failed) = (Vec::new(), 0);
        for container in &mut self.all {
            if container.prober.as_ref().is_some_and(Sender::is_closed) {
                // The probe container may have exited already.
                let _ = container.stop(now);
            }
            if container.state == State::Running {
                failed += container.step_probes(now, &mut added);
                container.end_if_unhealthy(now);
            }
        }
        self.all.append(&mut added);
        failed
    }

    /// Reports how exec probes have ended, and removes their containers.
    pub(super) fn collect_probes(&mut self) {
        self.all.retain(|container| {
            let is_over =
                !container.state.is_alive() && matches!(container.instance, InstanceSlot::Empty);
            let (Some(prober), true) = (&container.prober, is_over) else {
                return true;
            };
            let why = container.exit_reason.as_str().into();
            prober.send_replace(match container.state {
                State::Exited => ProbeResult::Passed,
                _ if container.has_run => ProbeResult::Failed(why),
                _ => ProbeResult::Skipped(why),
            });
            false
        });
    }
}

impl Container {
    fn step_probes(&mut self, now: Instant, added: &mut Vec<Self>) -> u64 {
        self.probes.step(now, &mut |probe| {
            let ProbeAction::Exec(arguments) = &probe.action else {
                let pipe = self
                    .links
                    .connect(probe.listener(self.settings.listeners())?)?;
                return Some(ProbeAttempt::over(pipe, now, probe));
            };
            // No other container's name can contain a space.
            let settings = self
                .settings
                .for_exec(Text::truncated("the probe"), arguments.clone());
            let (sender, receiver) = channel();
            let mut container = Self::new(settings, now);
            (container.program, container.prober) = (self.program.clone(), Some(sender));
            added.push(container);
            Some(ProbeAttempt::Program(receiver))
        })
    }

    fn end_if_unhealthy(&mut self, now: Instant) {
        if let (InstanceSlot::Idle(_), Some(probe)) = (&self.instance, self.probes.fatal(now)) {
            let why = format!(
                "{} probe failed: {}",
                probe.settings.kind.name(),
                probe.error
            );
            self.end(now, State::Failed, format_args!("{why}"));
        }
    }
}
