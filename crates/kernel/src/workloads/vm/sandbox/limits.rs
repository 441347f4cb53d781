//! The size of a sandbox, and how much of it its containers may use.
//!
//! The *cache allowance* is the memory that the node lets a sandbox use for caches, beyond what its containers have
//! reserved.

use crate::subsystem::KernelContext;
use crate::workloads::vm::settings::PROCESSORS_MAX;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::{
    CacheAllowance, Event, HostRequest, INIT_CACHE_BYTES_MAX, PORT, decode, encode,
};
use rayos_platform::memory::guest::MemoryQuota;
use rayos_vmm::devices::vsock::{Vsock, VsockStream};

/// Linux manages memory in sections of this size.
const SECTION_BYTES: usize = 128 << 20;
/// The fixed part of the memory that Linux and the init need for themselves. The variable part is 1/`OVERHEAD_DIVISOR`
/// of the memory that they manage.
const OVERHEAD_BYTES: usize = 16 << 20;
const OVERHEAD_DIVISOR: usize = 32;
/// Extra room in a sandbox's memory limit, for the caches of the init process and of file system journals.
const SLACK_BYTES: usize = 3 * INIT_CACHE_BYTES_MAX as usize;
/// The cache allowance is rounded down to a multiple of this size, so that it changes less often. Sending a new
/// allowance wakes the sandbox's VM.
const CACHE_STEP_BYTES: usize = 8 << 20;
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub struct SandboxLimits {
    /// The CPU limit, in percent of one core.
    pub cpu_percent: Option<u64>,
    pub is_paused: bool,
    /// The memory that is guaranteed to the containers. Neither this field nor `memory_limit_bytes` includes the memory
    /// that Linux itself needs.
    pub memory_reservation_bytes: usize,
    pub memory_limit_bytes: Option<usize>,
}

/// Tells a sandbox's init process how much memory the guest may use for caches.
pub(super) struct CacheNotifier {
    stream: VsockStream,
    connected_at: Instant,
    sent: Option<CacheAllowance>,
}

/// Returns the nominal memory size and the number of vCPUs, which are the same for every sandbox. A sandbox gets all of
/// the node's memory except the kernel's heap, and one vCPU for each core that runs jobs, up to `PROCESSORS_MAX`.
pub(super) fn nominal_size(cx: &KernelContext) -> (usize, usize) {
    let memory = cx.memory();
    let bytes = memory.total_bytes.saturating_sub(memory.heap_bytes) as usize;
    let processors = worker_count(cx).min(PROCESSORS_MAX);
    (bytes.next_multiple_of(SECTION_BYTES), processors)
}

/// The number of cores that run jobs. The first core is left to the control loop, unless it is the only one.
pub fn worker_count(cx: &KernelContext) -> usize {
    cx.cpu().cores.len().max(2) - 1
}

/// Returns `bytes` of container memory plus the memory that Linux and the init need to run that container.
pub const fn with_overhead(bytes: usize) -> usize {
    bytes.saturating_add(OVERHEAD_BYTES + bytes / OVERHEAD_DIVISOR)
}

impl SandboxLimits {
    /// The limits of a sandbox that runs no container, because its init only unpacks image layers or serves files. The
    /// init may use one core and `memory_bytes`.
    pub const fn of_init(memory_bytes: usize) -> Self {
        Self {
            cpu_percent: Some(100),
            is_paused: false,
            memory_reservation_bytes: 0,
            memory_limit_bytes: Some(memory_bytes),
        }
    }

    /// Adds up the limits of two containers that run in the same sandbox. If either container has no limit for a
    /// resource, the sum has none either.
    pub fn plus(self, other: Self) -> Self {
        let percents = self.cpu_percent.zip(other.cpu_percent);
        let limits = self.memory_limit_bytes.zip(other.memory_limit_bytes);
        Self {
            cpu_percent: percents.map(|(first, second)| first + second),
            is_paused: self.is_paused && other.is_paused,
            memory_reservation_bytes: self.memory_reservation_bytes
                + other.memory_reservation_bytes,
            memory_limit_bytes: limits.map(|(first, second)| first + second),
        }
    }

    /// Sets in `quota` the memory that the node guarantees to the VM, and the most that the VM may use. `nominal_bytes`
    /// is the VM's nominal size.
    ///
    /// The VM's limit only guards against a hostile guest kernel, so it is set too high for an honest kernel to reach.
    /// It includes twice the containers' limit, because Linux may hold as many freed pages as used ones before it
    /// returns them to the node. It also includes a fraction of `nominal_bytes`, because Linux eventually writes to its
    /// `struct page` for every page of the VM.
    pub(super) fn update_quota(&self, quota: &mut MemoryQuota, nominal_bytes: usize) {
        quota.guaranteed_bytes = with_overhead(self.memory_reservation_bytes);
        let limit_bytes = match self.memory_limit_bytes {
            Some(bytes) => {
                2 * with_overhead(bytes) + SLACK_BYTES + nominal_bytes / OVERHEAD_DIVISOR
            }
            None => usize::MAX,
        };
        // Never lower the limit. When a container is removed, the guest returns its pages only after a delay, and would
        // exceed a lower limit until then.
        quota.limit_bytes = quota.limit_bytes.max(Some(limit_bytes));
    }
}

impl CacheNotifier {
    pub(super) fn connect(vsock: &Vsock, now: Instant) -> Self {
        let stream = vsock.connect(PORT);
        stream.write_all(&encode(&HostRequest::LimitCaches));
        Self {
            stream,
            connected_at: now,
            sent: None,
        }
    }

    /// The size of the caches that the guest could drop, if its init process has sent a new report.
    pub(super) fn take_reclaimable_bytes(&self) -> Option<usize> {
        let mut latest = None;
        self.stream.read(|received| {
            let mut taken = 0;
            while let Ok(Some((Event::Reclaimable(bytes), length))) = decode(&received[taken..]) {
                latest = Some(bytes as usize);
                taken += length;
            }
            taken
        });
        latest
    }

    pub(super) fn step(
        &mut self,
        vsock: &Vsock,
        now: Instant,
        limits: SandboxLimits,
        offered_bytes: usize,
        is_oom_victim: bool,
    ) {
        if self.stream.is_peer_finished() && now >= self.connected_at + RECONNECT_INTERVAL {
            *self = Self::connect(vsock, now);
        }

        let mut cache_bytes = (offered_bytes - offered_bytes % CACHE_STEP_BYTES) as u64;
        if limits.memory_limit_bytes.is_some() {
            cache_bytes = cache_bytes.min(INIT_CACHE_BYTES_MAX);
        }
        let allowance = CacheAllowance {
            reserved_bytes: limits.memory_reservation_bytes as u64,
            cache_bytes,
            is_oom_victim,
        };

        let is_current = self.sent.is_some_and(|sent| {
            let is_close = sent.cache_bytes.abs_diff(cache_bytes) <= sent.cache_bytes / 4;
            is_close
                && sent.reserved_bytes == allowance.reserved_bytes
                && sent.is_oom_victim == is_oom_victim
        });
        if !is_current && self.stream.has_room() {
            self.stream.write_all(&encode(&allowance));
            self.sent = Some(allowance);
        }
    }
}
