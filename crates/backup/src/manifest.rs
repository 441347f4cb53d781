//! The manifest of a backup, which lists the sections of its archive.

use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_objects::map::Consistency;
use serde::{Deserialize, Serialize};

pub(crate) type ChunkId = u128;

/// Describes a complete backup.
#[derive(Default, Serialize, Deserialize)]
pub struct Manifest {
    pub node: u8,
    pub unix_secs: u64,
    pub size_bytes: u64,
    /// The size of the chunks that the repository did not have yet.
    pub added_bytes: u64,
    /// The number of entries and volumes of each kind.
    pub contents: SortedMap<String, u64>,
    pub left_out: Vec<String>,
    /// The number of replicas, if distributed storage was started.
    pub replicas: Option<usize>,
    pub sections: Vec<Section>,
}

/// A part of an archive that can be read without the others.
#[derive(Clone, Serialize, Deserialize)]
pub struct Section {
    pub kind: SectionKind,
    pub(crate) bytes: u64,
    /// The size before later backups appended to it.
    pub(crate) initial_bytes: u64,
    /// The index chunks.
    pub(crate) pages: Vec<ChunkId>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum SectionKind {
    /// The store, buckets and objects.
    ClusterData,
    DistributedVolume(DistributedVolume),
    LocalVolume(LocalVolume),
    /// The initial files of containers' volumes.
    Files,
    Programs,
    Configuration,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LocalVolume {
    pub name: String,
    pub kind: String,
    pub bytes: u64,
    pub user: Option<String>,
    pub tenant: Option<usize>,
    pub requests_per_s: Option<u64>,
    pub bytes_per_s: Option<u64>,
    /// The pool's generation that was saved. It has a meaning only in the same boot and lineage.
    pub generation: u64,
    pub boot_id: u64,
    pub lineage: [u64; 3],
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct DistributedVolume {
    pub name: String,
    pub(crate) id: u64,
    pub(crate) bytes: u64,
    pub(crate) consistency: Consistency,
    pub(crate) writer: u8,
    /// The snapshot that was saved. Its name is random, so no other cluster has it.
    pub(crate) snapshot: String,
    pub(crate) unix_secs: u64,
}

impl Manifest {
    pub fn count(&mut self, label: Option<&str>) {
        if let Some(label) = label {
            *self.contents.entry(label.into()).or_default() += 1;
        }
    }

    pub(crate) fn push(&mut self, section: Section) {
        self.count(section.kind.label());
        self.size_bytes = self.size_bytes.saturating_add(section.bytes);
        self.sections.push(section);
    }

    /// Whether this snapshot of a distributed volume was saved.
    pub fn has_snapshot(&self, volume_id: u64, name: &str) -> bool {
        let mut volumes = self.sections.iter().filter_map(Section::distributed_volume);
        volumes.any(|it| it.id == volume_id && it.snapshot == name)
    }
}

impl Section {
    pub const fn local_volume(&self) -> Option<&LocalVolume> {
        match &self.kind {
            SectionKind::LocalVolume(volume) => Some(volume),
            _ => None,
        }
    }

    pub(crate) const fn distributed_volume(&self) -> Option<&DistributedVolume> {
        match &self.kind {
            SectionKind::DistributedVolume(volume) => Some(volume),
            _ => None,
        }
    }

    /// Whether the section holds this distributed volume.
    pub(crate) fn is_of_volume(&self, id: u64, name: &str) -> bool {
        self.distributed_volume()
            .is_some_and(|it| it.id == id && it.name == name)
    }
}

impl SectionKind {
    /// The name under which the section is counted for the user.
    pub const fn label(&self) -> Option<&'static str> {
        match self {
            Self::DistributedVolume(_) => Some("distributed volume"),
            Self::LocalVolume(_) => Some("local volume"),
            _ => None,
        }
    }

    pub const fn volume_name_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::DistributedVolume(volume) => Some(&mut volume.name),
            Self::LocalVolume(volume) => Some(&mut volume.name),
            _ => None,
        }
    }
}
