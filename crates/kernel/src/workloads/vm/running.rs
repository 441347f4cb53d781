//! A running VM: schedules its vCPUs and serves its devices.
//!
//! A vCPU runs as a job on a worker, for one or more slices. The job then returns a `SliceOutcome` to the node's
//! control loop, which says when the vCPU should run again. Each vCPU has a *doorbell*, a signal that interrupts or
//! wakes the vCPU. The control loop serves the VM's devices, but only when it gets the VM's lock without waiting.
//!
//! A *suspended* VM starts no slices. A VM is suspended while it is paused or stopping, after it has migrated away, and
//! while a command such as `vm snapshot` keeps it still. A VM is *quiescent* once its last slice and its last disk
//! transfer have ended. Only then can its state be saved or its resources be freed.

use super::Lookup;
use super::devices::console::GuestConsole;
use super::devices::disk::{self, GuestDisk};
use super::devices::gpu_quota::GpuResourceQuota;
use super::devices::keyboard::KeyQueue;
use super::devices::link::GuestLink;
use super::devices::served_disk::ServedDisk;
use super::devices::{VmAccount, entropy};
use super::settings::VmSettings;
use super::zones::{VmPolicy, VmQuota, ZoneSubscription};
use crate::handlers::Resource;
use crate::net::network::Network;
use crate::security::Security;
use crate::storage::volume_client::VolumeClient;
use crate::subsystem::KernelContext;
use crate::workloads::stdout::StdoutBuffer;
use alloc::boxed::Box;
use alloc::rc::Weak;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::Cell;
use core::sync::atomic::Ordering::SeqCst;
use rayos_base::capability::CapabilitySet;
use rayos_base::job::JobOptions;
use rayos_base::oneshot::Receiver;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::virtual_processor::Doorbell;
use rayos_platform::memory::guest::{GuestMemory, MemoryQuota};
use rayos_vmm::devices::network_card::GuestFilterStats;
use rayos_vmm::devices::virtio::RequestCounts;
use rayos_vmm::devices::vsock::Vsock;
use rayos_vmm::devices::{DEVICE_COUNT, VmDeviceKind, VmDevices};
use rayos_vmm::{ExitCounts, SLICE, SliceOutcome, Vcpu, VirtualMachine, VmParts};

/// The maximum number of slices that a vCPU runs in one job. The job ends sooner if other work needs the core.
const SLICES_MAX: u32 = 20;
/// A shorter slice still counts as this much time towards the VM's CPU limit, because every slice also causes work for
/// the control loop.
const CHARGE_MIN: Duration = Duration::from_millis(2);
/// The number of received network bytes per pass of the control loop from which a guest counts as receiving a bulk
/// stream. This matters only on a node with one core, where each interrupt of the node's network card pre-empts the
/// guest. During such a stream, the node polls its own devices after the guest's next slice instead of taking
/// interrupts.
const STREAM_BYTES: usize = 16 << 10;
/// A guest that has to wait for free memory counts as making progress each time its memory use grows by this much.
/// Progress restarts the timer in `MemoryWait`. The node kills processes to free memory only if a guest has waited for
/// a long time without progress.
const PROGRESS_BYTES: usize = 1 << 20;
const LOST: SliceOutcome = SliceOutcome::Failed("the virtual CPU failed; this is a bug in RayOS");

/// A VM's resource usage since it started on this node.
#[derive(Default)]
pub(crate) struct VmStatistics {
    pub busy: Duration,
    pub exits: ExitCounts,
    /// How often a core has loaded the registers of a vCPU.
    pub register_loads: u64,
    pub used_bytes: usize,
    pub reserved_bytes: usize,
    /// The size of the caches that a sandbox could drop. The guest reports this number, so it may be wrong.
    pub reclaimable_bytes: usize,
    pub devices: [RequestCounts; DEVICE_COUNT],
    pub filter: GuestFilterStats,
}

