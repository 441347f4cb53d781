//! Measures the rate of a counter against a timer whose rate is known.

/// Sets the length of the measurement to 1/500 s. It is short because it delays the boot.
const WINDOWS_PER_SECOND: u64 = 500;
/// The number of readings taken for each sample. Only the fastest reading is used.
const READINGS: usize = 4;
/// The timer is considered absent if it has not advanced after this many polls.
const POLLS_MAX: usize = 250_000;
/// The maximum number of attempts to measure the rate. The last one is used even if it was interrupted.
const ATTEMPTS_MAX: usize = 8;
/// A second measurement that differs by more than one part in this many is taken for a jump of either counter.
const REFINEMENT_DIVISOR: u64 = 100;

/// Returns the frequency of `ticks` in Hz. The reference `timer` counts up at `timer_hz` and wraps after `mask`.
pub fn measure_rate(
    ticks: impl Fn() -> u64,
    timer: impl Fn() -> u64,
    timer_hz: u64,
    mask: u64,
) -> Option<u64> {
    let mut rate = None;
    for _ in 0..ATTEMPTS_MAX {
        let (first, start) = read_together(&ticks, &timer)?;
        let mut end = start;
        let mut longest_step = 0;
        let counted = (0..POLLS_MAX).find_map(|_| {
            let (count, now) = read_together(&ticks, &timer)?;
            longest_step = now.wrapping_sub(end).max(longest_step);
            end = now;
            Some(count.wrapping_sub(first) & mask).filter(|it| *it > timer_hz / WINDOWS_PER_SECOND)
        })?;
        let elapsed = end.wrapping_sub(start);
        rate = Some((u128::from(elapsed) * u128::from(timer_hz) / u128::from(counted)) as u64);
        // A long gap between readings means that the machine was paused. The timer may then have wrapped (the PIT wraps
        // every 55 ms).
        if longest_step <= elapsed / 4 {
            break;
        }
    }
    rate
}

/// Improves a `rate` from `measure_rate` with two results of `read_together` that are about a second apart, or more.
///
/// One count of the ACPI timer is 140 ppm of the short measurement, which would be 12 s a day.
pub fn refine_rate(
    rate: u64,
    (first_count, start): (u64, u64),
    (last_count, end): (u64, u64),
    timer_hz: u64,
    mask: u64,
) -> Option<u64> {
    let scaled = u128::from(end.checked_sub(start)?) * u128::from(timer_hz);

    // The timer may have wrapped, and the rough rate tells how often.
    let expected = scaled.checked_div(rate.into())?;
    let period = u128::from(mask) + 1;
    let rest = u128::from(last_count.wrapping_sub(first_count) & mask);
    let wraps = (expected + period / 2).saturating_sub(rest) / period;

    let refined = u64::try_from(scaled.checked_div(wraps * period + rest)?).ok()?;
    (refined.abs_diff(rate) <= rate / REFINEMENT_DIVISOR).then_some(refined)
}

/// Samples the timer and the ticks at the same moment. The host or firmware can stall the core between two reads for
/// longer than the whole measurement, so slow readings are discarded.
pub fn read_together(ticks: &impl Fn() -> u64, timer: &impl Fn() -> u64) -> Option<(u64, u64)> {
    let readings = (0..READINGS).map(|_| {
        let before = ticks();
        let count = timer();
        let took = ticks().wrapping_sub(before);
        (took, count, before.wrapping_add(took / 2))
    });
    readings.min().map(|(_, count, middle)| (count, middle))
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::cell::Cell;

    const TIMER_HZ: u64 = 1_000_000;
    const MASK: u64 = 0xffff;

    #[test]
    fn a_pause_at_any_moment_leaves_the_rate_right() {
        // Each reading takes 5 us, so one measurement consists of about 400 readings.
        let pauses = [4_000, MASK + 100, 3 * MASK + 4_000];
        for (paused_at, pause) in (0..500).flat_map(|at| pauses.map(|pause| (at, pause))) {
            let readings = Cell::new(0);
            let micros = Cell::new(MASK - 1_000);
            let read = || {
                let is_paused = readings.replace(readings.get() + 1) == paused_at;
                micros.set(micros.get() + if is_paused { pause } else { 5 });
                micros.get()
            };
            let rate = measure_rate(|| read() * 3_000, || read() & MASK, TIMER_HZ, MASK);
            assert_eq!(rate, Some(3_000_000_000), "{pause} us at {paused_at}");
        }
    }

    #[test]
    fn a_second_measurement_is_right_to_a_millionth_however_often_the_timer_wraps() {
        const HZ: u64 = 2_095_986_123;
        const PM_TIMER_HZ: u64 = 3_579_545;
        const PM_MASK: u64 = 0xff_ffff;
        let nanos = Cell::new(4_000_000_000_u64);
        let count = |hz: u64| (u128::from(nanos.get()) * u128::from(hz) / 1_000_000_000) as u64;
        let ticks = || count(HZ);
        let timer = || {
            nanos.update(|it| it + 1_013);
            count(PM_TIMER_HZ) & PM_MASK
        };
        let rough = measure_rate(ticks, timer, PM_TIMER_HZ, PM_MASK).unwrap();
        assert!(rough.abs_diff(HZ) > HZ / 100_000, "{rough}");

        let first = read_together(&ticks, &timer).unwrap();
        for seconds in [1, 4, 60] {
            nanos.update(|it| it + seconds * 1_000_000_000);
            let last = read_together(&ticks, &timer).unwrap();
            let refined = refine_rate(rough, first, last, PM_TIMER_HZ, PM_MASK).unwrap();
            assert!(refined.abs_diff(HZ) < HZ / 1_000_000, "{refined}");
        }
    }

    #[test]
    fn a_second_measurement_is_dropped_if_a_counter_has_stopped_or_jumped() {
        const HZ: u64 = 1_000_000_000;
        let refine = |last| refine_rate(HZ, (5, HZ), last, TIMER_HZ, u32::MAX.into());
        assert_eq!(refine((5 + TIMER_HZ, 2 * HZ)), Some(HZ));
        for last in [(5, 2 * HZ), (5 + TIMER_HZ, 3 * HZ), (5 + TIMER_HZ, 0)] {
            assert_eq!(refine(last), None);
        }
    }

    #[test]
    fn a_stopped_timer_gives_no_rate() {
        assert_eq!(measure_rate(|| 7, || MASK, TIMER_HZ, MASK), None);
    }
}
