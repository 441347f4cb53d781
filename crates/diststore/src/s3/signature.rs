//! AWS Signature Version 4, in a header or in a presigned URL.

use super::conditions::parse_http_date;
use super::exchange::{S3Request, encode};
use super::{S3Client, S3Error, S3Result};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use hmac::{Hmac, KeyInit, Mac};
use rayos_base::digest::{Digest, Hex, parse_hex, sha256};
use rayos_base::wall_time::{CalendarTime, WallTime};
use sha2::Sha256;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SKEW_SECS: u64 = 15 * 60;
const EXPIRES_SECS_MAX: u64 = 7 * 24 * 3600;

const MISSING: S3Error = S3Error(
    403,
    "AccessDenied",
    "the request needs a signature of version 4",
);
const EXPIRED: S3Error = S3Error(
    403,
    "RequestTimeTooSkewed",
    "the request has expired, or the clocks differ",
);
pub(super) const WRONG: S3Error = S3Error(403, "SignatureDoesNotMatch", "the signature is wrong");

pub struct SigV4<'a> {
    pub access_key: &'a str,
    scope: &'a str,
    /// For example `20130524T000000Z`.
    time: String,
    lifetime_secs: u64,
    headers: &'a str,
    signature: &'a str,
}

/// Verifies the chunks of an `aws-chunked` body. Each signature covers the previous one, and the first covers that of
/// the head, so chunks cannot be dropped, reordered or moved to another request.
#[derive(Clone)]
pub struct ChunkSigner {
    key: Hmac<Sha256>,
    time_and_scope: String,
    previous: String,
}

impl<'a> SigV4<'a> {
    pub fn from_request(request: &'a S3Request, wall_secs: u64) -> S3Result<Self> {
        let signed = Self::parse(request).ok_or(MISSING)?;
        let secs = parse_timestamp(&signed.time).ok_or(MISSING)?;
        let is_valid = secs <= wall_secs + SKEW_SECS && wall_secs <= secs + signed.lifetime_secs;
        is_valid.then_some(signed).ok_or(EXPIRED)
    }

    fn parse(request: &'a S3Request) -> Option<Self> {
        let header = request.header("authorization");
        let part = |name: &str| match header {
            Some(header) => header
                .strip_prefix(ALGORITHM)?
                .split(',')
                .find_map(|it| it.trim().strip_prefix(name)?.strip_prefix('=')),
            None => request
                .query
                .get(&format!("X-Amz-{name}"))
                .map(String::as_str),
        };

        let (time, lifetime_secs) = match (header, request.header("x-amz-date")) {
            (Some(_), Some(time)) => (time.into(), SKEW_SECS),
            (Some(_), None) => {
                let secs = parse_http_date(request.header("date")?)?;
                (timestamp(WallTime::from_secs(secs)), SKEW_SECS)
            }
            (None, _) => {
                let secs = part("Expires")?.parse().ok();
                let secs = secs.filter(|it| (1..=EXPIRES_SECS_MAX).contains(it))?;
                (String::from(part("Date")?), secs)
            }
        };

        let (access_key, scope) = part("Credential")?.split_once('/')?;
        let is_scope = scope.starts_with(time.get(..8)?)
            && scope.ends_with("/s3/aws4_request")
            && scope.split('/').count() == 4;
        is_scope.then_some(Self {
            access_key,
            scope,
            time,
            lifetime_secs,
            headers: part("SignedHeaders")?,
            signature: part("Signature")?,
        })
    }

    pub fn check(&self, request: &S3Request, secret: &str) -> S3Result {
        // These headers must be signed. Otherwise the holder of a presigned PUT could add x-amz-copy-source.
        let mut essential = request
            .headers
            .keys()
            .filter(|it| *it == "host" || it.starts_with("x-amz-"));
        let is_covered = essential.all(|name| self.headers.split(';').any(|it| it == name));
        self.verify(request, secret)
            .filter(|()| is_covered)
            .ok_or(WRONG)
    }

    fn verify(&self, request: &S3Request, secret: &str) -> Option<()> {
        let mac = self.mac(request, secret)?;
        mac.verify_slice(parse_hex(self.signature, &mut [0; 32])?)
            .ok()
    }

    fn mac(&self, request: &S3Request, secret: &str) -> Option<Hmac<Sha256>> {
        // Reject repeated names, which could inflate the canonical request.
        if !self.headers.split(';').is_sorted_by(|a, b| a < b) {
            return None;
        }

        let mut query = BTreeMap::new();
        for (name, value) in request
            .query
            .iter()
            .filter(|(name, _)| *name != "X-Amz-Signature")
        {
            query.insert(encode(name), format!("{}={}", encode(name), encode(value)));
        }
        let query: Vec<_> = query.values().map(String::as_str).collect();

        let mut canonical = format!(
            "{}\n{}\n{}\n",
            request.method,
            request.path,
            query.join("&")
        );
        for name in self.headers.split(';') {
            let words: Vec<_> = request.header(name)?.split_ascii_whitespace().collect();
            canonical += &format!("{name}:{}\n", words.join(" "));
        }
        canonical += &format!("\n{}\n{}", self.headers, request.payload_hash());

        let text = format!(
            "{ALGORITHM}\n{}\n{}\n{}",
            self.time,
            self.scope,
            Hex(&sha256(&[canonical.as_bytes()]))
        );
        Some(self.signing_key(secret)?.chain_update(text))
    }

