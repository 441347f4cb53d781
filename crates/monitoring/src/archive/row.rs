//! A row: the series of one group during one step, and its encoding.
//!
//! A row is a version, a sequence number, and its subjects. A subject is a name and its series. A series is a metric
//! and a summary. Numbers are in LEB128, and differences, so that a constant series takes few bytes.

use super::summary::{ALL_SLICES, Interval, Summary};
use super::{Metric, PROJECT_SERIES_MAX, TOTAL};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::codec::WireReader;
use rayos_base::sorted::SortedMap;
use rayos_history::{CHUNK_BYTES_MAX, Chunk, TimeRange};

const VERSION: u8 = 1;
const SUBJECT_BYTES_MAX: usize = 48;
/// That of a series with a subject of its own.
const SERIES_BYTES_MAX: usize = 2 + SUBJECT_BYTES_MAX + 45;
const _: () =
    assert!((PROJECT_SERIES_MAX + Metric::ALL.len() + 1) * SERIES_BYTES_MAX <= CHUNK_BYTES_MAX);

pub(super) struct Series {
    metric: Metric,
    /// The value of the sample that is being taken.
    pub pending: Option<u64>,
    summary: Option<Summary>,
}

impl Series {
    fn add(&mut self, summary: Summary) {
        match &mut self.summary {
            Some(known) => known.extend(summary),
            None => self.summary = Some(summary),
        }
    }
}

pub(super) struct Row {
    pub interval: Interval,
    /// The times of the first and the last sample.
    pub span: TimeRange,
    subjects: SortedMap<String, Vec<Series>>,
    pub series_count: usize,
}

impl Row {
    pub(super) const fn new(unix_ns: u64, step_secs: u64) -> Self {
        Self {
            interval: Interval::containing(unix_ns, step_secs),
            span: TimeRange::new(unix_ns, unix_ns),
            subjects: SortedMap::new(),
            series_count: 0,
        }
    }

    /// Finds or adds a series. A full row still takes totals.
    pub(super) fn series(&mut self, subject: &str, metric: Metric) -> Option<&mut Series> {
        let has_room = self.series_count < PROJECT_SERIES_MAX || subject == TOTAL;
        // Every value is also added to `TOTAL`, which sorts first and so needs no search.
        let is_first = self.subjects.keys().next().is_some_and(|it| it == subject);
        let all = if is_first {
            self.subjects.values_mut().next()?
        } else {
            let may_add = has_room && subject.len() <= SUBJECT_BYTES_MAX;
            if may_add && !self.subjects.contains_key(subject) {
                self.subjects.insert(subject.into(), Vec::new());
            }
            self.subjects.get_mut(subject)?
        };

        if has_room && all.iter().all(|it| it.metric != metric) {
            all.reserve_exact(1);
            all.push(Series {
                metric,
                pending: None,
                summary: None,
            });
            self.series_count += 1;
        }
        all.iter_mut().find(|it| it.metric == metric)
    }

    pub(super) fn add(&mut self, subject: &str, metric: Metric, summary: Summary) {
        if let Some(series) = self.series(subject, metric) {
            series.add(summary);
        }
    }

    /// Adds the pending values, which stand for the time of `sample`.
    pub(super) fn end_sample(&mut self, sample: TimeRange) {
        let slices = self.interval.slices_in(sample);
        self.widen(sample.until_ns);
        for series in self.subjects.values_mut().flatten() {
            if let Some(value) = series.pending.take() {
                series.add(Summary::of_sample(value, slices));
            }
        }
    }

    /// Lets the last sample also stand for the time of `skipped`.
    pub(super) fn extend_last_sample(&mut self, skipped: TimeRange) {
        let last_ns = self.span.until_ns;
        let last = self.interval.slices_in(TimeRange::new(last_ns, last_ns));
        let skipped = self.interval.slices_in(skipped);
        for series in self.subjects.values_mut().flatten() {
            if let Some(summary) = &mut series.summary
                && summary.slices & last != 0
            {
                summary.slices |= skipped;
            }
        }
    }

    /// Adds a row of a tier with the given step.
    pub(super) fn add_finer(&mut self, chunk: &Chunk, step_secs: u64) {
        let from = Interval::containing(chunk.first_ns, step_secs);
        self.widen(chunk.first_ns);
        self.widen(chunk.last_ns);
        visit_series(&chunk.bytes, &mut |subject, metric, summary| {
            if let Some(summary) = summary.resample(from, self.interval) {
                self.add(subject, metric, summary);
            }
        });
    }

    fn widen(&mut self, unix_ns: u64) {
        self.span.since_ns = self.span.since_ns.min(unix_ns);
        self.span.until_ns = self.span.until_ns.max(unix_ns);
    }

    pub(super) fn to_chunk(&self, sequence: u64) -> Chunk {
        let mut bytes = vec![VERSION];
        put_varint(&mut bytes, sequence);
        for (subject, all) in &self.subjects {
            let measured = all.iter().filter_map(|it| Some((it.metric, it.summary?)));
            bytes.push(subject.len() as u8);
            bytes.extend_from_slice(subject.as_bytes());
            bytes.push(measured.clone().count() as u8);
            for (metric, summary) in measured {
                bytes.push(metric as u8);
                put_summary(&mut bytes, summary);
            }
        }
        Chunk {
            first_ns: self.span.since_ns,
            last_ns: self.span.until_ns,
            bytes,
        }
    }
}

pub(super) fn sequence_of(chunk: &Chunk) -> Option<u64> {
    read_varint(&mut WireReader::new(&chunk.bytes, VERSION).ok()?)
}

/// Stops at the first malformed series, and returns `None` then.
pub(super) fn visit_series(row: &[u8], visit: &mut dyn FnMut(&str, Metric, Summary)) -> Option<()> {
    let reader = &mut WireReader::new(row, VERSION).ok()?;
    read_varint(reader)?;
    while !reader.is_empty() {
        let length = reader.u8().ok()?;
        let subject = str::from_utf8(reader.bytes(length.into()).ok()?).ok()?;
        for _ in 0..reader.u8().ok()? {
            let number = usize::from(reader.u8().ok()?);
            let summary = read_summary(reader)?;
            // A later kernel may know more metrics.
            if let Some(metric) = Metric::ALL.get(number) {
                visit(subject, *metric, summary);
            }
        }
    }
    Some(())
}

fn put_summary(bytes: &mut Vec<u8>, summary: Summary) {
    let least_sum = summary.min.saturating_mul(summary.samples.into());
    put_varint(bytes, summary.slices ^ ALL_SLICES);
    put_varint(bytes, u64::from(summary.samples - 1));
    put_varint(bytes, summary.min);
    put_varint(bytes, summary.max - summary.min);
    put_varint(bytes, summary.sum.saturating_sub(least_sum));
}

fn read_summary(reader: &mut WireReader<'_>) -> Option<Summary> {
    let slices = !read_varint(reader)? & ALL_SLICES;
    let samples = u32::try_from(read_varint(reader)?).ok()?.checked_add(1)?;
    let min = read_varint(reader)?;
    let max = min.checked_add(read_varint(reader)?)?;
    let least_sum = min.saturating_mul(samples.into());
    let sum = least_sum.checked_add(read_varint(reader)?)?;
    Some(Summary {
        min,
        max,
        sum,
        samples,
        slices,
    })
}

fn put_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

fn read_varint(reader: &mut WireReader<'_>) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = reader.u8().ok()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}
