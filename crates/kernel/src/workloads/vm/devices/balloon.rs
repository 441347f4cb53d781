//! The balloon, by which a guest gives memory back (virtio 1.2, 5.5).

use super::virtio::GuestTransport;
use super::words_of;
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

/// The guest tells before it uses a page again.
pub const FEATURES: u64 = 1;
const INFLATE: usize = 0;
const DEFLATE: usize = 1;
/// 256 page numbers, as Linux sends them.
const MESSAGE_BYTES_MAX: usize = 1024;

#[derive(Default, Serialize, Deserialize)]
pub struct Balloon {
    pub target_pages: u32,
    /// As the guest says; one that lies loses its own reservation.
    pub pages: u32,
}

impl Balloon {
    /// Says whether there may be more to do.
    pub fn work(&mut self, transport: &mut GuestTransport, memory: &mut GuestMemory) -> bool {
        let mut queues = [INFLATE, DEFLATE].into_iter();
        let Some((queue, chain)) =
            queues.find_map(|queue| Some((queue, transport.take(queue, memory)?)))
        else {
            return false;
        };
        let numbers = chain.read(memory, 0, MESSAGE_BYTES_MAX);
        let count = numbers.len() as u32 / 4;
        if queue == INFLATE {
            memory.discard(words_of(&numbers));
            self.pages = self.pages.saturating_add(count);
        } else {
            self.pages = self.pages.saturating_sub(count);
        }
        memory.set_ballooned(self.pages as usize);
        transport.complete(queue, memory, chain, &[]);
        true
    }
}
