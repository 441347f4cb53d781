//! Virtio SCSI controllers (virtio 1.2, 5.6); each logical unit is a disk.
//!
//! Units are scanned when the controller starts. When a unit reports a change, the controller is reset, so that the
//! unit is identified again.

use super::pci::PciTransport;
use super::queue::{DmaRegion, Virtqueue};
use super::transport;
use super::transport::{EVENT_INDEX, Transport};
use crate::controller::disk::{COMMAND_TIMEOUT_MILLIS, DiskGeometry, DiskRequests, ScatterList};
use crate::controller::{ControllerKind, Error, Host, Result, invalid, sanitize_string};
use crate::limits::VIRTIO_QUEUE_ENTRIES_MAX;
use crate::scsi::{self, Cdb, SENSE_BYTES, ScsiStatus};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::disk::DiskOperation;
use rayos_base::limits::{BLOCK_REQUEST_BYTES_MAX, DISKS_MAX, IO_SEGMENTS_MAX};
use rayos_base::sort::IndirectSort;
use rayos_platform::memory::SharedMemory;

pub(crate) const KIND: ControllerKind = ControllerKind {
    name: "virtio-scsi",
    matches: |it| it.virtio_kind() == Some(8),
    bars: &[],
    uses_msix: true,
    run: |host| Box::pin(run(host)),
    halt: |host| {
        host.virtio
            .clone()
            .iter_mut()
            .for_each(|it| it.set_status(0))
    },
};

const REQUEST_QUEUE: u16 = 2;
/// The number of targets to probe. Hypervisors number theirs from 0, and probing all 256 would delay the boot.
const TARGETS: u8 = 16;
const SLOTS: usize = 32;
/// The size of a slot, which holds a request, its response, and the data of the driver's own commands.
const SLOT_BYTES: usize = 256;
const REQUEST_BYTES: u32 = 51;
const RESPONSE_AT: usize = 64;
const RESPONSE_BYTES: u32 = 108;
const DATA_AT: usize = SLOT_BYTES;
const BAD_TARGET: u8 = 3;

/// A target and a logical unit.
type Lun = (u8, u16);

struct Adapter<'a> {
    host: &'a Host,
    transport: PciTransport,
    queue: Virtqueue,
    memory: SharedMemory,
    chain: Vec<DmaRegion>,
}

async fn run(host: &Host) -> Result {
    let mut transport = host.virtio.clone().ok_or(Error::Gone)?;
    transport.set_status(0);
    host.wait_for("reset", 1000, || transport.status() == 0)
        .await?;
    host.enable_dma().await;
    let features = transport::negotiate(&mut transport, EVENT_INDEX, &[])?;

    let mut start = |index, size: usize| -> Result<Virtqueue> {
        let queue = Virtqueue::start(&mut transport, index, size as u16, features)?;
        host.memory.borrow_mut().push(queue.memory().clone());
        Ok(queue)
    };
    // The queues for control and events must exist.
    (0..REQUEST_QUEUE).try_for_each(|index| start(index, 4).map(drop))?;
    let mut queue = start(REQUEST_QUEUE, VIRTIO_QUEUE_ENTRIES_MAX)?;
    // QEMU includes the data of a write in the used length, which this driver ignores.
    queue.ignore_used_lengths();

    let segments_max = transport.config_u32(4);
    let sectors_max = transport.config_u32(8);
    if (segments_max as usize).min(queue.size().saturating_sub(2).into()) < IO_SEGMENTS_MAX
        || sectors_max < 8
    {
        return Err(Error::Lacks("a queue of 256 entries"));
    }

    transport::set_driver_ok(&mut transport);
    let memory = host.allocate(DISKS_MAX * SLOTS * SLOT_BYTES)?;
    let mut adapter = Adapter {
        host,
        transport,
        queue,
        memory,
        chain: Vec::new(),
    };

    let bytes_max = BLOCK_REQUEST_BYTES_MAX.min(sectors_max as usize / 8 * 4096);
    let disks = adapter.find_disks(bytes_max).await?;
    host.is_started.set(true);

    let mut segments = ScatterList::new();
    while !host.is_powering_off.get() {
        adapter.serve(&disks, &mut segments)?;
        host.next_poll().await;
    }
    Ok(())
}

