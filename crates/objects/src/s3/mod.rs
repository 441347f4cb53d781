//! The S3 interface: buckets, objects and multipart uploads over HTTP/1.1.
//!
//! This module reads its connections itself, because it streams gigabytes and verifies signatures over arbitrary
//! headers. The web server buffers requests in memory and knows only a fixed set of headers.

mod access;
mod buckets;
mod client;
pub mod exchange;
mod objects;
mod server;
pub mod signature;
mod uploads;
pub mod xml;

pub use access::{AccessKey, AccessKeys};
pub use client::S3Client;
pub use server::{PORT, S3Server};

use crate::error::ObjectStoreError;
use crate::map::Consistency;
use alloc::rc::Rc;
use exchange::S3Exchange;

/// An S3 error, which consists of an HTTP status, an error code and a message.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct S3Error(u16, &'static str, &'static str);

type S3Result<T = ()> = Result<T, S3Error>;

const MALFORMED: S3Error = S3Error(400, "InvalidRequest", "the request is malformed");
const DENIED: S3Error = S3Error(403, "AccessDenied", "this access key may not do that");
const UNSUPPORTED: S3Error = S3Error(
    501,
    "NotImplemented",
    "RayOS does not have this feature of S3",
);

/// Known query parameters. A request with any other parameter asks for an unsupported feature, and must not be mistaken
/// for a plain PUT or DELETE.
const PARAMETERS: &str = "continuation-token delete delimiter encoding-type fetch-owner key-marker list-type location marker max-keys max-parts max-uploads part-number-marker partNumber prefix start-after upload-id-marker uploadId uploads x-id";
/// Headers that request guarantees, and so must not be silently ignored.
const UNSUPPORTED_HEADERS: [&str; 3] = [
    "x-amz-server-side-encryption",
    "x-amz-object-lock",
    "x-amz-write-offset",
];

impl From<ObjectStoreError> for S3Error {
    fn from(error: ObjectStoreError) -> Self {
        let (status, code) = match error {
            ObjectStoreError::NoBucket => (404, "NoSuchBucket"),
            ObjectStoreError::NoObject => (404, "NoSuchKey"),
            ObjectStoreError::NoUpload => (404, "NoSuchUpload"),
            ObjectStoreError::NoAccessKey => (403, "InvalidAccessKeyId"),
            ObjectStoreError::NotEmpty => (409, "BucketNotEmpty"),
            ObjectStoreError::PreconditionFailed => (412, "PreconditionFailed"),
            ObjectStoreError::BadName => (400, "InvalidBucketName"),
            ObjectStoreError::BadPart => (400, "InvalidPart"),
            ObjectStoreError::Full | ObjectStoreError::CatalogFull => (507, "InsufficientStorage"),
            ObjectStoreError::NoCatalog | ObjectStoreError::NoQuorum => (503, "ServiceUnavailable"),
            _ => (500, "InternalError"),
        };
        Self(status, code, error.text())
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

    async fn admit(&self) -> S3Result<Rc<AccessKey>> {
        let request = &self.request;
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
        let is_known =
            |name: &str| name.starts_with("X-Amz-") || PARAMETERS.split(' ').any(|it| it == name);
        let is_refused = |name: &str| UNSUPPORTED_HEADERS.iter().any(|it| name.starts_with(it));
        let is_supported = request.query.keys().all(|it| is_known(it))
            && !request.headers.keys().any(|it| is_refused(it));
        (is_supported && !request.payload_hash().starts_with("STREAMING"))
            .then_some(key)
            .ok_or(UNSUPPORTED)
    }

    async fn handle(&mut self) -> S3Result {
        let key = self.admit().await?;
        let request = self.request.clone();
        let has = |name| request.query.contains_key(name);
        match (&*request.method, &*request.name.bucket, &*request.name.key) {
            ("GET", "", "") => {
                let catalog = &self.node.catalog;
                let xml = catalog
                    .look_up(move |it| buckets::list_buckets(&key, it))
                    .await?;
                self.send_xml(200, xml).await
            }
            ("GET", _, "") if has("location") => self.query(buckets::location).await,
            ("GET", _, "") if has("uploads") => self.query(uploads::list_uploads).await,
            ("GET", _, "") => self.query(buckets::list_objects).await,
            ("HEAD", _, "") => self.query(buckets::location).await,
            ("PUT", _, "") => self.mutate(buckets::create).await,
            ("DELETE", _, "") => self.mutate(buckets::delete).await,
            ("POST", _, "") if has("delete") => self.mutate(buckets::delete_objects).await,
            (_, _, "") => Err(UNSUPPORTED),
            ("POST", ..) if has("uploads") => self.mutate(uploads::create).await,
            ("POST", ..) if has("uploadId") => self.mutate(uploads::complete).await,
            ("GET", ..) if has("uploadId") => self.query(uploads::list_parts).await,
            ("DELETE", ..) if has("uploadId") => self.mutate(uploads::abort).await,
            ("PUT", ..) if has("uploadId") => self.put(uploads::put_part).await,
            _ if has("partNumber") => Err(UNSUPPORTED),
            ("PUT", ..) if request.header(objects::COPY_SOURCE).is_some() => {
                self.mutate(objects::copy).await
            }
            ("PUT", ..) => self.put(objects::put).await,
            ("GET" | "HEAD", ..) => self.get().await,
            ("DELETE", ..) => self.mutate(objects::delete).await,
            _ => Err(UNSUPPORTED),
        }
    }
}
