//! PCI tests with valid, malformed and random configuration spaces.

use super::assign::{BridgeWindow, BridgeWindows, assign_bars, bridge_windows};
use super::bars;
use super::config::ConfigSpace;
use super::enumerate::visit_functions;
use super::fake::{FakeConfig, FakeFunction, at, hot_plug_port};
use super::function::{Capabilities, HeaderType, PciFunction, VENDOR};
use super::hot_plug::{HotPlugSlot, LINK_SETTLE, SlotEvent};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use std::vec::Vec;

fn found(config: &dyn ConfigSpace) -> Vec<PciFunction> {
    let mut found = Vec::new();
    visit_functions(config, true, &mut |function| found.push(function));
    found
}

fn device() -> FakeFunction {
    FakeFunction::new(0x8086, 1, 0x0200)
}

#[test]
fn functions_are_found_behind_bridges_and_beside_each_other() {
    let mut first = device();
    first.bytes[0x0e] = 0x80;
    let config = FakeConfig::with([
        (at(0, 0, 0), first),
        (at(0, 0, 3), device()),
        (at(0, 1, 5), device()),
        (at(0, 2, 0), device().bridge(0, 1, 3)),
        (at(1, 4, 0), device().bridge(0, 2, 2)),
        (at(2, 31, 0), device()),
        (at(3, 0, 0), device()),
        (at(128, 5, 0), device()),
    ]);
    let addresses: Vec<_> = found(&config)
        .iter()
        .map(|f| std::format!("{}", f.address))
        .collect();
    // Devices without function 0, and a bridge's spare buses, are not enumerated. Bus 128 is a second root.
    assert_eq!(
        addresses,
        [
            "00:00.0", "00:00.3", "00:02.0", "01:04.0", "02:1f.0", "80:05.0"
        ]
    );
}

#[test]
fn a_cycle_of_bridges_is_scanned_once() {
    let config = FakeConfig::with([
        (at(0, 0, 0), device().bridge(0, 1, 255)),
        (at(0, 1, 0), device().bridge(0, 1, 255)),
        (at(1, 0, 0), device().bridge(1, 1, 9)),
        (at(1, 1, 0), device().bridge(1, 0, 9)),
        (at(1, 2, 0), device().bridge(7, 2, 9)),
        (at(1, 3, 0), device().bridge(1, 9, 3)),
    ]);
    assert_eq!(found(&config).len(), 6);
}

#[test]
fn a_malformed_capability_list_terminates() {
    let circle = device().capability(0x40, &[0x09]).capability(0x50, &[0x10]);
    let mut own = device().capability(0x60, &[0x09]);
    own.set(0x60, 0x6009);
    let mut into_header = device().capability(0x60, &[0x09]);
    into_header.set(0x60, 0x1009);
    let mut at_the_end = device().capability(0xfc, &[0xfc09]);
    at_the_end.set(0xfc, 0xfc09);
    let mut closed = circle.clone();
    closed.set(0x40, 0x5009);
    for (function, min, max) in [
        (circle, 2, 2),
        (closed, 2, 48),
        (own, 1, 48),
        (into_header, 1, 1),
        (at_the_end, 1, 48),
    ] {
        let config = FakeConfig::with([(at(0, 0, 0), function)]);
        let function = PciFunction::read(&config, at(0, 0, 0)).unwrap();
        let count = Capabilities::read(&config, &function).iter().count();
        assert!((min..=max).contains(&count), "{count}");
    }
}

#[test]
fn bars_are_sized_and_restored() {
    let fake = device()
        .bar(0, 0xfeb0_0000, 0x1000, false)
        .bar(4, 0x8_0000_4000, 0x4000, true);
    let config = FakeConfig::with([(at(0, 3, 0), fake.clone())]);
    let function = PciFunction::read(&config, at(0, 3, 0)).unwrap();
    let sized = bars::probe_all(&config, &function);
    let seen: Vec<_> = sized
        .iter()
        .map(|bar| (bar.index, bar.start, bar.bytes))
        .collect();
    assert_eq!(seen, [(0, 0xfeb0_0000, 0x1000), (4, 0x8_0000_4000, 0x4000)]);
    let left = config.space().functions[&at(0, 3, 0).index()].bytes;
    assert_eq!(left, fake.bytes);
    // Without sizing, a BAR's size is bounded by its alignment.
    let assigned = bars::read_assigned(&config, &function);
    assert_eq!((assigned.len(), assigned[1].bytes), (2, 0x4000));
    assert!(assigned[0].bytes >= 0x1000);
}

