//! Merges the replies of several shards to one command.

use crate::number::integer;
use crate::resp::{RespVersion, RespWriter};
use crate::state::table::key_hash;
use alloc::vec::Vec;

/// An iterator over concatenated RESP replies.
#[derive(Clone, Copy, Default)]
pub struct RespReplies<'a>(pub &'a [u8]);

/// The type of a reply, the number in its first line, and what follows that line.
fn head(reply: &[u8]) -> Option<(u8, usize, &[u8])> {
    let end = reply.iter().position(|byte| *byte == b'\r')?;
    let number = integer(reply.get(1..end)?).unwrap_or(0);
    let kind = if number < 0 { b'_' } else { reply[0] };
    Some((kind, number.max(0) as usize, reply.get(end + 2..)?))
}

impl<'a> RespReplies<'a> {
    /// The elements of an array.
    pub(crate) fn elements(array: &'a [u8]) -> Self {
        Self(head(array).map_or(&[], |(.., rest)| rest))
    }

    /// The contents of a bulk string; `None` for any other reply.
    pub fn text(reply: &[u8]) -> Option<&[u8]> {
        let (kind, length, rest) = head(reply)?;
        rest.get(..length).filter(|_| kind == b'$')
    }
}

impl<'a> Iterator for RespReplies<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (mut rest, mut missing) = (self.0, 1_usize);
        while missing > 0 {
            let (kind, number, after) = head(rest)?;
            (rest, missing) = (after, missing - 1);
            match kind {
                b'$' => rest = rest.get(number + 2..)?,
                b'*' | b'~' => missing = missing.checked_add(number)?,
                b'%' => missing = missing.checked_add(2 * number)?,
                _ => {}
            }
        }
        self.0.split_off(..self.0.len() - rest.len())
    }
}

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
