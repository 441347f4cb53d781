//! Chooses a video mode with a linear frame buffer (VESA BIOS Extension 3.0).

use crate::{RealMode, Registers};
use bootloader_api::info::{FrameBuffer, FrameBufferInfo};

const CONTROLLER_INFO: u32 = 0x4f00;
const MODE_INFO: u32 = 0x4f01;
const SET_MODE: u32 = 0x4f02;
const USE_LINEAR_BUFFER: u32 = 1 << 14;
/// `ModeAttributes`: supported, graphics, linear frame buffer.
const ATTRIBUTES: usize = 0x91;
const DIRECT_COLOUR: usize = 6;
const MODES_MAX: usize = 256;
/// The list includes modes that the monitor cannot show. Even the consoles of racks show XGA.
const WIDTH_MAX: usize = 1024;
const HEIGHT_MAX: usize = 768;

pub fn set_mode(real_mode: &mut RealMode) -> Option<FrameBuffer> {
    real_mode.buffer()[..4].copy_from_slice(b"VBE2");
    call(real_mode, CONTROLLER_INFO, 0, 0)?;
    let has_version_3 = real_mode.number(4, 2) >= 0x300;
    let list = real_mode.number(16, 2) * 16 + real_mode.number(14, 2);
    let list = core::ptr::NonNull::new(list as *mut [u16; MODES_MAX])?;
    // SAFETY: all that a real-mode pointer reaches is mapped. The list is copied because it may be in the buffer.
    let modes = unsafe { list.read_unaligned() };
    let (mode, (address, info)) = modes
        .into_iter()
        .take_while(|mode| *mode != u16::MAX)
        .filter_map(|mode| Some((mode, describe(real_mode, mode, has_version_3)?)))
        .max_by_key(|(_, (_, info))| (info.width * info.height, info.bytes_per_pixel))?;
    call(real_mode, SET_MODE, u32::from(mode) | USE_LINEAR_BUFFER, 0)?;
    // SAFETY: the BIOS has just put the frame buffer there.
    Some(unsafe { FrameBuffer::new(address, info) })
}

/// The address and the layout of a mode's frame buffer, if the kernel can use it.
fn describe(
    real_mode: &mut RealMode,
    mode: u16,
    has_version_3: bool,
) -> Option<(u64, FrameBufferInfo)> {
    real_mode.buffer()[..256].fill(0);
    call(real_mode, MODE_INFO, 0, mode.into())?;

    let mut field = |at, bytes| real_mode.number(at, bytes) as usize;
    let width = field(18, 2);
    let height = field(20, 2);
    let bytes_per_pixel = field(25, 1) / 8;
    let line_bytes = match field(50, 2) {
        linear @ 1.. if has_version_3 => linear,
        _ => field(16, 2),
    };
    let address = field(40, 4) as u64;

    let is_usable = field(0, 2) & ATTRIBUTES == ATTRIBUTES
        && field(27, 1) == DIRECT_COLOUR
        && matches!(bytes_per_pixel, 3 | 4)
        && line_bytes.is_multiple_of(bytes_per_pixel)
        && address != 0
        && width <= WIDTH_MAX
        && height <= HEIGHT_MAX;

    let info = is_usable.then(|| FrameBufferInfo {
        byte_len: line_bytes * height,
        width,
        height,
        pixel_format: rayos_loader::pixel_format([32, 34, 36].map(|at| field(at, 1) as u8)),
        bytes_per_pixel,
        stride: line_bytes / bytes_per_pixel,
    })?;
    Some((address, info))
}

fn call(real_mode: &mut RealMode, function: u32, ebx: u32, ecx: u32) -> Option<()> {
    const SUCCESS: u16 = 0x004f;
    let reply = real_mode.interrupt(0x10, Registers::new(function, ebx, ecx, 0));
    (reply.eax as u16 == SUCCESS).then_some(())
}
