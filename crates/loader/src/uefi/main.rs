//! The loader for UEFI, on a disk, on a CD, or from the network.
#![no_std]
#![no_main]

mod last_panic;
mod source;
mod tpm;

use bootloader_api::info::{FrameBuffer, FrameBufferInfo, MemoryRegion, MemoryRegionKind};
use core::fmt::{self, Write};
use core::time::Duration;
use rayos_boot::{LoadError, Manifest, REPORT_FILE};
use rayos_loader::{Kernel, NO_SCREEN, PREFIX, allocate_array, serial};
use source::Source;
use uefi::boot::{self, OpenProtocolAttributes, OpenProtocolParams, ScopedProtocol, SearchType};
use uefi::mem::memory_map::{MemoryAttribute, MemoryDescriptor, MemoryMap, MemoryType};
use uefi::proto::ProtocolPointer;
use uefi::proto::console::gop::{GraphicsOutput, PixelFormat};
use uefi::proto::console::text::Output;
use uefi::proto::device_path::{DevicePath, DeviceSubType, DeviceType};
use uefi::runtime::{self, VariableVendor};
use uefi::table::cfg::ConfigTableEntry;
use uefi::{Guid, Handle, Status, system};
use uefi_raw::table::system::SystemTable;

/// How long an error stays on the screen before the firmware tries its next boot option.
const ERROR_PAUSE: Duration = Duration::from_secs(30);
/// The memory map grows a little between being counted and being final.
const SPARE_REGIONS: usize = 64;

core::arch::global_asm!(
    include_str!("entry.s"),
    main = sym main,
    manifest_offset = const Manifest::OFFSET,
    manifest_bytes = const Manifest::BYTES,
    options(att_syntax),
);

unsafe extern "C" {
    safe static MANIFEST: [u8; Manifest::BYTES];
}

extern "efiapi" fn main(image: Handle, table: *const SystemTable) -> Status {
    // SAFETY: both come from the firmware.
    unsafe {
        boot::set_image_handle(image);
        uefi::table::set_system_table(table);
    }
    let Err(error) = start_kernel();
    print(format_args!("{error}"));
    print(format_args!(
        "returning to the firmware in {} s",
        ERROR_PAUSE.as_secs()
    ));
    boot::stall(ERROR_PAUSE);
    match error {
        LoadError::NotSigned(_) => Status::SECURITY_VIOLATION,
        _ => Status::LOAD_ERROR,
    }
}

fn start_kernel() -> Result<!, LoadError> {
    // The firmware would reset after five minutes, which a remote console's virtual CD can take. Not all have a watchdog.
    let _ = boot::set_watchdog_timer(0, 0x1_0000, None);

    let source = &mut Source::find().ok_or(LoadError::NotFound("the boot device"))?;
    if last_panic::copy_to_stick(source.device).is_some() {
        print(format_args!(
            "the previous boot ended in a panic; see {REPORT_FILE} on the stick"
        ));
    }

    let manifest = Manifest::parse(&MANIFEST);
    let payload = rayos_boot::load(source, manifest)?;
    if manifest.is_some() {
        let state = if is_secure_boot_on() { "on" } else { "off" };
        print(format_args!(
            "the kernel and the settings are as signed; Secure Boot is {state}"
        ));
    }

    tpm::measure_kernel(payload.kernel);
    let mut kernel = Kernel::map(source, payload.kernel)?;

    // Not every graphics output has a monitor, but the firmware's console does.
    let console = find_map::<Output, _>(frame_buffer);
    match console.or_else(|| find_map::<GraphicsOutput, _>(frame_buffer)) {
        Some(screen) => kernel.set_screen(source, screen)?,
        None => print(format_args!("{NO_SCREEN}")),
    }

    let acpi_root =
        config_table(ConfigTableEntry::ACPI2_GUID).or(config_table(ConfigTableEntry::ACPI_GUID));
    let ramdisk = tpm::handover(payload.config, manifest.is_some()).write(source)?;
    let count = map_acpi_tables(&mut kernel, source)?;
    let regions = allocate_array(source, count + SPARE_REGIONS, MemoryRegion::empty)?;

    payload.announce(source, "leaving the firmware, and starting the kernel");
    // SAFETY: no protocol is open, and no boot service is called from here on.
    let map = unsafe { boot::exit_boot_services(None) };
    for (region, descriptor) in regions.iter_mut().zip(map.entries()) {
        *region = region_of(descriptor);
    }
    // SAFETY: boot services have ended, and all allocations are of the type `LOADER_DATA`.
    unsafe { kernel.start(regions, acpi_root, ramdisk) }
}

/// Maps the ACPI tables, which may be above 4 GiB. Returns the length of the memory map.
fn map_acpi_tables(kernel: &mut Kernel, source: &mut Source) -> Result<usize, LoadError> {
    let map = boot::memory_map(MemoryType::LOADER_DATA).map_err(io_error)?;
    let kinds = [MemoryType::ACPI_RECLAIM, MemoryType::ACPI_NON_VOLATILE];
    for region in map
        .entries()
        .filter(|it| kinds.contains(&it.ty))
        .map(region_of)
    {
        kernel.map_direct(source, region.start..region.end)?;
    }
    Ok(map.len())
}

