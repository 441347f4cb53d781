//! Copies the firmware's event log, as far as it has whole events.
//!
//! Limits: `FIRMWARE_LOG_BYTES_MAX`. What is left out is said with its reason.

use super::hand_over::FinalEvents;
use crate::security::measured::format::{self, TcgEvents};
use alloc::boxed::Box;
use rayos_base::limits::FIRMWARE_LOG_BYTES_MAX;

/// What the firmware of virtual machines has for the events that come last.
const FINAL_EVENTS_BYTES: usize = 32 * 1024;
/// A version, and how many events there are.
const FINAL_EVENTS_HEADER_BYTES: usize = 16;
/// Register, type and number of digests.
const EVENT_HEADER_BYTES: usize = 12;
/// What stands in their place behind the last event: a firmware fills its area with one of these.
const PADDING_BYTES: [u8; 2] = [0, 0xff];

/// Gives bytes of physical memory, at most so many: as far as they are the firmware's.
pub type FirmwareReader<'f, 'a> = &'f dyn Fn(u64, usize) -> Option<&'a [u8]>;

/// Whole events, and why they may not be all.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FirmwareLog {
    pub bytes: Box<[u8]>,
    pub warning: Option<&'static str>,
}

const DAMAGED: &str = "damaged; the events after the damage are missing";
const TOO_LONG: &str = "longer than FIRMWARE_LOG_BYTES_MAX; the last events are missing";
const NO_FINAL_EVENTS: &str = "cannot read the firmware's table of final events";

/// For an area that cannot be read.
pub fn inaccessible() -> FirmwareLog {
    FirmwareLog {
        warning: Some("not in the firmware's memory"),
        ..FirmwareLog::default()
    }
}

/// The events at the beginning of an area, whose rest is filled.
pub fn of_area(area: &[u8]) -> FirmwareLog {
    let Ok(mut events) = format::read(area) else {
        return FirmwareLog::default();
    };
    let header_bytes = area.len() - events.rest().len();
    let Some(capacity) = FIRMWARE_LOG_BYTES_MAX.checked_sub(header_bytes) else {
        return FirmwareLog::default();
    };
    let (length, warning) = skip_events(&mut events, u64::MAX, capacity);
    FirmwareLog {
        bytes: area[..header_bytes + length].into(),
        warning,
    }
}

/// The events of a log, and behind them those of the table of final events, which `read` finds.
pub fn with_final_events<'a>(
    log: &[u8],
    location: Option<FinalEvents>,
    read: FirmwareReader<'_, 'a>,
) -> FirmwareLog {
    let known = of_area(log);
    let (Ok(events), Some(location)) = (format::read(log), location) else {
        return known;
    };
    let (last, warning) = final_events(&events, location, read);
    let capacity = FIRMWARE_LOG_BYTES_MAX - known.bytes.len();
    let (length, too_long) = match last.len() <= capacity {
        true => (last.len(), None),
        // Nothing of it: half of the last events proves no more than none.
        false => (0, Some(TOO_LONG)),
    };
    FirmwareLog {
        bytes: [&known.bytes, &last[..length]].concat().into(),
        warning: known.warning.or(too_long).or(warning),
    }
}

/// Passes over at most `count` whole events: the bytes of those that fit `room`, and why they
/// end before the area does.
fn skip_events(
    events: &mut TcgEvents<'_>,
    count: u64,
    capacity: usize,
) -> (usize, Option<&'static str>) {
    let mut length = 0;
    for _ in 0..count {
        let rest = events.rest();
        let header = &rest[..rest.len().min(EVENT_HEADER_BYTES)];
        let is_padding = |padding: &u8| header.iter().all(|byte| byte == padding);
        if PADDING_BYTES.iter().any(is_padding) {
            break;
        }
        match events.next() {
            None => break,
            Some(Err(_)) => return (length, Some(DAMAGED)),
            Some(Ok(event)) if length + event.raw.len() > capacity => {
                return (length, Some(TOO_LONG));
            }
            Some(Ok(event)) => length += event.raw.len(),
        }
    }
    (length, None)
}

/// The events of the table that the log, whose banks they have, does not have.
fn final_events<'a>(
    log: &TcgEvents<'_>,
    location: FinalEvents,
    read: FirmwareReader<'_, 'a>,
) -> (&'a [u8], Option<&'static str>) {
    let table = read(location.address, FINAL_EVENTS_BYTES);
    let parts = table.and_then(|table| table.split_at_checked(FINAL_EVENTS_HEADER_BYTES));
    let Some((header, area)) = parts else {
        return (&[], Some(NO_FINAL_EVENTS));
    };
    let count = header
        .last_chunk()
        .map_or(0, |count| u64::from_le_bytes(*count));
    let mut events = TcgEvents::of(log.banks().clone(), area);
    let (start, warning) = skip_events(&mut events, location.known.min(count), area.len());
    if warning.is_some() {
        return (&[], Some(NO_FINAL_EVENTS));
    }
    let new = count.saturating_sub(location.known);
    let (length, warning) = skip_events(&mut events, new, area.len());
    (&area[start..start + length], warning)
}

#[cfg(test)]
mod tests;
