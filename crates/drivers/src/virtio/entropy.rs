//! Virtio entropy devices (virtio 1.2, 5.4), with a read-ahead buffer.
//!
//! Invariant: each byte is handed out once and then erased here.

use super::queue::{DmaRegion, QueueView, Virtqueue};
use super::transport;
use super::transport::{EVENT_INDEX, ProtocolError, StartError, Transport, invalid};
use crate::devices::driver::{DeviceEvent, Driver};
use crate::limits::ENTROPY_BYTES;
use alloc::boxed::Box;
use rayos_base::entropy::EntropySource;
use rayos_base::time::Instant;
use rayos_platform::memory::SharedMemory;

pub(crate) const KIND: u16 = 4;

const QUEUE_ENTRIES: u16 = 2;
/// The number of leading bytes that are compared to detect a repeated response. The odds of a chance match are 1 in
/// 2^128.
const COMPARED_BYTES: usize = 16;

pub(crate) struct EntropyDriver {
    session: Option<Session>,
    ready: [u8; ENTROPY_BYTES],
    /// The number of valid bytes at the start of `ready`.
    ready_bytes: usize,
    last: [u8; COMPARED_BYTES],
}

struct Session {
    transport: Box<dyn Transport>,
    queue: Virtqueue,
    memory: SharedMemory,
    is_stopped: bool,
}

impl EntropyDriver {
    pub(crate) fn new() -> Self {
        Self {
            session: None,
            ready: [0; ENTROPY_BYTES],
            ready_bytes: 0,
            last: [0; COMPARED_BYTES],
        }
    }

    fn running(&mut self) -> Option<&mut Session> {
        self.session.as_mut().filter(|session| !session.is_stopped)
    }

    /// Refills the buffer when half of it is used.
    fn maybe_refill(&mut self) {
        let missing = ENTROPY_BYTES - self.ready_bytes;
        if missing < ENTROPY_BYTES / 2 {
            return;
        }
        if let Some(session) = self.running()
            && session.queue.in_flight() == 0
        {
            let region = DmaRegion::of(&session.memory, 0, missing);
            // Nothing is in flight, so the queue has space.
            let _ = session.queue.add(&[], &[region], 0);
            session.queue.flush(session.transport.as_mut());
        }
    }

    fn on_completion(&mut self, bytes: usize) -> Result<(), ProtocolError> {
        let Some(session) = &self.session else {
            return Ok(());
        };
        if bytes == 0 {
            return invalid("entropy length", 0u8);
        }
        let start = self.ready_bytes;
        // The queue has checked the length.
        let end = (start + bytes).min(ENTROPY_BYTES);
        let fresh = &mut self.ready[start..end];
        session.memory.read_bytes(0, fresh);
        session.memory.fill_with_zeroes();
        if let Some(first) = fresh.first_chunk::<COMPARED_BYTES>() {
            let is_constant = first == &[first[0]; COMPARED_BYTES];
            let is_repeated = first == &self.last;
            self.last = *first;
            if is_constant || is_repeated {
                fresh.fill(0);
                return invalid("repeated entropy byte", self.last[0]);
            }
        }
        self.ready_bytes = end;
        Ok(())
    }
}

impl Driver for EntropyDriver {
    fn name(&self) -> &'static str {
        "virtio-rng"
    }

    fn attach(&mut self, mut transport: Box<dyn Transport>, _: Instant) -> Result<(), StartError> {
        let features = transport::negotiate(transport.as_mut(), EVENT_INDEX, &[])?;
        let memory = SharedMemory::allocate(ENTROPY_BYTES)?;
        let queue = Virtqueue::start(transport.as_mut(), 0, QUEUE_ENTRIES, features)?;
        transport::set_driver_ok(transport.as_mut());
        self.session = Some(Session {
            transport,
            queue,
            memory,
            is_stopped: false,
        });
        self.maybe_refill();
        Ok(())
    }

    fn poll(&mut self, _: Instant, _: DeviceEvent) -> Result<(), ProtocolError> {
        while let Some(session) = self.running()
            && let Some(used) = session.queue.pop_or_arm()?
        {
            self.on_completion(used.bytes as usize)?;
        }
        self.maybe_refill();
        Ok(())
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
        }
    }

    fn entropy(&mut self) -> Option<&mut dyn EntropySource> {
        let is_present = self.session.is_some();
        is_present.then_some(self)
    }
}

impl EntropySource for EntropyDriver {
    fn take(&mut self, bytes: &mut [u8]) -> bool {
        let Some(rest) = self.ready_bytes.checked_sub(bytes.len()) else {
            self.maybe_refill();
            return false;
        };
        let given = &mut self.ready[rest..self.ready_bytes];
        bytes.copy_from_slice(given);
        given.fill(0);
        self.ready_bytes = rest;
        self.maybe_refill();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::virtio::fake::{FakeDevice, poll};

    fn rig() -> (FakeDevice, EntropyDriver) {
        let device = FakeDevice::new(0, &[], &[8]);
        device.drive(EntropyDriver::new()).unwrap()
    }

    fn noise(from: u8) -> [u8; ENTROPY_BYTES] {
        core::array::from_fn(|index| (index as u8).wrapping_mul(31).wrapping_add(from))
    }

    #[test]
    fn bytes_are_handed_out_once_and_refilled() {
        let (device, mut driver) = rig();
        let mut bytes = [0; 32];
        assert!(!driver.take(&mut bytes));
        device.serve(0, &noise(1)).unwrap();
        poll(&mut driver).unwrap();
        assert!(driver.take(&mut bytes));
        assert_eq!(bytes, noise(1)[ENTROPY_BYTES - 32..]);
        assert!(device.take(0).is_none());
        for _ in 0..3 {
            assert!(driver.take(&mut bytes));
        }
        device.serve(0, &noise(2)[..100]).unwrap();
        poll(&mut driver).unwrap();
        assert_eq!(driver.ready_bytes, 128 + 100);
    }

    #[test]
    fn an_empty_or_repeated_response_is_a_protocol_error() {
        let field = |responses: &[&[u8]]| {
            let (device, mut driver) = rig();
            for (index, bytes) in responses.iter().enumerate() {
                device.serve(0, bytes).unwrap();
                match poll(&mut driver) {
                    Err(error) => return (index, error.field_name()),
                    Ok(()) => drop(driver.take(&mut [0; ENTROPY_BYTES])),
                }
            }
            panic!("no error was found");
        };
        assert_eq!(field(&[&[]]), (0, "entropy length"));
        assert_eq!(field(&[&[7; 256]]), (0, "repeated entropy byte"));
        assert_eq!(
            field(&[&noise(1), &noise(2), &noise(2)]),
            (2, "repeated entropy byte")
        );
    }

    #[test]
    fn buffered_entropy_outlives_the_device() {
        let (device, mut driver) = rig();
        device.serve(0, &noise(1)).unwrap();
        poll(&mut driver).unwrap();
        driver.stop();
        driver.reclaim();
        assert!(driver.entropy().is_none());
        assert!(driver.take(&mut [0; ENTROPY_BYTES]));
        assert!(!driver.take(&mut [0]));
        device.reset();
        driver.attach(device.transport(), Instant::ZERO).unwrap();
        assert!(driver.entropy().is_some());
    }
}
