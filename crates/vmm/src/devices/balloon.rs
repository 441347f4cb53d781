//! The balloon, through which a guest releases memory (virtio 1.2, 5.5).

use super::virtio::GuestTransport;
use super::words_of;
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

/// `VIRTIO_BALLOON_F_MUST_TELL_HOST`: the guest reports a page before reusing it.
pub(crate) const FEATURES: u64 = 1;
/// `VIRTIO_BALLOON_F_PAGE_REPORTING`: the guest names its free blocks, and reuses them without asking.
pub(crate) const PAGE_REPORTING: u64 = 1 << 5;
const INFLATE: usize = 0;
const DEFLATE: usize = 1;
/// Linux gives no numbers to the queues of features that are absent.
const REPORTING: usize = 2;
/// The largest block of Linux's allocator.
const BLOCK_BYTES_MAX: usize = 4 << 20;
/// Each page is cleared, while the machine is locked.
const RELEASED_PAGES_MAX: usize = 1024;
/// Maximum size of a request. Linux sends 256 page numbers at a time.
const MESSAGE_BYTES_MAX: usize = 1024;

#[derive(Default, Serialize, Deserialize)]
pub struct Balloon {
    pub target_pages: u32,
    /// The number of pages in the balloon, as reported by the guest. A guest that reports too many only reduces its own
    /// memory reservation.
    pub pages: u32,
}

impl Balloon {
    /// Handles one request; returns whether there may be more.
    pub fn process_request(
        &mut self,
        transport: &mut GuestTransport,
        memory: &mut GuestMemory,
    ) -> bool {
        let (queue, chain) = if let Some(chain) = transport.pop_available(INFLATE, memory) {
            (INFLATE, chain)
        } else if let Some(chain) = transport.pop_available(DEFLATE, memory) {
            (DEFLATE, chain)
        } else {
            return memory.is_elastic() && process_report(transport, memory);
        };
        let numbers = chain.read(memory, 0, MESSAGE_BYTES_MAX);
        let count = numbers.len() as u32 / 4;
        if queue == INFLATE {
            memory.discard(words_of(&numbers));
            self.pages = self.pages.saturating_add(count);
        } else {
            self.pages = self.pages.saturating_sub(count);
        }
        memory.set_ballooned_pages(self.pages as usize);
        transport.complete(queue, memory, chain, &[]);
        true
    }
}

/// Releases a part of the next report's blocks; returns whether there may be more.
fn process_report(transport: &mut GuestTransport, memory: &mut GuestMemory) -> bool {
    let Some(chain) = transport.pop_available(REPORTING, memory) else {
        return false;
    };
    let mut released = 0;
    for (address, length) in chain.buffers(true, 0) {
        if released >= RELEASED_PAGES_MAX {
            transport.put_back(REPORTING, 1);
            return true;
        }
        released += memory.release(address..address + length.min(BLOCK_BYTES_MAX) as u64);
    }
    transport.complete(REPORTING, memory, chain, &[]);
    true
}
