//! Modules for both stages of the boot loader, which load an updated kernel.
//!
//! They are strings because they are compiled into the loader, not xtask. The kernel's side is `update/area.rs`.

/// Code shared by both stages; each appends its own part.
const CHOICE: &str = r#"
const HEADER_AT: u64 = 1;
const STATE_AT: u64 = 2047;

/// Returns the first sector and length of the updated kernel, or `None` to boot the installed kernel. A trial boot
/// starts only if `write` records it; a trial that was already started counts as failed.
fn choose(guid: [u8; 16], state: &mut [u8], write: impl FnOnce(&mut [u8]) -> bool) -> Option<(u64, usize)> {
    const WAITING: u8 = 1;
    const BEGUN: u8 = 2;
    if state[..16] != *b"RAYOS UPDATES 1\0" || state[16..32] != guid {
        return None;
    }
    let (trial, mut slot) = (state[32], 40);
    if trial == WAITING || trial == BEGUN {
        state[32] += 1;
        if write(state) && trial == WAITING {
            slot = 120;
        }
    }
    let number = |at: usize| state[at..].first_chunk().map_or(0, |it| u64::from_le_bytes(*it));
    Some((number(slot), number(slot + 8) as usize)).filter(|it| it.1 > 0)
}
"#;

const BIOS: &str = r#"
use crate::dap::DiskAddressPacket;
use crate::disk::AlignedArrayBuffer;

const READ: u16 = 0x4200;
const WRITE: u16 = 0x4300;

/// Loads the updated kernel and returns its length.
pub fn load(disk: u16, to: *mut u8, buffer: &mut AlignedArrayBuffer<0x4000>) -> Option<u64> {
    let buffer = &mut buffer.buffer;
    transfer(disk, READ, HEADER_AT, &mut buffer[..512])?;
    let guid = *buffer[56..].first_chunk()?;
    transfer(disk, READ, STATE_AT, &mut buffer[..512])?;
    let write = |state: &mut [u8]| transfer(disk, WRITE, STATE_AT, state).is_some();
    let (sector, bytes) = choose(guid, &mut buffer[..512], write)?;
    for done in (0..bytes).step_by(buffer.len()) {
        transfer(disk, READ, sector + done as u64 / 512, buffer)?;
        unsafe { crate::protected_mode::copy_to_protected_mode(to.wrapping_add(done), buffer) };
    }
    Some(bytes as u64)
}

/// INT 13h. The crate's own call does not tell the compiler that AX changes, and halts if it fails.
#[inline(never)]
fn transfer(disk: u16, function: u16, sector: u64, bytes: &mut [u8]) -> Option<()> {
    let (address, sectors) = (bytes.as_mut_ptr() as u32, (bytes.len() / 512) as u16);
    let mut packet = DiskAddressPacket::from_lba(sector, sectors, (address & 15) as u16, (address >> 4) as u16);
    let mut status = function;
    unsafe {
        core::arch::asm!(
            "xchg si, {0:x}", "int 0x13", "mov si, {0:x}",
            inout(reg) &raw mut packet as u16 => _, inout("ax") status, in("dx") disk,
        );
    }
    (status >> 8 == 0).then_some(())
}
"#;

const UEFI: &str = r#"
use uefi::{
    prelude::{Boot, Handle, SystemTable},
    proto::{ProtocolPointer, device_path::DevicePath, loaded_image::LoadedImage, media::block::BlockIO},
    table::boot::{
        AllocateType, MemoryType, OpenProtocolAttributes, OpenProtocolParams, ScopedProtocol, SearchType,
    },
};

fn open<P: ProtocolPointer + ?Sized>(st: &SystemTable<Boot>, handle: Handle) -> Option<ScopedProtocol<P>> {
    let services = st.boot_services();
    let params = OpenProtocolParams { handle, agent: services.image_handle(), controller: None };
    unsafe { services.open_protocol(params, OpenProtocolAttributes::GetProtocol) }.ok()
}

/// The disk with the partition that this loader came from.
fn boot_disk(st: &SystemTable<Boot>, image: Handle) -> Option<ScopedProtocol<BlockIO>> {
    let partition = open::<DevicePath>(st, open::<LoadedImage>(st, image)?.device())?;
    let above = partition.node_iter().count().checked_sub(1)?;
    let handles = st.boot_services().locate_handle_buffer(SearchType::from_proto::<BlockIO>()).ok()?;
    let is_it = |handle: &&Handle| {
        open::<DevicePath>(st, **handle).is_some_and(|it| it.node_iter().eq(partition.node_iter().take(above)))
    };
    open(st, *handles.iter().find(is_it)?)
}

/// The kernel of an update.
pub fn load(st: &SystemTable<Boot>, image: Handle) -> Option<&'static mut [u8]> {
    let allocate = |bytes: usize| {
        let pages = bytes.div_ceil(4096);
        let start = st.boot_services().allocate_pages(AllocateType::AnyPages, MemoryType::LOADER_DATA, pages).ok()?;
        Some(unsafe { core::slice::from_raw_parts_mut(start as *mut u8, bytes.next_multiple_of(512)) })
    };
    let (mut disk, state) = (boot_disk(st, image)?, allocate(512)?);
    let media = disk.media().media_id();
    disk.read_blocks(media, HEADER_AT, state).ok()?;
    let guid = *state[56..].first_chunk()?;
    disk.read_blocks(media, STATE_AT, state).ok()?;
    let (sector, bytes) = choose(guid, state, |state| {
        disk.write_blocks(media, STATE_AT, state).is_ok() && disk.flush_blocks().is_ok()
    })?;
    let kernel = allocate(bytes)?;
    disk.read_blocks(media, sector, kernel).ok()?;
    Some(&mut kernel[..bytes])
}
"#;

/// The name and source text of each module.
pub fn modules() -> [(&'static str, String); 2] {
    [
        ("bios/stage-2/src/slots.rs", BIOS),
        ("uefi/src/slots.rs", UEFI),
    ]
    .map(|(file, own)| (file, [CHOICE, own].concat()))
}
