//! The specification of a virtual machine.
//!
//! The kernel parses and validates it, because the limits come from the hypervisor.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;
use rayos_base::digest::Hex;
use rayos_base::sort::IndirectSort;
use serde::{Deserialize, Serialize};

/// What a virtual machine boots, and which hardware it has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VmSpec {
    /// Empty if the VM boots from its disk.
    pub kernel: String,
    /// The file that holds the initial RAM disk, or empty if there is none.
    pub initrd: String,
    pub memory_bytes: usize,
    /// The volume that backs the disk; empty if there is none.
    pub volume: String,
    /// The logical sector size of the disk that `volume` backs, or `None` for the default.
    pub sector_bytes: Option<usize>,
    /// Whether the end of `volume` holds the seed: the data from which cloud-init configures the guest. The guest sees
    /// the seed as a second, read-only disk. The seed shares the volume so that every clone, snapshot and migration
    /// includes it.
    pub has_seed: bool,
    /// The virtual network, or the node's network card (such as `eth0` or `uplink`), to which the VM is connected.
    /// Empty if the VM has no network.
    pub port: String,
    pub command_line: String,
    pub processors: usize,
    pub mac: Option<[u8; 6]>,
    pub display: Option<(u16, u16)>,
    /// The zone (a named group of VMs) or the other VM from which this VM inherits its rules for capabilities, quotas
    /// and packet filters. Empty if there is none.
    pub parent: String,
    /// The options as the user spelled them, such as `mem=128`, which the configuration and `vm stats` repeat. The
    /// words are sorted, so that the order in which a user gave them does not affect comparisons.
    pub spelling: Vec<String>,
}

impl VmSpec {
    /// Whether the VM has a disk or a fixed MAC address. Two replicas cannot use either at the same time.
    pub const fn has_disk_or_mac(&self) -> bool {
        !self.volume.is_empty() || self.mac.is_some()
    }

    /// Assigns a random, locally administered MAC address.
    pub fn assign_mac(&mut self, random: [u8; 4]) {
        let mut mac = [0x52, 0x59, 0, 0, 0, 0];
        mac[2..].copy_from_slice(&random);
        self.mac = Some(mac);
        self.spell("mac=", Hex(&mac));
    }

    pub fn set_parent(&mut self, parent: &str) {
        self.parent = parent.into();
        self.spell("parent=", parent);
    }

    pub fn set_volume(&mut self, volume: &str) {
        self.volume = volume.into();
        self.spell("disk=", volume);
    }

    /// Stores the option `name` (such as `mac=`) with `value` in `spelling`, replacing any earlier value.
    pub fn spell(&mut self, name: &str, value: impl Display) {
        self.spelling.retain(|it| !it.starts_with(name));
        self.spelling.push(format!("{name}{value}"));
        self.spelling.sort_indirect();
    }
}
