//! Virtual machines: guest operating systems that run side by side.
//!
//! A guest must not be able to stall the node. So each vCPU runs in time slices, as jobs on other cores, while the
//! node's control loop serves the VM's devices. The vCPUs and the control loop share the VM's memory and device state
//! under one lock. The control loop must never wait for that lock: if the lock is taken, the loop tries again in a
//! later tick.
//!
//! `Guests` is the subsystem, `Guest` is one VM whether on or off, and `RunningVm` is the state of a VM that is on.
//!
//! Terms:
//! - A VM's *board* (`VmBoard`) is the memory and the devices behind the lock.
//! - A sandbox's memory is *elastic*: not reserved up front.
//! - A *scheduled* VM is started, moved and deleted by the cluster scheduler, and not by `vm` commands.
//!
//! Limits: a node has at most `GUESTS_MAX` VMs. Guest memory is limited by the node's free memory.

mod boot;
mod commands;
mod devices;
mod guest;
mod image;
mod migration;
mod pressure;
pub mod records;
mod resources;
mod running;
pub mod sandbox;
pub(crate) mod scheduled;
mod screen;
pub mod settings;
mod shutdown;
mod snapshots;
mod zones;

pub(super) use self::devices::served_disk::{ServedOperation, ServedRequest};
pub(super) use self::guest::change_volumes;
pub(super) use self::image::import::ChunkCursor;
pub(super) use self::resources::machines_of;

use self::devices::disk::GuestDisk;
use self::guest::{AfterStop, Guest, GuestPhase};
use self::running::{RunningVm, VmStatistics};
use self::screen::VmScreen;
use self::settings::VmSettings;
use self::zones::{ZoneRule, Zones};
use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::net::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::volume_client::{self, VolumeClient};
use crate::subsystem::{
    CommandRequest, ConfigChange, KernelContext, SavedSettings, Subsystem, SubsystemEntry, uses,
};
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::Cell;
use guest::VmLaunch;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::limits::JOBS_MAX;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_ip::vm_nics::VM_QUEUE_BYTES_MAX;
use rayos_platform::memory::guest::{GuestMemory, METADATA_DIVISOR, RetiredPages};
use rayos_platform::memory::sweep::{SweepMode, SweepProgress};
use rayos_transport::bulk::BulkStreamId;
use rayos_vmm::devices::DiskAddress;
use rayos_vmm::{SliceOutcome, VmParts};
use rayos_volumes::{VolumeName, VolumeOwner};

uses!(Guests: Security, Storage, Network, NetClients, Cluster);

/// The key of the saved setting that names the VMs to start at the next boot. The setting is a list with a single item,
/// and that item holds all the names.
const MACHINES_ON_LIST: &str = "machines on";

limits! {
    /// The maximum number of virtual machines on a node, whether or not they are running.
    GUESTS_MAX = 64;
}

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS, zones::COMMANDS],
    limits: &[LIMITS, zones::LIMITS],
    controllers: &[resources::CONTROLLER],
    ..SubsystemEntry::with_constructor(|_| Box::<Guests>::default())
};

/// The maximum number of vCPU jobs that may be queued or running at once. The rest of the node's job queue is left for
/// other work.
const VCPU_JOBS_MAX: usize = JOBS_MAX / 2;
/// The heap memory that one running VM may need for queued network frames, rules and GPU resources. The page tables for
/// the VM's memory are counted separately.
const HEAP_BYTES: usize = VM_QUEUE_BYTES_MAX + (3 << 19);

/// What other subsystems may know of a VM that is not a sandbox. The counters begin at its start.
pub(crate) struct GuestSummary<'a> {
    pub settings: &'a VmSettings,
    /// The digest of what the VM has booted. `None` if it has never been on.
    pub digest: Option<&'a Digest>,
    pub state: &'static str,
    /// `None` unless the VM is on.
    pub is_paused: Option<bool>,
    /// Whether the VM is on, and neither paused nor suspended for another reason.
    pub is_running: bool,
    pub has_failed: bool,
    pub statistics: &'a VmStatistics,
}

