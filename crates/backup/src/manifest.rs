//! The manifest of a backup, which lists its sections.

use crate::CHECKPOINT;
use crate::index::TableEntry;
use crate::pack::PackSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::mem::discriminant;
use rayos_base::digest::{Digest, Hex};
use rayos_base::sorted::SortedMap;
use rayos_diststore::map::Consistency;
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Manifest {
    pub node: u8,
    /// Whether `node` ran the schedule of another node, which was down.
    pub is_stand_in: bool,
    /// When the backup began.
    pub unix_secs: u64,
    /// The size of the packs that the backup has written.
    pub added_bytes: u64,
    /// The number of entries and volumes of each kind.
    pub contents: SortedMap<String, u64>,
    /// What the backup was never meant to have, or may lack.
    pub left_out: Vec<String>,
    /// What the backup should have, and could not save. If there is any, the backup is *incomplete*.
    pub failures: Vec<String>,
    /// The number of replicas, if distributed storage was started.
    pub replicas: Option<usize>,
    pub sections: Vec<Section>,
    /// These cannot be restored. The next backup finishes them.
    pub(crate) partial_sections: Vec<PartialSection>,
    /// What the interrupted backups of other nodes have saved of their local data. Only those nodes can finish it.
    pub(crate) parked: Vec<ParkedSections>,
    /// The number of the newest backup when this one began.
    pub(crate) follows: u64,
}

/// A part of a backup that can be read without the others.
#[derive(Clone, Serialize, Deserialize)]
pub struct Section {
    pub kind: SectionKind,
    /// When it was saved. An earlier backup may have done that.
    pub unix_secs: u64,
    pub(crate) tables: Vec<TableEntry>,
    /// All packs that the section needs, so that pruning reads no index.
    pub(crate) packs: PackSet,
}

/// A section as far as an interrupted backup has got.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PartialSection {
    pub section: Section,
    /// For a volume, the first block that was not saved. For a stream, the number of bytes that were.
    pub position: u64,
    /// The earlier state of the volume that the blocks from `position` on still have, if that is known.
    pub rest: Option<SectionKind>,
}

/// The local sections of a checkpoint that another node has replaced with its own.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ParkedSections {
    pub node: u8,
    /// When the interrupted backup began.
    pub unix_secs: u64,
    pub sections: Vec<Section>,
    pub partial_sections: Vec<PartialSection>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum SectionKind {
    Configuration,
    Programs,
    /// The clients' keys, in the format of a snapshot.
    Store,
    /// The initial files of containers' volumes.
    Files,
    /// Buckets and objects.
    Objects,
    DistributedVolume(DistributedVolume),
    LocalVolume(LocalVolume),
    /// A layer of Linux images, as the registry sent it.
    Layer {
        digest: Digest,
        bytes: u64,
    },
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
    pub bytes: u64,
    pub(crate) consistency: Consistency,
    pub(crate) writer: u8,
    /// The user whose share pays for the volume.
    pub(crate) user: Option<String>,
    /// The snapshot that was saved. Its name is random, so no other cluster has it.
    pub(crate) snapshot: String,
    pub(crate) id: u64,
}

impl Manifest {
    pub fn count(&mut self, label: Option<&str>) {
        if let Some(label) = label {
            *self.contents.entry(label.into()).or_default() += 1;
        }
    }

