//! The messages with which nodes exchange images, machine code and logs.

use super::state::ReplicaId;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use serde::{Deserialize, Serialize};

/// Size of each transferred part of an image. It is small enough not to delay the leader's heartbeats.
pub const PART_BYTES: usize = 16 << 10;

#[derive(Serialize, Deserialize)]
pub enum Message {
    Request {
        digest: Digest,
        offset: usize,
    },
    /// A part of an image. The part's bytes follow this message.
    Part {
        digest: Digest,
        offset: usize,
        size: usize,
    },
    Logs(LogMessage),
    Code(CodeMessage),
}

#[derive(Serialize, Deserialize)]
pub enum LogMessage {
    Request {
        id: u64,
        service: String,
        lines: usize,
    },
    Reply {
        id: u64,
        logs: Vec<ReplicaLog>,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub struct ReplicaLog {
    pub service: String,
    pub id: ReplicaId,
    pub is_alive: bool,
    /// All that the replica has printed. Output migrates with a replica, so the largest count marks the latest copy.
    pub total_bytes: u64,
    pub text: String,
}

impl ReplicaLog {
    /// Keeps the last lines that fit. Only the very last line is ever cut.
    pub fn tail(self, lines: usize, bytes_max: usize) -> Self {
        let mut bytes = 0;
        for line in self.text.split_inclusive('\n').rev().take(lines) {
            if bytes > 0 && bytes + line.len() > bytes_max {
                break;
            }
            bytes += line.len().min(bytes_max);
        }
        let start = self.text.ceil_char_boundary(self.text.len() - bytes);
        let text = self.text[start..].into();
        Self { text, ..self }
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct CodeMessage {
    pub compiler: Digest,
    pub module: Digest,
    pub offset: usize,
    /// `None` in a request.
    pub response: Option<CodeResponse>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum CodeResponse {
    Missing,
    Busy,
    /// The digest and size of the whole code. The part's bytes follow the message.
    Part(Digest, usize),
}
