//! Simulated hardware conditions that drills can control.

use rayos_base::sensors::Sensors;
use rayos_base::time::Instant;
use rayos_drivers::devices::ResetError;
use rayos_drivers::devices::view::{DeviceView, DevicesView};
use rayos_drivers::pci::address::PciAddress;

#[derive(Default)]
pub struct Hardware {
    pub sensors: Sensors,
    /// Heap bytes lost to a simulated leak.
    pub leaked_bytes: u64,
    /// Devices that are listed and can be reset, such as `disk0`.
    pub labels: Vec<&'static str>,
    /// Number of device resets; the drill decides their effect.
    pub resets: u64,
}

impl Hardware {
    fn devices(&self) -> impl Iterator<Item = (PciAddress, &'static str)> {
        let addresses = (0..).map_while(|device| PciAddress::new(0, device, 0));
        addresses.zip(self.labels.iter().copied())
    }

    pub fn view(&self, view: &mut DevicesView) {
        *view = DevicesView::default();
        for (address, label) in self.devices() {
            // Cannot fail: the list has room for every device on a bus.
            let _ = view.devices.push(DeviceView {
                address,
                vendor: 0,
                device: 0,
                class: [0; 3],
                description: "simulated",
                driver: "simulated",
                label,
                state: "driven",
                reason: Default::default(),
                needs_driver: false,
                since: Instant::ZERO,
                interrupts: "polled",
                interrupts_count: None,
                resets: self.resets,
                errors: 0,
                last_error: "",
                queues: Default::default(),
                wear_percent: None,
            });
        }
    }

    pub fn reset(&mut self, address: PciAddress) -> Result<(), ResetError> {
        let found = self.devices().find(|it| it.0 == address);
        found.ok_or(ResetError::NoSuchDevice)?;
        self.resets += 1;
        Ok(())
    }
}
