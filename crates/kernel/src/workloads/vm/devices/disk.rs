//! The guest's virtio disks (virtio 1.2, 5.2), each backed by a volume.
//!
//! A guest's request is split into *parts*, and a *transfer* is the read, write, flush or discard on the volume that
//! carries out a part. Transfers count against the quotas of the VM's tenant.
//!
//! Invariants: two transfers that change the same block never run at the same time. The guest sees a write complete
//! only after the volume has completed it, so any flush that the guest sends afterwards includes that write.

use super::{AdmittedOperation, VmAccount, VmDenial};
use crate::handlers::Operation;
use crate::handlers::limits::BLOCK_TENANT_REQUESTS_MAX;
use crate::storage::Storage;
use crate::storage::volume_client::{
    CHUNK_BLOCKS, SizedVolume, VolumeChunk, VolumeClient, VolumeTransfer, VolumeTransferResult,
};
use crate::subsystem::KernelContext;
use crate::workloads::vm::Lookup;
use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::fixed::Text;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_vmm::VmBoard;
use rayos_vmm::devices::disk_request::{self, RequestPart};
use rayos_vmm::devices::{BATCH_CHAINS, DiskAddress, VmDevices};
use rayos_vmm::image::seed::SEED_BYTES;
use rayos_volumes::{BLOCK_BYTES, VolumeError, VolumeName, VolumeOperation};

/// The maximum number of transfers that a disk has in flight.
const WINDOW_MAX: usize = 8;
/// How long a disk waits before it tries a busy or unreachable volume again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

struct SubmittedTransfer {
    admitted: AdmittedOperation,
    completion: Receiver<VolumeTransferResult>,
}

/// A VM may have at most `BLOCK_TENANT_REQUESTS_MAX` transfers in flight. This divides that number among the VM's disks
/// that have requests pending.
struct TransferBudget {
    /// The number of transfers that each disk may have in flight.
    window: usize,
    /// The number of transfers that all disks together have in flight.
    in_flight: usize,
}

pub(crate) struct GuestDisk {
    /// The volume's name. A container's root disk is deleted when the last user of this `Rc` drops it, so holding the
    /// `Rc` also keeps such a volume alive.
    pub name: Rc<VolumeName>,
    pub volume: SizedVolume,
    /// The indices of the chunks (ranges of `CHUNK_BLOCKS` blocks) that the guest has changed, and that a live
    /// migration must therefore send again. `None` unless the VM is migrating.
    pub dirty_chunks: Option<BTreeSet<u64>>,
    /// The blocks of the volume that the guest sees as this disk.
    blocks: Range<u64>,
    pub is_read_only: bool,
    /// Whether the guest has yet to learn that the disk has grown.
    has_grown: bool,
    pub address: DiskAddress,
    /// Whether `describe` has set up the virtio device, so that the guest can see the disk.
    is_described: bool,
    /// Whether the disk has been detached from the running VM. A detached disk accepts no requests, and is removed once
    /// its transfers in flight have ended.
    pub is_detached: bool,
    /// Whether the node has failed a request of the guest, for example because the pool is full.
    pub has_failed: bool,
    /// What Linux calls the disk, such as `vdb`. It is known only for the volumes that a sandbox has mounted on this node.
    pub device: Option<Text<8>>,
    /// The unfinished parts of the guest's requests, oldest first. The second element is the part's transfer, or `None`
    /// while no transfer is in flight for the part.
    parts: Vec<(RequestPart, Option<SubmittedTransfer>)>,
    retry_at: Instant,
}

