//! Encrypts writes before they are scheduled, and decrypts completed reads.
//!
//! Only the requests of logs and volumes are transformed, so raw disk commands see the ciphertext.
//!
//! Limits: `SECTORS_PER_STEP` on this core, and `SECTORS_PER_BATCH` in each job.
//! Invariant: a write returns its buffer with the plaintext, because owners send it to further copies or cache it.

use super::BlockQueue;
use super::slots::IoStage;
use crate::schedulers::SlotIndex;
use crate::xts::Xts;
use crate::{IoOwner, IoPriority, IoRequest};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::heap::TryGrow;
use rayos_base::offload::Batch;
use rayos_base::time::Instant;

/// Bounds the time that one disk's cipher takes of a tick.
const SECTORS_PER_STEP: u64 = 64;
const SECTORS_PER_BATCH: u64 = 256;

/// The next sectors of some requests. The job works on copies, so the requests keep their buffers.
pub(super) struct CipherBatch {
    slots: Vec<SlotIndex>,
    /// One for each slot.
    outputs: Batch<Vec<Vec<u8>>>,
}

struct CipherInput {
    cipher: Arc<Xts>,
    operation: DiskOperation,
    first: u64,
    bytes: Vec<u8>,
}

impl CipherInput {
    fn transform(&self) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        match self.operation {
            DiskOperation::Read => self.cipher.decrypt(self.first, &mut bytes),
            _ => self.cipher.encrypt(self.first, &mut bytes),
        }
        bytes
    }
}

/// How far a request has been encrypted or decrypted.
pub(crate) struct CipherProgress {
    cipher: Arc<Xts>,
    sectors_done: u64,
    /// A copy of what has been encrypted, which saves decrypting it. Incomplete if memory was short.
    plaintext: Vec<u8>,
}

impl CipherProgress {
    /// Returns `None` for a request that passes unchanged.
    pub(super) fn start(cipher: &Arc<Xts>, request: &IoRequest) -> Option<Box<Self>> {
        let is_transfer = matches!(
            request.operation,
            DiskOperation::Read | DiskOperation::Write
        );
        (is_transfer && matches!(request.tag.owner, IoOwner::Log | IoOwner::Volume)).then(|| {
            Box::new(Self {
                cipher: cipher.clone(),
                sectors_done: 0,
                plaintext: Vec::new(),
            })
        })
    }

    fn copy_next(&self, request: &mut IoRequest, sectors_max: u64) -> CipherInput {
        let end = request.sectors.min(self.sectors_done + sectors_max);
        CipherInput {
            cipher: self.cipher.clone(),
            operation: request.operation,
            first: request.sector + self.sectors_done,
            bytes: bytes_of(request, self.sectors_done..end).to_vec(),
        }
    }

    /// Transforms the next sectors, or replaces them with the `output` of a job.
    fn advance(&mut self, request: &mut IoRequest, sectors: u64, output: Option<&[u8]>) {
        let operation = request.operation;
        let first = request.sector + self.sectors_done;
        let bytes_left = (request.sectors - self.sectors_done) as usize * SECTOR_BYTES;
        let bytes = bytes_of(request, self.sectors_done..self.sectors_done + sectors);
        self.sectors_done += sectors;
        if operation == DiskOperation::Write && self.plaintext.try_grow_exact(bytes_left).is_ok() {
            self.plaintext.extend_from_slice(bytes);
        }
        match (output, operation) {
            (Some(output), _) => bytes.copy_from_slice(output),
            (None, DiskOperation::Read) => self.cipher.decrypt(first, bytes),
            (None, _) => self.cipher.encrypt(first, bytes),
        }
    }

    /// Puts the plaintext of a write back into its buffer.
    pub(super) fn restore(&self, request: &mut IoRequest) {
        if request.operation == DiskOperation::Write {
            let first = request.sector;
            let bytes = bytes_of(request, 0..self.sectors_done);
            if bytes.len() == self.plaintext.len() {
                bytes.copy_from_slice(&self.plaintext)
            } else {
                self.cipher.decrypt(first, bytes)
            }
        }
    }
}

fn bytes_of(request: &mut IoRequest, sectors: Range<u64>) -> &mut [u8] {
    let buffer = invariant!(some request.data.as_mut(), "logs and volumes pass a buffer");
    &mut buffer.bytes_mut()
        [sectors.start as usize * SECTOR_BYTES..sectors.end as usize * SECTOR_BYTES]
}

