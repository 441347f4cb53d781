//! Virtio devices that are on no bus: the settings say where they are.

use super::Devices;
use super::entry::{Interrupts, Link};
use super::platform::Signal;
use crate::pci::function::Function;
use crate::virtio::mmio::MmioTransport;
use crate::virtio::transport::{StartError, Transport};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::time::Instant;

impl Devices {
    fn transport_of(&self, number: u8) -> Result<MmioTransport, StartError> {
        let place = self.setup.mapped[usize::from(number)];
        let registers = self.setup.platform.map(place.address, place.bytes)?;
        MmioTransport::find(registers).ok_or(StartError::Gone)
    }

    pub(super) fn find_mapped(&self, now: Instant) -> Vec<Function> {
        let places = (0..).zip(&self.setup.mapped);
        let found = places.filter_map(|(number, place)| {
            let transport = self.transport_of(number).inspect_err(|_| {
                let text = format_args!("no virtio device at {:#x}", place.address);
                self.setup.platform.log(now, Level::Warn, text);
            });
            Some(Function::mapped(number, transport.ok()?.kind()))
        });
        found.collect()
    }

    pub(super) fn link_mapped(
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
        self.entries[index].link = Some(Link {
            transport: Box::new(transport),
            interrupts: edge.map_or(Interrupts::Polled, |it| Interrupts::Edge(line, it)),
        });
        Ok(())
    }
}
