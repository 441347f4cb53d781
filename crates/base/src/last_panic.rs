//! The crash record that a panicking kernel leaves in RAM for the next boot.
//!
//! The record is untrusted: firmware may have used the memory, or power may have been lost. Invariant: data covered by
//! the checksum stays readable while more is appended.

use crate::crc32::crc32;
use crate::fixed::Text;
use crate::report::Report;
use crate::time::Instant;
use crate::wall_time::WallTime;
use alloc::boxed::Box;
use core::fmt::{self, Write};

/// Marks the start of a record. It is followed by the checksum and the length of the rest of the record.
const MAGIC: &[u8; 8] = b"RayOS \x18\x04";
const CHECKSUM_AT: usize = 8;
const LENGTH_AT: usize = 12;
const FIELDS_AT: usize = 16;
/// The number of 8-byte header fields. They hold the uptime, the wall time (0 if unknown), the core and the length of
/// the panic reason.
const FIELDS: usize = 4;
pub(crate) const REASON_BYTES_MAX: usize = 240;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastPanic {
    /// The uptime of the crashed kernel.
    pub at: Instant,
    pub time: Option<WallTime>,
    pub core: u64,
    pub reason: Text<REASON_BYTES_MAX>,
    /// The report as printed on the serial line.
    pub report: Box<str>,
}

impl LastPanic {
    /// Parses the crash record in `memory`. Returns `None` if there is no valid record.
    pub fn read(memory: &[u8]) -> Option<Self> {
        let word = |at: usize| Some(u32::from_le_bytes(*memory.get(at..)?.first_chunk()?));
        let length = usize::try_from(word(LENGTH_AT)?).ok()?;
        let sealed = memory.get(FIELDS_AT..)?.get(..length)?;
        if !memory.starts_with(MAGIC) || word(CHECKSUM_AT)? != crc32(sealed) {
            return None;
        }
        let (fields, text) = sealed.split_at_checked(FIELDS * 8)?;
        let field = |index: usize| {
            let bytes = fields.get(index * 8..)?.first_chunk()?;
            Some(u64::from_le_bytes(*bytes))
        };
        let text = core::str::from_utf8(text).ok()?;
        let (reason, report) = text.split_at_checked(usize::try_from(field(3)?).ok()?)?;
        Some(Self {
            at: Instant::from_nanos(field(0)?),
            time: Some(field(1)?)
                .filter(|nanos| *nanos > 0)
                .map(WallTime::from_nanos),
            core: field(2)?,
            reason: Text::truncated(reason),
            report: report.into(),
        })
    }

    pub fn show(&self, out: &mut Report) {
        out.fields("the previous boot ended in a panic")
            .text("reason", &self.reason)
            .value("time", self.time.map(WallTime::text).as_deref())
            .value("after_ns", self.at.since(Instant::ZERO))
            .value("core", self.core);
    }
}

/// Writes the report to memory that survives a reboot, truncating it if necessary.
pub struct PanicRecordWriter<'a> {
    memory: &'a mut [u8],
    end: usize,
}

impl<'a> PanicRecordWriter<'a> {
    /// Starts a record. The header and reason are checksummed at once, so they survive a failure during the report.
    pub fn begin(
        memory: &'a mut [u8],
        (at, time): (Instant, Option<WallTime>),
        core: usize,
        reason: fmt::Arguments<'_>,
    ) -> Self {
        let reason = Text::<REASON_BYTES_MAX>::format(reason);
        let time = time.map_or(0, WallTime::as_nanos);
        let mut writer = Self {
            memory,
            end: FIELDS_AT,
        };
        for field in [at.as_nanos(), time, core as u64, reason.len() as u64] {
            writer.put(&field.to_le_bytes());
        }
        writer.put(reason.as_bytes());
        writer.put_at(0, MAGIC);
        writer.seal();
        writer
    }

    /// Updates the checksum and length to cover everything written so far. Returns the size of the record.
    pub fn seal(&mut self) -> usize {
        let sealed = self.memory.get(FIELDS_AT..self.end).unwrap_or_default();
        let sum = crc32(sealed);
        let length = sealed.len() as u32;
        self.put_at(CHECKSUM_AT, &sum.to_le_bytes());
        self.put_at(LENGTH_AT, &length.to_le_bytes());
        self.end
    }

    /// Appends `bytes`; returns whether they fit.
    fn put(&mut self, bytes: &[u8]) -> bool {
        let fits = self.put_at(self.end, bytes);
        self.end += if fits { bytes.len() } else { 0 };
        fits
    }

    fn put_at(&mut self, at: usize, bytes: &[u8]) -> bool {
        let target = self.memory.get_mut(at..at + bytes.len());
        target.map(|target| target.copy_from_slice(bytes)).is_some()
    }
}

impl Write for PanicRecordWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let space = self.memory.len().saturating_sub(self.end);
        self.put(&text.as_bytes()[..text.floor_char_boundary(space)]);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    const TEXT_AT: usize = FIELDS_AT + FIELDS * 8;

    fn write_record(memory: &mut [u8]) {
        let when = (Instant::from_nanos(7), Some(WallTime::EARLIEST_PLAUSIBLE));
        let mut writer =
            PanicRecordWriter::begin(memory, when, 3, format_args!("out of {}", "luck"));
        writer.write_str("a backtrace\nthat is long").unwrap();
        writer.seal();
    }

    #[test]
    fn the_next_kernel_reads_what_the_last_one_wrote() {
        let mut memory = [0xa5; 256];
        assert_eq!(LastPanic::read(&memory), None);
        write_record(&mut memory);
        let last = LastPanic::read(&memory).unwrap();
        assert_eq!((last.at.as_nanos(), last.core), (7, 3));
        assert_eq!(last.time, Some(WallTime::EARLIEST_PLAUSIBLE));
        assert_eq!(last.reason.as_str(), "out of luck");
        assert_eq!(&*last.report, "a backtrace\nthat is long");
    }

    #[test]
    fn the_reason_is_known_though_the_report_was_never_finished() {
        let mut memory = [0; 256];
        let when = (Instant::ZERO, None);
        let mut writer = PanicRecordWriter::begin(&mut memory, when, 0, format_args!("why"));
        writer.write_str("half a line").unwrap();
        let last = LastPanic::read(&memory).unwrap();
        assert_eq!((last.reason.as_str(), &*last.report), ("why", ""));
        assert_eq!(last.time, None);
    }

    #[test]
    fn a_report_that_is_too_long_is_cut() {
        let mut memory = [0; 80];
        write_record(&mut memory);
        let last = LastPanic::read(&memory).unwrap();
        assert_eq!(
            &*last.report,
            &"a backtrace\nthat is long"[..80 - TEXT_AT - 11]
        );
    }

    #[test]
    fn a_corrupted_record_is_ignored() {
        let mut prng = Prng::new(5);
        let mut intact = [0; 256];
        write_record(&mut intact);
        let used = TEXT_AT + 11 + 24;
        for _ in 0..10_000 {
            let mut memory = intact;
            let at = prng.below(used as u64) as usize;
            memory[at] ^= 1 << prng.below(8);
            assert_eq!(LastPanic::read(&memory), None, "byte {at}");
            LastPanic::read(&memory[..at]);
        }
    }
}
