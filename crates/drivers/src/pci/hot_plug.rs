//! PCI Express hot plug (PCI Express 5.0, 6.7).
//!
//! The attention button requests an orderly removal. A removal without warning is detected when the slot is found
//! empty.

use super::config::{ConfigSpace, PciAddress};
use super::enumerate::BusRange;
use super::function::{Capabilities, EXPRESS, HeaderType, PciFunction};
use rayos_base::time::{Duration, Instant};

const LINK_CAPABILITIES: u8 = 0x0c;
const LINK_STATUS: u8 = 0x12;
const SLOT_CAPABILITIES: u8 = 0x14;
const SLOT_CONTROL: u8 = 0x18;
const SLOT_STATUS: u8 = 0x1a;

const HAS_SLOT: u16 = 1 << 8;
const ROOT_PORT: u16 = 4;
const DOWNSTREAM_PORT: u16 = 6;

const REPORTS_LINK_ACTIVE: u32 = 1 << 20;
const LINK_ACTIVE: u16 = 1 << 13;

const HAS_POWER_CONTROLLER: u32 = 1 << 1;
const IS_HOT_PLUG: u32 = 1 << 6;

const ENABLE_BUTTON: u16 = 1 << 0;
const ENABLE_PRESENCE: u16 = 1 << 3;
const ENABLE_INTERRUPT: u16 = 1 << 5;
const INDICATOR: u16 = 3 << 8;
const INDICATOR_ON: u16 = 1 << 8;
const INDICATOR_OFF: u16 = 3 << 8;
const POWER_OFF: u16 = 1 << 10;

const BUTTON_PRESSED: u16 = 1 << 0;
const PRESENCE_CHANGED: u16 = 1 << 3;
const PRESENT: u16 = 1 << 6;
/// All write-one-to-clear event bits.
const EVENTS: u16 = 0x11f;

/// The time from an active link to the first configuration request (6.7.3.3).
pub(crate) const LINK_SETTLE: Duration = Duration::from_millis(100);
/// The longest time from power-on to the first response: a second for the link, and another for the card.
const POWER_ON_TIMEOUT: Duration = Duration::from_secs(2);

/// The port type, if the function is a PCI Express port.
fn port_kind(capabilities: &Capabilities) -> Option<(u8, u16)> {
    let express = capabilities.find(EXPRESS)?;
    (express.offset <= 0xe0).then_some((express.offset, express.head))
}

