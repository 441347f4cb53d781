//! Formats the results of DNS lookups, HTTP fetches and pings.

use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_dns::{DnsAnswer, DnsError, DomainName};
use rayos_http::{Fetch, FetchError, FetchSummary};

/// The maximum number of bytes to show per line of a response body.
const LINE_MAX: usize = 512;

pub(crate) fn lookup(name: &DomainName, result: &Result<DnsAnswer, DnsError>, report: &mut Report) {
    let answer = match result {
        Ok(answer) => answer,
        Err(failure) => return report.fail(format_args!("{}", UnresolvedHost(name, *failure))),
    };
    let mut fields = report.fields("answer");
    fields.text("name", answer.name.as_str());
    match answer.server {
        Some(server) => fields.value("server", Value::Format(format_args!("{server}"))),
        None => fields.unknown("server"),
    };
    fields
        .value("ttl_ns", answer.ttl)
        .value("took_ns", answer.took)
        .value("from_cache", answer.is_cached);
    if answer.omitted > 0 {
        fields.value("addresses_not_shown", answer.omitted);
    }
    let mut table = report.table("addresses", columns![address]);
    for address in &answer.addresses {
        table.row(cells! { format_args!("{address}") });
    }
}

pub(crate) fn fetch(fetch: &Fetch, report: &mut Report) {
    let shown = fetch.body_preview();
    let fetched = match fetch.result() {
        Some(Ok(fetched)) => fetched,
        Some(Err(error)) => return report.fail(format_args!("{}", failure(error, fetch))),
        None => return,
    };
    let mut fields = report.fields("answer");
    fields
        .value("url", Value::Format(format_args!("{}", fetched.url)))
        .value("server", Value::Format(format_args!("{}", fetched.server)))
        .value("redirects", fetched.redirects)
        .count("status", u64::from(fetched.status))
        .text("reason", &fetched.reason)
        .value("content_type", fetched.content_type.as_deref())
        .count("head_bytes", fetched.head_bytes)
        .count("body_bytes", fetched.body_bytes)
        .value("resolved_ns", fetched.looked_up)
        .value("connected_ns", fetched.connected)
        .value("first_byte_ns", fetched.first_byte)
        .value("total_ns", fetched.total)
        .value("speed_bytes_per_s", rate(fetched));
    if fetch.is_download() {
        // The whole body was saved, or the fetch would have failed.
        fields.count("saved_bytes", fetched.body_bytes);
    }
    if !shown.is_empty() {
        body(shown, fetched.body_bytes, report);
    }
}

/// The error message for a host name that could not be resolved.
#[derive(Debug, thiserror::Error)]
#[error("could not resolve host {0}: {1}")]
pub(crate) struct UnresolvedHost<H>(pub H, pub DnsError);

/// Returns the error message for a failed fetch.
pub(crate) fn failure(error: FetchError, fetch: &Fetch) -> String {
    let host = &fetch.url().host;
    let port = fetch.url().port;
    match error {
        FetchError::Name(failure) => UnresolvedHost(host, failure).to_string(),
        FetchError::NotConnected(reason) => {
            format!("could not connect to {host} port {port}: {reason}")
        }
        FetchError::NotSaved => {
            let reason = fetch.file_error().unwrap_or("the operation was cancelled");
            format!("could not save the file: {reason}")
        }
        error => error.to_string(),
    }
}

/// The transfer rate of the body, measured from the first response byte.
fn rate(fetched: &FetchSummary) -> Option<u64> {
    let first = fetched.first_byte.as_nanos();
    let last = fetched.total.as_nanos();
    let scaled = u128::from(fetched.body_bytes) * u128::from(Duration::from_secs(1).as_nanos());
    let rate = scaled.checked_div(last.saturating_sub(first).into())?;
    Some(rate.try_into().unwrap_or(u64::MAX))
}

fn body(shown: &[u8], whole_bytes: u64, report: &mut Report) {
    let mut lines = report.text("body");
    for line in shown.split(|byte| *byte == b'\n') {
        let line = line.trim_suffix(b"\r");
        let text = Text::<LINE_MAX>::truncated(&String::from_utf8_lossy(line));
        let ellipsis = if text.is_truncated() { "..." } else { "" };
        lines.line(Value::Format(format_args!("{text}{ellipsis}")));
    }
    if whole_bytes > shown.len() as u64 {
        let rest = whole_bytes - shown.len() as u64;
        lines.line(Value::Format(format_args!("... and {rest} more bytes")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_line_ends_with_an_ellipsis() {
        let mut report = Report::new();
        body(&[b'x'; LINE_MAX + 1], LINE_MAX as u64 + 1, &mut report);
        let line = report.block(0).unwrap().value(0, 0);
        assert!(matches!(line, Value::Text(text) if text.ends_with("x...")));
    }
}