enum VcpuSlot {
    /// The vCPU is not running. The fields record how and when its last slice ended.
    Idle(Vcpu, SliceOutcome, Instant),
    /// Queued or running as a job.
    OnWorker(Receiver<(Vcpu, SliceOutcome, Duration)>),
    Lost,
}

/// Whether a VM may run while a command such as `vm migrate` has exclusive use of it (a `VmClaim`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ClaimMode {
    Live,
    Suspended,
}

pub(super) struct MemoryWait {
    pub since: Instant,
    used_bytes: usize,
}

impl MemoryWait {
    fn renew(wait: Option<Self>, memory: &GuestMemory, now: Instant) -> Option<Self> {
        let used_bytes = memory.used_bytes();
        match wait {
            _ if !memory.must_wait() => None,
            Some(wait) if used_bytes < wait.used_bytes + PROGRESS_BYTES => Some(wait),
            _ => Some(Self {
                since: now,
                used_bytes,
            }),
        }
    }
}

pub(super) struct RunningVm {
    pub machine: Arc<VirtualMachine>,
    processors: Vec<(VcpuSlot, Arc<Doorbell>)>,
    /// The CPUID feature bits that the guest sees.
    pub features: [u32; 7],
    pub account: VmAccount,
    pub console: GuestConsole,
    pub keys: KeyQueue,
    gpu_quota: GpuResourceQuota,
    pub link: Option<GuestLink>,
    pub disks: Vec<GuestDisk>,
    pub served_disk: Option<ServedDisk>,
    pub policy: VmPolicy,
    pub vsock: Option<Vsock>,
    pub subscription: ZoneSubscription,
    /// The VM has reached its CPU limit, and starts no slice before this time.
    throttled_until: Instant,
    shares_core: bool,
    pub is_paused: bool,
    /// Whether the VM is paused because the node has lost its lease. A user can neither set nor clear this.
    pub is_fenced: bool,
    /// Refers to the `VmClaim` of the command, such as `vm migrate`, that has exclusive use of the VM. The reference is
    /// weak, so the VM is free again as soon as the command drops its `VmClaim`.
    pub claim: Weak<Cell<ClaimMode>>,
    /// If set, the VM stops as soon as it is quiescent.
    pub stop_reason: Option<SliceOutcome>,
    /// Whether the VM has migrated to another node.
    pub has_migrated: bool,
    /// The guaranteed and the maximum memory of a sandbox. Other VMs reserve all their memory, and ignore this.
    pub memory_quota: MemoryQuota,
    pub memory_wait: Option<MemoryWait>,
    /// For a sandbox, the number of workers on the node. A sandbox may start a second or further vCPU job only while a
    /// worker is idle. `None` for other VMs, which have no such limit.
    pub shared_workers: Option<usize>,
}

impl RunningVm {
    pub(super) fn new(
        cx: &mut KernelContext,
        settings: &VmSettings,
        parts: VmParts,
        mut disks: Vec<GuestDisk>,
    ) -> Result<Box<Self>, &'static str> {
        let VmParts {
            mut board,
            processors,
        } = parts;
        let now = cx.now();

        let tenant = Security::allocate_tenant(cx, CapabilitySet::NONE)?;
        let link = if settings.spec.port.is_empty() && !settings.is_sandbox {
            None
        } else {
            match GuestLink::attach(cx, settings, &mut board) {
                Ok(link) => Some(link),
                Err(error) => {
                    Security::release_tenant(cx, tenant);
                    return Err(error);
                }
            }
        };

        for (index, disk) in disks.iter_mut().enumerate() {
            disk.describe(settings.sector_bytes_of(index), &mut board.chipset.devices);
        }
        // The VM's tenant (the identity that owns its quotas) starts with a default quota of disk space. Remove that
        // quota, because the size of the VM's volume already limits the VM. A rule for the VM may set a quota again
        // later.
        cx.handlers
            .set_quota(now, tenant, Resource::BlockSpace, None);
        board.chipset.devices.has_work = true;

