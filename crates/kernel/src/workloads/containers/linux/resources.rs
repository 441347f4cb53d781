//! What a Linux container reserves, and what it may use.

use crate::workloads::containers::{ContainerSettings, ContainerTable};
use crate::workloads::name::Name;
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::with_overhead;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::ByteSize;
use rayos_base::sorted::SortedMap;
use rayos_init_protocol::ContainerResources;
use rayos_planner::state::ReplicaId;
use rayos_reconciler::State;
use rayos_service_spec::resources::CpuReservation;

/// The smallest memory limit, as in Docker.
pub(super) const MEMORY_BYTES_MIN: usize = 6 << 20;
const RESERVATION_BYTES_MIN: usize = 8 << 20;
/// The memory limit of a Linux container that has no `--memory`, if a user with projects defines its service.
pub(crate) const MEMORY_BYTES_DEFAULT: usize = 256 << 20;

impl ContainerSettings {
    fn reservation_bytes(&self) -> usize {
        let resources = &self.spec.resources;
        let bytes = resources
            .memory_bytes
            .max(resources.memory_reservation_bytes);
        RESERVATION_BYTES_MIN.max(bytes.unwrap_or(0) as usize)
    }

    /// The memory that a node sets aside for the container, including the overhead of its sandbox.
    pub(crate) fn linux_reserved_bytes(&self) -> usize {
        with_overhead(self.reservation_bytes())
    }

    /// Sets `--memory-reservation` to its default if it is unset. Only Linux services have this option, so it also
    /// marks the service as a Linux service. The mark is needed because the image's entry in the configuration, which
    /// says whether the image is for Linux, can be removed while the service exists.
    pub(crate) fn pin_reservation(&mut self) {
        let reservation = &mut self.spec.resources.memory_reservation_bytes;
        reservation.get_or_insert(RESERVATION_BYTES_MIN as u64);
    }

    /// Names the limits that a quota adds to those that the author has set.
    pub(crate) fn quota_warnings(&self, has_default_memory: bool) -> Vec<String> {
        let resources = &self.spec.resources;
        let mut warnings = Vec::new();
        if has_default_memory && let Some(bytes) = resources.memory_bytes {
            warnings.push(format!(
                "your quota limits a container to {} of memory by default; choose a limit with mem_limit or --memory",
                ByteSize(bytes)
            ));
        }
        if resources.disk_bytes.is_none() && !self.spec.mounts.volumes.is_empty() {
            warnings.push("new volumes grow as they fill, but only within your quota".into());
        }
        warnings
    }

    pub(crate) fn linux_resources(&self) -> ContainerResources {
        let resources = &self.spec.resources;
        ContainerResources {
            memory_limit_bytes: resources.memory_bytes,
            memory_reservation_bytes: self.reservation_bytes() as u64,
            cpu_percent: resources.cpu_percent(),
            pids_limit: resources.pids_limit,
        }
    }
}

impl ContainerTable {
    /// Returns the sandboxes whose running containers reserve processor time, each with the sum of these reservations.
    /// A container that starts or stops has none, because its budget could be too small to finish in time on a busy
    /// node.
    pub(crate) fn cpu_reservations(&self) -> Vec<(Name, CpuReservation)> {
        let mut sandboxes = Vec::<(Name, CpuReservation)>::new();
        for container in self.listed().filter(|it| it.state() == State::Running) {
            let Some(reservation) = container.settings.spec.resources.cpu_reservation() else {
                continue;
            };
            let Some(init) = container.member().and_then(|it| it.init().ok()) else {
                continue;
            };

            let name = init.sandbox.name();
            match sandboxes.iter_mut().find(|(known, _)| known == name) {
                Some((_, sum)) => *sum = sum.plus(reservation),
                None => sandboxes.push((name.clone(), reservation)),
            }
        }
        sandboxes
    }

    /// Returns the memory that each scheduled Linux container needs. The containers of a sandbox get equal shares,
    /// because only the sandbox's total is measured by the node.
    pub(crate) fn memory_needs(&self, guests: &Guests) -> SortedMap<ReplicaId, u64> {
        let mut members = Vec::new();
        for container in self.listed().filter(|it| it.settings.parent.is_none()) {
            let init = container.member().and_then(|it| it.init().ok());
            if container.is_serving()
                && let Some(init) = init
            {
                members.push((&container.settings, init.sandbox.name().clone()));
            }
        }

        let mut needs = SortedMap::new();
        for (settings, sandbox) in &members {
            if let Some(replica) = &settings.replica {
                let count = members.iter().filter(|(_, other)| other == sandbox).count();
                let bytes = guests.needed_bytes(sandbox.as_str()) / count;
                needs.insert(replica.id, bytes as u64);
            }
        }
        needs
    }
}
