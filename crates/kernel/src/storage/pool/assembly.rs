//! Decides which disks make up the pool, and whose table is current.
//!
//! A log that marks a member as stale has data that this member lacks. So a disk that no log marks as stale has all
//! acknowledged data, unless a missing disk has newer information. `docs/guide/volumes.md` explains why.

use rayos_base::limits::DISKS_MAX;
use rayos_volumes::PoolRow;
use rayos_volumes::limits::VOLUME_REPLICAS_MAX;

/// The state replayed from one disk's journal.
#[derive(Clone, Debug)]
pub struct JournalSummary {
    /// The id assigned to the journal at creation.
    pub journal: u64,
    pub generation: u64,
    pub pool: PoolRow,
}

pub type JournalSummaries = [Option<JournalSummary>; DISKS_MAX];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MountDecision {
    /// No journal describes a pool.
    NoPool,
    Mount {
        /// The disk whose table is authoritative.
        source: usize,
        /// The disk of each member that is present.
        members: [Option<usize>; VOLUME_REPLICAS_MAX],
        /// Bitmask of stale members.
        stale: u8,
    },
    /// Missing disks may hold newer data.
    MissingDisks { missing: u32, members: u8 },
    /// Every present disk lacks data that another one has.
    AllStale,
    /// The disks were used independently and have diverged.
    SplitBrain,
}

/// With `allow_degraded`, the pool is mounted even if disks are missing.
pub fn choose(entries: &JournalSummaries, allow_degraded: bool) -> MountDecision {
    let Some(first) = entries.iter().flatten().next() else {
        return MountDecision::NoPool;
    };
    let id = first.pool.id;
    let is_of_pool = |disk: usize| {
        let entry = entries[disk].as_ref().filter(|it| it.pool.id == id)?;
        let is_copy = |other: &JournalSummary| other.journal == entry.journal;
        // Ignore a cloned disk, which has the same journal id as an earlier one.
        (!entries[..disk].iter().flatten().any(is_copy)).then_some(entry)
    };
    let ours = || (0..DISKS_MAX).filter_map(|disk| Some((disk, is_of_pool(disk)?)));
    let marks_stale = |by: &JournalSummary, other: &JournalSummary| {
        let member = by.pool.disks.iter().position(|it| *it == other.journal);
        // A disk that `by` does not list as a member counts as stale.
        member.is_none_or(|member| by.pool.stale >> member & 1 != 0)
    };
    let is_current = |entry: &JournalSummary| !ours().any(|(_, by)| marks_stale(by, entry));
    let current = || ours().filter(|(_, entry)| is_current(entry));
    let Some((source, newest)) = current().max_by_key(|(_, entry)| entry.generation) else {
        return classify_all_stale(&ours);
    };
    let stale = current().fold(0, |bits, (_, entry)| bits | entry.pool.stale);
    let find_member = |member: usize| {
        let journal = newest.pool.disks[member];
        let mut ours = ours();
        ours.find(|(_, entry)| journal != 0 && entry.journal == journal)
    };
    let members: [_; VOLUME_REPLICAS_MAX] =
        core::array::from_fn(|member| find_member(member).map(|(disk, _)| disk));
    let is_missing = |member: &usize| members[*member].is_none() && stale >> *member & 1 == 0;
    let missing = (0..usize::from(newest.pool.members))
        .filter(is_missing)
        .count();
    match missing > 0 && !allow_degraded {
        true => MountDecision::MissingDisks {
            missing: missing as u32,
            members: newest.pool.members,
        },
        false => MountDecision::Mount {
            source,
            members,
            stale,
        },
    }
}

