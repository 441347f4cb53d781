//! Listening ports and their accept queues.
//!
//! A deferred listener queues a connection only once the peer has sent data, like Linux's TCP_DEFER_ACCEPT. Until then
//! the server needs no state for it.

use crate::limits::TCP_LISTENERS_MAX;
use crate::socket::{ListenerId, TcpError};
use crate::table::Flow;
use alloc::boxed::Box;
use core::net::IpAddr;
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_socket::lists::{LinkTable, List};

/// A listening socket.
pub struct Listener {
    pub tenant: Tenant,
    pub address: Option<IpAddr>,
    pub port: u16,
    pub backlog: usize,
    accept_queue: List,
    /// How long the listener waits for a connection to send data. Only deferred listeners have this timeout.
    pub idle_timeout: Option<Duration>,
    /// Number of connections closed by `idle_timeout`.
    pub idle_closed: u64,
}

impl Listener {
    pub(crate) fn has_capacity(&self) -> bool {
        self.accept_queue.count() < self.backlog
    }

    fn matches(&self, flow: &Flow) -> bool {
        self.tenant == flow.tenant
            && self.port == flow.local.port
            && self
                .address
                .is_none_or(|address| address == flow.local.address)
    }
}

#[derive(Default)]
struct Slot {
    generation: u32,
    listener: Option<Listener>,
}

pub(crate) struct Listeners {
    slots: Box<[Slot]>,
    links: LinkTable,
    refused: u64,
    pub is_accept_ready: bool,
}

impl Listeners {
    pub(crate) fn new(connections: usize) -> Self {
        let slots = (0..TCP_LISTENERS_MAX).map(|_| Slot::default());
        Self {
            slots: slots.collect(),
            links: LinkTable::new(connections),
            refused: 0,
            is_accept_ready: false,
        }
    }

    pub(crate) fn insert(
        &mut self,
        tenant: Tenant,
        address: Option<IpAddr>,
        port: u16,
        backlog: usize,
        idle_timeout: Option<Duration>,
    ) -> Result<ListenerId, TcpError> {
        if port == 0 {
            return Err(TcpError::BadEndpoint);
        }
        let binding = (tenant, address, port);
        if self
            .iter()
            .any(|it| (it.tenant, it.address, it.port) == binding)
        {
            return Err(TcpError::PortInUse);
        }

        let Some(index) = self.slots.iter().position(|slot| slot.listener.is_none()) else {
            self.refused += 1;
            return Err(TcpError::ListenersFull);
        };
        self.slots[index].listener = Some(Listener {
            tenant,
            address,
            port,
            backlog: backlog.max(1),
            accept_queue: List::EMPTY,
            idle_timeout,
            idle_closed: 0,
        });
        let generation = self.slots[index].generation;
        Ok(ListenerId::new(index as u32, generation))
    }

    pub(crate) fn remove(&mut self, index: u16) -> Option<Listener> {
        let slot = self.slots.get_mut(usize::from(index))?;
        let listener = slot.listener.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        Some(listener)
    }

    /// Adds a connection to the accept queue.
    pub(crate) fn enqueue(&mut self, listener: u16, connection: u16) {
        let slot = self.slots.get_mut(usize::from(listener));
        if let Some(listener) = slot.and_then(|slot| slot.listener.as_mut()) {
            self.links.append(&mut listener.accept_queue, connection);
            self.is_accept_ready = true;
        }
    }

    /// Removes an accepted or closed connection from the accept queue.
    pub(crate) fn dequeue(&mut self, listener: u16, connection: u16) {
        let slot = self.slots.get_mut(usize::from(listener));
        if let Some(listener) = slot.and_then(|slot| slot.listener.as_mut()) {
            self.links.remove(&mut listener.accept_queue, connection);
        }
    }

    /// The connection that has waited longest.
    pub(crate) fn first_waiting(&self, listener: u16) -> Option<u16> {
        self.get(listener)?.accept_queue.first()
    }

    pub(crate) fn index_of(&self, id: ListenerId) -> Option<u16> {
        let slot = self.slots.get(id.slot())?;
        (slot.generation == id.generation() && slot.listener.is_some()).then_some(id.slot() as u16)
    }

    pub(crate) fn get_mut(&mut self, index: u16) -> Option<&mut Listener> {
        self.slots.get_mut(usize::from(index))?.listener.as_mut()
    }

    pub(crate) fn get(&self, index: u16) -> Option<&Listener> {
        self.slots.get(usize::from(index))?.listener.as_ref()
    }

    /// Finds the listener for a flow, preferring a specific address over the wildcard.
    pub(crate) fn find(&self, flow: &Flow) -> Option<u16> {
        let mut found = None;
        for (index, slot) in self.slots.iter().enumerate() {
            if let Some(listener) = &slot.listener
                && listener.matches(flow)
                && (found.is_none() || listener.address.is_some())
            {
                found = Some(index as u16);
            }
        }
        found
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(TCP_LISTENERS_MAX, used: self.iter().count(), refused: self.refused)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Listener> {
        self.slots.iter().filter_map(|slot| slot.listener.as_ref())
    }
}
