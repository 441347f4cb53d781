//! Tests of the virtio console driver.

use super::*;
use crate::virtio::fake::{FakeDevice, poll};

fn rig() -> (FakeDevice, ConsoleDriver) {
    let device = FakeDevice::new(SIZE, &80u32.to_le_bytes(), &[64, 64]);
    device.drive(ConsoleDriver::new(false)).unwrap()
}

#[test]
fn receives_input_and_sends_output() {
    let (device, mut driver) = rig();
    assert_eq!(Console::columns(&driver), Some(80));
    device.serve(0, b"hel");
    device.serve(0, b"lo\r");
    poll(&mut driver).unwrap();
    let mut bytes = [0; 4];
    assert_eq!(driver.read(&mut bytes), 4);
    assert_eq!(driver.read(&mut bytes), 2);
    assert_eq!(&bytes[..2], b"o\r");
    assert!(driver.is_drained());
    assert_eq!(driver.write(b"world"), 5);
    assert!(!driver.is_drained());
    assert_eq!(device.serve(1, &[]).unwrap().readable, b"world");
    poll(&mut driver).unwrap();
    assert!(driver.is_drained());
    let view = Console::view(&driver);
    assert_eq!((view.received_bytes, view.sent_bytes), (6, 5));
}

#[test]
fn unread_input_is_not_lost() {
    let (device, mut driver) = rig();
    let mut typed = 0usize;
    let mut seen = 0usize;
    let line = |number: usize| std::vec![number as u8; BUFFER_BYTES];
    for _ in 0..40 {
        if device.serve(0, &line(typed)).is_some() {
            typed += 1;
        }
        poll(&mut driver).unwrap();
    }
    assert_eq!(
        typed * BUFFER_BYTES,
        VIRTIO_CONSOLE_RECEIVE_BYTES + BUFFER_BYTES * VIRTIO_CONSOLE_BUFFERS
    );
    assert_eq!(driver.next_deadline(), None);
    let mut bytes = [0; BUFFER_BYTES];
    while seen < typed {
        assert_eq!(driver.read(&mut bytes), BUFFER_BYTES);
        assert_eq!(bytes.to_vec(), line(seen));
        seen += 1;
        assert!(seen + VIRTIO_CONSOLE_BUFFERS > typed || driver.next_deadline().is_some());
        poll(&mut driver).unwrap();
    }
    assert_eq!(driver.read(&mut bytes), 0);
}

#[test]
fn a_stalled_device_applies_backpressure() {
    let (device, mut driver) = rig();
    let bytes = [b'x'; 1000];
    let mut taken = 0;
    while let count @ 1.. = driver.write(&bytes) {
        taken += count;
    }
    let at_device = VIRTIO_CONSOLE_BUFFERS * BUFFER_BYTES;
    assert!(
        taken >= VIRTIO_CONSOLE_TRANSMIT_BYTES + at_device / 2,
        "{taken}"
    );
    let mut sent = 0;
    while let Some(request) = device.serve(1, &[]) {
        sent += request.readable.len();
        poll(&mut driver).unwrap();
    }
    assert_eq!(sent, taken);
}

#[test]
fn implausible_widths_are_ignored() {
    for columns in [0u32, 1, 19, 1001, 0xffff] {
        let device = FakeDevice::new(SIZE, &columns.to_le_bytes(), &[8, 8]);
        let (_, driver) = device.drive(ConsoleDriver::new(false)).unwrap();
        assert_eq!(Console::columns(&driver), None);
    }
    let device = FakeDevice::new(SIZE, &[80, 0], &[8, 8]);
    let (_, driver) = device.drive(ConsoleDriver::new(false)).unwrap();
    assert_eq!(Console::columns(&driver), None);
}

#[test]
fn rejects_missing_queues_and_invalid_completions() {
    for sizes in [&[][..], &[8], &[8, 0], &[3, 8]] {
        let device = FakeDevice::new(0, &[], sizes);
        let result = ConsoleDriver::new(false).attach(device.transport(), Instant::ZERO);
        assert!(result.is_err(), "{sizes:?}");
    }
    for (queue, id) in [(0, 99), (1, 0)] {
        let (device, mut driver) = rig();
        device.push_used(queue, id, 0);
        assert!(poll(&mut driver).is_err());
        driver.stop();
        driver.reclaim();
        assert!(Driver::console(&mut driver).is_none());
        assert_eq!(driver.write(b"into the void"), 13);
    }
}

fn agent_rig() -> (FakeDevice, ConsoleDriver) {
    let device = FakeDevice::new(MULTIPORT, &[0; 8], &[32; 10]);
    device.drive(ConsoleDriver::new(true)).unwrap()
}

fn send_control(device: &FakeDevice, (port, event): (u32, u16), name: &[u8]) {
    let message = [&port.to_le_bytes()[..], &event.to_le_bytes(), &[1, 0], name];
    device.complete(2, &device.take(2).unwrap(), &message.concat());
}

#[test]
fn the_agent_gets_its_named_port_and_there_is_no_shell() {
    let (device, mut driver) = agent_rig();
    send_control(&device, (1, 7), b"com.redhat.spice.0\0");
    send_control(&device, (2, 7), b"org.qemu.guest_agent.0\0");
    poll(&mut driver).unwrap();
    assert!(driver.console().is_none() && device.take(0).is_none() && device.take(4).is_none());
    device.complete(6, &device.take(6).unwrap(), b"{}");
    poll(&mut driver).unwrap();
    assert_eq!(driver.agent_port().unwrap().read(&mut [0; 9]), 2);
    driver.write(b"answer");
    assert_eq!(device.take(7).unwrap().readable, b"answer");
}

#[test]
fn control_messages_about_any_port_do_no_harm() {
    let (device, mut driver) = agent_rig();
    for round in 0..1000_u32 {
        let port = [0, 4, u32::MAX, 3, 1][round as usize % 5];
        send_control(&device, (port, round as u16 % 9), b"org.qemu.guest_agent.0");
        poll(&mut driver).unwrap();
    }
    let open = [4, 6, 8].map(|queue| device.take(queue).is_some());
    assert_eq!(open.iter().filter(|it| **it).count(), 1);
}