/// A vCPU that waits for its next time slice. The derived order compares `due` first, so the smallest `DueSlice` is the
/// one that is due first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DueSlice {
    due: Instant,
    vcpu_index: usize,
    vm_index: usize,
}

#[derive(Default)]
pub struct Guests {
    all: Vec<Guest>,
    zones: Zones,
    sandboxes: sandbox::Sandboxes,
    roots: sandbox::RootDisks,
    damaged_volumes: Vec<sandbox::DamagedVolume>,
    template: sandbox::TemplateCache,
    pub pressure: pressure::MemoryPressure,
    volume_client: VolumeClient,
    screen: VmScreen,
    /// Whether the VMs that were on before this boot have been started again.
    is_restored: bool,
    /// Whether a machine was switched on or off since the last tick.
    is_changed: bool,
    /// The name of the scheduled VM that the scheduler is migrating to this node, and whether that VM has arrived.
    /// Migrations of any other scheduled VM to this node are refused.
    expected: Option<(Name, bool)>,
    /// The network streams of the migrations, in both directions. Each `MigrationStream` holds the receiver for its
    /// `Sender`. When the migration ends and drops the receiver, its stream is closed.
    streams: Vec<(BulkStreamId, Sender<()>)>,
    /// The progress of the scheduler's migration from this node. Its task owns it.
    scheduled_progress: Weak<Cell<scheduled::MigrationProgress>>,
    /// The async tasks that wait for the next tick. Each entry holds the latest time for that tick, and the sender that
    /// wakes the task.
    waiting: Vec<(Instant, Sender<()>)>,
    /// The background tasks that receive migrating VMs, and those that undo a failed import of a disk image.
    tasks: Vec<Receiver<Result<(), Failure>>>,
    /// References to the memory pages of VMs that are being cloned, restored or migrated here, and do not run yet.
    /// Whoever drops the last reference has to erase the pages, which is slow. If the operation fails, the reference in
    /// this list is the last one, and it is dropped in a job instead of in the control loop. `retire_template` frees
    /// its pages through this list too.
    copies: Vec<Arc<spin::Mutex<RetiredPages>>>,
    shutdown: Option<shutdown::NodeShutdown>,
    refused: u64,
}

impl Guests {
    const UNKNOWN: &str = "no such virtual machine on this node; see vm list";

    pub(super) fn contains(&self, name: &str) -> bool {
        self.get(name).is_ok()
    }