impl Adapter<'_> {
    async fn find_disks(
        &mut self,
        command_bytes_max: usize,
    ) -> Result<Vec<(Lun, Rc<DiskRequests>)>> {
        let host = self.host;
        let mut luns = Vec::new();
        let mut disks = Vec::new();
        for target in 0..TARGETS {
            let mut report = scsi::cdb6(0xa0, 0, 0);
            let mut list = [0; 8 + 8 * DISKS_MAX];
            report[9] = list.len() as u8;
            if self.execute((target, 0), report, &mut list).await? == ScsiStatus::Good {
                let count = usize::from(u16::from_be_bytes([list[2], list[3]])) / 8;
                let listed = list[8..].chunks(8).take(count);
                luns.extend(listed.map(|it| (target, u16::from_be_bytes([it[0] & 0x3f, it[1]]))));
            }
        }
        luns.sort_indirect();
        luns.dedup();

        for lun in luns {
            let unit = host.start_unit(&[lun.0.into(), lun.1.into()]);
            if disks.len() == DISKS_MAX {
                host.on_unit_error(&unit, Error::TooMany("DISKS_MAX"));
                continue;
            }

            let execute = async |cdb, data: &mut [u8]| self.execute(lun, cdb, data).await;
            if let Some(found) = scsi::identify(host, &unit, "SCSI disk", execute).await? {
                // Read the Device Identification page (0x83), which serves as the serial number.
                let mut inquiry = scsi::cdb6(0x12, 0x83, 64);
                let mut page = [0; 64];
                inquiry[1] = 1;
                self.execute(lun, inquiry, &mut page).await?;
                let serial = sanitize_string(page.escape_ascii());
                let geometry = DiskGeometry {
                    serial,
                    slots: SLOTS,
                    command_bytes_max,
                    ..found
                };
                disks.push((lun, host.register_disk(&unit, geometry)?));
            }
        }
        Ok(disks)
    }

    /// Runs a data-in command while no others are in flight.
    async fn execute(&mut self, lun: Lun, cdb: Cdb, data: &mut [u8]) -> Result<ScsiStatus> {
        data.fill(0);
        self.memory.write_bytes(DATA_AT, data);
        let region = (
            self.memory.device_address() + DATA_AT as u64,
            data.len() as u32,
        );
        self.add(
            0,
            lun,
            &cdb,
            (region.1 > 0).then_some(region).as_slice(),
            false,
        );
        self.queue.flush(&mut self.transport);
        let host = self.host;
        let mut completion = Ok(None);
        let is_completed = || {
            completion = self.take_completion();
            completion != Ok(None)
        };
        host.wait_for("disk command", COMMAND_TIMEOUT_MILLIS, is_completed)
            .await?;
        self.memory.read_bytes(DATA_AT, data);
        Ok(completion?.map_or(ScsiStatus::Failed, |(_, status)| status))
    }

    fn add(
        &mut self,
        token: usize,
        (target, lun): Lun,
        cdb: &Cdb,
        segments: &[(u64, u32)],
        is_write: bool,
    ) {
        let at = token * SLOT_BYTES;
        self.memory.write_bytes(
            at,
            &[1, target, 0x40 | (lun >> 8) as u8, lun as u8, 0, 0, 0, 0],
        );
        self.memory.write_u64(at + 8, token as u64);
        self.memory.write_bytes(at + 16, &[0; 3]);
        self.memory.write_bytes(at + 19, cdb);
        self.memory.write_u16(at + RESPONSE_AT + 10, u16::MAX);

        let region = |(device_address, bytes)| DmaRegion {
            device_address,
            bytes,
        };
        let request = self.memory.device_address() + at as u64;
        self.chain.clear();
        self.chain.push(region((request, REQUEST_BYTES)));
        self.chain.extend(segments.iter().copied().map(region));
        let readable = if is_write { self.chain.len() } else { 1 };
        self.chain.insert(
            readable,
            region((request + RESPONSE_AT as u64, RESPONSE_BYTES)),
        );

        let added = self.queue.add(
            &self.chain[..readable],
            &self.chain[readable..],
            token as u32,
        );
        invariant!(added.is_ok(), "a queue with space refuses a command");
    }

    fn take_completion(&mut self) -> Result<Option<(usize, ScsiStatus)>> {
        let Some(used) = self.queue.pop_or_arm()? else {
            return Ok(None);
        };
        self.host.expects_interrupt.set(true);
        let token = used.token as usize;
        let at = token * SLOT_BYTES + RESPONSE_AT;
        let status = match self.memory.read_u16(at + 10).to_le_bytes() {
            [0, 0] => ScsiStatus::Good,
            [2, 0] => {
                let mut sense = [0; SENSE_BYTES];
                self.memory.read_bytes(at + 12, &mut sense);
                ScsiStatus::from_sense(&sense)
            }
            [_, BAD_TARGET] => ScsiStatus::NoMedium,
            [_, ..=12] => ScsiStatus::Failed,
            [_, response] => return invalid("response code", response),
        };
        Ok(Some((token, status)))
    }

    fn serve(&mut self, disks: &[(Lun, Rc<DiskRequests>)], segments: &mut ScatterList) -> Result {
        // The queue returns only tokens that it was given.
        while let Some((token, status)) = self.take_completion()? {
            if matches!(status, ScsiStatus::UnitAttention | ScsiStatus::NoMedium) {
                return invalid("changed target", disks[token / SLOTS].0.0);
            }
            let is_whole = self.memory.read_u32(token * SLOT_BYTES + RESPONSE_AT + 4) == 0;
            disks[token / SLOTS]
                .1
                .complete(token % SLOTS, status == ScsiStatus::Good && is_whole)?;
        }

        let now = self.host.now.get();
        // The disks share the queue, so rotate which one goes first.
        let first = self.queue.view().notifications as usize;
        for index in (0..disks.len()).map(|it| (first + it) % disks.len()) {
            let (lun, disk) = &disks[index];
            disk.check_timeouts(now)?;
            while usize::from(self.queue.free_descriptors()) >= IO_SEGMENTS_MAX + 2
                && let Some(command) = disk.next_command(now, segments)
            {
                let is_write = command.operation == DiskOperation::Write;
                self.add(
                    index * SLOTS + command.slot,
                    *lun,
                    &scsi::encode(command),
                    segments,
                    is_write,
                );
            }
        }

        self.queue.flush(&mut self.transport);
        Ok(())
    }
}
