//! Finds the guest agent's port of a virtio console (virtio 1.2, 5.3.6.2).
//!
//! Limits: ports 1 to `PORTS_MAX`, because all queues must be set up before the device names its ports.

use crate::limits::VIRTIO_CONSOLE_BUFFERS;
use crate::virtio::queue::{DmaRegion, Virtqueue};
use crate::virtio::transport::{ProtocolError, StartError, Transport};
use alloc::vec::Vec;
use rayos_platform::memory::SharedMemory;

const AGENT: &[u8] = b"org.qemu.guest_agent.0";
const PORTS_MAX: u16 = 4;
const CONTROL_RECEIVE: u16 = 2;
const CONTROL_TRANSMIT: u16 = 3;
const BUFFERS: usize = 32;
const BUFFER_BYTES: usize = 256;
const HEADER_BYTES: usize = 8;
const TRANSMIT_AT: usize = BUFFERS * BUFFER_BYTES;

const DEVICE_READY: u16 = 0;
const DEVICE_ADD: u16 = 1;
const PORT_READY: u16 = 3;
const PORT_OPEN: u16 = 6;
const PORT_NAME: u16 = 7;

/// The receive queue and the transmit queue of a port.
pub(crate) type ConsoleQueues = [Virtqueue; 2];

pub(crate) struct ConsolePorts {
    control: ConsoleQueues,
    /// The queues of port 1 and up.
    pairs: Vec<ConsoleQueues>,
    memory: SharedMemory,
    /// Transmit buffers in flight, one bit each.
    busy: u32,
    agent: Option<u32>,
}

impl ConsolePorts {
    pub(crate) fn new(transport: &mut dyn Transport, features: u64) -> Result<Self, StartError> {
        let ports = (transport.queues() / 2).saturating_sub(2).min(PORTS_MAX);
        let mut pair = |[receive, transmit]: [u16; 2], size: usize| {
            let mut start = |index| Virtqueue::start(transport, index, size as u16, features);
            Ok::<_, StartError>([start(receive)?, start(transmit)?])
        };
        let control = pair([CONTROL_RECEIVE, CONTROL_TRANSMIT], BUFFERS)?;
        let pairs =
            (1..=ports).map(|port| pair([2 * port + 2, 2 * port + 3], VIRTIO_CONSOLE_BUFFERS));
        Ok(Self {
            control,
            pairs: pairs.collect::<Result<_, _>>()?,
            memory: SharedMemory::allocate(TRANSMIT_AT + BUFFERS * HEADER_BYTES)?,
            busy: 0,
            agent: None,
        })
    }

    /// Asks the device for its ports.
    pub(crate) fn begin(&mut self, transport: &mut dyn Transport) {
        self.control[0].post_all_buffers(&self.memory, BUFFER_BYTES);
        self.send(0, DEVICE_READY);
        self.flush(transport);
    }

    /// Handles control messages. When the agent's port is first found, returns its queues for the caller to swap with
    /// those of port 0.
    pub(crate) fn poll(
        &mut self,
        transport: &mut dyn Transport,
    ) -> Result<Option<&mut ConsoleQueues>, ProtocolError> {
        while let Some(used) = self.control[1].pop()? {
            self.busy &= !(1 << (used.token % u32::BITS));
        }
        let was_found = self.agent.is_some();
        while let Some(used) = self.control[0].pop_or_arm()? {
            let mut bytes = [0; BUFFER_BYTES];
            let index = used.token as usize;
            let message = &mut bytes[..(used.bytes as usize).min(BUFFER_BYTES)];
            self.memory.read_bytes(index * BUFFER_BYTES, message);
            self.on_message(message);
            self.control[0].post_buffer(&self.memory, index, BUFFER_BYTES);
        }
        self.flush(transport);
        let found = self.agent.filter(|_| !was_found);
        Ok(found.and_then(|port| self.pairs.get_mut(port as usize - 1)))
    }

    fn on_message(&mut self, message: &[u8]) {
        let Some((&[a, b, c, d, low, high, _, _], name)) = message.split_first_chunk() else {
            return;
        };
        let port = u32::from_le_bytes([a, b, c, d]);
        let is_agent = name.trim_suffix(&[0]) == AGENT;
        match u16::from_le_bytes([low, high]) {
            _ if !(1..=self.pairs.len() as u32).contains(&port) => {}
            DEVICE_ADD => self.send(port, PORT_READY),
            PORT_NAME if is_agent && *self.agent.get_or_insert(port) == port => {
                self.send(port, PORT_OPEN)
            }
            _ => {}
        }
    }

    /// Sends an event with the value 1. Drops it if all buffers are still in flight.
    fn send(&mut self, port: u32, event: u16) {
        let index = self.busy.trailing_ones() as usize;
        if index < BUFFERS {
            let message = u64::from(port) | u64::from(event) << 32 | 1 << 48;
            let at = TRANSMIT_AT + index * HEADER_BYTES;
            self.memory.write_bytes(at, &message.to_le_bytes());
            let region = DmaRegion::of(&self.memory, at, HEADER_BYTES);
            let is_sent = self.control[1].add(&[region], &[], index as u32).is_ok();
            self.busy |= u32::from(is_sent) << index;
        }
    }

    fn flush(&mut self, transport: &mut dyn Transport) {
        self.control.iter_mut().for_each(|it| it.flush(transport));
    }
}
