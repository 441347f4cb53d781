//! The life cycle of devices: start, protocol error, reset, hot plug.

mod bus;
mod controllers;
mod ethernet_model;
mod intel_model;
mod models;
mod realtek_model;
mod usb_model;

use super::driver::VIRTIO_KINDS;
use super::entry::{DeviceStatus, DeviceView, DevicesView, ERRORS_EXPIRE_AFTER};
use super::interrupt_watchdog::SPURIOUS_MAX;
use super::platform::{InterruptSignal, PendingInterrupts, Platform};
use super::{Devices, DevicesSetup, ResetError};
use crate::pci::assign::BridgeWindows;
use crate::pci::config::{ConfigSpace, SharedRegisters};
use crate::pci::fake::{FakeConfig, FakeFunction, at, hot_plug_port};
use crate::pci::function::STATUS;
use crate::pci::hot_plug::LINK_SETTLE;
use crate::pci::msi::MsiMessage;
use crate::virtio::fake::FakeDevice;
use crate::virtio::transport::{EVENT_INDEX, QueueLayout};
use rayos_base::log::Level;
use rayos_base::network_port::Offload;
use rayos_base::registers::Registers;
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::MemoryError;
use std::boxed::Box;
use std::collections::BTreeSet;
use std::string::String;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::vec::Vec;

const BAR: u64 = 0xfe00_0000;
const NOW: Instant = Instant::ZERO;

/// A card's registers, 16 KiB of them, as QEMU lays them out.
struct FakeBar {
    device: FakeDevice,
    words: Mutex<[u32; 16]>,
    offset: usize,
    bytes: usize,
}

impl FakeBar {
    fn read(&self, offset: usize, size: usize) -> u32 {
        let mut transport = self.device.transport();
        let register = self.offset + offset;
        if self.device.state().is_gone || offset + size > self.bytes {
            return u32::MAX;
        }
        let words = self.words.lock().unwrap();
        let queue = words[5] as u16;
        match register {
            0x04 => (transport.offered_features() >> (32 * words[0])) as u32,
            0x12 => u32::from(transport.queues()),
            0x14 => u32::from(transport.status()),
            0x15 => u32::from(transport.config_generation()),
            0x18 => u32::from(transport.queue_size_max(queue)),
            0x1a => words[6],
            0x1e => u32::from(queue),
            0x2000.. if size == 1 => u32::from(transport.config_u8(register - 0x2000)),
            0x2000.. => u32::from(transport.config_u16(register - 0x2000)),
            _ => 0,
        }
    }

    fn write(&self, offset: usize, value: u32) {
        let mut transport = self.device.transport();
        let mut words = self.words.lock().unwrap();
        match self.offset + offset {
            0x00 => words[0] = value,
            0x14 => transport.set_status(value as u8),
            0x16 => words[5] = value,
            0x18 => words[4] = value,
            0x1a => words[6] = value,
            register @ 0x20..0x38 => words[8 + (register - 0x20) / 4] = value,
            0x1c => {
                let wide =
                    |index: usize| u64::from(words[index]) | u64::from(words[index + 1]) << 32;
                let layout = QueueLayout {
                    size: words[4] as u16,
                    descriptors: wide(8),
                    available: wide(10),
                    used: wide(12),
                };
                transport.start_queue(words[5] as u16, &layout).unwrap();
            }
            0x3000.. => transport.notify(value as u16),
            _ => {}
        }
    }
}

impl Registers for FakeBar {
    fn bytes(&self) -> usize {
        self.bytes
    }
    fn read_u8(&self, offset: usize) -> u8 {
        self.read(offset, 1) as u8
    }
    fn read_u16(&self, offset: usize) -> u16 {
        self.read(offset, 2) as u16
    }
    fn read_u32(&self, offset: usize) -> u32 {
        self.read(offset, 4)
    }
    fn write_u8(&self, offset: usize, value: u8) {
        self.write(offset, u32::from(value));
    }
    fn write_u16(&self, offset: usize, value: u16) {
        self.write(offset, u32::from(value));
    }
    fn write_u32(&self, offset: usize, value: u32) {
        self.write(offset, value);
    }
}

