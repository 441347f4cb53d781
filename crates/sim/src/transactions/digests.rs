//! Compares replicas from the inside, which clients cannot do.

use rayos_redis::state::{DigestCursor, DigestSlice, StoreState};

/// The digests of a replica's whole state. They are equal on replicas that have applied the same entries.
pub fn state_digests(state: &StoreState) -> Vec<DigestSlice> {
    let first = state.digest_slice(DigestCursor::default());
    std::iter::successors(Some(first), |it| Some(state.digest_slice(it.next.clone()?))).collect()
}
