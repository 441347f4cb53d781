//! The memory pages of virtual machines.
//!
//! The kernel takes them from reserved frames. Host builds take them from the heap.

use super::PAGE_BYTES;

/// A guest page; zeroed on allocation and again on release.
pub struct Page {
    pub physical: u64,
}

impl Page {
    /// Allocates a page. The caller must hold a reservation for it.
    pub fn allocate() -> Option<Self> {
        let page = Self {
            physical: source::allocate()?,
        };
        page.clear();
        Some(page)
    }

    pub fn as_mut_ptr(&self) -> *mut u8 {
        source::to_direct(self.physical) as *mut u8
    }

    /// Moves the page to a higher frame if one is free. No vCPU may have access to the page.
    pub fn try_migrate_up(&mut self) -> bool {
        let Some(higher) = source::allocate_above(self.physical) else {
            return false;
        };
        let old = core::mem::replace(self, Self { physical: higher });
        // SAFETY: the source and the destination are whole pages that nobody else uses.
        unsafe {
            self.as_mut_ptr()
                .copy_from_nonoverlapping(old.as_mut_ptr(), PAGE_BYTES)
        };
        drop(old);
        unreserve(1);
        true
    }

    fn clear(&self) {
        // SAFETY: the page is mapped, and no guest has access to it.
        unsafe { self.as_mut_ptr().write_bytes(0, PAGE_BYTES) };
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        self.clear();
        source::release(self.physical);
    }
}

pub use source::{try_reserve, unreserve};

#[cfg(target_os = "none")]
pub mod source {
    use crate::memory::frames::{FRAME_BYTES, FramePurpose};
    pub use crate::memory::layout::to_direct;
    use crate::memory::owner::with;
    use crate::memory::paging::{FAULT_WATERMARK_BYTES, try_reclaim};

    /// Memory left free for the host's own devices and stacks.
    const SPARED_BYTES: u64 = 8 << 20;

    pub fn try_reserve(count: usize) -> bool {
        with(|memory| memory.frames.try_reserve(count as u64, SPARED_BYTES)) == Some(true)
    }

    /// The memory that nobody uses or has reserved. This is cheap enough to call in every tick.
    pub fn free_bytes() -> usize {
        with(|memory| memory.frames.free_bytes()).unwrap_or(0) as usize
    }

    /// Reserves a frame into which a compressed page can be restored.
    pub fn try_reserve_for_restore() -> bool {
        try_reclaim(FAULT_WATERMARK_BYTES + FRAME_BYTES)
            && with(|memory| memory.frames.try_reserve(1, 0)) == Some(true)
    }

    pub fn unreserve(count: usize) {
        with(|memory| memory.frames.unreserve(count as u64));
    }

    pub fn allocate() -> Option<u64> {
        with(|memory| {
            memory
                .frames
                .allocate_reserved(crate::memory::cores::index())
        })?
    }

    pub fn allocate_above(physical: u64) -> Option<u64> {
        with(|memory| memory.frames.allocate_above(physical))?
    }

    pub fn release(physical: u64) {
        with(|memory| memory.frames.free_reserved(physical));
    }

    /// Allocates a frame without a reservation; returns its virtual address.
    pub fn allocate_frame(purpose: FramePurpose) -> Option<usize> {
        Some(to_direct(with(|memory| memory.frames.allocate(purpose))?.ok()?) as usize)
    }

    pub fn free_frame(address: usize, purpose: FramePurpose) {
        with(|memory| {
            memory
                .frames
                .free(address as u64 - to_direct(0), 1, purpose)
        });
    }
}

#[cfg(not(target_os = "none"))]
pub mod source {
    use crate::memory::frames::FramePurpose;
    use alloc::boxed::Box;
    use core::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use spin::Once;

    type FreeFramesFn = fn() -> Option<&'static AtomicUsize>;

    static FREE_FRAMES: Once<FreeFramesFn> = Once::new();

    #[repr(C, align(4096))]
    struct Frame([u8; super::PAGE_BYTES]);

    /// Registers the function that returns the count of unreserved frames of the simulated machine that is running.
    /// Without a count, memory is unlimited.
    pub fn set_free_frames_fn(free_frames: FreeFramesFn) {
        FREE_FRAMES.call_once(|| free_frames);
    }

    fn free_frames() -> Option<&'static AtomicUsize> {
        FREE_FRAMES.get()?()
    }

    pub const fn to_direct(physical: u64) -> u64 {
        physical
    }

    pub fn try_reserve(count: usize) -> bool {
        let take = |free: usize| free.checked_sub(count);
        free_frames().is_none_or(|it| it.try_update(Relaxed, Relaxed, take).is_ok())
    }

    pub fn free_bytes() -> usize {
        free_frames().map_or(1 << 40, |it| it.load(Relaxed) * super::PAGE_BYTES)
    }

    pub fn try_reserve_for_restore() -> bool {
        try_reserve(1)
    }

    pub fn unreserve(count: usize) {
        if let Some(free) = free_frames() {
            free.fetch_add(count, Relaxed);
        }
    }

    pub const fn allocate_above(_: u64) -> Option<u64> {
        None
    }

    pub fn allocate_frame(_: FramePurpose) -> Option<usize> {
        allocate().map(|address| address as usize)
    }

    pub fn free_frame(address: usize, _: FramePurpose) {
        release(address as u64);
    }

    pub fn allocate() -> Option<u64> {
        Some(Box::into_raw(Box::new(Frame([0xaa; super::PAGE_BYTES]))) as u64)
    }

    pub fn release(physical: u64) {
        // SAFETY: the frame came from `allocate`, and its page is dropped once.
        drop(unsafe { Box::from_raw(physical as *mut Frame) });
    }
}
