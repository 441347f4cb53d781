//! Allocates small objects from slabs, with a pool and caches per size.
//!
//! Invariants: A slab is aligned to its size. A pool's list holds exactly those slabs that are partly used. A pool
//! keeps no empty slabs.

use super::fit::{FitAllocator, FitPolicy};
use core::alloc::Layout;

pub const OBJECT_BYTES_MAX: usize = 4096;
pub const CLASS_COUNT: usize = 36;
/// The size of a slab's header, which is also the largest alignment that an object can have.
const HEADER_BYTES: usize = 64;
/// The maximum number of bytes that a cache holds for one size class.
const CACHED_BYTES: usize = 8192;
const CACHED_OBJECTS: usize = 32;

/// The allocator that provides memory for slabs and large objects.
pub type BlockAllocator<'a> = FitAllocator<'a, 512>;

#[derive(Clone, Copy)]
pub struct SizeClass {
    pub object_bytes: usize,
    pub slab_bytes: usize,
}

/// Returns a size class. Sizes grow in steps of 8 bytes up to 128, then in four steps per power of two.
pub const fn size_class(index: usize) -> SizeClass {
    let object_bytes = match index {
        0..16 => 8 * (index + 1),
        _ => (5 + index % 4) << (index / 4 + 1),
    };
    let slab_bytes = match object_bytes {
        0..=512 => 8 << 10,
        _ => 32 << 10,
    };
    SizeClass {
        object_bytes,
        slab_bytes,
    }
}

/// Returns the size class for `layout`. The class's object size is always a multiple of the layout's alignment.
#[inline]
pub fn size_class_of(layout: Layout) -> Option<usize> {
    static BY_WORDS: [u8; OBJECT_BYTES_MAX / 8] = {
        let mut table = [0; OBJECT_BYTES_MAX / 8];
        let mut words = 0;
        let mut index = 0;
        while words < table.len() {
            index += (size_class(index).object_bytes == 8 * words) as usize;
            table[words] = index as u8;
            words += 1;
        }
        table
    };
    let last = layout.size().wrapping_sub(1) | (layout.align() - 1);
    let index = BY_WORDS
        .get(last / 8)
        .filter(|_| layout.align() <= HEADER_BYTES);
    index.map(|index| usize::from(*index))
}

/// An intrusive list of free objects, each of which stores the address of the next.
#[derive(Clone, Copy)]
struct FreeList(usize);

impl FreeList {
    #[inline]
    fn pop(&mut self) -> Option<usize> {
        // SAFETY: the head is null, or a free object whose first word was written by `push`.
        let next = unsafe { (self.0 as *const usize).as_ref() }?;
        Some(core::mem::replace(&mut self.0, *next))
    }

    /// # Safety
    ///
    /// The object must not be used again.
    #[inline]
    unsafe fn push(&mut self, object: usize) {
        // SAFETY: objects have at least one aligned word.
        unsafe { *(object as *mut usize) = core::mem::replace(&mut self.0, object) };
    }
}

struct Slab {
    previous: usize,
    next: usize,
    free: FreeList,
    used: usize,
}

/// A pool of slabs for objects of one size class.
pub struct SlabPool {
    pub class: SizeClass,
    capacity: usize,
    first: usize,
    pub slabs: usize,
    pub used: usize,
}

impl SlabPool {
    pub const fn new(class: SizeClass) -> Self {
        let capacity = (class.slab_bytes - HEADER_BYTES) / class.object_bytes;
        Self {
            class,
            capacity,
            first: 0,
            slabs: 0,
            used: 0,
        }
    }

    /// # Safety
    ///
    /// `new_slab` must hand over unused memory with the size and alignment of a slab.
    pub unsafe fn take_object(
        &mut self,
        new_slab: impl FnOnce() -> Option<usize>,
    ) -> Option<usize> {
        if self.first == 0 {
            self.first = new_slab()?;
            *self.slab(self.first)? = Slab {
                previous: 0,
                next: 0,
                free: FreeList(0),
                used: 0,
            };
            self.slabs += 1;
        }
        let start = self.first;
        let bytes = self.class.object_bytes;
        let slab = self.slab(start)?;
        // If the free list is empty, the used objects fill the start of the slab without gaps, so the next object
        // follows them.
        let object = slab
            .free
            .pop()
            .unwrap_or(start + HEADER_BYTES + slab.used * bytes);
        slab.used += 1;
        if slab.used == self.capacity {
            self.unlink(start);
        }
        self.used += 1;
        Some(object)
    }

    /// Frees an object. Returns the address of its slab if the slab is now empty.
    ///
    /// # Safety
    ///
    /// The object must come from this pool, and must not be used again.
    pub unsafe fn put_object(&mut self, object: usize) -> Option<usize> {
        let start = object & !(self.class.slab_bytes - 1);
        let first = self.first;
        let capacity = self.capacity;
        self.used -= 1;
        let slab = self.slab(start)?;
        // SAFETY: guaranteed by the caller.
        unsafe { slab.free.push(object) };
        slab.used -= 1;
        if slab.used == 0 {
            self.unlink(start);
            self.slabs -= 1;
            return Some(start);
        }
        if slab.used + 1 == capacity {
            slab.previous = 0;
            slab.next = first;
            self.first = start;
            self.slab(first)?.previous = start;
        }
        None
    }

