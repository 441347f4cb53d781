//! A hash table that maps endpoints to connections.

use alloc::boxed::Box;
use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use rayos_socket::packet::Endpoint;

/// The tenant and endpoints that identify a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flow {
    pub tenant: Tenant,
    pub local: Endpoint,
    pub remote: Endpoint,
}

impl Flow {
    #[inline]
    pub const fn new(tenant: Tenant, local: Endpoint, remote: Endpoint) -> Self {
        Self {
            tenant,
            local,
            remote,
        }
    }
}

/// The table that holds a flow, and its index there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FlowSlot {
    Connection(u16),
    HalfOpen(u16),
    TimeWait(u16),
}

#[derive(Clone, Copy)]
struct Entry {
    hash: u32,
    slot: FlowSlot,
}

/// Open addressing, at most three quarters full, so that a search ends after a few steps.
pub(crate) struct FlowTable {
    entries: Box<[Option<Entry>]>,
    key: u64,
    count: usize,
}

impl FlowTable {
    /// `key` must be random, so that an attacker cannot choose colliding endpoints.
    pub(crate) fn new(flows_max: usize, key: u64) -> Self {
        let size = (flows_max + flows_max / 3 + 1).next_power_of_two();
        Self {
            entries: alloc::vec![None; size].into_boxed_slice(),
            key: key | 1,
            count: 0,
        }
    }

    pub(crate) fn hash(&self, flow: &Flow) -> u32 {
        let ports = u64::from(flow.local.port) << 32
            | u64::from(flow.remote.port) << 8
            | flow.tenant.index() as u64;
        let mut hash = fold(self.key ^ ports, 0x9e37_79b9_7f4a_7c15);
        for address in [flow.local.address, flow.remote.address] {
            hash = match address {
                IpAddr::V4(address) => fold(hash ^ u64::from(address.to_bits()), self.key),
                IpAddr::V6(address) => {
                    let bits = address.to_bits();
                    let low = fold(hash ^ bits as u64, self.key);
                    fold(low ^ (bits >> 64) as u64, self.key)
                }
            };
        }
        (hash ^ hash >> 32) as u32
    }

    /// The first slot with this hash that satisfies `is_match`.
    pub(crate) fn find(&self, hash: u32, is_match: impl Fn(FlowSlot) -> bool) -> Option<FlowSlot> {
        let mut index = self.bucket(hash);
        while let Some(entry) = self.entries[index] {
            if entry.hash == hash && is_match(entry.slot) {
                return Some(entry.slot);
            }
            index = self.next_index(index);
        }
        None
    }

    pub(crate) fn insert(&mut self, hash: u32, slot: FlowSlot) {
        invariant!(
            self.count + self.count / 3 < self.entries.len(),
            "more flows than the table was made for"
        );
        let mut index = self.bucket(hash);
        while self.entries[index].is_some() {
            index = self.next_index(index);
        }
        self.entries[index] = Some(Entry { hash, slot });
        self.count += 1;
    }

    /// Removes a flow by backward-shift deletion.
    pub(crate) fn remove(&mut self, hash: u32, slot: FlowSlot) {
        let mut hole = self.bucket(hash);
        while self.entries[hole].is_some_and(|entry| entry.slot != slot) {
            hole = self.next_index(hole);
        }
        if self.entries[hole].take().is_none() {
            return;
        }
        self.count -= 1;
        let mut index = self.next_index(hole);
        while let Some(entry) = self.entries[index] {
            let (from_bucket, from_hole) = (
                self.distance(self.bucket(entry.hash), index),
                self.distance(hole, index),
            );
            if from_bucket >= from_hole {
                self.entries[hole] = self.entries[index].take();
                hole = index;
            }
            index = self.next_index(index);
        }
    }

    #[cfg(test)]
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    fn bucket(&self, hash: u32) -> usize {
        hash as usize & (self.entries.len() - 1)
    }

    fn next_index(&self, index: usize) -> usize {
        (index + 1) & (self.entries.len() - 1)
    }

    fn distance(&self, from: usize, to: usize) -> usize {
        to.wrapping_sub(from) & (self.entries.len() - 1)
    }
}

fn fold(word: u64, key: u64) -> u64 {
    let product = u128::from(word) * u128::from(key);
    product as u64 ^ (product >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use std::collections::HashMap;

    #[test]
    fn the_table_agrees_with_an_ordinary_map() {
        let mut table = FlowTable::new(64, 7);
        let mut model: HashMap<u16, u32> = HashMap::new();
        let mut prng = Prng::new(3);
        for _ in 0..100_000 {
            let number = prng.below(64) as u16;
            // Few distinct hashes, so that probe sequences get long and wrap around.
            let hash = 120 + prng.below(12) as u32;
            let slot = FlowSlot::Connection(number);
            match model.remove(&number) {
                Some(hash) => table.remove(hash, slot),
                None => {
                    table.insert(hash, slot);
                    model.insert(number, hash);
                }
            }
            for (number, hash) in &model {
                let slot = FlowSlot::Connection(*number);
                assert_eq!(table.find(*hash, |other| other == slot), Some(slot));
            }
            assert_eq!(table.count(), model.len());
        }
    }
}
