//! Frees lost clusters: marked as used, but in no file.
//!
//! A round marks the clusters reachable from directories and frees the others. It also truncates chains that extend
//! past the end of their file, finishes interrupted moves and synchronises the table copies. Nothing else may change
//! the volume meanwhile.
//!
//! Limits: a round covers one cluster per bit of the mark bitmap; `DEPTH_MAX` directories deep.
//! Invariants: nothing is freed until all directories have been read without error, so a damaged volume stays as it is.
//! Each step makes at most one change.

use crate::chain::ClusterChain;
use crate::directory::{DirectoryWalk, FatEntry, SlotCursor};
use crate::geometry::{FatGeometry, RootDirectory};
use crate::moving::{end_move, set_parent};
use crate::removal::remove;
use crate::table::{
    FatLink, is_link_split, is_usable, read_link, sector_of_link, set_free_hint, set_link,
    sync_copies,
};
use crate::{CommitStage, FatAbort, FatError, FatVolume};
use alloc::boxed::Box;
use rayos_base::fixed::Vec;

/// Maximum directory depth; a deeper volume is left to `fsck.fat`.
const DEPTH_MAX: usize = 256;
/// The maximum number of clusters or entries scanned in one step.
const SCANS_PER_STEP: u32 = 512;
/// The most FAT sectors that one step changes.
const SECTORS_PER_STEP: usize = 8;

/// The result of a completed reclaim.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ReclaimedClusters {
    /// The number of clusters that were freed.
    pub clusters: u32,
    /// The number of clusters that are now free.
    pub free: u32,
}

pub struct ClusterReclaimer {
    /// The first cluster of this round.
    first: u32,
    tree: Box<Tree>,
    /// The chain that is being marked.
    chain: Option<Marking>,
    /// The number of clusters visited in this round. If it exceeds the volume's total, some chains share clusters.
    marked: u32,
    moved: Option<Move>,
    sweep: Option<Sweep>,
    totals: ReclaimedClusters,
}

#[derive(Clone, Copy)]
struct Marking {
    cluster: u32,
    /// The number of clusters that the file still needs, including this one. `None` keeps the whole chain.
    needed: Option<u32>,
}

#[derive(Clone, Copy)]
struct Sweep {
    next: u32,
    totals: ReclaimedClusters,
}

/// The state of repairing an interrupted move.
struct Move {
    entry: Box<FatEntry>,
    /// The next repair step, or `None` while the old entry is still being searched for.
    repair: Option<MoveRepair>,
}

enum MoveRepair {
    RemoveSource(Box<FatEntry>),
    /// Points the moved directory's `..` at this cluster.
    SetParent(u32),
    End,
}

/// A depth-first walk over all directory entries.
struct Tree {
    walk: DirectoryWalk,
    /// A cursor for each parent directory, positioned just after the subdirectory that is being walked.
    parents: Vec<SlotCursor, DEPTH_MAX>,
}

impl Tree {
    fn new(geometry: &FatGeometry) -> Box<Self> {
        Box::new(Self {
            walk: DirectoryWalk::new(geometry.root_cluster()),
            parents: Vec::new(),
        })
    }

    /// Returns the next entry, or `None` at the end of the tree.
    fn next(&mut self, fat: &mut FatVolume<'_>) -> Result<Option<FatEntry>, FatAbort> {
        loop {
            if let Some(item) = self.walk.next_entry(fat)? {
                return Ok(Some(item));
            }
            match self.parents.pop() {
                Some(slots) => self.walk = DirectoryWalk::resume(slots),
                None => return Ok(None),
            }
        }
    }

    fn enter(&mut self, directory: u32) -> Result<(), FatError> {
        let here = self.walk.slots().clone();
        self.parents
            .push(here)
            .map_err(|_| FatError::ChangeTooLarge)?;
        self.walk = DirectoryWalk::new(directory);
        Ok(())
    }

    /// The first cluster of the current entry's directory; 0 for the root.
    fn parent(&self) -> u32 {
        if self.parents.is_empty() {
            0
        } else {
            self.walk.slots().first_cluster()
        }
    }
}

impl ClusterReclaimer {
    pub(crate) fn new(geometry: &FatGeometry, marks: &mut [u8]) -> Self {
        Self::round(geometry, marks, 2, ReclaimedClusters::default())
    }

    fn round(
        geometry: &FatGeometry,
        marks: &mut [u8],
        first: u32,
        totals: ReclaimedClusters,
    ) -> Self {
        marks.fill(0);
        Self {
            first,
            tree: Tree::new(geometry),
            chain: match geometry.root {
                RootDirectory::Cluster(cluster) => Some(Marking {
                    cluster,
                    needed: None,
                }),
                RootDirectory::Sectors { .. } => None,
            },
            marked: 0,
            moved: None,
            sweep: None,
            totals,
        }
    }

    /// Does a bounded amount of work; returns the result when finished.
    pub(crate) fn step(
        &mut self,
        marks: &mut [u8],
        fat: &mut FatVolume<'_>,
    ) -> Result<Option<ReclaimedClusters>, FatAbort> {
        if let Some(sweep) = self.sweep {
            return self.sweep(sweep, marks, fat);
        }
        for _ in 0..SCANS_PER_STEP {
            let has_changed = match (&self.moved, self.chain) {
                (Some(_), _) => self.finish_move(marks, fat)?,
                (None, Some(chain)) => self.mark(chain, marks, fat)?,
                (None, None) => {
                    self.visit_next_entry(fat)?;
                    false
                }
            };
            if has_changed || self.sweep.is_some() {
                break;
            }
        }
        Ok(None)
    }