    fn unlink(&mut self, start: usize) {
        let Some(&mut Slab { previous, next, .. }) = self.slab(start) else {
            return;
        };
        match self.slab(previous) {
            Some(slab) => slab.next = next,
            None => self.first = next,
        }
        if let Some(slab) = self.slab(next) {
            slab.previous = previous;
        }
    }

    fn slab(&mut self, start: usize) -> Option<&mut Slab> {
        // SAFETY: all callers pass either 0 or the address of one of the pool's slabs.
        unsafe { (start as *mut Slab).as_mut() }
    }
}

/// An allocator that uses slabs for small objects and TLSF for all others.
pub struct Slabs<'a> {
    pub blocks: BlockAllocator<'a>,
    pub pools: [SlabPool; CLASS_COUNT],
}

impl<'a> Slabs<'a> {
    pub fn new(blocks: BlockAllocator<'a>) -> Self {
        let pools = core::array::from_fn(|index| SlabPool::new(size_class(index)));
        Self { blocks, pools }
    }

    pub fn allocate(&mut self, layout: Layout) -> Option<usize> {
        match size_class_of(layout) {
            Some(index) => self.take(index),
            None => self.blocks.allocate(layout, FitPolicy::Tlsf),
        }
    }

    fn take(&mut self, index: usize) -> Option<usize> {
        let bytes = self.pools[index].class.slab_bytes;
        let slab = || {
            self.blocks
                .allocate(Layout::from_size_align(bytes, bytes).ok()?, FitPolicy::Tlsf)
        };
        // SAFETY: the block is new, and has the size and alignment of a slab.
        unsafe { self.pools[index].take_object(slab) }
    }

    /// # Safety
    ///
    /// The block must come from `allocate` with this layout, and must not be used again.
    pub unsafe fn free(&mut self, address: usize, layout: Layout) {
        // SAFETY: guaranteed by the caller.
        unsafe {
            match size_class_of(layout) {
                Some(index) => self.put(index, address),
                None => self.blocks.free(address, layout.size()),
            }
        }
    }

    /// # Safety
    ///
    /// As for `free`.
    unsafe fn put(&mut self, index: usize, object: usize) {
        let pool = &mut self.pools[index];
        // SAFETY: guaranteed by the caller; the pool has released the slab.
        unsafe {
            if let Some(slab) = pool.put_object(object) {
                self.blocks.free(slab, pool.class.slab_bytes);
            }
        }
    }
}

/// Per-core or per-thread cache: a free list and its length for each size class.
pub struct SlabCache([(FreeList, usize); CLASS_COUNT]);

static CACHED_MAX: [u8; CLASS_COUNT] = {
    let mut table = [CACHED_OBJECTS as u8; CLASS_COUNT];
    let mut index = 0;
    while index < CLASS_COUNT {
        let count = CACHED_BYTES / size_class(index).object_bytes;
        if count < CACHED_OBJECTS {
            table[index] = count as u8;
        }
        index += 1;
    }
    table
};

impl SlabCache {
    pub const EMPTY: Self = Self([(FreeList(0), 0); CLASS_COUNT]);

    #[inline]
    pub fn take(&mut self, layout: Layout) -> Option<usize> {
        let (list, count) = &mut self.0[size_class_of(layout)?];
        list.pop().inspect(|_| *count -= 1)
    }

    /// Tries to put an object in the cache, and returns whether it was cached.
    ///
    /// # Safety
    ///
    /// The requirements of `Slabs::free` apply.
    #[inline]
    pub unsafe fn try_put(&mut self, object: usize, layout: Layout) -> bool {
        let Some(index) = size_class_of(layout) else {
            return false;
        };
        let (list, count) = &mut self.0[index];
        let has_space = *count < usize::from(CACHED_MAX[index]);
        if has_space {
            // SAFETY: guaranteed by the caller.
            unsafe { list.push(object) };
            *count += 1;
        }
        has_space
    }

    /// Leaves the cache for this layout's size class half full, so that the next calls need not access the slabs.
    ///
    /// # Safety
    ///
    /// All objects of a cache must come from the same slabs.
    pub unsafe fn balance(&mut self, slabs: &mut Slabs<'_>, layout: Layout) {
        if let Some(index) = size_class_of(layout) {
            // SAFETY: guaranteed by the caller.
            unsafe { self.resize(slabs, index, usize::from(CACHED_MAX[index] / 2)) };
        }
    }

    /// # Safety
    ///
    /// The requirements of `balance` apply.
    pub unsafe fn resize(&mut self, slabs: &mut Slabs<'_>, index: usize, wanted: usize) {
        let (list, count) = &mut self.0[index];
        while *count > wanted
            && let Some(object) = list.pop()
        {
            // SAFETY: guaranteed by the caller.
            unsafe { slabs.put(index, object) };
            *count -= 1;
        }
        while *count < wanted
            && let Some(object) = slabs.take(index)
        {
            // SAFETY: the object was just allocated.
            unsafe { list.push(object) };
            *count += 1;
        }
    }
}