fn region_of(descriptor: &MemoryDescriptor) -> MemoryRegion {
    let start = descriptor.phys_start;
    let is_cacheable = descriptor.att.contains(MemoryAttribute::WRITE_BACK);
    MemoryRegion {
        start,
        end: start.saturating_add(descriptor.page_count.saturating_mul(boot::PAGE_SIZE as u64)),
        kind: match descriptor.ty {
            MemoryType::LOADER_CODE | MemoryType::LOADER_DATA => MemoryRegionKind::Bootloader,
            MemoryType::CONVENTIONAL
            | MemoryType::BOOT_SERVICES_CODE
            | MemoryType::BOOT_SERVICES_DATA
                if is_cacheable =>
            {
                MemoryRegionKind::Usable
            }
            other => MemoryRegionKind::UnknownUefi(other.0),
        },
    }
}

/// The frame buffer of the mode that the firmware has chosen, if the kernel can draw into it.
fn frame_buffer(handle: Handle) -> Option<FrameBuffer> {
    let mut output = open::<GraphicsOutput>(handle)?;
    let mode = output.current_mode_info();
    let (positions, bits) = match (mode.pixel_format(), mode.pixel_bitmask()) {
        (PixelFormat::Rgb, _) => ([0, 8, 16], 32),
        (PixelFormat::Bgr, _) => ([16, 8, 0], 32),
        (_, Some(mask)) => (
            [mask.red, mask.green, mask.blue].map(|it| it.trailing_zeros() as u8),
            (mask.red | mask.green | mask.blue | mask.reserved).count_ones(),
        ),
        _ => return None,
    };
    let (width, height) = mode.resolution();
    let bytes_per_pixel = bits as usize / 8;
    let info = FrameBufferInfo {
        byte_len: mode.stride() * height * bytes_per_pixel,
        width,
        height,
        pixel_format: rayos_loader::pixel_format(positions),
        bytes_per_pixel,
        stride: mode.stride(),
    };
    let address = output.frame_buffer().as_mut_ptr() as u64;
    // SAFETY: a linear frame buffer stays in place when boot services end.
    (address != 0 && bits >= 24).then(|| unsafe { FrameBuffer::new(address, info) })
}

/// Opens a protocol without disconnecting the firmware's own users of it, such as its console.
fn open<P: ProtocolPointer + ?Sized>(handle: Handle) -> Option<ScopedProtocol<P>> {
    let params = OpenProtocolParams {
        handle,
        agent: boot::image_handle(),
        controller: None,
    };
    // SAFETY: the loader uninstalls no protocol, and holds each only for a few calls.
    unsafe { boot::open_protocol(params, OpenProtocolAttributes::GetProtocol) }.ok()
}

/// Searches the handles that have the protocol `P`.
fn find_map<P: ProtocolPointer, T>(map: impl FnMut(Handle) -> Option<T>) -> Option<T> {
    let handles = boot::locate_handle_buffer(SearchType::from_proto::<P>()).ok()?;
    handles.iter().copied().find_map(map)
}

fn is_secure_boot_on() -> bool {
    let name = uefi::cstr16!("SecureBoot");
    let value = &mut [0];
    runtime::get_variable(name, &VariableVendor::GLOBAL_VARIABLE, value).is_ok() && *value == [1]
}

fn runtime_services() -> Option<u64> {
    let table = uefi::table::system_table_raw()?;
    // SAFETY: the firmware has passed this table to `main`.
    Some(unsafe { table.as_ref() }.runtime_services as u64)
}

fn config_table(guid: Guid) -> Option<u64> {
    system::with_config_table(|tables| {
        Some(tables.iter().find(|it| it.guid == guid)?.address as u64)
    })
}

fn io_error(error: uefi::Error) -> LoadError {
    LoadError::Io(error.status().0 as u8)
}

fn print(line: fmt::Arguments<'_>) {
    let text = format_args!("{PREFIX}{line}");
    let has_boot_services = uefi::table::system_table_raw()
        // SAFETY: the system table outlives boot services, and loses its pointer to them.
        .is_some_and(|table| !unsafe { table.as_ref() }.boot_services.is_null());
    if has_boot_services {
        // There is nowhere to report a failure of the console.
        let _ = system::with_stdout(|console| writeln!(console, "{text}"));
    }
    if !has_boot_services || !has_serial_console() {
        serial::print(format_args!("{text}\r\n"));
    }
}

fn has_serial_console() -> bool {
    const UART: (DeviceType, DeviceSubType) =
        (DeviceType::MESSAGING, DeviceSubType::MESSAGING_UART);
    let uart_path = |handle| {
        open::<DevicePath>(handle).filter(|path| path.node_iter().any(|it| it.full_type() == UART))
    };
    find_map::<Output, _>(uart_path).is_some()
}

#[panic_handler]
fn panic(info: &core::panic::PanicInfo<'_>) -> ! {
    print(format_args!("{info}"));
    loop {
        x86_64::instructions::hlt();
    }
}
