//! Polls a condition with back-off until a deadline.
//!
//! The only place where a test sleeps.

use std::time::Duration;

use anyhow::bail;
use xtask::deadline::Deadline;

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);
const RARE_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Calls `probe` until it returns a value or an error.
pub fn until<T>(
    what: &str,
    within: Duration,
    probe: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    with_back_off(what, within, PAUSE_MAX, probe)
}

/// Like `until`, for a probe that takes processor time from the work that it waits for.
pub fn rarely_until<T>(
    what: &str,
    within: Duration,
    probe: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    with_back_off(what, within, RARE_PAUSE_MAX, probe)
}

fn with_back_off<T>(
    what: &str,
    within: Duration,
    pause_max: Duration,
    mut probe: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let deadline = Deadline::after(within);
    let mut pause = PAUSE_MIN;
    loop {
        // Check the deadline before probing. The last probe then starts after the deadline, so one slow probe cannot
        // cause a timeout.
        let is_over = deadline.is_expired();
        if let Some(found) = probe()? {
            return Ok(found);
        }
        if is_over {
            bail!("{what}: not within {:.1} s", within.as_secs_f64());
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(pause_max);
    }
}

/// Sleeps to prolong an injected fault, such as a stopped process. Tests must not rely on any progress during this
/// time.
pub fn prolong_fault(span: Duration) {
    std::thread::sleep(span);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_polled_until_it_holds() {
        let mut probes = 0;
        let found = until("the third look", Duration::from_secs(20), || {
            probes += 1;
            Ok((probes == 3).then_some("here"))
        });
        assert_eq!(found.unwrap(), "here");
        assert_eq!(probes, 3);
    }

    #[test]
    fn a_condition_that_never_holds_is_named() {
        let found = until("the end of time", Duration::ZERO, || Ok(None::<()>));
        assert_eq!(
            found.unwrap_err().to_string(),
            "the end of time: not within 0.0 s"
        );
    }

    #[test]
    fn an_error_ends_the_wait() {
        let found = until("anything", Duration::from_secs(20), || {
            anyhow::bail!("broken") as anyhow::Result<Option<()>>
        });
        assert_eq!(found.unwrap_err().to_string(), "broken");
    }
}
