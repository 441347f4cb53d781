//! The table of TLS connections: their memory, and which of them have work.

use super::link::TlsLink;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_socket::stream::StreamId;

#[derive(Default)]
pub struct TlsLinks {
    /// Indexed by the connection's TCP slot.
    slots: Vec<Option<Box<Slot>>>,
    woken: VecDeque<StreamId>,
    count: usize,
    bytes: usize,
}

struct Slot {
    link: TlsLink,
    charged_bytes: usize,
    is_woken: bool,
}

impl TlsLinks {
    pub fn insert(&mut self, link: TlsLink) {
        let id = link.id;
        if self.slots.len() <= id.slot() {
            self.slots.resize_with(id.slot() + 1, || None);
        }
        self.slots[id.slot()] = Some(Box::new(Slot {
            link,
            charged_bytes: 0,
            is_woken: false,
        }));
        self.count += 1;
        self.charge(id);
        self.wake(id);
    }

    pub fn remove(&mut self, id: StreamId) -> Option<TlsLink> {
        let slot = self
            .slots
            .get_mut(id.slot())?
            .take_if(|it| it.link.id == id)?;
        self.count -= 1;
        self.bytes -= slot.charged_bytes;
        Some(slot.link)
    }

    pub fn get(&self, id: StreamId) -> Option<&TlsLink> {
        let link = &self.slots.get(id.slot())?.as_ref()?.link;
        (link.id == id).then_some(link)
    }

    pub fn get_mut(&mut self, id: StreamId) -> Option<&mut TlsLink> {
        self.slot(id).map(|slot| &mut slot.link)
    }

    fn slot(&mut self, id: StreamId) -> Option<&mut Slot> {
        let slot = self.slots.get_mut(id.slot())?.as_deref_mut();
        slot.filter(|it| it.link.id == id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &TlsLink> {
        self.slots.iter().flatten().map(|slot| &slot.link)
    }

    /// Recomputes the memory charged to a connection.
    pub fn charge(&mut self, id: StreamId) {
        if let Some(slot) = self.slot(id) {
            let bytes = slot.link.bytes();
            let before = core::mem::replace(&mut slot.charged_bytes, bytes);
            self.bytes = self.bytes - before + bytes;
        }
    }

    /// Queues a connection for service, in FIFO order.
    pub fn wake(&mut self, id: StreamId) {
        if self
            .slot(id)
            .is_some_and(|slot| !core::mem::replace(&mut slot.is_woken, true))
        {
            self.woken.push_back(id);
        }
    }

    pub fn next_woken(&mut self) -> Option<StreamId> {
        loop {
            let id = self.woken.pop_front()?;
            if let Some(slot) = self.slot(id) {
                slot.is_woken = false;
                return Some(id);
            }
        }
    }

    pub fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    pub const fn count(&self) -> usize {
        self.count
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}
