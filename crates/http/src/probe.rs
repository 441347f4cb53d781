//! TCP and HTTP health probes, and the health that follows from their results.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_socket::stream::StreamState;

/// The number of response bytes needed to read the status, as in `HTTP/1.1 200`.
const STATUS_BYTES: usize = 12;
/// The number of bytes at the start of a response that are searched for the expected text.
const RESPONSE_BYTES_MAX: usize = 4096;

/// The connection of a probe. The caller opens and closes it.
pub trait ProbeIo {
    /// Returns the number of bytes written.
    fn write(&mut self, bytes: &[u8]) -> usize;
    /// Passes received bytes to `take`, which returns how many to consume. Returns that count.
    fn read(&mut self, take: impl FnOnce(&[u8]) -> usize) -> usize;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("connection closed")]
    Closed,
    #[error("timed out")]
    TimedOut,
    #[error("the answer is not HTTP")]
    NotHttp,
    #[error("it answered {0}")]
    Status(u64),
    #[error("the expected text is missing")]
    TextMissing,
}

/// One attempt of a probe. It produces a result no later than its deadline.
pub struct ProbeExchange {
    pub deadline: Instant,
    /// The text that the response must contain, or `None` for a TCP probe.
    expected: Option<Box<str>>,
    unsent: Vec<u8>,
    response: Vec<u8>,
}

impl ProbeExchange {
    /// Creates a TCP probe, which passes once the connection is established.
    pub const fn tcp(deadline: Instant) -> Self {
        Self {
            deadline,
            expected: None,
            unsent: Vec::new(),
            response: Vec::new(),
        }
    }

    /// Creates an HTTP probe, which passes if the response has a 2xx or 3xx status and contains `expected`.
    pub fn http(deadline: Instant, request: String, expected: &str) -> Self {
        Self {
            expected: Some(expected.into()),
            unsent: request.into(),
            ..Self::tcp(deadline)
        }
    }

    /// Writes as much of the request as fits.
    pub fn send(&mut self, io: &mut impl ProbeIo) {
        self.unsent.drain(..io.write(&self.unsent));
    }

    /// Advances the probe. Returns its result, or `None` if the result is not known yet.
    pub fn poll(
        &mut self,
        now: Instant,
        state: StreamState,
        io: &mut impl ProbeIo,
    ) -> Option<Result<(), ProbeError>> {
        if state != StreamState::Connecting && !self.unsent.is_empty() {
            self.send(io);
        }
        let mut take = |bytes: &[u8]| {
            let count = bytes.len().min(RESPONSE_BYTES_MAX - self.response.len());
            self.response.extend_from_slice(&bytes[..count]);
            count
        };
        while state != StreamState::Connecting && io.read(&mut take) > 0 {}
        let is_complete = self.response.len() == RESPONSE_BYTES_MAX || state != StreamState::Open;
        let result = match (state, &self.expected) {
            (StreamState::Connecting, _) => None,
            (StreamState::Closed, _) if self.response.is_empty() => Some(Err(ProbeError::Closed)),
            (_, None) => Some(Ok(())),
            (_, Some(expected)) => classify(&self.response, expected.as_bytes(), is_complete),
        };
        result.or((now >= self.deadline).then_some(Err(ProbeError::TimedOut)))
    }
}

fn classify(response: &[u8], expected: &[u8], is_complete: bool) -> Option<Result<(), ProbeError>> {
    if response.is_empty() || (response.len() < STATUS_BYTES && !is_complete) {
        return None;
    }
    let digits = response
        .get(9..STATUS_BYTES)
        .filter(|_| response.starts_with(b"HTTP/1.") && response[8] == b' ');
    let is_found = expected.is_empty() || response.windows(expected.len()).any(|it| it == expected);
    match digits.and_then(crate::http1::parse_decimal) {
        Some(200..400) if is_found => Some(Ok(())),
        Some(200..400) => is_complete.then_some(Err(ProbeError::TextMissing)),
        Some(status) => Some(Err(ProbeError::Status(status))),
        None => Some(Err(ProbeError::NotHttp)),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HealthThresholds {
    /// Consecutive successes needed to become healthy.
    pub rise: u32,
    /// Consecutive failures needed to become unhealthy.
    pub fall: u32,
}

/// The health of a server. The first probe result sets the health directly. After that, the health changes only when
/// enough consecutive results agree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServerHealth {
    pub is_healthy: bool,
    /// Consecutive failures.
    pub failures: u32,
    successes: u32,
}

impl ServerHealth {
    /// Creates a state that reports `is_healthy` until the first result arrives.
    pub const fn with_initial_state(is_healthy: bool) -> Self {
        Self {
            is_healthy,
            failures: 0,
            successes: 0,
        }
    }

    /// Records a result. Returns whether `is_healthy` changed.
    pub const fn on_check(&mut self, has_passed: bool, thresholds: HealthThresholds) -> bool {
        let is_first = self.successes == 0 && self.failures == 0;
        (self.successes, self.failures) = if has_passed {
            (self.successes.saturating_add(1), 0)
        } else {
            (0, self.failures.saturating_add(1))
        };
        let is_decisive =
            is_first || self.successes >= thresholds.rise || self.failures >= thresholds.fall;
        let has_changed = is_decisive && self.is_healthy != has_passed;
        if has_changed {
            self.is_healthy = has_passed;
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_check_can_change_the_state_alone() {
        let thresholds = HealthThresholds { rise: 2, fall: 3 };
        let mut health = ServerHealth::with_initial_state(true);
        let results = [
            false, true, false, true, true, false, false, true, false, false, false,
        ];
        let changes = results.map(|passed| health.on_check(passed, thresholds));
        let at: std::vec::Vec<_> = (0..11).filter(|index| changes[*index]).collect();
        assert_eq!(at, [0, 4, 10]);
    }
}
