//! A root or hub port, and the life cycle of its devices.

use super::descriptors::{self, Interface};
use super::device::{Speed, UsbDevice};
use super::xhci::Xhci;
use super::{ethernet, hub, keyboard, storage};
use crate::controller::unit::Unit;
use crate::controller::{Error, Result, invalid, wait_until};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::cell::Cell;

// Status bits common to root ports and hub ports.
const CONNECTED: u32 = 1;
const ENABLED: u32 = 1 << 1;
const RESETTING: u32 = 1 << 4;

// Bits and link states of a USB 3 root port (xHCI 1.2, 5.4.8).
const COLD_ATTACHED: u32 = 1 << 24;
const WARM_RESET: u32 = 1 << 31;
const INACTIVE: u32 = 6;
const COMPLIANCE: u32 = 10;

/// Whether a root port's link is in a state that only a warm reset ends.
pub(crate) const fn needs_warm_reset(status: u32) -> bool {
    matches!(status >> 5 & 15, INACTIVE | COMPLIANCE) || status & COLD_ATTACHED != 0
}

pub(crate) struct UsbPort<'a> {
    pub xhci: &'a Xhci<'a>,
    pub hub: Option<&'a UsbDevice<'a>>,
    pub number: u8,
    /// Whether something was plugged in or unplugged since the device was started.
    pub has_changed: Cell<bool>,
}

impl<'a> UsbPort<'a> {
    pub(crate) const fn new(
        xhci: &'a Xhci<'a>,
        hub: Option<&'a UsbDevice<'a>>,
        number: u8,
    ) -> Self {
        Self {
            xhci,
            hub,
            number,
            has_changed: Cell::new(false),
        }
    }

    /// Returns the port numbers on the path from the controller to this port.
    pub(crate) fn path(&self) -> Vec<u32> {
        let mut path = self.hub.map_or_else(Vec::new, |hub| hub.port.path());
        path.push(self.number.into());
        path
    }

    fn is_closed(&self) -> bool {
        self.hub
            .map_or(self.xhci.host.is_powering_off.get(), UsbDevice::is_gone)
    }

    pub(crate) fn has_lost_device(&self) -> bool {
        self.has_changed.get() || self.is_closed()
    }

    async fn status(&self) -> Result<u32> {
        match self.hub {
            Some(hub) => hub::port_status(hub, self.number).await,
            None => Ok(self.xhci.host.read(self.xhci.port_register(self.number))),
        }
    }

    async fn is_connected(&self) -> bool {
        self.status().await.is_ok_and(|it| it & CONNECTED != 0) && !self.has_lost_device()
    }

    /// Serves the port until its hub is gone or the machine powers off.
    pub(crate) async fn run(&self) -> Result {
        let host = self.xhci.host;
        while !self.is_closed() {
            let unit = host.start_unit(&self.path());
            self.recover_link().await;
            let mut result = Ok(());
            while self.is_connected().await
                && result
                    .err()
                    .is_none_or(|error| host.on_unit_error(&unit, error))
            {
                // Boxed, so that an empty port takes little memory.
                result = Box::pin(self.use_device(&unit)).await;
            }
            if !self.is_connected().await {
                host.remove_unit(&unit);
            }
            wait_until(|| self.has_lost_device()).await;
            host.remove_unit(&unit);
            // Debounce (USB 2.0, 7.1.7.3).
            while self.has_changed.take() && !self.is_closed() {
                host.sleep(100).await;
            }
        }
        Ok(())
    }

    /// Retrains the link of a USB 3 root port that is stuck. Such a port may not even report its device.
    async fn recover_link(&self) {
        let host = self.xhci.host;
        if self.hub.is_some() || !self.status().await.is_ok_and(needs_warm_reset) {
            return;
        }

        self.xhci.write_port(self.number, WARM_RESET);
        // The reset takes 100 ms. If it fails, the port counts as empty until its next change.
        host.sleep(100).await;
        let resetting = (self.xhci.port_register(self.number), RESETTING);
        let _ = host.wait_for_zero("warm reset", 1000, resetting).await;

        // The changes that the reset has caused must not start the port anew.
        host.sleep(100).await;
        self.has_changed.set(false);
    }

