//! The format of table rows in the log.
//!
//! Invariant: each row from `JournalRecord::parse` is valid on its own; the table checks consistency between rows.

use crate::limits::{
    VOLUME_NAME_MAX, VOLUME_RECORD_BYTES, VOLUME_REPLICAS_MAX, VOLUME_SLOTS, VOLUME_SNAPSHOTS_MAX,
};
use crate::owner::VolumeOwner;
use crate::page::{BlockPointer, LEVELS_MAX, POINTER_BYTES, levels_for};
use crate::share::Charge;
use crate::space_map::SpaceEntry;
use rayos_base::codec::{ByteReader, LITTLE_ENDIAN, ReadError};
use rayos_base::fixed::{Full, Text, Vec};
use rayos_base::subject::UserId;
use rayos_base::tenant::Tenant;

pub type VolumeName = Text<VOLUME_NAME_MAX>;

const MAGIC: [u8; 3] = *b"RVL";
/// The format version of the pool: of these records, and of all blocks that they lead to.
const VERSION: u8 = 2;
const HEADER_BYTES: usize = 22;
/// Set in the tag of a row whose slot takes two bytes instead of one.
const WIDE_SLOT: u8 = 0x80;
/// A volume's kind and its owner share a byte.
const OWNER_SHIFT: u8 = 4;
const SEQUENCE_AT: usize = 12;
const COUNT_AT: usize = 20;
/// The maximum size of the rows for one change. A change writes at most one pool row, one volume row and one snapshot
/// row, with their charges. The rest is for the rows that end a transaction: the space map and the stale members.
const CHANGE_BYTES_MAX: usize = 374;
const INTENT_BYTES: usize = 17;
/// The number of intents that fit into a record, beside the stale members.
pub(crate) const INTENTS_PER_RECORD: usize =
    (VOLUME_RECORD_BYTES - CHANGE_BYTES_MAX) / INTENT_BYTES;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum VolumeKind {
        Block = 0 => "block",
        Object = 1 => "object",
        File = 2 => "file",
    }
}

/// The root and size of a tree of map pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BlockMapTree {
    pub root: BlockPointer,
    pub data_blocks: u64,
    pub map_pages: u64,
}

/// Rate limits of a volume; `None` is unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VolumeLimits {
    pub requests_per_s: Option<u64>,
    pub bytes_per_s: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolRow {
    pub id: u64,
    pub blocks: u32,
    pub members: u8,
    /// Bitmask of members that missed a write.
    pub stale: u8,
    /// The last id assigned to a volume or snapshot.
    pub last_id: u32,
    /// Journal id of each member, assigned when the journal was created; 0 if the disk is unknown.
    pub disks: [u64; VOLUME_REPLICAS_MAX],
    pub origin: PoolOrigin,
}

/// What mirrors must know of the disk on which the pool was created.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PoolOrigin {
    /// The size of its log partition, which determines the sizes of the mirrored logs.
    pub log_sectors: u64,
    /// Whether RayOS was installed on it.
    pub is_installed: bool,
}