/// Serves the disks of a VM. If `is_suspended` is set, only finishes the requests that have already begun.
pub(crate) fn serve(
    disks: &mut Vec<GuestDisk>,
    cx: &mut KernelContext,
    account: &mut VmAccount,
    board: &mut VmBoard,
    client: &mut VolumeClient,
    is_suspended: bool,
) {
    for disk in &mut *disks {
        if disk.is_detached {
            disk.drop_requests(cx, account);
            if let DiskAddress::Slot(slot) = disk.address {
                board.chipset.devices.empty_slot(slot);
            }
            continue;
        }
        if !disk.is_described {
            disk.describe(disk_request::SECTOR_BYTES, &mut board.chipset.devices);
        }
        disk.announce_growth(&mut board.chipset.devices);
        disk.collect_transfers(cx, account, board);
        if !is_suspended {
            disk.accept_requests(cx, account, board);
        }
    }
    disks.retain(|it| !it.can_leave());

    // Submit no transfers while the guest has to wait for free memory. A completed read writes to guest pages, and
    // allocating those could take the node's last free memory. The guest's vCPUs wake up periodically while they wait,
    // and each wake-up causes another call of this function.
    if board.memory.must_wait() {
        return;
    }

    let busy_count = disks.iter().filter(|it| !it.is_idle()).count();
    if busy_count > BLOCK_TENANT_REQUESTS_MAX {
        // There are more busy disks than transfers allowed in flight. Rotate the list, so that the disks take turns.
        disks.rotate_left(1);
    }
    let mut budget = TransferBudget {
        window: (BLOCK_TENANT_REQUESTS_MAX / busy_count.max(1)).clamp(1, WINDOW_MAX),
        in_flight: disks.iter().flat_map(GuestDisk::in_flight).count(),
    };

    for disk in disks.iter_mut().filter(|it| !it.is_idle()) {
        disk.submit_transfers(cx, account, board, client, &mut budget);
    }
}

impl GuestDisk {
    pub(crate) const fn new(
        name: Rc<VolumeName>,
        volume: SizedVolume,
        address: DiskAddress,
    ) -> Self {
        Self {
            name,
            volume,
            dirty_chunks: None,
            blocks: 0..volume.blocks,
            is_read_only: false,
            has_grown: false,
            address,
            is_described: false,
            is_detached: false,
            has_failed: false,
            device: None,
            parts: Vec::new(),
            retry_at: Instant::ZERO,
        }
    }

    /// Makes the guest read the disk's size again, because the volume may have grown during a migration.
    pub(crate) const fn refresh_size(&mut self) {
        self.has_grown = true;
    }

    /// Splits off the end of the volume, which holds cloud-init's seed data, and returns it as a second, read-only
    /// disk.
    pub(crate) fn split_off_seed(&mut self) -> Self {
        self.blocks.end = self
            .volume
            .blocks
            .saturating_sub((SEED_BYTES / BLOCK_BYTES) as u64);
        Self {
            blocks: self.blocks.end..self.volume.blocks,
            is_read_only: true,
            ..Self::new(self.name.clone(), self.volume, DiskAddress::Fixed(1))
        }
    }

    const fn block_count(&self) -> u64 {
        self.blocks.end - self.blocks.start
    }

    /// Writes the disk's size, sector size and features to its virtio device, where the guest reads them.
    pub(crate) fn describe(&mut self, sector_bytes: usize, devices: &mut VmDevices) {
        let (transport, config) = devices.disk(self.address);
        *config = disk_request::config_space(self.block_count(), sector_bytes);
        transport.device_features |= match self.address {
            // This is a hot-plugged disk, such as a container's root disk. When the guest enlarges the disk's ext4 file
            // system, it zeroes the new inode tables. With `WRITE_ZEROES`, those zeros take no space in the node's
            // storage pool.
            DiskAddress::Slot(_) => disk_request::DISCARD | disk_request::WRITE_ZEROES,
            DiskAddress::Fixed(_) if self.is_read_only => disk_request::READ_ONLY,
            DiskAddress::Fixed(_) => disk_request::DISCARD,
        };
        self.is_described = true;
    }

    /// Grows the disk if its volume has grown, and returns whether it did. A disk that covers only a part of its volume
    /// never grows. That is the case if the end of the volume holds cloud-init's data, which the guest sees as a second
    /// disk.
    pub(crate) fn maybe_grow(&mut self, cx: &KernelContext) -> bool {
        if self.block_count() != self.volume.blocks {
            return false;
        }
        let size = cx.get::<Storage>().volumes.size_in_blocks(self.volume.id);
        let Some(blocks) = size.filter(|it| *it > self.volume.blocks) else {
            return false;
        };
        self.volume.blocks = blocks;
        self.blocks.end = blocks;
        self.has_grown = true;
        true
    }

