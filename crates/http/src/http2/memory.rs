//! The memory of HTTP/2 or QUIC, and how much of it one peer may have.
//!
//! A receive window counts from the moment it is offered, so data that a peer may send always has room.
//! Invariant: `used` is the sum of all accounts, and at most `limit`.

use alloc::collections::BTreeMap;
use rayos_base::metric::Usage;
use rayos_socket::fairness::Client;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Account {
    Client(Client),
    /// With its port.
    Server(Client, u16),
}

#[derive(Clone, Copy)]
pub enum Purpose {
    /// A larger window: only while three quarters of all memory are free.
    Speed,
    /// A new connection or stream: a peer gets half of what the others leave.
    Start,
    /// Work that has started: a peer gets three quarters of what the others leave.
    Continue,
}

pub struct Memory {
    limit: usize,
    /// The limit for now; lower while the heap is short.
    allowed: usize,
    used: usize,
    high_water: usize,
    accounts: BTreeMap<Account, usize>,
}

impl Memory {
    pub const fn new(limit: usize) -> Self {
        Self {
            limit,
            allowed: limit,
            used: 0,
            high_water: 0,
            accounts: BTreeMap::new(),
        }
    }

    pub fn maybe_take(&mut self, account: Account, bytes: usize, purpose: Purpose) -> bool {
        let held = self.accounts.get(&account).unwrap_or(&0) + bytes;
        let free = self.free().saturating_sub(bytes);
        let is_granted = match purpose {
            Purpose::Speed => self.used + bytes <= self.allowed / 4,
            Purpose::Start => held <= free,
            Purpose::Continue => held <= 3 * free,
        };
        if is_granted {
            self.accounts.insert(account, held);
            self.used += bytes;
            self.high_water = self.high_water.max(self.used);
        }
        is_granted
    }

    pub const fn free(&self) -> usize {
        self.allowed.saturating_sub(self.used)
    }

    /// What is promised here may not be allocated yet, so all of it has to fit into what the heap can spare.
    pub fn set_spare(&mut self, bytes: usize) {
        self.allowed = self.limit.min(bytes);
    }

    pub fn give_back(&mut self, account: Account, bytes: usize) {
        if let Some(held) = self.accounts.get_mut(&account) {
            *held -= bytes;
            self.used -= bytes;
            if *held == 0 {
                self.accounts.remove(&account);
            }
        }
    }

    pub const fn usage(&self, name: &'static str) -> Usage {
        Usage::of(name, self.limit)
            .used(self.used as u64)
            .high_water(self.high_water as u64)
    }
}
