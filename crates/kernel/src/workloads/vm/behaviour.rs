//! The threat monitor's interface for observing and controlling VMs.

use super::Guests;
use super::guest::{GuestPhase, KILLED};
use super::launch::VmLaunch;
use super::vcpu::SliceOutcome;
use crate::workloads::name::Name;
use rayos_base::digest::Digest;
use rayos_base::subject::Subject;

/// A VM's behaviour counters since it started.
pub struct GuestBehaviour<'a> {
    pub name: &'a Name,
    pub program: &'a Digest,
    pub is_running: bool,
    pub exits: u64,
    pub protocol_errors: u64,
}

impl Guests {
    pub fn behaviour(&self) -> impl Iterator<Item = GuestBehaviour<'_>> {
        self.all.iter().filter_map(|it| {
            let devices = it.statistics.devices.iter();
            Some(GuestBehaviour {
                name: &it.settings.name,
                program: it.digest.as_ref()?,
                is_running: it.running().is_some_and(|running| !running.is_paused),
                exits: it.statistics.exits.iter().sum(),
                protocol_errors: devices.map(|it| it.protocol_errors).sum(),
            })
        })
    }

    pub fn set_paused(&mut self, name: &str, is_paused: bool) -> Result<(), &'static str> {
        let running = self.find(name)?.running_mut()?;
        match (
            core::mem::replace(&mut running.is_paused, is_paused),
            is_paused,
        ) {
            (true, true) => return Err("the machine is paused already"),
            (false, false) => return Err("the machine is not paused"),
            _ => self.is_changed = true,
        }
        Ok(())
    }

    /// Kills a machine, or starts it without waiting for the result.
    pub fn set_stopped(
        &mut self,
        by: Subject,
        name: &str,
        is_stopped: bool,
    ) -> Result<(), &'static str> {
        self.check_unscheduled(name)?;
        let guest = self.find(name)?;
        if is_stopped {
            guest.running_mut()?.stop_reason = Some(SliceOutcome::Failed(KILLED));
        } else {
            guest.check_off()?;
            guest.phase = GuestPhase::Starting(VmLaunch::new(by, None));
        }
        self.is_changed = true;
        Ok(())
    }
}
