//! Realtek's cards with descriptor rings: 8169, 8168, 8101, 8125 and 8139C+.
//!
//! Names are those of the RTL8169's and the RTL8139C+'s datasheets. Later chips have no public datasheet; their
//! registers are known from the drivers of Linux, OpenBSD and U-Boot. Of their steps, this driver takes those whose
//! meaning is known; most turn power saving off. The tuning and the microcode patches for single revisions are left
//! out, as in U-Boot.

use crate::controller::card::{
    NicRings, RECEIVE_BYTES, SEND_ENTRIES, STATISTICS_MILLIS, TcpOffload,
};
use crate::controller::{ControllerKind, Host, PAGE_BYTES, Result, with_events};
use crate::limits::CARD_RECEIVE_FRAMES_MAX;
use crate::mii::{self, Phy};
use crate::pci::config::SharedRegisters;
use alloc::boxed::Box;
use alloc::format;
use core::sync::atomic::{Ordering::Release, fence};
use rayos_base::log::Level;
use rayos_base::network_port::{FRAME_START, LinkMode};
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
/// DTCCR: the address to which the card writes its tally counters, and the bit that is set until it has done so.
const TALLY: usize = 0x10;
const DUMP_TALLY: u32 = 1 << 3;
/// The offset of MissPkt, of 16 bits, in the tally counters.
const MISSED_FRAMES_AT: usize = 28;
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
/// The bits of `SEND_SETTINGS >> 20` that Linux prints as the XID.
const XID: u16 = 0xfcf;
const XIDS_8168H: [u16; 3] = [0x540, 0x541, 0x6c0];
const XID_8125B: u16 = 0x641;
const RECEIVE_SETTINGS: usize = 0x44;
/// Receives in long DMA bursts. The card is promiscuous, because tenants have their own addresses.
const RECEIVE_ALL: u32 = 0xf | 7 << 8;
const CONFIG_LOCK: usize = 0x50;
const UNLOCKED: u8 = 0xc0;
const PHY: usize = 0x60;
/// The flag for a write through `PHY`, `PHY_OCP` or `MAC_OCP`.
const WRITE: u32 = 1 << 31;
/// Registers of the PHY before the 8168G. Linux and FreeBSD clear both to wake it.
const PHY_PAGE: u16 = 0x1f;
const PHY_POWER_SAVING: u16 = 0x0e;
const PHY_STATUS: usize = 0x6c;
const FULL_DUPLEX: u16 = 1;
const LINK_UP: u16 = 1 << 1;
/// The bits of `PHY_STATUS` for each speed, in Mbit/s. Only the 8125 has the first.
const SPEEDS: [(u16, u16); 4] = [(1 << 10, 2500), (1 << 4, 1000), (1 << 3, 100), (1 << 2, 10)];
const RECEIVE_MAX_SIZE: usize = 0xda;
const PLUS_COMMAND: usize = 0xe0;
const RECEIVE_RING: usize = 0xe4;
const SEND_MAX_SIZE: usize = 0xec;

// Registers and bits from the 8168G on.
const CLOCK_REQUEST: (usize, u8) = (0x53, 1 << 7);
/// Lets the PCIe link enter L2 and L3, where a PCI reset can hang the chip.
const READY_FOR_L23: (usize, u8) = (0x54, 1 << 1);
const ASPM: (usize, u8) = (0x56, 1);
const PLL_POWER: (usize, u8) = (0x6f, 3 << 6);
/// Windows to the 16-bit registers on the chip's internal bus.
const MAC_OCP: usize = 0xb0;
const PHY_OCP: usize = 0xb8;
/// The standard registers of the PHY start here.
const OCP_PHY_BASE: u16 = 0xa400;
/// Advanced link-down power saving: the PHY sleeps while it has no link.
const OCP_ALDPS: (u16, u16) = (0xa430, 1 << 2);
/// The advertisement of Energy Efficient Ethernet (EEE). Linux uses it only with its patches, and OpenBSD not at all.
const OCP_EEE: (u16, u16) = (0xa5d0, 3 << 1);
const OCP_SHARED_FIFO: u32 = 0xe8de;
const MCU: usize = 0xd3;
const OUT_OF_BAND: u8 = 1 << 7;
const FIFOS_EMPTY: u8 = 3 << 4;
const LINK_LIST_READY: u8 = 1 << 1;
const MISC: usize = 0xf0;
/// Cuts the MAC off from what the PHY receives. Other drivers leave it set, and a reset does not clear it.
const RXDV_GATE: u32 = 1 << 19;

