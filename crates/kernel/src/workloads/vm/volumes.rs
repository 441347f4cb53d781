//! Reads and writes volumes for machines: their disks and their snapshots.
//!
//! Limits: `BUFFERS` requests at a time; the others wait where they are.

use crate::storage::Storage;
use crate::subsystem::Around;
use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::buffer::Buffer;
use rayos_base::failure::Failure;
use rayos_base::limits::VOLUME_REQUEST_BLOCKS_MAX;
use rayos_base::oneshot::{Answer, Reply, question};
use rayos_block::Priority;
use rayos_volumes::{
    Asker, BLOCK_BYTES, Change, ChangeId, VolumeDone, VolumeError, VolumeId, VolumeOperation,
    VolumeRequest,
};

const BUFFERS: usize = 32;
/// The most that one request moves.
pub const CHUNK_BLOCKS: u64 = VOLUME_REQUEST_BLOCKS_MAX as u64;
pub const CHUNK_BYTES: usize = VOLUME_REQUEST_BLOCKS_MAX * BLOCK_BYTES;
pub const WRITE: VolumeOperation = VolumeOperation::Write { is_synced: false };

#[derive(Clone, Copy)]
pub struct Transfer {
    pub volume: VolumeId,
    pub operation: VolumeOperation,
    pub block: u64,
    pub blocks: u64,
}

impl Transfer {
    pub const fn flush(volume: VolumeId) -> Self {
        Self {
            volume,
            operation: VolumeOperation::Flush,
            block: 0,
            blocks: 0,
        }
    }

    /// The last chunk of a volume may be short.
    pub fn chunk((volume, size): (VolumeId, u64), operation: VolumeOperation, number: u64) -> Self {
        let block = number.saturating_mul(CHUNK_BLOCKS);
        Self {
            volume,
            operation,
            block,
            blocks: size.saturating_sub(block).min(CHUNK_BLOCKS),
        }
    }
}

pub type Transferred = Result<Chunk, VolumeError>;

/// The data of a request; its buffer goes back when it is dropped.
pub struct Chunk {
    request: VolumeRequest,
    free: Rc<RefCell<Vec<Buffer>>>,
}

impl Chunk {
    pub fn bytes(&self) -> &[u8] {
        self.request.data.as_ref().map_or(&[], |it| {
            &it.bytes()[..self.request.blocks as usize * BLOCK_BYTES]
        })
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.free.borrow_mut().extend(self.request.data.take());
    }
}

#[derive(Default)]
pub struct Desk {
    free: Rc<RefCell<Vec<Buffer>>>,
    /// Buffers are taken when they are first needed, and kept.
    buffers: usize,
    replies: BTreeMap<u64, Reply<Transferred>>,
    changes: Vec<(ChangeId, Reply<Result<(), VolumeError>>)>,
    next_number: u64,
    /// The volumes need a tick to see what was asked.
    pub has_asked: bool,
}

impl Desk {
    pub fn has_room(&mut self, around: &mut Around) -> bool {
        let mut free = self.free.borrow_mut();
        if free.is_empty() && self.buffers < BUFFERS {
            free.extend(around.machine.take_buffer(CHUNK_BYTES));
            self.buffers += free.len();
        }
        !free.is_empty() && around.get::<Storage>().volumes.space() > 0
    }

    /// `fill` provides the data of a write. Without room, the answer is an error.
    pub fn ask(
        &mut self,
        around: &mut Around,
        transfer: Transfer,
        fill: impl FnOnce(&mut [u8]),
    ) -> Answer<Transferred> {
        self.ask_with(Priority::USUAL, around, transfer, fill)
    }

    pub fn ask_with(
        &mut self,
        priority: Priority,
        around: &mut Around,
        transfer: Transfer,
        fill: impl FnOnce(&mut [u8]),
    ) -> Answer<Transferred> {
        let Transfer {
            volume,
            operation,
            block,
            blocks,
        } = transfer;
        let mut data = self.free.borrow_mut().pop_if(|_| blocks > 0);
        if let Some(buffer) = data.as_mut().filter(|_| operation == WRITE) {
            fill(&mut buffer.bytes_mut()[..blocks as usize * BLOCK_BYTES]);
        }
        let ((reply, answer), number) = (question(), self.next_number);
        (self.next_number, self.has_asked) = (number + 1, true);
        self.replies.insert(number, reply);
        let request = VolumeRequest {
            volume,
            asker: Asker::Kernel,
            number,
            operation,
            block,
            blocks,
            data,
            priority,
        };
        if let Err((error, request)) = around.get_mut::<Storage>().volumes.submit(request) {
            self.on_done(VolumeDone {
                request,
                result: Err(error),
            });
        }
        answer
    }

    /// The answer comes when the change is durable.
    pub fn change(
        &mut self,
        around: &mut Around,
        change: Change,
    ) -> Answer<Result<(), VolumeError>> {
        let (reply, answer) = question();
        match around.get_mut::<Storage>().volumes.change(change) {
            Ok(id) => self.changes.push((id, reply)),
            Err(error) => reply.send(Err(error)),
        }
        self.has_asked = true;
        answer
    }

    /// Nobody else of the kernel asks volumes in this way.
    pub fn step(&mut self, around: &mut Around) {
        self.has_asked = false;
        if self.replies.is_empty() && self.changes.is_empty() {
            return;
        }
        let volumes = &mut around.get_mut::<Storage>().volumes;
        while let Some(done) = volumes.next_done() {
            self.on_done(done);
        }
        self.changes.retain(|(id, reply)| {
            volumes
                .maybe_changed(*id)
                .map(|result| reply.offer(result))
                .is_none()
        });
    }

    fn on_done(&mut self, VolumeDone { request, result }: VolumeDone) {
        let chunk = Chunk {
            request,
            free: self.free.clone(),
        };
        if let Some(reply) = self.replies.remove(&chunk.request.number) {
            reply.send(result.map(|()| chunk));
        }
    }
}

/// The volume of that name, and how many blocks it has.
pub fn find(around: &Around, name: &str) -> Result<(VolumeId, u64), Failure> {
    let volumes = &around.get::<Storage>().volumes;
    if volumes
        .distributed_named(name)
        .is_some_and(|it| !it.is_attached)
    {
        return Err("the volume is attached to another node; see diststore attach".into());
    }
    let found = volumes
        .volume_named(name)
        .ok()
        .and_then(|volume| Some((volume, volumes.blocks_of(volume)?)));
    found.ok_or_else(|| {
        Failure::new(format_args!(
            "there is no volume {name}; see storage volumes"
        ))
    })
}
