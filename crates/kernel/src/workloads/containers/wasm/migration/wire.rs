//! The migration protocol between two nodes.

use crate::cluster::Cluster;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Lookup;
use crate::workloads::containers::wasm::program::ProgramError;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_transport::bulk::{BulkService, BulkStreamId, BulkStreams};
use rayos_wasi::transit::PageBatch;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The protocol version. Increment it whenever a type changes that is sent between the nodes, such as `SavedContainer`.
pub const VERSION: u32 = 4;
/// Size of each message's length prefix.
const LENGTH_BYTES: usize = 4;
/// The number of copies of a container's state that are in memory while it is encoded or decoded.
pub const STATE_COPIES: usize = 4;
pub const UNEXPECTED_MESSAGE: &str =
    "the other node has sent an unexpected message; do both run the same version of RayOS?";

/// Messages, in protocol order.
#[derive(Serialize, Deserialize)]
pub enum MigrationMessage {
    /// Sent by the destination when it has created an instance of the program, and is ready to receive the program's
    /// memory. `migration` is the number that the scheduler has given to this migration.
    Hello {
        version: u32,
        migration: u32,
    },
    Pages(PageBatch),
    /// Sent by the source. The bytes that follow this message hold all of the container's state except its memory.
    State,
    /// The destination has received all of the container's state.
    Complete,
    /// The source promises never to run the container again, so the destination may now run it.
    Commit,
    Running,
    Failed(String),
}

#[derive(Default)]
pub struct MigrationStream {
    pub stream: Option<BulkStreamId>,
    pub sent_bytes: u64,
    outgoing: WireBuffer,
    incoming: WireBuffer,
}

#[derive(Default)]
struct WireBuffer {
    bytes: Vec<u8>,
    /// The number of bytes written or read so far.
    position: usize,
}

pub fn bulk_streams(cx: &mut KernelContext) -> Result<&mut BulkStreams, ProgramError> {
    Ok(cx
        .get_mut::<Cluster>()
        .bulk_streams()
        .ok_or("this machine is not in a cluster")?)
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    // Serialising into a vector cannot fail.
    postcard::to_vec(value).unwrap_or_default()
}

/// Returns the value and the remaining bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), ProgramError> {
    Ok(postcard::take_from_bytes(bytes).map_err(|_| UNEXPECTED_MESSAGE)?)
}

impl MigrationStream {
    /// Accepts the first stream that `node` opens.
    pub fn accept(&mut self, node: u8, cx: &mut KernelContext) -> Result<(), ProgramError> {
        let bulk = bulk_streams(cx)?;
        while self.stream.is_none()
            && let Some(id) = bulk.accept(BulkService::Containers)
        {
            if id.node == node {
                self.stream = Some(id);
            } else {
                bulk.close(id);
            }
        }
        Ok(())
    }

    pub fn send(&mut self, message: &MigrationMessage, payload: &[u8]) {
        let head = encode(message);
        let length = ((head.len() + payload.len()) as u32).to_le_bytes();
        for part in [&length[..], &head, payload] {
            self.outgoing.bytes.extend_from_slice(part);
        }
    }

    /// Writes buffered messages to the stream, and returns whether anything was written.
    ///
    /// A stream error is ignored here. `receive` reports the error later, after it has returned the messages that the
    /// other node sent before the error.
    pub fn flush(&mut self, cx: &mut KernelContext) -> bool {
        let WireBuffer { bytes, position } = &mut self.outgoing;
        let count = match (self.stream, bulk_streams(cx)) {
            (Some(id), Ok(bulk)) => bulk.write(id, &bytes[*position..]).unwrap_or(0),
            _ => 0,
        };
        *position += count;
        self.sent_bytes += count as u64;
        if *position == bytes.len() {
            self.outgoing = Default::default();
        }
        count > 0
    }

    pub const fn is_flushed(&self) -> bool {
        self.outgoing.bytes.is_empty()
    }

    /// Whether the peer has acknowledged everything sent.
    pub fn is_acknowledged(&self, cx: &mut KernelContext) -> bool {
        let (Some(id), Ok(bulk)) = (self.stream, bulk_streams(cx)) else {
            return false;
        };
        self.is_flushed() && bulk.unacked_bytes(id) == 0
    }

    /// The next message with its payload.
    pub fn receive(
        &mut self,
        cx: &mut KernelContext,
    ) -> Result<Option<(MigrationMessage, Vec<u8>)>, ProgramError> {
        if !self.fill(LENGTH_BYTES, cx)? {
            return Ok(None);
        }
        let prefix = self.incoming.bytes.first_chunk().copied();
        let length = prefix.map_or(0, u32::from_le_bytes);
        if !self.fill(LENGTH_BYTES + length as usize, cx)? {
            return Ok(None);
        }
        let received = core::mem::take(&mut self.incoming);
        match decode(&received.bytes[LENGTH_BYTES..])? {
            (MigrationMessage::Failed(why), _) => Err(why),
            (message, payload) => Ok(Some((message, payload.into()))),
        }
    }

    /// Returns whether `wanted` bytes of the next message have arrived.
    fn fill(&mut self, wanted: usize, cx: &mut KernelContext) -> Result<bool, ProgramError> {
        let WireBuffer { bytes, position } = &mut self.incoming;
        if bytes.len() < wanted {
            // Check the free heap only for long messages. Short messages, such as `Commit`, decide which node runs the
            // container, so they must not be refused for lack of memory.
            if wanted > 1024 && STATE_COPIES * wanted > cx.spare_heap_bytes() {
                return Err("the destination is short of memory".into());
            }
            bytes.resize(wanted, 0);
        }
        if let Some(id) = self.stream
            && *position < wanted
        {
            *position += bulk_streams(cx)?
                .read(id, &mut bytes[*position..])
                .map_err(|it| it.to_string())?;
        }
        Ok(*position >= wanted)
    }

    pub fn close(&mut self, cx: &mut KernelContext) {
        self.flush(cx);
        if let (Some(id), Ok(bulk)) = (self.stream.take(), bulk_streams(cx)) {
            bulk.close(id);
        }
    }
}
