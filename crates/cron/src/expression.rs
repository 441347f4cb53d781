//! The five fields of crontab(5), without a time zone.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::excerpt;
use tz::UtcDateTime;

pub(crate) const DAY_SECS: i64 = 86_400;
const TEXT_BYTES_MAX: usize = 256;
/// February 29 falls on each weekday within 40 years.
const SEARCH_DAYS: i64 = 41 * 366;

struct Field {
    title: &'static str,
    min: usize,
    max: usize,
    /// The first stands for `min`.
    names: &'static str,
}

const MINUTE: Field = Field::new("minute", 0, 59, "");
const HOUR: Field = Field::new("hour", 0, 23, "");
const DAY: Field = Field::new("day", 1, 31, "");
const MONTH: Field = Field::new(
    "month",
    1,
    12,
    "jan feb mar apr may jun jul aug sep oct nov dec",
);
const WEEKDAY: Field = Field::new("weekday", 0, 7, "sun mon tue wed thu fri sat sun");

impl Field {
    const fn new(title: &'static str, min: usize, max: usize, names: &'static str) -> Self {
        Self {
            title,
            min,
            max,
            names,
        }
    }

    fn parse(&self, text: &str) -> Result<u64, String> {
        let Self {
            title, min, max, ..
        } = self;
        let mut bits = 0;
        for item in text.split(',') {
            let error = || {
                format!(
                    "invalid {title} \"{}\"; expected {min} to {max}, a range or *",
                    excerpt(item)
                )
            };
            bits |= self.parse_item(item).ok_or_else(error)?;
        }
        Ok(bits)
    }

    fn parse_item(&self, item: &str) -> Option<u64> {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step: usize = step.parse().ok()?;
        // `*/90` would not mean every 90 minutes.
        if step == 0 || step > self.max + 1 {
            return None;
        }
        let first = match range.split('-').next()? {
            _ if range == "*" => self.min,
            word => self.parse_value(word, self.min)?,
        };
        let last = match range.split_once('-') {
            Some((_, word)) => self.parse_value(word, first)?,
            None if range == "*" || item.contains('/') => self.max,
            None => first,
        };
        Some((first..=last).step_by(step).map(|it| 1u64 << it).sum())
    }

    fn parse_value(&self, word: &str, min: usize) -> Option<usize> {
        for (name, value) in self.names.split_whitespace().zip(self.min..) {
            if value >= min && name.eq_ignore_ascii_case(word) {
                return Some(value);
            }
        }
        word.parse().ok().filter(|it| (min..=self.max).contains(it))
    }
}

/// Each field has a bit for each value that matches.
pub(crate) struct Expression {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// Otherwise it is enough that the day or the weekday matches.
    needs_both_days: bool,
}

impl Expression {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!(
                "the schedule is longer than {TEXT_BYTES_MAX} bytes"
            ));
        }

        let text = match text {
            "@hourly" => "0 * * * *",
            "@daily" | "@midnight" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" | "@annually" => "0 0 1 1 *",
            other => other,
        };
        let fields = Vec::from_iter(text.split([' ', '\t']).filter(|it| !it.is_empty()));
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err("invalid schedule; expected \"MINUTE HOUR DAY MONTH WEEKDAY\" in quotes, or a name such as @daily".into());
        };

        let weekdays = WEEKDAY.parse(weekday)?;
        let expression = Self {
            minutes: MINUTE.parse(minute)?,
            hours: HOUR.parse(hour)?,
            days: DAY.parse(day)?,
            months: MONTH.parse(month)?,
            // Sunday is both 0 and 7.
            weekdays: weekdays | (weekdays >> 7),
            needs_both_days: day.starts_with('*') || weekday.starts_with('*'),
        };

        if expression.next_after(0).is_none() {
            return Err("the schedule is never due: none of its months has such a day".into());
        }
        Ok(expression)
    }

    pub(crate) const fn has_every_hour(&self) -> bool {
        self.hours.count_ones() == 24
    }

    /// Both times are local, in seconds since 1970.
    pub(crate) fn next_after(&self, after: i64) -> Option<i64> {
        let mut day = after.div_euclid(DAY_SECS);
        let mut first_minute = after.rem_euclid(DAY_SECS) / 60 + 1;
        let last_day = day + SEARCH_DAYS;
        while day <= last_day {
            let date = UtcDateTime::from_timespec(day * DAY_SECS, 0).ok()?;
            if !has(self.months, date.month()) {
                // Every month has 28 days.
                day += i64::from(28u8.saturating_sub(date.month_day()));
            } else if self.matches_day(&date)
                && let Some(minute) = self.minute_of_day_from(first_minute)
            {
                return Some(day * DAY_SECS + minute * 60);
            }
            day += 1;
            first_minute = 0;
        }
        None
    }

    const fn matches_day(&self, date: &UtcDateTime) -> bool {
        let has_day = has(self.days, date.month_day());
        let has_weekday = has(self.weekdays, date.week_day());
        if self.needs_both_days {
            has_day && has_weekday
        } else {
            has_day || has_weekday
        }
    }

    fn minute_of_day_from(&self, first: i64) -> Option<i64> {
        let hour = first / 60;
        if has(self.hours, hour as u8)
            && let Some(minute) = lowest_from(self.minutes, first % 60)
        {
            return Some(hour * 60 + minute);
        }
        Some(lowest_from(self.hours, hour + 1)? * 60 + lowest_from(self.minutes, 0)?)
    }
}

const fn has(bits: u64, value: u8) -> bool {
    bits & (1 << value) != 0
}

fn lowest_from(bits: u64, first: i64) -> Option<i64> {
    let offset = (bits >> first).lowest_one()?;
    Some(first + i64::from(offset))
}
