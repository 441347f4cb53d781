//! The S3 interface: buckets, objects and multipart uploads over HTTP/1.1.
//!
//! This module reads its connections itself, because it streams gigabytes and verifies signatures over arbitrary
//! headers. The web server buffers requests in memory and knows only a fixed set of headers.

mod access;
mod attributes;
pub mod body;
mod buckets;
mod checksum;
mod client;
pub mod conditions;
pub mod exchange;
mod objects;
mod server;
pub mod signature;
mod uploads;
pub mod xml;

pub use access::{AccessKey, AccessKeys};
pub use attributes::ObjectAttributes;
pub use client::{S3Client, S3Listing};
pub use server::{PORT, S3Server, TLS_PORT, answer_loading};

use crate::error::ObjectStoreError;
use crate::map::Consistency;
use alloc::rc::Rc;
use alloc::string::String;
use exchange::{S3Exchange, S3Request};

/// An S3 error, which consists of an HTTP status, an error code and a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct S3Error(u16, &'static str, &'static str);

type S3Result<T = ()> = Result<T, S3Error>;

const MALFORMED: S3Error = S3Error(400, "InvalidRequest", "the request is malformed");
const MALFORMED_XML: S3Error = S3Error(
    400,
    "MalformedXML",
    "the document is malformed, or has too few or too many entries",
);
const INVALID_ARGUMENT: S3Error = S3Error(
    400,
    "InvalidArgument",
    "a parameter or a header has an invalid value",
);
const NO_VERSION: S3Error = S3Error(404, "NoSuchVersion", "objects have only the version null");
const DENIED: S3Error = S3Error(403, "AccessDenied", "this access key may not do that");
const UNSUPPORTED: S3Error = S3Error(
    501,
    "NotImplemented",
    "RayOS does not have this feature of S3",
);

/// Query parameters that select an operation.
const SUBRESOURCES: &str =
    "attributes delete location tagging uploadId uploads versioning versions";
/// The other known query parameters. A request with any other parameter asks for an unsupported feature, and must not
/// be mistaken for a plain PUT or DELETE.
const PARAMETERS: &str = "continuation-token delimiter encoding-type fetch-owner key-marker list-type marker \
    max-buckets max-keys max-parts max-uploads part-number-marker partNumber prefix start-after upload-id-marker \
    version-id-marker versionId x-amz-checksum-mode x-amz-sdk-checksum-algorithm x-id";
/// Headers that request a missing feature, and so must not be silently ignored: the start of their names after
/// `x-amz-`, and the values that ask for nothing.
const UNSUPPORTED_HEADERS: [(&str, &[&str]); 14] = [
    ("acl", &["", "private", "bucket-owner-full-control"]),
    ("bucket-object-lock", &["false", "False"]),
    ("copy-source-server-side-encryption", &[]),
    ("expected-bucket-owner", &["rayos"]),
    ("grant-", &[]),
    ("if-match-initiated-time", &[]),
    ("object-lock", &[]),
    ("object-ownership", &["BucketOwnerEnforced"]),
    ("server-side-encryption", &[]),
    ("source-expected-bucket-owner", &["rayos"]),
    ("storage-class", &["", "STANDARD"]),
    // The words are those of `x-amz-tagging-directive`.
    ("tagging", &["", "COPY", "REPLACE"]),
    ("website-redirect-location", &[]),
    ("write-offset", &[]),
];

impl S3Error {
    pub(crate) const fn text(self) -> &'static str {
        self.2
    }
}

impl From<S3Error> for ObjectStoreError {
    fn from(error: S3Error) -> Self {
        Self::S3(error)
    }
}

impl From<ObjectStoreError> for S3Error {
    fn from(error: ObjectStoreError) -> Self {
        let (status, code) = match error {
            ObjectStoreError::S3(error) => return error,
            ObjectStoreError::NoBucket => (404, "NoSuchBucket"),
            ObjectStoreError::NoObject => (404, "NoSuchKey"),
            ObjectStoreError::NoUpload => (404, "NoSuchUpload"),
            ObjectStoreError::NoAccessKey => (403, "InvalidAccessKeyId"),
            ObjectStoreError::NotEmpty => (409, "BucketNotEmpty"),
            ObjectStoreError::PreconditionFailed => (412, "PreconditionFailed"),
            ObjectStoreError::BadName => (400, "InvalidBucketName"),
            ObjectStoreError::BadPart => (400, "InvalidPart"),
            ObjectStoreError::Full | ObjectStoreError::CatalogFull => (507, "InsufficientStorage"),
            ObjectStoreError::TooManyObjects
            | ObjectStoreError::TooManyUploads
            | ObjectStoreError::BucketShare => (403, "QuotaExceeded"),
            ObjectStoreError::NoCatalog | ObjectStoreError::NoQuorum => (503, "ServiceUnavailable"),
            _ => (500, "InternalError"),
        };
        Self(status, code, error.text())
    }
}

impl S3Request {
    /// Returns the subresource that the query names, or an empty string. Fails if a missing feature is requested.
    fn subresource(&self) -> S3Result<&str> {
        let is_in = |list: &str, name: &str| list.split(' ').any(|it| it == name);
        let is_plain = |(name, value): &(&String, &String)| {
            let replaced = name.strip_prefix("response-");
            name.starts_with("X-Amz-")
                || is_in(PARAMETERS, name)
                || replaced.is_some_and(|it| exchange::STORED_HEADERS.contains(&it))
                // The SDK for JavaScript presigns a PUT with the checksum of the body that it does not have yet.
                || (*name == "x-amz-checksum-crc32" && *value == "AAAAAA==")
        };
        let is_refused = |(name, value): (&String, &String)| {
            let name = name.strip_prefix("x-amz-").unwrap_or_default();
            let mut refused = UNSUPPORTED_HEADERS.iter();
            refused.any(|it| name.starts_with(it.0) && !it.1.contains(&value.as_str()))
        };

        if self.headers.iter().any(is_refused) {
            return Err(UNSUPPORTED);
        }
        if !matches!(self.parameter("versionId"), "" | "null") {
            return Err(NO_VERSION);
        }
        if !matches!(self.parameter("encoding-type"), "" | "url") {
            return Err(INVALID_ARGUMENT);
        }

        let mut others = self.query.iter().filter(|it| !is_plain(it));
        match (others.next(), others.next()) {
            (None, _) => Ok(""),
            (Some((name, _)), None) if is_in(SUBRESOURCES, name) => Ok(name),
            _ => Err(UNSUPPORTED),
        }
    }
}

