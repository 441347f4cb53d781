//! The queues of all disks, and their settings.

use crate::emulation::{EmulatedDisk, SectorEmulation};
use crate::limits::{IO_BOUNCE_BYTES, IO_REQUESTS_MAX};
use crate::queue::BlockQueue;
use crate::schedulers::{IoKind, IoPolicy};
use crate::{IoCompletion, IoError, IoMemory, IoPriority, IoRequest, SubmitIo};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::disk::{Disk, DiskInfo, Disks, SECTOR_BYTES};
use rayos_base::fixed::Text;
use rayos_base::limits::DISKS_MAX;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::offload::Offload;
use rayos_base::sparse::SparseTable;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;

pub struct BlockQueues {
    /// The queues by disk index. Each is created when its disk first appears.
    queues: [Option<Box<BlockQueue>>; DISKS_MAX],
    /// The features of the disks that are present.
    facts: [Option<DiskInfo>; DISKS_MAX],
    /// Created when a disk with large blocks first appears, and kept because DMA memory cannot be freed.
    emulations: [Option<Box<SectorEmulation>>; DISKS_MAX],
    policies: [IoPolicy; DISKS_MAX],
    /// Each tenant's limit per disk, in bytes per second.
    limits: SparseTable<Option<u64>>,
    /// Tenants whose default-priority requests are promoted to real time.
    pub real_time_tenants: Vec<Tenant>,
    /// For the ciphers of the queues that are created from now on.
    pub offload: Offload,
}

impl Default for BlockQueues {
    fn default() -> Self {
        Self {
            queues: Default::default(),
            facts: [None; DISKS_MAX],
            emulations: Default::default(),
            policies: [Self::DEFAULT_POLICY; DISKS_MAX],
            limits: SparseTable::default(),
            real_time_tenants: Vec::new(),
            offload: Offload::default(),
        }
    }
}

impl BlockQueues {
    /// The default scheduler, chosen because no other considers both priorities and deadlines.
    pub const DEFAULT_POLICY: IoPolicy = IoPolicy::MqDeadline;

    /// Collects completions and updates the set of present disks.
    pub fn poll_completions(&mut self, now: Instant, disks: &mut dyn Disks) {
        for index in 0..DISKS_MAX {
            let Some(disk) = disks.disk(index) else {
                self.facts[index] = None;
                continue;
            };
            if self.queues[index].is_none() {
                self.queues[index] = Some(self.new_queue(now, self.policies[index]));
            }
            let queue = invariant!(some self.queues[index].as_mut(), "it was just created");
            let disk: &mut dyn Disk = match &mut self.emulations[index] {
                Some(state) => &mut EmulatedDisk { disk, state },
                None => disk,
            };
            while let Some(done) = disk.completed() {
                queue.on_completion(now, done);
            }
            // A disk that accepts no requests was unplugged, so treat it as absent. It stays listed only so that its
            // completions can be collected.
            self.facts[index] = Some(disk.info()).filter(|facts| facts.requests_max > 0);
        }
    }

    /// Gives a bounce buffer to each disk whose blocks are larger than a sector. Without one, such a disk accepts only
    /// whole blocks.
    pub fn allocate_bounce_buffers(&mut self, memory: &mut dyn IoMemory) {
        for (facts, emulation) in self.facts.iter().zip(&mut self.emulations) {
            if facts.is_some_and(|it| it.block_sectors > 1) && emulation.is_none() {
                let bounce = memory.take_buffer(IO_BOUNCE_BYTES);
                *emulation = bounce.map(|it| Box::new(SectorEmulation::new(it)));
            }
        }
    }

    /// Dispatches as many requests as each disk accepts.
    pub fn dispatch(&mut self, now: Instant, disks: &mut dyn Disks) {
        for (index, queue) in self.queues.iter_mut().enumerate() {
            if let Some(queue) = queue {
                let is_present = self.facts[index].is_some();
                let disk = disks.disk(index).filter(|_| is_present);
                match (disk, &mut self.emulations[index]) {
                    (Some(disk), Some(state)) => {
                        queue.step(now, Some(&mut EmulatedDisk { disk, state }))
                    }
                    (disk, _) => queue.step(now, disk),
                }
            }
        }
    }

    /// Returns the next completed request of any disk.
    pub fn take_completion(&mut self) -> Option<IoCompletion> {
        let mut queues = self.queues.iter_mut().flatten();
        queues.find_map(|queue| queue.take_completion())
    }

