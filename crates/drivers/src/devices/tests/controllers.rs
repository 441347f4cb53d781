//! Controller drivers against working, faulty and disappearing devices.

mod cards;
mod disk_models;
mod disks;

use super::bus::{BASE, Board, Model};
use super::ethernet_model::{ECM, JAMMED, NCM, NO_CABLE};
use super::intel_model::{IntelCard, LeftIn};
use super::models::{Ahci, E1000, Nvme, VirtioScsi, Vmxnet3};
use super::realtek_model::Realtek;
use super::usb_model::{DISK, HUB, KEYBOARD, TYPED, Usb};
use super::*;
use crate::controller::MODEL_ONLY;
use crate::pci::function::{COMMAND_MASTER, PciFunction};
use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskOperation::{self, Flush, Read, Write};
use rayos_base::disk::{DiskError, DiskPayload, DiskRequest, DiskSegments};
use rayos_base::input::Keymap;
use rayos_base::limits::DISKS_MAX;
use rayos_platform::memory::allocate_buffer;
use std::ops::Range;

const FAULTS: u64 = 10_000;
const BUFFERS: usize = 4;
const BUFFER_BYTES: usize = 5 * 4096;

struct Pc {
    board: Board,
    config: FakeConfig,
    devices: Devices,
    now: Instant,
    /// Buffers that are not in flight.
    buffers: Vec<Buffer>,
    ranges: Vec<Range<u64>>,
    results: Vec<Result<(), DiskError>>,
    frames: Vec<usize>,
    keys: Vec<(u16, i32)>,
}

fn function(vendor: u16, device: u16, class: u32, bar: usize) -> FakeFunction {
    let mut function = FakeFunction::new(vendor, device, 0).bar(bar, BASE, 0x4000, false);
    function.set(8, class << 8);
    function.capability(0xa0, &[5])
}

fn nvme() -> Pc {
    Pc::new(function(1, 1, 0x01_0802, 0), Nvme::default())
}

fn ahci() -> Pc {
    Pc::new(function(1, 1, 0x01_0601, 5), Ahci)
}

fn usb(devices: Vec<Vec<u8>>) -> Pc {
    Pc::new(function(1, 1, 0x0c_0330, 0), Usb::with(devices))
}

fn usb_disk_and_keyboard() -> Pc {
    usb(vec![DISK.into(), KEYBOARD.into()])
}

fn intel(device: u16, mac: E1000) -> Pc {
    let left_in = match mac {
        E1000::I225 => LeftIn::PowerDown,
        _ => LeftIn::Order,
    };
    intel_card(device, IntelCard::new(mac, left_in))
}

fn intel_card(device: u16, model: IntelCard) -> Pc {
    let mut function = function(0x8086, device, 0x02_0000, 0);
    function.set(8, 0x0200_0003);
    Pc::new(function.bar(0, BASE, 0x2_0000, false), model)
}

const REALTEKS: [(u16, u32); 4] = [
    (0x8168, Realtek::RTL8168E),
    (0x8168, Realtek::RTL8168H),
    (0x8125, Realtek::RTL8125B),
    (0x8125, Realtek::RTL8125D),
];

fn realtek(device: u16, model: Realtek) -> Pc {
    let function = function(0x10ec, device, 0x02_0000, 0);
    Pc::new(function.bar(2, BASE, 0x1_0000, false), model)
}

fn realteks() -> [Pc; 4] {
    REALTEKS.map(|(device, revision)| realtek(device, Realtek::new(revision)))
}

fn scsi() -> Pc {
    let mut function = card().bar(4, BASE, 0x4000, true);
    function.set(0, 0x1048_1af4);
    function.set(0x94, 0x1804);
    Pc::new(function, VirtioScsi::default())
}

impl Pc {
    fn new(function: FakeFunction, model: impl Model + 'static) -> Self {
        Self::on_board(function, Board::new(Box::new(model)))
    }

    fn on_board(function: FakeFunction, board: Board) -> Self {
        let config = FakeConfig::with([(at(0, 0, 0), function)]);
        let buffers: Vec<_> = (0..BUFFERS)
            .map(|_| allocate_buffer(BUFFER_BYTES).unwrap())
            .collect();
        let ranges = buffers
            .iter()
            .map(Buffer::device_address)
            .map(|it| it..it + BUFFER_BYTES as u64)
            .collect();
        let mut pc = Self {
            devices: device_table(&config, Box::new(board.clone())),
            board,
            config,
            now: NOW,
            buffers,
            ranges,
            results: Vec::new(),
            frames: Vec::new(),
            keys: Vec::new(),
        };
        pc.run_until_idle();
        pc
    }