/// Decides the case where every present disk is marked as stale by some log.
fn classify_all_stale<'a, I>(ours: &dyn Fn() -> I) -> MountDecision
where
    I: Iterator<Item = (usize, &'a JournalSummary)>,
{
    let marks_itself_stale = |entry: &JournalSummary| {
        let member = entry.pool.disks.iter().position(|it| *it == entry.journal);
        member.is_none_or(|member| entry.pool.stale >> member & 1 != 0)
    };
    let own = ours().filter(|(_, entry)| !marks_itself_stale(entry));
    // If two disks consider themselves current, they have diverged. If only one does, it was marked by a disk that is
    // itself stale but may have newer data.
    match own.count() > 1 {
        true => MountDecision::SplitBrain,
        false => MountDecision::AllStale,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: u64 = 10;
    const B: u64 = 11;
    const C: u64 = 12;

    fn entry(journal: u64, generation: u64, members: u8, stale: u8) -> JournalSummary {
        JournalSummary {
            journal,
            generation,
            pool: PoolRow {
                id: 1,
                blocks: 1000,
                members,
                stale,
                last_id: 0,
                disks: [A, B, if members > 2 { C } else { 0 }],
            },
        }
    }

    fn chosen(list: &[JournalSummary], allow_degraded: bool) -> MountDecision {
        let mut entries = JournalSummaries::default();
        for (slot, entry) in entries.iter_mut().zip(list) {
            *slot = Some(entry.clone());
        }
        choose(&entries, allow_degraded)
    }

    fn mount(source: usize, members: &[Option<usize>], stale: u8) -> MountDecision {
        let mut all = [None; VOLUME_REPLICAS_MAX];
        all[..members.len()].copy_from_slice(members);
        MountDecision::Mount {
            source,
            members: all,
            stale,
        }
    }

    #[test]
    fn the_current_disk_with_the_highest_generation_wins() {
        let all = [entry(A, 9, 2, 0), entry(B, 10, 2, 0)];
        assert_eq!(chosen(&all, false), mount(1, &[Some(0), Some(1)], 0));
    }

    #[test]
    fn a_stale_disk_never_wins_whatever_its_generation() {
        let all = [entry(A, 12, 2, 0), entry(B, 10, 2, 0b01)];
        assert_eq!(chosen(&all, false), mount(1, &[Some(0), Some(1)], 0b01));
        // The same holds if the disk's own log marks it as stale.
        let all = [entry(A, 12, 2, 0b01), entry(B, 12, 2, 0b01)];
        assert_eq!(chosen(&all, false), mount(1, &[Some(0), Some(1)], 0b01));
    }

    #[test]
    fn one_current_disk_suffices_to_mark_another_as_stale() {
        let all = [
            entry(A, 12, 3, 0),
            entry(B, 12, 3, 0b100),
            entry(C, 12, 3, 0),
        ];
        let MountDecision::Mount { members, stale, .. } = chosen(&all, false) else {
            panic!("it is not mounted");
        };
        assert_eq!((members, stale), ([Some(0), Some(1), Some(2)], 0b100));
    }

    #[test]
    fn a_lone_disk_waits_only_for_disks_that_may_be_newer() {
        let waits = MountDecision::MissingDisks {
            missing: 1,
            members: 2,
        };
        assert_eq!(chosen(&[entry(B, 9, 2, 0)], false), waits);
        assert_eq!(
            chosen(&[entry(B, 9, 2, 0)], true),
            mount(0, &[None, Some(0)], 0)
        );
        let is_newest = entry(B, 9, 2, 0b01);
        assert_eq!(
            chosen(&[is_newest], false),
            mount(0, &[None, Some(0)], 0b01)
        );
        // A disk that marks itself as stale is never used, even with `allow_degraded`.
        for allow_degraded in [false, true] {
            let alone = [entry(B, 9, 2, 0b10)];
            assert_eq!(chosen(&alone, allow_degraded), MountDecision::AllStale);
        }
    }

    #[test]
    fn diverged_disks_are_not_merged() {
        let all = [entry(A, 12, 2, 0b10), entry(B, 15, 2, 0b01)];
        assert_eq!(chosen(&all, true), MountDecision::SplitBrain);
    }

    #[test]
    fn a_disk_of_another_pool_a_copy_and_a_former_member_are_left_out() {
        let mut other = entry(B, 99, 2, 0);
        other.pool.id = 2;
        let all = [entry(A, 9, 2, 0b10), other];
        assert_eq!(chosen(&all, false), mount(0, &[Some(0), None], 0b10));
        let all = [entry(A, 9, 2, 0b10), entry(A, 99, 2, 0)];
        assert_eq!(chosen(&all, false), mount(0, &[Some(0), None], 0b10));
        // Another disk has replaced B.
        let mut newest = entry(A, 9, 2, 0);
        newest.pool.disks[1] = C;
        let mut third = newest.clone();
        third.journal = C;
        let all = [newest, entry(B, 7, 2, 0), third];
        assert_eq!(chosen(&all, false), mount(0, &[Some(0), Some(2)], 0));
        assert_eq!(chosen(&[], true), MountDecision::NoPool);
    }
}
