//! A VM as a stream of records, for snapshots and migration.
//!
//! A record consists of its kind (1 byte), a number (8 bytes), the length of its payload (4 bytes) and the payload. The
//! meaning of the number depends on the kind.

use super::resources::VmConfig;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_config::{Configuration, Resource};
use rayos_platform::memory::guest::PAGE_BYTES;
use rayos_vmm::STATE_DAMAGED;
use serde::{Deserialize, Serialize};

/// The format version. Change it whenever a saved structure changes.
pub const FORMAT: u64 = u64::from_le_bytes(*b"RayOSVM8");
pub const EMPTY_PAGE: &[u8; PAGE_BYTES] = &[0; PAGE_BYTES];
pub const RECORD_BYTES_MAX: usize = 1 << 20;
/// The maximum number of memory pages that a snapshot or a migration encodes in one pass of the control loop.
pub const PAGES_PER_TICK: usize = 32;
const HEADER_BYTES: usize = 13;
/// A page is compared with its previous contents in *lines* of this many bytes. Only the lines that differ are encoded.
const LINE_BYTES: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VmRecordKind {
    /// A `VmManifest`. The record's number holds the format version.
    Manifest = 1,
    /// Guest memory contents. The record's number is their guest-physical address.
    Memory,
    /// A chunk (a range of blocks) of a disk; see `disk_number`. In a migration, an empty payload stands for zeros.
    Disk,
    /// State of vCPUs and devices; the last record of a snapshot.
    State,
    /// A network frame that reached the source but was not delivered to the guest. The record's number is 1 if the
    /// frame's checksum has yet to be computed.
    Frame,
    /// The source will never run the VM again, so the destination may run it. The record's number is 1 if the VM was
    /// paused. For a sandbox, it is the number of lost connections.
    Commit,
    /// Asks the destination to answer with `Done` once it has applied all earlier records and flushed the disk.
    Sync,
    Done,
    /// The destination has aborted the migration. The payload is the reason.
    Refused,
    /// Describes a sandbox, in place of a `Manifest`. The record's number holds the format version.
    Offer,
}

#[derive(Default, Serialize, Deserialize)]
pub struct VmManifest {
    pub name: String,
    /// The options of `vm create`. The reader parses them, which validates them too.
    pub options: Vec<String>,
    pub is_scheduled: bool,
    /// The VM's capability, quota and packet filter rules, except those that it inherits from a zone (a group of VMs).
    pub rules: Vec<String>,
    pub disk_blocks: u64,
    pub digest: Digest,
    /// The user who owns a migrating VM. The VM counts against that user's quota on the destination too.
    pub owner: Option<String>,
}

impl VmManifest {
    /// Returns a manifest with the name and the owner of a VM that is about to migrate. The caller fills in the rest.
    pub fn for_migration(name: &str, config: &Configuration) -> Self {
        Self {
            name: name.into(),
            owner: config.owner(&config.key(VmConfig::KIND, name)),
            ..Self::default()
        }
    }

    /// Records in the destination's `config` that the migrated VM has the same owner as on the source.
    pub fn restore_owner(&self, config: &mut Configuration) {
        if let Some(owner) = &self.owner {
            config.set_owner(&config.key(VmConfig::KIND, &self.name), owner);
        }
    }

    pub fn parse(number: u64, bytes: &[u8]) -> Result<Self, &'static str> {
        match number {
            FORMAT => postcard::from_bytes(bytes).map_err(|_| STATE_DAMAGED),
            _ => Err("the machine was saved by another version of RayOS"),
        }
    }
}

#[derive(Default)]
pub struct VmRecordBuffer {
    pub bytes: Vec<u8>,
    /// The number of leading bytes that have already been returned as records.
    taken: usize,
}

impl VmRecordBuffer {
    pub fn with_manifest(manifest: &VmManifest) -> Self {
        let mut records = Self::default();
        records.put_record(
            VmRecordKind::Manifest,
            FORMAT,
            &postcard::to_vec(manifest).unwrap_or_default(),
        );
        records
    }

    pub fn put_record(&mut self, kind: VmRecordKind, number: u64, bytes: &[u8]) {
        self.bytes.push(kind as u8);
        self.bytes.extend_from_slice(&number.to_le_bytes());
        self.bytes
            .extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends `Memory` records for the guest page `number`. `known` is what the reader of the records already has for
    /// that page. Only the parts of `page` that differ from `known` are encoded, or the whole page if `known` is
    /// `None`.
    pub fn put_page(
        &mut self,
        number: u32,
        page: &[u8; PAGE_BYTES],
        known: Option<&[u8; PAGE_BYTES]>,
    ) {
        let line =
            |page: &[u8; PAGE_BYTES], at: usize| page[at..].first_chunk::<LINE_BYTES>().copied();
        let mut start = 0;
        for at in (0..=PAGE_BYTES).step_by(LINE_BYTES) {
            if at == PAGE_BYTES || known.is_some_and(|known| line(known, at) == line(page, at)) {
                if start < at {
                    self.put_record(
                        VmRecordKind::Memory,
                        (number as usize * PAGE_BYTES + start) as u64,
                        &page[start..at],
                    );
                }
                start = at + LINE_BYTES;
            }
        }
    }

    pub fn feed(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.taken);
        self.taken = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// The next record, once it is complete.
    pub fn next_record(&mut self) -> Result<Option<VmRecord<'_>>, &'static str> {
        use VmRecordKind::{
            Commit, Disk, Done, Frame, Manifest, Memory, Offer, Refused, State, Sync,
        };
        let Some((header, rest)) = self.bytes[self.taken..].split_first_chunk::<HEADER_BYTES>()
        else {
            return Ok(None);
        };
        let [kind, number @ .., a, b, c, d] = *header;
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        if length > RECORD_BYTES_MAX {
            return Err(STATE_DAMAGED);
        }
        let mut kinds = [
            Manifest, Memory, Disk, State, Frame, Commit, Sync, Done, Refused, Offer,
        ]
        .into_iter();
        let kind = kinds.find(|it| *it as u8 == kind).ok_or(STATE_DAMAGED)?;
        let Some(bytes) = rest.get(..length) else {
            return Ok(None);
        };
        self.taken += HEADER_BYTES + length;
        Ok(Some((kind, u64::from_le_bytes(number), bytes)))
    }
}

pub type VmRecord<'a> = (VmRecordKind, u64, &'a [u8]);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_changed_lines_of_a_page_are_sent() {
        let mut sent = VmRecordBuffer::default();
        let mut received = VmRecordBuffer::default();
        let mut page = *EMPTY_PAGE;
        page[31] = 1;
        page[32] = 2;
        page[4095] = 3;
        sent.put_page(1, &page, Some(EMPTY_PAGE));
        sent.put_page(2, &page, Some(&page));
        sent.put_page(3 << 20, EMPTY_PAGE, None);
        let mut found = Vec::new();
        for chunk in sent.bytes.chunks(7) {
            received.feed(chunk);
            found.extend(
                received
                    .next_record()
                    .unwrap()
                    .map(|(_, address, bytes)| (address, bytes.len())),
            );
        }
        assert_eq!(found, [(4096, 64), (8160, 32), (3 << 32, 4096)]);
        received.feed(&[VmRecordKind::Memory as u8; HEADER_BYTES]);
        assert_eq!(received.next_record(), Err(STATE_DAMAGED));
    }
}
