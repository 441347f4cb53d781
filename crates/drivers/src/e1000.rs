//! Intel's cards: the families e1000, e1000e, igb and igc.
//!
//! Section numbers refer to the 82574 datasheet, revision 3.4. The igb and igc families have the same registers, some
//! as aliases, but use the advanced descriptors of the 82576 datasheet, 7.1.5 and 7.2.2.

mod phy;

use crate::controller::card::{
    FRAGMENT_BYTES, NicRings, RECEIVE_ENTRIES, SEND_ENTRIES, STATISTICS_MILLIS, TcpOffload,
};
use crate::controller::{
    ControllerKind, Error, Host, Result, try_join_all, wait_until, with_events,
};
use crate::mii::Phy;
use alloc::boxed::Box;
use alloc::{format, vec};
use phy::{Mdi, PchPhy};
use rayos_base::log::Level;
use rayos_base::network_port::LinkMode;
use rayos_base::time::Duration;
use rayos_platform::memory::SharedMemory;

pub(crate) const KIND: ControllerKind = ControllerKind {
    name: "e1000",
    matches: |function| {
        function.vendor == 0x8086 && Chip::of(function.device).is_some_and(|it| !it.is_advanced())
    },
    bars: &[0],
    uses_msix: false,
    run: |host| Box::pin(run(host)),
    halt,
};

