//! A program's world as plain data: files, descriptors, connections, clock.
//!
//! Arguments and variables follow from the container's settings, and the random seed is new.

use crate::connections::{Connection, Dial};
use crate::descriptor::Descriptors;
use crate::errno::Errno;
use crate::tree::Tree;
use crate::world::World;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::time::Instant;
use rayos_socket::packet::Endpoint;
use serde::{Deserialize, Serialize};

/// The files are borrowed for writing it, and owned after reading it.
#[derive(Serialize, Deserialize)]
pub struct SavedWorld<Files = Tree> {
    files: Files,
    open: Descriptors,
    waiting: Vec<VecDeque<usize>>,
    dialed: VecDeque<(usize, Endpoint)>,
    places: Vec<Option<SavedPlace>>,
    clock_ns: u64,
    waits_since_ns: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct SavedPlace {
    received: Vec<u8>,
    sent: Vec<u8>,
    ends: Option<(IpAddr, u16)>,
    flags: [bool; 4],
    dial: Dial,
    error: Option<Errno>,
}

impl World {
    /// About what `save` takes.
    pub fn saved_bytes(&self) -> usize {
        let connections = self.connections.places.iter().flatten();
        let queued = connections.map(|it| it.received.len() + it.sent.len());
        self.files.own.used_bytes() + queued.sum::<usize>()
    }

    pub fn save(&self) -> SavedWorld<&Tree> {
        let places = self.connections.places.iter();
        SavedWorld {
            files: &self.files.own,
            open: self.open.clone(),
            waiting: self.connections.waiting.clone(),
            dialed: self.connections.dialed.clone(),
            places: places.map(|it| it.as_deref().map(SavedPlace::of)).collect(),
            clock_ns: self.monotonic().as_nanos(),
            waits_since_ns: self.waits_since.map(Instant::as_nanos),
        }
    }

    pub fn restore(&mut self, saved: SavedWorld) {
        (self.files.own, self.open) = (saved.files, saved.open);
        (self.connections.waiting, self.connections.dialed) = (saved.waiting, saved.dialed);
        for (place, saved) in self.connections.places.iter_mut().zip(saved.places) {
            *place = saved.map(SavedPlace::restore);
        }
        self.clock_offset_ns = saved.clock_ns.wrapping_sub(self.now().as_nanos());
        self.waits_since = saved.waits_since_ns.map(Instant::from_nanos);
    }
}

impl SavedPlace {
    fn of(it: &Connection) -> Self {
        Self {
            received: it.received.iter().copied().collect(),
            sent: it.sent.iter().copied().collect(),
            ends: it.ends,
            flags: [it.is_ended, it.is_broken, it.is_finished, it.is_closed],
            dial: it.dial,
            error: it.error,
        }
    }

    fn restore(self) -> Box<Connection> {
        let mut it = Box::<Connection>::default();
        it.received.push_some(&self.received);
        it.sent.push_some(&self.sent);
        [it.is_ended, it.is_broken, it.is_finished, it.is_closed] = self.flags;
        (it.ends, it.dial, it.error) = (self.ends, self.dial, self.error);
        it
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Arguments, Guest, Start, Stop, poll};

    fn world_at(nanos: u64) -> World {
        World::new(Start {
            arguments: Vec::new(),
            environment: Vec::new(),
            ports: 0,
            file_bytes: 0,
            mounts: Vec::new(),
            seed: [0; 32],
            clock: Box::new(move || Instant::from_nanos(nanos)),
            wall: Default::default(),
        })
    }

    #[test]
    fn the_clock_and_a_sleep_go_on_at_a_node_that_was_booted_later() {
        let mut memory = [0; 128];
        memory[24] = 100;
        let call = Arguments::new([0, 64, 1, 96].into_iter());
        let mut wait = |world: &mut World| poll::poll_oneoff(world, &mut Guest(&mut memory), &call);
        let until = |nanos| Err(Stop::Waits(Some(Instant::from_nanos(nanos))));
        let (mut source, mut destination) = (world_at(9_000), world_at(5));
        assert_eq!(wait(&mut source), until(9_100));
        source.clock = world_at(9_060).clock;
        let bytes = postcard::to_allocvec(&source.save()).unwrap();
        destination.restore(postcard::from_bytes(&bytes).unwrap());
        assert_eq!(destination.monotonic().as_nanos(), 9_060);
        assert_eq!(wait(&mut destination), until(45));
    }
}