#[test]
fn a_bar_that_decodes_fewer_than_64_bits_is_sized() {
    for (start, bytes, high_bits) in [(0xc000_2000, 0x2000, 0), (1 << 35, 1 << 33, 0x3ff)] {
        let mut fake = device().bar(0, start, bytes, true);
        fake.high_bits = high_bits;
        let config = FakeConfig::with([(at(0, 3, 0), fake)]);
        let sized = bars::probe_all(&config, &found(&config)[0]);
        assert_eq!((sized[0].start, sized[0].bytes), (start, bytes));
    }
}

#[test]
fn a_function_without_addresses_is_placed_in_the_bridges_windows() {
    let mut bridge = device().bridge(0, 1, 1);
    bridge.set(0x20, 0xfe10_fe00);
    bridge.set(0x24, 0x0011_0001);
    bridge.set(0x28, 8);
    bridge.set(0x2c, 8);
    let card = device().bar(1, 0, 0x1000, false).bar(4, 0, 0x4000, true);
    let config = FakeConfig::with([(at(0, 2, 0), bridge), (at(1, 0, 0), card)]);

    let bridge = PciFunction::read(&config, at(0, 2, 0)).unwrap();
    let windows = bridge_windows(&config, &bridge);
    let window = |start, end, is_prefetchable| BridgeWindow {
        start,
        end,
        is_prefetchable,
    };
    assert_eq!(
        &windows[..],
        [
            window(0xfe00_0000, 0xfe20_0000, false),
            window(0x8_0000_0000, 0x8_0020_0000, true)
        ]
    );

    let function = PciFunction::read(&config, at(1, 0, 0)).unwrap();
    let mut sized = bars::probe_all(&config, &function);
    let is_taken = |start: u64, _: u64| (start == 0xfe00_0000).then_some(0xfe00_0800);
    assert!(assign_bars(
        &config, &function, &mut sized, &windows, &is_taken
    ));
    let starts: Vec<_> = sized.iter().map(|bar| bar.start).collect();
    assert_eq!(starts, [0xfe00_1000, 0x8_0000_0000]);
    assert_eq!(bars::probe_all(&config, &function), sized);

    let mut again = sized.clone();
    assert!(!assign_bars(
        &config,
        &function,
        &mut again,
        &BridgeWindows::new(),
        &|_, _| None
    ));
}

#[test]
fn a_function_that_is_reset_by_leaving_d3_gets_its_addresses_back() {
    let fake = |start, state| {
        device()
            .bar(0, start, 0x1000, true)
            .capability(0x40, &[1, state])
    };
    let config = FakeConfig::with([(at(0, 0, 0), fake(0x8_1000_0000, 3))]);
    let function = found(&config)[0];
    super::power::wake(&config, &function, &|span| {
        assert_eq!(
            (config.read_u16(function.address, 0x44), span.as_millis()),
            (0, 10)
        );
        config.space().functions.insert(0, fake(0, 0));
    });
    assert_eq!(
        config.space().functions[&0].bytes,
        fake(0x8_1000_0000, 0).bytes
    );
}

fn slot(has_card: bool) -> (FakeConfig, HotPlugSlot) {
    let config = FakeConfig::with([hot_plug_port()]);
    if has_card {
        config.space().plug(device());
    }
    let bridge = PciFunction::read(&config, at(0, 2, 0)).unwrap();
    let capabilities = Capabilities::read(&config, &bridge);
    let slot = HotPlugSlot::find(&config, &bridge, &capabilities).unwrap();
    slot.enable_events(&config);
    (config, slot)
}

