//! The directory of a keyed volume.
//!
//! A key is stored in the bucket selected by its hash, or in one of the next few. Each entry owns two value areas and
//! uses them alternately. A new value is written to the spare area, and the entry then switches to that area
//! atomically.

use crate::error::VolumeError;
use crate::limits::VOLUME_KEY_MAX;
use crate::page::BLOCK_BYTES;
use rayos_base::codec::WireReader;
use rayos_base::crc32c::crc32c;
use rayos_base::fixed::Text;

pub type VolumeKey = Text<VOLUME_KEY_MAX>;

/// The number of buckets in the directory. Each bucket is one block.
pub(crate) const BUCKETS: u64 = 960;
/// The number of buckets that are searched for a key.
pub(crate) const BUCKETS_PER_KEY: usize = 4;
const ENTRY_BYTES: usize = 128;
/// The number of entries in a bucket. The first slot of its block holds the magic number instead of an entry.
pub(crate) const ENTRIES_PER_BUCKET: usize = BLOCK_BYTES / ENTRY_BYTES - 1;
/// The block number at which the value areas begin.
pub(crate) const VALUES_AT: u64 = 1 << 16;
/// Maximum size of a value in blocks (256 MiB).
pub(crate) const VALUE_BLOCKS: u64 = 1 << 16;
/// Virtual size of a keyed volume; most blocks are never allocated.
pub(crate) const KEYED_BLOCKS: u64 =
    VALUES_AT + BUCKETS * ENTRIES_PER_BUCKET as u64 * 2 * VALUE_BLOCKS;
const MAGIC: &[u8; 8] = b"RAYKEYS1";

const _: () = assert!(KEYED_BLOCKS <= 252 * 252 * 252 * 252);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyState {
    /// The key's first value is still being written.
    Unfinished,
    Complete,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyEntry {
    pub state: KeyState,
    /// Whether the current value is in the second of the entry's two value areas.
    pub is_second: bool,
    pub bytes: u64,
    pub key: VolumeKey,
}

/// Position of an entry in the directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BucketSlot {
    pub bucket: u64,
    pub index: usize,
}

impl BucketSlot {
    /// The first block of one of the slot's two value areas.
    pub(crate) const fn value_at(&self, is_second: bool) -> u64 {
        let number = self.bucket * ENTRIES_PER_BUCKET as u64 + self.index as u64;
        VALUES_AT + (2 * number + is_second as u64) * VALUE_BLOCKS
    }
}

/// Returns the first bucket to search for `key`.
pub fn first_bucket(key: &str) -> u64 {
    u64::from(crc32c(key.as_bytes())) % (BUCKETS - BUCKETS_PER_KEY as u64 + 1)
}

/// Parses an entry of a bucket; `None` if the slot is empty.
pub fn parse_entry(
    block: &[u8],
    bucket: u64,
    index: usize,
) -> Result<Option<KeyEntry>, VolumeError> {
    let damaged = VolumeError::DirectoryDamaged { block: bucket };
    let at = (index + 1) * ENTRY_BYTES;
    let bytes = block.get(at..at + ENTRY_BYTES).ok_or(damaged.clone())?;
    let state = match bytes[0] {
        0 => return Ok(None),
        1 => KeyState::Unfinished,
        2 => KeyState::Complete,
        _ => return Err(damaged),
    };

    let mut reader = WireReader::over(&bytes[8..]);
    let length = reader.u64().ok();
    let key = reader.bytes(usize::from(bytes[2])).ok();
    let key = key.and_then(|key| core::str::from_utf8(key).ok());
    let max = VALUE_BLOCKS * BLOCK_BYTES as u64;
    match (length.filter(|length| *length <= max), key) {
        (Some(size), Some(key)) if is_key(key) && block.starts_with(MAGIC) && bytes[1] < 2 => {
            Ok(Some(KeyEntry {
                state,
                is_second: bytes[1] == 1,
                bytes: size,
                key: VolumeKey::truncated(key),
            }))
        }
        _ => Err(damaged),
    }
}

