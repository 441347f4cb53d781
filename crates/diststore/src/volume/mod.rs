//! Block volumes, replicated from a primary to the replicas that are in sync.
//!
//! Each replica is an *image*: a sparse volume of its node's pool. A snapshot is a frozen clone of it. The protocol is
//! that of PacificA (Lin et al., 2008), with the catalog as its configuration manager:
//!
//! - `record`: what the catalog says about a volume, and `admin` and `snapshot`: how users change that
//! - `capacity`: how many snapshots fit
//! - `client`: reads, writes and flushes, which `primary` orders and retries
//! - `session`: a primary's term, in which it sends each write to all replicas and evicts those that fail
//! - `resync` and `copy`: how a session begins, and how replicas catch up
//! - `slow`: when a replica with a slow disk is left out, and when it returns
//! - `damage`: how a replica has its damaged images repaired
//! - `salvage`: what happens to a block that no replica in sync can read
//! - `replica`: the other side, which fences old primaries
//!
//! Invariants: a replica that the catalog lists as in sync has every flushed write; a write is acknowledged only while
//! a majority is in sync; a replica is dropped only after the others have read all of their blocks.

mod admin;
pub(crate) mod capacity;
mod client;
mod copy;
mod damage;
mod message;
mod primary;
mod range_lock;
mod record;
mod replica;
mod resync;
mod salvage;
mod session;
mod slow;
mod snapshot;

pub use capacity::{BACKUP_SNAPSHOT_PREFIX, SnapshotCounts, SnapshotLimits, SnapshotShortage};
pub use message::{
    ChangeBase, ChangeList, ChangedExtent, ImageIo, ImageOperation, SessionToken, VolumeCall,
    VolumeFault, VolumeReply, VolumeRequest, VolumeResponse, WriteKind,
};
pub use primary::SuspendedWrites;
pub use record::{ReplicaState, VOLUME_FOLDER, VolumeRecord, VolumeSnapshot};
pub use snapshot::{SNAPSHOT_VOLUMES_MAX, SnapshotRequest, SnapshotSet};

use crate::catalog::{CatalogChanges, CatalogTable, decode, records_with_prefix};
use crate::chunk::{BLOCK_BYTES, CHUNK_BLOCKS};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::node::{ObjectNode, StorageHealth};
use crate::{DISTSTORE_SERVED_MAX, DISTSTORE_TRANSFERS_MAX};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefMut;
use core::ops::Range;
use primary::Primary;
use rayos_base::oneshot::Sender;
use rayos_base::sorted::SortedMap;
use rayos_base::task::LocalSemaphore;
use rayos_base::time::{Duration, Instant};

/// The size of every image, so that a volume grows without touching its replicas.
pub const VOLUME_BYTES_MAX: u64 = 8 << 40;
const ALL_BLOCKS: Range<u64> = 0..VOLUME_BYTES_MAX / BLOCK_BYTES as u64;
/// The number of blocks that fit into a message.
const PIECE_BLOCKS: u64 = CHUNK_BLOCKS as u64;
/// The number of pieces that the resyncs and scrubs of a node handle at once.
const COPIES_MAX: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The leader takes over the repairs of a volume whose primary has been silent for this long.
const ADOPT_AFTER: Duration = Duration::from_secs(10);

/// The volumes by name.
pub type VolumeList = Rc<SortedMap<String, Rc<VolumeRecord>>>;

/// Identifies a period in which a volume has had one writer, and has not been rolled back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct VolumeAttachment {
    volume: u64,
    number: u64,
}

impl VolumeAttachment {
    /// Returns the current attachment of the volume `name`, or `None` if there is no such volume.
    pub fn read(catalog: &CatalogTable, name: &str) -> Option<Self> {
        let field = [VOLUME_FOLDER, name].concat();
        let (suffix, bytes) = records_with_prefix(catalog, &field).next()?;
        if !suffix.is_empty() {
            return None;
        }
        let (record, _) = decode::<VolumeRecord>(bytes).ok()?;
        Some(Self {
            volume: record.id,
            number: record.attachment,
        })
    }
}

/// What a node keeps in memory about volumes.
#[derive(Default)]
pub struct VolumeNodeState {
    /// Requests for the engine's caller.
    pub image_requests: VecDeque<(ImageIo, Sender<VolumeResponse>)>,
    /// The images in this node's pool, as the engine's caller last saw them.
    pub images: Vec<u64>,
    /// Those of `images` in which the pool has found damage.
    pub damaged_images: Vec<u64>,
    /// The number of images that this node has room for, once the engine's caller knows it.
    pub images_max: Option<usize>,
    /// The writes that were acknowledged, but have not reached the replicas.
    pub early_writes: LocalSemaphore<DISTSTORE_TRANSFERS_MAX>,
    records: VolumeList,
    /// Whether `records` has all the records of the catalog.
    is_current: bool,
    primaries: SortedMap<u64, Rc<Primary>>,
    fences: SortedMap<u64, replica::Fence>,
    copies: LocalSemaphore<COPIES_MAX>,
    /// The reads of other nodes may wait long, so they must leave slots to the requests of primaries.
    forwarded: LocalSemaphore<{ DISTSTORE_SERVED_MAX / 4 }>,
    snapshotting: LocalSemaphore<1>,
    probe: slow::DiskProbe,
    started_at: Instant,
}