    fn visit_next_entry(&mut self, fat: &mut FatVolume<'_>) -> Result<(), FatAbort> {
        let Some(item) = self.tree.next(fat)? else {
            self.sweep = Some(Sweep {
                next: self.first,
                totals: self.totals,
            });
            return Ok(());
        };
        if item.is_moving && item.first != 0 {
            self.moved = Some(Move {
                entry: Box::new(item),
                repair: None,
            });
            self.tree = Tree::new(fat.geometry);
            return Ok(());
        }
        if item.first == 0 && !item.is_directory {
            return Ok(());
        }
        ClusterChain::new(fat.geometry, item.first)?;
        let needed = item.size.div_ceil(fat.geometry.cluster_bytes());
        self.chain = Some(Marking {
            cluster: item.first,
            needed: (!item.is_directory && needed > 0).then_some(needed),
        });
        if item.is_directory {
            self.tree.enter(item.first)?;
        }
        Ok(())
    }

    /// Marks one cluster and moves to the next; returns whether the chain was truncated.
    fn mark(
        &mut self,
        Marking { cluster, needed }: Marking,
        marks: &mut [u8],
        fat: &mut FatVolume<'_>,
    ) -> Result<bool, FatAbort> {
        let broken = || FatAbort::from(FatError::BrokenChain { cluster });
        let next = match read_link(fat, cluster)? {
            FatLink::Next(next) => Some(next),
            FatLink::End => None,
            FatLink::Free | FatLink::Unusable => return Err(broken()),
        };

        // An entry that spans two sectors cannot be changed atomically.
        let may_truncate = !is_link_split(fat.geometry, cluster);
        let is_truncated = needed == Some(1) && next.is_some() && may_truncate;
        if is_truncated {
            set_link(fat, cluster, FatLink::End, CommitStage::Visible)?;
        }

        if let Some((byte, bit)) = self.mark_bit(marks, cluster) {
            if *byte & bit != 0 {
                return Err(broken());
            }
            *byte |= bit;
        }
        self.marked += 1;
        if self.marked > fat.geometry.clusters {
            return Err(broken());
        }

        self.chain = next.filter(|_| !is_truncated).map(|cluster| Marking {
            cluster,
            needed: needed
                .and_then(|needed| needed.checked_sub(1))
                .filter(|it| *it > 0),
        });
        Ok(is_truncated)
    }

    /// The bitmap byte and mask of a cluster, if it belongs to this round.
    fn mark_bit<'m>(&self, marks: &'m mut [u8], cluster: u32) -> Option<(&'m mut u8, u8)> {
        let index = cluster.checked_sub(self.first)?;
        let byte = marks.get_mut(index as usize / 8)?;
        Some((byte, 1 << (index % 8)))
    }

    /// Finds and removes the old entry of an interrupted move; returns whether anything changed.
    fn finish_move(&mut self, marks: &mut [u8], fat: &mut FatVolume<'_>) -> Result<bool, FatAbort> {
        let Some(Move { entry, repair }) = &mut self.moved else {
            return Ok(false);
        };

        match repair {
            Some(MoveRepair::RemoveSource(source)) => {
                remove(fat.sectors, source, CommitStage::Visible)?
            }
            Some(MoveRepair::SetParent(parent)) => set_parent(fat, entry.first, *parent)?,
            Some(MoveRepair::End) => {
                end_move(fat.sectors, entry.at)?;
                *self = Self::round(fat.geometry, marks, self.first, self.totals);
                return Ok(true);
            }
            None => {
                let Some(item) = self.tree.next(fat)? else {
                    *repair = Some(MoveRepair::End);
                    return Ok(false);
                };

                let key = |item: &FatEntry| (item.first, item.size, item.is_directory);
                if key(&item) != key(entry) {
                    if item.is_directory {
                        ClusterChain::new(fat.geometry, item.first)?;
                        self.tree.enter(item.first)?;
                    }
                } else if item.at != entry.at {
                    *repair = Some(MoveRepair::RemoveSource(Box::new(item)));
                } else if item.is_directory {
                    *repair = Some(MoveRepair::SetParent(self.tree.parent()));
                }
                return Ok(false);
            }
        }

        *repair = None;
        Ok(true)
    }

    /// Frees unmarked clusters. Progress is saved only if the call succeeds.
    fn sweep(
        &mut self,
        mut sweep: Sweep,
        marks: &mut [u8],
        fat: &mut FatVolume<'_>,
    ) -> Result<Option<ReclaimedClusters>, FatAbort> {
        let mut changes = 0;
        let mut seen = None;
        for _ in 0..SCANS_PER_STEP {
            let cluster = sweep.next;
            if !fat.geometry.has_cluster(cluster) {
                set_free_hint(fat, sweep.totals.free)?;
                self.sweep = Some(sweep);
                return Ok(Some(sweep.totals));
            }
            let Some((byte, bit)) = self.mark_bit(marks, cluster) else {
                *self = Self::round(fat.geometry, marks, cluster, sweep.totals);
                return Ok(None);
            };

            let is_used = *byte & bit != 0;
            let mut link = read_link(fat, cluster)?;
            let at = sector_of_link(fat.geometry, cluster);
            let mut is_changed = false;
            if seen != Some(at) {
                seen = Some(at);
                is_changed = sync_copies(fat, at)?;
            }

            if matches!(link, FatLink::Next(_) | FatLink::End) && !is_used {
                set_link(fat, cluster, FatLink::Free, CommitStage::After)?;
                sweep.totals.clusters += 1;
                link = FatLink::Free;
                is_changed = true;
            }

            sweep.totals.free +=
                u32::from(link == FatLink::Free && is_usable(fat.geometry, cluster));
            sweep.next += 1;
            changes += usize::from(is_changed);
            if changes >= SECTORS_PER_STEP {
                break;
            }
        }

        self.sweep = Some(sweep);
        Ok(None)
    }
}
