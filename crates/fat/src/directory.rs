//! Directory traversal, name lookup and the search for free slots.

use crate::chain::ClusterChain;
use crate::entry::{DirectorySlot, FatTimestamp, SLOT_BYTES, SLOTS_PER_SECTOR, ShortEntry};
use crate::geometry::{FatGeometry, RootDirectory};
use crate::name::{
    LongNameBuilder, PARTS_MAX, SHORT_NAME_CANDIDATES, ShortName, display_name, exact_short_name,
    short_name_candidates,
};
use crate::{CommitStage, FatAbort, FatError, FatVolume, LongName, Sectors};
use alloc::boxed::Box;
use rayos_base::fixed::Vec;

/// FAT's limit on slots per directory.
const SLOTS_MAX: u32 = 65_536;

/// The location of a slot: its sector and its index in that sector.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotLocation {
    pub sector: u64,
    pub index: usize,
}

impl SlotLocation {
    pub(crate) fn read(self, sectors: &mut dyn Sectors) -> Result<[u8; SLOT_BYTES], FatAbort> {
        Ok(sectors.read(self.sector)?.as_chunks().0[self.index])
    }

    pub(crate) fn modify(
        self,
        sectors: &mut dyn Sectors,
        stage: CommitStage,
    ) -> Result<&mut [u8; SLOT_BYTES], FatAbort> {
        Ok(&mut sectors.modify(self.sector, stage)?.as_chunks_mut().0[self.index])
    }
}

/// A cursor over a directory's slots. Cluster 0 is the root of FAT12 and FAT16.
#[derive(Clone, Debug)]
pub(crate) struct SlotCursor {
    first: u32,
    chain: Option<ClusterChain>,
    next: u32,
}

impl SlotCursor {
    const fn new(first: u32) -> Self {
        Self {
            first,
            chain: None,
            next: 0,
        }
    }

    /// The directory's first cluster; 0 for the root of FAT12 and FAT16.
    pub(crate) const fn first_cluster(&self) -> u32 {
        self.first
    }

    /// Returns the next slot, or `None` after the directory's last sector.
    fn next(
        &mut self,
        fat: &mut FatVolume<'_>,
    ) -> Result<Option<(SlotLocation, [u8; SLOT_BYTES])>, FatAbort> {
        if self.next >= SLOTS_MAX {
            return Ok(None);
        }

        let in_directory = u64::from(self.next) / SLOTS_PER_SECTOR as u64;
        let (sector, chain) = match (self.first, fat.geometry.root) {
            (0, RootDirectory::Sectors { first, count }) => {
                if in_directory >= count {
                    return Ok(None);
                }
                (first + in_directory, None)
            }
            (first, _) => {
                let per_cluster = u64::from(fat.geometry.sectors_per_cluster);
                let mut chain = match self.chain {
                    None => ClusterChain::new(fat.geometry, first)?,
                    Some(chain) => chain,
                };
                let walked = u64::from(chain.clusters_walked());
                if in_directory == walked * per_cluster && !chain.advance(fat)? {
                    return Ok(None);
                }
                let sector = fat.geometry.sector_of(chain.cluster) + in_directory % per_cluster;
                (sector, Some(chain))
            }
        };

        let index = self.next as usize % SLOTS_PER_SECTOR;
        let at = SlotLocation { sector, index };
        let slot = at.read(fat.sectors)?;
        self.chain = chain;
        self.next += 1;
        Ok(Some((at, slot)))
    }
}

/// An entry of a directory.
#[derive(Clone, Debug)]
pub struct FatEntry {
    pub name: LongName,
    pub is_directory: bool,
    pub is_read_only: bool,
    /// First cluster, or 0 if there is none.
    pub first: u32,
    pub size: u32,
    pub timestamp: FatTimestamp,
    /// Whether a move was interrupted, so that the source entry may still exist.
    pub is_moving: bool,
    pub at: SlotLocation,
    /// The slots of the long name.
    pub parts: Vec<SlotLocation, PARTS_MAX>,
}