    fn get(&self, name: &str) -> Result<&Guest, &'static str> {
        self.all
            .iter()
            .find(|guest| guest.settings.name == *name)
            .ok_or(Self::UNKNOWN)
    }

    fn find(&mut self, name: &str) -> Result<&mut Guest, &'static str> {
        self.all
            .iter_mut()
            .find(|guest| guest.settings.name == *name)
            .ok_or(Self::UNKNOWN)
    }

    fn running(&self) -> impl Iterator<Item = &RunningVm> {
        self.all.iter().filter_map(Guest::running)
    }

    pub(crate) fn summaries(&self) -> impl Iterator<Item = GuestSummary<'_>> {
        self.all
            .iter()
            .filter(|it| !it.settings.is_sandbox)
            .map(|it| GuestSummary {
                settings: &it.settings,
                digest: it.digest.as_ref(),
                state: it.state(),
                is_paused: it.running().map(|running| running.is_paused),
                is_running: it.running().is_some_and(|running| !running.is_suspended()),
                has_failed: it.has_failed && it.check_off().is_ok(),
                statistics: &it.statistics,
            })
    }

    /// Returns the tenant of a running VM: the identity that holds the VM's capabilities and quotas.
    pub(super) fn tenant_of(&self, name: &str) -> Option<Tenant> {
        Some(self.get(name).ok()?.running()?.account.tenant)
    }

    /// Returns a closure that compresses or relocates some memory pages of the running VM number `index`. The caller
    /// runs the closure as a job. Returns `None` if there is no such VM.
    pub(super) fn sweep_job(
        &self,
        index: usize,
    ) -> Option<impl FnOnce(SweepMode, u64) -> SweepProgress + Send + use<>> {
        let machine = self.running().nth(index)?.machine.clone();
        Some(move |aim, from| machine.sweep_memory(aim, from))
    }

    fn check_settings(&self, settings: &VmSettings) -> Result<(), Failure> {
        self.check_parent(&settings.name, &settings.spec.parent)?;
        self.check_unscheduled(&settings.spec.parent)?;
        let mut all = self.all.iter().map(|it| &it.settings);
        if all.any(|it| it.spec.mac == settings.spec.mac && it.name != settings.name) {
            return Err("another virtual machine has that MAC address".into());
        }
        Ok(())
    }

    fn check_new(&mut self, settings: &VmSettings) -> Result<(), Failure> {
        self.check_unused(&settings.name)?;
        self.check_settings(settings)?;
        if self.all.len() == GUESTS_MAX {
            self.refused += 1;
            return Err(format_args!(
                "too many virtual machines (at most {GUESTS_MAX}); delete one"
            )
            .into());
        }
        Ok(())
    }

    fn add(&mut self, now: Instant, settings: VmSettings) -> Result<(), Failure> {
        self.check_new(&settings)?;
        self.all.push(Guest::new(settings, now));
        Ok(())
    }

    fn check_removable(&self, name: &str) -> Result<(), Failure> {
        if let Ok(guest) = self.get(name) {
            guest.check_off()?;
        }
        self.check_childless(name)
    }

    /// Removes a zone or VM. A VM must be off, and no other zone or VM may have `name` as its parent.
    fn remove(&mut self, name: &str) {
        self.all.retain(|it| it.settings.name != *name);
        self.zones.all.retain(|zone| zone.name != name);
        self.zones.rules.remove(name);
        self.is_changed = true;
    }

    pub(crate) fn check_volume_unused(&self, volume: &str) -> Result<(), Failure> {
        let has_volume =
            |running: &RunningVm| running.disks.iter().any(|it| it.name.as_str() == volume);
        let mut all = self.all.iter();
        match all.find(|guest| guest.running().is_some_and(has_volume)) {
            Some(it) => Err(Failure::new(format_args!(
                "virtual machine {} uses that volume; stop it first",
                it.settings.name
            ))),
            None => Ok(()),
        }
    }

    /// Opens a VM's disks. Fails if another running VM uses the same volume, because two writers would corrupt the
    /// data.
    fn open_disks(
        &self,
        cx: &KernelContext,
        settings: &VmSettings,
    ) -> Result<Vec<GuestDisk>, Failure> {
        if settings.spec.volume.is_empty() {
            return Ok(Vec::new());
        }
        let volume = volume_client::find(cx, VolumeOwner::Users, &settings.spec.volume)?;
        let is_same = |it: &GuestDisk| it.volume.id == volume.id;
        if self.running().flat_map(|it| &it.disks).any(is_same) {
            return Err("another virtual machine uses that volume".into());
        }
        let name = Rc::new(VolumeName::truncated(&settings.spec.volume));
        let mut first = GuestDisk::new(name, volume, DiskAddress::Fixed(0));
        let seed = settings.spec.has_seed.then(|| first.split_off_seed());
        Ok([first].into_iter().chain(seed).collect())
    }

    /// Checks that a new VM with `memory` may start. The node must not be shutting down, and the kernel's heap must
    /// have room for everything that the new VM and the running VMs may still allocate.
    fn check_may_start(&self, cx: &KernelContext, memory: &GuestMemory) -> Result<(), Failure> {
        self.check_node_stays_on()?;

        // A VM needs heap for the page tables of the memory that it has not used yet. That heap is not set aside for a
        // sandbox, whose memory is elastic. Sandboxes always leave some of the node's memory free, and the heap can
        // grow into that memory.
        let needed = |is_elastic: bool, size: usize, used: usize| {
            let unused = if is_elastic {
                0
            } else {
                size.saturating_sub(used)
            };
            HEAP_BYTES + unused / METADATA_DIVISOR
        };
        let on = self.all.iter().filter(|it| it.running().is_some());
        let others = on.map(|it| {
            needed(
                it.settings.is_sandbox,
                it.settings.spec.memory_bytes,
                it.statistics.used_bytes,
            )
        });
        let own = needed(
            memory.is_elastic(),
            memory.size_bytes(),
            memory.used_bytes(),
        );

        if own + others.sum::<usize>() > cx.spare_heap_bytes() {
            let mib = own.div_ceil(1 << 20);
            return Err(format_args!(
                "the node's heap has no room for another machine, about {mib} MiB; see mem"
            )
            .into());
        }
        Ok(())
    }

    /// The machines that start at the next boot.
    fn machines_on(&self) -> impl Iterator<Item = &Name> {
        let were_on: &[Name] = match &self.shutdown {
            Some(shutdown) => &shutdown.were_on,
            None => &[],
        };
        let on = self.all.iter().filter(move |guest| match &guest.phase {
            _ if guest.settings.is_scheduled => false,
            _ if were_on.contains(&guest.settings.name) => true,
            GuestPhase::On(running) => !running.has_migrated && !running.is_paused,
            GuestPhase::Starting(_) | GuestPhase::Clearing(_, AfterStop::Restart) => true,
            _ => false,
        });
        on.map(|it| &it.settings.name)
    }

    /// Starts the VM `name` under the rules of its zone. `digest` is the hash of the VM's boot files or snapshot. It is
    /// first recorded in the node's measured boot log.
    fn power_on(
        &mut self,
        cx: &mut KernelContext,
        name: &str,
        parts: VmParts,
        by: Subject,
        digest: Digest,
    ) -> Result<&mut RunningVm, Failure> {
        let now = cx.now();
        let guest = self.get(name)?;
        guest.check_off()?;
        let disks = self.open_disks(cx, &guest.settings)?;
        self.check_may_start(cx, &parts.board.memory)?;
        let pages = parts.board.memory.retired_pages().clone();
        cx.get_mut::<Security>()
            .measure_vm(now, by, name, &digest)?;
        let mut running = RunningVm::new(cx, &guest.settings, parts, disks)?;
        self.copies.retain(|it| !Arc::ptr_eq(it, &pages));
        running.try_apply_policy(cx, self.policy_of(name));
        running.subscription.seen = self.zones.changes;
        self.is_changed = true;
        let guest = self.find(name)?;
        *guest = Guest {
            phase: GuestPhase::On(running),
            digest: Some(digest),
            ..Guest::new(guest.settings.clone(), now)
        };
        Ok(guest.running_mut()?)
    }

    /// Adds a VM whose `parts` were copied from a running one, and starts it. Removes it again if that fails.
    fn start_copy(
        &mut self,
        cx: &mut KernelContext,
        settings: VmSettings,
        rules: Vec<ZoneRule>,
        parts: VmParts,
        digest: Digest,
    ) -> Result<(), Failure> {
        let name = settings.name.clone();
        self.add(cx.now(), settings)?;

        let started = self.set_rules(cx.now(), &name, rules).and_then(|()| {
            self.power_on(cx, &name, parts, Subject::KERNEL, digest)
                .map(drop)
        });
        started.inspect_err(|_| self.remove(&name))
    }

    /// Lets a background task run to its end.
    fn keep_task(&mut self, task: Receiver<Result<(), Failure>>) {
        self.tasks.retain(|it| !it.is_ready());
        self.tasks.push(task);
    }

    fn step_machines(&mut self, cx: &mut KernelContext) {
        let mut moved = Vec::new();
        for guest in &mut self.all {
            let ended = guest.step(cx, &mut self.volume_client);
            if ended.is_some() {
                self.is_changed = true;
            }
            if ended == Some(AfterStop::Remove) {
                moved.push(guest.settings.name.clone());
            }
        }
        for name in moved {
            if self.check_unscheduled(&name).is_ok() {
                ConfigChange::by_kernel("vm migrate").record(cx, |config| {
                    config.remove::<resources::VmConfig>(&name);
                });
            }
            self.remove(&name);
        }
    }

    /// Distributed storage has its turn after `step`. This gives its results to the guests without another tick.
    fn complete_late_transfers(&mut self, cx: &mut KernelContext) {
        let count = self.volume_client.collect_late(cx);
        if count == 0 {
            return;
        }
        let mut handled_count = 0;
        for running in self.all.iter_mut().flat_map(Guest::running_mut) {
            handled_count += running.complete_transfers(cx, &mut self.volume_client);
        }
        // The others are those of commands and migrations, or of VMs that cannot be served now.
        self.volume_client.has_submitted |= handled_count != count;
        self.start_slices(cx, RunningVm::has_own_worker);
    }

    fn start_slices(&mut self, cx: &mut KernelContext, is_skipped: fn(&RunningVm) -> bool) {
        while let Some(slice) = self.next_slice(cx, is_skipped)
            && slice.due <= cx.now()
            && let Ok(running) = self.all[slice.vm_index].running_mut()
        {
            running.start_slice(cx, slice.vcpu_index);
        }
    }

    /// Returns the vCPU whose next time slice is due first, among the VMs for which `is_skipped` is false. Returns
    /// `None` if no vCPU waits, or if no further vCPU job may be started.
    fn next_slice(
        &self,
        cx: &KernelContext,
        is_skipped: fn(&RunningVm) -> bool,
    ) -> Option<DueSlice> {
        let slices = self.all.iter().enumerate().filter_map(|(index, guest)| {
            let running = guest.running()?;
            if is_skipped(running) || running.is_taking_turns(cx) {
                return None;
            }
            let (due, vcpu_index) = running.next_due()?;
            Some(DueSlice {
                due,
                vcpu_index,
                vm_index: index,
            })
        });
        let next = slices.min()?;
        if !cx.jobs.has_capacity() {
            return None;
        }
        let job_count: usize = self.running().map(RunningVm::job_count).sum();
        (job_count < VCPU_JOBS_MAX).then_some(next)
    }

    pub fn set_paused(&mut self, name: &str, is_paused: bool) -> Result<(), &'static str> {
        let running = self.find(name)?.running_mut()?;
        if running.vsock.is_some() {
            return Err(sandbox::OF_CONTAINER);
        }
        if running.is_paused && is_paused {
            return Err("the machine is already paused");
        }
        if !running.is_paused && !is_paused {
            return Err("the machine is not paused");
        }
        running.is_paused = is_paused;
        self.is_changed = true;
        Ok(())
    }

    /// Kills the VM if `is_stopped` is set, and starts it otherwise. Returns at once, so a start may still fail later.
    pub fn set_stopped(
        &mut self,
        by: Subject,
        name: &str,
        is_stopped: bool,
    ) -> Result<(), &'static str> {
        self.check_unscheduled(name)?;
        let guest = self.find(name)?;
        if is_stopped {
            guest.running_mut()?.stop_reason = Some(SliceOutcome::Killed);
        } else {
            guest.check_off()?;
            guest.phase = GuestPhase::Starting(VmLaunch::new(by, None));
        }
        self.is_changed = true;
        Ok(())
    }
}

