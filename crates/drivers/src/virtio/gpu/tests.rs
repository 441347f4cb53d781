//! Tests of the GPU driver, with correct and faulty devices.

use super::*;
use crate::virtio::fake::FakeDevice;
use rayos_base::display::PanelItem;
use rayos_base::fixed::Text;
use rayos_platform::memory::read_as_device;
use std::vec::Vec;

const DONE: u32 = 0x1100;
const CELLS: usize = usize::MAX;

/// A model of the device, with its display.
struct Host {
    device: FakeDevice,
    width: u32,
    height: u32,
    is_on: bool,
    /// The size limit of a resource. Creating a larger one gives an out-of-memory response.
    bytes_max: u64,
    /// The resource's ID, width, backing address and transferred pixels.
    resource: Option<(u32, u32, u64, Vec<u8>)>,
    commands: Vec<u32>,
    transferred: u64,
    is_shown: bool,
}

impl Host {
    fn new(width: u32, height: u32) -> Self {
        let mut config = std::vec![0; 16];
        config[8] = 1;
        Self {
            device: FakeDevice::new(0, &config, &[64, 16]),
            width,
            height,
            is_on: true,
            bytes_max: u64::MAX,
            resource: None,
            commands: Vec::new(),
            transferred: 0,
            is_shown: false,
        }
    }

    fn serve(&mut self) -> bool {
        let Some(request) = self.device.take(0) else {
            return false;
        };
        let words: Vec<u32> = request
            .readable
            .as_chunks()
            .0
            .iter()
            .map(|word| u32::from_le_bytes(*word))
            .collect();
        self.commands.push(words[0]);
        let response = self.execute(&words);
        self.device.complete(0, &request, &response);
        true
    }

    fn execute(&mut self, words: &[u32]) -> Vec<u8> {
        let mut response = std::vec![0; 24];
        let mut status = DONE;
        match words[0] {
            0x0100 => {
                status = 0x1101;
                response.resize(408, 0);
                response[32..36].copy_from_slice(&self.width.to_le_bytes());
                response[36..40].copy_from_slice(&self.height.to_le_bytes());
                response[40] = u8::from(self.is_on);
            }
            0x0101 => {
                let bytes = u64::from(words[8]) * u64::from(words[9]) * 4;
                if bytes > self.bytes_max {
                    status = 0x1201;
                } else {
                    assert!(self.resource.is_none(), "two resources at a time");
                    let pixels = std::vec![0; bytes as usize];
                    self.resource = Some((words[6], words[8], 0, pixels));
                }
            }
            0x0102 => {
                assert_eq!(self.resource.take().unwrap().0, words[6]);
                self.is_shown = false;
            }
            0x0103 => self.is_shown = true,
            0x0104 => assert!(self.is_shown),
            0x0105 => self.transfer(words),
            0x0106 => {
                let resource = self.resource.as_mut().unwrap();
                resource.2 = u64::from(words[8]) | u64::from(words[9]) << 32;
                assert_eq!(words[10] as usize, resource.3.len());
            }
            command => panic!("no command {command:x}"),
        }

        response[..4].copy_from_slice(&status.to_le_bytes());
        response
    }

    fn transfer(&mut self, words: &[u32]) {
        let [x, y, width, height] = [words[6], words[7], words[8], words[9]];
        let offset = u64::from(words[10]) | u64::from(words[11]) << 32;
        let (_, stride, backing, pixels) = self.resource.as_mut().unwrap();
        assert_eq!(offset, u64::from((y * *stride + x) * 4));
        for line in 0..height {
            let from = backing.wrapping_add(offset) + u64::from(line * *stride * 4);
            let to = ((y + line) * *stride + x) as usize * 4;
            let run = &mut pixels[to..to + width as usize * 4];
            assert!(read_as_device(from, run));
        }
        self.transferred += u64::from(width) * u64::from(height);
    }

    fn pixels(&self) -> &[u8] {
        &self.resource.as_ref().unwrap().3
    }

    fn raise_display_event(&self) {
        self.device.state().config[0] = 1;
    }
}

struct Rig {
    host: Host,
    driver: GpuDriver,
    now: Instant,
}