/// A cursor over a directory's entries.
#[derive(Clone, Debug)]
pub struct DirectoryWalk {
    slots: SlotCursor,
    assembly: LongNameBuilder,
    parts: Vec<SlotLocation, PARTS_MAX>,
}

impl DirectoryWalk {
    /// Walks the directory that starts at cluster `first`.
    pub fn new(first: u32) -> Self {
        Self::resume(SlotCursor::new(first))
    }

    /// Resumes at a position between two entries.
    pub(crate) fn resume(slots: SlotCursor) -> Self {
        Self {
            slots,
            assembly: LongNameBuilder::default(),
            parts: Vec::new(),
        }
    }

    /// The current position.
    pub(crate) const fn slots(&self) -> &SlotCursor {
        &self.slots
    }

    /// Returns the next entry, skipping `.` and `..`; `None` at the end.
    pub fn next_entry(&mut self, fat: &mut FatVolume<'_>) -> Result<Option<FatEntry>, FatAbort> {
        while let Some((at, bytes)) = self.slots.next(fat)? {
            let slot = DirectorySlot::parse(&bytes, fat.geometry.kind);
            if slot == DirectorySlot::End {
                return Ok(None);
            }
            if let Some(item) = self.push_slot(at, slot) {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }

    fn push_slot(&mut self, at: SlotLocation, slot: DirectorySlot) -> Option<FatEntry> {
        let short = match slot {
            DirectorySlot::Long(part) => {
                if part.is_last {
                    self.parts.clear();
                }
                if !self.assembly.push(&part) || self.parts.push(at).is_err() {
                    self.drop_parts();
                }
                return None;
            }
            DirectorySlot::Short(short) if short.name[0] != b'.' => short,
            DirectorySlot::Short(_)
            | DirectorySlot::End
            | DirectorySlot::Free
            | DirectorySlot::Other => {
                self.drop_parts();
                return None;
            }
        };

        if !self.assembly.belongs_to(&short) {
            self.parts.clear();
        }
        let item = FatEntry {
            name: self.assembly.name_of(&short),
            is_directory: short.is_directory,
            is_read_only: short.is_read_only,
            first: short.first,
            size: short.size,
            timestamp: short.timestamp,
            is_moving: short.is_moving,
            at,
            parts: self.parts.clone(),
        };
        self.drop_parts();
        Some(item)
    }

    fn drop_parts(&mut self) {
        self.assembly.clear();
        self.parts.clear();
    }
}

/// Free slots for a new entry, all in one sector.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VacantSlots {
    /// The first slot; `None` if the directory has to grow.
    pub at: Option<SlotLocation>,
    /// The old end marker, if the new entry goes in a later sector. The slots from the marker to the end of the
    /// marker's sector are marked as deleted.
    pub skipped: Option<SlotLocation>,
    /// Whether the slots are past the last entry, so that a new end marker must be written after them.
    pub is_last: bool,
    /// The directory's next sector, if there is one and `is_last` is set.
    pub next: Option<u64>,
    /// The last cluster of the directory; `None` if the directory cannot grow.
    pub tail: Option<u32>,
    pub short: ShortName,
}

/// The result of a name lookup.
#[derive(Clone, Debug)]
pub enum FatLookupResult {
    Present(Box<FatEntry>),
    Absent(VacantSlots),
}

impl FatLookupResult {
    /// Returns the entry's first cluster, or 0 if the entry was not found or has no clusters.
    pub(crate) fn first_cluster(&self) -> u32 {
        match self {
            Self::Present(item) => item.first,
            Self::Absent(_) => 0,
        }
    }
}

/// Looks for a name in one directory.
pub struct FatLookup {
    walk: DirectoryWalk,
    name: LongName,
    /// The number of slots that an entry with this name needs.
    needed: usize,
    exact: Option<ShortName>,
    candidates: [ShortName; SHORT_NAME_CANDIDATES],
    /// A bitmap of the candidate short names that are already in use.
    taken: u32,
    /// The current run of consecutive free slots within one sector.
    run: Option<(SlotLocation, usize)>,
    vacancy: Option<SlotLocation>,
    /// Whether `vacancy` extends past the last entry.
    is_vacancy_last: bool,
    /// The end-of-directory marker.
    end: Option<SlotLocation>,
}

impl FatLookup {
    pub(crate) fn new(directory: u32, name: LongName) -> Self {
        let exact = exact_short_name(&name);
        let parts = match exact {
            Some(_) => 0,
            None => name.part_count(),
        };
        Self {
            walk: DirectoryWalk::new(directory),
            needed: parts + 1,
            exact,
            candidates: short_name_candidates(&name),
            name,
            taken: 0,
            run: None,
            vacancy: None,
            is_vacancy_last: false,
            end: None,
        }
    }

