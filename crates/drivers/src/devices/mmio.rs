//! Virtio-mmio devices, whose addresses come from the settings.

use super::Devices;
use super::entry::{DeviceLink, Interrupts};
use super::platform::Signal;
use crate::pci::function::PciFunction;
use crate::virtio::mmio::MmioTransport;
use crate::virtio::transport::{StartError, Transport};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::time::Instant;

impl Devices {
    fn transport_of(&self, number: u8) -> Result<MmioTransport, StartError> {
        let region = self.setup.mapped[usize::from(number)];
        let registers = self.setup.platform.map(region.address, region.bytes)?;
        MmioTransport::find(registers).ok_or(StartError::Gone)
    }

    pub(super) fn find_mmio(&self, now: Instant) -> Vec<PciFunction> {
        let regions = (0..).zip(&self.setup.mapped);
        let found = regions.filter_map(|(number, region)| {
            let transport = self.transport_of(number).inspect_err(|_| {
                let text = format_args!("no virtio device at {:#x}", region.address);
                self.setup.platform.log(now, Level::Warn, text);
            });
            Some(PciFunction::mmio(number, transport.ok()?.kind()))
        });
        found.collect()
    }

    pub(super) fn link_mmio(
        &mut self,
        index: usize,
        number: u8,
        source: &'static str,
    ) -> Result<(), StartError> {
        let transport = self.transport_of(number)?;
        transport.check_version()?;
        let line = self.setup.mapped[usize::from(number)].line;
        let platform = self.setup.platform.as_mut();
        let edge = platform.connect_edge(source, line, Signal::Queues(index));
        self.entries[index].link = Some(DeviceLink {
            transport: Box::new(transport),
            interrupts: edge.map_or(Interrupts::Polled, |it| Interrupts::Edge(line, it)),
        });
        Ok(())
    }
}