    fn view(&self) -> Box<DevicesView> {
        let mut view = Box::default();
        self.devices.fill_view(&mut view);
        view
    }

    /// Ends a tick, lets the device work, sleeps, and begins the next tick.
    fn tick(&mut self) {
        let has_more = self.devices.prepare_sleep(self.now);
        if self
            .config
            .space()
            .functions
            .values()
            .any(|it| it.get(4) as u16 & COMMAND_MASTER != 0)
        {
            let (bus, model) = &mut *self.board.lock();
            bus.writable.clone_from(&self.ranges);
            for memory in self
                .devices
                .controllers
                .iter()
                .flat_map(|it| it.host.memory.borrow().clone())
            {
                bus.writable.push(
                    memory.device_address()..memory.device_address() + memory.size_bytes() as u64,
                );
            }
            model.step(bus);
        }

        self.now = if has_more || self.board.lock().0.is_interrupting {
            self.now + Duration::from_millis(1)
        } else {
            self.devices.next_deadline(self.now).unwrap()
        };

        self.devices.poll(self.now);
        self.devices
            .route_input(Keymap::Us, &mut |key| self.keys.push((key.code, key.value)));

        for index in 0..DISKS_MAX {
            while let Some(done) = self.devices.disk(index).and_then(|it| it.completed()) {
                self.results.push(done.result);
                self.reclaim(done.request.data);
            }
        }

        while let Some(port) = self.devices.network_port(0)
            && let Some(frame) = port.receive()
        {
            self.frames.push(frame.len());
            port.recycle(frame);
        }
    }

    fn reclaim(&mut self, data: DiskPayload) {
        if let DiskPayload::Many(mut segments) = data {
            self.buffers
                .extend(std::iter::from_fn(|| Some(segments.0.pop()?.0)));
        }
    }

    fn until(&mut self, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..10_000 {
            self.tick();
            if is_done(self) {
                return;
            }
        }
        panic!("it never ends: {:?}", self.view());
    }

    fn run_until_idle(&mut self) {
        self.until(
            |Self {
                 devices, buffers, ..
             }| {
                let is_probed = devices.controllers.iter().all(|it| it.host.is_probed());
                is_probed
                    && devices.is_scan_complete()
                    && !devices.has_changes
                    && buffers.len() == BUFFERS
            },
        );
    }

    /// Submits a request with segments of `sizes` sectors, if a disk and buffers are available.
    fn submit(&mut self, operation: DiskOperation, sector: u64, sizes: &[usize]) {
        let index = (0..DISKS_MAX).find(|it| self.devices.disk(*it).is_some());
        let Some(index) = index.filter(|_| self.buffers.len() >= sizes.len()) else {
            return;
        };
        let mut segments = Box::<DiskSegments>::default();
        sizes.iter().for_each(|it| {
            segments
                .push(self.buffers.pop().unwrap(), it * 512)
                .unwrap()
        });
        let sectors = sizes.iter().sum::<usize>() as u64;
        let data = DiskPayload::Many(segments);
        if let Err((error, request)) = self.devices.disk(index).unwrap().submit(DiskRequest {
            tag: 0,
            operation,
            sector,
            sectors,
            data,
        }) {
            self.results.push(Err(error));
            self.reclaim(request.data);
        }
    }

    fn load(&mut self) {
        self.submit(Write, 3, &[1]);
        self.submit(Read, 8, &[1, 1]);
        self.send(99);
    }

    fn send(&mut self, bytes: usize) {
        if let Some(port) = self.devices.network_port(0)
            && let Some(frame) = port.take_frame(bytes)
        {
            port.transmit(frame, Offload::None);
            port.flush();
        }
    }

    fn assert_works(&mut self) {
        self.run_until_idle();
        // An NCM adapter announces its link after it has started.
        self.tick();
        (self.results, self.frames) = Default::default();
        self.load();
        self.run_until_idle();
        assert!(
            self.results == [Ok(()); 2] || self.frames == [99],
            "{:?} {:?}",
            self.results,
            self.view()
        );
        assert_eq!(self.board.lock().0.stray_accesses, 0);
    }