/// The 8168H's power saving at 10 Mbit/s, and the pulse-frequency mode of its voltage regulator in D0 and in D3.
const POWER_SAVING_8168H: [(usize, u8); 2] = [(0xd0, 3 << 6), (0xf2, 1 << 6)];

// Registers of the 8125.
const INTERRUPT_MODE: usize = 0x34;
const MASK_8125: usize = 0x38;
const CAUSES_8125: usize = 0x3c;
/// Lowers the speed of the link to save power.
const SPEED_DOWN: (usize, u8) = (0x52, 1 << 4);
const INTERRUPT_MODE_8125B: usize = 0x7a;
const POLL_8125: usize = 0x90;
const MITIGATION: usize = 0xa00;
const RSS: usize = 0x4500;
const RECEIVE_QUEUES: usize = 0x4800;
const OCP_ADVERTISE_2500: (u16, u16) = (0xa5d4, 1 << 7);
const OCP_EEE_2500: (u16, u16) = (0xa6d4, 1);
/// UPS, the chip's deepest power saving.
const OCP_UPS: (u32, u16) = (0xd40a, 1 << 4);
/// Linux and OpenBSD both pulse the first of these bits, and wait for the second to clear, before they start the chip.
const OCP_START_PULSE: (u32, u16) = (0xeb54, 1);
const OCP_BUSY: (u32, u16) = (0xe00e, 1 << 13);
const OCP_SEND_QUEUES: u32 = 0xe63e;
const OCP_SEND_FORMAT: u32 = 0xeb58;

/// Each descriptor says who owns it, so the ring can be full. The datasheets allow 1024 descriptors.
const RECEIVE_ENTRIES: usize = CARD_RECEIVE_FRAMES_MAX;
const _: () = assert!(RECEIVE_ENTRIES <= 1024);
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
    xid: u16,
}

struct RealtekPhy<'a> {
    host: &'a Host,
    chip: Chip,
}

fn read_xid(host: &Host) -> u16 {
    (host.read(SEND_SETTINGS.0) >> 20) as u16 & XID
}

fn halt(host: &Host) {
    match Chip::of(host) {
        Chip::Rtl8125 => host.write(MASK_8125, 0),
        _ => host.bars[0].write_u16(MASK, 0),
    }
    host.bars[0].write_u8(COMMAND, 0);
    // A dump that is still pending must not write to memory that has been freed.
    host.write(TALLY, 0);
}

