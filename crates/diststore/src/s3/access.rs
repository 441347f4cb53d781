//! Access keys, and the requests that each may sign.

use super::exchange::S3Request;
use super::objects::source;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;

pub type AccessKeys = SortedMap<String, Rc<AccessKey>>;

#[derive(PartialEq, Eq)]
pub struct AccessKey {
    pub name: String,
    pub secret: String,
    pub can_write: bool,
    /// Whether the data that it writes must fit into the share of the bucket. Admins' keys may fill the disks.
    pub has_quota: bool,
    /// `None` allows all buckets.
    pub buckets: Option<Vec<String>>,
}

impl AccessKey {
    pub(super) fn allows_bucket(&self, bucket: &str) -> bool {
        self.buckets
            .as_ref()
            .is_none_or(|all| all.iter().any(|it| it == bucket))
    }

    pub(super) fn allows(&self, request: &S3Request) -> bool {
        let method = &*request.method;
        let bucket = &*request.name.bucket;
        // The list of buckets is filtered instead.
        let lists_buckets = (method, bucket, &*request.name.key) == ("GET", "", "");
        (self.can_write || matches!(method, "GET" | "HEAD"))
            && (lists_buckets || self.allows_bucket(bucket))
            && source(request)
                .ok()
                .is_none_or(|it| self.allows_bucket(&it.bucket))
    }
}
