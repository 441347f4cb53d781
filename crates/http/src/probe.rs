//! The status check of an HTTP health probe.

/// Enough for `HTTP/1.1 200`.
pub const STATUS_BYTES: usize = 12;

/// Accepts 2xx and 3xx. The error holds any other status, or `None` if the response is not HTTP/1.
pub fn check_status(response: &[u8]) -> Result<(), Option<u64>> {
    let digits = response
        .get(9..STATUS_BYTES)
        .filter(|_| response.starts_with(b"HTTP/1.") && response[8] == b' ');
    match digits.and_then(crate::http1::parse_decimal) {
        Some(200..400) => Ok(()),
        other => Err(other),
    }
}
