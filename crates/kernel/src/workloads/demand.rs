//! The node resources that a workload needs, for the quotas of users.

use crate::storage::bundle;
use crate::subsystem::KernelContext;
use rayos_config::{Claim, Configuration, ResourceKey};
use rayos_service_spec::runtime::RuntimeKind;

/// An amount of each resource that workloads compete for. Tenant numbers are limited too, but need no field, because
/// each container and each virtual machine takes exactly one.
#[derive(Clone, Copy, Default)]
pub(super) struct Demand {
    /// Memory in the kernel's heap, for interpreted WebAssembly programs.
    pub heap_bytes: usize,
    /// Memory outside of the heap, for compiled WebAssembly programs and virtual machines.
    pub memory_bytes: usize,
    pub cpu_percent: usize,
    pub real_time_percent: usize,
    pub containers: usize,
    pub machines: usize,
    pub ports: usize,
    /// The disk space that the scheduler reserves for a replica.
    pub disk_bytes: usize,
    pub network_bytes_per_s: usize,
}

impl Demand {
    pub(super) fn of_machine(memory_bytes: usize) -> Self {
        Self {
            memory_bytes,
            machines: 1,
            ..Self::default()
        }
    }

    /// The demand of a container with `bytes` of memory. Its sandbox, if it has one, counts as a virtual machine.
    pub(super) fn of_container(cx: &KernelContext, bytes: usize, runtime: RuntimeKind) -> Self {
        let has_sandbox = runtime.features().has_sandbox;
        let mut demand = Self {
            containers: 1,
            machines: usize::from(has_sandbox),
            ..Self::default()
        };
        if has_sandbox || bundle::has_compiler(cx) {
            demand.memory_bytes = bytes;
        } else {
            demand.heap_bytes = bytes;
        }
        demand
    }

    /// Applies `operation` to each pair of amounts.
    pub(super) fn combine(self, other: Self, operation: impl Fn(usize, usize) -> usize) -> Self {
        Self {
            heap_bytes: operation(self.heap_bytes, other.heap_bytes),
            memory_bytes: operation(self.memory_bytes, other.memory_bytes),
            cpu_percent: operation(self.cpu_percent, other.cpu_percent),
            real_time_percent: operation(self.real_time_percent, other.real_time_percent),
            containers: operation(self.containers, other.containers),
            machines: operation(self.machines, other.machines),
            ports: operation(self.ports, other.ports),
            disk_bytes: operation(self.disk_bytes, other.disk_bytes),
            network_bytes_per_s: operation(self.network_bytes_per_s, other.network_bytes_per_s),
        }
    }

    pub(super) fn times(self, count: usize) -> Self {
        Self {
            heap_bytes: self.heap_bytes.saturating_mul(count),
            memory_bytes: self.memory_bytes.saturating_mul(count),
            cpu_percent: self.cpu_percent.saturating_mul(count),
            real_time_percent: self.real_time_percent.saturating_mul(count),
            containers: self.containers.saturating_mul(count),
            machines: self.machines.saturating_mul(count),
            ports: self.ports.saturating_mul(count),
            disk_bytes: self.disk_bytes.saturating_mul(count),
            network_bytes_per_s: self.network_bytes_per_s.saturating_mul(count),
        }
    }

    pub(super) fn claims(self, capacity: Self) -> impl Iterator<Item = Claim> {
        let claim = |what, amount: fn(Self) -> usize| {
            (amount(self) > 0).then(|| Claim::new(what, amount(capacity), amount(self)))
        };
        let claims = [
            claim("bytes of memory for interpreted programs", |it| {
                it.heap_bytes
            }),
            claim("bytes of memory for workloads", |it| it.memory_bytes),
            claim("CPU reservations", |it| it.cpu_percent),
            claim("real-time reservations", |it| it.real_time_percent),
            claim("containers", |it| it.containers),
            claim("virtual machines", |it| it.machines),
            claim("ports", |it| it.ports),
            claim("reservations of disk space", |it| it.disk_bytes),
            claim("reservations of bandwidth", |it| it.network_bytes_per_s),
        ];
        claims.into_iter().flatten()
    }
}

/// Whether the workload `key` exists and is charged to no user, as an admin's workloads are. Such a workload takes
/// memory only while it runs. A user's workload keeps its memory while it is stopped, so that it can start at any time.
pub(super) fn is_uncharged(current: &Configuration, key: &ResourceKey) -> bool {
    current.raw(key).is_some() && current.owner(key).is_none()
}
