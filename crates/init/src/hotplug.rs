//! Binds Linux's virtio driver to the sandbox's PCI functions.
//!
//! The function of a disk slot exists even while the slot is empty. So Linux must not bind drivers by itself, and the
//! init binds a slot once the node has put a disk into it. The calling thread must still have the init's root directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

const BUS: &str = "/sys/bus/pci";
const DRIVER: &str = "/sys/bus/pci/drivers/virtio-pci";
const DISK_DEVICE_ID: &str = "0x1042";
const FUNCTIONS_PER_DEVICE: usize = 8;

/// The slots are the first functions of the bus.
fn pci_function(slot: usize) -> String {
    let device = slot / FUNCTIONS_PER_DEVICE;
    let function = slot % FUNCTIONS_PER_DEVICE;
    format!("0000:00:{device:02x}.{function}")
}

/// Must be called before the driver is loaded.
pub fn disable_autoprobe() -> Result<()> {
    fs::write(Path::new(BUS).join("drivers_autoprobe"), "0").context("cannot find the PCI bus")
}

/// Binds the driver to all functions but the slots.
pub fn bind_fixed_devices() -> Result<()> {
    for entry in fs::read_dir(Path::new(BUS).join("devices"))? {
        let entry = entry?;
        if fs::read_to_string(entry.path().join("device"))?.trim() != DISK_DEVICE_ID {
            let function = entry.file_name();
            fs::write(Path::new(DRIVER).join("bind"), function.as_encoded_bytes())
                .with_context(|| format!("cannot bind the device {function:?}"))?;
        }
    }
    Ok(())
}

/// Returns the block device, such as `/dev/vdb`. Fails if the slot is empty, or plugged already.
pub fn plug(slot: usize) -> Result<PathBuf> {
    let driver = Path::new(DRIVER);
    let device = pci_function(slot);
    fs::write(driver.join("bind"), &device)
        .with_context(|| format!("cannot bind the disk in slot {slot}"))?;

    // The driver also accepts the function of an empty slot, which would then refuse the next disk.
    let disk = find_block_device(&driver.join(device));
    if disk.is_err() {
        unplug(slot)?;
    }
    disk
}

fn find_block_device(function: &Path) -> Result<PathBuf> {
    let virtio = find_entry(function, "virtio")?;
    let disk = find_entry(&function.join(virtio).join("block"), "vd")?;
    Ok(Path::new("/dev").join(disk))
}

fn find_entry(directory: &Path, prefix: &str) -> Result<String> {
    let entries = fs::read_dir(directory).with_context(|| format!("cannot list {directory:?}"))?;
    entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .find(|name| name.starts_with(prefix))
        .with_context(|| format!("{directory:?} has no {prefix} device"))
}

/// Removes the block device. Only then should the node detach the disk, or its requests would never complete.
pub fn unplug(slot: usize) -> Result<()> {
    fs::write(Path::new(DRIVER).join("unbind"), pci_function(slot))
        .with_context(|| format!("cannot unbind the disk in slot {slot}"))
}
