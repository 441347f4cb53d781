//! Virtio consoles (virtio 1.2, 5.3): a shell on port 0, or the guest agent.
//!
//! For a shell, the multiport feature is not negotiated, so port 0 uses queues 0 and 1, and
//! the device sends nothing else.
//!
//! Invariants: input that does not fit into `input` stays with the device, so nothing typed
//! is lost; a transmit buffer is either free or in flight.

mod ports;

use self::ports::ConsolePorts;
use super::queue::{DmaRegion, QueueView, Virtqueue};
use super::transport;
use super::transport::{EVENT_INDEX, ProtocolError, StartError, Transport, read_config};
use crate::devices::driver::{DeviceEvent, Driver};
use crate::limits::{
    VIRTIO_CONSOLE_BUFFERS, VIRTIO_CONSOLE_RECEIVE_BYTES, VIRTIO_CONSOLE_TRANSMIT_BYTES,
};
use alloc::boxed::Box;
use rayos_base::console::{Console, ConsoleView};
use rayos_base::fixed;
use rayos_base::time::Instant;
use rayos_platform::memory::SharedMemory;

pub(crate) const KIND: u16 = 3;

const SIZE: u64 = 1 << 0;
const MULTIPORT: u64 = 1 << 1;
const RECEIVE: u16 = 0;
const TRANSMIT: u16 = 1;
const BUFFER_BYTES: usize = 512;
/// The offset of the transmit buffers, which follow the receive buffers.
const TRANSMIT_AT: usize = VIRTIO_CONSOLE_BUFFERS * BUFFER_BYTES;
const MEMORY_BYTES: usize = 2 * TRANSMIT_AT;
/// The range of plausible terminal widths. A reported width outside it is ignored.
const COLUMNS: core::ops::RangeInclusive<u16> = 20..=1000;
const _: () = assert!(VIRTIO_CONSOLE_RECEIVE_BYTES >= BUFFER_BYTES);
const _: () = assert!(VIRTIO_CONSOLE_BUFFERS.is_power_of_two());

pub(crate) struct ConsoleDriver {
    is_for_agent: bool,
    session: Option<Session>,
    input: Box<fixed::Queue<u8, VIRTIO_CONSOLE_RECEIVE_BYTES>>,
    output: Box<fixed::Queue<u8, VIRTIO_CONSOLE_TRANSMIT_BYTES>>,
    view: ConsoleView,
    /// Whether the device may still hold bytes that did not fit into `input`.
    has_backlog: bool,
    now: Instant,
}

struct Session {
    transport: Box<dyn Transport>,
    receive: Virtqueue,
    transmit: Virtqueue,
    /// The state of the search for the guest agent's port, whose queues replace those of port 0. `None` for a shell.
    ports: Option<ConsolePorts>,
    memory: SharedMemory,
    /// Transmit buffers in flight, one bit each.
    busy: u32,
    has_size: bool,
    columns: Option<u16>,
    rows: Option<u16>,
    is_stopped: bool,
}

impl ConsoleDriver {
    pub(crate) const NAME: &'static str = "virtio";

    pub(crate) fn new(is_for_agent: bool) -> Self {
        Self {
            is_for_agent,
            session: None,
            input: Box::default(),
            output: Box::default(),
            view: ConsoleView {
                name: Self::NAME,
                ..ConsoleView::default()
            },
            has_backlog: false,
            now: Instant::ZERO,
        }
    }

    /// Receives input for as long as `input` has space for a whole buffer.
    fn receive(&mut self) -> Result<(), ProtocolError> {
        let Some(session) = &mut self.session else {
            return Ok(());
        };
        self.has_backlog = true;
        while self.input.free_space() >= BUFFER_BYTES {
            let Some(used) = session.receive.pop_or_arm()? else {
                self.has_backlog = false;
                break;
            };
            let mut bytes = [0; BUFFER_BYTES];
            let bytes = &mut bytes[..(used.bytes as usize).min(BUFFER_BYTES)];
            let index = used.token as usize;
            session.memory.read_bytes(index * BUFFER_BYTES, bytes);
            self.view.received_bytes += bytes.len() as u64;
            self.input.push_partial(bytes);
            session
                .receive
                .post_buffer(&session.memory, index, BUFFER_BYTES);
        }
        session.receive.flush(session.transport.as_mut());
        Ok(())
    }

    /// Sends output while there are free buffers.
    fn transmit(&mut self) {
        let Some(session) = self.session.as_mut().filter(|session| !session.is_stopped) else {
            return;
        };
        while !self.output.is_empty() {
            let index = session.busy.trailing_ones() as usize;
            if index >= VIRTIO_CONSOLE_BUFFERS {
                break;
            }
            let oldest = self.output.front_slice();
            let bytes = &oldest[..oldest.len().min(BUFFER_BYTES)];
            let at = TRANSMIT_AT + index * BUFFER_BYTES;
            session.memory.write_bytes(at, bytes);
            let region = DmaRegion::of(&session.memory, at, bytes.len());
            if session.transmit.add(&[region], &[], index as u32).is_err() {
                break;
            }
            session.busy |= 1 << index;
            self.view.sent_bytes += bytes.len() as u64;
            let count = bytes.len();
            self.output.skip(count);
        }
        session.transmit.flush(session.transport.as_mut());
    }
}

