//! The log of a replica, as nodes exchange it.

use super::state::ReplicaId;
use alloc::string::String;
use serde::{Deserialize, Serialize};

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