        let features = processors.first().map_or([0; 7], |it| it.cpuid_features());
        let shares_core = processors.iter().any(|it| it.shares_core);
        let processors = processors
            .into_iter()
            .map(|it| VcpuSlot::Idle(it, SliceOutcome::Expired, now));
        Ok(Box::new(Self {
            processors: processors.zip(board.doorbells.clone()).collect(),
            machine: Arc::new(VirtualMachine::new(board)),
            features,
            account: VmAccount {
                tenant,
                retry_at: None,
            },
            console: GuestConsole::default(),
            keys: KeyQueue::default(),
            gpu_quota: GpuResourceQuota::default(),
            link,
            disks,
            served_disk: None,
            policy: VmPolicy::default(),
            vsock: None,
            subscription: ZoneSubscription::default(),
            throttled_until: now,
            shares_core,
            is_paused: false,
            is_fenced: false,
            claim: Weak::new(),
            stop_reason: None,
            has_migrated: false,
            memory_quota: MemoryQuota::default(),
            memory_wait: None,
            shared_workers: None,
        }))
    }

    /// Gives the VM the capabilities, quotas and packet filters in `policy`. Returns `false`, and changes nothing, if
    /// the VM's lock is taken.
    pub(super) fn try_apply_policy(&mut self, cx: &mut KernelContext, policy: VmPolicy) -> bool {
        let now = cx.now();
        let tenant = self.account.tenant;
        let Some(mut board) = self.machine.try_lock() else {
            return false;
        };
        board.chipset.devices.card.filter.set_rules(&policy.packets);
        if policy.capabilities != self.policy.capabilities {
            let set = cx.handlers.grants_mut().set_standing_capabilities(
                now,
                Subject::KERNEL,
                Subject::Tenant(tenant),
                policy.capabilities,
            );
            invariant!(set.is_ok(), "a machine counts as the last administrator");
        }
        for (index, resource) in Resource::ALL.into_iter().enumerate() {
            if policy.quotas[index] != self.policy.quotas[index] {
                let limit = match policy.quotas[index] {
                    VmQuota::Set(limit) => limit,
                    VmQuota::Default if resource == Resource::BlockSpace => None,
                    VmQuota::Default => resource.default_limit(tenant),
                };
                cx.handlers.set_quota(now, tenant, resource, limit);
            }
        }
        self.policy = policy;
        self.account.schedule_retry(now);
        true
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.is_paused
            || self.is_fenced
            || self.has_migrated
            || self.stop_reason.is_some()
            || self.is_held()
    }

    /// Whether the holder of a `VmClaim` keeps the VM still in order to save it.
    fn is_held(&self) -> bool {
        let mode = self.claim.upgrade();
        mode.is_some_and(|it| it.get() == ClaimMode::Suspended)
    }

    /// The number of vCPUs that are queued or running.
    pub(super) fn job_count(&self) -> usize {
        self.processors
            .iter()
            .filter(|(slot, _)| matches!(slot, VcpuSlot::OnWorker(_)))
            .count()
    }

    /// Whether nothing can currently modify the VM's memory or disk.
    pub(super) fn is_quiescent(&self) -> bool {
        self.job_count() == 0 && self.disks.iter().all(GuestDisk::is_idle)
    }

    pub(super) fn is_finished(&self) -> bool {
        let has_left = self.has_migrated && self.claim.strong_count() == 0;
        (self.stop_reason.is_some() || has_left) && self.is_quiescent()
    }

    /// Returns all vCPUs, or `None` if any of them is on a worker.
    pub(super) fn processors(&mut self) -> Option<Vec<&mut Vcpu>> {
        self.processors
            .iter_mut()
            .map(|(slot, _)| match slot {
                VcpuSlot::Idle(processor, ..) => Some(processor),
                _ => None,
            })
            .collect()
    }

    pub(super) fn step(
        &mut self,
        cx: &mut KernelContext,
        volume_client: &mut VolumeClient,
        console_log: &mut StdoutBuffer,
        statistics: &mut VmStatistics,
    ) {
        let now = cx.now();
        let is_suspended = self.is_suspended();
        let was_suspended = self.machine.should_yield.swap(is_suspended, SeqCst);
        if was_suspended != is_suspended {
            for (_, doorbell) in &self.processors {
                doorbell.ring();
            }
            self.account.schedule_retry(now);
        }

        self.collect_slices(now, statistics);
        for disk in &mut self.disks {
            if self.claim.strong_count() == 0 {
                disk.dirty_chunks = None;
                if disk.maybe_grow(cx) {
                    self.account.schedule_retry(now);
                }
            }
            if self.stop_reason.is_some() {
                disk.drop_requests(cx, &self.account);
            }
        }

        if self.devices_due(cx.get()).is_some_and(|due| due <= now) || self.is_finished() {
            self.serve(cx, volume_client, console_log, statistics);
        }
    }

    fn collect_slices(&mut self, now: Instant, statistics: &mut VmStatistics) {
        for (slot, _) in &mut self.processors {
            let VcpuSlot::OnWorker(receiver) = slot else {
                continue;
            };
            match receiver.try_recv() {
                None => {}
                Some(Err(_)) => {
                    *slot = VcpuSlot::Lost;
                    self.stop_reason = Some(LOST);
                }
                Some(Ok((mut processor, outcome, elapsed))) => {
                    statistics.busy = statistics.busy.saturating_add(elapsed);
                    statistics.register_loads += processor.inner.take_load_count();
                    let exits = core::mem::take(&mut processor.exits);
                    for (sum, count) in statistics.exits.iter_mut().zip(exits) {
                        *sum += count;
                    }

                    if let Some(percent) = self.policy.processor_percent {
                        let started_at =
                            Instant::from_nanos(now.as_nanos().saturating_sub(elapsed.as_nanos()));
                        // If a sandbox may use at least one whole core, count only the time that really elapsed.
                        // Rounding each slice up to `CHARGE_MIN` (2 ms) would limit the sandbox to 500 wake-ups per
                        // second and core.
                        let has_whole_cores = self.shared_workers.is_some() && percent >= 100;
                        let charged = if has_whole_cores {
                            elapsed
                        } else {
                            elapsed.max(CHARGE_MIN)
                        };
                        let charge_ns = charged.as_nanos() * 100 / percent;
                        self.throttled_until =
                            self.throttled_until.max(started_at) + Duration::from_nanos(charge_ns);
                    }

                    if matches!(
                        outcome,
                        SliceOutcome::PoweredOff
                            | SliceOutcome::Reset
                            | SliceOutcome::Failed(_)
                            | SliceOutcome::Crashed(_)
                    ) {
                        self.stop_reason.get_or_insert(outcome);
                    }
                    *slot = VcpuSlot::Idle(processor, outcome, now);
                    self.account.schedule_retry(now);
                }
            }
        }
    }

    fn serve(
        &mut self,
        cx: &mut KernelContext,
        volume_client: &mut VolumeClient,
        console_log: &mut StdoutBuffer,
        statistics: &mut VmStatistics,
    ) {
        let is_suspended = self.is_suspended();
        let is_held = self.is_held();
        let Some(mut guard) = self.machine.try_lock() else {
            return;
        };
        let board = &mut *guard;
        let account = &mut self.account;

        let requests = |devices: &VmDevices| {
            devices
                .transports
                .iter()
                .map(|it| it.counts.requests)
                .sum::<u64>()
        };
        let before = requests(&board.chipset.devices);
        self.machine.needs_service.store(false, SeqCst);
        account.retry_at = None;
        board.memory.set_quota(self.memory_quota);
        self.memory_wait = MemoryWait::renew(self.memory_wait.take(), &board.memory, cx.now());

        // A fenced VM does not even send its queued frames, because its successor may have the same MAC address.
        if self.is_fenced {
            board.announce_pause();
        } else if let Some(link) = &mut self.link {
            link.serve(cx, account, board);
        }
        disk::serve(
            &mut self.disks,
            cx,
            account,
            board,
            volume_client,
            is_suspended,
        );
        if let Some(disk) = &mut self.served_disk {
            disk.serve(cx, account, board);
        }
        // Do not serve the following devices while the VM is suspended. A stopping VM is the exception, because its
        // last console output would otherwise be lost.
        if !is_suspended || self.stop_reason.is_some() {
            self.console.serve(cx, account, board, console_log);
            self.keys.serve(cx, account, board);
            self.gpu_quota.serve(cx, account, board);
            entropy::serve(cx, account, board);
        }
        // A packet would change the memory and the queues of a VM whose state has been saved.
        if !is_held && let Some(vsock) = &self.vsock {
            let transport = board.chipset.devices.transport(VmDeviceKind::Vsock);
            let has_more = vsock.serve(transport, &mut board.memory);
            if has_more {
                account.retry_soon(cx);
            }
        }
        board.deliver_interrupts(None);

        let devices = &board.chipset.devices;
        statistics.used_bytes = board.memory.used_bytes();
        statistics.reserved_bytes = board.memory.reserved_bytes();
        statistics.devices = devices.transports.each_ref().map(|it| it.counts);
        statistics.filter = devices.card.filter.load;
        let has_work = devices.has_work;
        let has_completions = requests(devices) != before;
        drop(guard);

        if has_work && let Some((_, doorbell)) = self.processors.first() {
            doorbell.ring();
        }
        if has_completions {
            self.wake_spinning_vcpus();
        }

        if !self.is_fenced
            && let Some(link) = &mut self.link
        {
            link.transmit(cx, &mut self.account);
            let received_bytes = core::mem::take(&mut link.received_bytes);
            if received_bytes >= STREAM_BYTES && self.shares_core {
                cx.polls_at = Some(cx.now() + SLICE + SLICE);
            }
        }
    }

    /// Serves only the disks, if any of their transfers have ended. Returns the number of those that it has handled.
    pub(super) fn complete_transfers(
        &mut self,
        cx: &mut KernelContext,
        volume_client: &mut VolumeClient,
    ) -> usize {
        let count = self.disks.iter().map(GuestDisk::completed_count).sum();
        // A command may be waiting for the last transfer of a suspended VM, and needs a tick to notice its end.
        if count == 0 || self.is_suspended() {
            return 0;
        }
        let Some(mut board) = self.machine.try_lock() else {
            return 0;
        };
        let account = &mut self.account;
        disk::serve(
            &mut self.disks,
            cx,
            account,
            &mut board,
            volume_client,
            false,
        );
        board.deliver_interrupts(None);
        drop(board);

        self.wake_spinning_vcpus();
        count
    }

    /// A vCPU that spins may be polling for a completion.
    fn wake_spinning_vcpus(&self) {
        for (slot, doorbell) in &self.processors {
            if matches!(slot, VcpuSlot::Idle(_, SliceOutcome::Spinning(_), _)) {
                doorbell.ring();
            }
        }
    }

    fn devices_due(&self, network: &Network) -> Option<Instant> {
        let needs_service = self.machine.needs_service.load(SeqCst)
            || (self.vsock.as_ref().is_some_and(Vsock::has_packets) && !self.is_held())
            || self.disks.iter().any(GuestDisk::needs_service)
            || self.served_disk.as_ref().is_some_and(ServedDisk::has_reply)
            || self
                .link
                .as_ref()
                .is_some_and(|link| !self.is_fenced && link.has_pending_rx(network));
        if self.machine.is_busy() {
            None
        } else if needs_service {
            Some(Instant::ZERO)
        } else {
            self.account.retry_at
        }
    }

    /// The due time and index of the vCPU that is to run next.
    pub(super) fn next_due(&self) -> Option<(Instant, usize)> {
        if self.is_suspended() {
            return None;
        }
        let all = self
            .processors
            .iter()
            .enumerate()
            .filter_map(|(index, (slot, doorbell))| {
                let VcpuSlot::Idle(_, outcome, since) = slot else {
                    return None;
                };
                let due = match *outcome {
                    SliceOutcome::Idle(until) if !doorbell.is_rung() => until?,
                    SliceOutcome::Spinning(until) if !doorbell.is_rung() => until,
                    _ => *since,
                };
                Some((due.max(self.throttled_until), index))
            });
        all.min()
    }

    /// Whether this VM is a sandbox with at least one vCPU job queued or running. A sandbox may always have one such
    /// job, but more only while a worker is idle.
    pub(super) fn has_own_worker(&self) -> bool {
        self.shared_workers.is_some() && self.job_count() > 0
    }

    /// Whether this VM is a sandbox that must not start another vCPU job, because it already has one and all workers
    /// are busy. With another job, the sandbox would get more CPU time than a sandbox that has only one busy vCPU.
    fn has_fair_share(&self, cx: &KernelContext) -> bool {
        let are_all_busy = |workers: usize| cx.jobs.pending_count() >= workers;
        self.shared_workers.is_some_and(are_all_busy) && self.job_count() > 0
    }

    /// Whether this VM is a sandbox whose vCPUs are taking turns on the workers. The running vCPUs have already been
    /// asked to yield, and no other vCPU of the sandbox can start until a job has ended.
    pub(super) fn is_taking_turns(&self, cx: &KernelContext) -> bool {
        self.machine.has_waiting_vcpu.load(SeqCst) && self.has_fair_share(cx)
    }

    /// Starts a job that runs the vCPU `index`. If the VM may not have another job (see `has_fair_share`), instead asks
    /// its running vCPUs to yield after their current slice. The caller must check that the node's job queue has room.
    pub(super) fn start_slice(&mut self, cx: &mut KernelContext, index: usize) {
        let must_wait = self.has_fair_share(cx);
        self.machine.has_waiting_vcpu.store(must_wait, SeqCst);
        if must_wait {
            return;
        }
        let (slot, _) = &mut self.processors[index];
        let VcpuSlot::Idle(mut processor, ..) = core::mem::replace(slot, VcpuSlot::Lost) else {
            return;
        };
        let machine = self.machine.clone();
        let is_limited = self.policy.processor_percent.is_some();
        let slices = if is_limited { 1 } else { SLICES_MAX };
        let order = JobOptions {
            tenant: self.account.tenant,
            ..JobOptions::normal(SLICE)
        };
        let job = cx.start_job(order, move || {
            let started_at = processor.time().now;
            let outcome = processor.run(&machine, slices);
            let elapsed = processor.time().now.since(started_at);
            (processor, outcome, elapsed)
        });
        match job {
            Ok(receiver) => *slot = VcpuSlot::OnWorker(receiver),
            Err(_) => self.stop_reason = Some(LOST),
        }
    }

    pub(super) fn next_deadline(&self, network: &Network) -> Option<Instant> {
        let is_due =
            self.is_finished() || self.is_suspended() != self.machine.should_yield.load(SeqCst);
        if is_due {
            Some(Instant::ZERO)
        } else {
            self.devices_due(network)
        }
    }

    /// Releases all resources of a quiescent VM except its memory. The memory is part of the returned `VirtualMachine`,
    /// and is freed when the caller drops that.
    pub(super) fn release(mut self, cx: &mut KernelContext) -> Arc<VirtualMachine> {
        self.keys.release(cx, &self.account);
        self.gpu_quota.release(cx, &self.account);
        if let Some(link) = &self.link {
            link.detach(cx);
        }
        Security::release_tenant(cx, self.account.tenant);
        self.machine
    }
}
