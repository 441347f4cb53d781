//! The client's side of the protocol: encodes requests and decodes replies.

use crate::number::integer;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

pub fn encode_request(args: &[&[u8]]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        request.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        request.extend_from_slice(arg);
        request.extend_from_slice(b"\r\n");
    }
    request
}

/// A decoded RESP2 reply.
#[derive(PartialEq, Eq, Debug)]
pub enum RespValue {
    Status(String),
    Error { code: String, message: String },
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Self>),
}

impl RespValue {
    /// Decodes a reply. Use this only on replies from this crate, because the nesting depth is not limited.
    pub fn decode(reply: &[u8]) -> Option<Self> {
        let (kind, count, rest) = head(reply)?;
        let line = &reply[1..reply.len() - rest.len() - 2];
        Some(match (reply[0], kind) {
            (b':', _) => Self::Integer(integer(line).ok()?),
            (b'+', _) => Self::Status(String::from_utf8_lossy(line).into()),
            (b'-', _) => {
                let line = String::from_utf8_lossy(line);
                let (code, message) = line.split_once(' ')?;
                let code = code.into();
                let message = message.into();
                Self::Error { code, message }
            }
            (_, b'_') => Self::Null,
            (_, b'*') => {
                let elements = RespReplies(rest).take(count).map(Self::decode);
                Self::Array(elements.collect::<Option<_>>()?)
            }
            _ => Self::Bulk(RespReplies::text(reply)?.into()),
        })
    }
}

/// An iterator over concatenated RESP replies.
#[derive(Clone, Copy, Default)]
pub(crate) struct RespReplies<'a>(pub &'a [u8]);

/// Splits a reply into its type byte, the number in its first line, and the bytes after that line.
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
    pub(crate) fn text(reply: &[u8]) -> Option<&[u8]> {
        let (kind, length, rest) = head(reply)?;
        rest.get(..length).filter(|_| kind == b'$')
    }
}

impl<'a> Iterator for RespReplies<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let mut rest = self.0;
        let mut missing = 1_usize;
        while missing > 0 {
            let (kind, number, after) = head(rest)?;
            rest = after;
            missing -= 1;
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