/// The fake platform's allocated vectors, injected interrupts and log.
#[derive(Default)]
struct PlatformState {
    vectors: Mutex<BTreeSet<u8>>,
    queues: AtomicU64,
    /// The number of interrupts that have arrived.
    count: AtomicU64,
    slots: AtomicU64,
    /// The state of the only INTx line.
    is_line_asserted: AtomicBool,
    is_line_masked: AtomicBool,
    log: Mutex<Vec<String>>,
}

struct FakePlatform {
    card: FakeDevice,
    shared: Arc<PlatformState>,
}

impl Platform for FakePlatform {
    fn map(&self, physical: u64, bytes: usize) -> Result<SharedRegisters, MemoryError> {
        let offset = physical
            .checked_sub(BAR)
            .ok_or(MemoryError::NoRegisters(physical))?;
        Ok(Arc::new(FakeBar {
            device: self.card.clone(),
            words: Mutex::default(),
            offset: offset as usize,
            bytes,
        }))
    }

    fn allocate_message(&mut self, _: &'static str, _: InterruptSignal) -> Option<MsiMessage> {
        let mut vectors = self.shared.vectors.lock().unwrap();
        let vector = (48..60).find(|vector| !vectors.contains(vector))?;
        vectors.insert(vector);
        Some(MsiMessage {
            address: 0xfee0_0000,
            data: u32::from(vector),
            vector,
        })
    }

    fn release_message(&mut self, message: MsiMessage) {
        assert!(self.shared.vectors.lock().unwrap().remove(&message.vector));
    }

    fn count(&self, _: &MsiMessage) -> u64 {
        self.shared.count.load(Relaxed)
    }

    fn connect_line(&mut self, _: u8) -> Option<u8> {
        Some(0)
    }

    fn unmask_line(&mut self, _: u8) {
        self.shared.is_line_masked.store(false, Relaxed);
    }

    fn take_signals(&mut self) -> PendingInterrupts {
        let has_line_interrupted = self.shared.is_line_asserted.load(Relaxed)
            && !self.shared.is_line_masked.swap(true, Relaxed);
        PendingInterrupts {
            lines: has_line_interrupted.into(),
            queues: self.shared.queues.swap(0, Relaxed),
            slots: self.shared.slots.swap(0, Relaxed),
            ..PendingInterrupts::default()
        }
    }

    fn delay(&self, _: Duration) {}

    fn log(&self, _: Instant, _: Level, text: core::fmt::Arguments<'_>) {
        self.shared.log.lock().unwrap().push(std::format!("{text}"));
    }
}

fn card() -> FakeFunction {
    let vendor = |kind: u32, length: u32| 0x09 | length << 16 | kind << 24;
    FakeFunction::new(0x1af4, 0x1041, 0x0200)
        .bar(4, 0, 0x4000, true)
        .capability(0x40, &[vendor(1, 16), 4, 0, 0x38])
        .capability(0x54, &[vendor(3, 16), 4, 0x1000, 1])
        .capability(0x64, &[vendor(4, 16), 4, 0x2000, 0x1000])
        .capability(0x74, &[vendor(2, 20), 4, 0x3000, 0x1000, 4])
        .capability(0x90, &[0x11 | 2 << 16, 4, 0x1800])
}

fn device_table(config: &FakeConfig, platform: Box<dyn Platform>) -> Devices {
    let setup = DevicesSetup {
        config: Box::new(config.clone()),
        access: "test",
        searches_root_buses: false,
        platform,
        windows: BridgeWindows::new(),
        kinds: VIRTIO_KINDS,
        mapped: Default::default(),
    };
    Devices::new(setup, NOW)
}

struct Rig {
    config: FakeConfig,
    card: FakeDevice,
    shared: Arc<PlatformState>,
    devices: Devices,
}

/// A machine whose slot holds the card, with everything started.
fn rig() -> Rig {
    rig_with(|_| {})
}

/// Like `rig`, after `firmware` has changed the configuration space.
fn rig_with(firmware: impl FnOnce(&FakeConfig)) -> Rig {
    let config = FakeConfig::with([
        (at(0, 0, 0), FakeFunction::new(0x8086, 1, 0x0600)),
        hot_plug_port(),
        (at(0, 31, 0), FakeFunction::new(0x8086, 2, 0x0106)),
    ]);
    config.space().plug(card());
    firmware(&config);
    let address = [0x52, 0x54, 0, 0, 0, 1, 1, 0, 1, 0, 0xdc, 5];
    let device = FakeDevice::new(EVENT_INDEX | 1 << 5 | 1 << 16, &address, &[64, 64]);
    let shared = Arc::new(PlatformState::default());
    let platform = FakePlatform {
        card: device.clone(),
        shared: shared.clone(),
    };
    let mut devices = device_table(&config, Box::new(platform));
    let steps = (0..20).take_while(|_| {
        devices.poll(NOW);
        !devices.is_scan_complete()
    });
    assert!(steps.count() < 19);
    Rig {
        config,
        card: device,
        shared,
        devices,
    }
}

