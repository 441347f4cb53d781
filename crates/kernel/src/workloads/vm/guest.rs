//! One VM of this node, and its life cycle.

use super::launch::VmLaunch;
use super::running::{RunningVm, VmStatistics};
use super::settings::VmSettings;
use super::vcpu::SliceOutcome;
use super::volumes::VmVolumeClient;
use crate::subsystem::KernelContext;
use crate::workloads::containers::stdout::StdoutBuffer;
use alloc::boxed::Box;
use rayos_base::digest::Digest;
use rayos_base::fixed::Text;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};

pub const OFF: &str = "the machine is off";
pub const KILLED: &str = "killed";
/// A VM that reboots sooner than this after starting stays off.
const REBOOT_UPTIME_MIN: Duration = Duration::from_secs(10);
/// Estimated time to clear a VM's memory.
const CLEAR_DURATION: Duration = Duration::from_millis(50);

pub enum GuestPhase {
    Off,
    Starting(Box<VmLaunch>),
    On(Box<RunningVm>),
    /// Another core is clearing the VM's memory.
    Clearing(Option<Receiver<()>>, AfterStop),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AfterStop {
    Off,
    Restart,
    Remove,
}

pub struct Guest {
    pub settings: VmSettings,
    pub phase: GuestPhase,
    pub console_log: StdoutBuffer,
    pub statistics: VmStatistics,
    /// Digest of the boot files or snapshot, as measured into PCR 11.
    pub digest: Option<Digest>,
    /// When the VM was last powered on or off.
    pub since: Instant,
    pub stop_reason: Text<128>,
}

impl Guest {
    pub fn new(settings: VmSettings, now: Instant) -> Self {
        Self {
            settings,
            phase: GuestPhase::Off,
            console_log: StdoutBuffer::default(),
            statistics: VmStatistics::default(),
            digest: None,
            since: now,
            stop_reason: Text::new(),
        }
    }

    pub fn state(&self) -> &'static str {
        match &self.phase {
            GuestPhase::Off => "off",
            GuestPhase::Starting(_) => "starting",
            GuestPhase::On(running) if running.stop_reason.is_none() && running.is_suspended() => {
                "paused"
            }
            GuestPhase::On(running) if running.stop_reason.is_none() => "running",
            GuestPhase::On(_) | GuestPhase::Clearing(..) => "stopping",
        }
    }

    pub const fn check_off(&self) -> Result<(), &'static str> {
        match self.phase {
            GuestPhase::Off => Ok(()),
            _ => Err("the machine is running; stop or kill it first"),
        }
    }

    /// Whether the VM has migrated to another node.
    pub fn has_migrated(&self) -> bool {
        matches!(self.phase, GuestPhase::Clearing(_, AfterStop::Remove))
            || self.running().is_some_and(|it| it.has_migrated)
    }

    pub fn running(&self) -> Option<&RunningVm> {
        match &self.phase {
            GuestPhase::On(running) => Some(running),
            _ => None,
        }
    }

    pub fn running_mut(&mut self) -> Result<&mut RunningVm, &'static str> {
        match &mut self.phase {
            GuestPhase::On(running) if running.stop_reason.is_none() => Ok(running),
            _ => Err(OFF),
        }
    }

    /// Advances the VM. Returns the follow-up action if it finished stopping in this step.
    pub fn step(
        &mut self,
        cx: &mut KernelContext,
        volume_client: &mut VmVolumeClient,
    ) -> Option<AfterStop> {
        if let GuestPhase::On(running) = &mut self.phase {
            running.step(
                cx,
                volume_client,
                &mut self.console_log,
                &mut self.statistics,
            );
            if running.is_finished()
                && let GuestPhase::On(running) =
                    core::mem::replace(&mut self.phase, GuestPhase::Off)
            {
                self.end(cx, *running);
            }
        }
        let GuestPhase::Clearing(ref job, after_stop) = self.phase else {
            return None;
        };
        job.as_ref().is_none_or(Receiver::is_ready).then(|| {
            self.phase = match after_stop {
                AfterStop::Restart => GuestPhase::Starting(VmLaunch::new(Subject::KERNEL, None)),
                _ => GuestPhase::Off,
            };
            after_stop
        })
    }

    fn end(&mut self, cx: &mut KernelContext, running: RunningVm) {
        let (level, reason, after_stop) = match running.stop_reason {
            _ if running.has_migrated => (Level::Info, "moved to another node", AfterStop::Remove),
            Some(SliceOutcome::Reset) if cx.now() >= self.since + REBOOT_UPTIME_MIN => {
                (Level::Info, "rebooted", AfterStop::Restart)
            }
            Some(SliceOutcome::Reset) => (
                Level::Warn,
                "rebooted within 10 s of its start; see vm logs",
                AfterStop::Off,
            ),
            Some(SliceOutcome::Failed(KILLED)) => (Level::Info, KILLED, AfterStop::Off),
            Some(SliceOutcome::Failed(reason)) => (Level::Warn, reason, AfterStop::Off),
            _ => (Level::Info, "powered off", AfterStop::Off),
        };
        self.record_stop(cx, level, reason);
        let machine = running.release(cx);
        // If no job slot is free, the memory is cleared here.
        let job = cx.start_job(JobOptions::long(CLEAR_DURATION), move || drop(machine));
        self.phase = GuestPhase::Clearing(job.ok(), after_stop);
    }

    pub fn record_stop(&mut self, cx: &KernelContext, level: Level, reason: &str) {
        (self.stop_reason, self.since) = (Text::truncated(reason), cx.now());
        (self.statistics.used_bytes, self.statistics.reserved_bytes) = (0, 0);
        cx.write_log(
            level,
            "vm",
            format_args!("{}: {reason}", self.settings.name),
        );
    }
}