/// Where the reference counts are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpaceMapRow {
    /// The first block of the space map's area.
    pub area: u32,
    pub root: SpaceEntry,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeRow {
    /// The volume's id, which is never zero and never reused.
    pub id: u32,
    pub owner: VolumeOwner,
    pub name: VolumeName,
    pub kind: VolumeKind,
    pub tenant: Option<Tenant>,
    pub is_damaged: bool,
    pub blocks: u64,
    pub tree: BlockMapTree,
    /// The id of the most recent snapshot from which the volume descends, or 0 if there is none.
    pub latest_snapshot: u32,
    /// The id of the first volume in the line of forks and copies that led to this one. It may be its own.
    pub family: u32,
    pub limits: VolumeLimits,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotRow {
    pub id: u32,
    pub owner: VolumeOwner,
    pub name: VolumeName,
    pub kind: VolumeKind,
    /// The source volume, which may have been deleted.
    pub volume: u32,
    /// The previous snapshot in the chain; 0 for none.
    pub parent: u32,
    pub blocks: u64,
    pub tree: BlockMapTree,
}

/// A written block that the volume's committed map does not have yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteIntent {
    /// The volume's id.
    pub volume: u32,
    pub block: u32,
    pub pool_block: u32,
    pub crc: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JournalRow {
    Pool(PoolRow),
    SpaceMap(SpaceMapRow),
    Volume(usize, VolumeRow),
    /// A volume's new tree.
    Tree(usize, u32, BlockMapTree),
    VolumeDeleted(usize),
    Snapshot(usize, SnapshotRow),
    SnapshotDeleted(usize),
    /// The charge of the volume or snapshot with this id.
    Charge(u32, Charge),
    /// The new number of blocks in the charge of the volume with this id.
    ChargedBlocks(u32, u32),
    Intent(WriteIntent),
    /// The trees of this transaction include this many of the oldest intents.
    IntentsCommitted(u32),
    /// Starts a full copy of the table. The copy continues in records that begin with `TableContinue`, and replaces the
    /// old table once `TableEnd` is read.
    TableBegin,
    TableContinue,
    TableEnd,
}

/// Why a record is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RowError {
    /// Not a volume record.
    #[error("the volumes log has a foreign record")]
    BadMagic,
    #[error("the pool has version {0}, but this kernel reads only version {VERSION}")]
    Version(u8),
    /// Truncated, or has trailing bytes.
    #[error("the volumes log has a record of the wrong length")]
    Length,
    /// An invalid number, name or kind.
    #[error("the volumes log has an invalid record")]
    Value,
    /// Inconsistent with earlier records.
    #[error("the volumes log has a record that contradicts earlier ones")]
    Inconsistent,
}

/// The encoded rows of one transaction.
pub struct JournalRecord(Vec<u8, VOLUME_RECORD_BYTES>);

impl VolumeKind {
    /// Whether the volume is accessed by key rather than by block.
    pub(crate) const fn has_keys(self) -> bool {
        matches!(self, Self::Object | Self::File)
    }
}

/// Returns the height of a volume's map tree. Keyed volumes have the maximum height, because their values are spread
/// over a very large range of blocks.
pub(crate) fn levels_of(kind: VolumeKind, blocks: u64) -> Option<u8> {
    let levels = levels_for(blocks)?;
    Some(if kind.has_keys() { LEVELS_MAX } else { levels })
}

/// Whether `text` begins with a letter and contains only letters, digits, `-`, `_` and `.`.
pub fn is_valid_name(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    text.len() <= VOLUME_NAME_MAX
        && text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.bytes().all(fits)
}

impl Default for JournalRecord {
    fn default() -> Self {
        Self::new(0)
    }
}

impl JournalRecord {
    pub(crate) fn new(generation: u64) -> Self {
        let mut record = Self(Vec::new());
        record.begin(generation);
        record
    }

    /// Clears the record for a new transaction.
    pub(crate) fn begin(&mut self, generation: u64) {
        self.0.clear();
        // Cannot fail: the record's capacity is far larger than its header.
        let _ = self.0.extend_from_slice(&MAGIC);
        let _ = self.0.push(VERSION);
        let _ = self.0.extend_from_slice(&generation.to_le_bytes());
        let _ = self.0.extend_from_slice(&[0; HEADER_BYTES - SEQUENCE_AT]);
    }

    /// Numbers the record. Unlike its LSN, the number is the same in the logs of all members.
    pub(crate) fn set_sequence(&mut self, sequence: u64) {
        self.0[SEQUENCE_AT..COUNT_AT].copy_from_slice(&sequence.to_le_bytes());
    }

    pub(crate) fn sequence_of(bytes: &[u8]) -> Result<u64, RowError> {
        Reader::over(bytes.get(SEQUENCE_AT..).unwrap_or_default()).u64()
    }

