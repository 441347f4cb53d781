//! Realtek's cards with descriptor rings: 8169, 8168, 8101, 8125 and 8139C+.
//!
//! Names are those of the RTL8169's and the RTL8139C+'s datasheets. Later chips have no public datasheet; their
//! registers are known from the drivers of Linux, OpenBSD and U-Boot. The tuning and the microcode patches for single
//! revisions are left out, as in U-Boot.

use crate::controller::card::{NicRings, RECEIVE_BYTES, RECEIVE_ENTRIES, SEND_ENTRIES, TcpOffload};
use crate::controller::{ControllerKind, Host, Result};
use crate::pci::config::SharedRegisters;
use alloc::boxed::Box;
use core::sync::atomic::{Ordering::Release, fence};
use rayos_base::network_port::FRAME_START;
use rayos_platform::memory::SharedMemory;

const VENDOR: u16 = 0x10ec;

pub(crate) const RTL8169: ControllerKind = ControllerKind {
    name: "r8169",
    matches: |it| (it.vendor, it.device) == (VENDOR, 0x8169),
    bars: &[1],
    uses_msix: false,
    run: |host| Box::pin(run(host)),
    halt,
};

pub(crate) const RTL8168: ControllerKind = ControllerKind {
    matches: |it| it.vendor == VENDOR && matches!(it.device, 0x8168 | 0x8161 | 0x8136 | 0x8125),
    bars: &[2],
    ..RTL8169
};

/// Matches only QEMU's emulation, because real cards have shorter descriptor rings or none.
pub(crate) const RTL8139: ControllerKind = ControllerKind {
    matches: |it| (it.vendor, it.device, it.subsystem) == (VENDOR, 0x8139, 0x1100),
    ..RTL8169
};

/// The generations of chips, oldest first.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Chip {
    Rtl8139,
    /// Also the 8168 up to revision F, and the 8101 of that time.
    Rtl8169,
    /// Also all later revisions of the 8168 and 8101.
    Rtl8168G,
    Rtl8125,
}

impl Chip {
    fn of(host: &Host) -> Self {
        match (host.device, host.read(SEND_SETTINGS.0) & REVISION) {
            (0x8139, _) => Self::Rtl8139,
            (0x8125, _) => Self::Rtl8125,
            (0x8169, _) | (_, ..REVISION_8168G) => Self::Rtl8169,
            _ => Self::Rtl8168G,
        }
    }
}

const ADDRESS: usize = 0x00;
const MULTICAST_FILTER: [usize; 2] = [0x08, 0x0c];
const SEND_RING: usize = 0x20;
const COMMAND: usize = 0x37;
const RESET: u8 = 1 << 4;
const SEND_AND_RECEIVE: u8 = 0b11 << 2;
const POLL: usize = 0x38;
const POLL_8139: usize = 0xd9;
const POLL_NORMAL: u8 = 1 << 6;
const MASK: usize = 0x3c;
const CAUSES: usize = 0x3e;
/// The interrupt causes that are enabled: frame received, no receive buffer available, and link change.
const ENABLED_CAUSES: u16 = 0b111_0011;
const FRAME_SENT: u16 = 1 << 2;
/// Standard inter-frame gap, and long DMA bursts.
const SEND_SETTINGS: (usize, u32) = (0x40, 3 << 24 | 7 << 8);
const REVISION: u32 = 0x7c8 << 20;
const REVISION_8168G: u32 = 0x4c0 << 20;
const RECEIVE_SETTINGS: usize = 0x44;
/// Receives in long DMA bursts. The card is promiscuous, because tenants have their own addresses.
const RECEIVE_ALL: u32 = 0xf | 7 << 8;
const CONFIG_LOCK: usize = 0x50;
const UNLOCKED: u8 = 0xc0;
const PHY: usize = 0x60;
/// The flag for a write through `PHY`, `PHY_OCP` or `MAC_OCP`.
const WRITE: u32 = 1 << 31;
/// A value for the PHY's control register: power up and restart autonegotiation.
const PHY_NEGOTIATE: u32 = 0x1200;
const RECEIVE_MAX_SIZE: usize = 0xda;
const PLUS_COMMAND: usize = 0xe0;
const RECEIVE_RING: usize = 0xe4;
const SEND_MAX_SIZE: usize = 0xec;

