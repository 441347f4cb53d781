//! The sector of an installed disk that says which kernel boots.
//!
//! An update replaces the kernel but not the loader, so fields may be added at the end and must never move.

use crate::{SECTOR_BYTES, UpdatePackage, field, record};

const MAGIC: &[u8; 16] = b"RAYOS UPDATES 1\0";
/// Offset of the disk GUID in the GPT header. Each installation has a new GUID.
const GUID_AT: usize = 56;
pub(crate) const TRIAL_AT: usize = 32;
const SLOTS_AT: usize = 40;
const SLOT_BYTES: usize = 80;
const DIGESTS_AT: usize = SLOTS_AT + 2 * SLOT_BYTES;
const SIGNATURES_AT: usize = DIGESTS_AT + 2 * 32;
const BODY_BYTES_AT: usize = SIGNATURES_AT + 2 * 64;
const INDEX_DIGESTS_AT: usize = BODY_BYTES_AT + 2 * 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrialState {
    None,
    /// The new kernel will be tried at the next boot.
    Pending,
    Started,
    Failed,
    /// The new kernel is in its slot, but no boot tries it yet.
    Staged,
}

impl TrialState {
    pub(crate) const fn parse(byte: u8) -> Self {
        match byte {
            0 => Self::None,
            1 => Self::Pending,
            2 => Self::Started,
            4 => Self::Staged,
            _ => Self::Failed,
        }
    }
}

/// A kernel stored on the disk. A length of 0 refers to the kernel from the original installation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KernelSlot {
    pub sector: u64,
    pub package: UpdatePackage,
}

impl KernelSlot {
    fn parse(sector: &[u8; SECTOR_BYTES], index: usize) -> Self {
        let at = SLOTS_AT + index * SLOT_BYTES;
        Self {
            sector: u64::from_le_bytes(field(sector, at)),
            package: UpdatePackage {
                bytes: u64::from_le_bytes(field(sector, at + 8)),
                code: field(sector, at + 16),
                name: field(sector, at + 48),
                digest: field(sector, DIGESTS_AT + index * 32),
                signature: field(sector, SIGNATURES_AT + index * 64),
                body_bytes: u64::from_le_bytes(field(sector, BODY_BYTES_AT + index * 8)),
                index_digest: field(sector, INDEX_DIGESTS_AT + index * 32),
            },
        }
    }

    fn to_bytes(self) -> [u8; SLOT_BYTES] {
        let numbers = [self.sector, self.package.bytes].map(u64::to_le_bytes);
        record(&[
            numbers.as_flattened(),
            &self.package.code,
            &self.package.name,
        ])
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BootState {
    guid: [u8; 16],
    pub trial: TrialState,
    /// Whether the new kernel is confirmed only after it gets an IP address. This is set if the node had an address
    /// when the update was installed.
    pub needs_address: bool,
    /// Whether the new kernel is confirmed only together with those of all other nodes.
    pub needs_cluster: bool,
    pub good: KernelSlot,
    pub new: KernelSlot,
}

impl BootState {
    /// The 512-byte sector that holds the state. It is the last one before the first partition.
    pub const SECTOR: u64 = 2047;

    /// Parses the boot state. A sector that is not from this installation means that there is no update.
    pub fn parse(table_header: &[u8], sector: &[u8]) -> Option<Self> {
        let guid = *table_header.get(GUID_AT..)?.first_chunk()?;
        let sector = if sector.starts_with([*MAGIC, guid].as_flattened()) {
            sector.first_chunk()?
        } else {
            &[0; SECTOR_BYTES]
        };
        Some(Self {
            guid,
            trial: TrialState::parse(sector[TRIAL_AT]),
            needs_address: sector[TRIAL_AT + 1] != 0,
            needs_cluster: sector[TRIAL_AT + 2] != 0,
            good: KernelSlot::parse(sector, 0),
            new: KernelSlot::parse(sector, 1),
        })
    }

    pub fn to_bytes(&self) -> [u8; SECTOR_BYTES] {
        let flags = [
            self.trial as u8,
            self.needs_address.into(),
            self.needs_cluster.into(),
        ];
        record(&[
            &record::<SLOTS_AT>(&[MAGIC, &self.guid, &flags]),
            &self.good.to_bytes(),
            &self.new.to_bytes(),
            &self.good.package.digest,
            &self.new.package.digest,
            &self.good.package.signature,
            &self.new.package.signature,
            &self.good.package.body_bytes.to_le_bytes(),
            &self.new.package.body_bytes.to_le_bytes(),
            &self.good.package.index_digest,
            &self.new.package.index_digest,
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_belongs_to_one_installation() {
        let mut state = BootState::parse(&[7; 512], &[0; 512]).unwrap();
        state.trial = TrialState::Pending;
        let index = crate::BundleIndex::of(b"compiler", b"runtime");
        state.new = KernelSlot {
            sector: 9,
            package: UpdatePackage::sign(b"12345", &index, [3; 32], "x", &[1; 32]),
        };
        let sector = state.to_bytes();
        // The offsets that installed loaders read.
        assert_eq!((sector[32], sector[120], sector[128]), (1, 9, 5));
        assert_eq!(BootState::parse(&[7; 512], &sector), Some(state));
        let foreign = BootState::parse(&[8; 512], &sector).unwrap();
        assert_eq!(
            (foreign.trial, foreign.new.package.bytes),
            (TrialState::None, 0)
        );
    }
}
