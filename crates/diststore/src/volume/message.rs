//! Requests about volumes: between nodes, and from a replica to its pool.

use super::{ALL_BLOCKS, PIECE_BLOCKS, VolumeClient};
use crate::chunk::BLOCK_BYTES;
use crate::error::ObjectStoreError;
use crate::map::ShardMember;
use crate::peer::ReplicaMessage;
use crate::quorum::{RETRY_AFTER, ROUND_TIMEOUT};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::oneshot::{Receiver, channel};
use serde::{Deserialize, Serialize};

/// What a write to a volume is for.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum WriteKind {
    Data,
    /// The log of a file system, which every mount and every deletion writes. It may use the disks' reserve.
    Log,
    /// The copy of a lost block. It fails to read until it is overwritten, as after NVMe's Write Uncorrectable.
    Poison,
}

/// What an image is compared with.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum ChangeBase {
    /// Nothing, so the list has exactly the written blocks.
    Empty,
    /// Its own state at this generation of its pool.
    Generation(u64),
    Image(u64),
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ChangedExtent {
    pub blocks: Range<u64>,
    /// Whether the blocks are unmapped, and so read as zeroes.
    pub is_hole: bool,
}

/// The blocks before `end` that may have changed, in ascending order. The next request continues at `end`.
#[derive(Default, Serialize, Deserialize)]
pub struct ChangeList {
    pub extents: Vec<ChangedExtent>,
    pub end: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum ImageOperation {
    Read(Range<u64>),
    /// Writes all blocks or none. They are durable after the next flush.
    Write(Range<u64>, WriteKind),
    Discard(Range<u64>),
    Flush,
    /// Flushes, and returns the generation of the image's last change, or 0 if it is empty.
    Commit,
    ListChanges(Range<u64>, ChangeBase),
    /// Creates the image durably, empty or as a clone of `origin`.
    Create {
        origin: Option<u64>,
    },
    /// Succeeds if the image does not exist.
    Delete,
}

/// A request for the node's pool.
pub struct ImageIo {
    pub disk: u32,
    pub image: u64,
    pub operation: ImageOperation,
    /// The blocks of a write.
    pub data: Rc<Vec<u8>>,
}

/// A fencing token. A replica serves only the latest that it has been opened with since it booted.
#[derive(Clone, Copy, Default, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct SessionToken {
    pub term: u64,
    /// Grows when a replica rejoins within a term.
    pub serial: u64,
    pub disk: u32,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum VolumeCall {
    /// Fences all earlier tokens, and commits the head.
    Open(SessionToken),
    /// Only renews the primary's lease.
    Renew(SessionToken),
    Image(SessionToken, u64, ImageOperation),
    Checksum(SessionToken, u64, Range<u64>),
    /// Asks the primary to read a snapshot or the head, or to list its changes.
    Query(Option<u64>, ImageOperation),
    /// Asks the primary to hold back writes, and to clone the head as this image.
    Freeze(u64),
    /// Lets writes go on. Fails if they have already.
    Thaw(u64),
    /// Asks how long the disk with this ID takes for a small durable write.
    Probe(u32),
    /// Like `Open`, but writes nothing, so it works on a read-only pool.
    Fence(SessionToken),
    /// Tells the primary that an image on this disk is damaged.
    ReportDamage {
        disk: u32,
        is_writable: bool,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub struct VolumeRequest {
    pub volume: u64,
    pub call: VolumeCall,
    /// The blocks of a write, which are sent after the encoded message.
    #[serde(skip)]
    pub data: Rc<Vec<u8>>,
}

/// The results of all calls. Each call sets the fields that it has.
#[derive(Default, Serialize, Deserialize)]
pub struct VolumeReply {
    #[serde(skip)]
    pub data: Rc<Vec<u8>>,
    pub changes: ChangeList,
    pub checksum: u32,
    /// From `Commit` and `Open`.
    pub generation: u64,
    pub used_bytes: u64,
    /// From `Open`: the term in which the replica was last opened, or 0 after a boot. From `Freeze`: the current term.
    pub term: u64,
    /// From `Freeze`: the replicas that have made the clone.
    pub holders: Vec<ShardMember>,
    /// From `Image` and `Probe`: how long the replica has waited for its pool.
    pub disk_micros: u64,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub enum VolumeFault {
    /// The request was not started, and may be sent again.
    Busy,
    /// The request may still take effect.
    Unavailable,
    /// The image does not exist, or its block map is damaged.
    NoImage,
    Damaged,
    Full,
}

pub type VolumeResponse = Result<VolumeReply, VolumeFault>;

impl From<VolumeFault> for ObjectStoreError {
    fn from(fault: VolumeFault) -> Self {
        match fault {
            VolumeFault::Damaged => Self::Lost,
            VolumeFault::Full => Self::Full,
            _ => Self::NoQuorum,
        }
    }
}

impl From<ObjectStoreError> for VolumeFault {
    fn from(error: ObjectStoreError) -> Self {
        match error {
            ObjectStoreError::Lost => Self::Damaged,
            ObjectStoreError::Full => Self::Full,
            _ => Self::Unavailable,
        }
    }
}

impl ChangeList {
    /// Adds an extent that follows all others.
    pub fn push(&mut self, blocks: Range<u64>, is_hole: bool) {
        match self.extents.last_mut() {
            Some(last) if last.blocks.end == blocks.start && last.is_hole == is_hole => {
                last.blocks.end = blocks.end;
            }
            _ => self.extents.push(ChangedExtent { blocks, is_hole }),
        }
    }
}

fn is_within(inner: &Range<u64>, outer: &Range<u64>) -> bool {
    !inner.is_empty() && outer.start <= inner.start && inner.end <= outer.end
}

const fn byte_count(blocks: &Range<u64>) -> usize {
    (blocks.end - blocks.start) as usize * BLOCK_BYTES
}

impl ImageOperation {
    pub(super) fn is_valid(&self, data: &[u8]) -> bool {
        let is_piece =
            |it: &Range<u64>| is_within(it, &ALL_BLOCKS) && it.end - it.start <= PIECE_BLOCKS;
        match self {
            Self::Read(blocks) => is_piece(blocks),
            Self::Write(blocks, _) => is_piece(blocks) && data.len() == byte_count(blocks),
            Self::Discard(blocks) | Self::ListChanges(blocks, _) => is_within(blocks, &ALL_BLOCKS),
            _ => true,
        }
    }

    /// The blocks that the operation reads or changes.
    pub(super) fn blocks(&self) -> Range<u64> {
        match self {
            Self::Read(blocks) | Self::Write(blocks, _) | Self::Discard(blocks) => blocks.clone(),
            _ => 0..0,
        }
    }
}

impl VolumeCall {
    /// Whether `NoImage` may be about a second image, such as a snapshot that was just deleted.
    pub(super) const fn has_base_image(&self) -> bool {
        matches!(
            self,
            Self::Image(_, _, ImageOperation::ListChanges(_, ChangeBase::Image(_)))
        )
    }

    fn is_answered_by(&self, reply: &VolumeReply) -> bool {
        let (Self::Image(_, _, operation) | Self::Query(_, operation)) = self else {
            return true;
        };
        match operation {
            ImageOperation::Read(blocks) => reply.data.len() == byte_count(blocks),
            ImageOperation::ListChanges(blocks, _) => {
                let listed = blocks.start..reply.changes.end;
                let mut extents = reply.changes.extents.iter();
                is_within(&listed, blocks) && extents.all(|it| is_within(&it.blocks, &listed))
            }
            _ => true,
        }
    }
}

impl VolumeRequest {
    pub(super) fn new(volume: u64, call: VolumeCall) -> Self {
        let data = Rc::default();
        Self { volume, call, data }
    }
}

impl VolumeClient<'_> {
    /// The call is cancelled if the node is down or goes down.
    fn send(&self, to: u8, request: VolumeRequest) -> Receiver<VolumeResponse> {
        if to == self.node.number {
            return self
                .node
                .spawn(async move |node| node.volumes().serve(to, request).await);
        }
        let (sender, receiver) = channel();
        let mut state = self.node.state();
        if !state.peers.get(&to).is_some_and(|it| it.is_up) {
            return receiver;
        }
        let call = state.unique_id();
        if state.send(to, ReplicaMessage::VolumeRequest(call, request)) {
            state.peer(to).volume_calls.push((call, sender));
        } else {
            sender.send(Err(VolumeFault::Busy));
        }
        receiver
    }

    /// Sends each request to its node, all at once. Returns the responses in the same order.
    pub(super) async fn call_all(&self, calls: &[(u8, VolumeRequest)]) -> Vec<VolumeResponse> {
        let tasks = &self.node.tasks;
        let deadline = tasks.now() + ROUND_TIMEOUT;
        let send = |(to, request): &(u8, VolumeRequest)| self.send(*to, request.clone());
        let receivers: Vec<_> = calls.iter().map(send).collect();
        let mut responses = Vec::new();
        for (call, mut receiver) in calls.iter().zip(receivers) {
            let response = loop {
                let received = tasks.timeout_at(deadline, || receiver.try_recv()).await;
                match received.and_then(Result::ok) {
                    Some(Err(VolumeFault::Busy)) => tasks.sleep(RETRY_AFTER).await,
                    Some(Ok(reply)) if call.1.call.is_answered_by(&reply) => break Ok(reply),
                    Some(Err(fault)) => break Err(fault),
                    _ => break Err(VolumeFault::Unavailable),
                }
                if tasks.now() >= deadline {
                    break Err(VolumeFault::Unavailable);
                }
                receiver = send(call);
            };
            responses.push(response);
        }
        responses
    }

    pub(super) async fn call(&self, to: u8, request: VolumeRequest) -> VolumeResponse {
        self.call_all(&[(to, request)]).await.remove(0)
    }
}
