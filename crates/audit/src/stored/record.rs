//! The encoding of the records on disk.

use super::TrailPosition;
use crate::SealedEntry;
use crate::entry::{ChainLink, ENCODED_BYTES_MAX};
use rayos_base::digest::Digest;
use rayos_base::fixed::Vec;
use rayos_base::time::Instant;

const START: u8 = b'B';
const ENTRY: u8 = b'E';
const POINT_BYTES: usize = 8 + 8 + size_of::<Digest>();
const RECORD_BYTES_MAX: usize = 1 + size_of::<Digest>() + ENCODED_BYTES_MAX;
/// The encoding of `None`. It cannot be mistaken for a real position, which always has a hash.
const NO_POSITION: TrailPosition = TrailPosition {
    boot: 0,
    link: ChainLink {
        entries: 0,
        hash: [0; size_of::<Digest>()],
    },
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrailRecord<'a> {
    /// Starts a run of entries that continues from `from`. The previous stored run ended at `before`.
    Start {
        from: TrailPosition,
        before: Option<TrailPosition>,
    },
    Entry {
        /// The chain's hash after this entry.
        hash: Digest,
        bytes: EntryBytes<'a>,
    },
}

/// An audit entry in the encoding that is used for hashing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryBytes<'a> {
    pub all: &'a [u8],
    pub number: u64,
    pub at: Instant,
    pub times: u32,
    /// Level, kind, subject, verb, object, outcome and text.
    pub texts: [&'a str; 7],
}

pub type RecordBytes = Vec<u8, RECORD_BYTES_MAX>;

impl<'a> TrailRecord<'a> {
    /// Parses a record, or returns `None` if the bytes are not a valid one.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (tag, rest) = bytes.split_first()?;
        match *tag {
            START if rest.len() == 2 * POINT_BYTES => {
                let (from, before) = rest.split_at(POINT_BYTES);
                let before = parse_point(before)?;
                Some(Self::Start {
                    from: parse_point(from)?,
                    before: (before != NO_POSITION).then_some(before),
                })
            }
            ENTRY => {
                let (hash, all) = rest.split_first_chunk()?;
                Some(Self::Entry {
                    hash: *hash,
                    bytes: EntryBytes::parse(all)?,
                })
            }
            _ => None,
        }
    }
}

/// Encodes the start of a run.
pub fn encode_start(from: &TrailPosition, before: Option<&TrailPosition>) -> RecordBytes {
    let mut bytes = RecordBytes::new();
    put(&mut bytes, &[START]);
    for point in [from, before.unwrap_or(&NO_POSITION)] {
        put(&mut bytes, &point.boot.to_le_bytes());
        put(&mut bytes, &point.link.entries.to_le_bytes());
        put(&mut bytes, &point.link.hash);
    }
    bytes
}

pub fn encode_entry(sealed: &SealedEntry) -> RecordBytes {
    let mut bytes = RecordBytes::new();
    put(&mut bytes, &[ENTRY]);
    put(&mut bytes, &sealed.hash);
    put(&mut bytes, &sealed.entry.encode());
    bytes
}

fn put(bytes: &mut RecordBytes, part: &[u8]) {
    let result = bytes.extend_from_slice(part);
    invariant!(result.is_ok(), "an audit record exceeds its maximum size");
}

fn parse_point(bytes: &[u8]) -> Option<TrailPosition> {
    let (boot, rest) = bytes.split_first_chunk()?;
    let (entries, hash) = rest.split_first_chunk()?;
    Some(TrailPosition {
        boot: u64::from_le_bytes(*boot),
        link: ChainLink {
            entries: u64::from_le_bytes(*entries),
            hash: *hash.first_chunk()?,
        },
    })
}

impl<'a> EntryBytes<'a> {
    fn parse(all: &'a [u8]) -> Option<Self> {
        let (number, rest) = all.split_first_chunk()?;
        let (at, rest) = rest.split_first_chunk()?;
        let (times, mut rest) = rest.split_first_chunk()?;
        let mut texts = [""; 7];
        for text in &mut texts {
            let (length, tail) = rest.split_first()?;
            let (bytes, tail) = tail.split_at_checked(usize::from(*length))?;
            *text = str::from_utf8(bytes).ok()?;
            rest = tail;
        }
        rest.is_empty().then_some(Self {
            all,
            number: u64::from_le_bytes(*number),
            at: Instant::from_nanos(u64::from_le_bytes(*at)),
            times: u32::from_le_bytes(*times),
            texts,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AuditTrail, TrailEvent};

    #[test]
    fn records_are_read_as_they_were_written() {
        let mut trail = AuditTrail::with_capacity(4);
        trail.append(
            Instant::from_nanos(7),
            TrailEvent::boot_phase("kept", format_args!("what was done")),
        );
        let sealed = trail.chain().iter().next().expect("an entry");

        let bytes = encode_entry(sealed);
        let Some(TrailRecord::Entry {
            hash,
            bytes: parsed,
        }) = TrailRecord::parse(&bytes)
        else {
            panic!("an entry is none");
        };
        assert_eq!(
            (hash, parsed.number, parsed.at),
            (sealed.hash, 0, Instant::from_nanos(7))
        );
        assert_eq!(
            (parsed.texts[3], parsed.texts[4], parsed.texts[6]),
            ("boot", "kept", "what was done")
        );

        let from = TrailPosition {
            boot: 3,
            link: trail.head(),
        };
        for boot in [None, Some(0), Some(2)] {
            let before = boot.map(|boot| TrailPosition { boot, ..from });
            let bytes = encode_start(&from, before.as_ref());
            assert_eq!(
                TrailRecord::parse(&bytes),
                Some(TrailRecord::Start { from, before })
            );
            (0..bytes.len()).for_each(|cut| assert_eq!(TrailRecord::parse(&bytes[..cut]), None));
        }

        (0..bytes.len()).for_each(|cut| assert_eq!(TrailRecord::parse(&bytes[..cut]), None));
    }
}
