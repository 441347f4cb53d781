//! The guest's disk (virtio 1.2, 5.2), on a volume of the node.
//!
//! Data is copied once, because the guest must not be able to change it while the volume checksums it.

use super::virtio::DescriptorChain;
use super::{AdmittedOperation, BATCH_CHAINS, VmAccount, VmDenial, VmDeviceKind};
use crate::handlers::Operation;
use crate::storage::Storage;
use crate::storage::volume_client::{
    CHUNK_BLOCKS, CHUNK_BYTES, VolumeClient, VolumeTransfer, VolumeTransferResult, WRITE,
};
use crate::subsystem::KernelContext;
use crate::workloads::vm::machine::VmBoard;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_platform::memory::guest::GuestMemory;
use rayos_volumes::{BLOCK_BYTES, BLOCK_SECTORS, VolumeId, VolumeOperation};

/// The virtio features that the disk offers: `SIZE_MAX`, `SEG_MAX`, `BLK_SIZE` and `FLUSH`.
pub const FEATURES: u64 = 1 << 1 | 1 << 2 | 1 << 6 | 1 << 9;
const HEADER_BYTES: usize = 16;
/// The maximum number of volume requests that a VM may have in flight.
const PENDING_MAX: usize = 8;

const STATUS_OK: u8 = 0;
const STATUS_IOERR: u8 = 1;
const STATUS_UNSUPP: u8 = 2;

pub const fn config_space(blocks: u64) -> [u32; 6] {
    let (sectors, block) = (blocks * BLOCK_SECTORS, BLOCK_BYTES as u32);
    [
        sectors as u32,
        (sectors >> 32) as u32,
        block,
        CHUNK_BLOCKS as u32,
        0,
        block,
    ]
}

pub struct GuestDisk {
    pub volume: VolumeId,
    pub blocks: u64,
    /// Chunks written during a migration.
    pub dirty_chunks: Option<BTreeSet<u64>>,
    /// Whether the guest shares a core with the control loop. If so, each guest interrupt costs one tick of the loop.
    pub shares_core: bool,
    pending: Vec<Pending>,
}

struct Pending {
    chain: DescriptorChain,
    resets: u64,
    transfer: VolumeTransfer,
    admitted: AdmittedOperation,
    completion: Receiver<VolumeTransferResult>,
}

impl GuestDisk {
    pub const fn new(volume: VolumeId, blocks: u64) -> Self {
        Self {
            volume,
            blocks,
            dirty_chunks: None,
            shares_core: false,
            pending: Vec::new(),
        }
    }

    pub const fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether completions are ready. On a shared core, the chunks of one long transfer are completed together.
    pub fn has_completions(&self) -> bool {
        let completed = self
            .pending
            .iter()
            .filter(|it| it.completion.is_ready())
            .count();
        let continues =
            |[one, next]: &[Pending; 2]| one.transfer.block + CHUNK_BLOCKS == next.transfer.block;
        completed > 0
            && (completed == self.pending.len()
                || !self.shares_core
                || !self.pending.array_windows().all(continues))
    }

    /// Passes completed requests back to the guest.
    pub fn complete_requests(
        &mut self,
        cx: &mut KernelContext,
        account: &VmAccount,
        board: &mut VmBoard,
    ) {
        if !self.has_completions() {
            return;
        }
        for pending in self.pending.extract_if(.., |it| it.completion.is_ready()) {
            let Pending {
                chain, transfer, ..
            } = pending;
            account.release(cx, pending.admitted);
            let done = pending
                .completion
                .try_recv()
                .and_then(Result::ok)
                .and_then(Result::ok);
            if let Some(dirty_chunks) = self
                .dirty_chunks
                .as_mut()
                .filter(|_| transfer.operation == WRITE && done.is_some())
            {
                dirty_chunks.extend(
                    [transfer.block, transfer.block + transfer.blocks - 1]
                        .map(|block| block / CHUNK_BLOCKS),
                );
            }
            if pending.resets != board.chipset.devices.transport(VmDeviceKind::Disk).resets {
                continue;
            }
            let is_done = done.is_some_and(|chunk| {
                transfer.operation != VolumeOperation::Read
                    || chain.write(&mut board.memory, 0, chunk.bytes()) == chunk.bytes().len()
            });
            complete(board, chain, if is_done { STATUS_OK } else { STATUS_IOERR });
        }
    }

