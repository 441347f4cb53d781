//! A pool of `N` slots with generational handles that detect reuse.

use super::Full;
use crate::metric::Usage;
use alloc::vec::Vec;

/// A slot index with a generation, valid until the item is removed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Handle {
    slot: u32,
    generation: u32,
}

impl Handle {
    /// A placeholder that is invalid in every pool.
    pub const INVALID: Self = Self {
        slot: u32::MAX,
        generation: u32::MAX,
    };

    /// Creates a handle for a table that is sized at run time and so cannot be a `Pool`.
    pub const fn new(slot: u32, generation: u32) -> Self {
        Self { slot, generation }
    }

    pub const fn generation(self) -> u32 {
        self.generation
    }

    pub const fn slot(self) -> usize {
        self.slot as usize
    }
}

#[derive(Debug)]
struct Slot<T> {
    generation: u32,
    item: Option<T>,
    /// The next slot in the free list, if this one is free.
    next_free: u32,
}

/// A slab that allocates its full capacity from the heap up front.
#[derive(Debug)]
pub struct Pool<T, const N: usize> {
    slots: Vec<Slot<T>>,
    first_free: u32,
    used: usize,
    high_water: usize,
    refused: u64,
}

impl<T, const N: usize> Pool<T, N> {
    /// Returns an error and counts the refusal if there is no room for `count` more items.
    pub const fn check_capacity(&mut self, count: usize) -> Result<(), Full> {
        if self.used + count > N {
            self.refused += 1;
            return Err(Full);
        }
        Ok(())
    }

    pub fn insert(&mut self, item: T) -> Result<Handle, Full> {
        self.check_capacity(1)?;
        let index = self.first_free;
        let slot = self.slots.get_mut(index as usize).ok_or(Full)?;
        slot.item = Some(item);
        self.first_free = slot.next_free;
        self.used += 1;
        self.high_water = self.high_water.max(self.used);
        Ok(Handle {
            slot: index,
            generation: slot.generation,
        })
    }

    pub fn get(&self, handle: Handle) -> Option<&T> {
        let slot = self.slots.get(handle.slot())?;
        slot.item
            .as_ref()
            .filter(|_| slot.generation == handle.generation)
    }

    pub fn get_mut(&mut self, handle: Handle) -> Option<&mut T> {
        let slot = self.slots.get_mut(handle.slot())?;
        slot.item
            .as_mut()
            .filter(|_| slot.generation == handle.generation)
    }

    pub fn remove(&mut self, handle: Handle) -> Option<T> {
        let slot = self.slots.get_mut(handle.slot())?;
        if slot.generation != handle.generation {
            return None;
        }
        let item = slot.item.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        slot.next_free = core::mem::replace(&mut self.first_free, handle.slot);
        self.used -= 1;
        Some(item)
    }

    pub fn iter(&self) -> impl Iterator<Item = (Handle, &T)> {
        // Freed slots are reused first, so those above the high-water mark were never used.
        let slots = self.slots.iter().take(self.high_water);
        slots.enumerate().filter_map(|(index, slot)| {
            let handle = Handle {
                slot: index as u32,
                generation: slot.generation,
            };
            slot.item.as_ref().map(|item| (handle, item))
        })
    }

    pub const fn used(&self) -> usize {
        self.used
    }

    /// Returns the pool's usage. `name` is the name of the capacity `N` in `limits!`.
    pub const fn usage(&self, name: &'static str) -> Usage {
        Usage::of(name, N)
            .used(self.used as u64)
            .high_water(self.high_water as u64)
            .refused(self.refused)
    }
}

impl<T, const N: usize> Default for Pool<T, N> {
    fn default() -> Self {
        let free = |slot| Slot {
            generation: 0,
            item: None,
            next_free: slot + 1,
        };
        Self {
            slots: (0..N as u32).map(free).collect(),
            first_free: 0,
            used: 0,
            high_water: 0,
            refused: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_handle_finds_nothing_in_a_reused_slot() {
        let mut pool: Pool<&str, 1> = Pool::default();
        let first = pool.insert("first").unwrap();
        assert_eq!(pool.insert("second"), Err(Full));
        assert_eq!(pool.remove(first), Some("first"));
        let second = pool.insert("second").unwrap();
        assert_eq!((first.slot(), second.slot()), (0, 0));
        assert_eq!(pool.get(first), None);
        assert_eq!(pool.remove(first), None);
        assert_eq!(pool.get(second), Some(&"second"));
        assert_eq!(pool.usage("N").refused, Some(1));
    }
}
