//! The connections of a program, as the kernel and the program find them.
//!
//! Limits: `CONNECTIONS_MAX` at a time, with `WINDOW_BYTES` each way.

use super::errno::Errno;
use crate::base::fixed::Queue;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::net::IpAddr;

/// More than a program without threads serves well.
pub const CONNECTIONS_MAX: usize = 32;
pub const WINDOW_BYTES: usize = 8_192;

pub struct Connections {
    /// Those that each port has taken and the program has not, the oldest first.
    pub waiting: Vec<VecDeque<usize>>,
    places: [Option<Box<Connection>>; CONNECTIONS_MAX],
}

#[derive(Default)]
pub struct Connection {
    pub received: Queue<u8, WINDOW_BYTES>,
    pub sent: Queue<u8, WINDOW_BYTES>,
    /// The client's address and the node's port, if it came over the network.
    pub ends: Option<(IpAddr, u16)>,
    /// Nothing more comes.
    pub is_ended: bool,
    /// The other side is gone.
    pub is_broken: bool,
    /// The program sends nothing more.
    pub is_finished: bool,
    /// The program has closed it; what was sent still goes out.
    pub is_closed: bool,
}

impl Connections {
    pub fn new(ports: usize) -> Self {
        Self {
            waiting: (0..ports).map(|_| VecDeque::new()).collect(),
            places: [const { None }; CONNECTIONS_MAX],
        }
    }

    /// A place for one more connection at this port; `None` if there is none.
    pub fn open(&mut self, port: usize) -> Option<usize> {
        let waiting = self.waiting.get_mut(port)?;
        let index = self.places.iter().position(Option::is_none)?;
        self.places[index] = Some(Box::default());
        waiting.push_back(index);
        Some(index)
    }

    pub fn has_room(&self) -> bool {
        self.places.iter().any(Option::is_none)
    }

    pub fn get(&mut self, index: usize) -> Result<&mut Connection, Errno> {
        let place = self.places.get_mut(index);
        let place = place.and_then(Option::as_deref_mut);
        place.ok_or(Errno::BadDescriptor)
    }

    /// The program is done with it.
    pub fn close(&mut self, index: usize) {
        if let Ok(connection) = self.get(index) {
            connection.is_closed = true;
        }
    }

    /// The kernel is done with it, too.
    pub fn remove(&mut self, index: usize) {
        self.places[index] = None;
    }
}

impl Connection {
    pub fn read(&mut self, into: &mut [u8]) -> usize {
        let mut total = 0;
        while total < into.len() && !self.received.is_empty() {
            let oldest = self.received.oldest();
            let count = oldest.len().min(into.len() - total);
            into[total..][..count].copy_from_slice(&oldest[..count]);
            self.received.skip(count);
            total += count;
        }
        total
    }

    pub fn is_readable(&self) -> bool {
        !self.received.is_empty() || self.is_ended || self.is_broken
    }

    pub fn is_writable(&self) -> bool {
        self.sent.space() > 0 || self.is_broken
    }
}
