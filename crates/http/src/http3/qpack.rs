//! Header compression (RFC 9204), with the static table only.
//!
//! We neither offer nor use a dynamic table, so no request waits for another and there is no state to attack.

use crate::http2::hpack::{BlockReader, HeaderFields, read_integer, read_string, write_integer};
use alloc::vec::Vec;

/// The start of a block that refers to no dynamic entry.
pub(crate) const PREFIX: [u8; 2] = [0, 0];

/// The static table (RFC 9204, appendix A).
static STATIC_TABLE: [(&str, &str); 99] = [
    (":authority", ""),
    (":path", "/"),
    ("age", "0"),
    ("content-disposition", ""),
    ("content-length", "0"),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("referer", ""),
    ("set-cookie", ""),
    (":method", "CONNECT"),
    (":method", "DELETE"),
    (":method", "GET"),
    (":method", "HEAD"),
    (":method", "OPTIONS"),
    (":method", "POST"),
    (":method", "PUT"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "103"),
    (":status", "200"),
    (":status", "304"),
    (":status", "404"),
    (":status", "503"),
    ("accept", "*/*"),
    ("accept", "application/dns-message"),
    ("accept-encoding", "gzip, deflate, br"),
    ("accept-ranges", "bytes"),
    ("access-control-allow-headers", "cache-control"),
    ("access-control-allow-headers", "content-type"),
    ("access-control-allow-origin", "*"),
    ("cache-control", "max-age=0"),
    ("cache-control", "max-age=2592000"),
    ("cache-control", "max-age=604800"),
    ("cache-control", "no-cache"),
    ("cache-control", "no-store"),
    ("cache-control", "public, max-age=31536000"),
    ("content-encoding", "br"),
    ("content-encoding", "gzip"),
    ("content-type", "application/dns-message"),
    ("content-type", "application/javascript"),
    ("content-type", "application/json"),
    ("content-type", "application/x-www-form-urlencoded"),
    ("content-type", "image/gif"),
    ("content-type", "image/jpeg"),
    ("content-type", "image/png"),
    ("content-type", "text/css"),
    ("content-type", "text/html; charset=utf-8"),
    ("content-type", "text/plain"),
    ("content-type", "text/plain;charset=utf-8"),
    ("range", "bytes=0-"),
    ("strict-transport-security", "max-age=31536000"),
    (
        "strict-transport-security",
        "max-age=31536000; includesubdomains",
    ),
    (
        "strict-transport-security",
        "max-age=31536000; includesubdomains; preload",
    ),
    ("vary", "accept-encoding"),
    ("vary", "origin"),
    ("x-content-type-options", "nosniff"),
    ("x-xss-protection", "1; mode=block"),
    (":status", "100"),
    (":status", "204"),
    (":status", "206"),
    (":status", "302"),
    (":status", "400"),
    (":status", "403"),
    (":status", "421"),
    (":status", "425"),
    (":status", "500"),
    ("accept-language", ""),
    ("access-control-allow-credentials", "FALSE"),
    ("access-control-allow-credentials", "TRUE"),
    ("access-control-allow-headers", "*"),
    ("access-control-allow-methods", "get"),
    ("access-control-allow-methods", "get, post, options"),
    ("access-control-allow-methods", "options"),
    ("access-control-expose-headers", "content-length"),
    ("access-control-request-headers", "content-type"),
    ("access-control-request-method", "get"),
    ("access-control-request-method", "post"),
    ("alt-svc", "clear"),
    ("authorization", ""),
    (
        "content-security-policy",
        "script-src 'none'; object-src 'none'; base-uri 'none'",
    ),
    ("early-data", "1"),
    ("expect-ct", ""),
    ("forwarded", ""),
    ("if-range", ""),
    ("origin", ""),
    ("purpose", "prefetch"),
    ("server", ""),
    ("timing-allow-origin", "*"),
    ("upgrade-insecure-requests", "1"),
    ("user-agent", ""),
    ("x-forwarded-for", ""),
    ("x-frame-options", "deny"),
    ("x-frame-options", "sameorigin"),
];

/// Decodes a header block. Returns `None` if it is invalid or its fields exceed `size_max`.
pub(crate) fn decode(block: &[u8], size_max: usize) -> Option<HeaderFields> {
    let block = &mut BlockReader::over(block);
    read_integer(block, 0xff).filter(|required| *required == 0)?;
    read_integer(block, 0x7f)?;

    let mut fields = HeaderFields::new();
    while let Some(&first) = block.0.first() {
        let bytes = &mut fields.bytes;
        let name = bytes.len();
        let mut known_value = None;
        match first {
            0xc0.. => {
                let (name, value) = STATIC_TABLE.get(read_integer(block, 0x3f)?)?;
                bytes.extend_from_slice(name.as_bytes());
                known_value = Some(value.as_bytes());
            }
            0x50..0x60 | 0x70..0x80 => {
                bytes.extend_from_slice(STATIC_TABLE.get(read_integer(block, 0x0f)?)?.0.as_bytes());
            }
            0x20..0x40 => read_string(block, 0x07, bytes)?,
            _ => return None,
        }

        let value = bytes.len();
        match known_value {
            Some(known) => bytes.extend_from_slice(known),
            None => read_string(block, 0x7f, bytes)?,
        }

        fields.bounds.push([name, value, bytes.len()]);
        if fields.size() > size_max {
            return None;
        }
    }
    Some(fields)
}

/// Encodes a field with its name in lower case, and appends it to `out`.
pub(crate) fn encode(name: &str, value: &[u8], out: &mut Vec<u8>) {
    let all = STATIC_TABLE.iter().enumerate();
    let mut named = all.filter(|(_, (it, _))| it.eq_ignore_ascii_case(name));
    if let Some((index, _)) = named.clone().find(|(_, (_, it))| it.as_bytes() == value) {
        return write_with_pattern(0xc0, index, 0x3f, out);
    }
    match named.next() {
        Some((index, _)) => write_with_pattern(0x50, index, 0x0f, out),
        None => {
            write_with_pattern(0x20, name.len(), 0x07, out);
            out.extend(name.bytes().map(|byte| byte.to_ascii_lowercase()));
        }
    }
    write_integer(value.len(), 0x7f, out);
    out.extend_from_slice(value);
}

fn write_with_pattern(pattern: u8, value: usize, prefix: u8, out: &mut Vec<u8>) {
    let start = out.len();
    write_integer(value, prefix, out);
    out[start] |= pattern;
}
