//! Reads the boot information that the loader of the disk images passes.

use super::description::{BootDescription, BootError, FirmwareScreen, SettingsError};
use bootloader_api::BootInfo;
use bootloader_api::config::{BootloaderConfig, Mapping};
use bootloader_api::info::{FrameBuffer, MemoryRegionKind, PixelFormat};
use rayos_boot::handover::UefiHandover;
use rayos_console::screen::{FramebufferGeometry, PixelFormat as Format};
use rayos_platform::memory::address_space::translate;
use rayos_platform::memory::layout::DIRECT_BASE;
use rayos_platform::memory::{MemoryRange, RangeKind, physical};

/// Asks the loader to map physical memory at the address of the kernel's own direct map.
pub const CONFIG: BootloaderConfig = {
    let mut config = BootloaderConfig::new_default();
    config.mappings.physical_memory = Some(Mapping::FixedAddress(DIRECT_BASE));
    config.kernel_stack_size = 16 * 1024;
    config
};

/// UEFI memory types for ACPI tables and for ACPI NVS.
const UEFI_ACPI: [u32; 2] = [9, 10];
/// BIOS (E820) memory types for ACPI tables and for ACPI NVS.
const BIOS_ACPI: [u32; 2] = [3, 4];

pub fn parse_boot_info(info: &mut BootInfo) -> Result<BootDescription, BootError> {
    let has_direct_map = info.physical_memory_offset.into_option() == Some(DIRECT_BASE);
    if !has_direct_map {
        return Err(BootError::NoDirectMap);
    }
    let is_uefi = info
        .memory_regions
        .iter()
        .any(|region| matches!(region.kind, MemoryRegionKind::UnknownUefi(_)));
    let mut description = BootDescription::new(if is_uefi { "uefi" } else { "bios" });
    for region in info.memory_regions.iter() {
        let kind = kind_of(region.kind);
        description.add_memory(MemoryRange {
            start: region.start,
            end: region.end,
            kind,
        })?;
    }
    description.acpi_root = info.rsdp_addr.into_option();
    read_config(info, &mut description);
    Ok(description)
}

fn kind_of(kind: MemoryRegionKind) -> RangeKind {
    match kind {
        MemoryRegionKind::Usable => RangeKind::Usable,
        MemoryRegionKind::Bootloader => RangeKind::Loader,
        MemoryRegionKind::UnknownUefi(number) if UEFI_ACPI.contains(&number) => RangeKind::Acpi,
        MemoryRegionKind::UnknownBios(number) if BIOS_ACPI.contains(&number) => RangeKind::Acpi,
        _ => RangeKind::Reserved,
    }
}

pub(super) fn screen_of(buffer: &FrameBuffer) -> Option<FirmwareScreen> {
    let info = buffer.info();
    let physical = translate(buffer.buffer().as_ptr() as u64)?.physical;
    let format = match info.pixel_format {
        PixelFormat::Rgb => Format::Rgb,
        PixelFormat::Bgr => Format::Bgr,
        PixelFormat::U8 => Format::U8,
        PixelFormat::Unknown {
            red_position,
            green_position,
            blue_position,
        } => Format::Unknown {
            red_position,
            green_position,
            blue_position,
        },
        _ => return None,
    };

    let geometry = FramebufferGeometry {
        width: info.width,
        height: info.height,
        stride: info.stride,
        bytes_per_pixel: info.bytes_per_pixel,
        format,
    };
    Some(FirmwareScreen {
        physical,
        bytes: info.byte_len as u64,
        geometry,
    })
}

/// Reads `rayos.cfg`, which the loader passes as its RAM disk.
fn read_config(info: &BootInfo, description: &mut BootDescription) {
    let physical = info.ramdisk_addr.into_option().and_then(translate);
    let length = usize::try_from(info.ramdisk_len).unwrap_or(0);
    let mut bytes = physical.and_then(|page| physical::firmware_bytes(page.physical, length));
    if description.path == "uefi" {
        description.hand_over = bytes.and_then(UefiHandover::parse);
        description.is_config_signed = description.hand_over.is_some_and(|it| it.is_config_signed);
        description.runtime_services = description.hand_over.and_then(|it| it.runtime_services);
        let config = description.hand_over.map(|hand_over| hand_over.config);
        bytes = config.or(bytes).filter(|bytes| !bytes.is_empty());
    }
    let reason = match description.load_settings(bytes, "") {
        Ok(()) if bytes.is_some() => return,
        Ok(()) => "not found; using the defaults",
        Err(SettingsError::NoText) => "ignored; save it as UTF-8",
        Err(SettingsError::TooLong) => "longer than 4 KiB (COMMAND_LINE_MAX); the rest is ignored",
    };
    description.missing_config = Some(("rayos.cfg", reason));
}
