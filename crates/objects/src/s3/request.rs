//! The head of an S3 request.

use super::{MALFORMED, S3Error, S3Result};
use crate::objects::ObjectName;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::fmt::Write;
use core::mem::MaybeUninit;
use rayos_http::{BodyFraming, http1, unescape};

const HEADERS_MAX: usize = 96;
const KEY_BYTES_MAX: usize = 1024;
const STORED_HEADER_BYTES_MAX: usize = 3072;
const STORED_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
pub(crate) const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

#[derive(Default)]
pub struct S3Request {
    pub method: String,
    /// The raw path, still percent-encoded.
    pub path: String,
    pub name: ObjectName,
    pub query: BTreeMap<String, String>,
    /// Keyed by lower-case name; repeated headers are joined with commas.
    pub headers: BTreeMap<String, String>,
    pub length: u64,
    pub keeps_alive: bool,
}

pub(crate) fn decode(text: &str) -> Option<String> {
    String::from_utf8(unescape(text)).ok()
}

/// Escapes all but the unreserved characters of RFC 3986.
pub(crate) fn encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => encoded.push(byte.into()),
            false => drop(write!(encoded, "%{byte:02X}")),
        }
    }
    encoded
}

impl S3Request {
    pub fn parse(head: &[u8]) -> S3Result<Self> {
        let request = Self::parse_head(head).ok_or(MALFORMED)?;
        if request.header("transfer-encoding").is_some() {
            return Err(S3Error(
                411,
                "MissingContentLength",
                "a body needs a Content-Length",
            ));
        }
        if request.name.key.len() > KEY_BYTES_MAX {
            return Err(S3Error(
                400,
                "KeyTooLongError",
                "a key has at most 1024 bytes",
            ));
        }
        if request.stored_headers().len() > STORED_HEADER_BYTES_MAX {
            return Err(S3Error(
                400,
                "MetadataTooLarge",
                "an object has at most 3 KiB of headers",
            ));
        }
        Ok(request)
    }

    fn parse_head(head: &[u8]) -> Option<Self> {
        let mut slots = [MaybeUninit::uninit(); HEADERS_MAX];
        let parsed = http1::parse_request(head, &mut slots).ok()?;
        let (method, target, head) = parsed.filter(|it| it.2.length == head.len())?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut request = Self {
            method: method.into(),
            path: path.into(),
            name: ObjectName::parse(&decode(path)?),
            ..Self::default()
        };
        for pair in query
            .replace('+', " ")
            .split('&')
            .filter(|it| !it.is_empty())
        {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            request.query.insert(decode(name)?, decode(value)?);
        }
        for line in head.headers {
            let value = str::from_utf8(line.value).ok()?.trim_ascii();
            let known = request.headers.entry(line.name.to_ascii_lowercase());
            known
                .and_modify(|it| it.extend([",", value]))
                .or_insert_with(|| value.into());
        }
        request.length = match head.request_body() {
            Ok(BodyFraming::Length(length)) => length,
            // `parse` answers any transfer coding with 411.
            _ if request.header("transfer-encoding").is_some() => 0,
            _ => return None,
        };
        request.keeps_alive = head.is_version_1_1 && head.keeps_alive();
        Some(request)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// A query parameter; empty if absent.
    pub(crate) fn parameter(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    /// How many entries a listing may have.
    pub fn limit(&self, name: &str) -> usize {
        self.parameter(name).parse().unwrap_or(usize::MAX).min(1000)
    }

    pub(crate) fn payload_hash(&self) -> &str {
        self.header("x-amz-content-sha256").unwrap_or(UNSIGNED)
    }

    /// The header lines that are stored with an object.
    pub fn stored_headers(&self) -> String {
        let stored = self.headers.iter().filter(|(name, _)| {
            name.starts_with("x-amz-meta-") || STORED_HEADERS.contains(&name.as_str())
        });
        stored
            .map(|(name, value)| format!("{name}: {value}\r\n"))
            .collect()
    }

    /// Whether a header such as `If-Match` lists this ETag; `None` if the header is absent.
    pub fn matches(&self, header: &str, etag: Option<&str>) -> Option<bool> {
        let mut named = self
            .header(header)?
            .split(',')
            .map(|it| it.trim().trim_matches('"'));
        Some(etag.is_some_and(|etag| named.any(|it| it == "*" || it == etag)))
    }
}
