//! Measures the rate of a counter against a timer whose rate is known.

/// Sets the length of the measurement to 1/500 s. It is short because it delays the boot.
const WINDOWS_PER_SECOND: u64 = 500;
/// The number of readings taken for each sample. Only the fastest reading is used.
const READINGS: usize = 4;
/// The timer is considered absent if it has not advanced after this many polls.
const POLLS_MAX: usize = 250_000;
/// The maximum number of attempts to measure the rate. The last one is used even if it was interrupted.
const ATTEMPTS_MAX: usize = 8;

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

/// Samples the timer and the ticks at the same moment. The host or firmware can stall the core between two reads for
/// longer than the whole measurement, so slow readings are discarded.
fn read_together(ticks: &impl Fn() -> u64, timer: &impl Fn() -> u64) -> Option<(u64, u64)> {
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
    fn a_stopped_timer_gives_no_rate() {
        assert_eq!(measure_rate(|| 7, || MASK, TIMER_HZ, MASK), None);
    }
}