impl Rig {
    fn row(&self, bus: u8, device: u8, function: u8) -> DeviceView {
        let mut view = Box::new(DevicesView::default());
        self.devices.fill_view(&mut view);
        let address = at(bus, device, function);
        let row = view.devices.iter().find(|row| row.address == address);
        row.unwrap().clone()
    }

    fn is_up(&mut self) -> bool {
        self.devices.network_port(0).unwrap().info().is_link_up
    }

    fn raise_slot_interrupt(&mut self) {
        self.shared.slots.store(1, Relaxed);
        self.devices.poll(NOW);
        self.devices.poll(NOW + LINK_SETTLE);
    }

    fn vectors(&self) -> usize {
        self.shared.vectors.lock().unwrap().len()
    }
}

#[test]
fn every_function_ends_driven_or_idle_with_a_reason() {
    let mut rig = rig();
    let states = [(0, 0, 0), (0, 31, 0)].map(|(bus, device, function)| {
        let row = rig.row(bus, device, function);
        (row.needs_driver, String::from(row.reason.as_str()))
    });
    assert_eq!(states[0], (false, "needs no driver".into()));
    let reason = "no driver; its disks cannot be used".into();
    assert_eq!(states[1], (true, reason));
    let card = rig.row(1, 0, 0);
    assert_eq!(
        (card.state, card.label, card.interrupts),
        (DeviceStatus::Driven, "eth0", "msi-x")
    );
    assert_eq!((card.driver, card.reason.as_str()), ("virtio-net", ""));
    assert!(rig.is_up());
    assert_eq!(rig.card.state().queues[0].notifications, 1);
    // A running device's configuration space is not read again.
    let reads = rig.config.space().reads;
    for _ in 0..100 {
        rig.devices.poll(NOW);
        rig.devices.prepare_sleep(NOW);
    }
    assert_eq!(rig.config.space().reads, reads);
}

#[test]
fn a_card_is_reset_after_a_protocol_error_and_disabled_after_too_many() {
    let mut rig = rig();
    for error in 1..=5 {
        rig.card.push_used(0, 9_999, 60);
        assert!(rig.devices.network_port(0).unwrap().receive().is_none());
        rig.devices.poll(NOW);
        let row = rig.row(1, 0, 0);
        assert_eq!(
            (row.state, row.errors, row.resets),
            (DeviceStatus::Driven, error, error)
        );
        assert_eq!(row.last_error, "used id");
        assert!(row.reason.as_str().contains("used id 9999 is out of range"));
        assert!(rig.is_up());
    }
    rig.card.push_used(0, 9_999, 60);
    assert!(rig.devices.network_port(0).unwrap().receive().is_none());
    rig.devices.poll(NOW);
    assert_eq!(rig.row(1, 0, 0).state, DeviceStatus::Failed);
    assert!(!rig.is_up());
    assert_eq!(rig.devices.reset(at(1, 0, 0), NOW), Ok(()));
    assert_eq!(rig.row(1, 0, 0).state, DeviceStatus::Driven);
    assert!(rig.is_up());
}

#[test]
fn rare_protocol_errors_never_disable_a_card() {
    let mut rig = rig();
    let mut now = NOW;
    for errors in 1..=10 {
        now = now + ERRORS_EXPIRE_AFTER;
        rig.card.push_used(0, 9_999, 60);
        assert!(rig.devices.network_port(0).unwrap().receive().is_none());
        rig.devices.poll(now);
        let row = rig.row(1, 0, 0);
        assert_eq!((row.state, row.errors), (DeviceStatus::Driven, errors));
    }
}