impl BlockQueue {
    /// Sets the cipher of the requests that are submitted from now on.
    pub fn set_cipher(&mut self, cipher: Option<Arc<Xts>>) {
        self.cipher = cipher;
    }

    /// Works on the waiting requests in the order of their arrival, urgent ones first.
    pub(super) fn run_cipher(&mut self, now: Instant) {
        while self.batches.first().is_some_and(|it| it.outputs.is_ready()) {
            let batch = self.batches.remove(0);
            self.finish_batch(now, batch);
        }

        while self.has_cipher_work
            && let Some(batch) = self.start_batch()
        {
            self.batches.push(batch);
        }

        let mut budget = SECTORS_PER_STEP;
        while self.has_cipher_work {
            let waiting = self
                .slots
                .iter()
                .filter(|(_, it)| it.stage == IoStage::AwaitingCipher);
            let next =
                waiting.min_by_key(|(_, it)| (it.request.priority != IoPriority::URGENT, it.order));
            let Some((slot, _)) = next else {
                self.has_cipher_work = false;
                return;
            };

            let queued = self.slots.occupied_mut(slot);
            let progress =
                invariant!(some queued.cipher.as_mut(), "the request waits for its cipher");
            let left = queued.request.sectors - progress.sectors_done;
            progress.advance(&mut queued.request, left.min(budget), None);
            if left > budget {
                return;
            }
            budget -= left;
            self.on_transformed(now, slot);
        }
    }

    /// Gives the oldest waiting requests to another core, if together they are worth it. Time-critical ones stay here.
    fn start_batch(&mut self) -> Option<CipherBatch> {
        if !self.offload.has_capacity() {
            return None;
        }

        let waiting = || {
            self.slots.iter().filter(|(_, it)| {
                it.stage == IoStage::AwaitingCipher && !it.request.priority.is_time_critical()
            })
        };
        let left = waiting()
            .filter_map(|(_, it)| Some(it.request.sectors - it.cipher.as_ref()?.sectors_done));
        let mut budget = SECTORS_PER_BATCH.min(left.sum());
        let bytes = budget as usize * SECTOR_BYTES;
        if !self.offload.accepts(bytes) {
            return None;
        }

        let mut by_age: Vec<_> = waiting().map(|(slot, it)| (it.order, slot)).collect();
        by_age.sort_unstable();
        let mut slots = Vec::new();
        let mut inputs = Vec::new();
        for (_, slot) in by_age {
            let queued = self.slots.occupied_mut(slot);
            queued.stage = IoStage::Offloaded;
            let progress =
                invariant!(some queued.cipher.as_ref(), "the request waits for its cipher");
            let input = progress.copy_next(&mut queued.request, budget);
            budget -= (input.bytes.len() / SECTOR_BYTES) as u64;
            slots.push(slot);
            inputs.push(input);
            if budget == 0 {
                break;
            }
        }

        let work = move || inputs.iter().map(CipherInput::transform).collect();
        let outputs = self.offload.spawn(bytes, work);
        Some(CipherBatch { slots, outputs })
    }

    /// If the job has no result, its requests wait again as if it had never been started.
    fn finish_batch(&mut self, now: Instant, batch: CipherBatch) {
        for slot in &batch.slots {
            self.slots.occupied_mut(*slot).stage = IoStage::AwaitingCipher;
        }
        self.has_cipher_work = true;
        let outputs = batch.outputs.try_finish().unwrap_or_default();
        for (slot, output) in batch.slots.into_iter().zip(outputs) {
            let queued = self.slots.occupied_mut(slot);
            let progress =
                invariant!(some queued.cipher.as_mut(), "the request waits for its cipher");
            let sectors = (output.len() / SECTOR_BYTES) as u64;
            progress.advance(&mut queued.request, sectors, Some(&output));
            if progress.sectors_done == queued.request.sectors {
                self.on_transformed(now, slot);
            }
        }
    }

    fn on_transformed(&mut self, now: Instant, slot: SlotIndex) {
        match self.slots.occupied_mut(slot).request.operation {
            DiskOperation::Read => self.complete(slot, Ok(())),
            _ => self.admit(now, slot),
        }
    }
}
