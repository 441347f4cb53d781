//! Tests of the virtio input driver.

use super::*;
use crate::virtio::fake::{FakeDevice, poll};
use rayos_base::input::InputClass;

fn rig() -> (FakeDevice, InputDriver) {
    let device = FakeDevice::new(0, &[0; 136], &[64, 64]);
    device.drive(InputDriver::new(0).unwrap()).unwrap()
}

fn send(device: &FakeDevice, kind: u16, code: u16, value: i32) -> bool {
    let bytes = [
        &kind.to_le_bytes()[..],
        &code.to_le_bytes(),
        &value.to_le_bytes(),
    ];
    device.serve(0, &bytes.concat()).is_some()
}

#[test]
fn events_come_in_order_with_their_class() {
    let (device, mut driver) = rig();
    send(&device, event::EV_KEY, 30, 1);
    send(&device, event::EV_REL, 0, -5);
    send(&device, event::EV_SYN, 0, 0);
    poll(&mut driver).unwrap();
    let key = driver.next_event().unwrap();
    assert_eq!(
        (key.class(), key.code, key.value),
        (InputClass::Keyboard, 30, 1)
    );
    let moved = driver.next_event().unwrap();
    assert_eq!((moved.class(), moved.value), (InputClass::Pointer, -5));
    assert_eq!(driver.next_event().unwrap().class(), InputClass::Other);
    assert_eq!(driver.next_event(), None);
}

#[test]
fn unread_events_stay_with_the_device() {
    let (device, mut driver) = rig();
    let mut sent = 0;
    for _ in 0..300 {
        sent += i32::from(send(&device, event::EV_REL, 0, sent));
        poll(&mut driver).unwrap();
    }
    assert_eq!(sent as usize, 2 * VIRTIO_INPUT_EVENTS_MAX);
    for value in 0..sent {
        assert_eq!(driver.next_event().unwrap().value, value);
        poll(&mut driver).unwrap();
    }
}

#[test]
fn led_updates_are_sent_one_at_a_time() {
    let (device, mut driver) = rig();
    let lights = |is_caps_lock| KeyboardLeds {
        is_num_lock: true,
        is_caps_lock,
    };
    driver.set_leds(lights(true));
    poll(&mut driver).unwrap();
    let group: std::vec::Vec<_> = core::iter::from_fn(|| device.take(1)).collect();
    assert_eq!(group[0].readable, [0x11, 0, 0, 0, 1, 0, 0, 0]);
    assert_eq!(group[1].readable, [0x11, 0, 1, 0, 1, 0, 0, 0]);
    driver.set_leds(lights(false));
    poll(&mut driver).unwrap();
    assert!(device.take(1).is_none());
    // Count the bytes that were read as bytes written, as QEMU does.
    group
        .iter()
        .for_each(|event| device.push_used(1, u32::from(event.head), 8));
    poll(&mut driver).unwrap();
    assert!(device.take(1).is_some());
}

#[test]
fn a_wrong_event_length_is_a_protocol_error() {
    for bytes in [&[][..], &[1; 7]] {
        let (device, mut driver) = rig();
        device.serve(0, bytes).unwrap();
        let error = poll(&mut driver).unwrap_err();
        assert_eq!(error.field_name(), "input event length");
        driver.stop();
        driver.reclaim();
        assert!(Driver::input(&mut driver).is_none());
    }
}

#[test]
fn the_status_queue_is_optional_and_the_event_queue_is_required() {
    let device = FakeDevice::new(0, &[], &[64]);
    let mut driver = InputDriver::new(0).unwrap();
    driver.attach(device.transport(), Instant::ZERO).unwrap();
    driver.set_leds(KeyboardLeds::default());
    poll(&mut driver).unwrap();
    let device = FakeDevice::new(0, &[], &[]);
    assert!(driver.attach(device.transport(), Instant::ZERO).is_err());
}