impl Subsystem for Guests {
    fn step(&mut self, cx: &mut KernelContext) {
        for (_, reply) in self.waiting.drain(..) {
            reply.send(());
        }
        self.volume_client.step(cx);
        self.step_streams(cx);
        self.step_sandboxes();
        self.roots.step(cx);
        self.step_template(cx);
        self.step_pressure(cx.now());
        if !self.all.is_empty() {
            self.step_launch(cx);
            self.deliver_rule_changes(cx);
            self.step_machines(cx);
            // Start the VMs' new disk requests now and not in the next tick, to reduce latency.
            self.volume_client.start_now(cx);
            self.start_slices(cx, RunningVm::has_own_worker);
        }
        self.step_shutdown(cx);
        self.clear_abandoned(cx);
        self.screen.step(cx, &mut self.all);
    }

    fn send(&mut self, cx: &mut KernelContext) {
        self.complete_late_transfers(cx);
        // `step` has started at most one vCPU of each sandbox. Start the sandboxes' other vCPUs here, after all
        // subsystems have submitted their jobs, so that these vCPUs take only cores that would otherwise be idle.
        self.start_slices(cx, |it| !it.has_own_worker());
        if self.is_changed {
            self.is_changed = false;
            cx.is_unsaved = true;
        }
    }

