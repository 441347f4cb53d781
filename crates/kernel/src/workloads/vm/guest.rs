//! One VM of this node, and its life cycle.
//!
//! A VM goes through the phases of `GuestPhase`: off, starting, on, and clearing. While the VM is starting, a *launch*
//! (`VmLaunch`) loads its boot files. While it is clearing, a job erases its memory. No phase may block the node's
//! control loop, so long work is spread over many ticks.
//!
//! Commands such as `vm clone` and `vm migrate` work on a running VM for many ticks, during which the VM may stop or
//! restart. Such a command holds a *claim* (`VmClaim`): the exclusive right to operate on the VM until the VM stops.
//! The holder of a claim can suspend the VM.
//!
//! Invariant: one command at a time may claim a VM. Dropping the claim, as on Ctrl-C, resumes the VM.

use super::boot::{self, BootTask};
use super::pressure::{RECLAIM_TIMEOUT, RECLAIMING};
use super::running::{ClaimMode, RunningVm, VmStatistics};
use super::sandbox::DamagedVolume;
use super::settings::VmSettings;
use super::{Guests, Lookup};
use crate::storage::volume_client::{
    SizedVolume, VolumeChunk, VolumeClient, VolumeTransfer, VolumeTransferResult,
};
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::stdout::StdoutBuffer;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::Cell;
use core::net::Ipv4Addr;
use rayos_base::digest::Digest;
use rayos_base::evidence::Suspect;
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_platform::memory::guest::{GuestMemory, NO_MEMORY, PageBatch};
use rayos_vmm::devices::VmDevices;
use rayos_vmm::{SliceOutcome, Vcpu, VmBoard, VmParts};
use rayos_volumes::{VolumeChange, VolumeOperation, VolumeOwner};

pub(super) const MACHINE_OFF: &str = "the machine is off; see vm start";
/// How long a VM must have run before it may reboot. A VM that reboots sooner is left off, which prevents reboot loops.
const REBOOT_UPTIME_MIN: Duration = Duration::from_secs(10);
/// The estimated run time of the job that erases a VM's memory.
const CLEAR_DURATION: Duration = Duration::from_millis(50);

/// How long a guest has to shut down.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for copying a VM. It is long enough to move gigabytes to a slow disk or over a slow network.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(3600);
/// The timeout of a background task that must not be cut short. It is longer than any command runs.
pub(super) const NO_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);
/// The longest time between two checks of a condition that a task waits for. The awaited event normally wakes the
/// control loop sooner, so this interval is only a fallback.
pub(super) const SLOW_POLL: Duration = Duration::from_millis(20);

pub(super) enum GuestPhase {
    Off,
    Starting(Box<VmLaunch>),
    On(Box<RunningVm>),
    /// Another core is clearing the VM's memory.
    Clearing(Option<Receiver<()>>, AfterStop),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AfterStop {
    Off,
    Restart,
    Remove,
}

pub(super) struct Guest {
    pub settings: VmSettings,
    pub phase: GuestPhase,
    pub console_log: StdoutBuffer,
    pub statistics: VmStatistics,
    /// The digest of the boot files or of the snapshot that the VM started from. The node records this digest in the
    /// TPM (PCR 11) for attestation.
    pub digest: Option<Digest>,
    /// When the VM was last powered on or off.
    pub since: Instant,
    pub stop_reason: Text<128>,
    /// Whether `stop_reason` is an error.
    pub has_failed: bool,
    /// For a sandbox that has ended, the volume whose damage has made Linux panic.
    pub damaged_volume: Option<DamagedVolume>,
}

impl Guest {
    pub(super) fn new(settings: VmSettings, now: Instant) -> Self {
        Self {
            settings,
            phase: GuestPhase::Off,
            console_log: StdoutBuffer::default(),
            statistics: VmStatistics::default(),
            digest: None,
            since: now,
            stop_reason: Text::new(),
            has_failed: false,
            damaged_volume: None,
        }
    }

    pub(super) fn state(&self) -> &'static str {
        match &self.phase {
            GuestPhase::Off => "off",
            GuestPhase::Starting(_) => "starting",
            _ if self.is_stopping() => "stopping",
            GuestPhase::On(running) if running.is_suspended() => "paused",
            _ => "running",
        }
    }

    pub(super) fn is_stopping(&self) -> bool {
        matches!(self.phase, GuestPhase::Clearing(..))
            || self.running().is_some_and(|it| it.stop_reason.is_some())
    }

