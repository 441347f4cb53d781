//! Virtqueue tests: ordering, notifications, and faulty devices.

use super::fake::{FakeDevice, used};
use super::queue::{DmaRegion, Virtqueue};
use super::transport::{EVENT_INDEX, ProtocolError, Transport};
use rayos_base::fixed::Full;
use rayos_base::prng::Prng;
use rayos_platform::memory::SharedMemory;
use std::boxed::Box;
use std::collections::BTreeMap;

struct Rig {
    device: FakeDevice,
    transport: Box<dyn Transport>,
    queue: Virtqueue,
    memory: SharedMemory,
}

fn rig(size: u16, has_event_index: bool) -> Rig {
    let device = FakeDevice::new(EVENT_INDEX, &[], &[size]);
    let mut transport = device.transport();
    let features = if has_event_index { EVENT_INDEX } else { 0 };
    let queue = Virtqueue::start(transport.as_mut(), 0, 256, features).unwrap();
    Rig {
        device,
        transport,
        queue,
        memory: SharedMemory::allocate(4096).unwrap(),
    }
}

impl Rig {
    fn region(&self, bytes: u32) -> DmaRegion {
        DmaRegion {
            device_address: self.memory.device_address(),
            bytes,
        }
    }

    /// A request that lets the device read 4 bytes and write 8.
    fn submit(&mut self, token: u32) -> Result<(), Full> {
        let readable = self.region(4);
        let writable = self.region(8);
        self.queue.add(&[readable], &[writable], token)
    }
}

#[test]
fn a_request_reaches_the_device_and_its_response_the_driver() {
    let mut rig = rig(4, true);
    rig.memory.write_bytes(0, b"ping");
    rig.submit(77).unwrap();
    assert!(rig.device.take(0).is_none());
    rig.queue.flush(rig.transport.as_mut());
    let request = rig.device.take(0).unwrap();
    assert_eq!(request.readable, b"ping");
    assert_eq!(rig.queue.pop(), Ok(None));
    rig.device.complete(0, &request, b"pong");
    assert_eq!(rig.queue.pop(), Ok(used(77, 4)));
    assert_eq!(rig.memory.read_u8(1), b'o');
    assert_eq!(
        (rig.queue.free_descriptors(), rig.queue.in_flight()),
        (4, 0)
    );
}

#[test]
fn a_full_queue_rejects_requests_and_recovers_after_completions() {
    let mut rig = rig(4, true);
    rig.submit(1).unwrap();
    rig.submit(2).unwrap();
    assert_eq!(rig.submit(3), Err(Full));
    assert_eq!(rig.queue.view().refused, 1);
    rig.queue.publish();
    for _ in 0..2 {
        rig.device.serve(0, b"").unwrap();
    }
    assert_eq!(rig.queue.pop(), Ok(used(1, 0)));
    assert_eq!(rig.queue.pop(), Ok(used(2, 0)));
    assert_eq!(rig.queue.add(&[], &[], 0), Err(Full));
    let four = [rig.region(1); 4];
    assert_eq!(rig.queue.add(&four, &[], 0), Ok(()));
}

#[test]
fn notifies_once_per_batch_and_only_on_request() {
    let mut rig = rig(8, true);
    rig.submit(1).unwrap();
    rig.submit(2).unwrap();
    rig.queue.flush(rig.transport.as_mut());
    rig.queue.flush(rig.transport.as_mut());
    assert_eq!(rig.device.notifications(0), 1);
    // The device has seen two requests, and wants a notification at the fourth.
    rig.device.set_available_event(0, 3);
    rig.submit(3).unwrap();
    rig.queue.flush(rig.transport.as_mut());
    assert_eq!(rig.device.notifications(0), 1);
    rig.submit(4).unwrap();
    rig.queue.flush(rig.transport.as_mut());
    assert_eq!(rig.device.notifications(0), 2);
}

#[test]
fn a_completion_just_before_enabling_the_interrupt_is_not_missed() {
    for has_event_index in [true, false] {
        let mut rig = rig(8, has_event_index);
        rig.queue.disable_interrupts();
        rig.submit(1).unwrap();
        rig.queue.publish();
        assert_eq!(rig.queue.pop(), Ok(None));
        rig.device.serve(0, b"").unwrap();
        assert_eq!(rig.queue.enable_interrupt(), Ok(true));
        assert_eq!(rig.queue.pop(), Ok(used(1, 0)));
        assert_eq!(rig.queue.enable_interrupt(), Ok(false));
        if has_event_index {
            assert_eq!(rig.device.used_event(0), Some(1));
        }
    }
}