    fn save(&self, saved: &mut SavedSettings) {
        let names = Vec::from_iter(self.machines_on().map(|it| it.as_str()));
        saved.put_list(MACHINES_ON_LIST, [names].iter());
    }

    fn restore(&mut self, cx: &mut KernelContext, saved: &SavedSettings) {
        // Start the saved VMs only on the first call. This function is called again whenever the node reloads its saved
        // settings from disk, and the saved list of VMs may be out of date by then.
        if self.is_restored {
            return;
        }
        self.is_restored = true;
        let names = saved.list::<Vec<String>>(MACHINES_ON_LIST).pop();
        for name in names.unwrap_or_default() {
            if let Err(reason) = self.set_stopped(Subject::KERNEL, &name, false) {
                cx.write_log(Level::Warn, "vm", format_args!("{name}: {reason}"));
            }
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let is_due = self.volume_client.has_submitted
            || self.is_broadcast_due()
            || self.dropped_sandbox().is_some()
            || self.roots.has_unused()
            || self.next_abandoned(cx).is_some();
        let own = [
            is_due.then_some(Instant::ZERO),
            self.next_slice(cx, |_| false).map(|slice| slice.due),
            self.next_launch().and_then(|(_, it)| it.due()),
            self.screen.due,
            self.template.check_at,
            self.shutdown.as_ref().and_then(|it| it.due),
        ];
        let machines = self.running().map(|it| it.next_deadline(cx.get()));
        machines
            .chain(own)
            .flatten()
            .chain(self.waiting.iter().map(|(at, _)| *at))
            .min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.all.is_empty()
            && self.streams.is_empty()
            && self.sandboxes.is_empty()
            && self.roots.is_empty()
            && self.volume_client.is_idle()
            && self.tasks.iter().all(Receiver::is_ready)
    }

    /// Refuses the commands `storage delete` and `storage restore` for a volume that a running VM uses. After a
    /// deletion the VM would have no disk, and after a restore the guest's caches would not match the disk.
    fn authorize(
        &mut self,
        _: &mut KernelContext,
        wanted: &CommandRequest<'_>,
    ) -> Result<(), Failure> {
        if wanted.command.name != "storage" || !matches!(wanted.action.name, "delete" | "restore") {
            return Ok(());
        }
        let Some(volume) = wanted.arguments.first() else {
            return Ok(());
        };
        self.check_volume_unused(volume)
    }

    fn stop_workloads(&mut self, cx: &KernelContext) {
        self.begin_shutdown(cx);
    }

    fn are_workloads_stopped(&self) -> bool {
        self.shutdown.as_ref().is_none_or(|it| it.due.is_none())
    }

    fn is_quiesced(&self, _: &KernelContext) -> bool {
        !self.is_changed
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if let Some((name, _)) = &self.pressure.last_kill {
            visit(
                "containers",
                format_args!(
                    "the node ran out of memory and killed processes of {name}, which used the most beyond its reservation"
                ),
            );
        }
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(GUESTS_MAX, used: self.all.len(), refused: self.refused));
        self.zones.visit_usages(visit);
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        for Guest {
            settings,
            statistics,
            ..
        } in &self.all
        {
            let measured = [
                (
                    "vm_busy",
                    "Processor time of a virtual machine.",
                    Value::TimeCounter(statistics.busy),
                ),
                (
                    "vm_exits",
                    "Exits of a virtual machine to the hypervisor.",
                    Value::Counter(statistics.exits.iter().sum()),
                ),
            ];
            emit(&[("vm", settings.name.as_str())], visit, &measured);
        }
    }
}