    pub(super) const fn check_off(&self) -> Result<(), &'static str> {
        match self.phase {
            GuestPhase::Off => Ok(()),
            _ => Err("the machine is running; stop or kill it first"),
        }
    }

    /// Whether the VM has migrated to another node.
    pub(super) fn has_migrated(&self) -> bool {
        matches!(self.phase, GuestPhase::Clearing(_, AfterStop::Remove))
            || self.running().is_some_and(|it| it.has_migrated)
    }

    pub(super) fn running(&self) -> Option<&RunningVm> {
        match &self.phase {
            GuestPhase::On(running) => Some(running),
            _ => None,
        }
    }

    pub(super) fn running_mut(&mut self) -> Result<&mut RunningVm, &'static str> {
        match &mut self.phase {
            GuestPhase::On(running) if running.stop_reason.is_none() => Ok(running),
            _ => Err(MACHINE_OFF),
        }
    }

    pub(super) fn address(&self) -> Option<Ipv4Addr> {
        self.running()?.link.as_ref()?.address
    }

    pub(super) fn report_console(&self, lines: usize, report: &mut Report) {
        let mut text = report.text("");
        self.console_log.visit_lines(lines, |line| {
            text.line(line);
        });
    }

    pub(super) fn kill(&mut self) -> Result<(), &'static str> {
        match self.phase {
            GuestPhase::Starting(_) => self.phase = GuestPhase::Off,
            _ => self.running_mut()?.stop_reason = Some(SliceOutcome::Killed),
        }
        Ok(())
    }

    /// Serves the VM if it is on, and moves it to its next phase when it has stopped. Returns `Some` only in the tick
    /// in which the VM's memory has been erased. The value says whether the VM stays off, restarts, or must be removed.
    pub(super) fn step(
        &mut self,
        cx: &mut KernelContext,
        volume_client: &mut VolumeClient,
    ) -> Option<AfterStop> {
        self.check_disks(cx);
        if let GuestPhase::On(running) = &mut self.phase {
            running.step(
                cx,
                volume_client,
                &mut self.console_log,
                &mut self.statistics,
            );
            let now = cx.now();
            let contacts = running.link.as_mut().and_then(|it| it.contacts.as_mut());
            if let Some(action) = contacts.and_then(|it| it.poll(now)) {
                let suspect = Suspect::Machine(self.settings.name.clone());
                cx.evidence.push(now, suspect, action);
            }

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
        if job.as_ref().is_some_and(|job| !job.is_ready()) {
            return None;
        }
        self.phase = match after_stop {
            AfterStop::Restart => GuestPhase::Starting(VmLaunch::new(Subject::KERNEL, None)),
            _ => GuestPhase::Off,
        };
        Some(after_stop)
    }

    /// Stops or reboots the VM if the storage pool that holds its disks has been remounted. The remount may have lost
    /// some of the guest's writes, so the guest's file systems must recover as they would after a crash.
    fn check_disks(&mut self, cx: &KernelContext) {
        const REMOUNTED: &str = "lost its disks when the pool was remounted";
        let GuestPhase::On(running) = &mut self.phase else {
            return;
        };
        if running.is_suspended() || !running.disks.iter().any(|it| it.is_stale(cx)) {
            return;
        }
        if self.settings.is_sandbox {
            // A sandbox (a VM that runs Linux containers) is not rebooted. It fails, and the restart policies of its
            // containers apply.
            running.stop_reason = Some(SliceOutcome::Failed(REMOUNTED));
        } else if cx.now() >= self.since + REBOOT_UPTIME_MIN {
            let name = &self.settings.name;
            cx.write_log(Level::Warn, "vm", format_args!("{name}: {REMOUNTED}"));
            running.stop_reason = Some(SliceOutcome::Reset);
        }
    }

    fn end(&mut self, cx: &mut KernelContext, running: RunningVm) {
        let crash;
        let (level, reason, after_stop) = match running.stop_reason {
            _ if running.has_migrated => (Level::Info, "moved to another node", AfterStop::Remove),
            Some(SliceOutcome::Reset) if self.settings.is_sandbox => {
                (Level::Warn, "crashed", AfterStop::Off)
            }
            Some(SliceOutcome::Killed) if self.settings.is_sandbox => {
                (Level::Debug, "killed", AfterStop::Off)
            }
            Some(SliceOutcome::Reset) if cx.now() >= self.since + REBOOT_UPTIME_MIN => {
                (Level::Info, "rebooted", AfterStop::Restart)
            }
            Some(SliceOutcome::Reset) => (
                Level::Warn,
                "rebooted within 10 s of its start; see vm logs",
                AfterStop::Off,
            ),
            Some(SliceOutcome::Killed) => (Level::Info, "killed", AfterStop::Off),
            Some(SliceOutcome::Failed(reason)) => (Level::Warn, reason, AfterStop::Off),
            Some(SliceOutcome::Crashed(exit)) => {
                crash = alloc::format!("crashed ({exit})");
                (Level::Warn, crash.as_str(), AfterStop::Off)
            }
            _ => (Level::Info, "powered off", AfterStop::Off),
        };
        self.record_stop(cx, level, reason);
        if self.settings.is_sandbox && self.has_failed {
            self.damaged_volume = DamagedVolume::from_panic(&self.console_log, &running.disks);
        }

        let machine = running.release(cx);
        // Dropping `machine` erases the VM's memory, which is slow, so drop it in a job. If the job cannot be started,
        // `machine` is dropped here together with the closure, and the memory is still erased.
        let job = cx.start_job(JobOptions::long_running(CLEAR_DURATION), move || {
            drop(machine)
        });
        self.phase = GuestPhase::Clearing(job.ok(), after_stop);
    }

    pub(super) fn record_stop(&mut self, cx: &KernelContext, level: Level, reason: &str) {
        self.stop_reason = Text::truncated(reason);
        self.since = cx.now();
        self.has_failed = level <= Level::Warn;
        self.statistics.used_bytes = 0;
        self.statistics.reserved_bytes = 0;
        cx.write_log(
            level,
            "vm",
            format_args!("{}: {reason}", self.settings.name),
        );
    }
}

