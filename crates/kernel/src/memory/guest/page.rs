//! Pages of virtual machines: reserved frames, or the heap in host builds.

use super::PAGE_BYTES;

/// Cleared when it is taken, and again when it is given back.
pub struct Page {
    pub physical: u64,
}

impl Page {
    /// The caller has reserved it.
    pub fn take() -> Option<Self> {
        let page = Self {
            physical: source::take()?,
        };
        page.clear();
        Some(page)
    }

    pub fn start(&self) -> *mut u8 {
        source::to_direct(self.physical) as *mut u8
    }

    fn clear(&self) {
        // SAFETY: the page is mapped, and no guest reaches it yet or any more.
        unsafe { self.start().write_bytes(0, PAGE_BYTES) };
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        self.clear();
        source::give_back(self.physical);
    }
}

pub use source::{maybe_reserve, unreserve};

#[cfg(target_os = "none")]
mod source {
    use crate::memory::frames::{FRAME_BYTES, Purpose::Programs};
    pub use crate::memory::layout::to_direct;
    use crate::memory::owner::with;

    /// Stays free for the node's own devices and stacks.
    const SPARED_BYTES: u64 = 8 << 20;

    pub fn maybe_reserve(count: usize) -> bool {
        with(|memory| {
            memory.frames.free_bytes() >= count as u64 * FRAME_BYTES + SPARED_BYTES
                && memory.frames.maybe_reserve(count as u64, Programs)
        }) == Some(true)
    }

    pub fn unreserve(count: usize) {
        with(|memory| memory.frames.unreserve(count as u64, Programs));
    }

    pub fn take() -> Option<u64> {
        with(|memory| {
            memory.frames.unreserve(1, Programs);
            memory.frames.allocate(Programs).ok()
        })?
    }

    pub fn give_back(physical: u64) {
        with(|memory| {
            memory.frames.free(physical, 1, Programs);
            memory.frames.maybe_reserve(1, Programs)
        });
    }
}

#[cfg(not(target_os = "none"))]
mod source {
    use alloc::boxed::Box;

    #[repr(C, align(4096))]
    struct Frame([u8; super::PAGE_BYTES]);

    pub const fn to_direct(physical: u64) -> u64 {
        physical
    }

    pub const fn maybe_reserve(_: usize) -> bool {
        true
    }

    pub const fn unreserve(_: usize) {}

    pub fn take() -> Option<u64> {
        Some(Box::into_raw(Box::new(Frame([0xaa; super::PAGE_BYTES]))) as u64)
    }

    pub fn give_back(physical: u64) {
        // SAFETY: it came from `take`, and its page is dropped once.
        drop(unsafe { Box::from_raw(physical as *mut Frame) });
    }
}