async fn run(host: &Host) -> Result {
    let registers = &host.bars[0];
    let chip = Chip::of(host);
    host.is_model_only.set(chip != Chip::Rtl8139);

    reset(host, chip).await?;
    host.enable_dma().await;

    registers.write_u8(CONFIG_LOCK, UNLOCKED);
    configure(host, chip);
    if chip == Chip::Rtl8125 {
        finish_8125(host).await;
    }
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
        xid: read_xid(host),
    };
    let tally = host.allocate(PAGE_BYTES)?;
    registers.write_u8(CONFIG_LOCK, 0);

    if chip >= Chip::Rtl8168G {
        host.modify(MISC, RXDV_GATE, 0);
        host.sleep(2).await;
    }
    if chip != Chip::Rtl8139
        && let Err(error) = start_link(host, chip).await
    {
        let line = format!("cannot negotiate a link: {error}");
        host.log_lines.borrow_mut().push((Level::Warn, line));
    }
    host.register_card(
        Box::new(descriptors),
        host.read(ADDRESS),
        host.read(ADDRESS + 4),
    )?;

    let collect = || {
        match chip {
            Chip::Rtl8125 => host.write(CAUSES_8125, u32::MAX),
            _ => registers.write_u16(CAUSES, u16::MAX),
        }
        update_link(host, chip);
        Ok(())
    };
    let work = async {
        // A receiver without buffers would raise an interrupt for every frame, and overflow its FIFO.
        host.wait_for_buffers().await;
        if !host.is_powering_off.get() {
            start(host, chip);
        }
        count_missed_frames(host, &tally).await;
        Ok(())
    };
    with_events(collect, work).await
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
            let is_b = read_xid(host) == XID_8125B;
            let mitigation_words = if is_b { 32 } else { 64 };
            (0..mitigation_words).for_each(|it| host.write(MITIGATION + 4 * it, 0));
            if is_b {
                registers.write_u16(INTERRUPT_MODE_8125B, 0);
            }
            registers.write_u8(RSS, 0);
            registers.write_u16(RECEIVE_QUEUES, 0);
            modify_ocp(host, OCP_SEND_QUEUES, 3 << 10, 0);
            modify_ocp(host, OCP_SEND_FORMAT, 1, 0);

            modify_ocp(host, OCP_UPS.0, OCP_UPS.1, 0);
            clear_bits(host, SPEED_DOWN);
        }
    }
    // Keep the bit for normal mode, and switch the receive offloads off.
    registers.write_u16(PLUS_COMMAND, registers.read_u16(PLUS_COMMAND) & 1 << 13);
    registers.write_u16(RECEIVE_MAX_SIZE, RECEIVE_BYTES as u16);
    if chip >= Chip::Rtl8168G {
        // Power saving on the PCIe link stalls these chips on many boards.
        clear_bits(host, CLOCK_REQUEST);
        clear_bits(host, ASPM);
        clear_bits(host, READY_FOR_L23);
        registers.write_u8(PLL_POWER.0, registers.read_u8(PLL_POWER.0) | PLL_POWER.1);
    }
    if chip == Chip::Rtl8168G && XIDS_8168H.contains(&read_xid(host)) {
        for bits in POWER_SAVING_8168H {
            clear_bits(host, bits);
        }
    }
}

async fn finish_8125(host: &Host) {
    let (register, bit) = OCP_START_PULSE;
    modify_ocp(host, register, 0, bit);
    host.sleep(1).await;
    modify_ocp(host, register, bit, 0);

    // Linux and OpenBSD also carry on after a timeout.
    let is_idle = || read_ocp(host, OCP_BUSY.0) & OCP_BUSY.1 == 0;
    let _ = host.wait_for("MAC", 10, is_idle).await;
}

/// Undoes what the previous system has done to the PHY. A good link is kept if its terms have not changed.
async fn start_link(host: &Host, chip: Chip) -> Result {
    let phy = RealtekPhy { host, chip };
    let has_changed = phy.configure().await;

    update_link(host, chip);
    let is_degraded = host.link_mode.get().is_some_and(LinkMode::is_degraded);
    if has_changed == Ok(true) || is_degraded || !host.is_link_up.get() {
        phy.negotiate().await?;
    }
    has_changed.map(drop)
}

