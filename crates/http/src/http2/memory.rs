//! Memory accounting for HTTP/2 or QUIC, with a fair share per peer.
//!
//! A receive window is charged when it is advertised, so data that a peer may send always fits.
//! Invariant: `used` is the sum of all accounts, and at most `limit`.

use alloc::collections::BTreeMap;
use rayos_base::metric::Usage;
use rayos_socket::fairness::ClientKey;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerAccount {
    Client(ClientKey),
    /// A server's address and port.
    Server(ClientKey, u16),
}

#[derive(Clone, Copy)]
pub(crate) enum ReservePurpose {
    /// Growing a window: allowed only while three quarters of all memory are free.
    GrowWindow,
    /// A new connection or stream: a peer may hold half of the memory that other peers are not using.
    Start,
    /// Work in progress: a peer may hold three quarters of the memory that other peers are not using.
    Continue,
}

pub struct HttpMemory {
    limit: usize,
    /// The effective limit; lower under memory pressure.
    allowed: usize,
    used: usize,
    high_water: usize,
    accounts: BTreeMap<PeerAccount, usize>,
}

impl HttpMemory {
    pub(crate) const fn new(limit: usize) -> Self {
        Self {
            limit,
            allowed: limit,
            used: 0,
            high_water: 0,
            accounts: BTreeMap::new(),
        }
    }

    pub(crate) fn try_reserve(
        &mut self,
        account: PeerAccount,
        bytes: usize,
        purpose: ReservePurpose,
    ) -> bool {
        let held = self.accounts.get(&account).unwrap_or(&0) + bytes;
        let free = self.free().saturating_sub(bytes);
        let is_granted = match purpose {
            ReservePurpose::GrowWindow => self.used + bytes <= self.allowed / 4,
            ReservePurpose::Start => held <= free,
            ReservePurpose::Continue => held <= 3 * free,
        };
        if is_granted {
            self.accounts.insert(account, held);
            self.used += bytes;
            self.high_water = self.high_water.max(self.used);
        }
        is_granted
    }

    pub(crate) const fn free(&self) -> usize {
        self.allowed.saturating_sub(self.used)
    }

    /// Caps the memory limit at the heap's spare `bytes`. This is needed because reserving memory does not allocate it
    /// yet.
    pub fn set_spare_heap_bytes(&mut self, bytes: usize) {
        self.allowed = self.limit.min(bytes);
    }

    pub(crate) fn release(&mut self, account: PeerAccount, bytes: usize) {
        if let Some(held) = self.accounts.get_mut(&account) {
            *held -= bytes;
            self.used -= bytes;
            if *held == 0 {
                self.accounts.remove(&account);
            }
        }
    }

    pub(crate) const fn usage(&self, name: &'static str) -> Usage {
        Usage::of(name, self.limit)
            .used(self.used as u64)
            .high_water(self.high_water as u64)
    }
}
