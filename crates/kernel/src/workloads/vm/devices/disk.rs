//! The guest's disk (virtio 1.2, 5.2), on a volume of the node.
//!
//! Data is copied once: a volume checksums it, so the guest must not be able to change it meanwhile.

use super::Kind;
use super::account::{Account, Admitted, BATCH, Denial};
use super::virtio::Message;
use crate::handlers::Operation;
use crate::storage::Storage;
use crate::subsystem::Around;
use crate::workloads::vm::machine::Board;
use crate::workloads::vm::volumes::{
    CHUNK_BLOCKS, CHUNK_BYTES, Desk, Transfer, Transferred, WRITE,
};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use rayos_base::oneshot::Answer;
use rayos_platform::memory::guest::GuestMemory;
use rayos_volumes::{BLOCK_BYTES, BLOCK_SECTORS, VolumeId, VolumeOperation};

/// Sizes of parts and messages are limited, blocks have the volume's size, and writes may be flushed.
pub const FEATURES: u64 = 1 << 1 | 1 << 2 | 1 << 6 | 1 << 9;
const HEADER_BYTES: usize = 16;
/// Requests of one machine at the volume.
const PENDING_MAX: usize = 8;

const DONE: u8 = 0;
const FAILED: u8 = 1;
const UNSUPPORTED: u8 = 2;

pub const fn configuration(blocks: u64) -> [u32; 6] {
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

pub struct Disk {
    pub volume: VolumeId,
    pub blocks: u64,
    /// While the machine migrates: the chunks that it has written.
    pub written: Option<BTreeSet<u64>>,
    /// Guest and control loop take turns on one core, so each interrupt of the guest costs a tick.
    pub shares_core: bool,
    pending: Vec<Pending>,
}

struct Pending {
    message: Message,
    resets: u64,
    transfer: Transfer,
    admitted: Admitted,
    answer: Answer<Transferred>,
}

impl Disk {
    pub const fn new((volume, blocks): (VolumeId, u64)) -> Self {
        Self {
            volume,
            blocks,
            written: None,
            shares_core: false,
            pending: Vec::new(),
        }
    }

    pub const fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// On a shared core, the pieces of one long transfer are answered together.
    pub fn has_answer(&self) -> bool {
        let come = self
            .pending
            .iter()
            .filter(|it| it.answer.has_come())
            .count();
        let continues =
            |[one, next]: &[Pending; 2]| one.transfer.block + CHUNK_BLOCKS == next.transfer.block;
        come > 0
            && (come == self.pending.len()
                || !self.shares_core
                || !self.pending.array_windows().all(continues))
    }

    /// Gives the volume's answers to the guest.
    pub fn finish(&mut self, around: &mut Around, account: &Account, board: &mut Board) {
        if !self.has_answer() {
            return;
        }
        for pending in self.pending.extract_if(.., |it| it.answer.has_come()) {
            let Pending {
                message, transfer, ..
            } = pending;
            account.release(around, pending.admitted);
            let done = pending
                .answer
                .take()
                .and_then(Result::ok)
                .and_then(Result::ok);
            if let Some(written) = self
                .written
                .as_mut()
                .filter(|_| transfer.operation == WRITE && done.is_some())
            {
                written.extend(
                    [transfer.block, transfer.block + transfer.blocks - 1]
                        .map(|block| block / CHUNK_BLOCKS),
                );
            }
            if pending.resets != board.chips.devices.transport(Kind::Disk).resets {
                continue;
            }
            let is_done = done.is_some_and(|chunk| {
                transfer.operation != VolumeOperation::Read
                    || message.write(&mut board.memory, 0, chunk.bytes()) == chunk.bytes().len()
            });
            answer(board, message, if is_done { DONE } else { FAILED });
        }
    }

    /// Brings the guest's requests to the volume.
    pub fn begin(
        &mut self,
        around: &mut Around,
        account: &mut Account,
        board: &mut Board,
        desk: &mut Desk,
    ) {
        board
            .chips
            .devices
            .transport(Kind::Disk)
            .set_awaited(0, &mut board.memory, true);
        for _ in 0..BATCH {
            let transport = board.chips.devices.transport(Kind::Disk);
            if self.pending.len() == PENDING_MAX {
                return;
            }
            let Some(message) = transport.take(0, &board.memory) else {
                return;
            };
            let Some((transfer, operation)) = self.parse(&board.memory, &message) else {
                answer(board, message, UNSUPPORTED);
                continue;
            };
            if !desk.has_room(around) {
                transport.put_back(0, 1);
                break;
            }
            match account.admit(around, operation) {
                Ok(admitted) => {
                    let priority = around.get::<Storage>().queues.priority_of(account.tenant);
                    let answer = desk.ask_with(priority, around, transfer, |data| {
                        message.read_into(&board.memory, HEADER_BYTES, data)
                    });
                    self.pending.push(Pending {
                        message,
                        resets: transport.resets,
                        transfer,
                        admitted,
                        answer,
                    });
                }
                Err(Denial::Refused) if self.is_idle() => answer(board, message, FAILED),
                // The end of another request may make room in the quota.
                Err(_) => return transport.put_back(0, 1),
            }
        }
        account.again_soon(around);
    }

    /// What a message asks for; `None` for what this disk cannot do.
    pub fn parse(&self, memory: &GuestMemory, message: &Message) -> Option<(Transfer, Operation)> {
        let header = u128::from_le_bytes(message.read(memory, 0, HEADER_BYTES).try_into().ok()?);
        let (room, sector) = (message.room().checked_sub(1)?, (header >> 64) as u64);
        let (operation, length) = match header as u32 {
            0 => (VolumeOperation::Read, room),
            1 => (WRITE, message.length() - HEADER_BYTES),
            4 => return Some((Transfer::flush(self.volume), Operation::BlockFlush)),
            _ => return None,
        };
        let is_whole = length.is_multiple_of(BLOCK_BYTES)
            && length <= CHUNK_BYTES
            && sector.is_multiple_of(BLOCK_SECTORS);
        let (block, blocks) = (sector / BLOCK_SECTORS, (length / BLOCK_BYTES) as u64);
        let sectors = blocks * BLOCK_SECTORS;
        let charged = match operation {
            VolumeOperation::Read => Operation::BlockRead { sector, sectors },
            _ => Operation::BlockWrite { sector, sectors },
        };
        is_whole.then_some((
            Transfer {
                volume: self.volume,
                operation,
                block,
                blocks,
            },
            charged,
        ))
    }

    /// The machine ends: answers are not passed on.
    pub fn drop_answers(&mut self, around: &mut Around, account: &Account) {
        let answered = self.pending.extract_if(.., |it| it.answer.has_come());
        answered.for_each(|pending| account.release(around, pending.admitted));
    }
}

/// The last byte of a message says what has become of it.
fn answer(board: &mut Board, message: Message, status: u8) {
    let room = message.room();
    message.write(&mut board.memory, room.saturating_sub(1), &[status]);
    board
        .chips
        .devices
        .transport(Kind::Disk)
        .give_back(0, &mut board.memory, &[(message, room)]);
}
