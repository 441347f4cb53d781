//! Changes of volumes that take only a transaction of the catalog.

use super::record::{HeadContents, ReplicaRecord, ReplicaState};
use super::{VOLUME_BYTES_MAX, VOLUME_FOLDER, VolumeClient, VolumeRecord};
use crate::catalog::CatalogEdit;
use crate::chunk::{BLOCK_BYTES, mix};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{Consistency, ShardMember};
use crate::node::ObjectNode;
use crate::{DISTSTORE_SHARDS, DISTSTORE_VOLUMES_MAX};
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_base::subject::UserId;

const _: () = assert!(DISTSTORE_SHARDS == 1 << u8::BITS);

type VolumeEditor = dyn Fn(&mut CatalogEdit<'_>, &mut VolumeRecord) -> ObjectStoreResult<()>;

fn field(name: &str) -> String {
    [VOLUME_FOLDER, name].concat()
}

fn checked_size(bytes: u64) -> ObjectStoreResult<u64> {
    if !(1..=VOLUME_BYTES_MAX).contains(&bytes) {
        return Err(ObjectStoreError::BadSize);
    }
    Ok(bytes.next_multiple_of(BLOCK_BYTES as u64))
}

impl CatalogEdit<'_> {
    pub(super) fn volume(&mut self, name: &str) -> ObjectStoreResult<VolumeRecord> {
        self.get_record(&field(name))?
            .ok_or(ObjectStoreError::NoVolume)
    }

    /// Only its writer knows whether a volume is in use.
    fn attached_volume(&mut self, name: &str, node: u8) -> ObjectStoreResult<VolumeRecord> {
        let record = self.volume(name)?;
        if record.is_locked {
            return Err(ObjectStoreError::Locked);
        } else if record.writer != node {
            return Err(ObjectStoreError::NotAttached);
        }
        Ok(record)
    }

    pub(super) fn set_volume(&mut self, name: &str, record: &VolumeRecord) {
        self.set(&field(name), record);
    }

    fn add_volume(&mut self, name: &str, record: &VolumeRecord) -> ObjectStoreResult<()> {
        if self.depend_on(&field(name)) {
            return Err(ObjectStoreError::Exists);
        }
        self.set_volume(name, record);
        Ok(())
    }

    /// Returns the first of `count` new numbers. Two such edits conflict, so they cannot pass a quota together.
    pub(super) fn allocate_images(&mut self, count: u64) -> ObjectStoreResult<u64> {
        let mut first = 0;
        self.change_map(&mut |_, map| {
            first = map.next_image;
            map.next_image += count;
            Ok(())
        })?;
        Ok(first)
    }
}

