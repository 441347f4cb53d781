//! The head of a request, and the version of the API that it asks for.

use crate::query::decode;
use crate::{ApiError, Query, Route};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::mem::MaybeUninit;
use rayos_http::limits::HTTP_HEADERS_MAX;
use rayos_http::{ServerConnection, StatusCode, http1};

/// The size limit of a head. The credentials for some registries take several kilobytes.
pub const HEAD_BYTES_MAX: usize = 16 * 1024;

const ID_DIGITS: usize = 64;
pub const SHORT_ID_DIGITS: usize = 12;

/// The major and the minor number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ApiVersion(pub u16, pub u16);

impl ApiVersion {
    pub const OLDEST: Self = Self(1, 24);
    pub const CURRENT: Self = Self(1, 47);

    /// Splits a path such as `/v1.47/info`.
    fn split_off(path: &str) -> Option<(Self, &str)> {
        let rest = path.strip_prefix("/v")?;
        let (version, path) = rest.split_at(rest.find('/')?);
        let (major, minor) = version.split_once('.')?;
        Some((Self(major.parse().ok()?, minor.parse().ok()?), path))
    }
}

impl Default for ApiVersion {
    fn default() -> Self {
        Self::CURRENT
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

#[derive(Default)]
pub struct Request {
    pub method: String,
    pub version: ApiVersion,
    /// Decoded, and without the version.
    pub path: String,
    pub query: Query,
    pub http: ServerConnection,
    headers: Vec<(String, String)>,
}

impl Request {
    /// Returns the length of the head at the start of `bytes` and its request, or `None` while it is incomplete.
    pub fn parse(bytes: &[u8]) -> Result<Option<(usize, Self)>, ApiError> {
        let bytes = &bytes[..bytes.len().min(HEAD_BYTES_MAX)];
        let mut slots = [MaybeUninit::uninit(); HTTP_HEADERS_MAX];
        let (method, target, head) = match http1::parse_request(bytes, &mut slots) {
            Ok(Some(parts)) => parts,
            Ok(None) if bytes.len() < HEAD_BYTES_MAX => return Ok(None),
            Ok(None) => {
                return Err(ApiError::new(
                    StatusCode::HEADERS_TOO_LARGE,
                    "the headers are too long",
                ));
            }
            Err(error) => return Err(ApiError::bad_request(format!("invalid request: {error}"))),
        };

        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (version, path) = ApiVersion::split_off(path).unwrap_or((ApiVersion::CURRENT, path));
        let mut headers = Vec::new();
        for header in head.headers {
            let value = String::from_utf8_lossy(header.value.trim_ascii());
            headers.push((header.name.into(), value.into_owned()));
        }

        let request = Self {
            method: method.into(),
            version,
            path: decode(path),
            query: Query::parse(query),
            http: ServerConnection::new(method, &head, head.request_framing()?),
            headers,
        };
        Ok(Some((head.length, request)))
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        let (_, value) = headers.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(value)
    }

    /// Says what the request is about. The audit trail cuts long texts, so this leaves out padding and shortens IDs.
    pub fn summary(&self) -> String {
        let segments = Vec::from_iter(self.path.split('/').filter(|it| !it.is_empty()));
        let mut text = format!("{} ", self.method);
        for &segment in &segments {
            let is_id =
                segment.len() == ID_DIGITS && segment.bytes().all(|it| it.is_ascii_hexdigit());
            let shown = if is_id {
                &segment[..SHORT_ID_DIGITS]
            } else {
                segment
            };
            text += &format!("/{}", shown.escape_default());
        }
        let parameters: &[&str] = match segments[..] {
            ["images", "create"] => &["fromImage", "repo", "tag"],
            ["images", "get"] => &["names"],
            [.., "tag"] => &["repo", "tag"],
            [.., "archive"] => &["path"],
            [.., "create" | "rename"] => &["name"],
            _ => &["signal"],
        };
        for name in parameters {
            if let Some(value) = self.query.get(name) {
                text += &format!(" {name}={}", value.escape_default());
            }
        }
        text
    }

    pub fn route(&self) -> Result<Route, ApiError> {
        // Clients look for these phrases.
        let problem = if self.version > ApiVersion::CURRENT {
            format!(
                "too new. Maximum supported API version is {}",
                ApiVersion::CURRENT
            )
        } else if self.version < ApiVersion::OLDEST {
            format!(
                "too old. Minimum supported API version is {}",
                ApiVersion::OLDEST
            )
        } else {
            return Route::find(&self.method, &self.path);
        };
        Err(ApiError::bad_request(format!(
            "client version {} is {problem}",
            self.version
        )))
    }
}
