//! Realtek's cards with descriptor rings: 8169, 8168, 8101 and 8139C+.
//!
//! Names are those of the RTL8169's and the RTL8139C+'s datasheets. No chip-specific setup of the PHY is done; it
//! stays as the firmware has left it.

use crate::controller::card::{NicRings, RECEIVE_BYTES, RECEIVE_ENTRIES, SEND_ENTRIES, TcpOffload};
use crate::controller::{ControllerKind, Host, Result};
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
    run: |host| Box::pin(run(host, &GIGABIT)),
    halt,
};

pub(crate) const RTL8168: ControllerKind = ControllerKind {
    matches: |it| it.vendor == VENDOR && matches!(it.device, 0x8168 | 0x8161 | 0x8136),
    bars: &[2],
    ..RTL8169
};

/// Matches only QEMU's emulation, because real cards have shorter descriptor rings or none.
pub(crate) const RTL8139: ControllerKind = ControllerKind {
    matches: |it| (it.vendor, it.device, it.subsystem) == (VENDOR, 0x8139, 0x1100),
    run: |host| Box::pin(run(host, &C_PLUS)),
    ..RTL8169
};

/// Parameters that differ between chip families.
struct Family {
    poll: usize,
    send_entries: usize,
    /// How to detect that the link is up: the register to read, the mask to apply and the value to expect.
    link: (usize, u8, u8),
    /// 16-bit register writes to do before anything is enabled.
    setup: &'static [(usize, u16)],
}

const GIGABIT: Family = Family {
    poll: 0x38,
    send_entries: SEND_ENTRIES,
    link: (0x6c, 2, 2),
    setup: &[(PLUS_COMMAND, 0), (RECEIVE_MAX_SIZE, RECEIVE_BYTES as u16)],
};
const C_PLUS: Family = Family {
    poll: 0xd9,
    send_entries: 64,
    link: (0x58, 4, 0),
    setup: &[(PLUS_COMMAND, 0b11)],
};

const ADDRESS: usize = 0x00;
const MULTICAST_FILTER: [usize; 2] = [0x08, 0x0c];
const SEND_RING: usize = 0x20;
const COMMAND: usize = 0x37;
const RESET: u8 = 1 << 4;
const SEND_AND_RECEIVE: u8 = 0b11 << 2;
const POLL_NORMAL: u8 = 1 << 6;
const MASK: usize = 0x3c;
const CAUSES: usize = 0x3e;
/// The interrupt causes that are enabled: frame received, no receive buffer available, and link change.
const ENABLED_CAUSES: u16 = 0b111_0011;
/// Standard inter-frame gap, and long DMA bursts.
const SEND_SETTINGS: (usize, u32) = (0x40, 3 << 24 | 7 << 8);
/// Receives whole frames in long DMA bursts. The card is promiscuous, because tenants have their own addresses.
const RECEIVE_SETTINGS: (usize, u32) = (0x44, 0xf | 7 << 8 | 7 << 13);
const RECEIVE_MAX_SIZE: usize = 0xda;
const PLUS_COMMAND: usize = 0xe0;
const RECEIVE_RING: usize = 0xe4;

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
    family: &'static Family,
}

fn halt(host: &Host) {
    host.bars[0].write_u16(MASK, 0);
    host.bars[0].write_u8(COMMAND, 0);
}

async fn run(host: &Host, family: &'static Family) -> Result {
    let registers = host.bars[0].clone();
    halt(host);
    registers.write_u8(COMMAND, RESET);
    let is_reset = || registers.read_u8(COMMAND) & RESET == 0;
    host.wait_for("reset", 1000, is_reset).await?;
    host.enable_dma().await;
    for (register, value) in family.setup {
        registers.write_u16(*register, *value);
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
        send: ring(SEND_RING, family.send_entries)?,
        family,
    };
    registers.write_u8(COMMAND, SEND_AND_RECEIVE);
    for (register, value) in MULTICAST_FILTER
        .map(|it| (it, u32::MAX))
        .into_iter()
        .chain([SEND_SETTINGS, RECEIVE_SETTINGS])
    {
        host.write(register, value);
    }
    registers.write_u16(MASK, ENABLED_CAUSES);
    host.register_card(
        Box::new(descriptors),
        host.read(ADDRESS),
        host.read(ADDRESS + 4),
    )?;
    let (link, bit, up) = family.link;
    while !host.is_powering_off.get() {
        registers.write_u16(CAUSES, u16::MAX);
        host.is_link_up.set(registers.read_u8(link) & bit == up);
        host.next_poll().await;
    }
    Ok(())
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

impl NicRings for Descriptors {
    fn has_offloads(&self) -> bool {
        false
    }

    /// Receive buffers must be aligned to 8 bytes.
    fn frame_start(&self) -> usize {
        FRAME_START / 8 * 8
    }

    fn send_entries(&self) -> usize {
        self.family.send_entries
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
        (address, bytes): (u64, usize),
        _: Option<TcpOffload>,
    ) -> usize {
        post_descriptor(
            &self.send,
            (at, self.send_entries()),
            address,
            FIRST_AND_LAST | bytes as u32,
        );
        at + 1
    }

    fn publish_frames(&self, host: &Host, _: usize) {
        fence(Release);
        host.bars[0].write_u8(self.family.poll, POLL_NORMAL);
    }

    fn is_sent(&mut self, end: usize) -> Result<bool> {
        Ok(descriptor_status(&self.send, (end - 1, self.send_entries())).is_some())
    }
}
