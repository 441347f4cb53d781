//! Owners: every volume and snapshot has one, and each has its own names.
//!
//! Invariant: a name is resolved only among those of the owner that the caller states. The changes that cross
//! owners are `VolumeChange::Copy`, from the users, and `Publish` and `Replace`, to them.

named_enum! {
    /// Who may find, use and change a volume or snapshot. The numbers are stored.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
    pub enum VolumeOwner {
        /// The users and their workloads. A name that comes from outside the kernel is always one of theirs.
        #[default]
        Users = 0 => "users",
        /// The replicated store, for its snapshots.
        Store = 1 => "store",
        /// Distributed storage, for this node's replicas.
        Diststore = 2 => "diststore",
        /// The copy of the volume that a backup is reading.
        Backup = 3 => "backup",
        /// The unpacked images of Linux containers, and their root disks.
        Containers = 4 => "containers",
        /// Disk images that are being imported.
        Import = 5 => "import",
        /// The layers of Linux images.
        Layers = 6 => "layers",
        /// This node's logs of workloads, metrics and events.
        History = 7 => "history",
    }
}

impl VolumeOwner {
    /// Whether its volumes serve only a running task. A mount deletes them.
    pub(crate) const fn is_temporary(self) -> bool {
        matches!(self, Self::Backup | Self::Import)
    }

    /// Whether it repairs its volumes from other copies, and itself reports what it cannot repair.
    pub(crate) const fn repairs_damage(self) -> bool {
        matches!(self, Self::Store | Self::Diststore | Self::Layers)
    }

    /// Whether it may take the slots of `VOLUMES_RESERVED`. No user can make it need more than one volume at a time.
    pub(crate) const fn may_use_reserve(self) -> bool {
        matches!(self, Self::Store | Self::Backup | Self::History)
    }
}
