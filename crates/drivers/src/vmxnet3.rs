//! VMware's network card, revision 1, with one queue in each direction.
//!
//! The only specification is the header `vmxnet3_defs.h`, whose names the comments use.

use crate::controller::card::{
    FRAGMENT_BYTES, MTU, NicRings, RECEIVE_BYTES, RECEIVE_ENTRIES, SEND_ENTRIES, TcpOffload,
};
use crate::controller::{ControllerKind, Error, Host, PAGE_BYTES, Result, invalid};
use alloc::boxed::Box;
use rayos_base::network_port::LinkMode;
use rayos_platform::memory::SharedMemory;

pub(crate) const KIND: ControllerKind = ControllerKind {
    name: "vmxnet3",
    matches: |it| (it.vendor, it.device) == (0x15ad, 0x07b0),
    bars: &[0, 1],
    uses_msix: true,
    run: |host| Box::pin(run(host)),
    halt,
};

// Registers in the first BAR.
const MASK: usize = 0x000;
const SEND_TAIL: usize = 0x600;
const RECEIVE_TAIL: usize = 0x800;
// Registers in the second BAR.
const REVISIONS: [usize; 2] = [0x00, 0x08];
const SHARED: usize = 0x10;
const COMMAND: usize = 0x20;
const ADDRESS: usize = 0x28;
const EVENTS: usize = 0x40;

const ACTIVATE: u32 = 0xcafe_0000;
const QUIESCE: u32 = 0xcafe_0001;
const RESET: u32 = 0xcafe_0002;
const GET_LINK: u32 = 0xf00d_0002;
const QUEUE_ERRORS: u32 = 3;

// Offsets in the shared page.
const EVENTS_AT: usize = 696;
const QUEUES_AT: usize = 1024;
const QUEUE_BYTES: usize = 256;

const DESCRIPTOR_BYTES: usize = 16;
/// Size of the second receive ring, which must exist and stays empty.
const SPARE_ENTRIES: usize = 32;
const RECEIVED_ENTRIES: usize = RECEIVE_ENTRIES + SPARE_ENTRIES;

struct Descriptors {
    receive: SharedMemory,
    received: SharedMemory,
    send: SharedMemory,
    sent: SharedMemory,
    /// The next completion in `sent`.
    sent_at: usize,
    /// The positions in `send` that the card owns.
    sending: core::ops::Range<usize>,
}

fn halt(host: &Host) {
    host.bars[1].write_u32(COMMAND, QUIESCE);
    host.bars[1].write_u32(COMMAND, RESET);
}

async fn run(host: &Host) -> Result {
    let control = &host.bars[1];
    let execute = |command| {
        control.write_u32(COMMAND, command);
        control.read_u32(COMMAND)
    };

    for register in REVISIONS {
        if control.read_u32(register) & 1 == 0 {
            return Err(Error::Lacks("revision 1"));
        }
        control.write_u32(register, 1);
    }

    halt(host);
    host.enable_dma().await;

    let shared = host.allocate(PAGE_BYTES)?;
    let descriptors = init_shared(host, &shared)?;
    control.write_u32(SHARED, shared.device_address() as u32);
    control.write_u32(SHARED + 8, (shared.device_address() >> 32) as u32);
    if let status @ 1.. = execute(ACTIVATE) {
        return invalid("activation status", status);
    }

    host.write(MASK, 0);
    host.register_card(
        Box::new(descriptors),
        control.read_u32(ADDRESS),
        control.read_u32(ADDRESS + 8),
    )?;

    while !host.is_powering_off.get() {
        let events = shared.read_u32(EVENTS_AT);
        if events & QUEUE_ERRORS != 0 {
            return invalid("queue error event", events);
        }
        if events != 0 || !host.is_link_up.get() {
            control.write_u32(EVENTS, events);
            let link = execute(GET_LINK);
            let mode = LinkMode {
                megabits: (link >> 16) as u16,
                is_full_duplex: true,
            };
            host.is_link_up.set(link & 1 != 0);
            host.link_mode.set(Some(mode).filter(|it| it.megabits > 0));
        }
        host.next_poll().await;
    }
    Ok(())
}

