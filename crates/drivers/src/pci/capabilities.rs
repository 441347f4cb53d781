//! The capability list of a function, with bounds checks.

use super::config::ConfigSpace;
use super::function::{Header, PciFunction, STATUS};
use rayos_base::fixed::Vec;

pub(crate) const MSI: u8 = 0x05;
pub(crate) const VENDOR: u8 = 0x09;
pub(crate) const EXPRESS: u8 = 0x10;
pub(crate) const MSIX: u8 = 0x11;

const HAS_LIST: u16 = 1 << 4;
const POINTER: u8 = 0x34;
/// Capabilities start after the header.
const FIRST: u8 = 0x40;
/// The most capabilities that fit after the header.
const CHAIN_MAX: usize = 48;

/// An entry of the capability list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capability {
    pub kind: u8,
    pub offset: u8,
    /// The upper half of its first word, after ID and next pointer.
    pub head: u16,
    /// The words after the first, for the capabilities that are used here.
    pub words: [u32; 4],
}

/// All capabilities with valid offsets.
#[derive(Clone, Debug, Default)]
pub struct Capabilities(Vec<Capability, CHAIN_MAX>);

impl Capabilities {
    /// Reads the list; a circular list is cut off.
    pub fn read(config: &dyn ConfigSpace, function: &PciFunction) -> Self {
        let address = function.address;
        let mut found = Self::default();
        let has_list = config.read_u16(address, STATUS) & HAS_LIST != 0;
        if !has_list || matches!(function.header, Header::Other(_)) {
            return found;
        }
        let mut offset = config.read_u8(address, POINTER) & !3;
        while offset >= FIRST && !found.0.is_full() {
            let head = config.read_u32(address, offset);
            if head == u32::MAX {
                break;
            }
            let count = match head as u8 {
                VENDOR => 4,
                MSIX => 1,
                _ => 0,
            };
            let mut words = [0; 4];
            for (index, word) in words.iter_mut().enumerate().take(count) {
                let word_offset = usize::from(offset) + 4 + 4 * index;
                *word = u8::try_from(word_offset)
                    .map_or(0, |word_offset| config.read_u32(address, word_offset));
            }
            // Cannot fail: the loop condition checks for space.
            let _ = found.0.push(Capability {
                kind: head as u8,
                offset,
                head: (head >> 16) as u16,
                words,
            });
            offset = (head >> 8) as u8 & !3;
        }
        found
    }

    pub fn iter(&self) -> impl Iterator<Item = &Capability> {
        self.0.iter()
    }

    /// The first capability of the given kind.
    pub fn find(&self, kind: u8) -> Option<&Capability> {
        self.iter().find(|capability| capability.kind == kind)
    }

    /// The BARs with virtio registers or the MSI-X table.
    pub(crate) fn needed_bars(&self) -> impl Iterator<Item = u8> {
        const REGISTERS: core::ops::RangeInclusive<u16> = 1..=4;
        self.iter().filter_map(|capability| match capability.kind {
            VENDOR if REGISTERS.contains(&(capability.head >> 8)) => {
                Some(capability.words[0] as u8)
            }
            MSIX => Some((capability.words[0] & 7) as u8),
            _ => None,
        })
    }
}
