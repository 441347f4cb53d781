//! Copies the last panic from its firmware variable to the stick.
//!
//! A kernel that panics during every boot never reaches its USB driver, so only the loader can leave a report. A kernel
//! that gets further replaces the report with a complete one.

use crate::open;
use rayos_boot::{PANIC_VARIABLE_NAME, PANIC_VARIABLE_VENDOR, REPORT_FILE};
use uefi::proto::device_path::{DevicePath, DeviceSubType, DeviceType};
use uefi::proto::media::file::{File, FileAttribute, FileMode, RegularFile};
use uefi::proto::media::fs::SimpleFileSystem;
use uefi::runtime::{self, VariableVendor};
use uefi::{CStr16, Guid, Handle};

const VARIABLE_BYTES_MAX: usize = 2048;
const FILE_BYTES_MAX: usize = 64 << 10;
/// The variable has binary fields, and then the report, which begins like this.
const REPORT_START: &[u8] = b"\npanic: ";

/// Returns `None` if there is no panic, or if it cannot be saved. The boot goes on either way.
pub fn copy_to_stick(device: Handle) -> Option<()> {
    let name = &mut [0; 16];
    let name = CStr16::from_str_with_buf(PANIC_VARIABLE_NAME, name).ok()?;
    let vendor = VariableVendor(Guid::from_bytes(PANIC_VARIABLE_VENDOR.to_le_bytes()));
    let value = &mut [0; VARIABLE_BYTES_MAX];
    let (value, _) = runtime::get_variable(name, &vendor, value).ok()?;
    let mut starts = value.windows(REPORT_START.len());
    let report = &value[starts.position(|it| it == REPORT_START)?..];

    let mut file = open_report(device)?;
    file.set_position(RegularFile::END_OF_FILE).ok()?;
    let file_bytes = usize::try_from(file.get_position().ok()?).ok()?;
    let heading = b"RayOS boot loader: the previous boot ended in a panic\n";
    // The file keeps its size, because the kernel can only overwrite it in place.
    let mut padding_bytes = file_bytes.checked_sub(heading.len() + report.len())?;
    if file_bytes > FILE_BYTES_MAX {
        return None;
    }

    file.set_position(0).ok()?;
    file.write(heading).ok()?;
    file.write(report).ok()?;
    let padding = [b'\r'; 4096];
    while padding_bytes > 0 {
        let bytes = padding_bytes.min(padding.len());
        file.write(&padding[..bytes]).ok()?;
        padding_bytes -= bytes;
    }
    file.flush().ok()
}

/// Opens the report if the device is on USB. An installed disk has a copy of the file, which is left alone.
fn open_report(device: Handle) -> Option<RegularFile> {
    const USB: (DeviceType, DeviceSubType) = (DeviceType::MESSAGING, DeviceSubType::MESSAGING_USB);
    let path = open::<DevicePath>(device)?;
    path.node_iter().find(|it| it.full_type() == USB)?;

    let mut root = open::<SimpleFileSystem>(device)?.open_volume().ok()?;
    let name = &mut [0; 16];
    let name = CStr16::from_str_with_buf(REPORT_FILE, name).ok()?;
    let file = root.open(name, FileMode::ReadWrite, FileAttribute::empty());
    file.ok()?.into_regular_file()
}
