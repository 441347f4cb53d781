//! Copies the complete events of the firmware's TPM event log.
//!
//! Limits: `FIRMWARE_LOG_BYTES_MAX`. Omissions are reported with their reason.

use alloc::boxed::Box;
use rayos_boot::handover::FinalEvents;
use rayos_tpm::event_log::format::{self, TcgEvents};
use rayos_tpm::limits::FIRMWARE_LOG_BYTES_MAX;

/// The size that the firmware of virtual machines allocates for the TCG Final Events Table.
const FINAL_EVENTS_BYTES: usize = 32 * 1024;
/// The size of the final events table's header, which holds the version and the number of events.
const FINAL_EVENTS_HEADER_BYTES: usize = 16;
/// The size of an event's header, which holds the PCR index, the event type and the number of digests.
const EVENT_HEADER_BYTES: usize = 12;
/// Firmware pads its log area after the last event with one of these bytes.
const PADDING_BYTES: [u8; 2] = [0, 0xff];

/// Reads up to the given length of physical memory, stopping where the firmware's memory ends.
pub type FirmwareReader<'f, 'a> = &'f dyn Fn(u64, usize) -> Option<&'a [u8]>;

/// The complete events of the firmware's TPM log, and a warning if some may be missing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FirmwareLog {
    pub bytes: Box<[u8]>,
    pub warning: Option<&'static str>,
}

const DAMAGED: &str = "damaged; the events after the damage are missing";
const TOO_LONG: &str = "longer than FIRMWARE_LOG_BYTES_MAX; the last events are missing";
const NO_FINAL_EVENTS: &str = "cannot read the firmware's table of final events";

/// The result for a log area that cannot be read.
pub fn unreadable_log() -> FirmwareLog {
    FirmwareLog {
        warning: Some("not in the firmware's memory"),
        ..FirmwareLog::default()
    }
}

/// Copies the events from a log area, without the padding that follows them.
pub fn from_log_area(area: &[u8]) -> FirmwareLog {
    let Ok(mut events) = format::read(area) else {
        return FirmwareLog::default();
    };
    let header_bytes = area.len() - events.remaining_bytes().len();
    let Some(capacity) = FIRMWARE_LOG_BYTES_MAX.checked_sub(header_bytes) else {
        return FirmwareLog::default();
    };
    let (length, warning) = skip_events(&mut events, u64::MAX, capacity);
    FirmwareLog {
        bytes: area[..header_bytes + length].into(),
        warning,
    }
}

/// Copies the events of `log` and appends those of the TCG Final Events Table. `read` is used to fetch the table.
pub fn with_final_events<'a>(
    log: &[u8],
    location: Option<FinalEvents>,
    read: FirmwareReader<'_, 'a>,
) -> FirmwareLog {
    let known = from_log_area(log);
    let (Ok(events), Some(location)) = (format::read(log), location) else {
        return known;
    };
    let (last, warning) = final_events(&events, location, read);
    let capacity = FIRMWARE_LOG_BYTES_MAX - known.bytes.len();
    let (length, too_long) = if last.len() <= capacity {
        (last.len(), None)
    } else {
        // Drop all final events, because an incomplete list cannot be verified.
        (0, Some(TOO_LONG))
    };
    FirmwareLog {
        bytes: [&known.bytes, &last[..length]].concat().into(),
        warning: known.warning.or(too_long).or(warning),
    }
}

/// Skips up to `count` complete events, within `capacity` bytes. Returns the number of bytes skipped, and a warning if
/// an event was damaged or did not fit.
fn skip_events(
    events: &mut TcgEvents<'_>,
    count: u64,
    capacity: usize,
) -> (usize, Option<&'static str>) {
    let mut length = 0;
    for _ in 0..count {
        let rest = events.remaining_bytes();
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

/// Returns the events of the TCG Final Events Table that are not yet in `log`. They are assumed to use the same PCR
/// banks as `log`.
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