#[test]
fn a_card_is_released_after_the_button_and_can_be_replugged() {
    let (config, mut slot) = slot(true);
    let now = Instant::ZERO;
    assert_eq!(slot.poll(&config, now), None);
    config.space().press();
    assert_eq!(slot.poll(&config, now), Some(SlotEvent::UnplugRequested));
    slot.release(&config);
    assert!(PciFunction::read(&config, at(1, 0, 0)).is_none());
    assert_eq!(slot.poll(&config, now), None);
    config.space().plug(device());
    assert_eq!(slot.poll(&config, now), None);
    let now = now + LINK_SETTLE;
    assert_eq!(slot.poll(&config, now), Some(SlotEvent::Plugged));
    assert_eq!(slot.poll(&config, now), None);
}

#[test]
fn a_surprise_removal_is_detected() {
    let (config, mut slot) = slot(true);
    config.space().surprise_remove();
    assert_eq!(slot.poll(&config, Instant::ZERO), Some(SlotEvent::Removed));
    assert_eq!(slot.poll(&config, Instant::ZERO), None);
    config.space().plug(device());
    assert_eq!(slot.poll(&config, Instant::ZERO), None);
    let later = Instant::ZERO + LINK_SETTLE;
    assert_eq!(slot.poll(&config, later), Some(SlotEvent::Plugged));
}

#[test]
fn a_new_card_is_used_only_when_its_link_has_settled_and_it_is_ready() {
    let (config, mut slot) = slot(false);
    let mut poll = |millis| slot.poll(&config, Instant::ZERO + Duration::from_millis(millis));
    let port = at(0, 2, 0);
    let card = at(1, 0, 0);
    config.write_u32(port, 0x4c, 1 << 20);
    config.space().plug(device());
    assert_eq!((poll(0), poll(500)), (None, None), "the link is down");
    config.write_u16(port, 0x52, 1 << 13);
    assert_eq!(poll(599), None, "the link is new");
    config.write_u32(card, 0, 0xffff_0001);
    config.space().press();
    assert_eq!(poll(600), None, "the card asks for a retry");
    config.write_u32(card, 0, 0x8086);
    assert_eq!(poll(610), Some(SlotEvent::Plugged));
    assert_eq!(poll(620), Some(SlotEvent::UnplugRequested));
}

#[test]
fn an_unresponsive_card_times_out() {
    let (config, mut slot) = slot(false);
    config.space().plug(device());
    config.space().functions.remove(&at(1, 0, 0).index());
    assert_eq!(slot.poll(&config, Instant::ZERO), None);
    assert!(slot.next_deadline().is_some());
    let late = Instant::ZERO + Duration::from_secs(2);
    assert_eq!(slot.poll(&config, late), Some(SlotEvent::Unresponsive));
    assert_eq!(slot.poll(&config, late), None);
}

#[test]
fn scanning_random_configuration_spaces_terminates() {
    let mut prng = Prng::new(17);
    for _ in 0..300 {
        let mut functions = Vec::new();
        for _ in 0..1 + prng.below(40) {
            let mut noise = device();
            prng.fill(&mut noise.bytes);
            noise.sizes = core::array::from_fn(|_| prng.next_u64() >> prng.below(64));
            if prng.one_in(2) {
                // Force a valid header type, so that enumeration is more likely to follow bridges and capabilities.
                noise.bytes[0x0e] &= 0x81;
                noise.bytes[0x06] |= 0x10;
                noise.bytes[0x18] = prng.below(3) as u8;
                noise.bytes[0x19] = prng.below(4) as u8;
            }
            let address = at(
                prng.below(4) as u8,
                prng.below(32) as u8,
                prng.below(8) as u8,
            );
            functions.push((address, noise));
        }

        let config = FakeConfig::with(functions);
        for function in found(&config) {
            let capabilities = Capabilities::read(&config, &function);
            let _ = capabilities.find(VENDOR);
            let mut sized = bars::probe_all(&config, &function);
            bars::read_assigned(&config, &function);
            let windows = bridge_windows(&config, &function);
            assign_bars(&config, &function, &mut sized, &windows, &|_, _| None);
            if function.header == HeaderType::Bridge
                && let Some(mut slot) = HotPlugSlot::find(&config, &function, &capabilities)
            {
                slot.poll(&config, Instant::ZERO);
                slot.release(&config);
            }
        }

        assert!(config.space().reads < 200_000);
    }
}