impl Rig {
    fn new(host: Host) -> Self {
        let mut driver = GpuDriver::new();
        let transport = host.device.transport();
        driver.attach(transport, Instant::ZERO).unwrap();
        Self {
            host,
            driver,
            now: Instant::ZERO,
        }
    }

    /// Runs the driver and the device until both are idle.
    fn run_until_idle(&mut self, has_config_changed: bool) -> Result<(), ProtocolError> {
        let mut event = DeviceEvent { has_config_changed };
        let mut quiet = 0;
        while quiet < 3 {
            self.now = self.now + REFRESH_INTERVAL;
            self.driver.poll(self.now, event)?;
            event = DeviceEvent::default();
            self.driver.draw(self.now, CELLS);
            quiet = if self.host.serve() { 0 } else { quiet + 1 };
        }
        Ok(())
    }

    fn write(&mut self, text: &str) {
        let console = self.driver.text();
        assert_eq!(console.write(text.as_bytes()), text.len());
        self.run_until_idle(false).unwrap();
    }

    /// Asserts that the display matches the picture's memory.
    fn assert_all_is_shown(&mut self) {
        let picture = self.driver.picture.as_ref().unwrap();
        let mut memory = std::vec![0; picture.size.bytes() as usize];
        let GpuCommand::Attach { address, .. } = picture.attach() else {
            panic!("no address");
        };
        assert!(read_as_device(address, &mut memory));
        assert!(self.host.pixels() == memory);
    }
}

fn items(uptime: &str) -> PanelItems {
    core::array::from_fn(|index| PanelItem {
        label: ["machine", "uptime", "address", "load", "memory", "link"][index],
        value: (index < 2).then(|| Text::truncated(uptime)),
    })
}

#[test]
fn shows_written_text_and_transfers_only_changes() {
    let mut rig = Rig::new(Host::new(1280, 800));
    assert!(Driver::display(&mut rig.driver).is_none());
    rig.run_until_idle(false).unwrap();
    assert_eq!(rig.host.commands[..4], [0x100, 0x101, 0x106, 0x103]);
    rig.driver.show_panel(&items("0:00:01"));
    rig.write("hello\n");
    rig.assert_all_is_shown();
    let before = rig.host.transferred;
    rig.write("x");
    rig.assert_all_is_shown();
    // Two cells: the letter and the cursor after it.
    let letter = rig.host.transferred - before;
    assert!((200..2_000).contains(&letter), "{letter} pixels");
    rig.driver.show_panel(&items("0:00:02"));
    rig.run_until_idle(false).unwrap();
    rig.assert_all_is_shown();
    assert_eq!(rig.driver.next_deadline(), None);
    let commands = rig.host.commands.len();
    rig.driver.show_panel(&items("0:00:02"));
    rig.run_until_idle(false).unwrap();
    assert_eq!(rig.host.commands.len(), commands);
}

#[test]
fn the_picture_follows_the_size_of_the_display() {
    let mut rig = Rig::new(Host::new(1280, 800));
    rig.run_until_idle(false).unwrap();
    rig.write("a long line that stays when the display becomes smaller\n");
    let columns = rig.driver.text().columns();
    rig.host.width = 640;
    rig.host.height = 480;
    rig.host.raise_display_event();
    rig.run_until_idle(true).unwrap();
    assert_eq!(rig.host.device.state().config[4], 1);
    assert!(rig.driver.text().columns() < columns);
    assert_eq!(rig.host.pixels().len(), 640 * 480 * 4);
    rig.assert_all_is_shown();
    let view = Display::view(&rig.driver);
    assert_eq!((view.width, view.height, view.resizes), (640, 480, 1));
    // A change event with the same size costs only one query.
    let commands = rig.host.commands.len();
    rig.host.raise_display_event();
    rig.run_until_idle(true).unwrap();
    assert_eq!(rig.host.commands[commands..], [0x100]);
}

#[test]
fn a_display_that_is_off_keeps_its_picture_and_one_that_never_was_on_waits() {
    let mut rig = Rig::new(Host::new(800, 600));
    rig.host.is_on = false;
    rig.run_until_idle(false).unwrap();
    assert!(Driver::display(&mut rig.driver).is_none());
    rig.host.is_on = true;
    rig.host.raise_display_event();
    rig.run_until_idle(true).unwrap();
    rig.assert_all_is_shown();
    rig.host.is_on = false;
    rig.host.raise_display_event();
    rig.run_until_idle(true).unwrap();
    rig.write("still here");
    rig.assert_all_is_shown();
}

