//! Which disks hold the subsystems' logs: those of the pool.

use super::journal::{JournalCopy, JournalCopyState};
use super::{DiskPool, MountDecision};
use crate::storage::system_disk::LogDisks;
use alloc::vec;
use alloc::vec::Vec;
use rayos_partition::{DiskLayout, DiskLayouts, LogMirror, MirrorMembers};
use rayos_volumes::{MemberState, PoolFailure, Volumes};

impl DiskPool {
    /// The members that are present, each with its index.
    fn member_layouts(&self) -> impl Iterator<Item = (usize, &DiskLayout)> {
        let copies = self.copies.iter().flatten();
        copies.filter_map(|copy| Some((copy.joined()?.member, &copy.layout)))
    }

    /// The disks of the mounted pool, if one of them is healthy.
    fn mounted_disks(&self, volumes: &Volumes) -> Option<LogDisks> {
        let row = volumes.pool_row()?;
        let mut members = MirrorMembers::default();
        for member in 0..usize::from(row.members) {
            let is_durably_stale = volumes.is_durably_stale(member);
            let layout = self.member_layouts().find(|(index, _)| *index == member);
            let layout = layout.map(|(_, layout)| *layout);
            let layout = layout.filter(|it| it.log.sectors >= row.origin.log_sectors);

            // The lists have room for all disks.
            match (layout, volumes.member_state(member)) {
                // Until a mount has read the headers, it calls even stale members healthy.
                (Some(layout), MemberState::Healthy) if !is_durably_stale => {
                    let _ = members.healthy.push(layout);
                    continue;
                }
                (Some(layout), MemberState::Resyncing) if is_durably_stale => {
                    let _ = members.resyncing.push(layout);
                }
                _ => {}
            }
            members.has_unrecorded_stale |= !is_durably_stale;
        }

        if members.healthy.is_empty() {
            return None;
        }
        let (_, system) = self
            .member_layouts()
            .min_by_key(|(_, it)| it.boot.is_none())?;
        Some(LogDisks {
            members,
            origin: row.origin,
            system: *system,
        })
    }

    /// Where the logs may be opened now, in order of preference. Without a mounted pool, nothing tells whether a
    /// mirror is stale, so only disks that are known to be no mirrors will do, unless an operator consents.
    pub(in crate::storage) fn log_disks(
        &self,
        volumes: &Volumes,
        layouts: &DiskLayouts,
    ) -> Vec<LogDisks> {
        if let Some(disks) = self.mounted_disks(volumes) {
            return vec![disks];
        }
        let copies = || self.copies.iter().flatten();
        let is_trusted = self.allow_degraded || copies().all(JournalCopy::is_replayed);
        if !is_trusted || self.has_mirror(volumes) || self.is_reading(layouts) {
            return Vec::new();
        }
        let is_new_node = copies().all(JournalCopy::is_spare);
        copies()
            .filter(|copy| is_new_node || !copy.is_spare())
            .map(|copy| LogDisks::single(copy.layout))
            .collect()
    }

    fn has_mirror(&self, volumes: &Volumes) -> bool {
        let copies = self.copies.iter().flatten();
        let replayed = copies.filter_map(|copy| match &copy.state {
            JournalCopyState::Open(replay) => replay.pool.as_ref(),
            _ => None,
        });
        replayed
            .chain(volumes.pool_row())
            .any(|row| row.members > 1)
    }

    /// A disk whose logs open only with an operator's consent, because its journal cannot be replayed.
    pub fn unreadable_disk(&self, volumes: &Volumes) -> Option<usize> {
        if self.decision != MountDecision::NoPool || self.has_mirror(volumes) {
            return None;
        }
        let mut copies = self.copies.iter().flatten();
        let copy = copies.find(|it| !it.is_replayed() && !it.is_recovering())?;
        Some(copy.layout.log.disk)
    }

    /// Whether a disk has a pool, or may have one.
    pub fn has_pool_on(&self, disk: usize) -> bool {
        self.copies[disk].as_ref().is_some_and(|it| !it.is_spare())
    }

    /// Tells the pool which members have failed in the mirror, and which still lack the logs.
    pub(in crate::storage) fn follow_mirror(
        &self,
        volumes: &mut Volumes,
        mut mirror: Option<&mut LogMirror>,
    ) {
        let failed = mirror
            .as_mut()
            .map(|it| it.take_failed())
            .unwrap_or_default();
        for (member, layout) in self.member_layouts() {
            let disk = layout.log.disk;
            let is_synced = mirror.as_ref().is_some_and(|it| it.is_synced(disk));
            volumes.set_lacks_logs(member, !is_synced);
            if failed[disk] {
                volumes.fail_member(member);
            }
        }
    }

    /// Tells the mirror the members of the pool.
    pub(in crate::storage) fn update_mirror(&self, volumes: &Volumes, mirror: &mut LogMirror) {
        // A pool that has lost its journal or its members is about to be mounted again.
        let is_lasting =
            |it: PoolFailure| !matches!(it, PoolFailure::Journal | PoolFailure::NoMember);
        mirror.set_pool_stopped(
            !volumes.is_ready() && volumes.view().failure.is_some_and(is_lasting),
        );
        // While the journal of the logs' disk has failed, the pool of an unrelated disk may be mounted.
        let is_related = self
            .member_layouts()
            .any(|(_, it)| mirror.is_synced(it.log.disk));
        if let Some(disks) = self.mounted_disks(volumes)
            && (is_related || mirror.waits_for_pool())
        {
            mirror.follow(&disks.members);
        }
    }
}