/// Fills in `Vmxnet3_DriverShared` and the descriptions of both queues.
fn init_shared(host: &Host, shared: &SharedMemory) -> Result<Descriptors> {
    for (at, value) in [
        (0, 0xbabe_fee1),             // magic
        (12, 2),                      // gosBits: 64
        (16, 1),                      // vmxnet3RevSpt
        (20, 1),                      // uptVerSpt
        (52, 2 * QUEUE_BYTES as u32), // queueDescLen
        (56, MTU as u32),             // mtu
        (60, 0x0101_0001),            // maxNumRxSG, numTxQueues, numRxQueues
        (80, 1 << 8),                 // numIntrs
        (120, 0x1d),                  // rxMode: all frames
    ] {
        shared.write_u32(at, value);
    }
    shared.write_u64(40, shared.device_address() + QUEUES_AT as u64);
    // Fill `vfTable` with ones to accept all VLANs.
    shared.write_bytes(136, &[0xff; 512]);

    let ring = |queue: usize, index: usize, entries: usize, entry_bytes: usize| -> Result<_> {
        let memory = host.allocate(entries * entry_bytes)?;
        let at = QUEUES_AT + queue * QUEUE_BYTES;
        shared.write_u64(at + 16 + 8 * index, memory.device_address());
        shared.write_u32(at + 56 + 4 * index, entries as u32);
        Ok(memory)
    };
    // The data ring, which holds copies of packet headers, must also exist.
    ring(0, 1, SEND_ENTRIES, 128)?;
    ring(1, 1, SPARE_ENTRIES, DESCRIPTOR_BYTES)?;

    Ok(Descriptors {
        send: ring(0, 0, SEND_ENTRIES, DESCRIPTOR_BYTES)?,
        sent: ring(0, 2, SEND_ENTRIES, DESCRIPTOR_BYTES)?,
        receive: ring(1, 0, RECEIVE_ENTRIES, DESCRIPTOR_BYTES)?,
        received: ring(1, 2, RECEIVED_ENTRIES, DESCRIPTOR_BYTES)?,
        sent_at: 0,
        sending: 0..0,
    })
}

/// Returns the byte offset of a ring position, and the generation bit that marks the entry there as valid.
const fn locate(at: usize, entries: usize) -> (usize, u16) {
    (at % entries * DESCRIPTOR_BYTES, !(at / entries) as u16 & 1)
}

/// Returns the byte offset of the completion at position `at`, or `None` if the card has not written it yet.
fn completion(ring: &SharedMemory, at: usize, entries: usize) -> Option<usize> {
    let (offset, generation) = locate(at, entries);
    (ring.read_u16_acquire(offset + 14) >> 15 == generation).then_some(offset)
}

impl NicRings for Descriptors {
    fn add_buffer(&self, at: usize, address: u64) {
        let (offset, generation) = locate(at, RECEIVE_ENTRIES);
        self.receive.write_u64(offset, address);
        self.receive.write_u16(offset + 8, RECEIVE_BYTES as u16);
        self.receive
            .write_u16_release(offset + 10, generation << 15);
    }

    fn publish_buffers(&self, host: &Host, end: usize) {
        host.write(RECEIVE_TAIL, (end % RECEIVE_ENTRIES) as u32);
    }

    fn received(&mut self, at: usize) -> Result<Option<usize>> {
        let Some(offset) = completion(&self.received, at, RECEIVED_ENTRIES) else {
            return Ok(None);
        };
        let index = self.received.read_u16(offset);
        let length = self.received.read_u16(offset + 8);
        if usize::from(index & 0xfff) != at % RECEIVE_ENTRIES {
            return invalid("received descriptor", index & 0xfff);
        }
        // The frame is complete if `sop` and `eop` are set and `err` is clear.
        let is_whole = index >> 14 == 3 && length & 1 << 14 == 0;
        Ok(Some(if is_whole {
            usize::from(length & 0x3fff)
        } else {
            0
        }))
    }

    fn add_frame(
        &mut self,
        at: usize,
        (address, frame): (u64, &[u8]),
        tcp: Option<TcpOffload>,
    ) -> usize {
        let bytes = frame.len();
        // `size` is the `msscof` field; `offload` combines the `hlen` and `om` fields.
        let (size, offload) = match tcp {
            None => (0, 0),
            Some(it) if it.segment_bytes == 0 => (it.tcp + 16, it.tcp | 2 << 10),
            Some(it) => (it.segment_bytes, it.payload | 3 << 10),
        };
        let count = bytes.div_ceil(FRAGMENT_BYTES);
        // Write backwards: the card may start as soon as the first descriptor is valid.
        for index in (0..count).rev() {
            let (offset, generation) = locate(at + index, SEND_ENTRIES);
            let start = index * FRAGMENT_BYTES;
            let last = if index + 1 == count { 3 << 12 } else { 0 };
            self.send.write_u64(offset, address + start as u64);
            self.send.write_u32(offset + 12, offload | last);
            self.send.write_u16(offset + 10, (size << 2) as u16);
            self.send.write_u16_release(
                offset + 8,
                (bytes - start).min(FRAGMENT_BYTES) as u16 | generation << 14,
            );
        }
        self.sending.end = at + count;
        self.sending.end
    }

    fn publish_frames(&self, host: &Host, end: usize) {
        host.write(SEND_TAIL, (end % SEND_ENTRIES) as u32);
    }

    fn is_sent(&mut self, end: usize) -> Result<bool> {
        while let Some(offset) = completion(&self.sent, self.sent_at, SEND_ENTRIES) {
            let index = self.sent.read_u16(offset) & 0xfff;
            let before = usize::from(index).wrapping_sub(self.sending.start) % SEND_ENTRIES;
            if before >= self.sending.len() {
                return invalid("sent descriptor", index);
            }
            self.sending.start += before + 1;
            self.sent_at += 1;
        }
        Ok(end <= self.sending.start)
    }
}
