//! Errors of distributed storage, with hints for the user.

use crate::s3::S3Error;
use core::fmt;

pub type ObjectStoreResult<T> = Result<T, ObjectStoreError>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObjectStoreError {
    NoCatalog,
    CatalogFull,
    /// Makes a lookup load a page of the catalog and start over.
    PageMiss,
    OtherVersion,
    NoQuorum,
    Full,
    Lost,
    LostInRescue,
    NoNode,
    NoVolume,
    NoSnapshot,
    NoBucket,
    NoObject,
    NoUpload,
    NoAccessKey,
    NotAttached,
    Locked,
    NotEmpty,
    Exists,
    /// The object does not meet the request's precondition.
    PreconditionFailed,
    BadName,
    BadSize,
    BadPart,
    /// A catalog transaction or lookup found that a request breaks a rule of S3.
    S3(S3Error),
    TooFewNodes,
    TooManyVolumes,
    TooManySnapshots,
    TooManyObjects,
    TooManyUploads,
    BucketShare,
    VolumeShare,
}

impl ObjectStoreError {
    pub const fn text(self) -> &'static str {
        match self {
            Self::NoCatalog => "the replicated store does not answer; see raft status",
            Self::CatalogFull => "the replicated store is full; delete objects or keys",
            Self::PageMiss => "a page of the catalog is not in memory",
            Self::OtherVersion => {
                "another version of RayOS has written the catalog; update this node"
            }
            Self::NoQuorum => "too few replicas answer; see diststore nodes",
            Self::Full => "the distributed storage is full; see diststore nodes",
            Self::Lost => "too few replicas have the data intact; see diststore status",
            Self::LostInRescue => {
                "the volume was lost in a rescue or a forced removal; restore it from a backup"
            }
            Self::NoNode => "no such node; see diststore nodes",
            Self::NoVolume => "no such volume; see diststore volumes",
            Self::NoSnapshot => "no such snapshot; see storage snapshots",
            Self::NoBucket => "no such bucket",
            Self::NoObject => "no such object",
            Self::NoUpload => "no such upload",
            Self::NoAccessKey => "no such access key; see diststore keys",
            Self::NotAttached => "the volume is attached to another node; see diststore attach",
            Self::Locked => "the volume is being repaired; try again when storage repair has ended",
            Self::NotEmpty => "the bucket is not empty",
            Self::Exists => "already exists",
            Self::PreconditionFailed => "the object does not meet the condition",
            Self::BadName => {
                "invalid name; use 3 to 63 lower-case letters, digits, dots and dashes"
            }
            Self::BadSize => "invalid size; a distributed volume has 1 byte to 8 TiB",
            Self::BadPart => "a part is missing, or has another ETag or checksum",
            Self::S3(error) => error.text(),
            Self::TooFewNodes => "too few nodes would be left for the replicas; add one first",
            Self::TooManyVolumes => "there are too many distributed volumes; delete one first",
            Self::TooManySnapshots => "there are too many snapshots; delete one first",
            Self::TooManyObjects => {
                "quota exceeded: the records of objects or buckets fill their share of the store; delete objects or buckets"
            }
            Self::TooManyUploads => {
                "quota exceeded: this bucket has too many unfinished uploads and parts; complete or abort some"
            }
            Self::BucketShare => {
                "quota exceeded: this bucket has its share of the disks; delete objects"
            }
            Self::VolumeShare => {
                "quota exceeded: your distributed volumes and snapshots would exceed their share; delete one, or choose a smaller size"
            }
        }
    }
}

impl fmt::Display for ObjectStoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}
