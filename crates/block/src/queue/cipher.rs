//! Encrypts writes before they are scheduled, and decrypts completed reads.
//!
//! Only the requests of logs and volumes are transformed, so raw disk commands see the ciphertext.
//!
//! Limits: `SECTORS_PER_STEP`.
//! Invariant: a write returns its buffer with the plaintext, because owners send it to further copies or cache it.

use super::BlockQueue;
use super::slots::IoStage;
use crate::xts::Xts;
use crate::{IoOwner, IoPriority, IoRequest};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::heap::TryGrow;
use rayos_base::time::Instant;

/// Bounds the time that one disk's cipher takes of a tick.
const SECTORS_PER_STEP: u64 = 64;

/// How far a request has been encrypted or decrypted.
pub(crate) struct CipherProgress {
    cipher: Rc<Xts>,
    sectors_done: u64,
    /// A copy of what has been encrypted, which saves decrypting it. Incomplete if memory was short.
    plaintext: Vec<u8>,
}

impl CipherProgress {
    /// Returns `None` for a request that passes unchanged.
    pub(super) fn start(cipher: &Rc<Xts>, request: &IoRequest) -> Option<Box<Self>> {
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

    fn advance(&mut self, request: &mut IoRequest, sectors: u64) {
        let operation = request.operation;
        let first = request.sector + self.sectors_done;
        let bytes_left = (request.sectors - self.sectors_done) as usize * SECTOR_BYTES;
        let bytes = bytes_of(request, self.sectors_done..self.sectors_done + sectors);
        self.sectors_done += sectors;
        if operation == DiskOperation::Read {
            return self.cipher.decrypt(first, bytes);
        }
        if self.plaintext.try_grow_exact(bytes_left).is_ok() {
            self.plaintext.extend_from_slice(bytes);
        }
        self.cipher.encrypt(first, bytes);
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
    pub fn set_cipher(&mut self, cipher: Option<Rc<Xts>>) {
        self.cipher = cipher;
    }

    /// Works on the waiting requests in the order of their arrival, urgent ones first.
    pub(super) fn run_cipher(&mut self, now: Instant) {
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
            progress.advance(&mut queued.request, left.min(budget));
            if left > budget {
                return;
            }
            budget -= left;
            match queued.request.operation {
                DiskOperation::Read => self.complete(slot, Ok(())),
                _ => self.admit(now, slot),
            }
        }
    }
}