impl Session {
    fn post_all_buffers(&mut self) {
        self.receive.post_all_buffers(&self.memory, BUFFER_BYTES);
        self.receive.flush(self.transport.as_mut());
    }

    fn reread_size(&mut self) -> Result<(), ProtocolError> {
        if self.has_size && self.transport.config_bytes() >= 4 {
            let (columns, rows) = read_config(self.transport.as_mut(), |transport| {
                (transport.config_u16(0), transport.config_u16(2))
            })?;
            self.columns = Some(columns).filter(|columns| COLUMNS.contains(columns));
            self.rows = Some(rows).filter(|rows| *rows > 1);
        }
        Ok(())
    }
}

impl Driver for ConsoleDriver {
    fn name(&self) -> &'static str {
        "virtio-console"
    }

    fn label(&self) -> &'static str {
        Self::NAME
    }

    fn attach(&mut self, mut transport: Box<dyn Transport>, _: Instant) -> Result<(), StartError> {
        let required = self.is_for_agent.then_some((MULTIPORT, "named ports"));
        let features =
            transport::negotiate(transport.as_mut(), SIZE | EVENT_INDEX, required.as_slice())?;

        let memory = SharedMemory::allocate(MEMORY_BYTES)?;
        let mut queue = |index| {
            let size = VIRTIO_CONSOLE_BUFFERS as u16;
            Virtqueue::start(transport.as_mut(), index, size, features)
        };
        let receive = queue(RECEIVE)?;
        let transmit = queue(TRANSMIT)?;
        let ports = self
            .is_for_agent
            .then(|| ConsolePorts::new(transport.as_mut(), features));
        let ports = ports.transpose()?;
        transport::set_driver_ok(transport.as_mut());

        let mut session = Session {
            transport,
            ports,
            busy: 0,
            has_size: features & SIZE != 0,
            receive,
            transmit,
            memory,
            columns: None,
            rows: None,
            is_stopped: false,
        };
        session.reread_size()?;
        match &mut session.ports {
            Some(ports) => ports.begin(session.transport.as_mut()),
            None => session.post_all_buffers(),
        }

        // The client at the other end may be a new one, so the old session's input is dropped.
        self.input.clear();
        self.output.clear();
        self.session = Some(session);
        Ok(())
    }

    fn poll(&mut self, now: Instant, event: DeviceEvent) -> Result<(), ProtocolError> {
        self.now = now;
        let Some(session) = self.session.as_mut().filter(|session| !session.is_stopped) else {
            return Ok(());
        };
        if event.has_config_changed {
            session.reread_size()?;
        }
        if let Some(ports) = &mut session.ports
            && let Some([receive, transmit]) = ports.poll(session.transport.as_mut())?
        {
            core::mem::swap(&mut session.receive, receive);
            core::mem::swap(&mut session.transmit, transmit);
            session.post_all_buffers();
        }
        while let Some(used) = session.transmit.pop_or_arm()? {
            session.busy &= !(1 << (used.token % u32::BITS));
        }
        self.receive()?;
        self.transmit();
        Ok(())
    }

    fn next_deadline(&self) -> Option<Instant> {
        let is_running = !self.session.as_ref()?.is_stopped;
        let has_space = self.input.free_space() >= BUFFER_BYTES;
        (is_running && self.has_backlog && has_space).then_some(self.now)
    }

    fn stop(&mut self) {
        if let Some(session) = &mut self.session {
            session.is_stopped = true;
        }
    }

    fn reclaim(&mut self) {
        self.session = None;
    }

    fn visit_queues(&self, visit: &mut dyn FnMut(&QueueView)) {
        if let Some(session) = &self.session {
            visit(&session.receive.view());
            visit(&session.transmit.view());
        }
    }

    fn console(&mut self) -> Option<&mut dyn Console> {
        let is_present = self.session.is_some() && !self.is_for_agent;
        is_present.then_some(self)
    }

    fn agent_port(&mut self) -> Option<&mut dyn Console> {
        let is_present = self.session.is_some() && self.is_for_agent;
        is_present.then_some(self)
    }
}

impl Console for ConsoleDriver {
    fn name(&self) -> &'static str {
        Self::NAME
    }

    fn read(&mut self, buffer: &mut [u8]) -> usize {
        let mut count = 0;
        while count < buffer.len() && !self.input.is_empty() {
            let oldest = self.input.front_slice();
            let length = oldest.len().min(buffer.len() - count);
            buffer[count..count + length].copy_from_slice(&oldest[..length]);
            self.input.skip(length);
            count += length;
        }
        count
    }

    fn write_space(&self) -> usize {
        self.output.free_space()
    }

    fn write(&mut self, bytes: &[u8]) -> usize {
        let count = self.output.push_partial(bytes);
        self.transmit();
        count
    }

    fn is_drained(&self) -> bool {
        let in_flight = self.session.as_ref().map_or(0, |session| session.busy);
        self.output.is_empty() && in_flight == 0
    }

    fn columns(&self) -> Option<u16> {
        self.session.as_ref()?.columns
    }

    fn rows(&self) -> Option<u16> {
        self.session.as_ref()?.rows
    }

    fn view(&self) -> ConsoleView {
        self.view
    }
}

#[cfg(test)]
mod tests;
