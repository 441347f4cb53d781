//! The records of one connection that idle cores are sealing or opening.
//!
//! Invariants: output leaves in the order `sealed`, `sealing`, `TlsBuffers::outgoing`; unsealed plaintext exists only
//! inside a batch, which yields nothing but records.

use crate::record::{OpenedData, sealed_size};
use crate::{Connection, TlsBuffers, TlsError};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::offload::{Batch, Offload};
use rustls::ContentType;

#[derive(Default)]
pub struct RecordBatches {
    /// The result of a batch, of which the transport has taken `written` bytes.
    sealed: Vec<u8>,
    written: usize,
    /// Oldest first.
    sealing: Vec<SealingBatch>,
    /// There is only one, because any record may change the key for the next.
    opening: Option<OpeningBatch>,
}

struct SealingBatch {
    batch: Batch<Vec<u8>>,
    input_bytes: usize,
    output_bytes: usize,
}

struct OpeningBatch {
    batch: Batch<OpenedData>,
    records: Arc<[Vec<u8>]>,
    memory_bytes: usize,
}

impl RecordBatches {
    /// Like `Connection::send`, for a connection that `supports_batches`.
    pub fn seal(
        &mut self,
        plain: Vec<u8>,
        connection: &mut Connection,
        buffers: &mut TlsBuffers,
        offload: &Offload,
    ) -> Result<(), TlsError> {
        let layer = connection.record_layer()?;
        let key = layer.reserve(plain.len(), &mut buffers.outgoing)?;
        let earlier = core::mem::take(&mut buffers.outgoing);
        let input_bytes = earlier.capacity() + plain.capacity();
        let output_bytes = earlier.len() + sealed_size(plain.len());
        let batch = offload.spawn(plain.len(), move || {
            let mut out = Vec::with_capacity(output_bytes);
            out.extend_from_slice(&earlier);
            key.clone()
                .seal(ContentType::ApplicationData, &plain, &mut out);
            out
        });
        self.sealing.push(SealingBatch {
            batch,
            input_bytes,
            output_bytes,
        });
        Ok(())
    }

    /// Passes the output that is ready to `write`, which returns how many bytes it took.
    pub fn flush(&mut self, buffers: &mut TlsBuffers, mut write: impl FnMut(&[u8]) -> usize) {
        loop {
            if !self.sealed.is_empty() {
                self.written += write(&self.sealed[self.written..]);
                if self.written < self.sealed.len() {
                    return;
                }
                self.sealed = Vec::new();
                self.written = 0;
            }
            let Some(oldest) = self.sealing.first() else {
                break;
            };
            if !oldest.batch.is_ready() {
                return;
            }
            self.sealed = self.sealing.remove(0).batch.finish();
            self.sealing.shrink_to_fit();
        }
        if !buffers.outgoing.is_empty() {
            let written = write(&buffers.outgoing);
            buffers.outgoing = buffers.outgoing[written..].to_vec();
        }
    }

    pub const fn is_sealing(&self) -> bool {
        !self.sealing.is_empty()
    }

    /// Whether output waits for the transport, and not for a batch.
    #[inline]
    pub fn is_blocked(&self, buffers: &TlsBuffers) -> bool {
        !self.sealed.is_empty() || (self.sealing.is_empty() && !buffers.outgoing.is_empty())
    }

    /// The bytes that `flush` has yet to pass on.
    #[inline]
    pub fn unsent_bytes(&self, buffers: &TlsBuffers) -> usize {
        let sealing: usize = self.sealing.iter().map(|it| it.output_bytes).sum();
        self.sealed.len() - self.written + sealing + buffers.outgoing.len()
    }

    /// Starts to open whole records. The connection can receive nothing else until `finish_opening`.
    pub fn start_opening(
        &mut self,
        records: Vec<Vec<u8>>,
        connection: &mut Connection,
        offload: &Offload,
    ) -> Result<(), TlsError> {
        let layer = connection.record_layer()?;
        let key = layer.rx.take().ok_or(TlsError::Internal)?;
        let bytes: usize = records.iter().map(Vec::len).sum();
        let input_bytes: usize = records.iter().map(Vec::capacity).sum();
        let records: Arc<[Vec<u8>]> = records.into();
        let input = records.clone();
        self.opening = Some(OpeningBatch {
            batch: offload.spawn(bytes, move || key.clone().open_data(&input)),
            records,
            memory_bytes: input_bytes + bytes,
        });
        Ok(())
    }

    pub const fn is_opening(&self) -> bool {
        self.opening.is_some()
    }

    /// Whether a job has yet to deliver the plaintext.
    #[inline]
    pub fn awaits_plaintext(&self) -> bool {
        self.opening.as_ref().is_some_and(|it| !it.batch.is_ready())
    }

    /// Like `Connection::receive`, for the records of the batch. It does not wait for the job.
    pub fn finish_opening(
        &mut self,
        connection: &mut Connection,
        buffers: &mut TlsBuffers,
    ) -> Result<(), TlsError> {
        let opening = self.opening.take().ok_or(TlsError::Internal)?;
        let layer = connection.record_layer()?;
        Ok(layer.receive_opened(opening.batch.finish(), &opening.records, buffers)?)
    }

    #[inline]
    pub fn awaits_job(&self) -> bool {
        self.awaits_plaintext() || self.sealing.iter().any(|it| !it.batch.is_ready())
    }

    /// Includes the results that jobs have yet to allocate.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let sealing = self
            .sealing
            .iter()
            .map(|it| it.input_bytes + it.output_bytes);
        let opening = self.opening.as_ref().map_or(0, |it| it.memory_bytes);
        self.sealed.capacity() + sealing.sum::<usize>() + opening
    }
}