    /// Submits the guest's requests to the volume.
    pub fn submit_requests(
        &mut self,
        cx: &mut KernelContext,
        account: &mut VmAccount,
        board: &mut VmBoard,
        volume_client: &mut VolumeClient,
    ) {
        board
            .chipset
            .devices
            .transport(VmDeviceKind::Disk)
            .set_notification(0, &mut board.memory, true);
        for _ in 0..BATCH_CHAINS {
            let transport = board.chipset.devices.transport(VmDeviceKind::Disk);
            if self.pending.len() == PENDING_MAX {
                return;
            }
            let Some(chain) = transport.pop_available(0, &board.memory) else {
                return;
            };
            let Some((transfer, operation)) = self.parse(&board.memory, &chain) else {
                complete(board, chain, STATUS_UNSUPP);
                continue;
            };
            if !volume_client.has_capacity(cx) {
                transport.put_back(0, 1);
                break;
            }
            match account.admit(cx, operation) {
                Ok(admitted) => {
                    let priority = cx.get::<Storage>().queues.default_priority(account.tenant);
                    let completion = volume_client.submit_with(priority, cx, transfer, |data| {
                        chain.read_into(&board.memory, HEADER_BYTES, data)
                    });
                    self.pending.push(Pending {
                        chain,
                        resets: transport.resets,
                        transfer,
                        admitted,
                        completion,
                    });
                }
                Err(VmDenial::Refused) if self.is_idle() => complete(board, chain, STATUS_IOERR),
                // Quota may become available when another request completes.
                Err(_) => return transport.put_back(0, 1),
            }
        }
        account.retry_soon(cx);
    }

    /// Parses a request; `None` if it is unsupported.
    pub fn parse(
        &self,
        memory: &GuestMemory,
        chain: &DescriptorChain,
    ) -> Option<(VolumeTransfer, Operation)> {
        let header = u128::from_le_bytes(chain.read(memory, 0, HEADER_BYTES).try_into().ok()?);
        let (writable, sector) = (chain.writable_len().checked_sub(1)?, (header >> 64) as u64);
        let (operation, length) = match header as u32 {
            0 => (VolumeOperation::Read, writable),
            1 => (WRITE, chain.readable_len() - HEADER_BYTES),
            4 => return Some((VolumeTransfer::flush(self.volume), Operation::BlockFlush)),
            _ => return None,
        };
        let is_valid = length.is_multiple_of(BLOCK_BYTES)
            && length <= CHUNK_BYTES
            && sector.is_multiple_of(BLOCK_SECTORS);
        let (block, blocks) = (sector / BLOCK_SECTORS, (length / BLOCK_BYTES) as u64);
        let sectors = blocks * BLOCK_SECTORS;
        let charged = match operation {
            VolumeOperation::Read => Operation::BlockRead { sector, sectors },
            _ => Operation::BlockWrite { sector, sectors },
        };
        is_valid.then_some((
            VolumeTransfer {
                volume: self.volume,
                operation,
                block,
                blocks,
            },
            charged,
        ))
    }

    /// Discards completions while the VM shuts down.
    pub fn drop_completions(&mut self, cx: &mut KernelContext, account: &VmAccount) {
        let completed = self.pending.extract_if(.., |it| it.completion.is_ready());
        completed.for_each(|pending| account.release(cx, pending.admitted));
    }
}

/// Completes a request; the status goes in the chain's last byte.
fn complete(board: &mut VmBoard, chain: DescriptorChain, status: u8) {
    let writable = chain.writable_len();
    chain.write(&mut board.memory, writable.saturating_sub(1), &[status]);
    board
        .chipset
        .devices
        .transport(VmDeviceKind::Disk)
        .add_used(0, &mut board.memory, &[(chain, writable)]);
}