// Registers and bits from the 8168G on.
const CLOCK_REQUEST: (usize, u8) = (0x53, 1 << 7);
const ASPM: (usize, u8) = (0x56, 1);
const PLL_POWER: (usize, u8) = (0x6f, 3 << 6);
/// Windows to the 16-bit registers on the chip's internal bus.
const MAC_OCP: usize = 0xb0;
const PHY_OCP: usize = 0xb8;
const OCP_PHY_CONTROL: u32 = 0xa400;
const OCP_SHARED_FIFO: u32 = 0xe8de;
const MCU: usize = 0xd3;
const OUT_OF_BAND: u8 = 1 << 7;
const FIFOS_EMPTY: u8 = 3 << 4;
const LINK_LIST_READY: u8 = 1 << 1;
const MISC: usize = 0xf0;
/// Cuts the MAC off from what the PHY receives. Other drivers leave it set, and a reset does not clear it.
const RXDV_GATE: u32 = 1 << 19;

// Registers of the 8125.
const INTERRUPT_MODE: usize = 0x34;
const MASK_8125: usize = 0x38;
const CAUSES_8125: usize = 0x3c;
const POLL_8125: usize = 0x90;
const MITIGATION: usize = 0xa00;
const RSS: usize = 0x4500;
const RECEIVE_QUEUES: usize = 0x4800;
const OCP_SEND_QUEUES: u32 = 0xe63e;
const OCP_SEND_FORMAT: u32 = 0xeb58;

const DESCRIPTOR_BYTES: usize = 16;
const OWNED: u32 = 1 << 31;
const END_OF_RING: u32 = 1 << 30;
const FIRST_AND_LAST: u32 = 3 << 28;
const ERRORS: u32 = 3 << 20;
const LENGTH: u32 = 0x3fff;
const CRC_BYTES: usize = 4;

struct Descriptors {
    receive: SharedMemory,
    send: SharedMemory,
    registers: SharedRegisters,
    chip: Chip,
}

fn halt(host: &Host) {
    match Chip::of(host) {
        Chip::Rtl8125 => host.write(MASK_8125, 0),
        _ => host.bars[0].write_u16(MASK, 0),
    }
    host.bars[0].write_u8(COMMAND, 0);
}

async fn run(host: &Host) -> Result {
    let registers = &host.bars[0];
    let chip = Chip::of(host);
    host.is_model_only.set(chip != Chip::Rtl8139);

    reset(host, chip).await?;
    host.enable_dma().await;

    registers.write_u8(CONFIG_LOCK, UNLOCKED);
    configure(host, chip);
    let ring = |register, entries: usize| -> Result<_> {
        let memory = host.allocate(entries * DESCRIPTOR_BYTES)?;
        // Some chips latch the address when its lower half is written.
        host.write(register + 4, (memory.device_address() >> 32) as u32);
        host.write(register, memory.device_address() as u32);
        Ok(memory)
    };
    let descriptors = Descriptors {
        receive: ring(RECEIVE_RING, RECEIVE_ENTRIES)?,
        send: ring(SEND_RING, SEND_ENTRIES)?,
        registers: registers.clone(),
        chip,
    };
    registers.write_u8(CONFIG_LOCK, 0);

    start(host, chip).await;
    host.register_card(
        Box::new(descriptors),
        host.read(ADDRESS),
        host.read(ADDRESS + 4),
    )?;

    while !host.is_powering_off.get() {
        match chip {
            Chip::Rtl8125 => host.write(CAUSES_8125, u32::MAX),
            _ => registers.write_u16(CAUSES, u16::MAX),
        }
        host.is_link_up.set(is_link_up(host, chip));
        host.next_poll().await;
    }
    Ok(())
}