/// Creates the vCPUs and the devices that `settings` asks for.
pub(super) fn assemble(
    cx: &mut KernelContext,
    settings: &VmSettings,
    mut memory: GuestMemory,
) -> Result<VmParts, &'static str> {
    let shares_core = cx.cpu().cores_present == 1;
    let mut processors = Vec::new();
    for index in 0..settings.spec.processors {
        let mut processor = Vcpu::new(index, cx.machine.virtual_processor(&mut memory)?);
        processor.shares_core = shares_core;
        processors.push(processor);
    }
    let devices = VmDevices::new(&settings.devices(), settings.spec.display);
    let started_ns = cx.clock.at(cx.now()).map_or(0, WallTime::as_nanos);
    Ok(VmParts::new(memory, processors, devices, started_ns))
}

pub(super) struct VmLaunch {
    by: Subject,
    reply: Option<Sender<Result<(), Failure>>>,
    /// `None` until it is this launch's turn, and the node has the memory.
    task: Option<BootTask>,
    /// If memory is short, the launch waits until this time for the VMs that run Linux containers to give some back.
    /// The launch needs no timer to check again, because those VMs keep running, and each of their time slices causes a
    /// tick.
    reclaim_deadline: Option<Instant>,
}

impl VmLaunch {
    pub(super) fn new(by: Subject, reply: Option<Sender<Result<(), Failure>>>) -> Box<Self> {
        Box::new(Self {
            by,
            reply,
            task: None,
            reclaim_deadline: None,
        })
    }

    /// Whether the launch has yet to take its first step.
    pub(super) const fn is_new(&self) -> bool {
        self.task.is_none()
    }

    pub(super) fn due(&self) -> Option<Instant> {
        match &self.task {
            Some(task) => task.is_ready().then_some(Instant::ZERO),
            None => Some(self.reclaim_deadline.unwrap_or(Instant::ZERO)),
        }
    }
}

impl Guests {
    /// Creates the memory, vCPUs and devices of an empty VM, which a clone, a restore or a migration then fills. If the
    /// caller drops the returned parts without starting the VM, `clear_abandoned` erases and frees the memory in a job.
    pub(super) fn new_parts(
        &mut self,
        cx: &mut KernelContext,
        settings: &VmSettings,
    ) -> Result<VmParts, Failure> {
        let memory = self.new_memory(cx.now(), settings)?;
        self.check_may_start(cx, &memory)?;
        self.copies.push(memory.retired_pages().clone());
        Ok(assemble(cx, settings, memory)?)
    }

    pub(super) fn next_abandoned(&self, cx: &KernelContext) -> Option<usize> {
        let index = self
            .copies
            .iter()
            .position(|it| Arc::strong_count(it) == 1)?;
        cx.jobs.has_capacity().then_some(index)
    }

