//! The loader for a BIOS, on a disk or on a CD.
//!
//! It runs in long mode, and returns to real mode for each call of the BIOS (`entry.s`).
#![no_std]
#![no_main]

mod memory;
mod vbe;

use core::fmt::{self, Write};
use memory::Memory;
use rayos_boot::fat::RootFile;
use rayos_boot::{Firmware, LoadError};
use rayos_loader::{Kernel, NO_SCREEN, PREFIX, serial};

/// The address of the memory through which data passes to and from the BIOS.
const BUFFER: usize = 0x5_0000;
/// Many BIOSes cannot transfer more than 127 sectors at once.
const TRANSFER_BYTES: usize = 32 << 10;
const PACKET_BYTES: usize = 16;
/// Functions of INT 13h (Enhanced Disk Drive Services 3, 6.2 and 6.3).
const READ: u32 = 0x4200;
const WRITE: u32 = 0x4300;
/// Sticks and optical drives may fail while they wake up.
const ATTEMPTS: u32 = 3;

core::arch::global_asm!(
    include_str!("entry.s"),
    main = sym main,
    buffer = const BUFFER,
    register_bytes = const size_of::<Registers>(),
    options(att_syntax),
);

unsafe extern "C" {
    fn call_bios(vector: u32, registers: &mut Registers);
}

#[derive(Default)]
#[repr(C)]
struct Registers {
    eax: u32,
    ebx: u32,
    ecx: u32,
    edx: u32,
    esi: u32,
    edi: u32,
    flags: u32,
}

impl Registers {
    fn new(eax: u32, ebx: u32, ecx: u32, edx: u32) -> Self {
        Self {
            eax,
            ebx,
            ecx,
            edx,
            ..Self::default()
        }
    }

    fn has_carry(&self) -> bool {
        self.flags & 1 != 0
    }
}

/// Access to the BIOS and to the buffer, which it sees at DS:0 and ES:0.
struct RealMode;

impl RealMode {
    fn interrupt(&mut self, vector: u8, mut registers: Registers) -> Registers {
        // SAFETY: the services that this program uses write only to the buffer, which is not borrowed now.
        unsafe { call_bios(vector.into(), &mut registers) };
        registers
    }

    fn buffer(&mut self) -> &mut [u8; TRANSFER_BYTES + PACKET_BYTES] {
        // SAFETY: the linker script keeps this memory free. Only printing makes a second `RealMode`, and needs no buffer.
        unsafe { &mut *(BUFFER as *mut _) }
    }

    /// Reads a little-endian number from the buffer.
    fn number(&mut self, at: usize, bytes: usize) -> u64 {
        let digits = self.buffer()[at..][..bytes].iter();
        digits.rfold(0, |number, byte| number << 8 | u64::from(*byte))
    }
}

impl Write for RealMode {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        const TELETYPE: u32 = 0x0e00;
        for byte in text.bytes() {
            self.interrupt(0x10, Registers::new(TELETYPE | u32::from(byte), 7, 0, 0));
        }
        Ok(())
    }
}

struct Bios {
    real_mode: RealMode,
    drive: u8,
    sector_bytes: usize,
    memory: Memory,
}

impl Bios {
    /// Transfers the sectors that hold `bytes` from `offset` on, as far as they fit into the buffer. Returns the part of
    /// the buffer that was asked for.
    fn transfer(
        &mut self,
        function: u32,
        offset: u64,
        bytes: usize,
    ) -> Result<&mut [u8], LoadError> {
        let start = offset as usize % self.sector_bytes;
        let end = TRANSFER_BYTES.min(start + bytes);
        let packet = [
            PACKET_BYTES | end.div_ceil(self.sector_bytes) << 16 | (BUFFER / 16) << 48,
            offset as usize / self.sector_bytes,
        ];
        let mut status = 0;
        for _ in 0..ATTEMPTS {
            self.real_mode.buffer()[TRANSFER_BYTES..]
                .copy_from_slice(packet.map(usize::to_le_bytes).as_flattened());
            let request = Registers {
                esi: TRANSFER_BYTES as u32,
                ..Registers::new(function, 0, 0, self.drive.into())
            };
            let reply = self.real_mode.interrupt(0x13, request);
            if !reply.has_carry() {
                return Ok(&mut self.real_mode.buffer()[start..end]);
            }
            status = (reply.eax >> 8) as u8;
        }
        Err(LoadError::Io(status))
    }
}

impl Firmware for Bios {
    fn allocate(&mut self, bytes: usize) -> Result<&'static mut [u8], LoadError> {
        self.memory.allocate(bytes)
    }

    fn read_file(&mut self, name: &'static str) -> Result<&'static [u8], LoadError> {
        let file = RootFile::open(&mut |offset, buffer| self.read_disk(offset, buffer), name)?;
        let contents = self.allocate(file.bytes)?;
        file.read(
            &mut |offset, buffer| self.read_disk(offset, buffer),
            contents,
        )?;
        Ok(contents)
    }

    fn sector_bytes(&self) -> Option<u64> {
        Some(self.sector_bytes as u64)
    }

    fn read_disk(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), LoadError> {
        let mut done = 0;
        while done < buffer.len() {
            let bytes = self.transfer(
                READ,
                offset.saturating_add(done as u64),
                buffer.len() - done,
            )?;
            buffer[done..][..bytes.len()].copy_from_slice(bytes);
            done += bytes.len();
        }
        Ok(())
    }

    /// INT 13h has no flush. A write that a power cut takes from the disk's cache only repeats a trial.
    fn write_disk(&mut self, offset: u64, bytes: &[u8]) -> Result<(), LoadError> {
        self.transfer(READ, offset, bytes.len())?
            .copy_from_slice(bytes);
        self.transfer(WRITE, offset, bytes.len()).map(drop)
    }

    fn print(&mut self, line: fmt::Arguments<'_>) {
        print(line);
    }
}

fn print(line: fmt::Arguments<'_>) {
    serial::print(format_args!("{PREFIX}{line}\r\n"));
    // `RealMode` never fails.
    let _ = write!(RealMode, "{PREFIX}{line}\r\n");
}

extern "C" fn main(drive: u8, sector_bytes: usize) -> ! {
    let Err(error) = boot(drive, sector_bytes);
    fail(&error)
}

fn boot(drive: u8, sector_bytes: usize) -> Result<!, LoadError> {
    let mut real_mode = RealMode;
    let bios = &mut Bios {
        memory: Memory::detect(&mut real_mode)?,
        real_mode,
        drive,
        sector_bytes,
    };
    let payload = rayos_boot::load(bios, None)?;
    let mut kernel = Kernel::map(bios, payload.kernel)?;
    payload.announce(bios, "setting the video mode, and starting the kernel");
    match vbe::set_mode(&mut bios.real_mode) {
        Some(screen) => kernel.set_screen(bios, screen)?,
        None => print(format_args!("{NO_SCREEN}")),
    }
    let regions = memory::final_map(bios)?;
    // SAFETY: the BIOS is not called again, and nothing is allocated after the map was made. The kernel searches the
    // BIOS's memory for ACPI itself.
    unsafe { kernel.start(regions, None, payload.config) }
}

/// Shows the error until a key is pressed, and then lets the BIOS try its next boot device.
fn fail(error: &dyn fmt::Display) -> ! {
    print(format_args!("{error}"));
    print(format_args!("press a key to try the next boot device"));
    loop {
        RealMode.interrupt(0x16, Registers::default());
        RealMode.interrupt(0x18, Registers::default());
    }
}

#[panic_handler]
fn panic(info: &core::panic::PanicInfo<'_>) -> ! {
    fail(info)
}