async fn reset(host: &Host, chip: Chip) -> Result {
    let registers = &host.bars[0];
    let wait_for_mcu = async |bits| {
        // Linux and OpenBSD also carry on after a timeout.
        let _ = host
            .wait_for("MCU", 10, || registers.read_u8(MCU) & bits == bits)
            .await;
    };

    if chip >= Chip::Rtl8168G {
        host.modify(MISC, 0, RXDV_GATE);
        host.sleep(2).await;
        wait_for_mcu(FIFOS_EMPTY).await;
    }

    halt(host);
    registers.write_u8(COMMAND, RESET);
    let is_reset = || registers.read_u8(COMMAND) & RESET == 0;
    host.wait_for("reset", 1000, is_reset).await?;

    if chip >= Chip::Rtl8168G {
        // Take the FIFO from the chip's microcontroller, which owns it while no driver runs, and rebuild its list.
        clear_bits(host, (MCU, OUT_OF_BAND));
        modify_ocp(host, OCP_SHARED_FIFO, 1 << 14, 0);
        wait_for_mcu(LINK_LIST_READY).await;
        if chip == Chip::Rtl8125 {
            for (register, value) in [(0xc0aa, 0x07d0), (0xc0a6, 0x0150), (0xc01e, 0x5555)] {
                modify_ocp(host, register, u16::MAX, value);
            }
        } else {
            modify_ocp(host, OCP_SHARED_FIFO, 0, 1 << 15);
        }
        wait_for_mcu(LINK_LIST_READY).await;
    }
    Ok(())
}

fn configure(host: &Host, chip: Chip) {
    let registers = &host.bars[0];
    match chip {
        // Use descriptor rings in both directions.
        Chip::Rtl8139 => return registers.write_u16(PLUS_COMMAND, 0b11),
        Chip::Rtl8169 => registers.write_u8(SEND_MAX_SIZE, 0x3f),
        Chip::Rtl8168G => registers.write_u8(SEND_MAX_SIZE, 0x27),
        // Behave like an 8168: one register of interrupt causes, one queue each way, and descriptors of 16 bytes.
        Chip::Rtl8125 => {
            registers.write_u8(INTERRUPT_MODE, 0);
            (0..32).for_each(|it| host.write(MITIGATION + 4 * it, 0));
            registers.write_u8(RSS, 0);
            registers.write_u16(RECEIVE_QUEUES, 0);
            modify_ocp(host, OCP_SEND_QUEUES, 3 << 10, 0);
            modify_ocp(host, OCP_SEND_FORMAT, 1, 0);
        }
    }
    // Keep the bit for normal mode, and switch the receive offloads off.
    registers.write_u16(PLUS_COMMAND, registers.read_u16(PLUS_COMMAND) & 1 << 13);
    registers.write_u16(RECEIVE_MAX_SIZE, RECEIVE_BYTES as u16);
    if chip >= Chip::Rtl8168G {
        // Power saving on the PCIe link stalls these chips on many boards.
        clear_bits(host, CLOCK_REQUEST);
        clear_bits(host, ASPM);
        registers.write_u8(PLL_POWER.0, registers.read_u8(PLL_POWER.0) | PLL_POWER.1);
    }
}

async fn start(host: &Host, chip: Chip) {
    let registers = &host.bars[0];
    if chip >= Chip::Rtl8168G {
        host.modify(MISC, RXDV_GATE, 0);
        host.sleep(2).await;
    }

    // The previous system may have powered the PHY down.
    match chip {
        _ if is_link_up(host, chip) => {}
        Chip::Rtl8139 => {}
        Chip::Rtl8169 => host.write(PHY, WRITE | PHY_NEGOTIATE),
        _ => host.write(PHY_OCP, WRITE | OCP_PHY_CONTROL << 15 | PHY_NEGOTIATE),
    }

    registers.write_u8(COMMAND, SEND_AND_RECEIVE);
    for register in MULTICAST_FILTER {
        host.write(register, u32::MAX);
    }
    host.write(SEND_SETTINGS.0, SEND_SETTINGS.1);

    let receive = match chip {
        // Start DMA only when a frame is whole.
        Chip::Rtl8139 | Chip::Rtl8169 => 7 << 13,
        Chip::Rtl8168G => 3 << 14 | 1 << 11,
        // Fetch eight descriptors at a time.
        Chip::Rtl8125 => 8 << 27,
    };
    host.write(RECEIVE_SETTINGS, RECEIVE_ALL | receive);

    match chip {
        Chip::Rtl8139 => registers.write_u16(MASK, ENABLED_CAUSES),
        Chip::Rtl8125 => host.write(MASK_8125, (ENABLED_CAUSES | FRAME_SENT).into()),
        _ => registers.write_u16(MASK, ENABLED_CAUSES | FRAME_SENT),
    }
}

