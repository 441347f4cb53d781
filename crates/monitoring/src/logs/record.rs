//! The format of a log's chunks: a header and records, in postcard.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// A longer line is split.
pub(super) const RECORD_BYTES_MAX: usize = 8 << 10;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
    pub enum RecordKind {
        Stdout => "stdout",
        Stderr => "stderr",
        /// Says that lines are missing.
        Notice => "notice",
        /// The end of a run.
        Exit => "exit",
    }
}

/// Which container of a service has written a record. A number that does not apply is 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LogOrigin {
    pub replica: u64,
    /// Tells a Docker container or a bound one from earlier ones of its name.
    pub container: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct ChunkHeader {
    pub boot: u64,
    pub epoch: u64,
    /// How many chunks its writer has made before.
    pub index: u64,
    /// Whether the writer has dropped the previous one.
    pub follows_gap: bool,
}

/// Whole lines, or a part of one. Only readers look for each line, so that a flood of short ones is cheap.
#[derive(Serialize, Deserialize)]
pub(super) struct Record<Bytes> {
    /// That of the first byte. Each further one counts as a nanosecond later, so that a time identifies a line.
    pub time_ns: u64,
    pub origin: LogOrigin,
    pub kind: RecordKind,
    pub bytes: Bytes,
}

/// A line with its line feed, or a part of one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogLine {
    pub time_ns: u64,
    /// Set by `LogMerge`.
    pub node: u8,
    pub service: String,
    pub origin: LogOrigin,
    pub kind: RecordKind,
    pub bytes: Vec<u8>,
}

impl LogLine {
    /// Whether `next` is the next part of this line.
    pub fn is_continued_by(&self, next: &Self) -> bool {
        let is_same_writer =
            self.node == next.node && self.service == next.service && self.origin == next.origin;
        is_same_writer && self.kind == next.kind && !self.bytes.ends_with(b"\n")
    }
}

pub(super) fn encode(value: &impl Serialize, output: &mut Vec<u8>) {
    // Writing to a vector does not fail.
    let _ = postcard::to_extend(value, output);
}

/// Returns the records before the first damaged one.
pub(super) fn decode_chunk(bytes: &[u8]) -> Option<(ChunkHeader, Vec<Record<&[u8]>>)> {
    let (header, mut rest) = postcard::take_from_bytes(bytes).ok()?;
    let mut records = Vec::new();
    while let Ok((record, next)) = postcard::take_from_bytes::<Record<&[u8]>>(rest)
        && (1..=RECORD_BYTES_MAX).contains(&record.bytes.len())
    {
        records.push(record);
        rest = next;
    }
    Some((header, records))
}