    /// Assigns the device an address and runs its driver. On return, the controller no longer uses the device's memory.
    async fn use_device(&self, unit: &Unit) -> Result {
        let xhci = self.xhci;
        let mut device = UsbDevice::new(self).await?;
        let address = async || {
            let result = async { device.assign_address(self.reset().await?).await }.await;
            if result.is_err() {
                self.disable().await;
            }
            result
        };
        let mut result = xhci.host.with_lock(&xhci.address_lock, address).await;
        if result.is_ok() {
            result = drive(&device, unit).await;
            self.disable().await;
        }
        device.release().await;
        result
    }

    /// Disables a hub port, so that the attached device does not respond once its address is given to another.
    async fn disable(&self) {
        if let Some(hub) = self.hub {
            // Ignore the error: a hub that has failed disables all its ports anyway.
            let _ = hub::disable_port(hub, self.number).await;
        }
    }

    async fn reset(&self) -> Result<Speed> {
        match self.hub {
            Some(hub) => hub::reset_port(hub, self.number).await?,
            None => self.xhci.write_port(self.number, RESETTING),
        }
        let mut status = 0;
        for _ in 0..80 {
            self.xhci.host.sleep(10).await;
            status = self.status().await?;
            if status & (RESETTING | ENABLED) == ENABLED || status & CONNECTED == 0 {
                break;
            }
        }
        if status & (RESETTING | ENABLED) != ENABLED {
            return invalid("port status after a reset", status);
        }
        // The device may take 10 ms to recover, and some take more (USB 2.0, 7.1.7.5).
        self.xhci.host.sleep(30).await;
        Ok(match self.hub {
            None => Speed(status >> 10 & 15),
            Some(_) if status & 1 << 9 != 0 => Speed::LOW,
            Some(_) if status & 1 << 10 != 0 => Speed::HIGH,
            Some(_) => Speed::FULL,
        })
    }
}

/// Runs the driver for the first supported interface, until the device fails or is removed.
async fn drive(device: &UsbDevice<'_>, unit: &Unit) -> Result {
    let identity = descriptors::read_identity(device).await?;
    unit.info.borrow_mut().id = Some(identity.id);
    unit.set_description("USB device", identity.product);

    let name = |it: &Interface| match it.class {
        _ if it.setting != 0 => None,
        [2, ethernet::ECM | ethernet::NCM, _] => Some("USB Ethernet"),
        [3, 1, 1] => Some("USB keyboard"),
        [8, 6, 0x50] => Some("USB disk"),
        [9, ..] if device.speed <= Speed::HIGH => Some("USB hub"),
        _ => None,
    };

    // Ethernet adapters list a configuration for RNDIS or for their vendor's protocol first.
    let (mut configuration, mut interfaces) = descriptors::read_configuration(device, 0).await?;
    for index in 1..identity.configurations {
        if interfaces.iter().find_map(name).is_none() {
            (configuration, interfaces) = descriptors::read_configuration(device, index).await?;
        }
    }

    let found = interfaces.iter().find_map(|it| Some((it, name(it)?)));
    if found.is_none_or(|(it, _)| it.class[0] != 8) {
        device.host().remove_disk(unit);
    }
    if found.is_none_or(|(it, _)| it.class[0] != 2) {
        unit.network_port.set(None);
    }

    let Some((interface, description)) = found else {
        let [class, subclass, protocol] = interfaces.first().map_or([0; 3], |it| it.class);
        unit.set_idle(format!(
            "no driver for class {class:02x}{subclass:02x}{protocol:02x}"
        ));
        wait_until(|| device.is_gone()).await;
        return Err(Error::Gone);
    };

    unit.info.borrow_mut().description = description;
    device.set_configuration(configuration).await?;
    match interface.class[0] {
        2 => ethernet::run(device, unit, interface, &interfaces).await,
        3 => keyboard::run(device, unit, interface).await,
        8 => storage::run(device, unit, interface, identity.serial).await,
        _ => hub::run(device, unit, interface).await,
    }
}
