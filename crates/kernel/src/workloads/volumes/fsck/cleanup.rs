//! Removes the clones, snapshots and locks that checks and repairs leave.
//!
//! Each node cleans up the distributed volumes whose writer it is. Those of a dead node wait until it returns, is
//! replaced or is removed. Its locks stop nobody meanwhile.

use super::{DISTRIBUTED_CLONE_PREFIX, LOCAL_CLONE_PREFIX};
use crate::cluster::objects::ObjectStore;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::schedule::node;
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::RootDisk;
use crate::workloads::volumes::Lookup;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_diststore::error::ObjectStoreResult;
use rayos_diststore::node::ObjectNode;
use rayos_volumes::VolumeOwner;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct FsckCleanup {
    check_at: Instant,
    removal: Option<Receiver<ObjectStoreResult<()>>>,
}

/// What a job has left in the catalog of distributed storage.
enum Leftover {
    Clone(String),
    Snapshot { volume: String, name: String },
    Lock(String),
}

impl FsckCleanup {
    pub(super) fn is_idle(&self) -> bool {
        self.removal.as_ref().is_none_or(Receiver::is_ready)
    }

    pub(crate) fn step(&mut self, cx: &mut KernelContext) {
        if cx.now() < self.check_at || !self.is_idle() {
            return;
        }
        self.check_at = cx.now() + CHECK_INTERVAL;
        release_local_clones(cx);

        // Ignore the result of the last removal, because whatever it has left is found again.
        if let Some(objects) = cx.get::<ObjectStore>().node()
            && let Some(leftover) = Leftover::find(cx, objects)
        {
            self.removal = Some(objects.spawn(async move |node| leftover.remove(&node).await));
        }
    }
}

/// A root disk is deleted when its last handle is dropped. The clones from before a power cut have none, so each clone
/// gets one for a moment.
fn release_local_clones(cx: &mut KernelContext) {
    let mut clones = Vec::new();
    let volumes = &cx.get::<Storage>().volumes;
    volumes.visit_volumes(VolumeOwner::Containers, &mut |it| {
        if it.name.starts_with(LOCAL_CLONE_PREFIX) {
            clones.push(it.name.clone());
        }
    });
    for name in clones {
        drop(RootDisk::named(cx, name));
    }
}

impl Leftover {
    fn find(cx: &KernelContext, objects: &ObjectNode) -> Option<Self> {
        let jobs = &cx.get::<Containers>().fscks;
        let is_left =
            |name: &str| name.starts_with(DISTRIBUTED_CLONE_PREFIX) && !jobs.has_clone(name);
        let is_unused = |name: &str| cx.get::<Guests>().check_volume_unused(name).is_ok();

        let records = objects.volumes().list();
        for (volume, record) in records.iter() {
            if record.writer != node(cx) {
                continue;
            }
            if record.is_locked && !jobs.is_repairing(volume) && is_unused(volume) {
                return Some(Self::Lock(volume.clone()));
            }
            if is_left(volume) && is_unused(volume) {
                return Some(Self::Clone(volume.clone()));
            }
            if let Some(snapshot) = record.snapshots.iter().find(|it| is_left(&it.name)) {
                return Some(Self::Snapshot {
                    volume: volume.clone(),
                    name: snapshot.name.clone(),
                });
            }
        }
        None
    }

    async fn remove(self, node: &ObjectNode) -> ObjectStoreResult<()> {
        let volumes = node.volumes();
        match self {
            Self::Clone(name) => volumes.delete(name).await,
            Self::Snapshot { volume, name } => volumes.delete_snapshot(volume, name).await,
            Self::Lock(volume) => volumes.set_locked(volume, false).await,
        }
    }
}
