//! Virtio input devices (virtio 1.2, 5.8): keyboards, mice, tablets.
//!
//! Limits: `VIRTIO_INPUT_EVENTS_MAX` pending events.
//! Invariant: the driver loses no event; when the buffers are full, the device drops its oldest.

use super::queue::{DmaRegion, QueueView, Virtqueue};
use super::transport;
use super::transport::{EVENT_INDEX, ProtocolError, StartError, Transport, invalid};
use crate::devices::driver::{DeviceEvent, Driver};
use crate::limits::{INPUT_DEVICES_MAX, VIRTIO_INPUT_EVENTS_MAX};
use alloc::boxed::Box;
use rayos_base::fixed;
use rayos_base::input::{InputDevice, InputEvent, KeyboardLeds, event};
use rayos_base::time::Instant;
use rayos_platform::memory::SharedMemory;

pub(crate) const KIND: u16 = 18;

const NAMES: [&str; INPUT_DEVICES_MAX] =
    ["input0", "input1", "input2", "input3", "input4", "input5"];

const EVENTS: u16 = 0;
const STATUS: u16 = 1;
const STATUS_ENTRIES: u16 = 4;
const EVENT_BYTES: usize = 8;
/// The number of LEDs set through the status queue.
const LED_EVENTS: usize = 2;
const LEDS_AT: usize = VIRTIO_INPUT_EVENTS_MAX * EVENT_BYTES;
const MEMORY_BYTES: usize = LEDS_AT + LED_EVENTS * EVENT_BYTES;
const LED_NUM_LOCK: u16 = 0;
const LED_CAPS_LOCK: u16 = 1;

const _: () = assert!(VIRTIO_INPUT_EVENTS_MAX.is_power_of_two());

pub(crate) struct InputDriver {
    label: &'static str,
    session: Option<Session>,
    events: fixed::Queue<InputEvent, VIRTIO_INPUT_EVENTS_MAX>,
    has_backlog: bool,
    now: Instant,
}

struct Session {
    transport: Box<dyn Transport>,
    queue: Virtqueue,
    /// The queue for LED updates, if the device has one.
    status: Option<Virtqueue>,
    memory: SharedMemory,
    /// LED state to send once the previous update has completed.
    pending_leds: Option<KeyboardLeds>,
    is_stopped: bool,
}

impl InputDriver {
    /// Creates the driver for device number `instance`. Returns `None` if all device names are in use.
    pub(crate) fn new(instance: usize) -> Option<Self> {
        Some(Self {
            label: NAMES.get(instance)?,
            session: None,
            events: fixed::Queue::new(),
            has_backlog: false,
            now: Instant::ZERO,
        })
    }

    fn receive(&mut self) -> Result<(), ProtocolError> {
        let Some(session) = self.session.as_mut().filter(|session| !session.is_stopped) else {
            return Ok(());
        };
        self.has_backlog = true;
        while self.events.free_space() > 0 {
            let Some(used) = session.queue.pop_or_arm()? else {
                self.has_backlog = false;
                break;
            };
            if used.bytes as usize != EVENT_BYTES {
                return invalid("input event length", used.bytes);
            }
            let event = session.read_event(used.token as usize);
            // The loop condition guarantees space.
            let _ = self.events.push(event);
            session
                .queue
                .post_buffer(&session.memory, used.token as usize, EVENT_BYTES);
        }
        session.queue.flush(session.transport.as_mut());
        Ok(())
    }
}

impl Session {
    fn read_event(&self, index: usize) -> InputEvent {
        let at = index * EVENT_BYTES;
        InputEvent {
            kind: self.memory.read_u16(at),
            code: self.memory.read_u16(at + 2),
            value: self.memory.read_u32(at + 4) as i32,
        }
    }

    /// Sends the LED state, once the previous update has completed.
    fn send_leds(&mut self) -> Result<(), ProtocolError> {
        let Some(status) = &mut self.status else {
            return Ok(());
        };
        while status.pop_or_arm()?.is_some() {}
        if status.in_flight() > 0 {
            return Ok(());
        }
        let Some(leds) = self.pending_leds.take() else {
            return Ok(());
        };
        let events = [
            (LED_NUM_LOCK, leds.is_num_lock),
            (LED_CAPS_LOCK, leds.is_caps_lock),
        ];
        for (index, (code, is_on)) in events.into_iter().enumerate() {
            let at = LEDS_AT + index * EVENT_BYTES;
            self.memory.write_u16(at, event::EV_LED);
            self.memory.write_u16(at + 2, code);
            self.memory.write_u32(at + 4, u32::from(is_on));
            let region = DmaRegion::of(&self.memory, at, EVENT_BYTES);
            // If the queue is too small for both events, only one LED is set.
            let _ = status.add(&[region], &[], index as u32);
        }
        status.flush(self.transport.as_mut());
        Ok(())
    }
}

impl Driver for InputDriver {
    fn name(&self) -> &'static str {
        "virtio-input"
    }

    fn label(&self) -> &'static str {
        self.label
    }

    fn attach(
        &mut self,
        mut transport: Box<dyn Transport>,
        now: Instant,
    ) -> Result<(), StartError> {
        self.now = now;
        let features = transport::negotiate(transport.as_mut(), EVENT_INDEX, &[])?;

        let memory = SharedMemory::allocate(MEMORY_BYTES)?;
        let size = VIRTIO_INPUT_EVENTS_MAX as u16;
        let queue = Virtqueue::start(transport.as_mut(), EVENTS, size, features)?;
        let mut status = None;
        if transport.queues() > STATUS {
            let queue = Virtqueue::start(transport.as_mut(), STATUS, STATUS_ENTRIES, features)?;
            // QEMU counts the bytes that it read as bytes written. This is harmless, as the length is not used here.
            status.insert(queue).ignore_used_lengths();
        }
        transport::set_driver_ok(transport.as_mut());

        let mut session = Session {
            transport,
            queue,
            status,
            memory,
            pending_leds: None,
            is_stopped: false,
        };
        session.queue.post_all_buffers(&session.memory, EVENT_BYTES);
        session.queue.flush(session.transport.as_mut());

        self.events.clear();
        self.session = Some(session);
        Ok(())
    }

    fn poll(&mut self, now: Instant, _: DeviceEvent) -> Result<(), ProtocolError> {
        self.now = now;
        if let Some(session) = self.session.as_mut().filter(|session| !session.is_stopped) {
            session.send_leds()?;
        }
        self.receive()
    }

    fn next_deadline(&self) -> Option<Instant> {
        let session = self
            .session
            .as_ref()
            .filter(|session| !session.is_stopped)?;
        let has_more = self.has_backlog && self.events.free_space() > 0;
        let has_leds = session.pending_leds.is_some()
            && session
                .status
                .as_ref()
                .is_some_and(|status| status.in_flight() == 0);
        (has_more || has_leds).then_some(self.now)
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
            visit(&session.queue.view());
            session
                .status
                .iter()
                .for_each(|status| visit(&status.view()));
        }
    }

    fn input(&mut self) -> Option<&mut dyn InputDevice> {
        let is_present = self.session.is_some();
        is_present.then_some(self)
    }
}

impl InputDevice for InputDriver {
    fn next_event(&mut self) -> Option<InputEvent> {
        self.events.pop()
    }

    fn set_leds(&mut self, leds: KeyboardLeds) {
        if let Some(session) = &mut self.session {
            session.pending_leds = Some(leds);
        }
    }
}

#[cfg(test)]
mod tests;