    fn replug(&mut self) {
        let mut functions = std::mem::take(&mut self.config.space().functions);
        self.board.lock().0.is_unplugged = true;
        self.until(|pc| pc.devices.controllers.is_empty() && pc.buffers.len() == BUFFERS);
        functions.values_mut().for_each(|it| it.bytes[4] = 0);
        self.config.space().functions = functions;
        {
            let (bus, model) = &mut *self.board.lock();
            bus.is_unplugged = false;
            model.reset(bus);
        }
        self.devices.add(
            PciFunction::read(&self.config, at(0, 0, 0)).unwrap(),
            self.now,
        );
    }

    /// After each series of faults, all requests complete, and a reset or a new card restores service.
    fn survives_faults(mut self, names: &[&str]) {
        let mut round = 0;
        let mut counted = 0;
        while self.board.lock().0.faults < FAULTS {
            round += 1;
            self.board.lock().0.fault_rate = Some([2, 4, 8, 16, 64][round % 5]);
            for _ in 0..300 {
                if self.devices.controllers.is_empty() {
                    counted += self.view().devices[0].errors;
                    self.devices.reset(at(0, 0, 0), self.now).unwrap();
                }
                self.load();
                self.tick();
            }
            self.board.lock().0.fault_rate = None;
            self.board.lock().0.stray_accesses = 0;
            self.devices.reset(at(0, 0, 0), self.now).unwrap();
            self.assert_works();
            counted += self.view().devices[0].errors;
            self.load();
            self.replug();
            self.assert_works();
        }
        let log = self.board.lock().0.log.join("\n");
        println!("{FAULTS} lies in {round} rounds, {counted} protocol errors");
        assert!(counted > FAULTS / 100);
        names
            .iter()
            .for_each(|name| assert!(log.contains(name), "nobody has named {name}"));
    }
}

#[test]
fn nvme_survives_faults() {
    nvme().survives_faults(&[
        "completed command",
        "doorbell stride",
        "capacity",
        "command timed out",
    ]);
}

#[test]
fn ahci_survives_faults() {
    ahci().survives_faults(&["running commands", "port interrupt status", "disk status"]);
}

#[test]
fn virtio_scsi_survives_faults() {
    scsi().survives_faults(&["used id", "response code"]);
}

#[test]
fn usb_survives_faults() {
    usb_disk_and_keyboard().survives_faults(&[
        "transfer status",
        "event type",
        "status tag",
        "descriptor type",
        "slot number",
    ]);
}

#[test]
fn usb_ethernet_survives_faults() {
    for adapter in [ECM, NCM] {
        usb(vec![adapter.into()]).survives_faults(&["transfer residue", "transfer status"]);
    }
}

#[test]
fn usb_ethernet_carries_frames_of_every_length_alone_and_in_bursts() {
    for adapter in [ECM, NCM] {
        let mut pc = usb(vec![adapter.into()]);
        pc.assert_works();
        assert_eq!(pc.view().units[1].reason == MODEL_ONLY, adapter == NCM);
        let info = pc.devices.network_port(0).unwrap().info();
        assert_eq!(info.hardware_address, [2, 0xa0, 0xb0, 0, 0, 1]);
        let lengths: Vec<_> = (14..=1518).collect();
        for burst in lengths.chunks(1).chain(lengths.chunks(100)) {
            pc.frames.clear();
            burst.iter().for_each(|it| pc.send(*it));
            pc.until(|pc| pc.frames == burst);
        }
    }
}

#[test]
fn usb_ethernet_waits_for_its_link_and_a_jam_resets_only_the_adapter() {
    let mut pc = usb(vec![ECM.into()]);
    let allocations = |pc: &Pc| pc.devices.controllers[0].host.memory.borrow().len();
    let before = allocations(&pc);
    for (fault, has_link, errors) in [(NO_CABLE, false, 0), (JAMMED, true, 1)] {
        pc.board.lock().0.set(fault, 1);
        (0..2).for_each(|_| pc.send(99));
        let end = pc.now + Duration::from_secs(30);
        pc.until(|pc| pc.now > end);
        assert_eq!(
            pc.devices.network_port(0).unwrap().info().is_link_up,
            has_link
        );
        pc.board.lock().0.set(fault, 0);
        pc.assert_works();
        let view = pc.view();
        assert_eq!((view.units[1].errors, view.devices[0].resets), (errors, 0));
    }
    assert_eq!(allocations(&pc), before);
}

