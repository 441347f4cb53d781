//! Tests of encodings, membership and recovery.

mod encoding;
mod hostile;
mod members;
mod restart;
mod timing;

use crate::{Member, NodeId, Raft, RaftConfig, RaftRecovery, RaftStartup};
use rayos_base::time::Instant;
use rayos_wal::LogModel;
use std::vec::Vec;

fn member(node: u8) -> Member {
    let identity = 0x100 + u64::from(node);
    let node = NodeId(node);
    Member { node, identity }
}

/// Node 1 of a new cluster.
fn follower(voters: u8) -> Raft {
    let start = RaftStartup {
        node: NodeId(1),
        new_identity: member(1).identity,
        seed: 1,
        settings: RaftConfig::default(),
    };
    let token = LogModel::default().durable();
    let mut raft = Raft::new(RaftRecovery::default(), start, Instant::ZERO, token).unwrap();
    let voters: Vec<_> = (1..=voters).map(member).collect();
    raft.bootstrap(&voters).unwrap();
    raft
}

/// Decodes hexadecimal digits, ignoring whitespace.
fn hex(digits: &str) -> Vec<u8> {
    let digits: std::string::String = digits.split_whitespace().collect();
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}