    fn signing_key(&self, secret: &str) -> Option<Hmac<Sha256>> {
        let mut mac = Hmac::<Sha256>::new_from_slice(format!("AWS4{secret}").as_bytes()).ok()?;
        for word in self.scope.split('/') {
            mac = Hmac::new_from_slice(&mac.chain_update(word).finalize().into_bytes()).ok()?;
        }
        Some(mac)
    }

    pub fn chunk_signer(&self, secret: &str) -> Option<ChunkSigner> {
        Some(ChunkSigner {
            key: self.signing_key(secret)?,
            time_and_scope: format!("{}\n{}", self.time, self.scope),
            previous: self.signature.into(),
        })
    }
}

impl ChunkSigner {
    pub(super) fn check_chunk(&mut self, data: &Digest, signature: &str) -> S3Result {
        let digests = format!("{}\n{}", Hex(&sha256(&[])), Hex(data));
        self.check("PAYLOAD", &digests, signature)
    }

    pub(super) fn check_trailer(&mut self, trailer: &Digest, signature: &str) -> S3Result {
        self.check("TRAILER", &Hex(trailer).to_string(), signature)
    }

    fn check(&mut self, kind: &str, digests: &str, signature: &str) -> S3Result {
        let previous = core::mem::replace(&mut self.previous, signature.into());
        let text = format!(
            "{ALGORITHM}-{kind}\n{}\n{previous}\n{digests}",
            self.time_and_scope
        );
        let mac = self.key.clone().chain_update(text);
        mac.verify_slice(parse_hex(signature, &mut [0; 32]).ok_or(WRONG)?)
            .map_err(|_| WRONG)
    }
}

/// Returns the `Authorization` header for a request.
pub(super) fn sign(request: &S3Request, client: &S3Client) -> Option<String> {
    let time = request.header("x-amz-date")?;
    let access_key = &client.access_key;
    let scope = &format!("{}/{}/s3/aws4_request", time.get(..8)?, client.region);
    let headers = "host;x-amz-content-sha256;x-amz-date";
    let unsigned = SigV4 {
        access_key,
        scope,
        time: time.into(),
        lifetime_secs: SKEW_SECS,
        headers,
        signature: "",
    };
    let signature = unsigned.mac(request, &client.secret_key)?.finalize();
    Some(format!(
        "{ALGORITHM} Credential={access_key}/{scope}, SignedHeaders={headers}, Signature={}",
        Hex(&signature.into_bytes())
    ))
}

pub(super) fn timestamp(time: WallTime) -> String {
    time.to_string().replace(['-', ':'], "")
}

/// Parses a timestamp such as `20130524T000000Z`.
fn parse_timestamp(time: &str) -> Option<u64> {
    let two = |at: usize| time.get(at..at + 2)?.parse().ok();
    let year = time.get(..4)?.parse().ok().filter(|it| *it < 2500)?;
    let calendar = CalendarTime {
        year,
        month: two(4)?,
        day: two(6)?,
        hour: two(9)?,
        minute: two(11)?,
        second: two(13)?,
    };
    Some(WallTime::from_calendar(&calendar)?.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The "GET Object" example from Amazon's documentation.
    const EXAMPLE: &str = "GET /test.txt HTTP/1.1\r\nHost: examplebucket.s3.amazonaws.com\r\n\
        Authorization: AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,\
        SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,\
        Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41\r\nRange: bytes=0-9\r\n\
        x-amz-content-sha256: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855\r\n\
        x-amz-date: 20130524T000000Z\r\n\r\n";

    fn check(head: &[u8], age_secs: u64) -> S3Result {
        let request = S3Request::parse(head)?;
        let signed = SigV4::from_request(&request, 1_369_353_600 + age_secs)?;
        let is_known = signed.access_key == "AKIAIOSFODNN7EXAMPLE";
        signed.check(
            &request,
            if is_known {
                "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
            } else {
                ""
            },
        )
    }

    #[test]
    fn the_published_example_is_accepted_only_unchanged_and_in_time() {
        assert_eq!(check(EXAMPLE.as_bytes(), 0), Ok(()));
        assert_eq!(check(EXAMPLE.as_bytes(), 901), Err(EXPIRED));
        let added = EXAMPLE.replace("Range", "x-amz-copy-source: a/b\r\nRange");
        assert_eq!(check(added.as_bytes(), 0), Err(WRONG));
        for at in 0..EXAMPLE.len() {
            for other in ["%", "\u{e9}", "99", "\0"] {
                let changed = [&EXAMPLE[..at], other, &EXAMPLE[at + 1..]].concat();
                assert!(check(changed.as_bytes(), 0).is_err(), "{changed}");
            }
        }
    }
}
