//! Creates and updates directory entries, making new contents visible.

use crate::directory::{FatEntry, FatLookupResult, SlotLocation, VacantSlots};
use crate::entry::{ARCHIVE, ATTRIBUTES_AT, DELETED, SLOT_BYTES, SLOTS_PER_SECTOR, ShortEntry};
use crate::name::{checksum, exact_short_name, long_name_part};
use crate::table::{ClusterSearch, FatLink, adjust_free_hint, is_link_split, set_link};
use crate::{CommitStage, FatAbort, FatError, FatVolume, LongName, Sector, Sectors, put};

/// The contents that a directory entry points to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryTarget {
    File { first: u32, size: u32 },
    Directory { first: u32 },
}

/// Creates or updates the entry for `name` so that it refers to new contents. `found` is the result of looking up
/// `name`, and the directory must not have changed since that lookup.
///
/// Returns the entry's location, or `None` if the search for a free cluster is unfinished.
pub(crate) fn publish(
    fat: &mut FatVolume<'_>,
    search: &mut ClusterSearch,
    name: &LongName,
    found: &FatLookupResult,
    entry: EntryTarget,
) -> Result<Option<SlotLocation>, FatAbort> {
    let vacancy = match found {
        FatLookupResult::Present(item) => {
            replace(fat.sectors, item, entry)?;
            return Ok(Some(item.at));
        }
        FatLookupResult::Absent(vacancy) => vacancy,
    };

    let timestamp = fat.sectors.timestamp();
    let short = match entry {
        EntryTarget::File { first, size } => {
            ShortEntry::file(vacancy.short, first, size, timestamp)
        }
        EntryTarget::Directory { first } => ShortEntry::directory(vacancy.short, first, timestamp),
    };

    let at = if let Some(at) = vacancy.at {
        insert(fat.sectors, vacancy, at, name, &short)?
    } else {
        let tail = vacancy
            .tail
            .filter(|tail| !is_link_split(fat.geometry, *tail));
        let tail = tail.ok_or(FatError::DirectoryFull)?;
        let Some(cluster) = search.next_free(fat)? else {
            return Ok(None);
        };

        start_chain(fat, cluster)?;
        set_link(fat, tail, FatLink::Next(cluster), CommitStage::Visible)?;
        let sector = fat.geometry.sector_of(cluster);
        let bytes = fat.sectors.modify(sector, CommitStage::Unreferenced)?;
        let index = emit(bytes, 0, name, &short);
        adjust_free_hint(fat, 1, 0)?;
        SlotLocation { sector, index }
    };

    // An end marker in an earlier sector would hide the new entry.
    if let Some(skipped) = vacancy.skipped {
        let sector = fat.sectors.modify(skipped.sector, CommitStage::After)?;
        let slots = sector.chunks_mut(SLOT_BYTES).skip(skipped.index);
        slots.for_each(|slot| slot[0] = DELETED);
    }
    Ok(Some(at))
}

/// Updates an existing entry with a single sector write.
fn replace(sectors: &mut dyn Sectors, item: &FatEntry, entry: EntryTarget) -> Result<(), FatAbort> {
    let (first, size) = match entry {
        EntryTarget::File { .. } if item.is_directory => return Err(FatError::IsADirectory.into()),
        EntryTarget::File { .. } if item.is_read_only => return Err(FatError::ReadOnly.into()),
        EntryTarget::File { first, size } => (first, size),
        EntryTarget::Directory { .. } => return Err(FatError::Exists.into()),
    };
    set_contents(sectors, item.at, first, size, CommitStage::Visible)
}

/// Sets the first cluster and size in a file's entry. Also sets the archive attribute, which tells backup tools that
/// the file has changed.
pub(crate) fn set_contents(
    sectors: &mut dyn Sectors,
    at: SlotLocation,
    first: u32,
    size: u32,
    stage: CommitStage,
) -> Result<(), FatAbort> {
    let timestamp = sectors.timestamp();
    let slot = at.modify(sectors, stage)?;
    ShortEntry::file([b' '; 11], first, size, timestamp).emit_contents(slot);
    slot[ATTRIBUTES_AT] |= ARCHIVE;
    Ok(())
}

/// Writes an entry into the free slots starting at `at`; returns the location of its short entry.
fn insert(
    sectors: &mut dyn Sectors,
    vacancy: &VacantSlots,
    at: SlotLocation,
    name: &LongName,
    short: &ShortEntry,
) -> Result<SlotLocation, FatAbort> {
    let sector = sectors.modify(at.sector, CommitStage::Visible)?;
    let index = emit(sector, at.index, name, short);
    let end = index + 1;
    if vacancy.is_last && end < SLOTS_PER_SECTOR {
        sector[end * SLOT_BYTES] = 0;
    } else if let Some(next) = vacancy.next {
        // This sector is still past the end marker, so it may be written at any time.
        sectors.modify(next, CommitStage::Unreferenced)?[0] = 0;
    }
    Ok(SlotLocation {
        sector: at.sector,
        index,
    })
}

/// Writes all slots of an entry. Returns the index of the last slot, which holds the short name.
fn emit(sector: &mut Sector, index: usize, name: &LongName, short: &ShortEntry) -> usize {
    let parts = match exact_short_name(name) {
        Some(_) => 0,
        None => name.part_count(),
    };
    let checksum = checksum(&short.name);
    for number in 1..=parts {
        let at = (index + parts - number) * SLOT_BYTES;
        put(sector, at, &long_name_part(name, number, checksum).emit());
    }
    put(sector, (index + parts) * SLOT_BYTES, &short.emit());
    index + parts
}

/// Zeroes a free cluster and makes it a chain of its own.
fn start_chain(fat: &mut FatVolume<'_>, cluster: u32) -> Result<(), FatAbort> {
    let first = fat.geometry.sector_of(cluster);
    for index in 0..u64::from(fat.geometry.sectors_per_cluster) {
        fat.sectors
            .replace(first + index, CommitStage::Unreferenced)?;
    }
    set_link(fat, cluster, FatLink::End, CommitStage::Unreferenced)
}

/// Creates an empty directory that no entry refers to yet. `parent` is 0 for the root. Returns the directory's cluster,
/// or `None` if no free cluster has been found yet.
pub(crate) fn make_directory(
    fat: &mut FatVolume<'_>,
    search: &mut ClusterSearch,
    parent: u32,
) -> Result<Option<u32>, FatAbort> {
    let Some(cluster) = search.next_free(fat)? else {
        return Ok(None);
    };
    start_chain(fat, cluster)?;
    adjust_free_hint(fat, 1, 0)?;
    let timestamp = fat.sectors.timestamp();
    let first = fat
        .sectors
        .modify(fat.geometry.sector_of(cluster), CommitStage::Unreferenced)?;
    put(
        first,
        0,
        &ShortEntry::directory(*b".          ", cluster, timestamp).emit(),
    );
    let up = ShortEntry::directory(*b"..         ", parent, timestamp);
    put(first, SLOT_BYTES, &up.emit());
    Ok(Some(cluster))
}