fn is_link_up(host: &Host, chip: Chip) -> bool {
    match chip {
        Chip::Rtl8139 => host.bars[0].read_u8(0x58) & 4 == 0,
        _ => host.bars[0].read_u8(0x6c) & 2 != 0,
    }
}

fn clear_bits(host: &Host, (register, bits): (usize, u8)) {
    host.bars[0].write_u8(register, host.bars[0].read_u8(register) & !bits);
}

fn modify_ocp(host: &Host, register: u32, clear: u16, set: u16) {
    host.write(MAC_OCP, register << 15);
    let value = host.read(MAC_OCP) as u16 & !clear | set;
    host.write(MAC_OCP, WRITE | register << 15 | u32::from(value));
}

/// Hands a descriptor to the card, which may use it at once.
fn post_descriptor(ring: &SharedMemory, (at, entries): (usize, usize), address: u64, command: u32) {
    let offset = at % entries * DESCRIPTOR_BYTES;
    let end = if at % entries == entries - 1 {
        END_OF_RING
    } else {
        0
    };
    ring.write_u64(offset + 8, address);
    fence(Release);
    ring.write_u64(offset, (command | end | OWNED).into());
}

/// The status word of a descriptor; `None` while the card owns it.
fn descriptor_status(ring: &SharedMemory, (at, entries): (usize, usize)) -> Option<u32> {
    let offset = at % entries * DESCRIPTOR_BYTES;
    let upper = u32::from(ring.read_u16_acquire(offset + 2)) << 16;
    (upper & OWNED == 0).then(|| upper | u32::from(ring.read_u16(offset)))
}

impl Descriptors {
    fn ring_doorbell(&self) {
        fence(Release);
        match self.chip {
            Chip::Rtl8139 => self.registers.write_u8(POLL_8139, POLL_NORMAL),
            Chip::Rtl8125 => self.registers.write_u16(POLL_8125, 1),
            _ => self.registers.write_u8(POLL, POLL_NORMAL),
        }
    }
}

impl NicRings for Descriptors {
    /// The 8168E-VL and the 8125 do not pad short frames reliably.
    fn frame_bytes_min(&self) -> usize {
        60
    }

    fn has_offloads(&self) -> bool {
        false
    }

    /// Receive buffers must be aligned to 8 bytes.
    fn frame_start(&self) -> usize {
        FRAME_START / 8 * 8
    }

    fn send_entries(&self) -> usize {
        match self.chip {
            Chip::Rtl8139 => 64,
            _ => SEND_ENTRIES,
        }
    }

    fn add_buffer(&self, at: usize, address: u64) {
        post_descriptor(
            &self.receive,
            (at, RECEIVE_ENTRIES),
            address,
            RECEIVE_BYTES as u32,
        );
    }

    /// Does nothing, because the card polls the receive ring itself.
    fn publish_buffers(&self, _: &Host, _: usize) {}

    fn received(&mut self, at: usize) -> Result<Option<usize>> {
        Ok(
            descriptor_status(&self.receive, (at, RECEIVE_ENTRIES)).map(|status| {
                match status & (FIRST_AND_LAST | ERRORS) {
                    FIRST_AND_LAST => ((status & LENGTH) as usize).saturating_sub(CRC_BYTES),
                    _ => 0,
                }
            }),
        )
    }

    fn add_frame(
        &mut self,
        at: usize,
        (address, frame): (u64, &[u8]),
        _: Option<TcpOffload>,
    ) -> usize {
        let bytes = frame.len();
        post_descriptor(
            &self.send,
            (at, self.send_entries()),
            address,
            FIRST_AND_LAST | bytes as u32,
        );
        at + 1
    }

    fn publish_frames(&self, _: &Host, _: usize) {
        self.ring_doorbell();
    }

    fn is_sent(&mut self, end: usize) -> Result<bool> {
        let is_sent = descriptor_status(&self.send, (end - 1, self.send_entries())).is_some();
        // The PCIe chips can miss a doorbell while they send. `FRAME_SENT` brings us back here when they have stopped.
        if !is_sent {
            self.ring_doorbell();
        }
        Ok(is_sent)
    }
}
