//! Binds Linux's driver to the disk that the node has put into a slot.
//!
//! An empty slot has the device ID 0, so the driver has left it alone at boot (virtio 1.2, 4.2.3.1.1). The calling
//! thread must still have the init's root directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

const DRIVER: &str = "/sys/bus/platform/drivers/virtio-mmio";

/// Linux numbers the devices in the order of the DSDT, where the slots come first.
fn platform_device(slot: usize) -> String {
    format!("LNRO0005:{slot:02x}")
}

/// Returns the block device, such as `/dev/vdb`. Fails if the slot is empty, or plugged already.
pub fn plug(slot: usize) -> Result<PathBuf> {
    let driver = Path::new(DRIVER);
    let device = platform_device(slot);
    fs::write(driver.join("bind"), &device)
        .with_context(|| format!("cannot bind the disk in slot {slot}"))?;
    let transport = driver.join(device);
    let virtio = find_entry(&transport, "virtio")?;
    let disk = find_entry(&transport.join(virtio).join("block"), "vd")?;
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
    fs::write(Path::new(DRIVER).join("unbind"), platform_device(slot))
        .with_context(|| format!("cannot unbind the disk in slot {slot}"))
}
