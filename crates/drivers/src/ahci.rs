//! SATA disks on an AHCI controller (AHCI 1.3.1, ACS-3), with command queuing.
//!
//! Each port runs as a separate task. Invariants: a non-NCQ command never runs concurrently with another command;
//! requests are returned only after their port has completed them or has stopped.

mod health;

use crate::controller::disk::{
    COMMAND_TIMEOUT_MILLIS, Command, DiskGeometry, DiskRequests, ScatterList,
};
use crate::controller::unit::Unit;
use crate::controller::{
    ControllerKind, Error, Host, PAGE_BYTES, Result, Task, invalid, sanitize_string, try_join_all,
    wait_until, with_events,
};
use crate::pci::function::PciFunction;
use alloc::boxed::Box;
use core::cell::Cell;
use health::HealthReader;
use rayos_base::disk::DiskOperation::{self, Discard, Flush, Read};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::limits::{BLOCK_REQUEST_BYTES_MAX, IO_SEGMENTS_MAX};
use rayos_platform::memory::SharedMemory;

pub const KIND: ControllerKind = ControllerKind {
    name: "ahci",
    matches: |it| (it.class, it.subclass, it.interface) == (1, 6, 1) || is_in_raid_mode(it),
    bars: &[5],
    uses_msix: false,
    run: |host| Box::pin(run(host)),
    halt: |host| host.write(CONTROL, ENABLED | RESET),
};

const CAPABILITIES: usize = 0x00;
const CAN_QUEUE: u32 = 1 << 30;
const HAS_64_BITS: u32 = 1 << 31;
const CONTROL: usize = 0x04;
const RESET: u32 = 1;
const INTERRUPTS: u32 = 1 << 1;
const ENABLED: u32 = 1 << 31;
const INTERRUPTED_PORTS: usize = 0x08;
const PORTS: usize = 0x0c;
const EXTENDED_CAPABILITIES: usize = 0x24;
const OWNERSHIP: usize = 0x28;

// Port registers.
const COMMAND_LIST: usize = 0x00;
const FIS_BASE: usize = 0x08;
const INTERRUPT_STATUS: usize = 0x10;
const INTERRUPT_ENABLE: usize = 0x14;
const COMPLETED: u32 = 0b1011;
const LINK_CHANGED: u32 = 1 << 6 | 1 << 22;
const BUS_ERRORS: u32 = 1 << 24 | 7 << 27;
const DISK_ERROR: u32 = 1 << 30;
const COMMAND: usize = 0x18;
const START: u32 = 1;
/// PxCMD: spin up, power on, and enable FIS reception.
const LISTEN: u32 = 1 << 1 | 1 << 2 | 1 << 4;
const RUNNING: u32 = 1 << 15;
const DISK_STATUS: usize = 0x20;
const FAILED: u32 = 0x21;
const BUSY: u32 = 0x88;
const SIGNATURE: usize = 0x24;
const LINK_STATUS: usize = 0x28;
const LINK_CONTROL: usize = 0x2c;
const NO_POWER_SAVING: u32 = 3 << 8;
const LINK_ERRORS: usize = 0x30;
const QUEUED: usize = 0x34;
const ISSUED: usize = 0x38;

const IDENTIFY: u8 = 0xec;
const FLUSH: u8 = 0xea;
const STANDBY: u8 = 0xe0;

// Layout of a port's page: the command list, received FISes, and a sector of data.
const FIS_AT: usize = 1024;
const DATA_AT: usize = 2048;
const TABLE_BYTES: usize = 128 + 16 * IO_SEGMENTS_MAX;

#[derive(Default)]
struct AtaCommand {
    code: u8,
    features: u16,
    block: u64,
    count: u16,
    is_write: bool,
}

impl AtaCommand {
    fn new(code: u8) -> Self {
        Self {
            code,
            ..Self::default()
        }
    }
}

struct Port<'a> {
    host: &'a Host,
    number: usize,
    capabilities: u32,
    events: &'a Cell<u32>,
    page: SharedMemory,
}

/// Whether this is an Intel SATA controller in RAID mode (RST).
///
/// It is still an AHCI controller, because the RAID is made by software. Intel VMD has the same class, but is not.
pub(crate) fn is_in_raid_mode(function: &PciFunction) -> bool {
    /// Most chipsets use one of the first two IDs. The others belong to servers and to the chipsets since 2015.
    const DEVICES: [u16; 20] = [
        0x2822, 0x282a, 0x2826, 0x2827, 0x282f, 0x02d7, 0x06d6, 0x06d7, 0x43d4, 0x43d5, 0x43d6,
        0x43d7, 0x9d05, 0x9d07, 0xa105, 0xa106, 0xa107, 0xa10f, 0xa356, 0xa386,
    ];
    (function.vendor, function.class, function.subclass) == (0x8086, 1, 4)
        && DEVICES.contains(&function.device)
}

