//! A client's state for tables and reports.

use crate::DhcpIdentity;
use crate::counters::DhcpErrorCounts;
use crate::history::DhcpHistory;
use crate::lease::Lease;
use crate::wire::DhcpMessageType;
use core::net::Ipv4Addr;
use rayos_base::time::Instant;

/// Messages sent by or addressed to this client, counted by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DhcpMessageCounts([u64; DhcpMessageType::ALL.len()]);

impl DhcpMessageCounts {
    pub(crate) const fn count(&mut self, kind: DhcpMessageType) {
        self.0[kind as usize - 1] += 1;
    }

    pub const fn of(&self, kind: DhcpMessageType) -> u64 {
        self.0[kind as usize - 1]
    }
}

#[derive(Clone, Copy, Debug)]
pub struct DhcpClientView<'a> {
    pub identity: &'a DhcpIdentity,
    pub state: &'static str,
    /// The reason for the error state.
    pub error: Option<&'static str>,
    /// The lease whose address is in use.
    pub lease: Option<&'a Lease>,
    pub link_local: Option<Ipv4Addr>,
    pub transaction: Option<u32>,
    /// The client's next timer deadline.
    pub next_at: Option<Instant>,
    pub messages: &'a DhcpMessageCounts,
    pub errors: &'a DhcpErrorCounts,
    /// Number of inputs that did not apply to the current state.
    pub ignored: u64,
    pub history: &'a DhcpHistory,
}
