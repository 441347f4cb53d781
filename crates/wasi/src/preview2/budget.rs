//! The memory limit that all instances of a container share.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use rayos_base::heap::can_allocate;
use wasmtime::{Error, Result};

pub struct MemoryBudget {
    bytes_max: usize,
    /// Only one core runs a container at a time, so updates do not race.
    used_bytes: AtomicUsize,
    peak_bytes: AtomicUsize,
}

impl MemoryBudget {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            used_bytes: AtomicUsize::new(0),
            peak_bytes: AtomicUsize::new(0),
        })
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    pub fn peak_bytes(&self) -> usize {
        self.peak_bytes.load(Relaxed)
    }

    /// Lowers the peak to the current use, and returns that.
    pub fn reset_peak(&self) -> usize {
        self.peak_bytes.store(self.used_bytes(), Relaxed);
        self.used_bytes()
    }

    pub fn free_bytes(&self) -> usize {
        self.bytes_max - self.used_bytes()
    }

    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation> {
        let mut reservation = Reservation {
            budget: self.clone(),
            bytes: 0,
        };
        reservation.grow(bytes).map(|()| reservation)
    }
}

/// A part of the budget, which is returned on drop.
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl Reservation {
    pub fn grow_to(&mut self, bytes: usize) -> Result<()> {
        self.grow(bytes.saturating_sub(self.bytes))
    }

    /// Charges memory on the kernel's heap, which may have less room than the container.
    pub fn grow(&mut self, bytes: usize) -> Result<()> {
        wasmtime::ensure!(
            bytes == 0 || can_allocate(bytes),
            "the node is out of memory"
        );
        self.grow_pages(bytes)
    }

    /// Charges a linear memory or a stack.
    pub fn grow_pages(&mut self, bytes: usize) -> Result<()> {
        if bytes > self.budget.free_bytes() {
            return Err(Error::msg(OUT_OF_MEMORY));
        }
        let before = self.budget.used_bytes.fetch_add(bytes, Relaxed);
        self.budget.peak_bytes.fetch_max(before + bytes, Relaxed);
        self.bytes += bytes;
        Ok(())
    }
}

pub const OUT_OF_MEMORY: &str = "out of memory; give the container more --memory";

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used_bytes.fetch_sub(self.bytes, Relaxed);
    }
}