impl VolumeClient<'_> {
    /// Runs a transaction on the up-to-date catalog.
    pub(super) async fn transact(
        &self,
        editor: impl Fn(&ObjectNode, &mut CatalogEdit<'_>) -> ObjectStoreResult<()> + 'static,
    ) -> ObjectStoreResult<()> {
        let node = self.node.clone();
        self.node.catalog.refresh().await?;
        self.node
            .catalog
            .edit(move |edit| editor(&node, edit))
            .await
    }

    /// Changes the record of a volume, whatever its name is by then.
    pub(super) async fn edit(
        &self,
        id: u64,
        change: impl Fn(&mut CatalogEdit<'_>, &mut VolumeRecord) -> ObjectStoreResult<()> + 'static,
    ) -> ObjectStoreResult<()> {
        let change: Rc<VolumeEditor> = Rc::new(change);
        let node = self.node.clone();
        let edited = self.node.catalog.edit(move |edit| {
            let records = node.volumes().list();
            let found = records.iter().find(|it| it.1.id == id);
            let (name, _) = found.ok_or(ObjectStoreError::NoVolume)?;
            let mut record = edit.volume(name)?;
            change(edit, &mut record)?;
            edit.set_volume(name, &record);
            Ok(())
        });
        edited.await
    }

    /// Creates a volume within the share of `user`, who is `None` for admins and the kernel.
    pub async fn create(
        &self,
        name: String,
        bytes: u64,
        user: Option<UserId>,
    ) -> ObjectStoreResult<()> {
        let bytes = checked_size(bytes)?;
        let created = self.transact(move |node, edit| {
            let record = node.volumes().new_record(edit, bytes, user)?;
            edit.add_volume(&name, &record)
        });
        created.await
    }

    fn new_record(
        &self,
        edit: &mut CatalogEdit<'_>,
        bytes: u64,
        user: Option<UserId>,
    ) -> ObjectStoreResult<VolumeRecord> {
        if self.list().len() >= DISTSTORE_VOLUMES_MAX {
            return Err(ObjectStoreError::TooManyVolumes);
        }
        let user = user.map(|it| String::from(it.name()));
        self.node.check_volume_count(user.as_deref())?;
        self.node.check_volume_share(user.as_deref(), bytes)?;

        let id = edit.allocate_images(1)?;
        let shard = self.choose_shard(id);
        let map = self.node.map();
        let members = map.shards[usize::from(shard)].next_members();
        let replicas: Vec<_> = members.map(|it| ReplicaRecord::new(it, true)).collect();
        if replicas.is_empty() {
            return Err(ObjectStoreError::NoQuorum);
        }

        Ok(VolumeRecord {
            id,
            bytes,
            used_bytes: 0,
            user,
            consistency: Consistency::Strong,
            writer: self.node.number,
            attachment: 0,
            primary: self.node.number,
            term: 0,
            shard,
            head: id,
            contents: HeadContents::New { origin: None },
            has_lost_blocks: false,
            replicas,
            resyncs: SortedMap::new(),
            snapshots: Vec::new(),
            pending_image: None,
            snapshot_sets: Vec::new(),
            stranded_blocks: Vec::new(),
            slow_members: Vec::new(),
            is_locked: false,
        })
    }

    /// Chooses the nodes with the most free space for each of their volumes. This node is preferred, for its reads.
    fn choose_shard(&self, id: u64) -> u8 {
        let map = self.node.map();
        let records = self.list();
        let room_on = |node: u8| {
            let disk = self.node.heartbeat_of(node).and_then(|it| it.disk);
            let count = records
                .values()
                .filter(|it| it.has_replica_on(node))
                .count();
            disk.map_or(0, |it| it.free_bytes / (1 + count as u64))
        };
        let rooms: SortedMap<_, _> = map.nodes.keys().map(|it| (*it, room_on(*it))).collect();
        let score = |index: &u8| {
            let shard = &map.shards[usize::from(*index)];
            let room = shard
                .next_members()
                .filter_map(|it| rooms.get(&it.node))
                .min();
            let weight = 1 + u64::from(shard.has_replica_on(self.node.number));
            // The hash spreads the volumes of a small cluster over the nodes that join later.
            (
                room.map(|it| it.saturating_mul(weight)),
                mix(id << u8::BITS | u64::from(*index)),
            )
        };
        (0..=u8::MAX).max_by_key(score).unwrap_or_default()
    }

    /// Creates a volume that shares its blocks with a snapshot, on the same nodes.
    pub async fn clone_snapshot(
        &self,
        name: String,
        snapshot: String,
        new_name: String,
        user: Option<UserId>,
    ) -> ObjectStoreResult<()> {
        let cloned = self.transact(move |node, edit| {
            let source = edit.volume(&name)?;
            let snapshot = source.snapshot(&snapshot)?;
            let mut record = node.volumes().new_record(edit, snapshot.bytes, user)?;
            record.shard = source.shard;
            record.replicas = source.replicas.clone();
            record.start_from(snapshot, record.head);
            edit.add_volume(&new_name, &record)
        });
        cloned.await
    }

    /// Gives all the volumes the contents and the size of a snapshot, or none of them. Only their writer may do so.
    ///
    /// It fails even after its commit unless the replicas are fenced, because a former primary may still serve the old head.
    pub async fn rollback(&self, names: Vec<String>, snapshot: String) -> ObjectStoreResult<()> {
        let volumes = names.clone();
        let rolled_back = self.transact(move |node, edit| {
            let first = edit.allocate_images(names.len() as u64)?;
            let mut growth_by_user = SortedMap::<Option<String>, u64>::new();
            for (head, name) in (first..).zip(&names) {
                let mut record = edit.attached_volume(name, node.number)?;
                let snapshot = record.snapshot(&snapshot)?.clone();
                if snapshot.bytes > record.bytes {
                    let growth = growth_by_user.entry(record.user.clone()).or_default();
                    *growth += snapshot.bytes - record.bytes;
                    node.check_volume_share(record.user.as_deref(), *growth)?;
                }
                record.start_from(&snapshot, head);
                // The old contents are given up, so the new ones must be able to start.
                let up_count = record.in_sync().filter(|it| node.is_up(*it)).count();
                if up_count < record.quorum(&node.map()) {
                    return Err(ObjectStoreError::NoQuorum);
                }
                record.attach(node.number);
                edit.set_volume(name, &record);
            }
            Ok(())
        });
        rolled_back.await?;
        for volume in &volumes {
            self.fence(volume).await?;
        }
        Ok(())
    }

    /// Deletes a volume and its snapshots. Only its writer may do so.
    pub async fn delete(&self, name: String) -> ObjectStoreResult<()> {
        let deleted = self.transact(move |node, edit| {
            edit.attached_volume(&name, node.number)?;
            edit.remove(&field(&name));
            Ok(())
        });
        deleted.await
    }

    /// Only the volume's writer may rename it.
    pub async fn rename(&self, name: String, new_name: String) -> ObjectStoreResult<()> {
        let renamed = self.transact(move |node, edit| {
            let record = edit.attached_volume(&name, node.number)?;
            edit.remove(&field(&name));
            edit.add_volume(&new_name, &record)
        });
        renamed.await
    }

    /// Makes a volume at least `bytes` large.
    pub async fn grow(&self, name: String, bytes: u64) -> ObjectStoreResult<()> {
        let bytes = checked_size(bytes)?;
        let grown = self.transact(move |node, edit| {
            let mut record = edit.volume(&name)?;
            if bytes > record.bytes {
                node.check_volume_share(record.user.as_deref(), bytes - record.bytes)?;
                edit.allocate_images(1)?;
                record.bytes = bytes;
                edit.set_volume(&name, &record);
            }
            Ok(())
        });
        grown.await
    }

    pub async fn attach(&self, name: String) -> ObjectStoreResult<()> {
        self.attach_if(name, || true).await
    }

    /// Like `attach`, but gives up once `is_wanted` returns `false`. A request can wait long for the catalog, and must
    /// not then take the volume from a node that has attached it meanwhile.
    pub async fn attach_if(
        &self,
        name: String,
        is_wanted: impl Fn() -> bool + 'static,
    ) -> ObjectStoreResult<()> {
        self.attach_to(name.clone(), self.node.number, is_wanted)
            .await?;
        // The volume is attached even without its replicas, so that it can be deleted. Its requests report the error.
        let _ = self.fence(&name).await;
        Ok(())
    }

    /// Waits for this node's session, which ends that of any other primary.
    async fn fence(&self, name: &str) -> ObjectStoreResult<()> {
        let primary = self.primary_of(&*self.get(name)?);
        primary.with_session(self.node, async |_| Ok(())).await
    }

    pub async fn attach_to(
        &self,
        name: String,
        number: u8,
        is_wanted: impl Fn() -> bool + 'static,
    ) -> ObjectStoreResult<()> {
        let attached = self.transact(move |node, edit| {
            if !is_wanted() {
                return Err(ObjectStoreError::NotAttached);
            }
            let mut record = edit.volume(&name)?;
            // A node whose disk has failed leaves the map, but it can still write to the replicas of the others.
            if number != node.number && !node.map().nodes.contains_key(&number) {
                return Err(ObjectStoreError::NoNode);
            }
            if record.writer != number {
                if record.is_locked && node.heartbeat_of(record.writer).is_some() {
                    return Err(ObjectStoreError::Locked);
                }
                record.attach(number);
                edit.set_volume(&name, &record);
            }
            Ok(())
        });
        attached.await
    }

    /// Locks or unlocks a volume. Only its writer may do so.
    ///
    /// A locked volume cannot be rolled back, renamed or deleted. Another node can attach it only while the writer is
    /// down, and that ends the lock.
    pub async fn set_locked(&self, name: String, is_locked: bool) -> ObjectStoreResult<()> {
        let changed = self.transact(move |node, edit| {
            let mut record = edit.volume(&name)?;
            if record.writer != node.number {
                return Err(ObjectStoreError::NotAttached);
            }
            record.is_locked = is_locked;
            edit.set_volume(&name, &record);
            Ok(())
        });
        changed.await
    }

    pub async fn set_consistency(&self, name: String, level: Consistency) -> ObjectStoreResult<()> {
        let changed = self.transact(move |_, edit| {
            let mut record = edit.volume(&name)?;
            record.consistency = level;
            edit.set_volume(&name, &record);
            Ok(())
        });
        changed.await
    }

    /// Charges a volume to `user`, even beyond that user's share.
    pub async fn set_user(&self, name: String, user: Option<String>) -> ObjectStoreResult<()> {
        let changed = self.transact(move |_, edit| {
            let mut record = edit.volume(&name)?;
            record.user.clone_from(&user);
            edit.set_volume(&name, &record);
            Ok(())
        });
        changed.await
    }

    /// Takes a node that has left the cluster out of all volumes. This node becomes the writer in its place.
    pub(crate) async fn forget_node(&self, node: u8) -> ObjectStoreResult<()> {
        let own = self.node.number;
        for record in self.list().values().filter(|it| it.involves(node)) {
            let forgotten = self.edit(record.id, move |_, record| {
                let members = record.replicas.iter().map(|it| it.member);
                for member in Vec::from_iter(members.filter(|it| it.node == node)) {
                    record.remove_replica(member);
                }
                record.snapshots.retain(|it| !it.holders.is_empty());
                if record.in_sync().next().is_none() {
                    record.contents = HeadContents::Lost;
                }

                if record.writer == node {
                    record.attach(own);
                } else if record.primary == node {
                    record.primary = record.writer;
                }
                record.term += 1;
                Ok(())
            });
            forgotten.await?;
        }
        Ok(())
    }

    /// Makes `own` the writer and the only replica of all volumes, with the last consistent state that it has.
    pub(crate) async fn force_sole_replica(&self, own: ShardMember) -> ObjectStoreResult<()> {
        for record in self.list().values() {
            let head = match record.outdated_clone_on(own) {
                Some(image) if self.has_image(own.disk, image).await? => image,
                _ => record.head,
            };
            let state = record.state_on(own);
            let is_current = state == ReplicaState::InSync;
            let is_torn = state == ReplicaState::Torn;

            let rescued = self.edit(record.id, move |_, record| {
                record.head = head;
                if is_torn || !record.has_head_on(own) {
                    record.contents = HeadContents::Lost;
                }
                record.replicas = [ReplicaRecord::new(own, true)].into();
                record.resyncs.clear();
                record.stranded_blocks.clear();

                record.snapshots.retain_mut(|snapshot| {
                    snapshot.holders.retain(|it| *it == own);
                    !snapshot.holders.is_empty()
                });

                // Unflushed writes must not be repeated on an older state.
                if record.writer != own.node || !is_current {
                    record.attach(own.node);
                }
                record.primary = own.node;
                record.term += 1;
                Ok(())
            });
            rescued.await?;
        }
        Ok(())
    }
}