    /// What a list of backups says about the one with this manifest and number.
    pub const fn state(&self, number: u64) -> &'static str {
        if number == CHECKPOINT {
            "unfinished"
        } else if self.failures.is_empty() {
            "complete"
        } else {
            "incomplete"
        }
    }

    pub fn size_bytes(&self) -> u64 {
        let sizes = self.sections.iter().map(Section::data_bytes);
        sizes.fold(0, u64::saturating_add)
    }

    /// Whether the next backup builds on this snapshot of a distributed volume.
    pub fn needs_snapshot(&self, volume_id: u64, name: &str) -> bool {
        let partial = self.partial_sections.iter();
        let rests = partial.filter_map(|it| it.rest.as_ref());
        let mut kinds = self.all_sections().map(|it| &it.kind).chain(rests);
        kinds.any(|kind| {
            matches!(kind, SectionKind::DistributedVolume(it) if it.id == volume_id && it.snapshot == name)
        })
    }

    pub(crate) fn packs(&self) -> PackSet {
        let mut packs = PackSet::default();
        for section in self.all_sections() {
            packs.add_all(&section.packs);
        }
        for parked in &self.parked {
            let partial = parked.partial_sections.iter().map(|it| &it.section);
            for section in parked.sections.iter().chain(partial) {
                packs.add_all(&section.packs);
            }
        }
        packs
    }

    /// Moves the local sections to `parked`.
    pub(crate) fn park_local_sections(&mut self) {
        let sections = self.sections.extract_if(.., |it| it.kind.is_local());
        let partial = &mut self.partial_sections;
        let partial = partial.extract_if(.., |it| it.section.kind.is_local());
        self.parked.push(ParkedSections {
            node: self.node,
            unix_secs: self.unix_secs,
            sections: sections.collect(),
            partial_sections: partial.collect(),
        });
    }

    /// Keeps those of the complete and of the partial sections for which `is_kept` holds.
    pub(crate) fn retain(&mut self, is_kept: &dyn Fn(&SectionKind) -> bool) {
        self.sections.retain(|it| is_kept(&it.kind));
        self.partial_sections.retain(|it| is_kept(&it.section.kind));
    }

    pub(crate) fn add_sections_of(&mut self, other: Self) {
        self.sections.extend(other.sections);
        self.partial_sections.extend(other.partial_sections);
    }

    fn all_sections(&self) -> impl Iterator<Item = &Section> {
        let partial = self.partial_sections.iter().map(|it| &it.section);
        self.sections.iter().chain(partial)
    }
}

impl Section {
    /// The size of the user's data. A volume's holes and blocks of zeros do not count.
    pub fn data_bytes(&self) -> u64 {
        let sizes = self.tables.iter().map(|it| it.data_bytes);
        sizes.fold(0, u64::saturating_add)
    }

    pub const fn local_volume(&self) -> Option<&LocalVolume> {
        match &self.kind {
            SectionKind::LocalVolume(volume) => Some(volume),
            _ => None,
        }
    }
}

impl SectionKind {
    /// The name under which the section is counted for the user.
    pub const fn label(&self) -> Option<&'static str> {
        match self {
            Self::DistributedVolume(_) => Some("distributed volume"),
            Self::LocalVolume(_) => Some("local volume"),
            Self::Layer { .. } => Some("layer"),
            Self::Store => Some("store"),
            _ => None,
        }
    }

    /// Whether the data is that of the node which wrote the backup, and not the cluster's.
    pub const fn is_local(&self) -> bool {
        matches!(self, Self::LocalVolume(_) | Self::Files)
    }

    pub const fn volume_name(&self) -> Option<&String> {
        match self {
            Self::DistributedVolume(volume) => Some(&volume.name),
            Self::LocalVolume(volume) => Some(&volume.name),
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

    /// Whether both stand for the same thing, perhaps at different times.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match self.volume_name() {
            Some(name) => {
                discriminant(self) == discriminant(other) && other.volume_name() == Some(name)
            }
            None => self == other,
        }
    }
}

impl fmt::Display for SectionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Configuration => f.write_str("the configuration"),
            Self::Programs => f.write_str("the images"),
            Self::Store => f.write_str("the store"),
            Self::Files => f.write_str("the files of containers"),
            Self::Objects => f.write_str("the objects"),
            Self::DistributedVolume(DistributedVolume { name, .. })
            | Self::LocalVolume(LocalVolume { name, .. }) => write!(f, "volume {name}"),
            Self::Layer { digest, .. } => write!(f, "layer {}", Hex(&digest[..6])),
        }
    }
}
