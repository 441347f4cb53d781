//! What a repository needs from its storage and from the machine.

use crate::Result;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::job::JobResult;
use rayos_base::task::LocalBoxFuture;
use rayos_diststore::s3::S3Client;
pub use rayos_diststore::s3::S3Listing as Listing;

/// The result of a request. The request should run before this is awaited, and ends if this is dropped.
pub type Pending<T = ()> = LocalBoxFuture<'static, Result<T>>;

/// Bounds the memory of an operation, which is about `pack_bytes` times `transfers`.
#[derive(Clone, Copy)]
pub struct TransferLimits {
    /// The size at which a pack is full. A download has up to half of that.
    pub pack_bytes: usize,
    /// The number of downloads or removals at a time.
    pub transfers: usize,
}

impl TransferLimits {
    pub const MAX: Self = Self {
        pack_bytes: 4 << 20,
        transfers: 8,
    };

    /// The number of uploads at a time. An upload is twice as large as a download.
    pub const fn uploads(self) -> usize {
        self.transfers.div_ceil(2)
    }

    /// The number of blobs in each of the local stages, such as reading from a volume or encrypting.
    pub const fn jobs(self) -> usize {
        self.transfers.div_ceil(2)
    }
}

pub trait Backend {
    /// Reads a file, or the part of `range` that it has. Returns `None` if there is no such file.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<Option<Vec<u8>>>;
    /// Writes a file atomically and durably.
    fn put(&self, name: &str, bytes: Vec<u8>) -> Pending;
    fn remove(&self, name: &str) -> Pending;
    /// Returns the first files in `folder` whose names sort after `after`.
    fn list(&self, folder: &str, after: &str) -> Pending<Listing>;
    /// Runs work that would hold up the caller's core.
    fn compute(&self, work: Box<dyn FnOnce() -> JobResult + Send>) -> Pending<JobResult>;
    fn random(&self) -> Digest;
    fn unix_secs(&self) -> u64;
    fn limits(&self) -> TransferLimits;
    /// Notes that so many more bytes of the user's data have been saved or read.
    fn count_progress(&self, bytes: u64);
}

/// Turns the answer to an S3 request into what a [`Backend`] returns. `range` is that of the `Range` header.
pub fn s3_answer(
    method: &str,
    range: Option<&Range<u64>>,
    status: u16,
    mut body: Vec<u8>,
) -> Result<Option<Vec<u8>>> {
    match (status, range) {
        // A server may ignore the range (RFC 9110, 14.2).
        (200, Some(range)) => {
            body.truncate(range.end as usize);
            body.drain(..body.len().min(range.start as usize));
            return Ok(Some(body));
        }
        (200..300, _) => return Ok(Some(body)),
        (416, Some(_)) => return Ok(Some(Vec::new())),
        _ => {}
    }

    let code = S3Client::error_code(&body).unwrap_or_default();
    if code == "NoSuchKey" && method != "PUT" {
        return Ok(None);
    }

    // After a power cut, the clock may be wrong until a time server has answered.
    let may_pass = matches!(status, 408 | 429 | 500..=599)
        || matches!(&*code, "RequestTimeout" | "RequestTimeTooSkewed");
    let text = format_args!("the S3 server answered {status} {code}");
    if may_pass {
        Err(Failure::unavailable(text))
    } else {
        Err(Failure::new(text))
    }
}