#[test]
fn falls_back_if_the_display_is_too_large_or_too_small() {
    for (width, height) in [(16_384, 16_384), (1, 1), (100, 3_000)] {
        let mut rig = Rig::new(Host::new(width, height));
        rig.run_until_idle(false).unwrap();
        assert_eq!(rig.host.pixels().len(), 1024 * 768 * 4);
        rig.assert_all_is_shown();
    }
    let mut host = Host::new(1280, 800);
    host.bytes_max = 2_000_000;
    let mut rig = Rig::new(host);
    rig.run_until_idle(false).unwrap();
    assert_eq!(rig.host.pixels().len(), 640 * 480 * 4);
    rig.assert_all_is_shown();
    let mut host = Host::new(1280, 800);
    host.bytes_max = 1000;
    let mut rig = Rig::new(host);
    rig.run_until_idle(false).unwrap();
    assert!(Driver::display(&mut rig.driver).is_none());
}

#[test]
fn a_device_that_is_reset_shows_the_same_text_again() {
    let mut rig = Rig::new(Host::new(800, 600));
    rig.run_until_idle(false).unwrap();
    rig.write("before");
    rig.driver.stop();
    rig.driver.poll(rig.now, DeviceEvent::default()).unwrap();
    rig.driver.reclaim();
    assert!(Driver::display(&mut rig.driver).is_none());
    rig.host = Host::new(800, 600);
    let transport = rig.host.device.transport();
    rig.driver.attach(transport, rig.now).unwrap();
    rig.run_until_idle(false).unwrap();
    rig.assert_all_is_shown();
    assert!(rig.host.pixels().chunks(4).any(|pixel| pixel[0] > 0x80));
}

#[test]
fn keys_produce_input_and_update_the_leds() {
    let mut driver = GpuDriver::new();
    let key = |code, value| InputEvent {
        kind: 1,
        code,
        value,
    };
    driver.set_keymap(Keymap::De);
    // Hold the key to the right of T until it repeats.
    for value in [1, 2, 0] {
        driver.on_key(&key(21, value));
    }
    let mut bytes = [0; 8];
    assert_eq!(driver.text().read(&mut bytes), 2);
    assert_eq!(&bytes[..2], b"zz");
    assert!(driver.take_leds().is_some_and(|lights| lights.is_num_lock));
    driver.on_key(&key(58, 1));
    assert!(driver.take_leds().is_some_and(|lights| lights.is_caps_lock));
    assert_eq!(driver.take_leds(), None);
}

#[test]
fn protocol_errors_name_their_field() {
    let field = |width, height, response: Option<(u32, usize)>| {
        let mut rig = Rig::new(Host::new(width, height));
        let Some((status, length)) = response else {
            return rig.run_until_idle(false).unwrap_err().field_name();
        };
        let request = rig.host.device.take(0).unwrap();
        let mut bytes = std::vec![0; 408];
        bytes[..4].copy_from_slice(&status.to_le_bytes());
        rig.host.device.complete(0, &request, &bytes[..length]);
        rig.run_until_idle(false).unwrap_err().field_name()
    };
    assert_eq!(field(0, 600, None), "display width");
    assert_eq!(field(800, 0, None), "display height");
    assert_eq!(field(u32::MAX, u32::MAX, None), "display width");
    assert_eq!(field(8, 6, Some((0x1101, 20))), "GPU answer length");
    assert_eq!(field(8, 6, Some((0, 408))), "GPU answer");
    assert_eq!(field(8, 6, Some((0x1200, 24))), "GPU answer");
    for scanouts in [0u8, 17, 255] {
        let host = Host::new(800, 600);
        host.device.state().config[8] = scanouts;
        let result = GpuDriver::new().attach(host.device.transport(), Instant::ZERO);
        let Err(StartError::Protocol(error)) = result else {
            panic!("{scanouts} scan-outs");
        };
        assert_eq!(error.field_name(), "number of scan-outs");
    }
}
