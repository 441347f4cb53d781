//! Merges the replies of several shards to one command.

use crate::number::integer;
use crate::resp::{RespReplies, RespVersion, RespWriter, head};
use crate::state::table::key_hash;
use alloc::vec::Vec;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyMerge {
    /// All replies are identical.
    Same,
    Sum,
    Concatenate,
    Scan,
    Random,
}

impl ReplyMerge {
    pub(crate) fn write(self, replies: &[&[u8]], seed: u64, out: &mut Vec<u8>) {
        if let Some(error) = replies.iter().find(|reply| reply.starts_with(b"-")) {
            return out.extend_from_slice(error);
        }
        let heads = || replies.iter().filter_map(|reply| head(reply));
        let sum = || heads().map(|(_, number, _)| number).sum();
        let first = replies.first().copied().unwrap_or_default();
        // Both protocols write these replies in the same way.
        let mut reply = RespWriter::new(RespVersion::Resp2, Some(out));
        match self {
            Self::Same => out.extend_from_slice(first),
            Self::Sum => reply.count(sum()),
            Self::Concatenate => {
                reply.array(sum());
                heads().for_each(|(.., rest)| out.extend_from_slice(rest));
            }
            Self::Scan => scan(replies, out),
            Self::Random => {
                let keys = replies.iter().filter(|it| RespReplies::text(it).is_some());
                let chosen = seed as usize % keys.clone().count().max(1);
                out.extend_from_slice(keys.copied().nth(chosen).unwrap_or(first));
            }
        }
    }
}

/// All shards order their keys by the same hash. The scan resumes at the lowest cursor, so a cursor stays valid while
/// keys move.
fn scan(replies: &[&[u8]], out: &mut Vec<u8>) {
    let cursor =
        |reply: &&[u8]| integer(RespReplies::text(RespReplies::elements(reply).next()?)?).ok();
    let next = replies.iter().filter_map(cursor).filter(|it| *it > 0).min();
    let is_before = |key: &[u8]| next.is_none_or(|next| key_hash(key) < next as u64);
    let lists = replies
        .iter()
        .filter_map(|it| RespReplies::elements(it).nth(1));
    let keys = lists.flat_map(RespReplies::elements);
    let keys = keys.filter(|key| RespReplies::text(key).is_some_and(is_before));
    let mut reply = RespWriter::new(RespVersion::Resp2, Some(out));
    reply.array(2);
    reply.bulk_text(&next.unwrap_or(0));
    reply.array(keys.clone().count());
    keys.for_each(|key| out.extend_from_slice(key));
}
