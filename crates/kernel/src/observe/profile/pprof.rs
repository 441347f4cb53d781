//! Encodes a profile for pprof: `profile.proto` in a gzip file.
//!
//! The gzip stream uses stored (uncompressed) blocks.

use super::Profile;
use super::tree::Symbolizer;
use crate::observe::protobuf::Writer;
use alloc::format;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::crc32::crc32;
use rayos_base::fixed::Full;
use rayos_base::report::LazyLines;
use rayos_base::wall_time::WallTime;

/// Field numbers of the message `Profile`.
mod field {
    pub(super) const SAMPLE_TYPE: u32 = 1;
    pub(super) const SAMPLE: u32 = 2;
    pub(super) const LOCATION: u32 = 4;
    pub(super) const FUNCTION: u32 = 5;
    pub(super) const STRING: u32 = 6;
    pub(super) const TIME_NANOS: u32 = 9;
    pub(super) const DURATION_NANOS: u32 = 10;
    pub(super) const PERIOD_TYPE: u32 = 11;
    pub(super) const PERIOD: u32 = 12;
}

/// The fixed start of the string table. Two strings per function follow.
const STRINGS: [&str; 5] = ["", "samples", "count", "cpu", "nanoseconds"];
const SAMPLES_COUNT: [u64; 2] = [1, 2];
const CPU_NANOSECONDS: [u64; 2] = [3, 4];

const INITIAL_BYTES: usize = 64 * 1024;
/// The maximum size of an encoded profile. It is enough for all functions, even with the longest names.
const BYTES_MAX: usize = 16 << 20;

/// Encodes a profile. `started` is the wall time at which it began, if known.
pub(crate) fn encode(profile: &Profile, names: Symbolizer, started: Option<WallTime>) -> Vec<u8> {
    let mut bytes = INITIAL_BYTES;
    loop {
        let mut message = alloc::vec![0; bytes];
        let mut out = Writer::new(&mut message);
        if write(profile, names, started, &mut out).is_ok() || bytes >= BYTES_MAX {
            return gzip(out.written());
        }
        bytes *= 2;
    }
}

fn write(
    profile: &Profile,
    names: Symbolizer,
    started: Option<WallTime>,
    out: &mut Writer<'_>,
) -> Result<(), Full> {
    let tree = &profile.tree;
    let period = 1_000_000_000 / profile.rate;
    let value_type = |out: &mut Writer<'_>, field, [kind, unit]: [u64; 2]| {
        out.message(field, |out| {
            out.uint(1, kind)?;
            out.uint(2, unit)
        })
    };
    value_type(out, field::SAMPLE_TYPE, SAMPLES_COUNT)?;
    value_type(out, field::SAMPLE_TYPE, CPU_NANOSECONDS)?;
    value_type(out, field::PERIOD_TYPE, CPU_NANOSECONDS)?;
    out.uint(field::PERIOD, period)?;
    out.uint(
        field::DURATION_NANOS,
        profile.end.since(profile.start).as_nanos(),
    )?;
    if let Some(started) = started {
        out.uint(field::TIME_NANOS, started.as_nanos())?;
    }
    for string in STRINGS {
        out.text(field::STRING, string)?;
    }

    // Each function has one location, and both share the same non-zero ID.
    let spots = tree.hotspots();
    let number_of = |function: u32| {
        let index = spots.binary_search_by_key(&function, |spot| spot.function);
        index.map_or(0, |index| index as u64 + 1)
    };
    for (index, spot) in spots.iter().enumerate() {
        let number = index as u64 + 1;
        let string = (STRINGS.len() + 2 * index) as u64;
        let (file, line) = names.source_location(spot.function).unwrap_or_default();
        out.text(field::STRING, &format!("{}", names.name_of(spot.function)))?;
        out.text(field::STRING, file)?;
        out.message(field::FUNCTION, |out| {
            out.uint(1, number)?;
            out.uint(2, string)?;
            out.uint(4, string + 1)?;
            out.uint(5, line.into())
        })?;
        out.message(field::LOCATION, |out| {
            out.uint(1, number)?;
            out.uint(3, rayos_base::profiler::expand_address(spot.function))?;
            out.message(4, |out| {
                out.uint(1, number)?;
                out.uint(2, line.into())
            })
        })?;
    }
    let ends = tree.nodes.iter().enumerate();
    for (end, node) in ends.filter(|(_, node)| node.self_samples > 0) {
        out.message(field::SAMPLE, |out| {
            out.packed(1, tree.callers(end).map(|node| number_of(node.function)))?;
            out.packed(
                2,
                [
                    u64::from(node.self_samples),
                    u64::from(node.self_samples) * period,
                ],
            )
        })?;
    }
    Ok(())
}

/// Wraps `bytes` in the gzip format (RFC 1952), using stored blocks (RFC 1951, 3.2.4).
fn gzip(bytes: &[u8]) -> Vec<u8> {
    const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];
    let mut out = Vec::with_capacity(bytes.len() + bytes.len() / 1024 + 32);
    out.extend(HEADER);
    let mut blocks = bytes.chunks(u16::MAX.into()).peekable();
    while let Some(block) = blocks.next() {
        let length = block.len() as u16;
        out.push(u8::from(blocks.peek().is_none()));
        out.extend(length.to_le_bytes());
        out.extend((!length).to_le_bytes());
        out.extend(block);
    }
    out.extend(crc32(bytes).to_le_bytes());
    out.extend((bytes.len() as u32).to_le_bytes());
    out
}

/// Formats bytes as hexadecimal lines, which the web server decodes back into binary.
pub(crate) struct HexLines(pub Vec<u8>);

const BYTES_PER_LINE: usize = 1024;

impl LazyLines for HexLines {
    fn count(&self) -> usize {
        self.0.len().div_ceil(BYTES_PER_LINE)
    }

    fn write(&self, index: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = self.0.chunks(BYTES_PER_LINE);
        let mut line = lines.nth(index).unwrap_or_default().iter();
        line.try_for_each(|byte| write!(f, "{byte:02X}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_is_in_a_whole_gzip_file() {
        let mut profile = Profile {
            rate: 100,
            ..Profile::default()
        };
        profile.tree.add_weighted([1, 2].into_iter(), 2);
        profile.tree.add([3].into_iter());
        let bytes = encode(&profile, Symbolizer(None), None);
        let (header, rest) = bytes.split_at(10);
        assert_eq!(header[..3], [0x1f, 0x8b, 8]);
        let length = usize::from(u16::from_le_bytes([rest[1], rest[2]]));
        assert_eq!((rest[0], rest.len()), (1, 5 + length + 8));
        let message = &rest[5..5 + length];
        assert_eq!(rest[5 + length..][..4], crc32(message).to_le_bytes());
        // The encoded sample: stack [2, 1] (innermost first), count 2, time 20 ms.
        let sample = [0x12, 11, 0x0a, 2, 2, 1, 0x12, 5, 2, 0x80, 0xda, 0xc4, 0x09];
        assert!(message.windows(sample.len()).any(|it| it == sample));
    }

    #[test]
    fn a_message_of_several_blocks_ends_with_the_last_one() {
        let bytes = gzip(&[7; 100_000]);
        assert_eq!((bytes[10], bytes[10 + 5 + 65_535]), (0, 1));
        assert_eq!(bytes.len(), 10 + 2 * 5 + 100_000 + 8);
    }
}
