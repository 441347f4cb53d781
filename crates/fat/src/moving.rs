//! Moves and renames entries.
//!
//! A move within one sector is a single write. Otherwise the new entry is written first and the old one is removed
//! afterwards. A power cut in between leaves both entries. The new entry is therefore marked, so that
//! `ClusterReclaimer` can find it and finish the move.

use crate::directory::{FatEntry, FatLookupResult, SlotLocation};
use crate::entry::{ATTRIBUTES_AT, set_moving};
use crate::publish::{EntryTarget, publish};
use crate::removal::remove;
use crate::table::ClusterSearch;
use crate::{CommitStage, FatAbort, FatVolume, LongName, Sectors, put, u16_at, u32_at};

/// The offset of the fields that describe an entry's contents. They follow the short name's case flags.
const CONTENTS_AT: usize = 13;
const PARENT_NAME: &[u8] = b"..         ";

/// Moves `item` into directory `parent` under `name`, and removes the old entry. If the old and new entries are in
/// different sectors, the new entry keeps its `MOVING` mark until `end_move`.
pub(crate) fn rename(
    fat: &mut FatVolume<'_>,
    search: &mut ClusterSearch,
    item: &FatEntry,
    parent: u32,
    name: &LongName,
    found: &FatLookupResult,
) -> Result<Option<SlotLocation>, FatAbort> {
    let first = item.first;
    let size = item.size;
    let entry = if item.is_directory {
        EntryTarget::Directory { first }
    } else {
        EntryTarget::File { first, size }
    };
    let Some(at) = publish(fat, search, name, found, entry)? else {
        return Ok(None);
    };

    let old = item.at.read(fat.sectors)?;
    let is_one_write = at.sector == item.at.sector;
    // Pass the earliest stage, so that the sector keeps the stage that `publish` gave it.
    let slot = at.modify(fat.sectors, CommitStage::Unreferenced)?;
    slot[ATTRIBUTES_AT] = old[ATTRIBUTES_AT];
    slot[CONTENTS_AT..].copy_from_slice(&old[CONTENTS_AT..]);
    // An empty file needs no mark, because it has no clusters that both entries could claim.
    set_moving(slot, !is_one_write && first != 0);

    let stage = if is_one_write {
        CommitStage::Visible
    } else {
        CommitStage::Last
    };
    remove(fat.sectors, item, stage)?;
    if item.is_directory {
        set_parent(fat, first, parent)?;
    }
    Ok(Some(at))
}

/// Clears the mark on the new entry once the old one is gone.
pub(crate) fn end_move(sectors: &mut dyn Sectors, at: SlotLocation) -> Result<(), FatAbort> {
    set_moving(at.modify(sectors, CommitStage::Visible)?, false);
    Ok(())
}

/// Points a directory's `..` entry at `parent`, which is 0 for the root.
pub(crate) fn set_parent(
    fat: &mut FatVolume<'_>,
    directory: u32,
    parent: u32,
) -> Result<(), FatAbort> {
    let at = SlotLocation {
        sector: fat.geometry.sector_of(directory),
        index: 1,
    };
    let slot = at.read(fat.sectors)?;
    let is_there = slot.starts_with(PARENT_NAME);
    let current = u32::from(u16_at(&slot, 20)) << 16 | u32_at(&slot, 26) & 0xffff;
    if !is_there || current == parent {
        return Ok(());
    }
    let slot = at.modify(fat.sectors, CommitStage::Last)?;
    put(slot, 20, &((parent >> 16) as u16).to_le_bytes());
    put(slot, 26, &(parent as u16).to_le_bytes());
    Ok(())
}
