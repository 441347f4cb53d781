//! The client's side of S3: signed requests, and the answers to them.

use super::exchange::{KEY_BYTES_MAX, S3Request, encode};
use super::{signature, xml};
use crate::objects::ObjectName;
use alloc::format;
use alloc::string::String;
use rayos_base::digest::{Digest, Hex};
use rayos_base::sorted::SortedMap;
use rayos_base::wall_time::WallTime;
use rayos_http::{Url, client::Authority};

/// S3 never lists more in one answer, even if it ignores `max-keys`.
const LISTED_KEYS_MAX: usize = 1000;

/// Addresses the objects below a prefix, with the bucket in the path.
#[derive(Clone)]
pub struct S3Client {
    url: Url,
    /// The bucket, and a prefix that is empty or ends with a slash.
    root: ObjectName,
    pub region: String,
    pub access_key: String,
    pub secret_key: String,
}

/// A page of the files in a folder.
#[derive(Default)]
pub struct S3Listing {
    /// The size of each file, by the last component of its key.
    pub files: SortedMap<String, u64>,
    pub has_more: bool,
}

impl S3Client {
    /// Parses `http[s]://HOST/BUCKET[/PREFIX]`.
    pub fn new(location: &str) -> Result<Self, &'static str> {
        let url = Url::parse(location)?;
        let path = url.path.trim_matches('/');
        // Servers differ in how they normalise other paths before they check the signature.
        let is_plain = |it: &str| !["", ".", ".."].contains(&it) && encode(it) == it;
        if !path.split('/').all(is_plain) {
            return Err("expected http[s]://HOST/BUCKET/PREFIX, with letters, digits and -._~");
        }
        Ok(Self {
            root: ObjectName::parse(&format!("{path}/")),
            url,
            region: String::new(),
            access_key: String::new(),
            secret_key: String::new(),
        })
    }

    /// The path of an object whose name needs no escapes.
    pub fn object_path(&self, name: &str) -> String {
        format!("/{}/{}{name}", self.root.bucket, self.root.key)
    }

    /// The path and query of a ListObjectsV2 request.
    pub fn listing_path(&self, folder: &str, after: &str) -> String {
        let bucket = &self.root.bucket;
        let prefix = encode(&format!("{}{folder}/", self.root.key));
        let after = encode(after);
        format!("/{bucket}?list-type=2&max-keys=500&prefix={prefix}&start-after={prefix}{after}")
    }

    pub fn parse_listing(body: &[u8]) -> Option<S3Listing> {
        // A listing that broke off must not pass for a shorter one.
        let text = str::from_utf8(body)
            .ok()?
            .trim_end()
            .strip_suffix("</ListBucketResult>")?;

        if text.matches("<Contents>").count() > LISTED_KEYS_MAX {
            return None;
        }

        let mut files = SortedMap::new();
        for object in xml::elements(text, "Contents") {
            let key = xml::element_text(object, "Key").filter(|it| it.len() <= KEY_BYTES_MAX)?;
            let size = xml::element_text(object, "Size")?.parse().ok()?;
            files.insert(key.rsplit('/').next()?.into(), size);
        }

        let has_more = xml::element_text(text, "IsTruncated")?.parse().ok()?;
        Some(S3Listing { files, has_more })
    }

    /// Returns the code of an error answer, such as `NoSuchKey`, if it is safe to show.
    pub fn error_code(body: &[u8]) -> Option<String> {
        let code = xml::element_text(str::from_utf8(body).ok()?, "Code")?;
        (code.len() <= 64 && encode(&code) == code).then_some(code)
    }

    /// Returns the URL and the header lines of a request whose body has the SHA-256 `payload`.
    pub fn sign(
        &self,
        method: &str,
        path: &str,
        payload: &Digest,
        now: WallTime,
    ) -> Option<(Url, String)> {
        let time = signature::timestamp(now);
        let payload = Hex(payload);
        let headers = format!("x-amz-content-sha256: {payload}\r\nx-amz-date: {time}\r\n");
        let host = Authority(&self.url);
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
        let authorization = signature::sign(&S3Request::parse(head.as_bytes()).ok()?, self)?;
        let mut url = self.url.clone();
        url.path = path.into();
        Some((url, format!("{headers}Authorization: {authorization}\r\n")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(key_count: usize, key_bytes: usize) -> bool {
        let key = "k".repeat(key_bytes);
        let object = format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>");
        let body = object.repeat(key_count) + "<IsTruncated>true</IsTruncated></ListBucketResult>";
        S3Client::parse_listing(body.as_bytes()).is_some()
    }

    #[test]
    fn a_listing_beyond_the_limits_of_s3_is_refused() {
        assert!(is_accepted(LISTED_KEYS_MAX, KEY_BYTES_MAX));
        assert!(!is_accepted(LISTED_KEYS_MAX + 1, 1));
        assert!(!is_accepted(1, KEY_BYTES_MAX + 1));
    }
}
