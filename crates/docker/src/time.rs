//! Times as Docker writes and reads them: RFC 3339, and Unix timestamps.

use alloc::format;
use alloc::string::String;
use rayos_base::wall_time::WallTime;
pub use rayos_history::parse_time;

/// Formats a time with all nine digits of its fraction. `None` is Go's zero time.
pub fn rfc3339(time: Option<WallTime>) -> String {
    let Some(time) = time else {
        return "0001-01-01T00:00:00Z".into();
    };
    let nanos = time.as_nanos() % 1_000_000_000;
    format!("{}.{nanos:09}Z", time.text().trim_end_matches('Z'))
}
