//! The client's side of the protocol: encodes requests and decodes replies.

use crate::number::integer;

/// An iterator over concatenated RESP replies.
#[derive(Clone, Copy, Default)]
pub struct RespReplies<'a>(pub &'a [u8]);

/// The type of a reply, the number in its first line, and what follows that line.
pub(crate) fn head(reply: &[u8]) -> Option<(u8, usize, &[u8])> {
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