    /// Whether the node's storage pool has been remounted since the disk was opened. All requests of this disk then
    /// fail, although the volume can be opened again.
    pub(crate) fn is_stale(&self, cx: &KernelContext) -> bool {
        let volumes = &cx.get::<Storage>().volumes;
        !self.is_detached && volumes.is_remounted_since(self.volume.id)
    }

    fn announce_growth(&mut self, devices: &mut VmDevices) {
        if self.has_grown {
            self.has_grown = false;
            let (transport, config) = devices.disk(self.address);
            disk_request::set_capacity(config, self.block_count());
            transport.on_configuration_changed();
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.parts.is_empty()
    }

    fn in_flight(&self) -> impl Iterator<Item = &SubmittedTransfer> {
        self.parts
            .iter()
            .take(WINDOW_MAX)
            .flat_map(|(_, submitted)| submitted)
    }

    const fn can_leave(&self) -> bool {
        self.is_detached && self.is_idle()
    }

    pub(crate) fn needs_service(&self) -> bool {
        self.can_leave() || self.completed_count() > 0
    }

    /// The number of transfers that have ended, and that the guest has yet to learn of.
    pub(crate) fn completed_count(&self) -> usize {
        let completed = self.in_flight().filter(|it| it.completion.is_ready());
        completed.count()
    }

    fn accept_requests(
        &mut self,
        cx: &KernelContext,
        account: &mut VmAccount,
        board: &mut VmBoard,
    ) {
        let (transport, _) = board.chipset.devices.disk(self.address);
        let (DiskAddress::Fixed(index) | DiskAddress::Slot(index)) = self.address;
        // A hot-plugged disk offers `WRITE_ZEROES`, which arrives as a discard and must not be skipped.
        let skips_discards =
            self.dirty_chunks.is_some() && matches!(self.address, DiskAddress::Fixed(_));
        let memory = &mut board.memory;
        transport.set_notification(0, memory, true);

        for _ in 0..BATCH_CHAINS {
            if self.parts.len() >= WINDOW_MAX {
                return;
            }
            let Some(chain) = transport.pop_available(0, memory) else {
                return;
            };
            for part in RequestPart::split(chain, index, self.block_count(), transport, memory) {
                if self.is_read_only && part.operation.is_change() {
                    self.has_failed = true;
                    part.on_transferred(None, transport, memory);
                } else if part.operation == VolumeOperation::Discard && skips_discards {
                    // During a live migration, report success without discarding. That is allowed because a discard is
                    // only a hint. A real discard would change the blocks, and the migration would have to send them
                    // all again.
                    part.on_transferred(Some(&[]), transport, memory);
                } else {
                    self.parts.push((part, None));
                }
            }
        }
        account.retry_soon(cx);
    }

    fn submit_transfers(
        &mut self,
        cx: &mut KernelContext,
        account: &mut VmAccount,
        board: &mut VmBoard,
        client: &mut VolumeClient,
        budget: &mut TransferBudget,
    ) {
        if cx.now() < self.retry_at {
            return account.schedule_retry(self.retry_at);
        }

        let storage = cx.get::<Storage>();
        let priority = storage.queues.default_priority(account.tenant);
        for at in 0..self.parts.len().min(budget.window) {
            let (part, submitted) = &self.parts[at];
            let earlier = &self.parts[..at];
            if submitted.is_some() || earlier.iter().any(|(other, _)| other.conflicts_with(part)) {
                continue;
            }
            if budget.in_flight == BLOCK_TENANT_REQUESTS_MAX {
                return;
            }
            if !client.has_capacity_for(cx, self.volume.id) {
                let distributed = &cx.get::<Storage>().volumes.distributed;
                if distributed.is_unavailable(self.volume.id) {
                    return account.schedule_retry(cx.now() + RETRY_DELAY);
                }
                return account.retry_soon(cx);
            }

            match account.admit(cx, charge(part)) {
                Ok(admitted) => {
                    let mut transfer =
                        VolumeTransfer::new(self.volume.id, part.next_operation(), &part.blocks());
                    transfer.block += self.blocks.start;
                    let fill = |blocks: &mut [u8]| part.fill(&board.memory, blocks);
                    let completion = client.submit_with(priority, cx, transfer, fill);
                    let (_, submitted) = &mut self.parts[at];
                    *submitted = Some(SubmittedTransfer {
                        admitted,
                        completion,
                    });
                    budget.in_flight += 1;
                }
                // Keep the part for a later attempt in two cases. If the VM has exceeded a rate limit, it only has to
                // wait. If another transfer is in flight, the end of that transfer may free the quota that this part
                // needs.
                Err(denial) if denial == VmDenial::Throttled || budget.in_flight > 0 => return,
                Err(_) => {
                    self.fail_part(at, board);
                    return account.retry_soon(cx);
                }
            }
        }
    }

    fn fail_part(&mut self, at: usize, board: &mut VmBoard) {
        let (transport, _) = board.chipset.devices.disk(self.address);
        let (part, _) = self.parts.remove(at);
        self.has_failed = true;
        part.on_transferred(None, transport, &mut board.memory);
    }

    fn collect_transfers(
        &mut self,
        cx: &mut KernelContext,
        account: &VmAccount,
        board: &mut VmBoard,
    ) {
        let (transport, _) = board.chipset.devices.disk(self.address);
        let parts = core::mem::take(&mut self.parts).into_iter();
        let unfinished = parts.filter_map(|(part, mut submitted)| {
            let Some(done) = submitted.take_if(|it| it.completion.is_ready()) else {
                return Some((part, submitted));
            };
            account.release(cx, done.admitted);

            if let Some(dirty) = &mut self.dirty_chunks
                && part.operation.is_change()
            {
                let blocks = part.blocks();
                dirty.extend(blocks.start / CHUNK_BLOCKS..blocks.end.div_ceil(CHUNK_BLOCKS));
            }

            let chunk = match done.completion.try_recv().and_then(Result::ok) {
                Some(Err(
                    VolumeError::Busy | VolumeError::Mounting | VolumeError::Unreachable(_),
                )) => {
                    self.retry_at = cx.now() + RETRY_DELAY;
                    return Some((part, None));
                }
                result => result.and_then(Result::ok),
            };
            self.has_failed |= chunk.is_none();
            let blocks = chunk.as_ref().map(VolumeChunk::bytes);
            let unfinished = part.on_transferred(blocks, transport, &mut board.memory)?;
            Some((unfinished, None))
        });

        self.parts = unfinished.collect();
        self.parts
            .retain(|(part, submitted)| submitted.is_some() || !part.is_cancelled(transport));
    }

    /// Drops all requests that are not in flight. Called when the VM shuts down or the disk is detached.
    pub(crate) fn drop_requests(&mut self, cx: &mut KernelContext, account: &VmAccount) {
        self.parts.retain_mut(|(_, submitted)| {
            if let Some(done) = submitted.take_if(|it| it.completion.is_ready()) {
                account.release(cx, done.admitted);
            }
            submitted.is_some()
        });
    }
}

/// Returns the operation that is counted against the tenant's quotas when `part` is transferred.
const fn charge(part: &RequestPart) -> Operation {
    let sector = part.sectors.start;
    let sectors = part.sectors.end - part.sectors.start;
    match part.operation {
        VolumeOperation::Read => Operation::BlockRead { sector, sectors },
        VolumeOperation::Write { .. } => Operation::BlockWrite { sector, sectors },
        VolumeOperation::Flush | VolumeOperation::Commit => Operation::BlockFlush,
        // A discard moves no data, so it must not be counted as bytes written. But its range must lie within the
        // tenant's quota of disk space. A write of zero sectors at the end of the range has both properties.
        VolumeOperation::Discard => Operation::BlockWrite {
            sector: part.sectors.end,
            sectors: 0,
        },
    }
}
