//! A guest's virtio disk whose blocks come from a task instead of a volume.
//!
//! The task may take as long as it needs, because Linux's driver has no timeout.
//!
//! Limits: one request at a time.

use super::VmAccount;
use crate::subsystem::KernelContext;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_vmm::VmBoard;
use rayos_vmm::devices::DiskAddress;
use rayos_vmm::devices::disk_request::{RequestPart, SECTOR_BYTES, config_space};
use rayos_volumes::{BLOCK_BYTES, VolumeOperation};

pub(crate) struct ServedRequest {
    /// These lie within the disk.
    pub blocks: Range<u64>,
    pub operation: ServedOperation,
    /// Takes all blocks of a read, and no bytes for another operation. If this is dropped, the guest gets an I/O error.
    pub reply: Sender<Vec<u8>>,
}

pub(crate) enum ServedOperation {
    Read,
    Write(Vec<u8>),
    Flush,
}

pub(crate) struct ServedDisk {
    slot: usize,
    block_count: u64,
    requests: Sender<ServedRequest>,
    /// The unfinished parts of the guest's oldest request.
    parts: VecDeque<RequestPart>,
    /// The task's reply to the first of `parts`, once the task has been asked.
    reply: Option<Receiver<Vec<u8>>>,
}

impl ServedDisk {
    pub(crate) const fn new(
        slot: usize,
        block_count: u64,
        requests: Sender<ServedRequest>,
    ) -> Self {
        Self {
            slot,
            block_count,
            requests,
            parts: VecDeque::new(),
            reply: None,
        }
    }

    pub(crate) fn has_reply(&self) -> bool {
        self.reply.as_ref().is_some_and(Receiver::is_ready)
    }

    pub(crate) fn serve(
        &mut self,
        cx: &KernelContext,
        account: &mut VmAccount,
        board: &mut VmBoard,
    ) {
        let (transport, config) = board.chipset.devices.disk(DiskAddress::Slot(self.slot));
        *config = config_space(self.block_count, SECTOR_BYTES);
        let memory = &mut board.memory;

        if let Some(reply) = self.reply.take_if(|it| it.is_ready())
            && let Some(part) = self.parts.pop_front()
        {
            let data = reply.try_recv().and_then(Result::ok);
            if let Some(unfinished) = part.on_transferred(data.as_deref(), transport, memory) {
                self.parts.push_front(unfinished);
            }
        }

        // A read writes to guest pages, which must not take the node's last free memory.
        if self.reply.is_some() || memory.must_wait() {
            return;
        }

        if self.parts.is_empty() {
            transport.set_notification(0, memory, true);
            let Some(chain) = transport.pop_available(0, memory) else {
                return;
            };
            let parts = RequestPart::split(chain, self.slot, self.block_count, transport, memory);
            self.parts.extend(parts);
        }
        let Some(part) = self.parts.front() else {
            // That request needed no transfer, but others may follow it.
            return account.retry_soon(cx);
        };

        let blocks = part.blocks();
        let operation = match part.next_operation() {
            VolumeOperation::Read => ServedOperation::Read,
            VolumeOperation::Write { .. } => {
                let mut data = vec![0; (blocks.end - blocks.start) as usize * BLOCK_BYTES];
                part.fill(memory, &mut data);
                ServedOperation::Write(data)
            }
            // The disk does not offer discards.
            _ => ServedOperation::Flush,
        };
        let (reply, receiver) = channel();
        self.reply = Some(receiver);
        self.requests.send_replace(ServedRequest {
            blocks,
            operation,
            reply,
        });
    }
}
