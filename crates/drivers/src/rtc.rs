//! The real-time clock of a PC (MC146818).
//!
//! The clock is assumed to be in UTC, as QEMU and Linux set it.

use rayos_base::wall_time::{CalendarTime, WallTime};
#[cfg(target_os = "none")]
use rayos_platform::arch::{clock, port};

const SECONDS: u8 = 0x00;
const HOURS: u8 = 0x04;
/// The registers that hold the seconds, minutes, hours, day, month and year.
const TIME: [u8; 6] = [SECONDS, 0x02, HOURS, 0x07, 0x08, 0x09];
const STATUS_A: u8 = 0x0a;
const STATUS_B: u8 = 0x0b;
#[cfg(target_os = "none")]
const REGISTER_PORT: u16 = 0x70;
#[cfg(target_os = "none")]
const DATA_PORT: u16 = 0x71;
const UPDATING: u8 = 1 << 7;
/// Stops the updates while the time is written.
const SET: u8 = 1 << 7;
const IS_24_HOURS: u8 = 1 << 1;
const IS_BINARY: u8 = 1 << 2;
const IS_PM: u8 = 1 << 7;
/// The most reads spent waiting for a clock update. An update takes 2 ms, and a read at least a microsecond.
const UPDATE_READS_MAX: usize = 10_000;
const ATTEMPTS_MAX: usize = 4;
/// The default if the ACPI tables name no century register.
const CENTURY: u16 = 20;

/// Reads this machine's clock through the CMOS ports.
#[cfg(target_os = "none")]
pub fn read_cmos(century: Option<u8>) -> Option<WallTime> {
    read(century, &mut cmos_register)
}

/// Measures the TSC frequency against this machine's clock, which takes at least a second.
#[cfg(target_os = "none")]
pub fn measure_tsc() -> Option<u64> {
    measure_rate(&clock::ticks, &cmos_register)
}

#[cfg(target_os = "none")]
fn cmos_register(register: u8) -> u8 {
    port::write_u8(REGISTER_PORT, register);
    port::read_u8(DATA_PORT)
}

/// Sets this machine's clock through the CMOS ports.
#[cfg(target_os = "none")]
pub fn write_cmos(century: Option<u8>, time: WallTime) {
    let format = cmos_register(STATUS_B);
    write(century, format, time, &mut |register, value| {
        port::write_u8(REGISTER_PORT, register);
        port::write_u8(DATA_PORT, value);
    });
}

/// Writes the time in the `format` that status register B shows, which the firmware expects to find again.
pub fn write(century: Option<u8>, format: u8, time: WallTime, set: &mut dyn FnMut(u8, u8)) {
    const ABSENT: u8 = 0xff;
    if format == ABSENT {
        return;
    }

    let encode = |number: u8| match format & IS_BINARY {
        0 => ((number / 10) << 4) | (number % 10),
        _ => number,
    };
    let at = time.to_calendar();
    let hours = match format & IS_24_HOURS {
        0 => encode((at.hour + 11) % 12 + 1) | if at.hour >= 12 { IS_PM } else { 0 },
        _ => encode(at.hour),
    };
    let fields = [
        encode(at.second),
        encode(at.minute),
        hours,
        encode(at.day),
        encode(at.month),
        encode((at.year % 100) as u8),
        encode((at.year / 100) as u8),
    ];

    set(STATUS_B, format | SET);
    for (register, value) in TIME.into_iter().chain(century).zip(fields) {
        set(register, value);
    }
    set(STATUS_B, format & !SET);
}

/// Counts the `ticks` in one second of the clock; `None` if the clock is absent or stopped.
#[cfg(any(test, target_os = "none"))]
fn measure_rate(ticks: &dyn Fn() -> u64, register: &dyn Fn(u8) -> u8) -> Option<u64> {
    /// More than any processor counts in a second.
    const TICKS_MAX: u64 = 10_000_000_000;
    let second = || {
        (0..UPDATE_READS_MAX).find(|_| register(STATUS_A) & UPDATING == 0)?;
        Some(register(SECONDS))
    };

    let mut seen_at = ticks();
    let mut seen = second()?;
    // Returns when the next second began, and by how much that reading may be late.
    let mut next_second = || {
        let start = seen_at;
        while seen_at.wrapping_sub(start) < TICKS_MAX {
            let before_at = seen_at;
            let before = seen;
            seen_at = ticks();
            seen = second()?;
            if seen != before {
                let now = ticks();
                return Some((now, now.wrapping_sub(before_at)));
            }
        }
        None
    };

    let mut start = next_second()?;
    let mut best = (u64::MAX, 0);
    for _ in 0..ATTEMPTS_MAX {
        let end = next_second()?;
        let error = start.1.max(end.1);
        let rate = end.0.wrapping_sub(start.0);
        best = best.min((error, rate));
        // An update hides the seconds for 2 ms. A longer gap is a pause of the machine.
        if error < rate / 400 {
            break;
        }
        start = end;
    }
    Some(best.1)
}

/// Reads the time; `None` if the clock is absent or was never set.
///
/// `century` is the century register from the ACPI tables.
pub fn read(century: Option<u8>, register: &mut dyn FnMut(u8) -> u8) -> Option<WallTime> {
    let mut before = None;
    for _ in 0..ATTEMPTS_MAX {
        let fields = read_fields(century, register)?;
        // Require two identical readings, because the clock may update between two register reads.
        if before == Some(fields) {
            return decode(&fields, register(STATUS_B));
        }
        before = Some(fields);
    }
    None
}

