//! PCI configuration space.

use super::controllers::ScriptedRegisters;
use crate::{accepted, messages, padded};
use rayos_base::time::Instant;
use rayos_drivers::pci::config::{ConfigSpace, PciAddress};
use rayos_drivers::pci::function::Capabilities;
use rayos_drivers::pci::hot_plug::HotPlugSlot;
use rayos_drivers::pci::msi::{MsiMessage, MsixTable, enable_msi};
use rayos_drivers::pci::{assign, bars, enumerate, power};
use rayos_drivers::virtio::pci::PciTransport;
use std::cell::Cell;
use std::collections::BTreeMap;

/// A fake PCI bus. For each function, it stores the size masks of the six BARs, followed by the registers. Only BARs
/// are writable.
struct Bus(BTreeMap<usize, Vec<Cell<u32>>>);

impl ConfigSpace for Bus {
    fn last_bus(&self) -> u8 {
        u8::MAX
    }

    fn read_u32(&self, address: PciAddress, offset: u8) -> u32 {
        let words = self.0.get(&address.index());
        words.map_or(u32::MAX, |it| {
            it[bars::BAR_COUNT + usize::from(offset / 4)].get()
        })
    }

    fn write_u32(&self, address: PciAddress, offset: u8, value: u32) {
        if let index @ 4..10 = usize::from(offset / 4) {
            let words = &self.0[&address.index()];
            words[bars::BAR_COUNT + index].update(|old| old & 15 | value & words[index - 4].get());
        }
    }

    fn write_u16(&self, _: PciAddress, _: u8, _: u16) {}
}

/// Each message is a function's two-byte address followed by its words. Returns `Some` if registers were mapped.
pub fn fuzz_bus(input: &[u8]) -> Option<()> {
    let functions = messages(input).filter_map(<[u8]>::split_first_chunk);
    let functions = functions.take(64).map(|(address, bytes)| {
        let bytes = padded::<{ 4 * bars::BAR_COUNT + 256 }>(bytes);
        let words = bytes.chunks(4).map(padded).map(u32::from_le_bytes);
        (
            u16::from_be_bytes(*address).into(),
            words.map(Cell::new).collect(),
        )
    });
    let bus = &Bus(functions.collect());

    let message = MsiMessage {
        address: 0,
        data: 0,
        vector: 0,
    };
    let mut windows = assign::BridgeWindows::new();
    let mut mapped = None;
    let map = &mut |_, bytes| Ok(ScriptedRegisters::registers(bytes, &[]));

    enumerate::visit_functions(bus, false, &mut |function| {
        power::wake(bus, &function, &|_| {});
        power::disable_aspm(bus, &function);
        let capabilities = Capabilities::read(bus, &function);
        enable_msi(bus, &function, &capabilities, &message);

        let placed = bars::read_assigned(bus, &function);
        let mut sized = bars::probe_all(bus, &function);
        assign::assign_bars(bus, &function, &mut sized, &windows, &|_, _| None);
        for bars in [placed, sized] {
            let table = MsixTable::find(&function, &capabilities, &bars, map);
            let virtio = PciTransport::find(&capabilities, &bars, map);
            mapped = mapped
                .or(table.map(|it| it.enable(bus, &[message])))
                .or(accepted(virtio));
        }

        if let Some(mut slot) = HotPlugSlot::find(bus, &function, &capabilities) {
            slot.enable_events(bus);
            accepted(slot.poll(bus, Instant::ZERO));
            windows = assign::bridge_windows(bus, &function);
        }
    });
    mapped
}
