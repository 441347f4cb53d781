//! The NUMA topology reported by the firmware.
//!
//! Limits: `NUMA_RANGES_MAX` ranges; memory and cores beyond the tables belong to no node.

use crate::fixed::Vec;
use crate::limits::{CORES_MAX, NUMA_RANGES_MAX};
use core::ops::Range;

/// The NUMA nodes of memory and cores. The topology is empty if the firmware reports none.
#[derive(Clone, Debug, Default)]
pub struct NumaTopology {
    /// Ranges of physical memory, each with its NUMA node.
    pub ranges: Vec<(Range<u64>, u32), NUMA_RANGES_MAX>,
    /// Local APIC IDs, each with the core's NUMA node.
    pub cores: Vec<(u32, u32), CORES_MAX>,
}

impl NumaTopology {
    pub fn node_of_core(&self, apic_id: u32) -> Option<u32> {
        Some(self.cores.iter().find(|it| it.0 == apic_id)?.1)
    }

    pub fn node_of_address(&self, address: u64) -> Option<u32> {
        Some(self.ranges.iter().find(|it| it.0.contains(&address))?.1)
    }

    pub fn ranges_of(&self, node: u32) -> impl Iterator<Item = Range<u64>> {
        let own = self.ranges.iter().filter(move |it| it.1 == node);
        own.map(|it| it.0.clone())
    }
}