#[test]
fn repeated_hot_plug_of_a_card_leaks_nothing() {
    let mut rig = rig();
    let vectors = rig.vectors();

    for round in 0..20 {
        let frame = rig.devices.network_port(0).unwrap().take_frame(60).unwrap();
        rig.devices
            .network_port(0)
            .unwrap()
            .transmit(frame, Offload::None);

        match round % 2 {
            0 => rig.config.space().press(),
            _ => {
                rig.card.state().is_gone = true;
                rig.config.space().surprise_remove();
            }
        }
        rig.raise_slot_interrupt();

        let row = rig.row(1, 0, 0);
        let expected = ["eth0 was unplugged", "eth0 was removed without warning"][round % 2];
        assert_eq!(
            (row.state, row.reason.as_str()),
            (DeviceStatus::Gone, expected)
        );
        assert!(!rig.is_up());
        assert_eq!(rig.vectors(), vectors - 2);
        let error = rig.devices.reset(at(1, 0, 0), NOW);
        assert_eq!(error, Err(ResetError::Gone));

        rig.card.state().is_gone = false;
        rig.card.reset();
        rig.config.space().plug(card());
        rig.raise_slot_interrupt();
        assert_eq!(rig.row(1, 0, 0).label, "eth0");
        assert!(rig.is_up());
        assert_eq!(rig.vectors(), vectors);
        assert_eq!(rig.row(1, 0, 0).queues[0].in_flight, 64);
    }

    let log = rig.shared.log.lock().unwrap().join("\n");
    assert!(log.contains("eth0 was unplugged"), "{log}");
}

#[test]
fn a_card_that_vanishes_or_asks_for_a_reset_is_seen_within_a_second() {
    let mut rig = rig();
    let later = |seconds| NOW + Duration::from_secs(seconds);
    rig.card.state().status |= 64;
    rig.devices.poll(later(1));
    let row = rig.row(1, 0, 0);
    assert_eq!((row.state, row.resets), (DeviceStatus::Driven, 1));
    rig.card.state().is_gone = true;
    rig.devices.poll(later(2));
    assert_eq!(rig.row(1, 0, 0).state, DeviceStatus::Gone);
    assert_eq!(rig.devices.next_deadline(later(2)), Some(later(3)));
}

#[test]
fn a_virtio_card_is_polled_only_while_interrupts_that_it_owes_do_not_arrive() {
    let mut rig = rig();
    let mut now = NOW;
    let mut receive_for_five_seconds = |rig: &mut Rig, interrupts: u64| {
        for _ in 0..5 {
            rig.devices.prepare_sleep(now);
            rig.card.serve(0, &[0; 72]).unwrap();
            rig.shared.count.fetch_add(interrupts, Relaxed);
            now = now + Duration::from_secs(1);
            rig.devices.poll(now);
            let port = rig.devices.network_port(0).unwrap();
            let frame = port.receive().unwrap();
            port.recycle(frame);
        }
        let sleep = rig.devices.next_deadline(now).unwrap().since(now);
        (rig.row(1, 0, 0).interrupts, sleep.as_millis())
    };

    assert_eq!(receive_for_five_seconds(&mut rig, 0), ("polled", 1));
    assert_eq!(receive_for_five_seconds(&mut rig, 1), ("msi-x", 1000));
    rig.devices.network_port(0).unwrap().set_polled(true);
    assert_eq!(receive_for_five_seconds(&mut rig, 0), ("msi-x", 1000));
}

/// A machine whose INTx line is asserted, though not by the line's only card.
fn rig_with_stuck_line() -> Rig {
    let mut card = card();
    // Take MSI-X off the list of capabilities, and connect INTA to IRQ 11.
    card.bytes[0x34] = 0x74;
    card.set(0x3c, 1 << 8 | 11);
    let rig = rig_with(|config| config.space().plug(card));
    rig.shared.is_line_asserted.store(true, Relaxed);
    rig
}

impl Rig {
    /// Polls `count` times, beginning with a check. Returns the card's kind of interrupt.
    fn poll_after_check(&mut self, count: u16) -> &'static str {
        let now = self.devices.next_check;
        (0..count).for_each(|_| self.devices.poll(now));
        self.row(1, 0, 0).interrupts
    }

    /// Polls within one second, while the card asserts the line at one poll in `period`.
    fn poll_busy_card(&mut self, period: u16) -> &'static str {
        let now = self.devices.next_check;
        for poll in 1..=4 * SPURIOUS_MAX {
            // The status register says that there are capabilities, and whether INTx is asserted.
            let status = 1 << 4 | u16::from(poll % period == 0) << 3;
            self.config.write_u16(at(1, 0, 0), STATUS, status);
            self.devices.poll(now);
        }
        self.row(1, 0, 0).interrupts
    }
}

