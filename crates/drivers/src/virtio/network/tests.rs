//! Tests of a network port, with correct and faulty cards.

use super::NetworkCard;
use super::frames::{BufferPlan, FRAME_START, HEADER_START, buffer_bytes};
use crate::devices::driver::{DeviceEvent, Driver};
use crate::virtio::fake::FakeDevice;
use crate::virtio::transport::{EVENT_INDEX, StartError};
use core::iter::from_fn;
use rayos_base::limits::NETWORK_RECEIVE_FRAMES_MAX;
use rayos_base::network_port::{ChecksumStatus, NetworkPort, Offload};
use rayos_base::prng::Prng;
use rayos_base::time::Instant;

const CHECKSUM: u64 = 1;
const GUEST_CHECKSUM: u64 = 2;
const MTU: u64 = 1 << 3;
const MAC: u64 = 1 << 5;
const GUEST_TSO: u64 = 3 << 7;
const HOST_TSO: u64 = 3 << 11;
const STATUS: u64 = 1 << 16;
const ALL: u64 = CHECKSUM | GUEST_CHECKSUM | MTU | MAC | GUEST_TSO | HOST_TSO | STATUS;
const NOW: Instant = Instant::ZERO;

/// The card's configuration space: its address, status, number of queue pairs and MTU.
const CONFIG: [u8; 12] = [0x52, 0x54, 0, 1, 2, 3, 1, 0, 1, 0, 0xdc, 5];

fn device(features: u64) -> FakeDevice {
    FakeDevice::new(features | EVENT_INDEX, &CONFIG, &[256, 256])
}

fn attached(device: &FakeDevice) -> NetworkCard {
    let mut card = NetworkCard::new(0).unwrap();
    card.attach(device.transport(), NOW).unwrap();
    card
}

/// Delivers a frame with these header flags.
fn deliver(device: &FakeDevice, flags: u8, bytes: &[u8]) {
    let header = [flags, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0];
    device.serve(0, &[&header, bytes].concat()).unwrap();
}

#[test]
fn reports_its_address_mtu_and_offloads() {
    let device = device(ALL);
    let card = attached(&device);
    let facts = card.info();
    assert_eq!(facts.hardware_address, [0x52, 0x54, 0, 1, 2, 3]);
    assert_eq!(
        (facts.name, facts.mtu, facts.is_link_up),
        ("eth0", 1500, true)
    );
    assert!(facts.has_checksum_offload && facts.tso_bytes_max > 60_000);
    let plain = attached(&self::device(MAC)).info();
    assert!(!plain.has_checksum_offload && plain.tso_bytes_max == 0);
}

#[test]
fn forwards_a_frame_without_copying() {
    let device = device(ALL);
    let mut card = attached(&device);
    deliver(&device, 1, &[7; 60]);
    let frame = card.receive().unwrap();
    assert_eq!((frame.len(), frame.bytes()[59]), (60, 7));
    assert_eq!(frame.checksums, ChecksumStatus::Trusted);
    let at = frame.buffer().device_address();
    card.transmit(frame, Offload::None);
    card.flush();
    let request = device.take(1).unwrap();
    assert_eq!(
        (request.readable.len(), &request.readable[12..]),
        (72, &[7; 60][..])
    );
    device.complete(1, &request, &[]);
    assert_eq!(card.prepare_sleep(), Ok(false));
    // The freed buffer is reused for receiving.
    let mut seen = false;
    while let Some(request) = device.take(0) {
        seen |= request.writable[0].device_address == at + HEADER_START as u64;
    }
    assert!(seen);
    let counters = card.counters();
    assert_eq!((counters.received_bytes, counters.sent_bytes), (60, 60));
}

#[test]
fn steers_flows_to_extra_pairs_once_they_have_buffers_and_after_a_reset() {
    const PAIRS_AND_RSS: u64 = 1 << 17 | 1 << 22 | 1 << 60;
    let mut config = [&CONFIG[..], &[0, 0, 0, 0, 0, 40, 4, 0, 0xff, 1, 0, 0]].concat();
    config[8] = 3;
    let device = FakeDevice::new(MAC | PAIRS_AND_RSS, &config, &[256; 7]);
    let mut card = attached(&device);

    card.poll(NOW, DeviceEvent::default()).unwrap();
    assert!(device.take(6).is_none() && device.take(2).is_none());

    let pairs = card.spread_flows(2);
    for _ in 0..2 {
        card.poll(NOW, DeviceEvent::default()).unwrap();
        let command = device.take(6).unwrap();
        // Class, command, hash types, table mask, unclassified queue, table, transmit queues, key length.
        let expected = [
            4, 1, 0x3f, 0, 0, 0, 3, 0, 0, 0, 1, 0, 2, 0, 1, 0, 2, 0, 3, 0, 40,
        ];
        assert_eq!(command.readable[..expected.len()], expected);
        device.complete(6, &command, &[0]);

        device.complete(4, &device.take(4).unwrap(), &[0; 72]);
        assert!(card.receive().is_none() && pairs[0].with(|it| it.receive()).is_none());
        let frame = pairs[1].with(|it| it.receive()).unwrap();

        card.stop();
        let refused = pairs[0]
            .with(|it| it.transmit_borrowed(frame, 0))
            .unwrap_err();
        pairs[1].with(|it| it.recycle(refused));
        device.reset();
        card.reclaim();
        card.attach(device.transport(), NOW).unwrap();
    }

    assert_eq!(card.counters().received_frames, 2);
}

