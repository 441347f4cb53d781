//! Describes what is at an address, for fault reports.

use super::layout::{DEVICES_BASE, DIRECT_BASE, HEAP_BASE, PAGE_BYTES, PROGRAMS_BASE, STACKS_BASE};
use super::owner::{MEMORY, Memory};
use super::stacks::{self, StackOwner};
use super::{early_stack, image};

/// The memory area that an address belongs to.
#[derive(Clone, Debug)]
pub enum AddressKind {
    Null,
    StackGuard(StackOwner),
    Stack(StackOwner),
    UnusedStackSlot,
    Heap,
    Program,
    Device(&'static str),
    Unmapped(&'static str),
    DirectMap,
    Segment(&'static str),
    NoArea,
    /// The address could not be looked up, because the memory lock was held when the fault occurred.
    Unknown,
}

impl core::fmt::Display for AddressKind {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Null => f.write_str("null pointer"),
            Self::StackGuard(owner) => write!(
                f,
                "guard page below the stack of \"{owner}\": stack overflow"
            ),
            Self::Stack(owner) => write!(f, "stack of \"{owner}\""),
            Self::UnusedStackSlot => f.write_str("unused stack slot"),
            Self::Heap => f.write_str("heap"),
            Self::Program => f.write_str("area for programs"),
            Self::Device(name) => write!(f, "registers of {name}"),
            Self::Unmapped(area) => write!(f, "unmapped part of {area}"),
            Self::DirectMap => f.write_str("direct map of physical memory"),
            Self::Segment(name) => write!(f, "kernel {name} segment"),
            Self::NoArea => f.write_str("no known area"),
            Self::Unknown => f.write_str("unknown area (the memory map is locked)"),
        }
    }
}

/// Describes an address; does not wait for a lock that the faulting code may hold.
pub fn classify_address(address: u64) -> AddressKind {
    if address - address % PAGE_BYTES == early_stack::guard_page() {
        return AddressKind::StackGuard(StackOwner::truncated("boot"));
    }
    MEMORY
        .try_with(|memory| {
            memory
                .as_ref()
                .map_or(AddressKind::NoArea, |memory| kind_of(memory, address))
        })
        .unwrap_or(AddressKind::Unknown)
}

fn kind_of(memory: &Memory, address: u64) -> AddressKind {
    let is_stack = (STACKS_BASE..stacks::area_end()).contains(&address);
    let segment = image::segments()
        .into_iter()
        .find(|segment| (segment.start..segment.end).contains(&address));
    if let Some(segment) = segment {
        return AddressKind::Segment(segment.name);
    }

    match address {
        0..PAGE_BYTES => AddressKind::Null,
        _ if is_stack => match memory.slots.find(address) {
            Some((owner, true)) => AddressKind::StackGuard(owner.clone()),
            Some((owner, false)) => AddressKind::Stack(owner.clone()),
            None => AddressKind::UnusedStackSlot,
        },
        PROGRAMS_BASE..STACKS_BASE => AddressKind::Program,
        HEAP_BASE..PROGRAMS_BASE => {
            if super::address_space::is_mapped(address, 1) {
                AddressKind::Heap
            } else {
                AddressKind::Unmapped("the heap")
            }
        }
        DEVICES_BASE.. => {
            let mut ranges = memory.devices.ranges().iter();
            let range = ranges
                .find(|range| (range.address..range.address + range.bytes).contains(&address));
            range.map_or(AddressKind::Unmapped("the device area"), |range| {
                AddressKind::Device(range.name)
            })
        }
        DIRECT_BASE..HEAP_BASE => {
            if super::address_space::is_mapped(address, 1) {
                AddressKind::DirectMap
            } else {
                AddressKind::Unmapped("the direct map")
            }
        }
        _ => AddressKind::NoArea,
    }
}