impl VolumeNodeState {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            started_at: now,
            ..Self::default()
        }
    }

    /// Decodes the records that have changed, or all if `changes` are unknown.
    pub(crate) fn update(
        &mut self,
        catalog: Option<&CatalogTable>,
        changes: Option<&CatalogChanges>,
    ) {
        let Some(catalog) = catalog else {
            self.is_current = false;
            return;
        };
        if let Some(changes) = changes.filter(|_| self.is_current) {
            for change in changes.iter().flatten() {
                if let Some(name) = change.field.strip_prefix(VOLUME_FOLDER.as_bytes()) {
                    self.set_record(&String::from_utf8_lossy(name), change.new.as_deref());
                }
            }
            return;
        }
        self.records = VolumeList::default();
        self.is_current = true;
        for (name, record) in records_with_prefix(catalog, VOLUME_FOLDER) {
            self.set_record(name, Some(record));
        }
    }

    fn set_record(&mut self, name: &str, record: Option<&[u8]>) {
        let records = Rc::make_mut(&mut self.records);
        records.remove(name);
        match record.map(decode) {
            Some(Ok((record, _))) => drop(records.insert(name.into(), Rc::new(record))),
            Some(Err(_)) => self.is_current = false,
            None => {}
        }
    }

    /// The number of volumes that this node has yet to scrub.
    pub(crate) fn unscrubbed_count(&self) -> u32 {
        let primaries = self.primaries.values();
        primaries.filter(|it| it.shared.wants_scrub.get()).count() as u32
    }
}

/// Splits a range into pieces that each fit into a message.
fn pieces(blocks: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = blocks.end;
    let starts = blocks.step_by(PIECE_BLOCKS as usize);
    starts.map(move |start| start..end.min(start + PIECE_BLOCKS))
}

/// Creates, reads and writes distributed volumes.
pub struct VolumeClient<'a> {
    pub(crate) node: &'a ObjectNode,
}

impl<'a> VolumeClient<'a> {
    fn state(&self) -> RefMut<'a, VolumeNodeState> {
        RefMut::map(self.node.state(), |it| &mut it.volumes)
    }

    /// The volumes in this node's copy of the catalog.
    pub fn list(&self) -> VolumeList {
        self.state().records.clone()
    }

    pub fn get(&self, name: &str) -> ObjectStoreResult<Rc<VolumeRecord>> {
        let record = self.list().get(name).cloned();
        record.ok_or(ObjectStoreError::NoVolume)
    }

    fn find(&self, id: u64) -> ObjectStoreResult<Rc<VolumeRecord>> {
        let record = self.list().values().find(|it| it.id == id).cloned();
        record.ok_or(ObjectStoreError::NoVolume)
    }

    fn working_count(&self, record: &VolumeRecord) -> usize {
        let working = record.in_sync().filter(|it| self.node.is_writable(*it));
        working.count()
    }

    /// Whether requests to the volume have to wait for a majority of its replicas, or for a session.
    pub fn is_unavailable(&self, record: &VolumeRecord) -> bool {
        let primary = self.state().primaries.get(&record.id).cloned();
        let primary = primary.filter(|_| record.primary == self.node.number);
        self.working_count(record) < record.quorum(&self.node.map())
            || primary.is_some_and(|it| it.state().open_failure.is_some())
    }

    pub fn health(&self, record: &VolumeRecord) -> StorageHealth {
        let map = self.node.map();
        if record.is_lost() || record.has_lost_blocks {
            StorageHealth::Damaged
        } else if self.is_unavailable(record) {
            StorageHealth::Unavailable
        } else if self.working_count(record) < map.replicas {
            StorageHealth::Degraded
        } else if record.is_settled(&map) {
            StorageHealth::Healthy
        } else {
            StorageHealth::Syncing
        }
    }

    /// Has this node scrub the volumes whose primary it is.
    pub(crate) fn start_scrub(&self) {
        for record in self.list().values() {
            if record.primary == self.node.number && !record.is_lost() {
                self.primary_of(record).shared.wants_scrub.set(true);
            }
        }
    }

    /// After a boot, the catalog may be out of date until it has been refreshed.
    pub fn knows_all_records(&self) -> bool {
        let state = self.node.state();
        state.replica.fence.is_some() && state.volumes.is_current
    }

    /// Whether `node` is another one that has been silent for `duration`.
    fn is_gone(&self, node: u8, duration: Duration) -> bool {
        let state = self.node.state();
        let peer = state.peers.get(&node);
        let last_seen = peer.map_or(state.volumes.started_at, |it| it.last_seen);
        node != self.node.number && self.node.now() >= last_seen + duration
    }

    /// Starts the background work of the volumes whose primary this node is, or should become.
    pub(crate) async fn supervise(self) {
        loop {
            self.node.tasks.sleep(POLL_INTERVAL).await;
            if !self.knows_all_records() {
                continue;
            }
            let primaries = self.state().primaries.clone();
            for (id, primary) in &primaries {
                match primary.record(self.node) {
                    Ok(record) if record.primary == self.node.number => {}
                    Ok(_) => primary.shared.wants_scrub.set(false),
                    Err(_) => drop(self.state().primaries.remove(id)),
                }
            }
            let is_leader = self.node.state().is_leader;
            for record in self.list().values().filter(|it| !it.is_lost()) {
                let is_orphan = is_leader
                    && self.is_gone(record.primary, ADOPT_AFTER)
                    && !record.is_settled(&self.node.map());
                if record.primary == self.node.number || is_orphan {
                    self.primary_of(record).maybe_maintain(self.node);
                }
            }
        }
    }
}
