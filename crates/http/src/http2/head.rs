//! Checks received header fields and writes them as HTTP/1.1 (RFC 9113, 8).
//!
//! Invariant: no field can add a line to the HTTP/1.1 text or change where the message ends. The functions here return
//! `None` for a malformed message.

use super::hpack::HeaderFields;
use crate::http1::parse_decimal;
use crate::is_token;
use alloc::vec::Vec;

/// Headers that HTTP/2 forbids (8.2.2).
pub(crate) const CONNECTION_HEADERS: [&str; 5] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

/// The properties of a request that affect how the request and its response are translated.
#[derive(Clone, Copy, Default)]
pub(crate) struct RequestTraits {
    pub is_head: bool,
    pub is_version_1_0: bool,
    /// The request is sent over TLS.
    pub is_https: bool,
}

pub(crate) struct Http1Head {
    pub text: Vec<u8>,
    /// Expected total length of the DATA frames.
    pub length: Option<u64>,
    pub is_chunked: bool,
    /// Whether this is a 1xx response, which is followed by another head.
    pub is_interim: bool,
}

/// The validated fields that need special handling in the translation to HTTP/1.1.
struct Checked<'a, const N: usize> {
    pseudo: [Option<&'a [u8]>; N],
    host: Option<&'a [u8]>,
    length: Option<u64>,
    expects_trailers: bool,
}

fn check<'a, const N: usize>(
    fields: &'a HeaderFields,
    pseudo: [&str; N],
) -> Option<Checked<'a, N>> {
    let mut checked = Checked {
        pseudo: [None; N],
        host: None,
        length: None,
        expects_trailers: false,
    };
    let mut has_regular = false;

    for (name, value) in fields.iter() {
        let is_valid = match name {
            [b':', ..] => {
                let index = pseudo.iter().position(|it| it.as_bytes() == name)?;
                !has_regular && checked.pseudo[index].replace(value).is_none()
            }
            b"host" => checked.host.replace(value).is_none(),
            b"content-length" => checked.length.replace(parse_decimal(value)?).is_none(),
            b"te" => value.eq_ignore_ascii_case(b"trailers"),
            _ => {
                is_token(name)
                    && !name.iter().any(u8::is_ascii_uppercase)
                    && !CONNECTION_HEADERS.iter().any(|it| it.as_bytes() == name)
            }
        };
        let has_control = value.iter().any(|it| it.is_ascii_control() && *it != b'\t');
        if !is_valid || has_control || value.trim_ascii().len() != value.len() {
            return None;
        }

        has_regular |= !name.starts_with(b":");
        checked.expects_trailers |=
            name == b"trailer" || name == b"content-type" && value.starts_with(b"application/grpc");
    }
    Some(checked)
}

pub(crate) fn request(
    fields: &HeaderFields,
    ends_stream: bool,
) -> Option<(Http1Head, RequestTraits)> {
    let checked = check(fields, [":method", ":scheme", ":path", ":authority"])?;
    let [method, scheme, path, authority] = checked.pseudo;
    let method = method.filter(|it| is_token(it))?;

    let target = match (method, scheme, path) {
        (b"CONNECT", None, None) => authority?,
        (b"CONNECT", ..) => return None,
        (b"OPTIONS", Some(_), Some(path @ b"*")) | (_, Some(_), Some(path @ [b'/', ..])) => path,
        _ => return None,
    };

    let host = authority.or(checked.host)?;
    let is_host_byte = |byte: &u8| byte.is_ascii_graphic() && !b"/\\@?#".contains(byte);
    if target.iter().any(u8::is_ascii_whitespace)
        || !host.iter().all(is_host_byte)
        || checked
            .host
            .is_some_and(|it| !it.eq_ignore_ascii_case(host))
    {
        return None;
    }

    let mut text = Vec::with_capacity(fields.size());
    append(
        &mut text,
        &[method, b" ", target, b" HTTP/1.1\r\nhost: ", host, b"\r\n"],
    );

    let is_chunked = !ends_stream && checked.length.is_none();
    // Some servers insist on a length with these methods.
    let needs_length = matches!(method, b"POST" | b"PUT" | b"PATCH");
    if ends_stream && checked.length.is_none() && needs_length {
        text.extend_from_slice(b"content-length: 0\r\n");
    }
    write_fields(fields, is_chunked, &mut text);

    let head = Http1Head {
        text,
        length: checked.length,
        is_chunked,
        is_interim: false,
    };
    Some((
        head,
        RequestTraits {
            is_head: method == b"HEAD",
            ..RequestTraits::default()
        },
    ))
}

pub(crate) fn response(
    fields: &HeaderFields,
    ends_stream: bool,
    request: RequestTraits,
) -> Option<Http1Head> {
    let checked = check(fields, [":status"])?;
    let digits = checked.pseudo[0].filter(|it| it.len() == 3)?;
    let status = parse_decimal(digits).filter(|it| *it >= 100 && *it != 101)?;
    let is_empty = request.is_head || matches!(status, 100..200 | 204 | 304);
    // Only chunks can be followed by trailers.
    let wants_chunks = checked.length.is_none() || checked.expects_trailers;
    let is_chunked = wants_chunks && !(is_empty || ends_stream || request.is_version_1_0);
    let mut text = Vec::with_capacity(fields.size() + 32);
    append(
        &mut text,
        &[b"HTTP/1.1 ", digits, b" \r\nconnection: close\r\n"],
    );
    if ends_stream && checked.length.is_none() && !is_empty {
        text.extend_from_slice(b"content-length: 0\r\n");
    }
    write_fields(fields, is_chunked, &mut text);
    Some(Http1Head {
        text,
        length: if is_empty { Some(0) } else { checked.length },
        is_chunked,
        is_interim: status < 200,
    })
}

/// Formats trailer lines, including the final empty line.
pub(crate) fn trailers(fields: &HeaderFields) -> Option<Vec<u8>> {
    check(fields, []).filter(|it| it.host.is_none() && it.length.is_none())?;
    let mut text = Vec::new();
    write_fields(fields, false, &mut text);
    Some(text)
}

fn write_fields(fields: &HeaderFields, is_chunked: bool, text: &mut Vec<u8>) {
    let mut cookies = Vec::new();
    for (name, value) in fields.iter() {
        match name {
            [b':', ..] | b"host" => {}
            b"content-length" if is_chunked => {}
            b"cookie" => cookies.push(value),
            _ => append(text, &[name, b": ", value, b"\r\n"]),
        }
    }
    if !cookies.is_empty() {
        // HTTP/1.1 requires a single cookie line (8.2.3).
        append(text, &[b"cookie: ", &cookies.join(&b"; "[..]), b"\r\n"]);
    }
    if is_chunked {
        text.extend_from_slice(b"transfer-encoding: chunked\r\n");
    }
    text.extend_from_slice(b"\r\n");
}

fn append(text: &mut Vec<u8>, parts: &[&[u8]]) {
    for part in parts {
        text.extend_from_slice(part);
    }
}