    /// Whether the rows of one more change fit.
    pub(crate) fn can_fit_change(&self) -> bool {
        self.0.len() + CHANGE_BYTES_MAX <= VOLUME_RECORD_BYTES
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn row_count(&self) -> u16 {
        u16::from_le_bytes([self.0[COUNT_AT], self.0[COUNT_AT + 1]])
    }

    /// Appends a row; on error, the record is unchanged.
    pub(crate) fn push(&mut self, row: &JournalRow) -> Result<(), Full> {
        let before = self.0.len();
        let result = self.emit(row);
        if result.is_err() {
            self.0.truncate(before);
            return Err(Full);
        }
        let count = self.row_count() + 1;
        self.0[COUNT_AT..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
        Ok(())
    }

    fn emit(&mut self, row: &JournalRow) -> Result<(), Full> {
        let mut put = |bytes: &[u8]| self.0.extend_from_slice(bytes);
        match row {
            JournalRow::Pool(pool) => {
                put(&[0])?;
                put(&pool.id.to_le_bytes())?;
                put(&pool.blocks.to_le_bytes())?;
                put(&[pool.members, pool.stale])?;
                put(&pool.last_id.to_le_bytes())?;
                let mut disks = pool.disks.iter();
                disks.try_for_each(|disk| put(&disk.to_le_bytes()))?;
                put(&pool.origin.log_sectors.to_le_bytes())?;
                put(&[u8::from(pool.origin.is_installed)])
            }
            JournalRow::Volume(slot, volume) => {
                let tenant = volume.tenant.map_or(0, |tenant| tenant.index() + 1);
                // The tenant's ninth bit is stored in the flags byte.
                let flags = u8::from(volume.is_damaged) | ((tenant >> 8) as u8) << 1;
                put_slot(&mut put, 1, *slot)?;
                put(&volume.id.to_le_bytes())?;
                put_name(&mut put, &volume.name)?;
                put_kind_and_owner(&mut put, volume.kind, volume.owner)?;
                put(&[tenant as u8, flags])?;
                put(&volume.blocks.to_le_bytes())?;
                put_tree(&mut put, &volume.tree)?;
                put(&volume.latest_snapshot.to_le_bytes())?;
                put(&volume.family.to_le_bytes())?;
                put(&volume.limits.requests_per_s.unwrap_or(0).to_le_bytes())?;
                put(&volume.limits.bytes_per_s.unwrap_or(0).to_le_bytes())
            }
            JournalRow::Tree(slot, id, tree) => {
                put_slot(&mut put, 2, *slot)?;
                put(&id.to_le_bytes())?;
                put_tree(&mut put, tree)
            }
            JournalRow::VolumeDeleted(slot) => put_slot(&mut put, 3, *slot),
            JournalRow::Snapshot(slot, snapshot) => {
                put_slot(&mut put, 4, *slot)?;
                put(&snapshot.id.to_le_bytes())?;
                put_name(&mut put, &snapshot.name)?;
                put_kind_and_owner(&mut put, snapshot.kind, snapshot.owner)?;
                put(&snapshot.volume.to_le_bytes())?;
                put(&snapshot.parent.to_le_bytes())?;
                put(&snapshot.blocks.to_le_bytes())?;
                put_tree(&mut put, &snapshot.tree)
            }
            JournalRow::SnapshotDeleted(slot) => put_slot(&mut put, 5, *slot),
            JournalRow::TableBegin => put(&[6]),
            JournalRow::TableContinue => put(&[7]),
            JournalRow::TableEnd => put(&[8]),
            JournalRow::SpaceMap(space_map) => {
                put(&[9])?;
                put(&space_map.area.to_le_bytes())?;
                put(&space_map.root.emit())
            }
            JournalRow::Charge(id, charge) => {
                put(&[10])?;
                put(&id.to_le_bytes())?;
                put_name(&mut put, charge.user.name())?;
                put(&charge.blocks.to_le_bytes())
            }
            JournalRow::ChargedBlocks(id, blocks) => {
                put(&[11])?;
                put(&id.to_le_bytes())?;
                put(&blocks.to_le_bytes())
            }
            JournalRow::Intent(intent) => {
                put(&[12])?;
                put(&intent.volume.to_le_bytes())?;
                put(&intent.block.to_le_bytes())?;
                put(&intent.pool_block.to_le_bytes())?;
                put(&intent.crc.to_le_bytes())
            }
            JournalRow::IntentsCommitted(count) => {
                put(&[13])?;
                put(&count.to_le_bytes())
            }
        }
    }

    /// Passes each row to `visit`, stopping at the first error. Returns the generation.
    pub fn parse(
        bytes: &[u8],
        visit: &mut dyn FnMut(u64, JournalRow) -> Result<(), RowError>,
    ) -> Result<u64, RowError> {
        let mut reader = Reader::over(bytes);
        if reader.array() != Ok(MAGIC) {
            return Err(RowError::BadMagic);
        }
        let version = reader.u8()?;
        if version != VERSION {
            return Err(RowError::Version(version));
        }
        let generation = reader.u64()?;
        let _sequence = reader.u64()?;
        let count = reader.u16()?;
        for _ in 0..count {
            let row = read_row(&mut reader)?;
            visit(generation, row)?;
        }
        if reader.0.is_empty() {
            Ok(generation)
        } else {
            Err(RowError::Length)
        }
    }
}

type Put<'a> = dyn FnMut(&[u8]) -> Result<(), Full> + 'a;

fn put_slot(put: &mut Put<'_>, tag: u8, slot: usize) -> Result<(), Full> {
    match (slot as u16).to_le_bytes() {
        [low, 0] => put(&[tag, low]),
        [low, high] => put(&[tag | WIDE_SLOT, low, high]),
    }
}

fn put_name(put: &mut Put<'_>, name: &str) -> Result<(), Full> {
    put(&[name.len() as u8])?;
    put(name.as_bytes())
}

fn put_kind_and_owner(put: &mut Put<'_>, kind: VolumeKind, owner: VolumeOwner) -> Result<(), Full> {
    put(&[(owner as u8) << OWNER_SHIFT | kind as u8])
}

fn put_tree(put: &mut Put<'_>, tree: &BlockMapTree) -> Result<(), Full> {
    put(&tree.root.emit())?;
    put(&tree.data_blocks.to_le_bytes())?;
    put(&tree.map_pages.to_le_bytes())
}

type Reader<'a> = ByteReader<'a, RowError, LITTLE_ENDIAN>;

impl ReadError for RowError {
    const TRUNCATED: Self = Self::Length;
}

fn read_id(reader: &mut Reader<'_>) -> Result<u32, RowError> {
    reader.u32().and_then(|id| require(id, id != 0))
}

fn read_slot(reader: &mut Reader<'_>, tag: u8, limit: usize) -> Result<usize, RowError> {
    let slot = match tag & WIDE_SLOT {
        0 => usize::from(reader.u8()?),
        _ => usize::from(reader.u16()?),
    };
    require(slot, slot < limit)
}

fn read_kind_and_owner(reader: &mut Reader<'_>) -> Result<(VolumeKind, VolumeOwner), RowError> {
    let byte = usize::from(reader.u8()?);
    let kind = VolumeKind::ALL.get(byte % (1 << OWNER_SHIFT)).copied();
    let owner = VolumeOwner::ALL.get(byte >> OWNER_SHIFT).copied();
    kind.zip(owner).ok_or(RowError::Value)
}

fn read_name(reader: &mut Reader<'_>) -> Result<VolumeName, RowError> {
    let length = usize::from(reader.u8()?);
    let text = core::str::from_utf8(reader.bytes(length)?).map_err(|_| RowError::Value)?;
    require(VolumeName::truncated(text), is_valid_name(text))
}

fn read_blocks(reader: &mut Reader<'_>) -> Result<u64, RowError> {
    let blocks = reader.u64()?;
    require(blocks, blocks > 0 && levels_for(blocks).is_some())
}

fn read_tree(reader: &mut Reader<'_>) -> Result<BlockMapTree, RowError> {
    let root = BlockPointer::parse(&reader.array::<POINTER_BYTES>()?);
    let tree = BlockMapTree {
        root,
        data_blocks: reader.u64()?,
        map_pages: reader.u64()?,
    };
    require(tree, !root.is_none() || tree == BlockMapTree::default())
}

fn read_limit(reader: &mut Reader<'_>) -> Result<Option<u64>, RowError> {
    Ok(Some(reader.u64()?).filter(|limit| *limit > 0))
}

fn read_pool(reader: &mut Reader<'_>) -> Result<PoolRow, RowError> {
    let pool = PoolRow {
        id: reader.u64()?,
        blocks: reader.u32()?,
        members: reader.u8()?,
        stale: reader.u8()?,
        last_id: reader.u32()?,
        disks: [reader.u64()?, reader.u64()?, reader.u64()?],
        origin: PoolOrigin {
            log_sectors: reader.u64()?,
            is_installed: reader.u8()? != 0,
        },
    };
    let is_valid = (1..=VOLUME_REPLICAS_MAX).contains(&usize::from(pool.members))
        && pool.blocks > 1
        && u32::from(pool.stale) >> pool.members == 0;
    require(pool, is_valid)
}

fn read_row(reader: &mut Reader<'_>) -> Result<JournalRow, RowError> {
    let tag = reader.u8()?;
    Ok(match tag & !WIDE_SLOT {
        0 => JournalRow::Pool(read_pool(reader)?),
        1 => {
            let slot = read_slot(reader, tag, VOLUME_SLOTS)?;
            JournalRow::Volume(slot, read_volume(reader)?)
        }
        2 => JournalRow::Tree(
            read_slot(reader, tag, VOLUME_SLOTS)?,
            read_id(reader)?,
            read_tree(reader)?,
        ),
        3 => JournalRow::VolumeDeleted(read_slot(reader, tag, VOLUME_SLOTS)?),
        4 => {
            let slot = read_slot(reader, tag, VOLUME_SNAPSHOTS_MAX)?;
            JournalRow::Snapshot(slot, read_snapshot(reader)?)
        }
        5 => JournalRow::SnapshotDeleted(read_slot(reader, tag, VOLUME_SNAPSHOTS_MAX)?),
        6 => JournalRow::TableBegin,
        7 => JournalRow::TableContinue,
        8 => JournalRow::TableEnd,
        9 => JournalRow::SpaceMap(SpaceMapRow {
            area: reader.u32()?,
            root: SpaceEntry::parse(reader.array()?),
        }),
        10 => JournalRow::Charge(read_id(reader)?, read_charge(reader)?),
        11 => JournalRow::ChargedBlocks(read_id(reader)?, reader.u32()?),
        12 => JournalRow::Intent(WriteIntent {
            volume: read_id(reader)?,
            block: reader.u32()?,
            pool_block: reader.u32()?,
            crc: reader.u32()?,
        }),
        13 => JournalRow::IntentsCommitted(reader.u32()?),
        _ => return Err(RowError::Value),
    })
}

fn read_charge(reader: &mut Reader<'_>) -> Result<Charge, RowError> {
    Ok(Charge {
        user: UserId::named(&read_name(reader)?).ok_or(RowError::Value)?,
        blocks: reader.u32()?,
    })
}

fn read_volume(reader: &mut Reader<'_>) -> Result<VolumeRow, RowError> {
    let id = read_id(reader)?;
    let name = read_name(reader)?;
    let (kind, owner) = read_kind_and_owner(reader)?;
    let low = usize::from(reader.u8()?);
    let flags = usize::from(reader.u8()?);
    let tenant = (flags >> 1 << 8 | low).checked_sub(1);
    let tenant = tenant.map(|number| Tenant::new(number).ok_or(RowError::Value));
    Ok(VolumeRow {
        id,
        owner,
        name,
        kind,
        tenant: tenant.transpose()?,
        is_damaged: flags & 1 != 0,
        blocks: read_blocks(reader)?,
        tree: read_tree(reader)?,
        latest_snapshot: reader.u32()?,
        family: reader.u32()?,
        limits: VolumeLimits {
            requests_per_s: read_limit(reader)?,
            bytes_per_s: read_limit(reader)?,
        },
    })
}

fn read_snapshot(reader: &mut Reader<'_>) -> Result<SnapshotRow, RowError> {
    let id = read_id(reader)?;
    let name = read_name(reader)?;
    let (kind, owner) = read_kind_and_owner(reader)?;
    Ok(SnapshotRow {
        id,
        owner,
        name,
        kind,
        volume: read_id(reader)?,
        parent: reader.u32()?,
        blocks: read_blocks(reader)?,
        tree: read_tree(reader)?,
    })
}

fn require<T>(value: T, is_valid: bool) -> Result<T, RowError> {
    is_valid.then_some(value).ok_or(RowError::Value)
}
