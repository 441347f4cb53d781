//! The growth of used space over days and weeks.
//!
//! It compares the peaks of whole days, so what comes and goes within a day is no growth. It takes a low quantile of
//! their differences, because a fitted line, also that of Theil and Sen, would take one step for a slope.

use alloc::vec::Vec;
use rayos_base::sort::IndirectSort;
use rayos_base::time::Duration;
use rayos_monitoring::archive::Point;

const DAY_SECS: u64 = 24 * 3600;
pub const TREND_STEP: Duration = Duration::from_secs(DAY_SECS);
pub const TREND_DAYS: usize = 28;
const TREND_DAYS_MIN: usize = 4;
const WEEK_DAYS: usize = 7;
/// A century, which fits into a `Duration`.
const TIME_LEFT_SECS_MAX: u64 = 36_500 * DAY_SECS;

#[derive(Clone, Copy, Debug, Default)]
pub struct SpaceTrend {
    /// The days on which something was measured.
    pub days: usize,
    /// `None` if they are too few.
    pub bytes_per_day: Option<u64>,
    /// The minimum of the last day.
    trough_bytes: u64,
    /// How far a usual day rises above its minimum.
    swing_bytes: u64,
}

impl SpaceTrend {
    /// Takes a point for each day, oldest first.
    pub fn fit(points: &[Option<Point>]) -> Self {
        let numbered = (0_u64..).zip(points);
        let days = Vec::from_iter(numbered.filter_map(|(day, point)| Some((day, (*point)?))));
        if days.len() < TREND_DAYS_MIN {
            return Self {
                days: days.len(),
                ..Self::default()
            };
        }
        // One step is in at most half of the differences, and a lag of a week cancels a weekly pattern.
        let lag = (days.len() / 3).min(WEEK_DAYS);
        let mut bytes_per_day = daily_growth(&days, lag);
        // New growth must not take weeks to show. Below an earlier peak, it may be part of a pattern.
        let (_, last) = days[days.len() - 1];
        let is_record = days[..days.len() - 1]
            .iter()
            .all(|(_, it)| it.max < last.max);
        if is_record {
            let recent = &days[days.len() - TREND_DAYS_MIN..];
            bytes_per_day = bytes_per_day.max(daily_growth(recent, 1));
        }
        let swings = days.iter().map(|(_, it)| it.max.saturating_sub(it.min));
        Self {
            days: days.len(),
            bytes_per_day: Some(bytes_per_day),
            trough_bytes: last.min,
            swing_bytes: lower_tertile(swings.collect()),
        }
    }

    /// The time until the daily peak reaches `size_bytes`; `None` without growth.
    pub fn time_left(&self, used_bytes: u64, size_bytes: u64) -> Option<Duration> {
        // Less than the trough means that space was freed, which counts at once.
        let trough_bytes = self.trough_bytes.min(used_bytes);
        let peak_bytes = used_bytes.max(trough_bytes.saturating_add(self.swing_bytes));
        let free_bytes = size_bytes.saturating_sub(peak_bytes);
        let secs = free_bytes
            .saturating_mul(DAY_SECS)
            .checked_div(self.bytes_per_day?)?;
        Some(Duration::from_secs(secs.min(TIME_LEFT_SECS_MAX)))
    }
}

/// Compares each day's peak with that of `lag` measured days later.
fn daily_growth(days: &[(u64, Point)], lag: usize) -> u64 {
    let mut rates = Vec::new();
    for ((day, point), (later_day, later)) in days.iter().zip(&days[lag..]) {
        rates.push(later.max.saturating_sub(point.max) / (later_day - day));
    }
    lower_tertile(rates)
}

/// What more than two thirds of the values reach. There is at least one.
fn lower_tertile(mut values: Vec<u64>) -> u64 {
    values.sort_indirect();
    values[(values.len() - 1) / 3]
}
