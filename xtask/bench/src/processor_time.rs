//! The processor time of a process of this host.

use std::fs;

use anyhow::{Context, Result};

/// The unit of the times in `/proc/PID/stat`.
const CLOCK_TICK_MS: f64 = 10.0;

pub fn read_ms(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    processor_ms(&stat).context(stat)
}

/// Adds `utime` and `stime`, the fields 14 and 15 in proc_pid_stat(5). Field 2, the name, can contain anything.
fn processor_ms(stat: &str) -> Option<f64> {
    let (_, from_third) = stat.rsplit_once(") ")?;
    let mut times = from_third.split(' ').skip(11).map(str::parse::<f64>);
    let user = times.next()?.ok()?;
    let system = times.next()?.ok()?;
    Some((user + system) * CLOCK_TICK_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_is_that_of_user_and_system() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 100 0 0 0 30 12 5 6 20 0";
        assert_eq!(processor_ms(stat), Some(420.0));
    }
}