impl RealtekPhy<'_> {
    /// Returns whether something has changed that takes effect with the next negotiation.
    async fn configure(&self) -> Result<bool> {
        if self.chip == Chip::Rtl8169 {
            self.write(PHY_PAGE, 0).await?;
            // The first chips, which are for PCI, have no such register.
            if matches!(self.host.device, 0x8136 | 0x8161 | 0x8168) {
                self.write(PHY_POWER_SAVING, 0).await?;
            }
        }

        let mut has_changed = self
            .modify(mii::CONTROL, mii::POWER_DOWN, mii::AUTONEGOTIATE)
            .await?;
        if has_changed {
            // The PHY takes this long to power up.
            self.host.sleep(20).await;
        }

        let has_gigabit = self.host.device != 0x8136;
        has_changed |= self.advertise_speeds(has_gigabit).await?;
        if self.chip >= Chip::Rtl8168G {
            self.modify(OCP_ALDPS.0, OCP_ALDPS.1, 0).await?;
            has_changed |= self.modify(OCP_EEE.0, OCP_EEE.1, 0).await?;
        }
        if self.chip == Chip::Rtl8125 {
            has_changed |= self.modify(OCP_EEE_2500.0, OCP_EEE_2500.1, 0).await?;
            has_changed |= self
                .modify(OCP_ADVERTISE_2500.0, 0, OCP_ADVERTISE_2500.1)
                .await?;
        }
        Ok(has_changed)
    }

    /// Starts an access, and waits for the card to invert its `WRITE` flag.
    async fn execute(&self, register: u16, command: u32) -> Result<u16> {
        let host = self.host;
        let (window, address) = match (self.chip, register) {
            (Chip::Rtl8169, _) => (PHY, u32::from(register) << 16),
            (_, ..32) => (PHY_OCP, u32::from(OCP_PHY_BASE + 2 * register) << 15),
            _ => (PHY_OCP, u32::from(register) << 15),
        };
        host.write(window, command | address);
        let is_done = || (host.read(window) ^ command) & WRITE != 0;
        host.wait_for("PHY access", 20, is_done).await?;

        let value = host.read(window) as u16;
        if window == PHY {
            // The next access must wait for 20 microseconds.
            host.sleep(1).await;
        }
        Ok(value)
    }
}

impl Phy for RealtekPhy<'_> {
    async fn read(&self, register: u16) -> Result<u16> {
        self.execute(register, 0).await
    }

    async fn write(&self, register: u16, value: u16) -> Result {
        self.execute(register, WRITE | u32::from(value)).await?;
        Ok(())
    }
}

/// Starts the transmitter and the receiver, and enables their interrupts.
fn start(host: &Host, chip: Chip) {
    let registers = &host.bars[0];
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

fn update_link(host: &Host, chip: Chip) {
    let registers = &host.bars[0];
    let status = match chip {
        // QEMU's card has no true speed, and claims half duplex.
        Chip::Rtl8139 => return host.is_link_up.set(registers.read_u8(0x58) & 4 == 0),
        Chip::Rtl8125 => registers.read_u16(PHY_STATUS),
        _ => registers.read_u8(PHY_STATUS).into(),
    };
    host.link_status.set(Some(status.into()));
    let speed = SPEEDS.into_iter().find(|(bit, _)| status & bit != 0);
    host.is_link_up.set(status & LINK_UP != 0);
    host.link_mode.set(speed.map(|(_, megabits)| LinkMode {
        megabits,
        is_full_duplex: status & FULL_DUPLEX != 0 || megabits >= 1000,
    }));
}

/// Follows the card's counter until power-off. A reset does not clear the counter, so only its changes count.
async fn count_missed_frames(host: &Host, tally: &SharedMemory) {
    let address = tally.device_address();
    let mut previous = None;
    while !host.is_powering_off.get() {
        host.write(TALLY + 4, (address >> 32) as u32);
        // The read flushes the high half before the low half is written.
        host.bars[0].read_u8(COMMAND);
        host.write(TALLY, address as u32);
        host.write(TALLY, address as u32 | DUMP_TALLY);
        host.sleep_deferrable(STATISTICS_MILLIS).await;

        if host.read(TALLY) & DUMP_TALLY == 0 {
            let count = tally.read_u16_acquire(MISSED_FRAMES_AT);
            host.add_missed_frames(count.wrapping_sub(previous.unwrap_or(count)).into());
            previous = Some(count);
        }
    }
}

fn clear_bits(host: &Host, (register, bits): (usize, u8)) {
    host.bars[0].write_u8(register, host.bars[0].read_u8(register) & !bits);
}

fn read_ocp(host: &Host, register: u32) -> u16 {
    host.write(MAC_OCP, register << 15);
    host.read(MAC_OCP) as u16
}

fn modify_ocp(host: &Host, register: u32, clear: u16, set: u16) {
    let value = read_ocp(host, register) & !clear | set;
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

    fn revision(&self) -> Option<u16> {
        Some(self.xid)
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