pub(crate) fn set_entry(block: &mut [u8], index: usize, entry: Option<&KeyEntry>) {
    block[..MAGIC.len()].copy_from_slice(MAGIC);
    let at = (index + 1) * ENTRY_BYTES;
    let bytes = &mut block[at..at + ENTRY_BYTES];
    bytes.fill(0);
    let Some(entry) = entry else { return };
    bytes[0] = match entry.state {
        KeyState::Unfinished => 1,
        KeyState::Complete => 2,
    };
    bytes[1] = u8::from(entry.is_second);
    bytes[2] = entry.key.len() as u8;
    bytes[8..16].copy_from_slice(&entry.bytes.to_le_bytes());
    bytes[16..16 + entry.key.len()].copy_from_slice(entry.key.as_bytes());
}

pub(crate) fn is_key(key: &str) -> bool {
    (1..=VOLUME_KEY_MAX).contains(&key.len()) && !key.contains(char::is_control)
}

/// The result of looking up a key. It holds the key's entry and the first free slot in the key's buckets, if they
/// exist.
#[derive(Default)]
pub struct KeyLookup {
    pub entry: Option<(BucketSlot, KeyEntry)>,
    pub free: Option<BucketSlot>,
}

/// Looks for a key in its buckets.
pub fn find_key(blocks: &[u8], first: u64, key: &str) -> Result<KeyLookup, VolumeError> {
    let mut lookup = KeyLookup::default();
    for (block, bucket) in blocks.chunks(BLOCK_BYTES).zip(first..) {
        for index in 0..ENTRIES_PER_BUCKET {
            let slot = BucketSlot { bucket, index };
            match parse_entry(block, bucket, index)? {
                Some(found) if found.key.as_str() == key => {
                    lookup.entry = Some((slot, found));
                    return Ok(lookup);
                }
                Some(_) => {}
                None => lookup.free = lookup.free.or(Some(slot)),
            }
        }
    }
    Ok(lookup)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::vec;

    #[test]
    fn an_entry_round_trips_and_invalid_ones_are_rejected() {
        let mut block = vec![0; BLOCK_BYTES];
        assert_eq!(parse_entry(&block, 7, 3), Ok(None));
        let own = KeyEntry {
            state: KeyState::Complete,
            is_second: true,
            bytes: 12_345,
            key: VolumeKey::truncated("a/b"),
        };
        set_entry(&mut block, 30, Some(&own));
        assert_eq!(parse_entry(&block, 7, 30), Ok(Some(own.clone())));
        let at = 31 * ENTRY_BYTES;
        for (offset, value) in [
            (0, 3),
            (1, 2),
            (2, 0),
            (2, 65),
            (15, 9),
            (16, 0xff),
            (16, 7),
        ] {
            let mut bad = block.clone();
            bad[at + offset] = value;
            let error = VolumeError::DirectoryDamaged { block: 7 };
            assert_eq!(parse_entry(&bad, 7, 30), Err(error), "{offset}");
        }
        set_entry(&mut block, 30, None);
        assert_eq!(parse_entry(&block, 7, 30), Ok(None));
    }

    #[test]
    fn value_areas_do_not_overlap() {
        let slot = |bucket, index| BucketSlot { bucket, index };
        let last = slot(BUCKETS - 1, ENTRIES_PER_BUCKET - 1);
        assert_eq!(last.value_at(true) + VALUE_BLOCKS, KEYED_BLOCKS);
        assert_eq!(
            slot(0, 0).value_at(true),
            slot(0, 0).value_at(false) + VALUE_BLOCKS
        );
        assert_eq!(
            slot(1, 0).value_at(false),
            slot(0, 30).value_at(true) + VALUE_BLOCKS
        );
        for key in ["a", "b", "another"] {
            assert!(first_bucket(key) + BUCKETS_PER_KEY as u64 <= BUCKETS);
        }
    }
}