#[test]
fn a_usb_adapter_without_a_data_interface_or_an_address_is_refused() {
    for (at, reason) in [(13, "lacks a data interface"), (17, "hardware address")] {
        let mut descriptors = ECM.to_vec();
        descriptors[at] = 1;
        assert!(
            usb(vec![descriptors]).view().units[1]
                .reason
                .contains(reason)
        );
    }
}

#[test]
fn each_usb_adapter_gets_a_port_and_one_too_many_harms_no_other() {
    let mut pc = usb(vec![ECM.into(); 5]);
    pc.devices.reset(at(0, 0, 0), pc.now).unwrap();
    pc.assert_works();
    let view = pc.view();
    let names: Vec<_> = view.units[1..].iter().map(|it| it.label).collect();
    assert_eq!(names, ["eth0", "eth1", "eth2", "eth3", ""]);
    assert!(view.units[5].reason.contains("NETWORK_PORTS_MAX"));
}

#[test]
fn e1000_and_igb_survive_faults() {
    for (device, model) in [
        (0x10d3, E1000::I82574),
        (0x10c9, E1000::I82576),
        (0x15b8, E1000::I219),
        (0x125c, E1000::I225),
    ] {
        intel(device, model).survives_faults(&[
            "frame length",
            "hardware address",
            "skipped descriptor",
        ]);
    }
}

#[test]
fn e1000_reads_its_address_from_the_eeprom_if_the_registers_are_empty() {
    let mut pc = intel(0x100e, E1000::I82540);
    pc.assert_works();
    let info = pc.devices.network_port(0).unwrap().info();
    assert_eq!(info.hardware_address, [2, 3, 4, 5, 6, 7]);
}

#[test]
fn r8169_survives_faults() {
    for pc in realteks() {
        pc.survives_faults(&["frame length", "hardware address", "skipped descriptor"]);
    }
}

#[test]
fn r8169_pads_short_frames_and_repeats_a_missed_doorbell() {
    for mut pc in realteks() {
        [42, 1514].into_iter().for_each(|it| pc.send(it));
        pc.until(|pc| pc.frames == [60, 1514]);
    }
}

#[test]
fn a_card_that_no_emulator_has_says_that_it_ran_only_against_a_model() {
    let says_so = |pc: &Pc| pc.view().devices[0].reason.contains(MODEL_ONLY);
    assert!(realteks().iter().all(says_so));
    assert!(says_so(&intel(0x15b8, E1000::I219)) && says_so(&intel(0x1533, E1000::I82576)));
    assert!(!says_so(&intel(0x10d3, E1000::I82574)) && !says_so(&intel(0x10c9, E1000::I82576)));
}

#[test]
fn vmxnet3_survives_faults() {
    let function = function(0x15ad, 0x07b0, 0x02_0000, 0).bar(1, BASE + 0x4000, 0x4000, false);
    Pc::new(function, Vmxnet3::default()).survives_faults(&[
        "received descriptor",
        "sent descriptor",
        "queue error",
    ]);
}

#[test]
fn transfers_segments_of_any_size_and_a_bad_sector_fails_only_its_request() {
    for mut pc in [nvme(), ahci(), scsi(), usb_disk_and_keyboard()] {
        let sizes = [3, 40, 8, 9];
        let contents = |pc: &Pc| {
            pc.buffers
                .iter()
                .rev()
                .zip(sizes)
                .flat_map(|(it, size)| it.bytes()[..size * 512].to_vec())
                .collect::<Vec<_>>()
        };

        for operation in [Write, Read] {
            pc.buffers
                .iter_mut()
                .for_each(|it| pc.board.lock().0.prng.fill(it.bytes_mut()));
            pc.submit(operation, 1, &sizes);
            pc.submit(Flush, 0, &[]);
            pc.run_until_idle();
            pc.until(|pc| pc.results.len() == 2);
            assert_eq!(std::mem::take(&mut pc.results), [Ok(()); 2]);
            assert!(pc.board.lock().0.disk[512..].starts_with(&contents(&pc)));
        }

        pc.board.lock().0.bad_sector = Some(3);
        pc.submit(Read, 64, &[1]);
        pc.load();
        pc.run_until_idle();
        assert_eq!((pc.results.len(), pc.view().devices[0].errors), (3, 0));
        for result in [
            Err(DiskError::OutOfRange { sector: 64 }),
            Err(DiskError::Device { sector: 3 }),
            Ok(()),
        ] {
            assert!(pc.results.contains(&result), "{:?}", pc.results);
        }
    }
}

