//! Chooses the revisions that a full history drops.
//!
//! The oldest revision goes, unless a named user holds the most; then that user's oldest goes. So a user who makes many
//! or large changes does not push out those of others, and the history can have gaps.

use crate::CONFIG_REVISIONS_MAX;
use crate::replica::{Revision, encoded_bytes};
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_base::subject::Subject;

/// Revisions are dropped from the history beyond this size.
const HISTORY_BYTES: usize = 96 * 1024;

struct Entry<'a> {
    number: u64,
    author: &'a str,
    bytes: usize,
}

fn is_user(author: &str) -> bool {
    Subject::parse(author).and_then(Subject::user).is_some()
}

/// Returns the numbers of the revisions that must go to make room for `new`.
pub(crate) fn evict(history: &SortedMap<u64, Revision>, new: &Revision) -> Vec<u64> {
    let mut kept = Vec::from_iter(history.iter().map(|(number, it)| Entry {
        number: *number,
        author: &it.info.author,
        bytes: encoded_bytes(it),
    }));
    let mut new_bytes = encoded_bytes(new);
    if is_user(&new.info.author) {
        // A single large revision must not empty the history. It is the first to go when the next one comes.
        new_bytes = new_bytes.min(HISTORY_BYTES / 2);
    }
    let mut dropped = Vec::new();
    while !kept.is_empty() {
        let bytes = new_bytes + kept.iter().map(|it| it.bytes).sum::<usize>();
        let index = if bytes > HISTORY_BYTES {
            next_victim(&kept, |it| it.bytes)
        } else if kept.len() >= CONFIG_REVISIONS_MAX {
            next_victim(&kept, |_| 1)
        } else {
            break;
        };
        dropped.push(kept.remove(index).number);
    }
    dropped
}

fn next_victim(kept: &[Entry<'_>], weight: fn(&Entry<'_>) -> usize) -> usize {
    let mut held = SortedMap::<&str, usize>::new();
    for entry in kept {
        *held.entry(entry.author).or_default() += weight(entry);
    }
    let most = held.values().max();
    let oldest = kept.iter().position(|it| held.get(&it.author) == most);
    oldest.filter(|it| is_user(kept[*it].author)).unwrap_or(0)
}