#[test]
fn every_error_of_the_used_ring_is_named() {
    let error_of = |act: &dyn Fn(&FakeDevice)| {
        let mut rig = rig(8, true);
        rig.submit(5).unwrap();
        rig.queue.publish();
        act(&rig.device);
        let error = rig.queue.pop().unwrap_err();
        // Every later `pop` returns the same error.
        assert_eq!(rig.queue.pop(), Err(error));
        assert_eq!(rig.queue.in_flight(), 1);
        assert_eq!(rig.queue.pop_unfinished(), Some(5));
        assert_eq!(rig.queue.pop_unfinished(), None);
        error.field_name()
    };
    assert_eq!(error_of(&|device| device.push_used(0, 8, 0)), "used id");
    assert_eq!(
        error_of(&|device| device.push_used(0, u32::MAX, 0)),
        "used id"
    );
    // The second descriptor of a chain is not a valid head.
    assert_eq!(error_of(&|device| device.push_used(0, 1, 0)), "used id");
    assert_eq!(error_of(&|device| device.push_used(0, 0, 9)), "used length");
    assert_eq!(
        error_of(&|device| device.set_used_index(0, 2)),
        "used index"
    );
    let backwards = |device: &FakeDevice| device.set_used_index(0, u16::MAX);
    assert_eq!(error_of(&backwards), "used index");
}

#[test]
fn a_duplicate_completion_is_a_protocol_error() {
    let mut rig = rig(8, true);
    rig.submit(1).unwrap();
    rig.submit(2).unwrap();
    rig.queue.publish();
    rig.device.push_used(0, 0, 0);
    rig.device.push_used(0, 0, 0);
    assert_eq!(rig.queue.pop(), Ok(used(1, 0)));
    let error = ProtocolError::UsedIdle { queue: 0, id: 0 };
    assert_eq!(rig.queue.pop(), Err(error));
}

#[test]
fn rejects_invalid_queue_sizes() {
    for size in [0, 3, 255, u16::MAX] {
        let device = FakeDevice::new(0, &[], &[size]);
        let mut transport = device.transport();
        assert!(Virtqueue::start(transport.as_mut(), 0, 256, 0).is_err());
        assert!(Virtqueue::start(transport.as_mut(), 1, 256, 0).is_err());
    }
}

#[test]
fn requests_of_all_shapes_in_any_order_come_back_once() {
    let rounds = 40_000;
    for has_event_index in [true, false] {
        let mut rig = rig(16, has_event_index);
        let mut prng = Prng::new(11);
        let mut at_device = std::vec::Vec::new();
        let mut awaited = BTreeMap::new();
        let mut submitted = 0u32;
        let mut wakes = 0u64;

        for _ in 0..rounds {
            match prng.below(3) {
                0 => {
                    let shape = [(); 2].map(|()| prng.below(4) as usize);
                    let regions = [rig.region(16); 4];
                    let readable = &regions[..shape[0]];
                    let writable = &regions[..shape[1]];
                    if rig.queue.add(readable, writable, submitted).is_ok() {
                        awaited.insert(submitted, 16 * shape[1] as u32);
                        submitted += 1;
                    }
                    wakes += u64::from(rig.queue.publish());
                }
                1 => {
                    at_device.extend(rig.device.take(0));
                    let next = rig.device.state().queues[0].next_available;
                    rig.device.set_available_event(0, next);
                    if !at_device.is_empty() && prng.one_in(2) {
                        let index = prng.below(at_device.len() as u64) as usize;
                        let request = at_device.swap_remove(index);
                        rig.device.complete(0, &request, &[1; 64]);
                    }
                }
                _ => {
                    if let Some(used) = rig.queue.pop().unwrap() {
                        assert_eq!(awaited.remove(&used.token), Some(used.bytes.min(64)));
                    }
                }
            }

            assert_eq!(usize::from(rig.queue.in_flight()), awaited.len());
        }

        assert!(submitted > 1_000 && wakes > 100, "{submitted} {wakes}");
    }
}

#[test]
fn a_random_used_ring_yields_only_completions_or_errors() {
    let mut prng = Prng::new(3);
    for _ in 0..2_000 {
        let mut rig = rig(8, true);
        for token in 0..3 {
            rig.submit(token).unwrap();
        }
        rig.queue.publish();
        for _ in 0..prng.below(8) {
            match prng.below(3) {
                0 => rig.device.set_used_index(0, prng.below(8) as u16),
                1 => rig.device.set_used_index(0, prng.next_u64() as u16),
                _ => rig
                    .device
                    .push_used(0, prng.below(12) as u32, prng.below(12) as u32),
            }
            for _ in 0..9 {
                let before = rig.queue.in_flight();
                match rig.queue.pop() {
                    Ok(Some(_)) => assert_eq!(rig.queue.in_flight(), before - 1),
                    _ => assert_eq!(rig.queue.in_flight(), before),
                }
            }
        }
        while rig.queue.pop_unfinished().is_some() {}
        assert_eq!(rig.queue.free_descriptors(), 8);
    }
}
