//! Access to devices by function: disks, consoles, displays, entropy, input.

use super::Devices;
use crate::devices::driver::Driver;
use crate::limits::{ENTROPY_SOURCES_MAX, INPUT_DEVICES_MAX};
use crate::virtio::{block, console, entropy, gpu, input};
use rayos_base::console::Console;
use rayos_base::disk::Disk;
use rayos_base::display::Display;
use rayos_base::input::Keymap;
use rayos_base::input::{InputClass, InputEvent};

impl Devices {
    /// Disk `index`; `None` while it is unplugged.
    pub fn disk(&mut self, index: usize) -> Option<&mut dyn Disk> {
        if self.disks.get(index)?.is_some() {
            return Some(self.disks[index].as_mut()?);
        }
        self.of_kind(block::KIND, index)?.disk()
    }

    /// The virtio console (port 0).
    pub fn console(&mut self) -> Option<&mut dyn Console> {
        self.of_kind(console::KIND, 0)?.console()
    }

    /// The guest agent's port of the virtio console.
    pub fn agent_port(&mut self) -> Option<&mut dyn Console> {
        self.of_kind(console::KIND, 0)?.agent_port()
    }

    /// The virtual display, once it can show something.
    pub fn display(&mut self) -> Option<&mut dyn Display> {
        self.of_kind(gpu::KIND, 0)?.display()
    }

    /// Fills `bytes` with random data; false if no device has enough ready.
    pub fn entropy(&mut self, bytes: &mut [u8]) -> bool {
        (0..ENTROPY_SOURCES_MAX).any(|instance| {
            let driver = self.of_kind(entropy::KIND, instance);
            let source = driver.and_then(|driver| driver.entropy());
            source.is_some_and(|source| source.take(bytes))
        })
    }

    /// Passes key events to the display, if there is one, and all other events to `other`.
    pub fn route_input(&mut self, keymap: Keymap, other: &mut dyn FnMut(&InputEvent)) {
        if let Some(display) = self.display() {
            display.set_keymap(keymap);
        }
        for instance in 0..INPUT_DEVICES_MAX + self.controllers.len() {
            while let Some(event) = self.next_input(instance) {
                match self.display() {
                    Some(display) if event.class() == InputClass::Keyboard => {
                        display.on_key(&event)
                    }
                    _ => other(&event),
                }
            }
        }
        let leds = self.display().and_then(|display| display.take_leds());
        let Some(leds) = leds else {
            return;
        };
        for instance in 0..INPUT_DEVICES_MAX {
            let driver = self.of_kind(input::KIND, instance);
            if let Some(device) = driver.and_then(Driver::input) {
                device.set_leds(leds);
            }
        }
    }

    /// The next event of an input source. Controllers are indexed after the virtio devices.
    fn next_input(&mut self, instance: usize) -> Option<InputEvent> {
        match instance.checked_sub(INPUT_DEVICES_MAX) {
            Some(index) => self.controllers[index].host.keys.borrow_mut().pop(),
            None => self.of_kind(input::KIND, instance)?.input()?.next_event(),
        }
    }
}
