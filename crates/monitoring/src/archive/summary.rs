//! The samples of one series during one step, and how they are merged.

use super::{Metric, NANOS_PER_SEC};
use rayos_history::TimeRange;

/// A summary knows in which of this many slices of its interval the series was measured.
const SLICES: u64 = 60;
pub(super) const ALL_SLICES: u64 = (1 << SLICES) - 1;

/// One step of a tier. It starts at a multiple of its length in Unix time, so all nodes have the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Interval {
    pub start_secs: u64,
    pub secs: u64,
}

impl Interval {
    pub(super) const fn containing(unix_ns: u64, secs: u64) -> Self {
        let start_secs = unix_ns / NANOS_PER_SEC / secs * secs;
        Self { start_secs, secs }
    }

    /// The slices that the seconds of `range` touch.
    pub(super) fn slices_in(self, range: TimeRange) -> u64 {
        let start_secs = range.since_ns / NANOS_PER_SEC;
        let end_secs = range.until_ns / NANOS_PER_SEC + 1;
        self.slices_between(start_secs * SLICES, end_secs * SLICES)
    }

    /// The times are in sixtieths of a second, of which a slice has `secs`.
    fn slices_between(self, start: u64, end: u64) -> u64 {
        let origin = self.start_secs * SLICES;
        let start = start.saturating_sub(origin) / self.secs;
        let end = end.saturating_sub(origin).div_ceil(self.secs);
        let below = |slice: u64| (1_u64 << slice.min(SLICES)) - 1;
        below(end) & !below(start)
    }

    /// The slices that overlap those of another interval.
    fn convert_slices(self, other: Self, mut slices: u64) -> u64 {
        let time_of = |slice: u32| other.start_secs * SLICES + u64::from(slice) * other.secs;
        let mut converted = 0;
        while slices != 0 {
            let start = slices.trailing_zeros();
            let end = start + (slices >> start).trailing_ones();
            converted |= self.slices_between(time_of(start), time_of(end));
            slices &= u64::MAX << end;
        }
        converted
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Summary {
    pub min: u64,
    pub max: u64,
    pub sum: u64,
    /// At least 1.
    pub samples: u32,
    /// Within `ALL_SLICES`.
    pub slices: u64,
}

impl Summary {
    pub(super) const fn of_sample(value: u64, slices: u64) -> Self {
        Self {
            min: value,
            max: value,
            sum: value,
            samples: 1,
            slices,
        }
    }

    fn mean(&self) -> u64 {
        self.sum / u64::from(self.samples)
    }

    /// Adds earlier or later samples of the same interval.
    pub(super) fn extend(&mut self, other: Self) {
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
        self.sum = self.sum.saturating_add(other.sum);
        self.samples = self.samples.saturating_add(other.samples);
        self.slices |= other.slices;
    }

    /// Returns the part that lies in the interval `to`.
    pub(super) fn resample(mut self, from: Interval, to: Interval) -> Option<Self> {
        if to.secs < from.secs {
            let covered_secs = u64::from(self.slices.count_ones()) * from.secs / SLICES;
            let parts = (covered_secs / to.secs).max(1) as u32;
            let mean = self.mean();
            self.samples = self.samples.div_ceil(parts);
            self.sum = mean * u64::from(self.samples);
        }
        self.slices = to.convert_slices(from, self.slices);
        (self.slices != 0).then_some(self)
    }
}

/// The values of a series during one step, multiplied by the `scale` of its unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Point {
    pub min: u64,
    pub mean: u64,
    pub max: u64,
}

impl Point {
    /// Combines points that follow each other.
    pub(super) fn over_time(points: &[Option<Self>]) -> Option<Self> {
        let known = points.iter().flatten();
        let min = known.clone().map(|it| it.min).min()?;
        let max = known.clone().map(|it| it.max).max()?;
        let sum: u128 = known.clone().map(|it| u128::from(it.mean)).sum();
        let mean = (sum / known.count() as u128) as u64;
        Some(Self { min, mean, max })
    }

    /// Combines what several nodes have measured in one interval. Only what they had at the same time adds up.
    pub(super) fn over_nodes(metric: Metric, parts: &[Summary]) -> Option<Self> {
        // Mostly all nodes have measured at the same times, and then all windows are alike.
        let slices = parts.first()?.slices;
        if slices != 0 && parts.iter().all(|it| it.slices == slices) {
            return Self::in_window(metric, parts, slices);
        }
        // A replica that moves is on both nodes in one slice, but not in two adjacent ones.
        let in_pairs = Self::over_windows(metric, parts, 0b11);
        let mut point = in_pairs.or_else(|| Self::over_windows(metric, parts, 0b1))?;
        // A short run fills no pair, but its peak must show.
        for part in parts {
            point.max = point.max.max(part.max);
        }
        Some(point)
    }

    fn over_windows(metric: Metric, parts: &[Summary], window: u64) -> Option<Self> {
        let points: [Option<Self>; SLICES as usize] =
            core::array::from_fn(|slice| Self::in_window(metric, parts, window << slice));
        Self::over_time(&points)
    }

    /// Combines the parts that have all slices of `window`.
    fn in_window(metric: Metric, parts: &[Summary], window: u64) -> Option<Self> {
        let mut point: Option<Self> = None;
        for part in parts.iter().filter(|it| it.slices & window == window) {
            let total = point.get_or_insert_default();
            total.min = metric.aggregate(total.min, part.min);
            total.mean = metric.aggregate(total.mean, part.mean());
            total.max = metric.aggregate(total.max, part.max);
        }
        point
    }
}