/// Whether the bridge leads to a point-to-point link, and so to at most one device.
pub(crate) fn is_point_to_point(config: &dyn ConfigSpace, bridge: &PciFunction) -> bool {
    let capabilities = Capabilities::read(config, bridge);
    let kind = port_kind(&capabilities).map(|(_, flags)| flags >> 4 & 0xf);
    matches!(kind, Some(ROOT_PORT | DOWNSTREAM_PORT))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Empty,
    /// The card has power but does not respond yet.
    PoweringOn {
        probe_at: Instant,
        until: Instant,
    },
    Running,
    /// The card was powered off for removal.
    Released,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotEvent {
    /// A new card responds.
    Plugged,
    /// The attention button was pressed; `release` powers the card off.
    UnplugRequested,
    /// The card is gone.
    Removed,
    /// A new card does not respond.
    Unresponsive,
}

pub struct HotPlugSlot {
    pub bridge: PciFunction,
    pub buses: BusRange,
    offset: u8,
    has_power_controller: bool,
    state: State,
}

impl HotPlugSlot {
    /// Finds the function's hot-plug slot, if it has one.
    pub fn find(
        config: &dyn ConfigSpace,
        bridge: &PciFunction,
        capabilities: &Capabilities,
    ) -> Option<Self> {
        if bridge.header != HeaderType::Bridge {
            return None;
        }
        let (offset, flags) = port_kind(capabilities)?;
        if flags & HAS_SLOT == 0 {
            return None;
        }
        let capabilities = config.read_u32(bridge.address, offset + SLOT_CAPABILITIES);
        if capabilities & IS_HOT_PLUG == 0 {
            return None;
        }
        let buses = BusRange::read(config, bridge)?;
        let mut slot = Self {
            bridge: *bridge,
            buses,
            offset,
            has_power_controller: capabilities & HAS_POWER_CONTROLLER != 0,
            state: State::Empty,
        };
        let is_present = slot.status(config) & PRESENT != 0;
        if is_present && slot.responds(config) {
            slot.state = State::Running;
        }
        Some(slot)
    }

    /// Enables hot-plug interrupts.
    pub fn enable_events(&self, config: &dyn ConfigSpace) {
        config.write_u16(self.bridge.address, self.offset + SLOT_STATUS, EVENTS);
        self.control(
            config,
            ENABLE_BUTTON | ENABLE_PRESENCE | ENABLE_INTERRUPT,
            0,
        );
    }

    fn status(&self, config: &dyn ConfigSpace) -> u16 {
        config.read_u16(self.bridge.address, self.offset + SLOT_STATUS)
    }

    fn control(&self, config: &dyn ConfigSpace, on: u16, off: u16) {
        let offset = self.offset + SLOT_CONTROL;
        let control = config.read_u16(self.bridge.address, offset);
        config.write_u16(self.bridge.address, offset, control & !off | on);
    }

    fn is_link_down(&self, config: &dyn ConfigSpace) -> bool {
        let address = self.bridge.address;
        config.read_u32(address, self.offset + LINK_CAPABILITIES) & REPORTS_LINK_ACTIVE != 0
            && config.read_u16(address, self.offset + LINK_STATUS) & LINK_ACTIVE == 0
    }

    fn responds(&self, config: &dyn ConfigSpace) -> bool {
        let address = PciAddress::new(self.buses.first, 0, 0);
        address.is_some_and(|address| PciFunction::read(config, address).is_some())
    }

    /// Checks the slot and returns its next event, if any.
    pub fn poll(&mut self, config: &dyn ConfigSpace, now: Instant) -> Option<SlotEvent> {
        let status = self.status(config);
        if status == u16::MAX {
            // The port itself is gone, with everything behind it.
            return self.on_removed();
        }

        let events = match self.state {
            // A button press stays pending until the card runs.
            State::PoweringOn { .. } => status & EVENTS & !BUTTON_PRESSED,
            _ => status & EVENTS,
        };
        if events != 0 {
            let offset = self.offset + SLOT_STATUS;
            config.write_u16(self.bridge.address, offset, events);
        }

        let is_present = status & PRESENT != 0;
        let is_pressed = status & BUTTON_PRESSED != 0;
        let is_changed = status & PRESENCE_CHANGED != 0;
        match self.state {
            State::Empty if is_present => self.power_on(config, now),
            State::Released if !is_present => {
                self.state = State::Empty;
                None
            }
            State::Released if is_pressed || is_changed => self.power_on(config, now),
            State::Running | State::PoweringOn { .. } if !is_present => {
                self.power_off(config);
                self.on_removed()
            }
            State::Running if is_changed && !self.responds(config) => {
                // The card was replaced; report the removal of the old one first.
                self.power_off(config);
                self.on_removed()
            }
            State::Running if is_pressed => Some(SlotEvent::UnplugRequested),
            State::PoweringOn { until, .. } if now < until && self.is_link_down(config) => {
                self.settle(now, until)
            }
            State::PoweringOn { probe_at, until } if now >= probe_at => {
                self.probe(config, now, until)
            }
            _ => None,
        }
    }

    /// When to check again if there is no interrupt.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match self.state {
            State::PoweringOn { until, .. } => Some(until),
            _ => None,
        }
    }

    fn on_removed(&mut self) -> Option<SlotEvent> {
        let was_running = self.state == State::Running;
        self.state = State::Empty;
        was_running.then_some(SlotEvent::Removed)
    }

    fn power_on(&mut self, config: &dyn ConfigSpace, now: Instant) -> Option<SlotEvent> {
        self.control(config, INDICATOR_ON, INDICATOR | self.power_bit());
        self.settle(now, now + POWER_ON_TIMEOUT)
    }

    fn settle(&mut self, now: Instant, until: Instant) -> Option<SlotEvent> {
        let probe_at = now + LINK_SETTLE;
        self.state = State::PoweringOn { probe_at, until };
        None
    }

    fn probe(
        &mut self,
        config: &dyn ConfigSpace,
        now: Instant,
        until: Instant,
    ) -> Option<SlotEvent> {
        if self.responds(config) {
            self.state = State::Running;
            return Some(SlotEvent::Plugged);
        }
        if now < until {
            return None;
        }
        self.release(config);
        Some(SlotEvent::Unresponsive)
    }

    /// Powers the card off so that it can be removed. The card must not be in use.
    pub(crate) fn release(&mut self, config: &dyn ConfigSpace) {
        self.state = State::Released;
        self.power_off(config);
    }

    fn power_off(&self, config: &dyn ConfigSpace) {
        self.control(config, INDICATOR_OFF | self.power_bit(), INDICATOR);
    }

    const fn power_bit(&self) -> u16 {
        if self.has_power_controller {
            POWER_OFF
        } else {
            0
        }
    }
}
