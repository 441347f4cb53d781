//! A serialisable WASI context: files, descriptors, connections and clock.
//!
//! Arguments and environment variables are rebuilt from the container's settings, and a new random seed is used.

use crate::connections::{DialState, WasiConnection};
use crate::context::WasiContext;
use crate::descriptor::DescriptorTable;
use crate::errno::Errno;
use crate::tree::FileTree;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::time::Instant;
use rayos_socket::packet::Endpoint;
use serde::{Deserialize, Serialize};

/// `Files` is borrowed when serialising, and owned when deserialising.
#[derive(Serialize, Deserialize)]
pub struct SavedWasiContext<Files = FileTree> {
    files: Files,
    descriptors: DescriptorTable,
    waiting: Vec<VecDeque<usize>>,
    dialed: VecDeque<(usize, Endpoint)>,
    slots: Vec<Option<SavedSlot>>,
    clock_ns: u64,
    waits_since_ns: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct SavedSlot {
    received: Vec<u8>,
    sent: Vec<u8>,
    endpoints: Option<(IpAddr, u16)>,
    flags: [bool; 4],
    dial: DialState,
    error: Option<Errno>,
}

impl WasiContext {
    /// Approximate size of the saved state.
    pub fn saved_bytes(&self) -> usize {
        let connections = self.connections.slots.iter().flatten();
        let queued = connections.map(|it| it.received.len() + it.sent.len());
        self.files.own.used_bytes() + queued.sum::<usize>()
    }

    pub fn save(&self) -> SavedWasiContext<&FileTree> {
        let slots = self.connections.slots.iter();
        SavedWasiContext {
            files: &self.files.own,
            descriptors: self.descriptors.clone(),
            waiting: self.connections.waiting.clone(),
            dialed: self.connections.dialed.clone(),
            slots: slots.map(|it| it.as_deref().map(SavedSlot::of)).collect(),
            clock_ns: self.monotonic().as_nanos(),
            waits_since_ns: self.waits_since.map(Instant::as_nanos),
        }
    }

    pub fn restore(&mut self, saved: SavedWasiContext) {
        (self.files.own, self.descriptors) = (saved.files, saved.descriptors);
        (self.connections.waiting, self.connections.dialed) = (saved.waiting, saved.dialed);
        for (slot, saved) in self.connections.slots.iter_mut().zip(saved.slots) {
            *slot = saved.map(SavedSlot::restore);
        }
        self.clock_offset_ns = saved.clock_ns.wrapping_sub(self.now().as_nanos());
        self.waits_since = saved.waits_since_ns.map(Instant::from_nanos);
    }
}

impl SavedSlot {
    fn of(it: &WasiConnection) -> Self {
        Self {
            received: it.received.iter().copied().collect(),
            sent: it.sent.iter().copied().collect(),
            endpoints: it.endpoints,
            flags: [it.is_ended, it.is_broken, it.is_finished, it.is_closed],
            dial: it.dial,
            error: it.error,
        }
    }

    fn restore(self) -> Box<WasiConnection> {
        let mut it = Box::<WasiConnection>::default();
        it.received.push_some(&self.received);
        it.sent.push_some(&self.sent);
        [it.is_ended, it.is_broken, it.is_finished, it.is_closed] = self.flags;
        (it.endpoints, it.dial, it.error) = (self.endpoints, self.dial, self.error);
        it
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LinearMemory, WasiArguments, WasiConfig, WasiStop, poll};

    fn context_at(nanos: u64) -> WasiContext {
        WasiContext::new(WasiConfig {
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
    fn clock_and_sleep_continue_on_a_node_that_booted_later() {
        let mut memory = [0; 128];
        memory[24] = 100;
        let call = WasiArguments::new([0, 64, 1, 96].into_iter());
        let mut wait =
            |wasi: &mut WasiContext| poll::poll_oneoff(wasi, &mut LinearMemory(&mut memory), &call);
        let until = |nanos| Err(WasiStop::Blocked(Some(Instant::from_nanos(nanos))));
        let (mut source, mut destination) = (context_at(9_000), context_at(5));
        assert_eq!(wait(&mut source), until(9_100));
        source.clock = context_at(9_060).clock;
        let bytes = postcard::to_allocvec(&source.save()).unwrap();
        destination.restore(postcard::from_bytes(&bytes).unwrap());
        assert_eq!(destination.monotonic().as_nanos(), 9_060);
        assert_eq!(wait(&mut destination), until(45));
    }
}