    pub const fn name(&self) -> &LongName {
        &self.name
    }

    pub(crate) fn step(&mut self, fat: &mut FatVolume<'_>) -> Result<FatLookupResult, FatAbort> {
        while let Some((at, bytes)) = self.walk.slots.next(fat)? {
            if let Some(vacancy) = self.vacancy.filter(|_| self.end.is_some()) {
                if at.sector != vacancy.sector {
                    return self.absent(fat.geometry, Some(at.sector));
                }
                continue;
            }

            let slot = match self.end {
                Some(_) => DirectorySlot::End,
                None => DirectorySlot::parse(&bytes, fat.geometry.kind),
            };
            self.track_free_slots(at, slot);
            if let DirectorySlot::Short(short) = slot {
                self.note_short(&short);
            }

            let is_named = |item: &FatEntry| item.name.eq_ignore_case(&self.name);
            let alias = match slot {
                DirectorySlot::Short(short) => {
                    display_name(&short.name, short.lower).eq_ignore_case(&self.name)
                }
                _ => false,
            };
            if let Some(item) = self.walk.push_slot(at, slot)
                && (alias || is_named(&item))
            {
                return Ok(FatLookupResult::Present(Box::new(item)));
            }
        }

        self.absent(fat.geometry, None)
    }

    fn track_free_slots(&mut self, at: SlotLocation, slot: DirectorySlot) {
        if slot == DirectorySlot::End && self.end.is_none() {
            self.end = Some(at);
        }
        if !matches!(slot, DirectorySlot::End | DirectorySlot::Free) {
            self.run = None;
            return;
        }
        let (first, count) = match self.run {
            Some((first, count)) if first.sector == at.sector => (first, count + 1),
            _ => (at, 1),
        };
        self.run = Some((first, count));
        if count == self.needed && self.vacancy.is_none() {
            self.vacancy = Some(first);
            self.is_vacancy_last = self.end.is_some();
        }
    }

    fn note_short(&mut self, short: &ShortEntry) {
        for (index, candidate) in self.candidates.iter().enumerate() {
            self.taken |= u32::from(*candidate == short.name) << index;
        }
    }

    /// Builds the result for a name that was not found. `next_entry` is the sector after the one with the vacant slots.
    fn absent(
        &self,
        geometry: &FatGeometry,
        next: Option<u64>,
    ) -> Result<FatLookupResult, FatAbort> {
        let free = (0..SHORT_NAME_CANDIDATES).find(|index| self.taken >> index & 1 == 0);
        let short = match (self.exact, free) {
            (Some(short), _) => short,
            (None, Some(index)) => self.candidates[index],
            (None, None) => return Err(FatError::NoShortName.into()),
        };

        let is_last = match self.vacancy {
            Some(_) => self.is_vacancy_last,
            None => self.end.is_some(),
        };
        let is_elsewhere = |end: &SlotLocation| {
            self.vacancy
                .is_none_or(|vacancy| vacancy.sector != end.sector)
        };
        let tail = match (self.walk.slots.first, geometry.root) {
            (0, RootDirectory::Sectors { .. }) => None,
            _ => self.walk.slots.chain.map(|chain| chain.cluster),
        };

        Ok(FatLookupResult::Absent(VacantSlots {
            at: self.vacancy,
            skipped: self.end.filter(|end| is_last && is_elsewhere(end)),
            is_last,
            next: next.filter(|_| is_last),
            tail: tail.filter(|_| self.walk.slots.next < SLOTS_MAX),
            short,
        }))
    }
}