pub(crate) const IGB: ControllerKind = ControllerKind {
    name: "igb",
    matches: |it| it.vendor == 0x8086 && Chip::of(it.device).is_some_and(Chip::is_advanced),
    ..KIND
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Chip {
    /// Also the 82540EM and 82545EM.
    I82574,
    /// The I217, I218 and I219, whose MAC is part of the chipset. The field has the workarounds of its generation.
    Pch(&'static [Bits]),
    I82576,
    I350,
    /// Also the I211.
    I210,
    /// Also the I226.
    I225,
}

/// A register, the bits to clear, and the bits to set.
type Bits = (usize, u32, u32);

impl Chip {
    /// Knows only the variants for copper.
    const fn of(device: u16) -> Option<Self> {
        Some(match device {
            0x100e | 0x100f | 0x10d3 => Self::I82574,
            0x153a | 0x153b | 0x1559 | 0x155a | 0x15a0..=0x15a3 => Self::Pch(&[]),
            0x156f | 0x1570 | 0x15b7..=0x15b9 | 0x15d6..=0x15d8 | 0x15e3 | 0x0d53 | 0x0d55 => {
                Self::Pch(SUNRISE_POINT)
            }
            0x15bb..=0x15be | 0x15df..=0x15e2 | 0x0d4c..=0x0d4f => Self::Pch(&[NO_RESET_HANG]),
            0x15f4 | 0x15f5 | 0x15f9..=0x15fc | 0x1a1c..=0x1a1f => Self::Pch(TIGER_POINT),
            0x0dc5..=0x0dc8 | 0x550a..=0x5511 | 0x57a0 | 0x57a1 => Self::Pch(TIGER_POINT),
            0x10c9 => Self::I82576,
            0x1521 => Self::I350,
            0x1533 | 0x1539 => Self::I210,
            0x15f2 | 0x15f3 | 0x0d9f | 0x125b..=0x125d | 0x3102 | 0x5502 | 0x5503 => Self::I225,
            _ => return None,
        })
    }

    const fn is_advanced(self) -> bool {
        !matches!(self, Self::I82574 | Self::Pch(_))
    }
}

/// The bits that every chipset's MAC needs. Intel documents them only in its drivers for Linux and FreeBSD.
const PCH_SETUP: &[Bits] = &[
    // CTRL_EXT: a required bit, and no relaxed ordering.
    (EXTENDED_CONTROL, 0, 1 << 22 | 1 << 17),
    // TCTL.MULR, and the transmit arbitration that goes with it in TARC0 and TARC1.
    (SEND_CONTROL, 0, 1 << 28),
    (0x3840, 0, 3 << 23 | 3 << 26),
    (0x3940, 1 << 28, 1 << 24 | 1 << 26 | 1 << 30),
    // TXDCTL of the unused second queue must equal that of the first.
    (0x3928, u32::MAX, SEND_WRITE_BACK.1),
    // RFCTL: the filters for NFS corrupt descriptors.
    (0x5008, 0, 3 << 6),
];
/// Without this bit of FEXTNVM11, an I219 hangs when it is reset with descriptors in its rings.
const NO_RESET_HANG: Bits = (0x5bbc, 0, 1 << 13);
/// The first I219 corrupts sent data without a bit of IOSFPC, and hangs if TARC0 allows more than two DMA requests
/// (I218/I219 specification update, 1.5.4.5).
const SUNRISE_POINT: &[Bits] = &[
    NO_RESET_HANG,
    (0x0f28, 0, 1 << 16),
    (0x3840, 3 << 28, 2 << 28),
];
/// From Tiger Point on, frames are lost unless FFLT_DBG keeps the DMA clock running.
const TIGER_POINT: &[Bits] = &[NO_RESET_HANG, (0x5f04, 0, 1 << 12)];
/// The default sizes of the packet buffers, RXPBS and TXPBS. A reset keeps what another system has put there.
const PACKET_BUFFERS: &[Bits] = &[(0x2404, u32::MAX, 0xa2), (0x3404, u32::MAX, 0x0400_0014)];
/// The bits of IPCNFG with which an I225 advertises Energy Efficient Ethernet (EEE), and those of EEER with which it
/// uses it. With EEE, its link drops now and then.
const EEE_ADVERTISEMENT: (usize, u32) = (0x0e38, 7 << 2);
const EEE_IDLE: (usize, u32) = (0x0e30, 7 << 16);

/// How long the PHY of a chipset's MAC may take to find a link before it is assumed to be asleep.
const LINK_TIMEOUT: Duration = Duration::from_secs(5);

const CONTROL: usize = 0x0000;
const SET_LINK_UP: u32 = 1 << 6;
/// The control bits for link reset, forced speed and duplex, VLAN tag removal and PHY reset.
const OVERRIDES: u32 = 1 << 3 | 3 << 11 | 3 << 30;
const RESET: u32 = 1 << 26;
const PHY_RESET: u32 = 1 << 31;
const STATUS: usize = 0x0008;
const FULL_DUPLEX: u32 = 1;
const LINK_UP: u32 = 1 << 1;
/// An I225 reports 2500 Mbit/s as 1000 with this bit.
const SPEED_2500: u32 = 1 << 22;
/// EERD, with the fields of the 8254x (its manual, 13.4.4).
const EEPROM_READ: usize = 0x0014;
const EEPROM_START: u32 = 1;
const EEPROM_DONE: u32 = 1 << 4;
const EXTENDED_CONTROL: usize = 0x0018;
/// Tells the Management Engine that a driver is in charge of the link.
const DRIVER_LOADED: u32 = 1 << 28;
const CAUSES: usize = 0x00c0;
const THROTTLE: usize = 0x00c4;
const UNMASK: usize = 0x00d0;
const MASK: usize = 0x00d8;
/// The interrupt causes that are enabled: link status change and frame received.
const ENABLED_CAUSES: u32 = 1 << 2 | 1 << 7;
const RECEIVE_CONTROL: usize = 0x0100;
/// Enables the receiver and strips the CRC. It is promiscuous, because tenants have their own addresses.
const RECEIVE_ALL: u32 = 1 << 1 | 3 << 3 | 1 << 15 | 1 << 26;
const SEND_CONTROL: usize = 0x0400;
const SEND_ON: u32 = 1 << 1;
const COLLISION_SETTINGS: u32 = 0x3_ffff << 4;
/// Enables the transmitter and pads short frames. The collision settings and inter-frame gaps follow section 4.6.6.
const SEND_PADDED: u32 = SEND_ON | 1 << 3 | 15 << 4 | 63 << 12;
const SEND_GAPS: (usize, u32) = (0x0410, 8 | 8 << 10 | 6 << 20);
const SEND_WRITE_BACK: (usize, u32) = (0x3828, 1 << 24 | 1 << 22 | 1 << 16);
const RECEIVE_RING: usize = 0x2800;
const SEND_RING: usize = 0x3800;
const RING_BYTES: usize = 0x08;
const RING_HEAD: usize = 0x10;
const RING_TAIL: usize = 0x18;
/// The extra register writes for igb cards. They select advanced descriptors with one 2 KiB buffer each, and enable
/// both queues.
const IGB_QUEUES: [(usize, u32); 3] = [
    (0xc00c, 1 << 25 | 2),
    (0x2828, QUEUE_ON),
    (0x3828, QUEUE_ON),
];
const QUEUE_ON: u32 = 1 << 25;
/// MPC, which a read clears.
const MISSED_FRAMES: usize = 0x4010;
const RECEIVE_CHECKSUMS: usize = 0x5000;
const ADDRESS: usize = 0x5400;

const DESCRIPTOR_BYTES: usize = 16;
const DONE: u16 = 1;
const END_OF_FRAME: u16 = 1 << 1;
const FRAME_ERRORS: u16 = 0x97 << 8;
const DATA: u32 = 1 << 20 | 1 << 25 | EXTENDED;
/// The command bits of a frame's last descriptor: end of packet, and report status.
const LAST: u32 = 1 << 24 | 1 << 27;
const SEGMENT: u32 = 1 << 26;
const EXTENDED: u32 = 1 << 29;
const ADVANCED_DATA: u32 = DATA | 1 << 21;
const ADVANCED_SEGMENT: u32 = 1 << 31;

struct Descriptors {
    chip: Chip,
    revision: u8,
    receive: SharedMemory,
    send: SharedMemory,
    /// The offload context last written to the card.
    context: Option<TcpOffload>,
    /// Position of the buffer that continues an oversized frame.
    continued_at: Option<usize>,
}

fn halt(host: &Host) {
    host.write(MASK, u32::MAX);
    host.write(RECEIVE_CONTROL, 0);
    host.modify(SEND_CONTROL, SEND_ON, 0);
    release_link(host);
}

/// Leaves the link of a chipset's MAC to the Management Engine.
fn release_link(host: &Host) {
    if let Some(Chip::Pch(_)) = Chip::of(host.device) {
        host.modify(EXTENDED_CONTROL, DRIVER_LOADED, 0);
    }
}

/// Resets the MAC, but not the PHY.
async fn reset(host: &Host, chip: Chip) -> Result {
    let apply = |bits: &[Bits]| bits.iter().for_each(|it| host.modify(it.0, it.1, it.2));
    halt(host);
    match chip {
        Chip::Pch(workarounds) if workarounds.contains(&NO_RESET_HANG) => apply(&[NO_RESET_HANG]),
        Chip::I210 | Chip::I225 => apply(PACKET_BUFFERS),
        _ => {}
    }
    host.sleep(10).await;
    host.modify(CONTROL, 0, RESET);
    // Wait for the card to reload its EEPROM. A chipset's MAC hangs if it is read in the first 20 ms.
    host.sleep(25).await;
    host.wait_for_zero("reset", 1000, (CONTROL, RESET)).await?;
    halt(host);
    if let Chip::Pch(workarounds) = chip {
        apply(PCH_SETUP);
        apply(workarounds);
        host.modify(EXTENDED_CONTROL, 0, DRIVER_LOADED);
    }
    Ok(())
}

async fn run(host: &Host) -> Result {
    let chip = Chip::of(host.device).ok_or(Error::Lacks("a known device ID"))?;
    let is_advanced = chip.is_advanced();
    host.is_model_only
        .set(!matches!(chip, Chip::I82574 | Chip::I82576));

    reset(host, chip).await?;
    host.enable_dma().await;

    let ring = |registers, entries: usize| -> Result<_> {
        let memory = host.allocate(entries * DESCRIPTOR_BYTES)?;
        host.write_address(registers, memory.device_address());
        host.write(registers + RING_BYTES, (entries * DESCRIPTOR_BYTES) as u32);
        host.write(registers + RING_HEAD, 0);
        host.write(registers + RING_TAIL, 0);
        Ok(memory)
    };
    let descriptors = Descriptors {
        receive: ring(RECEIVE_RING, RECEIVE_ENTRIES)?,
        send: ring(SEND_RING, SEND_ENTRIES)?,
        chip,
        revision: host.pci_revision,
        context: None,
        continued_at: None,
    };

    let specific = if is_advanced {
        &IGB_QUEUES[..]
    } else {
        &[SEND_GAPS, SEND_WRITE_BACK, (THROTTLE, 0)]
    };
    let common = [
        (CONTROL, host.read(CONTROL) & !OVERRIDES | SET_LINK_UP),
        // Disable receive checksum offload: with it, QEMU delivers frames with partial checksums, which must not be
        // forwarded.
        (RECEIVE_CHECKSUMS, 0),
        (RECEIVE_CONTROL, RECEIVE_ALL),
        (
            SEND_CONTROL,
            host.read(SEND_CONTROL) & !COLLISION_SETTINGS | SEND_PADDED,
        ),
        (UNMASK, ENABLED_CAUSES),
    ];
    for (register, value) in specific.iter().chain(&common) {
        host.write(*register, *value);
    }

    // A queue ignores its tail register until it is enabled.
    let is_on = || !is_advanced || host.read(IGB_QUEUES[1].0) & QUEUE_ON != 0;
    host.wait_for("receive queue", 100, is_on).await?;

    let (low, high) = read_address(host).await?;
    host.register_card(Box::new(descriptors), low, high)?;

    let collect = || {
        host.write(CAUSES, u32::MAX);
        let mode = read_link(host, chip);
        host.is_link_up.set(mode.is_some());
        host.link_mode.set(mode);
        Ok(())
    };
    let tasks = try_join_all(vec![
        Box::pin(start_link(host, chip)),
        Box::pin(count_missed_frames(host)),
    ]);
    with_events(collect, tasks).await?;
    release_link(host);
    Ok(())
}

/// The mode of the link; `None` if it is down.
fn read_link(host: &Host, chip: Chip) -> Option<LinkMode> {
    let status = host.read(STATUS);
    host.link_status.set(Some(status));
    let megabits = match status >> 6 & 3 {
        0 => 10,
        1 => 100,
        _ if chip == Chip::I225 && status & SPEED_2500 != 0 => 2500,
        _ => 1000,
    };
    (status & LINK_UP != 0).then_some(LinkMode {
        megabits,
        is_full_duplex: status & FULL_DUPLEX != 0,
    })
}

/// Undoes what the previous system has done to the PHY. A good link is kept, and a failure is only logged, because the
/// card may work all the same.
async fn start_link(host: &Host, chip: Chip) -> Result {
    let result = match chip {
        Chip::Pch(_) => start_pch_link(host).await,
        _ => start_own_link(host, chip).await,
    };
    if let Err(error) = result {
        let line = format!("cannot negotiate a link: {error}");
        host.log_lines.borrow_mut().push((Level::Warn, line));
    }
    Ok(())
}

async fn start_own_link(host: &Host, chip: Chip) -> Result {
    let mut is_good = host.link_mode.get().is_some_and(|it| !it.is_degraded());
    if chip == Chip::I225 {
        is_good &= host.read(EEE_ADVERTISEMENT.0) & EEE_ADVERTISEMENT.1 == 0;
        for (register, bits) in [EEE_ADVERTISEMENT, EEE_IDLE] {
            host.modify(register, bits, 0);
        }
    }
    if is_good {
        return Ok(());
    }

    let address = if chip == Chip::I225 { 0 } else { 1 };
    let phy = Mdi { host, address };
    // A PHY that is powered down may not answer before `negotiate`.
    let _ = phy.advertise_speeds(true).await;
    phy.negotiate().await
}

/// This PHY is shared with the Management Engine, so it is left alone unless its first link is missing or degraded.
/// Each remedy is tried once, because a port without a cable looks the same.
async fn start_pch_link(host: &Host) -> Result {
    let end = host.now.get() + LINK_TIMEOUT;
    wait_until(|| host.is_link_up.get() || host.now.get() >= end || host.is_powering_off.get())
        .await;

    let phy = PchPhy::new(host);
    match host.link_mode.get() {
        _ if host.is_powering_off.get() => Ok(()),
        Some(mode) if mode.is_degraded() => phy.negotiate().await,
        Some(_) => Ok(()),
        None => {
            let line = "has no link; waking its PHY".into();
            host.log_lines.borrow_mut().push((Level::Info, line));
            phy.recover().await
        }
    }
}

async fn count_missed_frames(host: &Host) -> Result {
    // Frames that came before the ring had buffers do not count.
    host.wait_for_buffers().await;
    host.read(MISSED_FRAMES);

    while !host.is_powering_off.get() {
        host.add_missed_frames(host.read(MISSED_FRAMES).into());
        host.sleep_deferrable(STATISTICS_MILLIS).await;
    }
    Ok(())
}

/// Reads the MAC address. A reset loads it from the EEPROM into the registers, except on Bochs's 82540EM.
async fn read_address(host: &Host) -> Result<(u32, u32)> {
    let loaded = (host.read(ADDRESS), host.read(ADDRESS + 4));
    if loaded != (0, 0) {
        return Ok(loaded);
    }
    let word = async |index: u32| -> Result<u32> {
        host.write(EEPROM_READ, index << 8 | EEPROM_START);
        let is_done = || host.read(EEPROM_READ) & EEPROM_DONE != 0;
        host.wait_for("EEPROM read", 100, is_done).await?;
        Ok(host.read(EEPROM_READ) >> 16)
    };
    Ok((word(0).await? | word(1).await? << 16, word(2).await?))
}

impl Descriptors {
    fn write(&self, at: &mut usize, first: u64, command: u32, options: u32) {
        let offset = *at % SEND_ENTRIES * DESCRIPTOR_BYTES;
        self.send.write_u64(offset, first);
        self.send
            .write_u64(offset + 8, u64::from(options) << 32 | u64::from(command));
        *at += 1;
    }

    /// Writes a context descriptor (7.2.10).
    fn write_context(&self, at: &mut usize, it: TcpOffload, bytes: usize) {
        if self.chip.is_advanced() {
            let kind = EXTENDED | 2 << 20 | 1 << 11 | u32::from(!it.is_ipv6) << 10;
            let sizes = (it.payload - it.tcp) << 8 | it.segment_bytes << 16;
            return self.write(at, (it.ip << 9 | (it.tcp - it.ip)).into(), kind, sizes);
        }
        let ip_end = if it.is_ipv6 { 0 } else { it.tcp - 1 };
        let ip = it.ip | (it.ip + 10) << 8 | ip_end << 16;
        let offsets = u64::from(it.tcp | (it.tcp + 16) << 8) << 32 | u64::from(ip);
        let protocols = EXTENDED | 1 << 24 | u32::from(!it.is_ipv6) << 25;
        match it.segment_bytes {
            0 => self.write(at, offsets, protocols, 0),
            size => {
                let command = protocols | SEGMENT | (bytes as u32 - it.payload);
                self.write(at, offsets, command, it.payload << 8 | size << 16);
            }
        }
    }
}

impl NicRings for Descriptors {
    /// Segmentation hangs some of the chipsets' MACs, and others on links slower than a gigabit.
    fn has_offloads(&self) -> bool {
        !matches!(self.chip, Chip::Pch(_))
    }

    fn revision(&self) -> Option<u16> {
        Some(self.revision.into())
    }

    fn add_buffer(&self, at: usize, address: u64) {
        let offset = at % RECEIVE_ENTRIES * DESCRIPTOR_BYTES;
        self.receive.write_u64(offset, address);
        self.receive.write_u64(offset + 8, 0);
    }

    fn publish_buffers(&self, host: &Host, end: usize) {
        host.write(RECEIVE_RING + RING_TAIL, (end % RECEIVE_ENTRIES) as u32);
    }

    fn received(&mut self, at: usize) -> Result<Option<usize>> {
        let offset = at % RECEIVE_ENTRIES * DESCRIPTOR_BYTES;
        let (status_at, length_at) = if self.chip.is_advanced() {
            (8, 12)
        } else {
            (12, 8)
        };
        let status = self.receive.read_u16_acquire(offset + status_at);
        if status & DONE == 0 {
            return Ok(None);
        }
        if status & END_OF_FRAME == 0 {
            self.continued_at = Some(at + 1);
        }
        let errors = if self.chip.is_advanced() {
            self.receive.read_u16(offset + 10) >> 15
        } else {
            status & FRAME_ERRORS
        };
        let is_whole = errors == 0 && self.continued_at < Some(at);
        Ok(Some(if is_whole {
            self.receive.read_u16(offset + length_at).into()
        } else {
            0
        }))
    }

    fn add_frame(
        &mut self,
        mut at: usize,
        (address, frame): (u64, &[u8]),
        tcp: Option<TcpOffload>,
    ) -> usize {
        let bytes = frame.len();
        let (mut command, segment) = if self.chip.is_advanced() {
            (ADVANCED_DATA, ADVANCED_SEGMENT)
        } else {
            (DATA, SEGMENT)
        };

        let mut options = 0;
        let mut payload = bytes as u32;
        if let Some(tcp) = tcp {
            let is_segmented = tcp.segment_bytes > 0;
            if self.context.replace(tcp) != Some(tcp) || is_segmented {
                self.write_context(&mut at, tcp, bytes);
            }
            if is_segmented {
                command |= segment;
                payload -= tcp.payload;
            }
            // Insert the TCP and IPv4 checksums.
            options = 1 << 9 | u32::from(is_segmented && !tcp.is_ipv6) << 8;
        }

        options |= if self.chip.is_advanced() {
            payload << 14
        } else {
            0
        };

        for start in (0..bytes).step_by(FRAGMENT_BYTES) {
            let size = match bytes - start {
                left @ ..=FRAGMENT_BYTES => left as u32 | LAST,
                _ => FRAGMENT_BYTES as u32,
            };
            self.write(&mut at, address + start as u64, command | size, options);
        }
        at
    }

    fn publish_frames(&self, host: &Host, end: usize) {
        host.write(SEND_RING + RING_TAIL, (end % SEND_ENTRIES) as u32);
    }

    fn is_sent(&mut self, end: usize) -> Result<bool> {
        let offset = (end - 1) % SEND_ENTRIES * DESCRIPTOR_BYTES;
        Ok(self.send.read_u16_acquire(offset + 12) & DONE != 0)
    }
}
