//! What a Linux container reserves, and what it may use.

use crate::subsystem::KernelContext;
use crate::workloads::containers::{ContainerOptions, ContainerSettings, volumes};
use crate::workloads::vm::sandbox::with_overhead;
use alloc::format;
use rayos_oci::ContainerResources;

/// The smallest memory limit, as in Docker.
pub(super) const MEMORY_BYTES_MIN: usize = 6 << 20;
const RESERVATION_BYTES_MIN: usize = 8 << 20;
/// The default memory limit for users with a quota.
pub(super) const MEMORY_BYTES_DEFAULT: usize = 256 << 20;

impl ContainerSettings {
    fn reservation_bytes(&self) -> usize {
        let bytes = self.memory_bytes.max(self.memory_reservation_bytes);
        bytes.max(RESERVATION_BYTES_MIN)
    }

    /// The memory that a node sets aside for the container, including the overhead of its virtual machine.
    pub(crate) fn linux_reserved_bytes(&self) -> usize {
        with_overhead(self.reservation_bytes())
    }

    /// Sets `--memory-reservation` to its default if it is unset. The option marks a service as a Linux service, so its
    /// requirements stay the same when its image loses its name and drops out of the configuration.
    pub(crate) fn pin_reservation(&mut self) {
        if self.memory_reservation_bytes == 0 {
            let size = format!("{}M", RESERVATION_BYTES_MIN >> 20);
            // Ignore the error, which occurs only if the container has too many options.
            let _ = self.apply_option("--memory-reservation", Some(&size), ContainerOptions::All);
        }
    }

    pub(crate) fn linux_resources(&self, cx: &KernelContext) -> ContainerResources {
        let memory_reservation_bytes = self.reservation_bytes() as u64;
        let memory_limit_bytes = match self.memory_bytes {
            // A user with a quota gets no more than they are charged for.
            0 => volumes::user_of(cx, self).map(|_| memory_reservation_bytes),
            bytes => Some(bytes as u64),
        };
        ContainerResources {
            memory_limit_bytes,
            memory_reservation_bytes,
            cpu_percent: self.cpu_percent,
            pids_limit: self.pids_limit,
        }
    }
}