impl S3Exchange {
    /// Checks the signature, and the rights of its key.
    fn verify(&self, signed: &signature::SigV4<'_>) -> S3Result<Rc<AccessKey>> {
        let keys = self.node.state().access_keys.clone();
        let key = keys
            .get(signed.access_key)
            .ok_or(ObjectStoreError::NoAccessKey)?;
        signed.check(&self.request, &key.secret)?;
        key.allows(&self.request).then(|| key.clone()).ok_or(DENIED)
    }

    async fn admit(&mut self) -> S3Result<Rc<AccessKey>> {
        let request = &self.request.clone();
        let signed = signature::SigV4::from_request(request, self.node.state().wall_secs)?;
        // Verify locally first, so that a client without a key cannot cause work on other nodes.
        self.verify(&signed)?;
        self.acquire_quota(signed.access_key).await?;
        let level = request.header("x-rayos-consistency").unwrap_or("strong");
        let is_read = matches!(&*request.method, "GET" | "HEAD");
        if Consistency::parse(level).ok_or(MALFORMED)? == Consistency::Strong || !is_read {
            self.node.catalog.refresh().await?;
        }
        // The key may have been revoked in the meantime.
        let key = self.verify(&signed)?;
        self.socket.borrow_mut().signer = Some(key.clone());
        self.body
            .expect_payload(request, || signed.chunk_signer(&key.secret))?;
        Ok(key)
    }

    async fn handle(&mut self) -> S3Result {
        let key = self.admit().await?;
        let request = self.request.clone();
        let operation = (&*request.method, request.subresource()?);
        match (&*request.name.bucket, &*request.name.key) {
            ("", "") if operation == ("GET", "") => {
                let catalog = &self.node.catalog;
                let request = request.clone();
                let xml = catalog
                    .look_up(move |it| buckets::list_buckets(&key, &request, it))
                    .await?;
                self.send_xml(200, "", xml).await
            }
            (_, "") => self.handle_bucket(operation).await,
            _ => self.handle_object(operation).await,
        }
    }

    async fn handle_bucket(&mut self, operation: (&str, &str)) -> S3Result {
        match operation {
            ("GET", "location") | ("HEAD", "") => self.query(buckets::location).await,
            ("GET", "versioning") => self.query(buckets::versioning).await,
            ("GET", "uploads") => self.query(uploads::list_uploads).await,
            ("GET", "" | "versions") => self.query(buckets::list_objects).await,
            ("PUT", "") => self.mutate(buckets::create).await,
            ("DELETE", "") => self.mutate(buckets::delete).await,
            ("POST", "delete") => {
                self.body.expect_checksum(&self.request, None)?;
                let xml = self.delete_objects().await?;
                self.send_xml(200, "", xml).await
            }
            _ => Err(UNSUPPORTED),
        }
    }

    async fn handle_object(&mut self, operation: (&str, &str)) -> S3Result {
        match operation {
            ("POST", "uploads") => self.create_upload().await,
            ("POST", "uploadId") => self.mutate(uploads::complete).await,
            ("GET", "uploadId") => self.query(uploads::list_parts).await,
            ("DELETE", "uploadId") => self.mutate(uploads::abort).await,
            ("PUT", "uploadId") => self.put_part().await,
            ("GET", "attributes") => self.get_attributes().await,
            ("GET", "tagging") => self.query(objects::tagging).await,
            ("GET" | "HEAD", "") => self.get().await,
            _ if self.request.query.contains_key("partNumber") => Err(UNSUPPORTED),
            ("PUT", "") if self.request.header(objects::COPY_SOURCE).is_some() => {
                self.mutate(objects::copy).await
            }
            ("PUT", "") => self.put_object().await,
            ("DELETE", "") => self.mutate(objects::delete).await,
            _ => Err(UNSUPPORTED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn a_missing_feature_is_never_mistaken_for_a_plain_request() {
        for (query, header, expected) in [
            ("x-id=PutObject", "x-amz-acl: private", Ok("")),
            ("uploadId=1&partNumber=2", "a: b", Ok("uploadId")),
            ("tagging", "a: b", Ok("tagging")),
            ("acl", "a: b", Err(UNSUPPORTED)),
            ("uploads&tagging", "a: b", Err(UNSUPPORTED)),
            ("x-amz-checksum-crc32=y/Q5Jg==", "a: b", Err(UNSUPPORTED)),
            ("", "x-amz-acl: public-read", Err(UNSUPPORTED)),
            ("", "x-amz-tagging: a=b", Err(UNSUPPORTED)),
            ("", "x-amz-storage-class: GLACIER", Err(UNSUPPORTED)),
            ("versionId=7", "a: b", Err(NO_VERSION)),
        ] {
            let head = format!("PUT /a/b?{query} HTTP/1.1\r\n{header}\r\n\r\n");
            let request = S3Request::parse(head.as_bytes()).unwrap();
            assert_eq!(request.subresource(), expected, "{head}");
        }
    }
}