    pub(super) fn clear_abandoned(&mut self, cx: &mut KernelContext) {
        if let Some(index) = self.next_abandoned(cx) {
            let pages = self.copies.swap_remove(index);
            drop(
                cx.start_job(JobOptions::long_running(CLEAR_DURATION), move || {
                    drop(pages)
                }),
            );
        }
    }

    /// Returns the launch to work on, with the index of its VM in `all`. VMs start one at a time, so a launch that has
    /// begun comes before those that have not. Returns `None` while the node shuts down.
    pub(super) fn next_launch(&self) -> Option<(usize, &VmLaunch)> {
        if self.is_shutting_down() {
            return None;
        }
        let starting =
            self.all
                .iter()
                .enumerate()
                .filter_map(|(index, guest)| match &guest.phase {
                    GuestPhase::Starting(launch) => Some((index, &**launch)),
                    _ => None,
                });
        starting.min_by_key(|(_, launch)| launch.is_new())
    }

    pub(super) fn step_launch(&mut self, cx: &mut KernelContext) {
        let Some((index, launch)) = self.next_launch() else {
            return;
        };
        let now = cx.now();
        let bytes = self.all[index].settings.spec.memory_bytes;
        let room = if launch.is_new() {
            self.check_free_memory(now, bytes)
        } else {
            Ok(())
        };

        let guest = &mut self.all[index];
        let GuestPhase::Starting(launch) = &mut guest.phase else {
            return;
        };
        let deadline = *launch.reclaim_deadline.get_or_insert(now + RECLAIM_TIMEOUT);
        let loaded = match room {
            Ok(()) => {
                let start = || boot::start(cx, guest.settings.clone());
                match launch.task.get_or_insert_with(start).try_recv() {
                    Some(result) => result.unwrap_or_else(|cancelled| Err(cancelled.into())),
                    None => return,
                }
            }
            Err(RECLAIMING) if now < deadline => return,
            Err(_) => Err(NO_MEMORY.into()),
        };

        let name = guest.settings.name.clone();
        let by = launch.by;
        let reply = launch.reply.take();
        let is_scheduled = guest.settings.is_scheduled;
        guest.phase = GuestPhase::Off;
        let result = loaded.and_then(|(parts, digest)| {
            let running = self.power_on(cx, &name, parts, by, digest)?;
            if is_scheduled && let Some(link) = &mut running.link {
                // The scheduler may have run this VM on another node before. Announce the VM's MAC address, so that
                // Ethernet switches stop sending the VM's frames to that node.
                link.announce();
            }
            Ok(())
        });

        if let Err(failure) = &result {
            self.all[index].record_stop(cx, Level::Warn, &failure.text);
        }
        if let Some(reply) = reply {
            reply.send(result);
        }
    }
}

/// A command's exclusive right to operate on a running VM. Dropping the claim resumes a VM that it has suspended.
pub(super) struct VmClaim {
    mode: Rc<Cell<ClaimMode>>,
    pub settings: VmSettings,
    pub digest: Digest,
}

impl VmClaim {
    pub(super) fn new(cx: &mut KernelContext, name: &str) -> Result<Self, Failure> {
        if cx.get::<Guests>().get(name)?.settings.is_sandbox {
            return Err(super::sandbox::OF_CONTAINER.into());
        }
        Self::of_any(cx, name)
    }

    /// Like `new`, but also claims a sandbox (a VM that runs Linux containers), which no user's command may do.
    pub(super) fn of_any(cx: &mut KernelContext, name: &str) -> Result<Self, Failure> {
        let guest = cx.get_mut::<Guests>().find(name)?;
        let running = guest.running_mut()?;
        if running.claim.strong_count() > 0 || running.has_migrated {
            return Err("the machine is busy with another command; try again".into());
        }
        let mode = Rc::new(Cell::new(ClaimMode::Live));
        running.claim = Rc::downgrade(&mode);
        Ok(Self {
            mode,
            settings: guest.settings.clone(),
            digest: guest.digest.unwrap_or_default(),
        })
    }