#[test]
fn a_disk_survives_a_reset_and_reports_the_restart() {
    for mut pc in [nvme(), ahci(), scsi(), usb_disk_and_keyboard()] {
        pc.submit(Write, 0, &[1]);
        pc.devices.reset(at(0, 0, 0), pc.now).unwrap();
        pc.submit(Read, 0, &[1]);
        pc.run_until_idle();
        assert_eq!(pc.results, [Err(DiskError::Gone), Ok(())]);
        assert_eq!(pc.devices.disk(0).unwrap().info().starts, 2);
    }
}

#[test]
fn a_sata_disk_can_be_pulled_under_load_and_pushed_back() {
    let mut pc = ahci();
    pc.load();
    for link in [0, 3] {
        pc.board
            .lock()
            .0
            .registers
            .extend([(0x128, link), (0x110, 1 << 22), (8, 1)]);
        pc.until(|pc| pc.devices.disks[0].is_some() == (link == 3));
    }
    assert_eq!(pc.results, [Err(DiskError::Gone); 2]);
    pc.assert_works();
}

#[test]
fn a_key_repeats_while_it_is_down_and_is_released_with_its_keyboard() {
    let mut pc = usb_disk_and_keyboard();
    pc.board.lock().0.set(TYPED, 4 << 16 | 2);
    let start = pc.now;
    pc.until(|pc| pc.keys.len() == 4);
    assert_eq!(pc.now.since(start).as_millis() / 100, 5);
    pc.devices.reset(at(0, 0, 0), pc.now).unwrap();
    pc.run_until_idle();
    assert_eq!(
        pc.keys,
        [(42, 1), (30, 1), (30, 2), (30, 2), (42, 0), (30, 0)]
    );
}

#[test]
fn a_pause_of_the_machine_does_not_repeat_a_key() {
    let mut pc = usb_disk_and_keyboard();
    pc.board.lock().0.set(TYPED, 4 << 16);
    pc.until(|pc| pc.keys.len() == 1);
    pc.now = pc.now + Duration::from_secs(1);
    pc.devices.poll(pc.now);
    pc.tick();
    assert_eq!(pc.keys, [(30, 1)]);
}

#[test]
fn malformed_descriptors_do_not_affect_other_devices_on_the_hub() {
    let changed = |at: usize, value| {
        let mut bytes = KEYBOARD.to_vec();
        bytes[at] = value;
        bytes
    };
    let cases = [
        (changed(0, 0), "descriptor length is 0"),
        (changed(0, 3), "descriptor length is 3"),
        (changed(9, 1), "descriptor length is 1"),
        (changed(9, 200), "lacks an endpoint"),
        (changed(11, 1), "lacks an endpoint"),
        (changed(11, 0x80), "endpoint address is 128"),
        (changed(13, 0), "packet size is 0"),
        (changed(14, 7), "packet size is 1800"),
        ([KEYBOARD, &[3, 48, 99]].concat(), "burst size is 99"),
        (changed(3, 1), "no driver"),
        (KEYBOARD[9..].repeat(9000), "no driver"),
        (vec![], "no driver"),
        (changed(15, 0), ""),
        (DISK.into(), ""),
        (HUB.into(), ""),
    ];

    let mut pc = usb(cases.iter().map(|it| it.0.clone()).collect());
    let view = pc.view();
    for (unit, (_, reason)) in view.units[1..].iter().zip(cases) {
        assert!(
            unit.reason.contains(reason)
                && (unit.state == DeviceStatus::Driven) == reason.is_empty(),
            "{unit:?}"
        );
        assert!(!unit.model.contains('\x1b'));
    }

    assert!(view.units.last().unwrap().reason.contains("five hubs"));
    assert_eq!((view.devices[0].errors, view.devices[0].resets), (7 * 6, 0));
    pc.assert_works();
}

#[test]
fn devices_beyond_the_limit_are_reported() {
    let view = usb(vec![HUB.into(); 15]).view();
    assert!(
        view.units
            .iter()
            .any(|it| it.reason.contains("USB_DEVICES_MAX"))
    );
}