#[test]
fn checksum_flags_are_ignored_unless_negotiated() {
    let device = device(MAC);
    let mut card = attached(&device);
    deliver(&device, 3, &[0; 20]);
    assert_eq!(card.receive().unwrap().checksums, ChecksumStatus::Unchecked);
}

#[test]
fn a_coalesced_segment_arrives_in_one_buffer() {
    let device = device(ALL);
    let mut card = attached(&device);
    let segment = std::vec![9; 65_535 + 14];
    deliver(&device, 1, &segment);
    assert_eq!(card.receive().unwrap().bytes(), segment);
    // Equally large frames can be sent.
    assert_eq!(card.take_frame(65_535).unwrap().len(), 65_535);
    assert!(card.take_frame(70_000).is_none());
}

#[test]
fn runt_frames_are_counted_and_skipped() {
    let device = device(ALL);
    let mut card = attached(&device);
    for length in [0, 5, 12, 12 + 13] {
        device.serve(0, &std::vec![0; length]).unwrap();
    }
    deliver(&device, 0, &[1; 14]);
    assert_eq!(card.receive().unwrap().len(), 14);
    assert_eq!(card.counters().receive_errors, 4);
    assert!(card.receive().is_none());
    assert_eq!(card.poll(NOW, DeviceEvent::default()), Ok(()));
}

#[test]
fn sending_never_starves_the_receive_queue() {
    for features in [MAC, ALL] {
        let device = device(features);
        let mut card = attached(&device);
        let mut taken: Vec<_> = from_fn(|| card.take_frame(60)).collect();
        assert!(taken.len() >= 256, "{}", taken.len());
        // Receive and recycle a full queue repeatedly; no capacity is lost.
        for round in 0..3 {
            for _ in 0..NETWORK_RECEIVE_FRAMES_MAX {
                deliver(&device, 0, &[round; 60]);
            }
            for _ in 0..NETWORK_RECEIVE_FRAMES_MAX {
                let frame = card.receive().unwrap();
                card.recycle(frame);
            }
            assert_eq!(card.prepare_sleep(), Ok(false));
        }
        let count = taken.len();
        taken.drain(..).for_each(|frame| card.recycle(frame));
        assert!((0..count).all(|_| card.take_frame(60).map(|frame| taken.push(frame)).is_some()));
        assert!(card.take_frame(60).is_none());
    }
}

#[test]
fn notifies_once_per_batch_and_reclaims_buffers_on_demand() {
    let device = device(MAC | STATUS);
    let mut card = attached(&device);
    for round in 0..1_000 {
        for _ in 0..20 {
            let frame = card.take_frame(100).unwrap();
            card.transmit(frame, Offload::None);
        }
        card.flush();
        while device.serve(1, &[]).is_some() {}
        let next = device.state().queues[1].next_available;
        device.set_available_event(1, next);
        assert_eq!(device.notifications(1), round + 1);
    }
    assert_eq!(card.counters().sent_frames, 20_000);
}

#[test]
fn a_blocked_sender_is_woken_when_half_of_the_buffers_return() {
    let device = device(MAC);
    let mut card = attached(&device);
    while let Some(frame) = card.take_frame(60) {
        card.transmit(frame, Offload::None);
    }
    card.flush();
    assert_eq!(card.prepare_sleep(), Ok(false));
    let wanted = device.used_event(1).unwrap();
    assert!(wanted > 100, "{wanted}");
    for _ in 0..=wanted {
        device.serve(1, &[]).unwrap();
    }
    assert!(card.take_frame(60).is_some());
}

#[test]
fn rejects_an_invalid_configuration() {
    let refused = |features: u64, config: &[u8], sizes: &[u16]| {
        let device = FakeDevice::new(features, config, sizes);
        let mut card = NetworkCard::new(0).unwrap();
        match card.attach(device.transport(), NOW) {
            Err(StartError::Protocol(error)) => error.field_name(),
            other => panic!("{other:?}"),
        }
    };
    let with = |at: usize, value: u8| {
        let mut config = CONFIG;
        config[at] = value;
        config
    };
    assert_eq!(refused(ALL, &with(0, 1), &[8, 8]), "MAC address");
    assert_eq!(refused(ALL, &[0; 12], &[8, 8]), "MAC address");
    assert_eq!(refused(ALL, &[], &[8, 8]), "MAC address");
    let mut narrow = with(11, 0);
    narrow[10] = 67;
    assert_eq!(refused(ALL, &narrow, &[8, 8]), "mtu");
    assert_eq!(refused(ALL, &CONFIG, &[7, 8]), "queue size");
    let unstable = device(ALL);
    unstable.state().is_config_unstable = true;
    let mut card = NetworkCard::new(0).unwrap();
    let error = card.attach(unstable.transport(), NOW).unwrap_err();
    assert!(
        matches!(error, StartError::Protocol(error) if error.field_name() == "config generation")
    );
}

