//! The connection table, with lookup by id and by endpoints.

use crate::connection::Connection;
use crate::socket::ConnectionId;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use rayos_socket::packet::Endpoint;

/// The number of extra slots for connections that are closed but not yet released. They are needed because an evicted
/// connection keeps its slot until its owner is notified.
const ENDED_MAX: usize = 128;

#[derive(Default)]
struct Slot {
    generation: u32,
    connection: Option<Connection>,
}

pub(crate) struct ConnectionTable {
    /// The connection slots. The vector grows when the free list is empty, so memory is only touched on demand.
    slots: Vec<Slot>,
    free: Vec<u16>,
    capacity: usize,
    high_water: usize,
}

impl ConnectionTable {
    pub(crate) fn new(connections: usize) -> Self {
        Self {
            slots: Vec::with_capacity(connections + ENDED_MAX),
            free: Vec::with_capacity(connections + ENDED_MAX),
            capacity: connections,
            high_water: 0,
        }
    }

    /// Exclusive upper bound of connection indexes.
    pub(crate) const fn slot_count(connections: usize) -> usize {
        connections + ENDED_MAX
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used() >= self.capacity
    }

    pub(crate) fn has_slot(&self) -> bool {
        !self.free.is_empty() || self.slots.len() < self.slots.capacity()
    }

    pub(crate) fn insert(&mut self, connection: Connection) -> Option<u16> {
        if !self.has_slot() {
            return None;
        }
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            (self.slots.len() - 1) as u16
        });
        self.slots[usize::from(index)].connection = Some(connection);
        self.high_water = self.high_water.max(self.used());
        Some(index)
    }

    pub(crate) fn remove(&mut self, index: u16) -> Option<Connection> {
        let slot = self.slots.get_mut(usize::from(index))?;
        let connection = slot.connection.take()?;
        self.invalidate_ids(index);
        self.free.push(index);
        Some(connection)
    }

    /// Invalidates all ids issued for this slot.
    pub(crate) fn invalidate_ids(&mut self, index: u16) {
        let slot = &mut self.slots[usize::from(index)];
        slot.generation = slot.generation.wrapping_add(1);
    }

    pub(crate) fn id(&self, index: u16) -> ConnectionId {
        ConnectionId::new(u32::from(index), self.slots[usize::from(index)].generation)
    }

    /// Returns the connection's index, or `None` if the id is stale or has been released.
    pub(crate) fn index_of(&self, id: ConnectionId) -> Option<u16> {
        let slot = self.slots.get(id.slot())?;
        let is_valid = slot.generation == id.generation()
            && slot
                .connection
                .as_ref()
                .is_some_and(|connection| !connection.is_released);
        is_valid.then_some(id.slot() as u16)
    }

    pub(crate) fn get(&self, index: u16) -> Option<&Connection> {
        self.slots.get(usize::from(index))?.connection.as_ref()
    }

    pub(crate) fn get_mut(&mut self, index: u16) -> Option<&mut Connection> {
        self.slots.get_mut(usize::from(index))?.connection.as_mut()
    }

    pub(crate) fn by_id(&self, id: ConnectionId) -> Option<&Connection> {
        self.get(self.index_of(id)?)
    }

    /// The connection with this id, and its index.
    pub(crate) fn by_id_mut(&mut self, id: ConnectionId) -> Option<(u16, &mut Connection)> {
        let index = self.index_of(id)?;
        Some((index, self.get_mut(index)?))
    }

    /// All indexes that may be in use.
    pub(crate) const fn indexes(&self) -> core::ops::Range<u16> {
        0..self.slots.len() as u16
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &Connection)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(index, slot)| Some((index as u16, slot.connection.as_ref()?)))
    }

    pub(crate) const fn used(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(crate) const fn high_water(&self) -> usize {
        self.high_water
    }

    pub(crate) const fn capacity(&self) -> usize {
        self.capacity
    }
}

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

/// Identifies the table that holds a flow and the flow's index in that table.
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

/// A hash table with open addressing. It is at most three quarters full, so a search ends after a few steps.
pub(crate) struct FlowTable {
    entries: Box<[Option<Entry>]>,
    key: u64,
    count: usize,
}

impl FlowTable {
    /// Creates the table. `key` must be random, so that an attacker cannot choose colliding endpoints.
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

    /// Removes a flow and shifts later entries back to close the gap.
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
            let from_bucket = self.distance(self.bucket(entry.hash), index);
            let from_hole = self.distance(hole, index);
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
