//! Persists the settings of all subsystems on the system disk.
//!
//! All settings are logged as one snapshot in several parts, and the newest complete snapshot is used. A power cut
//! therefore never leaves a virtual machine without its network, or a port forward without its firewall rule.

use crate::storage::Storage;
use crate::subsystem::{KernelContext, SavedSettings, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::time::{Duration, Instant};
use rayos_wal::LogArea;

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["Storage"],
    logs: &[LOG],
    ..SubsystemEntry::with_constructor(|_| Box::<SettingsStore>::default())
};

const LOG: LogArea = LogArea::small("settings", 24, 1);
const PART_BYTES: usize = 4096;
/// Flags in the first byte of each part of a snapshot.
const FIRST: u8 = 1;
const LAST: u8 = 2;
/// Marks a snapshot that consists of named lists. Older kernels did not set this flag, and saved only the list of
/// virtual machines.
const NAMED: u8 = 4;
/// Minimum interval between snapshots, so that a burst of changes is coalesced.
const WRITE_EVERY: Duration = Duration::from_millis(250);
/// The number of snapshots that must fit in the log. The log has to keep the old snapshot until the new one is
/// complete, and it reclaims space only a part at a time.
const SNAPSHOTS_IN_LOG: u64 = 4;

counters! {
    /// Statistics on saving settings.
    struct SaveCounters: "settings" {
        /// Settings snapshots written to disk.
        saves,
        /// Settings snapshots rejected as too large to store.
        saves_refused,
    }
}

#[derive(Default)]
struct SettingsStore {
    /// The snapshot that is on disk or is being written. It may include lists that only a newer kernel understands.
    saved: SavedSettings,
    /// Whether the log is open and the subsystems have restored their lists.
    is_restored: bool,
    is_too_large: bool,
    not_before: Instant,
    unwritten: VecDeque<Vec<u8>>,
    partial: Option<Vec<u8>>,
    counters: SaveCounters,
}

impl SettingsStore {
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
            self.saved = match flags & NAMED {
                0 => SavedSettings([("machines".into(), bytes)].into()),
                _ => postcard::from_bytes(&bytes).unwrap_or_default(),
            };
        }
    }

    /// Replays the log and appends pending parts; returns whether the log is open.
    fn step_log(&mut self, cx: &mut KernelContext) -> bool {
        let (now, storage) = (cx.now(), cx.get_mut::<Storage>());
        let log = storage.step_log(&LOG, now, &mut |_, record| self.replay(record));
        let Some(log) = log.filter(|it| it.is_open()) else {
            if core::mem::take(&mut self.is_restored) {
                (self.saved, self.unwritten) = Default::default();
            }
            return false;
        };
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

    fn collect(&mut self, cx: &KernelContext) {
        let mut saved = self.saved.clone();
        cx.subsystems().for_each(|it| it.save(&mut saved));
        let Some(logs) = cx
            .get::<Storage>()
            .system_disk
            .logs()
            .filter(|_| saved != self.saved)
        else {
            return;
        };
        let bytes = postcard::to_allocvec(&saved).unwrap_or_default();
        let log = logs.get(&LOG).view();
        if bytes.len() as u64 * log.copies * SNAPSHOTS_IN_LOG
            > log.area_sectors * SECTOR_BYTES as u64
        {
            self.counters.saves_refused += 1;
            if !core::mem::replace(&mut self.is_too_large, true) {
                let text =
                    format_args!("not saved: the disk is too small for so many rules and machines");
                cx.write_log(Level::Error, "settings", text);
            }
            return;
        }
        let last = bytes.len().saturating_sub(1) / PART_BYTES;
        let flags = |index| [NAMED + u8::from(index == 0) * FIRST + u8::from(index == last) * LAST];
        let parts = bytes.chunks(PART_BYTES).enumerate();
        self.unwritten = parts
            .map(|(index, part)| [&flags(index), part].concat())
            .collect();
        (self.saved, self.is_too_large) = (saved, false);
        self.counters.saves += 1;
    }
}

impl Subsystem for SettingsStore {
    fn step(&mut self, cx: &mut KernelContext) {
        if !self.step_log(cx) {
            return;
        }
        // Wait for devices, because network settings refer to NICs.
        if !self.is_restored && cx.machine.are_devices_started() {
            cx.for_each_subsystem(|it, cx| it.restore(cx, &self.saved));
            (self.is_restored, cx.is_unsaved) = (true, true);
        }
        if self.next_deadline(cx).is_some_and(|due| due <= cx.now()) {
            (cx.is_unsaved, self.not_before) = (false, cx.now() + WRITE_EVERY);
            self.collect(cx);
            self.step_log(cx);
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        (cx.is_unsaved && self.is_restored && self.unwritten.is_empty()).then_some(self.not_before)
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn quiesce(&mut self) {
        self.not_before = Instant::ZERO;
    }

    fn is_quiesced(&self, cx: &KernelContext) -> bool {
        let logs = cx.get::<Storage>().system_disk.logs();
        let is_durable =
            self.unwritten.is_empty() && logs.is_none_or(|it| it.get(&LOG).is_flushed());
        !self.is_restored || !cx.is_unsaved && is_durable
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.counters.visit(&[], visit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_format_snapshot_is_used_until_a_newer_one_is_complete() {
        let mut store = SettingsStore::default();
        for record in [&[FIRST, 7][..], &[LAST, 8], &[NAMED | FIRST, 1, 1, b'a']] {
            store.replay(record);
        }
        assert_eq!(store.saved.0, [("machines".into(), [7, 8].into())].into());
        store.replay(&[NAMED | LAST, 1, 9]);
        assert_eq!(store.saved.0, [("a".into(), [9].into())].into());
    }
}
