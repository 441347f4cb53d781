//! The cluster scheduler's interface to the VMs of this node.

use super::guest::{COPY_TIMEOUT, GuestPhase, VmLaunch};
use super::migration::{MigrationStats, OutgoingMigration};
use super::settings::VmSettings;
use super::{Guest, Guests};
use crate::subsystem::KernelContext;
use crate::workloads::name::Name;
use crate::workloads::stdout::StdoutBuffer;
use core::fmt;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_service_spec::VmSpec;
use rayos_vmm::SliceOutcome;
use serde::{Deserialize, Serialize};

pub enum MachineState<'a> {
    Changing,
    Running,
    Paused,
    /// The VM runs on another node now, and this node is about to remove its copy.
    Migrated,
    /// The VM is off. The fields hold the reason why it stopped and its last console output.
    Off(&'a str, &'a StdoutBuffer),
}

/// Handle of an outgoing migration; dropping it cancels the migration.
pub(crate) struct MigrationHandle {
    pub ended: Receiver<Result<(), Failure>>,
    pub stats: Receiver<MigrationStats>,
}

impl MigrationHandle {
    pub(crate) fn begin(kernel: &mut KernelContext, name: &str, node: u8) -> Result<Self, Failure> {
        let mut migration = OutgoingMigration::new(kernel, name, node)?;
        let (reply, stats) = channel();
        let ended = kernel.start_task(COPY_TIMEOUT, async move |mut cx| {
            reply.send(migration.run(&mut cx).await?);
            Ok(())
        });
        Ok(Self { ended, stats })
    }
}

/// How far the source of a migration has come.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct MigrationProgress {
    /// Zero until the destination is ready for the first round.
    pub(super) round: u64,
    pub(super) part: CopiedPart,
    /// How much of `part` this round has sent.
    pub(super) percent: usize,
    pub(super) elapsed_ns: u64,
    pub sent_bytes: usize,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) enum CopiedPart {
    #[default]
    Disk,
    Memory,
}

impl fmt::Display for MigrationProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { round, percent, .. } = self;
        let part = match self.part {
            CopiedPart::Disk => "a disk",
            CopiedPart::Memory => "the memory",
        };
        let elapsed = Duration::from_nanos(self.elapsed_ns);
        write!(
            f,
            "round {round} has copied {percent} % of {part}, after {elapsed}"
        )
    }
}

impl Guests {
    /// The progress of the scheduled VM or sandbox that is being copied from this node. There is at most one.
    pub(crate) fn migration_progress(&self) -> Option<MigrationProgress> {
        let progress = self.scheduled_progress.upgrade()?.get();
        (progress.round > 0).then_some(progress)
    }

    fn find_scheduled(&mut self, name: &str) -> Option<&mut Guest> {
        self.find(name).ok().filter(|it| it.settings.is_scheduled)
    }

    /// Returns the state of a scheduled VM, or `None` if the VM does not exist.
    pub fn scheduled_state(&self, name: &str) -> Option<MachineState<'_>> {
        let guest = self.get(name).ok().filter(|it| it.settings.is_scheduled)?;
        let state = match &guest.phase {
            _ if guest.has_migrated() => MachineState::Migrated,
            // While the node shuts down, never report a VM as off. The scheduler would take that for a crash, and try
            // to restart the VM.
            _ if self.is_shutting_down() => MachineState::Changing,
            GuestPhase::Off => MachineState::Off(&guest.stop_reason, &guest.console_log),
            GuestPhase::On(it) if it.is_paused => MachineState::Paused,
            GuestPhase::On(it) if it.stop_reason.is_none() => MachineState::Running,
            _ => MachineState::Changing,
        };
        Some(state)
    }

    /// Starts the VM, creating it first if necessary. Does nothing if a user has started it already.
    pub fn start_scheduled(
        &mut self,
        now: Instant,
        name: &str,
        spec: VmSpec,
    ) -> Result<(), Failure> {
        if self.find_scheduled(name).is_none() {
            self.add(now, VmSettings::scheduled(name, spec)?)?;
        }
        let guest = self.find(name)?;
        if guest.check_off().is_ok() {
            guest.phase = GuestPhase::Starting(VmLaunch::new(Subject::KERNEL, None));
        }
        Ok(())
    }

    /// Pauses a scheduled VM because the node has lost its lease, or resumes it. Returns `false`, and does nothing, if
    /// the VM is not on or is about to stop.
    pub(crate) fn maybe_set_fenced(&mut self, name: &str, is_fenced: bool) -> bool {
        let Some(Ok(running)) = self.find_scheduled(name).map(Guest::running_mut) else {
            return false;
        };
        running.is_fenced = is_fenced;
        true
    }

    /// Shuts down or kills the VM, and deletes it once it is off. Returns `true` if the VM no longer exists.
    pub fn maybe_unschedule(&mut self, name: &str, is_graceful: bool) -> bool {
        match self.find_scheduled(name).map(|it| &mut it.phase) {
            None => {}
            Some(GuestPhase::Off | GuestPhase::Starting(_)) => self.remove(name),
            Some(GuestPhase::Clearing(..)) => return false,
            Some(GuestPhase::On(running)) => {
                let may_shut_down = if !is_graceful || running.is_paused || running.is_fenced {
                    false
                } else if let Some(mut board) = running.machine.try_lock() {
                    board.press_power_button()
                } else {
                    true
                };
                if !may_shut_down {
                    running.stop_reason.get_or_insert(SliceOutcome::Killed);
                }
                return false;
            }
        }
        true
    }

    /// The total memory size of the scheduled VMs that are not off. VMs that run Linux containers do not count.
    pub fn scheduled_memory_bytes(&self) -> u64 {
        let own = self.all.iter().filter(|it| {
            it.settings.is_scheduled && !it.settings.is_sandbox && it.check_off().is_err()
        });
        own.map(|it| it.settings.spec.memory_bytes as u64).sum()
    }

    /// Allows the scheduled VM `name` to migrate to this node. Migrations of any other scheduled VM are refused, and
    /// with `None` those of all scheduled VMs are.
    pub fn expect_migration(&mut self, name: Option<&str>) {
        self.expected = name.map(|it| (Name::truncated(it), false));
    }

    pub fn has_expected_vm_arrived(&self) -> bool {
        matches!(self.expected, Some((_, true)))
    }

    /// Checks that the VM with `settings` may migrate to this node. A scheduled VM may do so only if `expect_migration`
    /// has named it. For that VM, returns the flag that the caller sets once the VM has arrived. A VM that is not
    /// scheduled always passes, and yields `None`.
    pub(super) fn check_expected(
        &mut self,
        settings: &VmSettings,
    ) -> Result<Option<&mut bool>, &'static str> {
        if !settings.is_scheduled {
            return Ok(None);
        }
        match &mut self.expected {
            Some((name, has_arrived)) if *name == settings.name => Ok(Some(has_arrived)),
            _ => Err("the scheduler cancelled the migration"),
        }
    }

    /// Fails if `name` is a scheduled VM. Users must not migrate such a VM, because the scheduler would find it missing
    /// and start a replacement. Nor may another VM inherit rules from it (`--parent`), because the scheduler may delete
    /// it at any time.
    pub(super) fn check_unscheduled(&self, name: &str) -> Result<(), &'static str> {
        let Ok(guest) = self.get(name) else {
            return Ok(());
        };
        if !guest.settings.is_scheduled {
            return Ok(());
        }
        if guest.settings.is_sandbox {
            return Err(super::sandbox::OF_CONTAINER);
        }
        Err("that machine belongs to the scheduler; use schedule migrate, or change its service")
    }
}