#[test]
fn reports_missing_features_and_queues() {
    let attach = |device: &FakeDevice| {
        let mut card = NetworkCard::new(0).unwrap();
        card.attach(device.transport(), NOW).unwrap_err()
    };
    assert!(matches!(attach(&device(STATUS)), StartError::Lacks(_)));
    let legacy = device(ALL);
    legacy.state().offered = ALL;
    assert!(matches!(attach(&legacy), StartError::Lacks(_)));
    let rejecting = device(ALL);
    rejecting.state().refuses_features = true;
    assert_eq!(attach(&rejecting), StartError::FeaturesRefused);
    let gone = device(ALL);
    gone.state().is_gone = true;
    assert_eq!(attach(&gone), StartError::Gone);
    let half = FakeDevice::new(ALL, &CONFIG, &[256]);
    assert_eq!(attach(&half), StartError::NoQueue(1));
    assert!(NetworkCard::new(99).is_none());
}

#[test]
fn a_protocol_error_stops_the_port_until_reattached_and_leaks_nothing() {
    let device = device(ALL);
    let mut card = attached(&device);
    let sent = card.take_frame(60).unwrap();
    card.transmit(sent, Offload::None);
    device.push_used(0, 4_000, 60);
    assert!(card.receive().is_none());
    let error = card.poll(NOW, DeviceEvent::default()).unwrap_err();
    assert_eq!(error.field_name(), "used id");
    let refused = card.take_frame(60).unwrap();
    card.transmit(refused, Offload::None);
    assert_eq!(card.counters().send_refused, 1);
    card.stop();
    assert!(!card.info().is_link_up);
    device.reset();
    card.reclaim();
    card.attach(device.transport(), NOW).unwrap();
    assert!(card.info().is_link_up);
    let count = from_fn(|| device.take(0)).count();
    assert_eq!(count, NETWORK_RECEIVE_FRAMES_MAX);
    assert_eq!(from_fn(|| card.take_frame(60)).count(), 256);
}

#[test]
fn sends_nothing_while_the_link_is_down() {
    let device = device(ALL);
    let mut card = attached(&device);
    device.state().config[6] = 0;
    let changed = DeviceEvent {
        has_config_changed: true,
    };
    card.poll(NOW, changed).unwrap();
    assert!(!card.info().is_link_up);
    let frame = card.take_frame(60).unwrap();
    card.transmit(frame, Offload::None);
    assert_eq!(card.counters().send_refused, 1);
    device.state().config[6] = 1;
    card.poll(NOW, changed).unwrap();
    assert!(card.info().is_link_up);
}

#[test]
fn a_small_machine_gets_fewer_buffers_and_a_tiny_one_small_ones() {
    let plan = BufferPlan {
        packet_bytes: 1500,
        receives_large: true,
        sends_large: true,
        receive: 256,
        send_small: 256,
        send_large: 64,
    };
    assert_eq!(plan.shrink_to_fit(1 << 30), plan);
    let small = plan.shrink_to_fit(50 << 20);
    assert!(small.receives_large && small.receive < 256);
    let tiny = plan.shrink_to_fit(2 << 20);
    assert!(!tiny.receives_large && !tiny.sends_large && tiny.receive >= 16);
}

#[test]
fn a_jumbo_card_gets_buffers_for_its_frames() {
    let mut config = CONFIG;
    config[10..].copy_from_slice(&9_000u16.to_le_bytes());
    let device = FakeDevice::new(MAC | MTU, &config, &[64, 64]);
    let mut card = attached(&device);
    assert_eq!(card.info().mtu, 9_000);
    let capacity = device.take(0).unwrap().writable[0].bytes as usize;
    assert!(capacity >= buffer_bytes(9_000) - FRAME_START + 12);
    assert!(card.take_frame(9_014).is_some());
}

#[test]
fn random_data_from_the_card_ends_in_frames_or_a_protocol_error() {
    let mut prng = Prng::new(5);
    for _ in 0..150 {
        let device = device(MAC | GUEST_CHECKSUM);
        let mut card = attached(&device);
        for _ in 0..40 {
            let id = prng.below(300) as u32;
            match prng.below(5) {
                0 => device.push_used(0, id, prng.below(5_000) as u32),
                1 => device.push_used(1, id, prng.below(3) as u32),
                2 => device.set_used_index(0, prng.next_u64() as u16),
                3 => deliver(&device, prng.next_u64() as u8, &[1; 30]),
                _ => {
                    if let Some(frame) = card.take_frame(60) {
                        card.transmit(frame, Offload::None);
                    }
                    card.flush();
                }
            }

            while let Some(frame) = card.receive() {
                card.recycle(frame);
            }

            if card.prepare_sleep().is_err() || card.poll(NOW, DeviceEvent::default()).is_err() {
                card.stop();
                device.reset();
                card.reclaim();
                card.attach(device.transport(), NOW).unwrap();
            }
        }
    }
}
