//! The volumes and snapshots of a disk, under the names that users know.
//!
//! A distributed volume is an *image* in the pool, and only the catalog in the store has its name and size. An image that
//! the catalog does not explain is listed under its name in the pool.

use std::collections::{BTreeMap, BTreeSet};

use rayos_diststore::PlacementMap;
use rayos_diststore::catalog::{CatalogTable, MAP_FIELD, decode, get_record, records_with_prefix};
use rayos_diststore::map::ShardMember;
use rayos_diststore::volume::{ReplicaState, VOLUME_BYTES_MAX, VOLUME_FOLDER, VolumeRecord};
use rayos_volumes::{VolumeKind, VolumeName, VolumeOwner, Volumes};

use crate::Result;
use crate::output::Output;

pub(super) struct DiskVolume {
    /// A snapshot is `VOLUME@SNAPSHOT`.
    pub name: String,
    pub kind: &'static str,
    pub size_bytes: u64,
    pub used_bytes: u64,
    pub state: &'static str,
    pub data: VolumeData,
    /// What the user must know before relying on the data.
    pub warning: Option<&'static str>,
    pub is_snapshot: bool,
}

#[derive(Clone)]
pub(super) enum VolumeData {
    Volume(VolumeOwner, VolumeName),
    LocalSnapshot(VolumeName),
    Empty,
    /// Says why there is no image, after the volume's name.
    Unavailable(String),
}

const IN_SYNC_WARNING: &str = "this replica was in sync as far as this disk knows, but it may be stale: \
    if other nodes ran longer than this one, they have newer data";
const STALE_WARNING: &str = "this replica is stale: it has missed writes, which other nodes have";
const NOT_ON_DISK: &str = "has no complete replica on this disk; use the disk of another node";
const RAW_WARNING: &str =
    "nothing is known about this image: it may be stale, or half of a copy from another node";

pub(super) fn local_volumes(volumes: &Volumes) -> Vec<DiskVolume> {
    let mut found = Vec::new();
    volumes.visit_volumes(VolumeOwner::Users, &mut |volume| {
        let kind = volume.kind.unwrap_or(VolumeKind::Block);
        let data = VolumeData::Volume(VolumeOwner::Users, volume.name.clone());
        found.push(DiskVolume {
            name: volume.name.to_string(),
            kind: kind.name(),
            size_bytes: volume.size_bytes,
            used_bytes: volume.referenced_bytes,
            state: "local",
            data: if_blocks(kind, data),
            warning: None,
            is_snapshot: false,
        });
    });
    volumes.visit_snapshots(VolumeOwner::Users, &mut |snapshot| {
        let volume = snapshot.volume.map_or("", |it| it.as_str());
        let data = VolumeData::LocalSnapshot(snapshot.name.clone());
        found.push(DiskVolume {
            name: format!("{volume}@{}", snapshot.name),
            kind: "snapshot",
            size_bytes: snapshot.size_bytes,
            used_bytes: snapshot.referenced_bytes,
            state: "local",
            data: if_blocks(snapshot.kind, data),
            warning: None,
            is_snapshot: true,
        });
    });
    found
}

fn if_blocks(kind: VolumeKind, data: VolumeData) -> VolumeData {
    if kind == VolumeKind::Block {
        return data;
    }
    let kind = kind.name();
    VolumeData::Unavailable(format!("is a volume of type {kind}, which has no image"))
}

/// Collects the distributed volumes.
pub(super) struct Replicas<'a> {
    volumes: &'a Volumes,
    /// The used bytes of each volume of distributed storage, by its name in the pool.
    images: BTreeMap<String, u64>,
    /// Those that are listed under a user's name.
    explained: BTreeSet<String>,
    found: Vec<DiskVolume>,
}

impl<'a> Replicas<'a> {
    pub(super) fn new(volumes: &'a Volumes) -> Self {
        let mut images = BTreeMap::new();
        volumes.visit_volumes(VolumeOwner::Diststore, &mut |volume| {
            // The volume with the chunks of objects has another size.
            if volume.size_bytes == VOLUME_BYTES_MAX {
                images.insert(volume.name.to_string(), volume.referenced_bytes);
            }
        });
        Self {
            volumes,
            images,
            explained: BTreeSet::new(),
            found: Vec::new(),
        }
    }

