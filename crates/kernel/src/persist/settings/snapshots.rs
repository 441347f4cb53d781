//! The log in which a node saves its configuration and state.
//!
//! Everything is logged as one snapshot in several parts, and the newest complete snapshot is used. A power cut
//! therefore never leaves a virtual machine without its network, or a port forward without its firewall rule.

use super::Lookup;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, SavedSettings};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::log::Level;
use rayos_wal::LogArea;

pub(super) const LOG: LogArea = LogArea::small("settings", 24, 1);
pub(super) const TOO_LARGE: &str =
    "the configuration is not saved on this node: its disk is too small";
/// Room that the configuration leaves for the node's state to grow.
const STATE_RESERVE_BYTES: usize = 1024;
const PART_BYTES: usize = 4096;
/// Flags in the first byte of each part of a snapshot.
const FIRST: u8 = 1;
const LAST: u8 = 2;
/// The number of snapshots that must fit in the log. The log has to keep the old snapshot until the new one is
/// complete, and it reclaims space only a part at a time.
const SNAPSHOTS_IN_LOG: u64 = 8;

counters! {
    /// Statistics on saving settings.
    pub struct SaveCounters: "settings" {
        /// Settings snapshots written to disk.
        saves,
        /// Settings snapshots rejected as too large to store.
        saves_refused,
    }
}

#[derive(Default)]
pub(super) struct SnapshotLog {
    /// The snapshot that is on disk or is being written. It may include lists that only another version understands.
    pub saved: SavedSettings,
    pub is_too_large: bool,
    pub counters: SaveCounters,
    is_open: bool,
    unwritten: VecDeque<Vec<u8>>,
    partial: Option<Vec<u8>>,
}

impl SnapshotLog {
    fn replay(&mut self, record: &[u8]) {
        let Some((flags, part)) = record.split_first() else {
            return;
        };
        if flags & FIRST != 0 {
            self.partial = Some(Vec::new());
        }
        self.partial
            .iter_mut()
            .for_each(|it| it.extend_from_slice(part));
        if let Some(bytes) = self.partial.take_if(|_| flags & LAST != 0) {
            self.saved = postcard::from_bytes(&bytes).unwrap_or_default();
        }
    }

    /// Replays the log and appends pending parts; returns whether the log is open.
    pub(super) fn step(&mut self, cx: &mut KernelContext) -> bool {
        let now = cx.now();
        let storage = cx.get_mut::<Storage>();
        let log = storage.step_log(&LOG, now, &mut |_, record| self.replay(record));
        let Some(log) = log.filter(|it| it.is_open()) else {
            if core::mem::take(&mut self.is_open) {
                (self.saved, self.unwritten) = Default::default();
            }
            return false;
        };
        self.is_open = true;
        // If the log is busy, retry in the next tick.
        while self
            .unwritten
            .front()
            .is_some_and(|it| log.append_evicting(it).is_ok())
        {
            self.unwritten.pop_front();
        }
        true
    }

    pub(super) fn is_durable(&self, cx: &KernelContext) -> bool {
        let logs = cx.get::<Storage>().system_disk.logs();
        self.unwritten.is_empty() && logs.is_some_and(|it| it.get(&LOG).is_flushed())
    }

    fn capacity_bytes(cx: &KernelContext) -> usize {
        let log = cx
            .get::<Storage>()
            .system_disk
            .logs()
            .map(|it| it.get(&LOG).view());
        log.map_or(0, |it| {
            (it.area_sectors / SNAPSHOTS_IN_LOG) as usize * SECTOR_BYTES
        })
    }

    /// Returns how much configuration fits into a snapshot beside `state`.
    pub(super) fn free_bytes(cx: &KernelContext, state: &SavedSettings) -> usize {
        let used: usize = state
            .0
            .iter()
            .map(|(name, list)| name.len() + list.len())
            .sum();
        Self::capacity_bytes(cx).saturating_sub(used + STATE_RESERVE_BYTES)
    }

    /// Starts to write a snapshot. Returns `false` if it is too large.
    pub(super) fn write(&mut self, cx: &mut KernelContext, saved: SavedSettings) -> bool {
        let bytes = postcard::to_vec(&saved).unwrap_or_default();
        let was_too_large = core::mem::replace(
            &mut self.is_too_large,
            bytes.len() > Self::capacity_bytes(cx),
        );
        if self.is_too_large {
            self.counters.saves_refused += 1;
            if !was_too_large {
                cx.write_log(Level::Error, "config", format_args!("{TOO_LARGE}"));
            }
            return false;
        }

        if saved == self.saved {
            return true;
        }

        let last = bytes.len().saturating_sub(1) / PART_BYTES;
        let flags = |index| {
            let mut flags = 0;
            if index == 0 {
                flags += FIRST;
            }
            if index == last {
                flags += LAST;
            }
            [flags]
        };
        let parts = bytes.chunks(PART_BYTES).enumerate();
        self.unwritten = parts
            .map(|(index, part)| [&flags(index), part].concat())
            .collect();

        self.saved = saved;
        self.counters.saves += 1;
        self.step(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_used_until_a_newer_one_is_complete() {
        let mut store = SnapshotLog::default();
        for record in [
            &[FIRST, 1, 1, b'b', 2, 7][..],
            &[LAST, 8],
            &[FIRST, 1, 1, b'a'],
        ] {
            store.replay(record);
        }
        assert_eq!(store.saved.0, [("b".into(), [7, 8].into())].into());
        store.replay(&[LAST, 1, 9]);
        assert_eq!(store.saved.0, [("a".into(), [9].into())].into());
    }
}
