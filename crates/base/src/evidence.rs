//! Evidence of possible attacks, queued for threat detection.
//!
//! Only failures are evidence, so legitimate work has no overhead.

use crate::digest::sha256;
use crate::fixed::Text;
use crate::subject::Subject;
use crate::time::Instant;
use alloc::collections::VecDeque;
use core::fmt;
use core::net::IpAddr;

limits! {
    /// Maximum pieces of attack evidence queued per tick. At most a quarter may be of a forgeable kind.
    EVIDENCE_MAX = 256;
}

/// The reaction to detected threats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ThreatMode {
    Off,
    Alert,
    Respond,
}

impl ThreatMode {
    pub const NAMES: [&str; 3] = ["off", "alert", "respond"];

    pub fn parse(word: &str) -> Result<Self, &'static str> {
        match word {
            "off" => Ok(Self::Off),
            "alert" => Ok(Self::Alert),
            "respond" => Ok(Self::Respond),
            _ => Err("must be off, alert or respond"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Suspect {
    /// No specific suspect: the sources are many, or spoofed.
    Node,
    Address(IpAddr),
    Subject(Subject),
    Container(Text<32>),
    Machine(Text<32>),
}

impl fmt::Display for Suspect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("node"),
            Self::Address(address) => address.fmt(f),
            Self::Subject(subject) => subject.fmt(f),
            Self::Container(name) => write!(f, "container:{name}"),
            Self::Machine(name) => write!(f, "vm:{name}"),
        }
    }
}

/// An action of a suspect. Each `u32` is a hash of what the suspect tried. Equal hashes suggest a repeated mistake,
/// while different ones suggest probing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SuspectAction {
    ValidSecret,
    /// The suspect logged in with this SSH key. If the key is removed later, `RemovedKey` reports that.
    ValidKey(u32),
    RemovedKey(u32),
    WrongSecret(u32),
    ClosedPort(u32),
    DeniedCommand(u32),
    DeniedConnection(u32),
    /// The number of a program's calls that were denied, for example for a path outside its directories.
    ForbiddenCalls(u16),
    /// The number of a program's calls that passed a buffer outside its memory.
    BadBuffers(u16),
    MemoryTrap,
    MiningProtocol,
    /// The number of different private destinations that have not answered a workload.
    Scan(u16),
    /// The number of unanswered packets that a workload sends per second.
    Flood(u16),
}

/// A short hash that distinguishes attempts without storing them.
pub fn fingerprint(parts: &[&[u8]]) -> u32 {
    let [a, b, c, d, ..] = sha256(parts);
    u32::from_le_bytes([a, b, c, d])
}

#[derive(Clone, Debug)]
pub struct Evidence {
    pub at: Instant,
    pub suspect: Suspect,
    pub action: SuspectAction,
}

/// A bounded queue of evidence; allocates on first use.
#[derive(Default)]
pub struct EvidenceQueue {
    waiting: VecDeque<Evidence>,
    pub lost: u64,
}

impl EvidenceQueue {
    pub fn push(&mut self, at: Instant, suspect: Suspect, action: SuspectAction) {
        if self.waiting.len() < EVIDENCE_MAX {
            self.waiting.push_back(Evidence {
                at,
                suspect,
                action,
            });
        } else {
            self.lost += 1;
        }
    }

    /// Moves all evidence from `other` into this queue.
    #[inline]
    pub fn take_from(&mut self, other: &mut Self) {
        while let Some(Evidence {
            at,
            suspect,
            action,
        }) = other.pop()
        {
            self.push(at, suspect, action);
            self.lost += core::mem::take(&mut other.lost);
        }
    }

    #[inline]
    pub fn pop(&mut self) -> Option<Evidence> {
        self.waiting.pop_front()
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}
