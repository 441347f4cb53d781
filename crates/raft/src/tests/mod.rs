//! Tests of encodings, membership and recovery.

mod encoding;
mod hostile;
mod members;
mod restart;
mod timing;

use crate::{Member, NodeId};
use std::vec::Vec;

fn member(node: u8) -> Member {
    let identity = 0x100 + u64::from(node);
    let node = NodeId(node);
    Member { node, identity }
}

/// Decodes hexadecimal digits, ignoring whitespace.
fn hex(digits: &str) -> Vec<u8> {
    let digits: std::string::String = digits.split_whitespace().collect();
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}
