//! A fake virtio device for tests, which can also violate the protocol.

use super::queue::{DmaRegion, UsedElement};
use super::transport::*;
use crate::devices::driver::{DeviceEvent, Driver};
use rayos_base::time::Instant;
use rayos_platform::memory::{read_as_device, write_as_device};
use std::boxed::Box;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::vec::Vec;

/// The state of the device; tests may change all of it.
#[derive(Default)]
pub(crate) struct FakeState {
    pub offered: u64,
    pub status: u8,
    pub config: Vec<u8>,
    pub generation: u8,
    /// Whether the configuration changes at every read.
    pub is_config_unstable: bool,
    /// Whether the device rejects the negotiated features.
    pub refuses_features: bool,
    /// Whether the device is unplugged; all registers then read as ones.
    pub is_gone: bool,
    pub queues: Vec<FakeQueue>,
}

/// A queue as the device sees it.
#[derive(Clone, Copy, Default)]
pub(crate) struct FakeQueue {
    pub size_max: u16,
    pub layout: Option<QueueLayout>,
    pub next_available: u16,
    pub used_index: u16,
    pub notifications: usize,
}

/// A request that the device has taken from the available ring.
#[derive(Clone, Debug)]
pub(crate) struct FakeRequest {
    pub head: u16,
    /// The device-readable bytes.
    pub readable: Vec<u8>,
    pub writable: Vec<DmaRegion>,
}

/// A handle to the device; clones share it.
#[derive(Clone)]
pub(crate) struct FakeDevice(Arc<Mutex<FakeState>>);

impl FakeDevice {
    /// Creates a device in its reset state, with one queue for each entry of `sizes`.
    pub(crate) fn new(features: u64, config: &[u8], sizes: &[u16]) -> Self {
        let queue = |size: &u16| FakeQueue {
            size_max: *size,
            ..FakeQueue::default()
        };
        Self(Arc::new(Mutex::new(FakeState {
            offered: features | VERSION_1,
            config: config.to_vec(),
            queues: sizes.iter().map(queue).collect(),
            ..FakeState::default()
        })))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, FakeState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn transport(&self) -> Box<dyn Transport> {
        Box::new(FakeTransport(self.clone()))
    }

    /// Resets the device, which forgets its queues.
    pub(crate) fn reset(&self) {
        let mut state = self.state();
        state.status = 0;
        for queue in &mut state.queues {
            *queue = FakeQueue {
                size_max: queue.size_max,
                ..FakeQueue::default()
            };
        }
    }

    /// Takes the next request off a queue.
    pub(crate) fn take(&self, queue: usize) -> Option<FakeRequest> {
        let mut state = self.state();
        let queue = &mut state.queues[queue];
        let layout = queue.layout?;
        if read_u16(layout.available + 2) == queue.next_available {
            return None;
        }

        let entry = u64::from(queue.next_available % layout.size);
        let head = read_u16(layout.available + 4 + 2 * entry);
        queue.next_available = queue.next_available.wrapping_add(1);
        let mut request = FakeRequest {
            head,
            readable: Vec::new(),
            writable: Vec::new(),
        };

        let mut descriptor = head;
        loop {
            let at = layout.descriptors + 16 * u64::from(descriptor);
            let region = DmaRegion {
                device_address: read_u64(at),
                bytes: read_u64(at + 8) as u32,
            };
            let flags = read_u16(at + 12);
            if flags & 2 == 0 {
                let mut bytes = std::vec![0; region.bytes as usize];
                assert!(read_as_device(region.device_address, &mut bytes));
                request.readable.extend(bytes);
            } else {
                request.writable.push(region);
            }

            if flags & 1 == 0 {
                return Some(request);
            }
            descriptor = read_u16(at + 14);
        }
    }

    /// Writes `bytes` to the device-writable part and completes the request.
    pub(crate) fn complete(&self, queue: usize, request: &FakeRequest, bytes: &[u8]) {
        let mut rest = bytes;
        for region in &request.writable {
            let (now, later) = rest.split_at(rest.len().min(region.bytes as usize));
            assert!(write_as_device(region.device_address, now));
            rest = later;
        }
        let written = (bytes.len() - rest.len()) as u32;
        self.push_used(queue, u32::from(request.head), written);
    }

    /// Completes the next request of a queue with `bytes`, and returns the request.
    pub(crate) fn serve(&self, queue: usize, bytes: &[u8]) -> Option<FakeRequest> {
        self.take(queue)
            .inspect(|it| self.complete(queue, it, bytes))
    }

    /// Starts `driver` on this device.
    pub(crate) fn drive<D: Driver>(self, mut driver: D) -> Result<(Self, D), StartError> {
        driver.attach(self.transport(), Instant::ZERO)?;
        Ok((self, driver))
    }

    /// Adds an element to the used ring, valid or not.
    pub(crate) fn push_used(&self, queue: usize, id: u32, bytes: u32) {
        let index = {
            let mut state = self.state();
            let queue = &mut state.queues[queue];
            let Some(layout) = queue.layout else {
                return;
            };
            let at = layout.used + 4 + 8 * u64::from(queue.used_index % layout.size);
            assert!(write_as_device(at, &id.to_le_bytes()));
            assert!(write_as_device(at + 4, &bytes.to_le_bytes()));
            queue.used_index.wrapping_add(1)
        };
        self.set_used_index(queue, index);
    }

    /// Sets the index of the used ring, valid or not.
    pub(crate) fn set_used_index(&self, queue: usize, index: u16) {
        let mut state = self.state();
        let queue = &mut state.queues[queue];
        queue.used_index = index;
        if let Some(layout) = queue.layout {
            assert!(write_as_device(layout.used + 2, &index.to_le_bytes()));
        }
    }

    /// The driver's used event index.
    pub(crate) fn used_event(&self, queue: usize) -> Option<u16> {
        let layout = self.state().queues[queue].layout?;
        Some(read_u16(layout.available + 4 + 2 * u64::from(layout.size)))
    }

    /// Sets the device's available event index.
    pub(crate) fn set_available_event(&self, queue: usize, index: u16) {
        if let Some(layout) = self.state().queues[queue].layout {
            let at = layout.used + 4 + 8 * u64::from(layout.size);
            assert!(write_as_device(at, &index.to_le_bytes()));
        }
    }

    pub(crate) fn notifications(&self, queue: usize) -> usize {
        self.state().queues[queue].notifications
    }
}

pub(crate) fn poll(driver: &mut dyn Driver) -> Result<(), ProtocolError> {
    driver.poll(Instant::ZERO, DeviceEvent::default())
}

/// Builds the completion that a test expects from the queue.
pub(crate) const fn used(token: u32, bytes: u32) -> Option<UsedElement> {
    Some(UsedElement { token, bytes })
}

fn read_u16(address: u64) -> u16 {
    let mut bytes = [0; 2];
    assert!(read_as_device(address, &mut bytes));
    u16::from_le_bytes(bytes)
}

fn read_u64(address: u64) -> u64 {
    let mut bytes = [0; 8];
    assert!(read_as_device(address, &mut bytes));
    u64::from_le_bytes(bytes)
}

struct FakeTransport(FakeDevice);

impl FakeTransport {
    fn config<const N: usize>(&self, offset: usize) -> [u8; N] {
        let mut state = self.0.state();
        if state.is_config_unstable {
            state.generation = state.generation.wrapping_add(1);
        }
        let bytes = state
            .config
            .get(offset..offset + N)
            .filter(|_| !state.is_gone);
        bytes
            .and_then(|bytes| bytes.try_into().ok())
            .unwrap_or([0xff; N])
    }
}

impl Transport for FakeTransport {
    fn duplicate(&self) -> Box<dyn Transport> {
        self.0.transport()
    }