    /// Returns the claimed VM. Fails if it has stopped since it was claimed, even if it has been restarted.
    pub(super) fn running<'a>(
        &self,
        guests: &'a mut Guests,
    ) -> Result<&'a mut RunningVm, &'static str> {
        let running = guests.find(&self.settings.name)?.running_mut()?;
        if running.claim.as_ptr() != Rc::as_ptr(&self.mode) {
            return Err(MACHINE_OFF);
        }
        Ok(running)
    }

    /// Runs `work` with the VM locked.
    pub(super) async fn with_board<R>(
        &self,
        cx: &mut TaskContext,
        mut work: impl FnMut(&mut RunningVm, &mut VmBoard, &mut KernelContext) -> R,
    ) -> Result<R, Failure> {
        poll_guests(cx, SLOW_POLL, |guests, kernel| {
            let running = self.running(guests)?;
            let machine = running.machine.clone();
            let Some(mut board) = machine.try_lock() else {
                return Ok(None);
            };
            Ok(Some(work(running, &mut board, kernel)))
        })
        .await
    }

    pub(super) async fn batches(
        &self,
        cx: &mut TaskContext,
        only_written: bool,
    ) -> Result<Vec<PageBatch>, Failure> {
        self.with_board(cx, |_, board, _| board.memory.batches(only_written))
            .await
    }

    /// Suspends the VM and returns its serialised state, excluding memory.
    pub(super) async fn suspend(&self, cx: &mut TaskContext) -> Result<Vec<u8>, Failure> {
        self.mode.set(ClaimMode::Suspended);
        poll_guests(cx, SLOW_POLL, |guests, kernel| {
            let running = self.running(guests)?;
            // Fail if the storage pool has been remounted, because writes may have been lost, and the guest's caches
            // may no longer match its disk. A VM that is restored from the saved state would get a new handle to the
            // disk, so the node could not detect the mismatch later.
            if running.disks.iter().any(|it| it.is_stale(kernel)) {
                return Err("the machine lost its disks in a remount; restart it".into());
            }
            Ok(running.is_quiescent().then_some(()))
        })
        .await?;
        let saved = self.with_board(cx, |running, board, _| board.save(running.processors()?));
        Ok(saved.await?.ok_or(MACHINE_OFF)?)
    }
}

pub(super) async fn next_tick(cx: &mut TaskContext, within: Duration) -> Result<(), Failure> {
    let (sender, receiver) = channel();
    with_guests(cx, |guests, kernel| {
        guests.waiting.push((kernel.now() + within, sender))
    });
    Ok(receiver.await?)
}

pub(super) fn with_guests<R>(
    cx: &mut TaskContext,
    work: impl FnOnce(&mut Guests, &mut KernelContext) -> R,
) -> R {
    cx.with(|kernel, _| kernel.with(work))
}

/// Calls `attempt` on every tick, and at least once per `interval`, until it returns a result.
pub(super) async fn poll_guests<R>(
    cx: &mut TaskContext,
    interval: Duration,
    mut attempt: impl FnMut(&mut Guests, &mut KernelContext) -> Result<Option<R>, Failure>,
) -> Result<R, Failure> {
    loop {
        if let Some(result) = with_guests(cx, &mut attempt)? {
            return Ok(result);
        }
        next_tick(cx, interval).await?;
    }
}

/// Reads, writes or flushes a volume. For a write, `data` must cover the whole transfer.
pub(super) async fn transfer(
    cx: &mut TaskContext,
    transfer: VolumeTransfer,
    data: &[u8],
) -> Result<VolumeChunk, Failure> {
    let completion = submit_transfer(cx, transfer, data).await?;
    Ok(completion.await??)
}

pub(super) async fn submit_transfer(
    cx: &mut TaskContext,
    transfer: VolumeTransfer,
    data: &[u8],
) -> Result<Receiver<VolumeTransferResult>, Failure> {
    let submitted = poll_guests(cx, SLOW_POLL, |Guests { volume_client, .. }, kernel| {
        if !volume_client.has_capacity(kernel) {
            return Ok(None);
        }
        let fill = |into: &mut [u8]| into.copy_from_slice(&data[..into.len()]);
        Ok(Some(volume_client.submit(kernel, transfer, fill)))
    });
    submitted.await
}

pub(super) async fn read_chunk(
    cx: &mut TaskContext,
    volume: SizedVolume,
    number: u64,
) -> Result<VolumeChunk, Failure> {
    let request = VolumeTransfer::for_chunk(volume, VolumeOperation::Read, number);
    transfer(cx, request, &[]).await
}

pub(crate) async fn change_volumes(
    cx: &mut TaskContext,
    owner: VolumeOwner,
    change: VolumeChange,
) -> Result<(), Failure> {
    let completion = with_guests(cx, |guests, kernel| {
        guests.volume_client.submit_change(kernel, owner, change)
    });
    Ok(completion.await??)
}
