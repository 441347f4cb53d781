//! Stacks and memories of compiled programs.
//!
//! Mapping a stack or memory takes far longer than a small program runs, so a few are kept for reuse.
//!
//! Limits: `SPARES_MAX` of each kind, of `SPARE_BYTES_MAX` at most.
//! Invariant: a program's memory begins as zeroes, and nothing is mapped between its end and the end of its area.

use super::MemoryError;
use super::address_space::translate;
use super::layout::PAGE_BYTES;
use super::programs::{extend, has_lost_pages, release, reserve, sync_tlb, unmap};
use crate::arch::fiber;
use alloc::boxed::Box;
use alloc::string::ToString;
use rayos_base::fixed::Vec;
use rayos_base::sync::IrqLock;
use wasmtime::{Error, LinearMemory, MemoryCreator, MemoryRequest};

/// Unmapped bytes below a stack, to catch overflows.
const STACK_GUARD_BYTES: u64 = 64 << 10;
const SPARES_MAX: usize = 4;
/// The size of the largest area that is kept for reuse. A small Rust program uses 1.1 MiB.
const SPARE_BYTES_MAX: u64 = 3 << 19;

type Spares = IrqLock<Vec<Area, SPARES_MAX>>;

static STACKS: Spares = IrqLock::new(Vec::new());
static MEMORIES: Spares = IrqLock::new(Vec::new());

/// An address range of `capacity` bytes, with a guard on each side. The first `mapped` bytes are backed by frames.
#[derive(Clone, Copy)]
struct Area {
    start: u64,
    mapped: u64,
    capacity: u64,
    guard: u64,
}

/// An area in use, and the pool that it returns to.
struct PooledArea(Area, &'static Spares);

impl PooledArea {
    fn new(
        spares: &'static Spares,
        bytes: u64,
        capacity: u64,
        guard: u64,
        is_cleared: bool,
    ) -> Result<Self, MemoryError> {
        let spare = spares.with(|spares| {
            let all = spares.iter().enumerate();
            let alike = all.filter(|(_, it)| (it.capacity, it.guard) == (capacity, guard));
            let (index, _) = alike.min_by_key(|(_, it)| it.mapped.abs_diff(bytes))?;
            spares.remove(index)
        });
        let area = match spare {
            Some(area) => area,
            None => Area {
                start: reserve(capacity + 2 * guard)? + guard,
                mapped: 0,
                capacity,
                guard,
            },
        };

        let mut pooled = Self(area, spares);
        pooled.resize(bytes)?;

        // Another core may have remapped these addresses since the current time slice began.
        sync_tlb();
        if is_cleared {
            pooled.clear(area.mapped.min(bytes));
        }
        Ok(pooled)
    }

    fn resize(&mut self, bytes: u64) -> Result<(), MemoryError> {
        let Area {
            start,
            mapped,
            capacity,
            ..
        } = self.0;
        if bytes > capacity {
            return Err(MemoryError::NotMapped(start + capacity));
        }
        if bytes < mapped {
            unmap(start + bytes..start + mapped);
        } else if bytes > mapped {
            // Only linear memories are movable. A stack is not, because page faults are handled on it.
            extend(
                start + mapped,
                bytes - mapped,
                core::ptr::eq(self.1, &MEMORIES),
            )
            .inspect_err(|_| unmap(start + mapped..start + bytes))?;
        }
        self.0.mapped = bytes;
        Ok(())
    }

    /// Zeroes the dirty pages. The dirty bit is never cleared, so a page without it is still zero.
    fn clear(&mut self, bytes: u64) {
        for page in (self.0.start..self.0.start + bytes).step_by(PAGE_BYTES as usize) {
            if translate(page).is_none_or(|it| it.is_dirty) {
                // SAFETY: the page is writable, possibly after a page fault, and no program is using it.
                unsafe { core::ptr::write_bytes(page as *mut u8, 0, PAGE_BYTES as usize) };
            }
        }
    }
}

impl Drop for PooledArea {
    fn drop(&mut self) {
        let Self(area, spares) = *self;
        let surplus = if area.mapped > SPARE_BYTES_MAX || has_lost_pages(area.start) {
            Some(area)
        } else {
            // Replace the oldest, which may have a size that no program needs any more.
            spares.with(|spares| {
                let oldest = (spares.len() == SPARES_MAX).then(|| spares.remove(0));
                let _ = spares.push(area);
                oldest.flatten()
            })
        };
        if let Some(area) = surplus {
            release(area.start - area.guard);
        }
    }
}

/// Allocates a stack in its own area, with a guard below.
pub fn allocate_stack(bytes: usize) -> Result<Box<dyn AsMut<[u8]> + Send>, MemoryError> {
    let bytes = bytes as u64;
    let pooled = PooledArea::new(&STACKS, bytes, bytes, STACK_GUARD_BYTES, false)?;
    Ok(Box::new(pooled))
}

impl AsMut<[u8]> for PooledArea {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: these bytes are mapped and writable, and only this value has access to them.
        unsafe { core::slice::from_raw_parts_mut(self.0.start as *mut u8, self.0.mapped as usize) }
    }
}

pub(super) struct LinearMemoryCreator;

// SAFETY: by this file's invariant; the reservation and the guard are those that compiled code relies on.
unsafe impl MemoryCreator for LinearMemoryCreator {
    fn new_memory(&self, request: &MemoryRequest<'_>) -> Result<Box<dyn LinearMemory>, Error> {
        let bytes = request.minimum() as u64;
        let capacity = request.reserved_size_in_bytes() as u64;
        let guard = request.guard_size_in_bytes() as u64;
        let pooled = PooledArea::new(&MEMORIES, bytes, capacity, guard, true).map_err(failed)?;
        fiber::add_memory(pooled.0.start);
        Ok(Box::new(pooled))
    }
}

// SAFETY: the memory never moves, and grows by whole zeroed pages.
unsafe impl LinearMemory for PooledArea {
    fn byte_size(&self) -> usize {
        self.0.mapped as usize
    }

    fn byte_capacity(&self) -> usize {
        self.0.capacity as usize
    }

    fn grow_to(&mut self, bytes: usize) -> Result<(), Error> {
        self.resize(bytes as u64).map_err(failed)
    }

    fn as_ptr(&self) -> *mut u8 {
        self.0.start as *mut u8
    }
}

fn failed(error: MemoryError) -> Error {
    Error::msg(error.to_string())
}