const fn register(port: usize, offset: usize) -> usize {
    0x100 + 0x80 * port + offset
}

fn set_bits(mut bits: u32) -> impl Iterator<Item = usize> {
    core::iter::from_fn(move || {
        let index = bits.lowest_one()? as usize;
        bits &= bits - 1;
        Some(index)
    })
}

async fn run(host: &Host) -> Result {
    if host.read(EXTENDED_CAPABILITIES) & 1 != 0 {
        host.write(OWNERSHIP, host.read(OWNERSHIP) | 2);
        // If the firmware does not release the controller, the reset takes it over (10.6.3).
        let _ = host.wait_for_zero("hand-over", 2000, (OWNERSHIP, 1)).await;
    }
    host.write(CONTROL, ENABLED);
    let capabilities = host.read(CAPABILITIES);
    let ports = host.read(PORTS);
    if capabilities & HAS_64_BITS == 0 {
        return Err(Error::Lacks("64-bit addresses"));
    }
    if ports == 0 || register(ports.ilog2() as usize + 1, 0) > host.bars[0].bytes() {
        return invalid("port map", ports);
    }
    host.write(CONTROL, ENABLED | RESET);
    host.wait_for_zero("reset", 1000, (CONTROL, RESET)).await?;
    host.write(CONTROL, ENABLED);
    // On some controllers the reset clears the firmware's port map.
    host.write(PORTS, ports);
    host.enable_dma().await;
    host.write(CONTROL, ENABLED | INTERRUPTS);

    let events = [const { Cell::new(0) }; 32];
    let tasks = set_bits(ports).map(|number| {
        let events = &events[number];
        let page = host.allocate(PAGE_BYTES)?;
        Ok(Box::pin(
            Port {
                host,
                number,
                capabilities,
                events,
                page,
            }
            .run(),
        ) as Task<'_>)
    });
    let tasks = tasks.collect::<Result<_>>()?;
    host.is_started.set(true);
    let collect = || {
        if host.is_interrupted.get() {
            collect_events(host, ports, &events);
        }
        Ok(())
    };
    with_events(collect, try_join_all(tasks)).await
}

/// Reads and acknowledges the interrupt status of each port (10.7.2.1).
fn collect_events(host: &Host, ports: u32, events: &[Cell<u32>; 32]) {
    let interrupted = host.read(INTERRUPTED_PORTS);
    for port in set_bits(interrupted & ports) {
        let new = host.read(register(port, INTERRUPT_STATUS));
        if new & LINK_CHANGED != 0 {
            host.write(register(port, LINK_ERRORS), u32::MAX);
        }
        host.write(register(port, INTERRUPT_STATUS), new);
        events[port].update(|old| old | new);
    }
    if interrupted != 0 {
        host.expects_interrupt.set(true);
        host.write(INTERRUPTED_PORTS, interrupted);
    }
}

impl Port<'_> {
    fn read(&self, offset: usize) -> u32 {
        self.host.read(register(self.number, offset))
    }

    fn write(&self, offset: usize, value: u32) {
        self.host.write(register(self.number, offset), value);
    }

    async fn run(self) -> Result {
        let host = self.host;
        let page = self.page.device_address();
        host.write_address(register(self.number, COMMAND_LIST), page);
        host.write_address(register(self.number, FIS_BASE), page + FIS_AT as u64);
        self.write(
            INTERRUPT_ENABLE,
            COMPLETED | LINK_CHANGED | BUS_ERRORS | DISK_ERROR,
        );
        let mut tables = None;
        while !host.is_powering_off.get() {
            let unit = host.start_unit(&[self.number as u32]);
            if let Err(error) = self.drive(&unit, &mut tables).await {
                self.stop().await?;
                if host.on_unit_error(&unit, error) {
                    continue;
                }
            }
            wait_until(|| self.events.take() & LINK_CHANGED != 0 || host.is_powering_off.get())
                .await;
            unit.info.borrow_mut().errors = 0;
        }
        Ok(())
    }

    /// Aborts all commands and resets the disk (10.4.2).
    async fn stop(&self) -> Result {
        self.write(COMMAND, self.read(COMMAND) & !START | LISTEN);
        let running = (register(self.number, COMMAND), RUNNING);
        self.host.wait_for_zero("port stop", 1000, running).await?;
        self.write(LINK_CONTROL, NO_POWER_SAVING | 1);
        self.host.sleep(2).await;
        self.write(LINK_CONTROL, NO_POWER_SAVING);
        // A disk is detected within 10 ms. The resulting link change must not cause another restart.
        let link = || self.read(LINK_STATUS) & 15;
        if self
            .host
            .wait_for("disk", 30, || link() & 1 != 0)
            .await
            .is_ok()
        {
            let _ = self.host.wait_for("link", 1000, || link() == 3).await;
        }
        self.clear_events();
        Ok(())
    }

    fn clear_events(&self) {
        self.write(LINK_ERRORS, u32::MAX);
        self.write(INTERRUPT_STATUS, u32::MAX);
        self.events.set(0);
    }

    fn check_link(&self) -> Result {
        if self.read(LINK_STATUS) & 15 != 3 {
            return Err(Error::Gone);
        }
        Ok(())
    }

    async fn restart(&self) -> Result {
        self.stop().await?;
        self.check_link()?;
        let busy = (register(self.number, DISK_STATUS), BUSY);
        self.host.wait_for_zero("spin-up", 31_000, busy).await?;
        self.clear_events();
        self.write(COMMAND, self.read(COMMAND) | START);
        Ok(())
    }

    async fn drive(&self, unit: &Unit, tables: &mut Option<SharedMemory>) -> Result {
        self.restart().await?;
        let signature = self.read(SIGNATURE) >> 16;
        if signature != 0 {
            let description = if signature == 0xeb14 {
                "optical drive"
            } else {
                "SATA device"
            };
            unit.set_description(description, "".into());
            unit.set_idle("no driver".into());
            self.host.remove_disk(unit);
            return Ok(());
        }
        let tables = match tables {
            Some(tables) => tables,
            None => tables.insert(self.host.allocate(32 * TABLE_BYTES)?),
        };
        self.execute(tables, &AtaCommand::new(IDENTIFY), &[self.data()])
            .await?;
        let disk = self.host.register_disk(unit, self.identity(unit)?)?;
        self.serve(unit, &disk, tables).await?;
        // Flush and spin down the disk. Losing power while it spins would force an emergency head retract.
        self.execute(tables, &AtaCommand::new(FLUSH), &[]).await?;
        self.execute(tables, &AtaCommand::new(STANDBY), &[]).await
    }

    fn data(&self) -> (u64, u32) {
        (
            self.page.device_address() + DATA_AT as u64,
            SECTOR_BYTES as u32,
        )
    }

    /// Parses the IDENTIFY DEVICE data (ACS-3, 7.12.7).
    fn identity(&self, unit: &Unit) -> Result<DiskGeometry> {
        let word = |index: usize| self.page.read_u16(DATA_AT + 2 * index);
        let text = |words: core::ops::Range<usize>| {
            sanitize_string(words.flat_map(|it| word(it).to_be_bytes()))
        };
        unit.set_description("SATA disk", text(27..47));
        if word(83) & 1 << 10 == 0 {
            return Err(Error::Lacks("48-bit block numbers"));
        }
        let blocks = self.page.read_u64(DATA_AT + 200);
        if blocks >> 48 != 0 {
            return invalid("capacity in blocks", blocks);
        }
        let can_queue = self.capabilities & CAN_QUEUE != 0 && word(76) & 1 << 8 != 0;
        let last_slot = usize::from(word(75) & 31).min(self.capabilities as usize >> 8 & 31);
        Ok(DiskGeometry {
            serial: text(10..20),
            blocks,
            block_bytes: match word(106) & 0xd000 {
                0x5000 => 2 * (u64::from(word(118)) << 16 | u64::from(word(117))),
                _ => SECTOR_BYTES as u64,
            },
            // A disabled write cache also counts as present, because a reset may enable it.
            has_write_cache: (word(82) | word(85)) & 1 << 5 != 0,
            can_discard: word(169) & 1 != 0,
            slots: if can_queue { last_slot + 1 } else { 1 },
            command_bytes_max: BLOCK_REQUEST_BYTES_MAX,
            ..DiskGeometry::default()
        })
    }

    /// Runs an internal command on an idle port.
    async fn execute(
        &self,
        tables: &SharedMemory,
        command: &AtaCommand,
        segments: &[(u64, u32)],
    ) -> Result {
        self.prepare(tables, 0, command, segments);
        self.write(ISSUED, 1);
        let has_failed = || self.events.get() & (LINK_CHANGED | BUS_ERRORS | DISK_ERROR) != 0;
        let is_done = || self.read(ISSUED) & 1 == 0 || has_failed();
        self.host
            .wait_for("disk command", COMMAND_TIMEOUT_MILLIS, is_done)
            .await?;
        match self.read(DISK_STATUS) {
            status if status & FAILED == 0 && self.read(ISSUED) & 1 == 0 => Ok(()),
            status => invalid("disk status", status),
        }
    }

    /// Serves requests until power-off. The port's page must hold the IDENTIFY DEVICE data.
    async fn serve(&self, unit: &Unit, disk: &DiskRequests, tables: &SharedMemory) -> Result {
        let can_queue =
            |it: DiskOperation| disk.geometry.slots > 1 && !matches!(it, Flush | Discard);
        let mut segments = ScatterList::new();
        let mut active = 0_u32;
        let mut is_queued = false;
        let mut suspects = 0_u32;
        let mut health = HealthReader::new(self);

        loop {
            if self.take_completions(disk, &mut active, is_queued)? {
                // An error aborts all queued commands. Retry them one by one, so that only the bad one fails.
                self.restart().await?;
                match active.count_ones() {
                    0 => return invalid("error without a command", self.read(DISK_STATUS)),
                    1 => disk.complete(active.ilog2() as usize, false)?,
                    _ => suspects = active,
                }
                set_bits(core::mem::take(&mut active)).for_each(|slot| disk.requeue(slot));
            }

            if active == 0 && self.host.is_powering_off.get() {
                return Ok(());
            }

            if active == 0 && health.is_due(self.host.now.get()) {
                health.update(self, tables, unit).await?;
            }

            // While the health is due, no command is added, so that the queue drains.
            let now = self.host.now.get();
            let before = active;
            disk.check_timeouts(now)?;
            while (active == 0
                || is_queued && suspects == 0 && disk.next_operation().is_some_and(can_queue))
                && !health.is_due(now)
                && let Some(command) = disk.next_command(now, &mut segments)
            {
                let bit = 1 << command.slot;
                is_queued = can_queue(command.operation) && suspects & bit == 0;
                active |= bit;
                suspects &= !bit;
                let encoded = self.encode(command, is_queued, &mut segments);
                self.prepare(tables, command.slot, &encoded, &segments);
            }

            // A queued command must be marked as active before it is issued.
            if active != before {
                if is_queued {
                    self.write(QUEUED, active & !before);
                }
                self.write(ISSUED, active & !before);
            }

            self.host.next_poll().await;
        }
    }

    /// Reports the commands that the disk has finished. Returns whether an active command has failed.
    fn take_completions(
        &self,
        disk: &DiskRequests,
        active: &mut u32,
        is_queued: bool,
    ) -> Result<bool> {
        let events = self.events.take();
        if events & (LINK_CHANGED | BUS_ERRORS) != 0 {
            self.check_link()?;
            return invalid("port interrupt status", events);
        }
        if events == 0 || events & DISK_ERROR != 0 {
            return Ok(events != 0);
        }
        let running = self.read(if is_queued { QUEUED } else { ISSUED });
        if running & !*active != 0 {
            return invalid("set of running commands", running);
        }
        if !is_queued && running != *active && self.read(DISK_STATUS) & FAILED != 0 {
            return Ok(true);
        }
        set_bits(*active & !running).try_for_each(|slot| disk.complete(slot, true))?;
        *active = running;
        Ok(false)
    }

    fn encode(&self, command: Command, is_queued: bool, segments: &mut ScatterList) -> AtaCommand {
        let block = command.block;
        let blocks = command.blocks as u16;
        let tag = (command.slot << 3) as u16;
        let (code, features, block, count) = match command.operation {
            Flush => (FLUSH, 0, 0, 0),
            Discard => {
                self.page.write_bytes(DATA_AT, &[0; SECTOR_BYTES]);
                self.page
                    .write_u64(DATA_AT, u64::from(blocks) << 48 | block);
                segments.push(self.data());
                (0x06, 1, 0, 1)
            }
            Read if is_queued => (0x60, blocks, block, tag),
            _ if is_queued => (0x61, blocks, block, tag),
            Read => (0x25, 0, block, blocks),
            _ => (0x35, 0, block, blocks),
        };
        AtaCommand {
            code,
            features,
            block,
            count,
            is_write: command.operation.is_mutating(),
        }
    }

    /// Writes the header and the table of a command (4.2.2, 4.2.3).
    fn prepare(
        &self,
        tables: &SharedMemory,
        slot: usize,
        it: &AtaCommand,
        segments: &[(u64, u32)],
    ) {
        let at = slot * TABLE_BYTES;
        let block = it.block.to_le_bytes();
        let features = it.features.to_le_bytes();
        let first = [
            0x27,
            0x80,
            it.code,
            features[0],
            block[0],
            block[1],
            block[2],
            0x40,
        ];
        tables.write_u64(at, u64::from_le_bytes(first));
        tables.write_u32(
            at + 8,
            u32::from_le_bytes([block[3], block[4], block[5], features[1]]),
        );
        tables.write_u32(at + 12, it.count.into());

        for (index, (address, bytes)) in segments.iter().enumerate() {
            tables.write_u64(at + 128 + 16 * index, *address);
            tables.write_u32(at + 140 + 16 * index, bytes - 1);
        }

        self.page.write_u64(
            32 * slot,
            (segments.len() as u64) << 16 | u64::from(it.is_write) << 6 | 5,
        );
        self.page
            .write_u64(32 * slot + 8, tables.device_address() + at as u64);
    }
}