    pub(super) fn add_catalog(
        &mut self,
        catalog: &CatalogTable,
        output: &mut Output<'_>,
    ) -> Result {
        let map: Option<PlacementMap> = get_record(catalog, MAP_FIELD)?;
        let map = map.ok_or("it has no map")?;
        let member = self.own_member(&map);
        for (name, bytes) in records_with_prefix(catalog, VOLUME_FOLDER) {
            match decode(bytes) {
                Ok((record, _)) => self.add_volume(name, &record, &map, member),
                Err(_) => output.warn(format_args!("the record of volume {name} is invalid")),
            }
        }
        Ok(())
    }

    /// A disk that the map does not know gets node 0, which has no replicas.
    fn own_member(&self, map: &PlacementMap) -> ShardMember {
        let name = map.chunks_volume_name();
        let chunks = self.volumes.volume_named(VolumeOwner::Diststore, &name);
        let ids = self.volumes.pool_id().zip(chunks.ok());
        let disk = ids.map(|(pool, chunks)| ShardMember::disk_id(pool, chunks.number()));
        let node = map.nodes.iter().find(|(_, it)| Some(it.disk) == disk);
        ShardMember {
            node: node.map_or(0, |(number, _)| *number),
            disk: disk.unwrap_or(0),
        }
    }

    fn add_volume(
        &mut self,
        name: &str,
        record: &VolumeRecord,
        map: &PlacementMap,
        member: ShardMember,
    ) {
        let has_image = |image| self.images.contains_key(map.image_name(image).as_str());
        let image = record.image_on(member, has_image);
        let mut volume = DiskVolume {
            name: name.into(),
            kind: "distributed",
            size_bytes: record.bytes.min(VOLUME_BYTES_MAX),
            used_bytes: 0,
            state: "in sync",
            data: VolumeData::Empty,
            warning: Some(IN_SYNC_WARNING),
            is_snapshot: false,
        };

        let head = map.image_name(record.head);
        match record.state_on(member) {
            _ if record.is_lost() => volume.refuse("lost", "was lost in a rescue; use a backup"),
            ReplicaState::Torn => volume.refuse(
                "torn",
                &format!(
                    "was catching up, so it is a mixture of two states; \
                     use another disk or a backup, or as a last resort extract {head}"
                ),
            ),
            ReplicaState::Incomplete => volume.refuse("absent", NOT_ON_DISK),
            ReplicaState::Stale => {
                volume.state = "stale";
                volume.warning = Some(STALE_WARNING);
                self.set_image(&mut volume, image.map(|it| map.image_name(it)));
            }
            ReplicaState::InSync => self.set_image(&mut volume, image.map(|it| map.image_name(it))),
        }
        self.found.push(volume);

        for snapshot in record.snapshots.iter().filter(|it| it.is_whole_on(member)) {
            let mut volume = DiskVolume {
                name: format!("{name}@{}", snapshot.name),
                kind: "snapshot",
                size_bytes: snapshot.bytes.min(VOLUME_BYTES_MAX),
                used_bytes: 0,
                state: "complete",
                data: VolumeData::Empty,
                warning: None,
                is_snapshot: true,
            };
            self.set_image(&mut volume, Some(map.image_name(snapshot.image)));
            self.found.push(volume);
        }
    }

    fn set_image(&mut self, volume: &mut DiskVolume, image: Option<VolumeName>) {
        let Some(image) = image else {
            return;
        };
        let Some(used_bytes) = self.images.get(image.as_str()) else {
            return volume.refuse("absent", NOT_ON_DISK);
        };
        self.explained.insert(image.to_string());
        volume.used_bytes = *used_bytes;
        volume.data = VolumeData::Volume(VolumeOwner::Diststore, image);
    }

    /// Adds the images that are left.
    pub(super) fn finish(mut self) -> Vec<DiskVolume> {
        self.images.retain(|name, _| !self.explained.contains(name));
        for (name, used_bytes) in self.images {
            self.found.push(DiskVolume {
                data: VolumeData::Volume(VolumeOwner::Diststore, VolumeName::truncated(&name)),
                name,
                kind: "image",
                size_bytes: VOLUME_BYTES_MAX,
                used_bytes,
                state: "unknown",
                warning: Some(RAW_WARNING),
                is_snapshot: false,
            });
        }
        self.found
    }
}

impl DiskVolume {
    fn refuse(&mut self, state: &'static str, reason: &str) {
        self.state = state;
        self.data = VolumeData::Unavailable(reason.into());
    }
}
