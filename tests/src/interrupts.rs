//! Makes a PCI device's interrupts get lost, as faulty firmware does.

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use xtask::qemu::Qmp;

/// The I/O ports of the configuration mechanism (PCI 3.0, 3.2.2.3.2).
const CONFIG_ADDRESS: u16 = 0xcf8;
const CONFIG_DATA: u16 = 0xcfc;
const CONFIG_ENABLE: u32 = 1 << 31;
const CAPABILITIES_POINTER: u32 = 0x34;

/// Capability IDs, and bits in the first word of each capability (PCI 3.0, 6.8).
const MSI: u8 = 0x05;
const MSI_ENABLE: u32 = 1 << 16;
const MSI_ADDRESS_OFFSET: u32 = 4;
const MSIX: u8 = 0x11;
const MSIX_ENABLE: u32 = 1 << 31;
const MSIX_FUNCTION_MASK: u32 = 1 << 30;

/// The message address of APIC 254, which no test machine has.
const ABSENT_APIC: u32 = 0xfeef_e000;

/// Stops the MSI or MSI-X messages of the device with QEMU's ID `name`, until its driver sets them up again.
pub fn lose_messages(qmp: &mut Qmp, name: &str) -> Result<()> {
    let buses = qmp.execute("query-pci", json!({}))?;
    let function = find_function(&buses[0], name).with_context(|| format!("no device {name}"))?;

    // The kernel may be between the two halves of an access of its own.
    qmp.pause()?;
    let selected = read_port(qmp, CONFIG_ADDRESS)?;
    break_capability(qmp, function)?;
    write_port(qmp, CONFIG_ADDRESS, selected)?;
    qmp.resume()
}

/// Returns the configuration address of a device on `bus` or behind its bridges.
fn find_function(bus: &Value, name: &str) -> Option<u32> {
    bus["devices"].as_array()?.iter().find_map(|device| {
        if device["qdev_id"] != name {
            return find_function(&device["pci_bridge"], name);
        }
        let field = |key: &str| u32::try_from(device[key].as_u64()?).ok();
        Some(CONFIG_ENABLE | field("bus")? << 16 | field("slot")? << 11 | field("function")? << 8)
    })
}

fn break_capability(qmp: &mut Qmp, function: u32) -> Result<()> {
    let mut offset = read_config(qmp, function + CAPABILITIES_POINTER)? as u8;
    while offset != 0 {
        let capability = function + u32::from(offset);
        let head = read_config(qmp, capability)?;
        let [id, next, ..] = head.to_le_bytes();
        if id == MSI && head & MSI_ENABLE != 0 {
            return write_config(qmp, capability + MSI_ADDRESS_OFFSET, ABSENT_APIC);
        }
        if id == MSIX && head & MSIX_ENABLE != 0 {
            return write_config(qmp, capability, head | MSIX_FUNCTION_MASK);
        }
        offset = next;
    }
    bail!("the device uses neither MSI nor MSI-X")
}

fn read_config(qmp: &mut Qmp, address: u32) -> Result<u32> {
    write_port(qmp, CONFIG_ADDRESS, address)?;
    read_port(qmp, CONFIG_DATA)
}

fn write_config(qmp: &mut Qmp, address: u32, value: u32) -> Result<()> {
    write_port(qmp, CONFIG_ADDRESS, address)?;
    write_port(qmp, CONFIG_DATA, value)
}

fn read_port(qmp: &mut Qmp, port: u16) -> Result<u32> {
    let output = qmp.run_monitor_command(&format!("i /w {port:#x}"))?;
    let (_, digits) = output.split_once("= 0x").context("no value")?;
    Ok(u32::from_str_radix(digits.trim(), 16)?)
}

fn write_port(qmp: &mut Qmp, port: u16, value: u32) -> Result<()> {
    qmp.run_monitor_command(&format!("o /w {port:#x} {value:#x}"))?;
    Ok(())
}