#[test]
fn a_stuck_line_is_masked_and_its_card_is_polled_until_a_reset() {
    let mut rig = rig_with_stuck_line();
    assert_eq!(rig.poll_after_check(SPURIOUS_MAX - 1), "intx");
    assert_eq!(rig.poll_after_check(1), "polled");
    assert!(rig.row(1, 0, 0).has_fallen_back && rig.is_up());
    assert!(rig.shared.is_line_masked.load(Relaxed));

    assert_eq!(rig.devices.reset(at(1, 0, 0), NOW), Ok(()));
    assert_eq!(rig.row(1, 0, 0).interrupts, "intx");
    assert!(!rig.shared.is_line_masked.load(Relaxed));
}

#[test]
fn a_line_is_stuck_only_if_nearly_all_of_its_interrupts_are_spurious() {
    let kinds = [1, 5, 50].map(|period| rig_with_stuck_line().poll_busy_card(period));
    assert_eq!(kinds, ["intx", "intx", "polled"]);
}

#[test]
fn bursts_of_spurious_interrupts_do_not_add_up() {
    let mut rig = rig_with_stuck_line();
    for is_asserted in [true, false, true] {
        rig.shared.is_line_asserted.store(is_asserted, Relaxed);
        assert_eq!(rig.poll_after_check(SPURIOUS_MAX - 1), "intx");
    }
}

#[test]
fn rejects_registers_outside_their_bar_and_names_the_field() {
    let mut rig = rig();
    rig.config.space().press();
    rig.raise_slot_interrupt();
    let mut broken = card();
    broken.set(0x40 + 8, 0x0001_0000);
    rig.config.space().plug(broken);
    rig.raise_slot_interrupt();
    let row = rig.row(1, 0, 0);
    assert_eq!(
        (row.state, row.last_error),
        (DeviceStatus::Failed, "capability's offset")
    );
    assert!(!rig.is_up());
    let error = rig.devices.reset(at(0, 31, 0), NOW);
    assert_eq!(error, Err(ResetError::NoDriver));
    let error = rig.devices.reset(at(9, 0, 0), NOW);
    assert_eq!(error, Err(ResetError::NoSuchDevice));
}

#[test]
fn what_the_firmware_left_enabled_is_turned_off() {
    let left = [
        ("D3", at(1, 0, 0), 0xa4, 3),
        ("MSI", at(1, 0, 0), 0xb2, 1),
        ("the card's ASPM", at(1, 0, 0), 0xd0, 3),
        ("the port's ASPM", at(0, 2, 0), 0x50, 3),
        ("DMA without a driver", at(0, 31, 0), 4, 4),
    ];
    let mut rig = rig_with(|config| {
        let card = card().capability(0xa0, &[1]).capability(0xb0, &[5]);
        config.space().plug(card.capability(0xc0, &[0x10]));
        for (_, address, offset, bits) in left {
            config.write_u16(address, offset, bits);
        }
    });
    for (name, address, offset, bits) in left {
        assert_eq!(rig.config.read_u16(address, offset) & bits, 0, "{name}");
    }
    assert!(rig.is_up());
}

#[test]
fn well_known_devices_without_a_driver_come_with_advice() {
    for (vendor, device, class, end) in [
        (0x8086, 0x9a0b, 0x0104, "SATA mode to AHCI"),
        (0x1d0f, 0xec20, 0x0200, "with virtio-net"),
        (0x1ae0, 0x0042, 0x0200, "nic-type=VIRTIO_NET"),
    ] {
        let rig = rig_with(|config| {
            config
                .space()
                .plug(FakeFunction::new(vendor, device, class))
        });
        let row = rig.row(1, 0, 0);
        assert!(row.needs_driver && row.reason.ends_with(end), "{row:?}");
    }
}

#[test]
fn a_bridge_is_not_reset() {
    let mut rig = rig();
    let result = rig.devices.reset(at(0, 2, 0), NOW);
    assert_eq!(result, Err(ResetError::NoDriver));
    assert_eq!(rig.row(0, 2, 0).state, DeviceStatus::Driven);
}