    pub fn are_empty(&self) -> bool {
        self.queues
            .iter()
            .flatten()
            .all(|it| it.free_slots() == IO_REQUESTS_MAX)
    }

    pub fn queue(&self, disk: usize) -> Option<&BlockQueue> {
        self.queues.get(disk)?.as_deref()
    }

    pub fn queue_mut(&mut self, disk: usize) -> Option<&mut BlockQueue> {
        self.queues.get_mut(disk)?.as_deref_mut()
    }

    #[inline(never)]
    fn new_queue(&self, now: Instant, policy: IoPolicy) -> Box<BlockQueue> {
        let mut queue = Box::new(BlockQueue::new(policy.new_scheduler()));
        queue.offload = self.offload.clone();
        for tenant in Tenant::all() {
            let limit = self.limits[tenant.index()];
            if limit.is_some() {
                queue.limits_mut().set_limit(now, tenant, limit);
            }
        }
        queue
    }

    /// Returns a disk's scheduling policy, or `None` if the index is out of range.
    pub fn policy(&self, disk: usize) -> Option<IoPolicy> {
        self.policies.get(disk).copied()
    }

    /// Sets a disk's scheduling policy. Returns `None` if the disk has no queue.
    pub fn set_policy(&mut self, now: Instant, disk: usize, policy: IoPolicy) -> Option<()> {
        self.queue_mut(disk)?
            .set_scheduler(now, policy.new_scheduler());
        self.policies[disk] = policy;
        Some(())
    }

    /// A tenant's limit per disk in bytes per second; `None` if unlimited.
    pub fn bandwidth_limit(&self, tenant: Tenant) -> Option<u64> {
        self.limits[tenant.index()]
    }

    /// A tenant's default priority.
    pub fn default_priority(&self, tenant: Tenant) -> IoPriority {
        if self.real_time_tenants.contains(&tenant) {
            IoPriority::REAL_TIME
        } else {
            IoPriority::DEFAULT
        }
    }

    /// Sets a tenant's bandwidth limit on each disk; `None` removes it.
    pub fn set_bandwidth_limit(&mut self, now: Instant, tenant: Tenant, bytes_per_s: Option<u64>) {
        self.limits[tenant.index()] = bytes_per_s;
        for queue in self.queues.iter_mut().flatten() {
            queue.limits_mut().set_limit(now, tenant, bytes_per_s);
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let queues = self.queues.iter().flatten();
        queues.filter_map(|queue| queue.next_deadline(now)).min()
    }

    pub fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        let queues = self.queues.iter().enumerate();
        for (index, queue) in queues.filter_map(|(index, queue)| Some((index, queue.as_ref()?))) {
            let name = Text::<8>::format(format_args!("disk{index}"));
            let labels = &[("disk", name.as_str())];
            let counts = queue.counts();
            counts.visit(labels, visit);
            let latency = counts.latency();
            let help = "From the arrival of a request to its answer.";
            emit(
                labels,
                visit,
                &[("disk_latency", help, Value::Distribution(&latency))],
            );
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        for queue in self.queues.iter().flatten() {
            visit(&queue.usage());
        }
    }
}

impl SubmitIo for BlockQueues {
    fn facts(&self, disk: usize) -> Option<DiskInfo> {
        *self.facts.get(disk)?
    }

    fn space(&self, disk: usize) -> usize {
        match self.facts(disk) {
            Some(_) => self.queue(disk).map_or(0, BlockQueue::free_slots),
            None => 0,
        }
    }

    fn submit(&mut self, now: Instant, mut request: IoRequest) -> Result<(), (IoError, IoRequest)> {
        let Some(facts) = self.facts(request.disk) else {
            return Err((IoError::NoDisk, request));
        };
        let owner = request.tag.owner;
        invariant!(
            !request.operation.is_mutating() || owner.may_write(request.disk),
            "{owner:?} writes to disk {} without permission",
            request.disk
        );
        let bytes_max = facts.transfer_bytes_max;
        let is_transfer = IoKind::of(request.operation) != IoKind::Other;
        let bytes = request.sectors.saturating_mul(SECTOR_BYTES as u64);
        if is_transfer && bytes > bytes_max as u64 {
            return Err((IoError::TooLong { bytes_max }, request));
        }
        if request.priority == IoPriority::DEFAULT {
            request.priority = self.default_priority(request.tenant);
        }
        match self.queue_mut(request.disk) {
            Some(queue) => queue.submit(now, request),
            None => Err((IoError::NoDisk, request)),
        }
    }
}