/// Reads the `TIME` registers, followed by the century.
fn read_fields(century: Option<u8>, register: &mut dyn FnMut(u8) -> u8) -> Option<[u8; 7]> {
    (0..UPDATE_READS_MAX).find(|_| register(STATUS_A) & UPDATING == 0)?;
    let mut fields = [0; 7];
    for (field, index) in fields.iter_mut().zip(TIME.into_iter().chain(century)) {
        *field = register(index);
    }
    Some(fields)
}

fn decode(fields: &[u8; 7], format: u8) -> Option<WallTime> {
    let number = |byte: u8| match format & IS_BINARY {
        0 if byte >> 4 > 9 || byte & 0xf > 9 => None,
        0 => Some(10 * (byte >> 4) + (byte & 0xf)),
        _ => Some(byte),
    };
    let [second, minute, hours, day, month, year, century] = *fields;
    let hour = match format & IS_24_HOURS {
        0 => number(hours & !IS_PM)? % 12 + if hours & IS_PM != 0 { 12 } else { 0 },
        _ => number(hours)?,
    };
    let century = number(century)
        .filter(|century| *century != 0)
        .map_or(CENTURY, u16::from);
    let time = WallTime::from_calendar(&CalendarTime {
        year: century
            .checked_mul(100)?
            .checked_add(number(year)?.into())?,
        month: number(month)?,
        day: number(day)?,
        hour,
        minute: number(minute)?,
        second: number(second)?,
    });
    time.filter(|time| *time >= WallTime::EARLIEST_PLAUSIBLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a fake clock with these `TIME` registers, format and century (at 0x32).
    fn read_from(time: [u8; 6], format: u8, century: u8) -> Option<std::string::String> {
        let read = read(Some(0x32), &mut |register| match register {
            STATUS_A => 0x26,
            STATUS_B => format,
            0x32 => century,
            _ => time[TIME.iter().position(|index| *index == register).unwrap()],
        });
        read.map(|time| std::format!("{time}"))
    }

    #[test]
    fn a_rate_is_measured_despite_a_pause_but_not_by_a_dead_clock() {
        let measure = |paused_at, seconds: fn(u64) -> u8| {
            let micros = core::cell::Cell::new(0);
            measure_rate(&|| micros.get() * 3_000, &|register| {
                micros.update(|it| it + if it == paused_at { 1_300_000 } else { 100 });
                u8::from(register == SECONDS) * seconds(micros.get())
            })
        };
        for paused_at in (0..2_500_000).step_by(100_000) {
            let rate = measure(paused_at, |micros| (micros / 1_000_000) as u8);
            assert!(
                rate.unwrap().abs_diff(3_000_000_000) < 1_000_000,
                "{paused_at}: {rate:?}"
            );
        }
        assert_eq!(measure(0, |_| 7), None);
        assert_eq!(measure_rate(&|| 0, &|_| 0xff), None);
    }

    #[test]
    fn every_format_is_read() {
        let expected = Some("2026-12-18T16:27:30Z".into());
        let cases = [
            (IS_24_HOURS, [0x30, 0x27, 0x16, 0x18, 0x12, 0x26], 0x20),
            (0, [0x30, 0x27, 0x84, 0x18, 0x12, 0x26], 0x20),
            (IS_24_HOURS | IS_BINARY, [30, 27, 16, 18, 12, 26], 20),
            (IS_BINARY, [30, 27, 0x84, 18, 12, 26], 20),
            // The century register is not maintained.
            (IS_24_HOURS, [0x30, 0x27, 0x16, 0x18, 0x12, 0x26], 0),
        ];
        for (format, time, century) in cases {
            assert_eq!(read_from(time, format, century), expected, "{format:#x}");
        }
        let midnight = read_from([0, 0, 0x12, 0x18, 0x12, 0x26], 0, 0x20);
        assert_eq!(midnight.as_deref(), Some("2026-12-18T00:00:00Z"));
    }

    #[test]
    fn what_is_written_is_read_back_in_every_format() {
        for format in [0, IS_BINARY, IS_24_HOURS, IS_24_HOURS | IS_BINARY] {
            for hour in 0..24 {
                let time = WallTime::from_secs(1_800_000_754 + hour * 3_600);
                let mut cmos = [0; 128];
                write(Some(0x32), format, time, &mut |register, value| {
                    cmos[usize::from(register)] = value;
                });
                assert_eq!(cmos[usize::from(STATUS_B)], format);
                let read = read(Some(0x32), &mut |register| cmos[usize::from(register)]);
                assert_eq!(read, Some(time));
            }
        }
    }

    #[test]
    fn a_clock_that_was_never_set_or_is_not_there_shows_no_time() {
        let unset = [
            [0, 0, 0, 1, 1, 0],
            [0x30, 0x27, 0x16, 0x18, 0x12, 0x99],
            [0xab; 6],
        ];
        for (time, century) in unset.into_iter().zip([0x20, 0x19, 0x20]) {
            assert_eq!(read_from(time, IS_24_HOURS, century), None, "{time:x?}");
        }
        assert_eq!(read(None, &mut |_| 0xff), None);
    }

    #[test]
    fn a_time_that_changes_while_it_is_read_is_read_again() {
        let mut reads = 0;
        let time = read(None, &mut |register| {
            reads += 1;
            match register {
                // An update is in progress at the first read.
                STATUS_A => {
                    if reads == 1 {
                        UPDATING
                    } else {
                        0
                    }
                }
                STATUS_B => IS_24_HOURS | IS_BINARY,
                // The update ends between reading the seconds and the minutes: 16:59:59 becomes 17:00:00.
                0x00 => {
                    if reads < 4 {
                        59
                    } else {
                        0
                    }
                }
                0x02 => 0,
                HOURS => 17,
                0x07 => 18,
                0x08 => 12,
                _ => 26,
            }
        });

        assert_eq!(std::format!("{}", time.unwrap()), "2026-12-18T17:00:00Z");
    }
}
