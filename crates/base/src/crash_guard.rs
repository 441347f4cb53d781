//! Breaks crash loops: work that crashed the kernel twice is not run again.
//!
//! A kernel that panics or hangs saves the crash counts next to its crash record, and the next boot loads them. A clean
//! reboot clears the counts. This lets an operator retry the work, at the cost of at most two more crashes.

use crate::crc32::crc32;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed, Ordering::SeqCst, compiler_fence};

/// Two crashes are required, because a single crash may be unrelated to the running work.
const CRASHES_MAX: usize = 2;
/// The number of crashes remembered. Clients retry, so a log may hold several entries that crash the kernel.
const HISTORY: usize = 64;
const IDLE: u64 = 0;
/// The size of the saved record, which holds a checksum and the crash history.
pub(crate) const RECORD_BYTES: usize = 4 + 8 * HISTORY;

/// Tracks which work has crashed the kernel. It uses atomics because the panic handler cannot take a lock.
pub struct CrashGuard {
    running: AtomicU64,
    /// IDs of the work that was running in earlier crashes, newest first.
    history: [AtomicU64; HISTORY],
    failpoint: Option<fn(&[u8])>,
}

impl CrashGuard {
    /// Creates a guard. `failpoint` receives the input of all guarded work, so that simulations can inject crashes.
    pub const fn new(failpoint: Option<fn(&[u8])>) -> Self {
        Self {
            running: AtomicU64::new(IDLE),
            history: [const { AtomicU64::new(IDLE) }; HISTORY],
            failpoint,
        }
    }

    /// Runs `work` unless it has crashed too often. `id` must be non-zero and the same in every boot.
    pub fn run<T>(&self, id: u64, input: &[u8], work: impl FnOnce() -> T) -> Option<T> {
        if self.crashes().filter(|it| *it == id).count() >= CRASHES_MAX {
            return None;
        }
        self.running.store(id, Relaxed);
        // An exception or the watchdog may interrupt `work` anywhere, so `running` must be stored first.
        compiler_fence(SeqCst);
        if let Some(failpoint) = self.failpoint {
            failpoint(input);
        }
        let result = work();
        compiler_fence(SeqCst);
        self.running.store(IDLE, Relaxed);
        Some(result)
    }

    fn crashes(&self) -> impl Iterator<Item = u64> {
        let ids = self.history.iter().map(|id| id.load(Relaxed));
        ids.take_while(|id| *id != IDLE)
    }

    /// Encodes the crash history for the next boot, adding the running work as the cause of this crash.
    pub fn save(&self) -> [u8; RECORD_BYTES] {
        let mut record = [0; RECORD_BYTES];
        let (checksum, slots) = record.split_at_mut(4);
        let running = Some(self.running.load(Relaxed)).filter(|id| *id != IDLE);
        let ids = running.into_iter().chain(self.crashes());
        for (slot, id) in slots.as_chunks_mut().0.iter_mut().zip(ids) {
            *slot = id.to_le_bytes();
        }
        checksum.copy_from_slice(&crc32(slots).to_le_bytes());
        record
    }

    /// Loads the crash history from `record`. A record that `save` did not write is ignored.
    pub fn load(&self, record: &[u8; RECORD_BYTES]) {
        let (checksum, slots) = record.split_at(4);
        if checksum == crc32(slots).to_le_bytes() {
            for (id, slot) in self.history.iter().zip(slots.as_chunks().0) {
                id.store(u64::from_le_bytes(*slot), Relaxed);
            }
        }
    }
}
