//! Keyboards, in the boot protocol (HID 1.11, appendix B).
//!
//! A report lists the keys that are down. Unlike a PS/2 keyboard, the device does not auto-repeat.

use super::descriptors::{Endpoint, Interface};
use super::device::{BUFFER_AT, UsbDevice, UsbRequest};
use crate::controller::unit::Unit;
use crate::controller::{Host, Result, with_events};
use core::cell::Cell;
use rayos_base::input::{InputEvent, event};
use rayos_base::time::{Duration, Instant};

/// The delay is counted in intervals, so that a pause of the machine, which also holds up the release, counts as one.
const REPEAT_DELAY_INTERVALS: u8 = 15;
const REPEAT_INTERVAL: Duration = Duration::from_millis(33);

/// Linux key codes for the modifier bits in a report's first byte. `KEYS` maps HID usages to key codes.
const MODIFIERS: [u8; 8] = [29, 42, 56, 125, 97, 54, 100, 126];
const KEYS: [u8; 102] = [
    0, 0, 0, 0, 30, 48, 46, 32, 18, 33, 34, 35, 23, 36, 37, 38, 50, 49, 24, 25, 16, 19, 31, 20, 22,
    47, 17, 45, 21, 44, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 28, 1, 14, 15, 57, 12, 13, 26, 27, 43, 43,
    39, 40, 41, 51, 52, 53, 58, 59, 60, 61, 62, 63, 64, 65, 66, 67, 68, 87, 88, 99, 70, 119, 110,
    102, 104, 111, 107, 109, 106, 105, 108, 103, 69, 98, 55, 74, 78, 96, 79, 80, 81, 75, 76, 77,
    71, 72, 73, 82, 83, 86, 127,
];
const LOCKS: [u8; 3] = [58, 69, 70];

struct Keyboard<'a> {
    host: &'a Host,
    report: Cell<[u8; 8]>,
    /// The repeating key, and the end of the current interval.
    repeated: Cell<Option<(u8, Instant)>>,
    /// How many intervals of the delay remain.
    delay: Cell<u8>,
}

pub(crate) async fn run(device: &UsbDevice<'_>, unit: &Unit, interface: &Interface) -> Result {
    let endpoint = interface.endpoint(Endpoint::INTERRUPT_IN)?;
    let [pipe] = device.open_pipes([endpoint]).await?;

    // Select the boot protocol and request reports only on change. A keyboard with no other mode may stall these
    // requests.
    for request in [0x0b, 0x0a] {
        device
            .try_request(
                UsbRequest([0x21, request], 0, interface.number.into()),
                &mut [],
            )
            .await?;
    }

    unit.set_driven();
    let keyboard = Keyboard {
        host: device.host(),
        report: Cell::default(),
        repeated: Cell::default(),
        delay: Cell::default(),
    };
    let buffer = device.buffer(endpoint.packet_bytes.max(8).into());

    loop {
        let read = async {
            if let Some(8..) = device.transfer(&pipe, buffer, None).await? {
                keyboard.on_report(device.memory.read_u64(BUFFER_AT).to_le_bytes());
            }
            Ok(())
        };

        let repeat = || {
            // Do not repeat the key while a report is waiting to be read. After a long tick, the report may say that
            // the key was released.
            if !device.is_complete(&pipe) {
                keyboard.repeat();
            }
            Ok(())
        };
        with_events(repeat, read).await?;
    }
}

/// The keys that are down, modifiers first.
fn keys(report: [u8; 8]) -> impl Iterator<Item = u8> {
    let modifiers = (0..8).filter(move |bit| report[0] & 1 << bit != 0);
    let others = report
        .into_iter()
        .skip(2)
        .filter_map(|it| KEYS.get(usize::from(it)).copied());
    modifiers
        .map(|bit| MODIFIERS[bit])
        .chain(others)
        .filter(|key| *key != 0)
}

impl Keyboard<'_> {
    fn on_report(&self, new: [u8; 8]) {
        // Rollover error: too many keys are down.
        if matches!(new[2], 1..=3) {
            return;
        }
        let old = self.report.replace(new);
        for key in keys(old).filter(|key| keys(new).all(|it| it != *key)) {
            self.send(key, 0);
            self.repeated
                .update(|it| it.filter(|(repeated, _)| *repeated != key));
        }
        for key in keys(new).filter(|key| keys(old).all(|it| it != *key)) {
            self.send(key, 1);
            if !MODIFIERS.contains(&key) && !LOCKS.contains(&key) {
                self.repeated
                    .set(Some((key, self.host.now.get() + REPEAT_INTERVAL)));
                self.delay.set(REPEAT_DELAY_INTERVALS);
            }
        }
    }

    fn repeat(&self) {
        if let Some((key, mut due)) = self.repeated.get() {
            if due <= self.host.now.get() {
                self.delay.update(|it| it.saturating_sub(1));
                if self.delay.get() == 0 {
                    self.send(key, 2);
                }
                due = self.host.now.get() + REPEAT_INTERVAL;
            }
            self.repeated.set(Some((key, due)));
            self.host.wake_at(due);
        }
    }

    fn send(&self, key: u8, value: i32) {
        let event = InputEvent {
            kind: event::EV_KEY,
            code: key.into(),
            value,
        };
        // The event is dropped if the queue is full.
        let _ = self.host.keys.borrow_mut().push(event);
    }
}

/// Releases all keys, so that none stays down after an unplug.
impl Drop for Keyboard<'_> {
    fn drop(&mut self) {
        self.on_report([0; 8]);
    }
}
