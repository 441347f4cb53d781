//! The connection table, with generations to detect stale ids.

use crate::connection::Connection;
use crate::types::ConnectionId;
use alloc::vec::Vec;

/// Extra slots for connections that are closed but not yet released: an evicted connection keeps its slot until its
/// owner has been notified.
const ENDED_MAX: usize = 128;

struct Slot {
    generation: u32,
    connection: Option<Connection>,
}

pub(crate) struct ConnectionTable {
    /// Grows when the free list is empty, so memory is only touched on demand.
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
            self.slots.push(Slot {
                generation: 0,
                connection: None,
            });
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

    /// The slot of a connection that still has this id and was not released.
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

    pub(crate) fn of(&self, id: ConnectionId) -> Option<&Connection> {
        self.get(self.index_of(id)?)
    }

    /// The connection with this id, and its index.
    pub(crate) fn of_mut(&mut self, id: ConnectionId) -> Option<(u16, &mut Connection)> {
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
