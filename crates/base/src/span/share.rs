//! Shares: who is charged for the spans of a request.
//!
//! Any client can ask for a trace with `traceparent`. So each share has its own sampling rate limit, and a full table
//! takes its room from the share with the most spans. There are more clients than shares, so some have one in common.

const STRANGER_SHARES: u8 = 4;
const TENANT_SHARES: u8 = 4;
const FIRST_STRANGER: u8 = 3;
const FIRST_TENANT: u8 = FIRST_STRANGER + STRANGER_SHARES;

pub(super) const SHARES: usize = (FIRST_TENANT + TENANT_SHARES) as usize;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceShare(u8);

impl TraceShare {
    /// Commands, and requests to the store and the API that start a trace.
    pub const NODE: Self = Self(0);
    /// Requests to the mesh, S3 and handlers that start a trace.
    pub(super) const APPLICATIONS: Self = Self(1);
    /// Requests to the API that continue a trace.
    pub(super) const API_CLIENTS: Self = Self(2);

    /// The share of a client that is known only by the hash of its address.
    pub const fn of_stranger(hash: u64) -> Self {
        Self(FIRST_STRANGER + (hash % STRANGER_SHARES as u64) as u8)
    }

    /// The share of an access key or a container. A request without either has an empty name.
    pub(super) fn of_tenant(name: &str) -> Self {
        if name.is_empty() {
            return Self::of_stranger(0);
        }
        Self(FIRST_TENANT + name.bytes().fold(0, u8::wrapping_add) % TENANT_SHARES)
    }

    pub(super) const fn index(self) -> usize {
        self.0 as usize
    }
}