    fn offered_features(&mut self) -> u64 {
        self.0.state().offered
    }

    fn accept_features(&mut self, _: u64) {}

    fn status(&mut self) -> u8 {
        let state = self.0.state();
        if state.is_gone {
            STATUS_GONE
        } else {
            state.status
        }
    }

    fn set_status(&mut self, status: u8) {
        if status == 0 {
            return self.0.reset();
        }
        let mut state = self.0.state();
        let hidden = if state.refuses_features {
            STATUS_FEATURES_OK
        } else {
            0
        };
        state.status = status & !hidden;
    }

    fn queues(&mut self) -> u16 {
        self.0.state().queues.len() as u16
    }

    fn queue_size_max(&mut self, queue: u16) -> u16 {
        let state = self.0.state();
        state
            .queues
            .get(usize::from(queue))
            .map_or(0, |queue| queue.size_max)
    }

    fn start_queue(&mut self, queue: u16, layout: &QueueLayout) -> Result<(), StartError> {
        let mut state = self.0.state();
        let found = state.queues.get_mut(usize::from(queue));
        found.ok_or(StartError::NoQueue(queue))?.layout = Some(*layout);
        Ok(())
    }

    fn notify(&mut self, queue: u16) {
        self.0.state().queues[usize::from(queue)].notifications += 1;
    }

    fn config_bytes(&self) -> usize {
        self.0.state().config.len()
    }

    fn config_u8(&mut self, offset: usize) -> u8 {
        self.config::<1>(offset)[0]
    }

    fn config_u16(&mut self, offset: usize) -> u16 {
        u16::from_le_bytes(self.config(offset))
    }

    fn config_u32(&mut self, offset: usize) -> u32 {
        u32::from_le_bytes(self.config(offset))
    }

    fn write_config_u32(&mut self, offset: usize, value: u32) {
        if let Some(target) = self.0.state().config.get_mut(offset..offset + 4) {
            target.copy_from_slice(&value.to_le_bytes());
        }
    }

    fn config_generation(&mut self) -> u8 {
        self.0.state().generation
    }
}
