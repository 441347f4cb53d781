//! CGI 1.1 (RFC 3875): requests become variables, output becomes a response.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::heap::TryGrow;
use rayos_http::limits::HTTP_HEADERS_MAX;
use rayos_http::{HttpError, RequestHead, ServerConnection, StatusCode, percent_decode};

/// The headers that say where a message ends and whether the connection stays open. The node handles both itself, so it
/// passes these headers neither from the client to the program nor from the program to the client.
const FRAMING: [&str; 4] = [
    "connection",
    "content-length",
    "keep-alive",
    "transfer-encoding",
];
/// Space for the status line and the headers that the node adds.
const ADDED_BYTES: usize = 256;

const BAD_PATH: HttpError = HttpError {
    status: StatusCode::BAD_REQUEST,
    message: "the path has an invalid % escape or a .. segment",
};

fn is_framing(name: &str) -> bool {
    FRAMING.iter().any(|it| it.eq_ignore_ascii_case(name))
}

/// Builds the CGI variables. `head` was parsed from `bytes`; `endpoints` are the client's address and the node's port.
pub fn request_variables(
    head: &RequestHead<'_>,
    bytes: &[u8],
    endpoints: Option<(IpAddr, u16)>,
) -> Result<Vec<String>, HttpError> {
    let version = if head.is_version_1_1 { "1" } else { "0" };
    let host = head.host.unwrap_or_default();
    let server_name = match host.rsplit_once(':') {
        Some((name, _port)) if !host.ends_with(']') => name,
        _ => host,
    };

    let mut all = Vec::from([
        "GATEWAY_INTERFACE=CGI/1.1".into(),
        "SERVER_SOFTWARE=RayOS".into(),
        "SCRIPT_NAME=".into(),
        ["SERVER_PROTOCOL=HTTP/1.", version].concat(),
        ["SERVER_NAME=", server_name].concat(),
        ["REQUEST_METHOD=", head.method.name()].concat(),
        ["PATH_INFO=", &decode(head.path).ok_or(BAD_PATH)?].concat(),
        ["QUERY_STRING=", head.query.unwrap_or_default()].concat(),
    ]);
    if let Some((address, port)) = endpoints {
        all.extend([
            format!("REMOTE_ADDR={address}"),
            format!("SERVER_PORT={port}"),
        ]);
    }

    let text = String::from_utf8_lossy(bytes);
    for (name, value) in text.lines().skip(1).filter_map(|it| it.split_once(':')) {
        add_header(&mut all, name, value.trim_ascii());
    }
    Ok(all)
}

fn add_header(all: &mut Vec<String>, name: &str, value: &str) {
    // Skip headers that a client could abuse. A name with an underscore could impersonate another header: `X_User` and
    // `X-User` both become `HTTP_X_USER`. `Proxy` becomes `HTTP_PROXY`, which libraries use as their proxy setting
    // (CVE-2016-5385).
    if name.contains('_') || name.eq_ignore_ascii_case("proxy") || is_framing(name) {
        return;
    }

    let prefix = if name.eq_ignore_ascii_case("content-type") {
        ""
    } else {
        "HTTP_"
    };
    let mut key = [prefix, &name.replace('-', "_"), "="].concat();
    key.make_ascii_uppercase();
    match all.iter_mut().find(|it| it.starts_with(&key)) {
        Some(known) => {
            let separator = if key == "HTTP_COOKIE=" { "; " } else { ", " };
            known.push_str(separator);
            known.push_str(value);
        }
        None => all.push(key + value),
    }
}

/// Percent-decodes a path. Rejects a path with a `..` segment, because a program that appends the path to a directory
/// name would then reach files outside that directory.
fn decode(path: &str) -> Option<String> {
    let path = String::from_utf8(percent_decode(path)).ok()?;
    if path.contains('\0') || path.split('/').any(|segment| segment == "..") {
        return None;
    }
    Some(path)
}

/// The status code of a response that `build_response` has built.
pub(super) fn status_of(response: &[u8]) -> Option<u16> {
    let code = response.strip_prefix(b"HTTP/1.1 ")?.get(..3)?;
    str::from_utf8(code).ok()?.parse().ok()
}

/// Builds an HTTP response from a program's output. `date` is a complete `Date` header line, or is empty. It is added
/// if the program has not written a `Date` header.
pub fn build_response(
    output: &[u8],
    http: &mut ServerConnection,
    date: &str,
) -> Result<Vec<u8>, &'static str> {
    let mut header_slots = [httparse::EMPTY_HEADER; HTTP_HEADERS_MAX];
    let Ok(httparse::Status::Complete((end, headers))) =
        httparse::parse_headers(output, &mut header_slots)
    else {
        return Err("the program's output does not begin with CGI headers and an empty line");
    };

    let find = |name: &str| headers.iter().find(|it| it.name.eq_ignore_ascii_case(name));
    let status: &[u8] = match (find("status"), find("location")) {
        (Some(status), _) => status.value,
        (None, Some(_)) => b"302 Found",
        (None, None) => b"200 OK",
    };
    let (code, reason) = status.split_at(status.len().min(3));
    let is_valid_code = matches!(code, [b'2'..=b'5', b'0'..=b'9', b'0'..=b'9']);
    let is_separated = reason.is_empty() || reason.starts_with(b" ");
    if !is_valid_code || !is_separated {
        return Err("the Status header has no code from 200 to 599");
    }

    let mut response = Vec::new();
    let reserved = response.try_grow_exact(output.len() + ADDED_BYTES + 2 * headers.len());
    reserved.map_err(|_| "there is no memory for the response")?;

    let mut add = |parts: &[&[u8]]| parts.iter().for_each(|it| response.extend_from_slice(it));
    add(&[b"HTTP/1.1 ", code, b" ", reason.trim_ascii(), b"\r\n"]);
    for header in headers {
        if !is_framing(header.name) && !header.name.eq_ignore_ascii_case("status") {
            add(&[header.name.as_bytes(), b": ", header.value, b"\r\n"]);
        }
    }
    if find("date").is_none() {
        add(&[date.as_bytes()]);
    }

    let status = code
        .iter()
        .fold(0u16, |number, digit| number * 10 + u16::from(digit - b'0'));
    let body = &output[end..];
    // For a HEAD request, the length must be that of the body that GET would return. If the program has written no
    // body, that length is unknown, so the response states no length.
    let has_length = !http.is_head() || !body.is_empty();
    http.end_head(
        status,
        has_length.then_some(body.len() as u64),
        &mut response,
    );
    if http.has_response_body(status) {
        response.extend_from_slice(body);
    }
    Ok(response)
}
