//! A short crash record in a firmware variable, which survives a power cut.
//!
//! The firmware's flash wears out, and some machines do not start once it is full. So the variable counts its own
//! writes, and the count starts again only when it is deleted: after `KEPT_FOR` without a panic, or at a shutdown.
//!
//! Limits: `VARIABLE_BYTES_MAX`, and `WRITES_MAX` writes between two deletions.
//! Invariant: a write leaves `RESERVED_BYTES` of the variable store free.

use crate::crash_guard::{self, CrashGuard};
use crate::crc32::crc32;
use crate::fixed::Text;
use crate::last_panic::{LastPanic, PanicRecordWriter, REASON_BYTES_MAX};
use crate::time::{Duration, Instant};
use crate::wall_time::WallTime;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt::{self, Write};

/// The uptime at which the variable is deleted. The logs have had the panic for a long time by then.
pub const KEPT_FOR: Duration = Duration::from_secs(3600);
const VARIABLE_BYTES_MAX: usize = 2048;
/// The crash guard needs two writes for each piece of work that it stops.
const WRITES_MAX: u8 = 8;
/// Linux leaves as much free, because some Samsung laptops do not start with less.
const RESERVED_BYTES: u64 = 5 << 10;
/// Covers the variable's name, and the header that the firmware stores with it.
const OVERHEAD_BYTES: u64 = 128;

/// The variable holds the number of writes in one byte, the crash guard's record, and the crash record.
const GUARD_AT: usize = 1;
const RECORD_AT: usize = GUARD_AT + crash_guard::RECORD_BYTES;

/// The firmware's side of the variable. `None` means that the firmware has failed.
pub trait VariableStore: Send {
    /// A variable that does not exist is empty.
    fn read(&mut self) -> Option<Vec<u8>>;
    /// An empty value deletes the variable. This must not allocate.
    fn write(&mut self, value: &[u8]) -> Option<()>;
    /// The free space for all variables. This must not allocate.
    fn free_bytes(&mut self) -> Option<u64>;
}

pub struct PanicVariable {
    store: Box<dyn VariableStore>,
    /// The number of writes since the last deletion; 0 if the variable does not exist.
    writes: u8,
    /// The `fingerprint` of the panic in the variable.
    saved: Option<[u32; 2]>,
    /// A panic can neither allocate this nor count on a large stack.
    buffer: Box<[u8; VARIABLE_BYTES_MAX]>,
}

/// Two panics are the same if they have the same reason, which includes the place, and teach the guard nothing new.
fn fingerprint(reason: &str, guard: &[u8]) -> [u32; 2] {
    [crc32(reason.as_bytes()), crc32(guard)]
}

impl PanicVariable {
    /// Reads the variable, and loads its crash history into `guard`, if one is given.
    pub fn open(
        mut store: Box<dyn VariableStore>,
        guard: Option<&CrashGuard>,
    ) -> Option<(Self, Option<LastPanic>)> {
        let value = store.read()?;
        let mut variable = Self {
            store,
            // A variable that cannot be parsed may have been written any number of times.
            writes: if value.is_empty() { 0 } else { WRITES_MAX },
            saved: None,
            buffer: Box::new([0; _]),
        };

        let last = value.get(RECORD_AT..).and_then(LastPanic::read);
        if let Some(last) = &last
            && let Some(history) = value[GUARD_AT..].first_chunk()
        {
            variable.writes = value[0].max(1);
            variable.saved = Some(fingerprint(&last.reason, history));
            if let Some(guard) = guard {
                guard.load(history);
            }
        }
        Some((variable, last))
    }

    /// Saves a panic, unless that would harm the flash. The text that `report` writes is cut to fit.
    pub fn maybe_save(
        &mut self,
        when: (Instant, Option<WallTime>),
        core: usize,
        reason: fmt::Arguments<'_>,
        guard: &CrashGuard,
        report: impl FnOnce(&mut dyn Write),
    ) -> bool {
        let history = guard.save();
        let panic = fingerprint(&Text::<REASON_BYTES_MAX>::format(reason), &history);
        if self.writes >= WRITES_MAX || self.saved == Some(panic) {
            return false;
        }

        self.buffer[0] = self.writes + 1;
        self.buffer[GUARD_AT..RECORD_AT].copy_from_slice(&history);
        let mut writer =
            PanicRecordWriter::begin(&mut self.buffer[RECORD_AT..], when, core, reason);
        report(&mut writer);
        let length = RECORD_AT + writer.seal();

        let needed = length as u64 + OVERHEAD_BYTES + RESERVED_BYTES;
        let has_space = self.store.free_bytes().is_some_and(|free| free >= needed);
        has_space && self.store.write(&self.buffer[..length]).is_some()
    }

    /// Deletes the variable if it exists.
    pub fn delete(&mut self) {
        if self.writes > 0 && self.store.write(&[]).is_some() {
            self.writes = 0;
            self.saved = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex, MutexGuard};

    #[derive(Default)]
    struct FlashState {
        value: Vec<u8>,
        free_bytes: Option<u64>,
        writes: usize,
    }

    /// Like the worst firmware, it never reclaims the space of old values.
    #[derive(Clone)]
    struct Flash(Arc<Mutex<FlashState>>);

    impl VariableStore for Flash {
        fn read(&mut self) -> Option<Vec<u8>> {
            Some(self.state().value.clone())
        }

        fn write(&mut self, value: &[u8]) -> Option<()> {
            let mut state = self.state();
            state.free_bytes = state.free_bytes.map(|free| free - value.len() as u64);
            state.value = value.into();
            state.writes += 1;
            Some(())
        }

        fn free_bytes(&mut self) -> Option<u64> {
            self.state().free_bytes
        }
    }

    impl Flash {
        fn new(free_bytes: Option<u64>) -> Self {
            Self(Arc::new(Mutex::new(FlashState {
                free_bytes,
                ..FlashState::default()
            })))
        }

        fn state(&self) -> MutexGuard<'_, FlashState> {
            self.0.lock().unwrap()
        }

        /// Starts a machine whose RAM is empty.
        fn boot(&self) -> (PanicVariable, Option<LastPanic>, CrashGuard) {
            let guard = CrashGuard::new(None);
            let (variable, last) =
                PanicVariable::open(Box::new(self.clone()), Some(&guard)).unwrap();
            (variable, last, guard)
        }

        fn boot_and_panic(&self, reason: &str) -> bool {
            let (mut variable, _, guard) = self.boot();
            panic_with(&mut variable, &guard, reason)
        }
    }

    fn panic_with(variable: &mut PanicVariable, guard: &CrashGuard, reason: &str) -> bool {
        let when = (Instant::ZERO, Some(WallTime::EARLIEST_PLAUSIBLE));
        variable.maybe_save(when, 1, format_args!("{reason}"), guard, |out| {
            out.write_str(&"a frame\n".repeat(1000)).unwrap()
        })
    }

    #[test]
    fn a_panic_can_be_read_after_a_cold_start_until_it_is_deleted() {
        let flash = Flash::new(Some(64 << 10));
        assert!(flash.boot_and_panic("why"));
        assert_eq!(flash.state().value.len(), VARIABLE_BYTES_MAX);

        let (mut variable, last, _) = flash.boot();
        let last = last.unwrap();
        assert_eq!(last.reason.as_str(), "why");
        assert_eq!(last.time, Some(WallTime::EARLIEST_PLAUSIBLE));
        assert!(last.report.starts_with("a frame\n"));

        variable.delete();
        assert_eq!(flash.boot().1, None);
        assert!(flash.boot_and_panic("why"));
    }

    #[test]
    fn a_machine_that_never_panics_never_writes() {
        let flash = Flash::new(Some(64 << 10));
        flash.boot().0.delete();
        assert_eq!(flash.state().writes, 0);
    }

    #[test]
    fn a_crash_loop_does_not_wear_out_the_flash() {
        let flash = Flash::new(Some(1 << 20));
        for _ in 0..100 {
            flash.boot_and_panic(&"the same long reason ".repeat(20));
        }
        assert_eq!(flash.state().writes, 1);

        for round in 0..100 {
            flash.boot_and_panic(&format!("reason {round}"));
        }
        assert_eq!(flash.state().writes, usize::from(WRITES_MAX));
    }

    #[test]
    fn the_store_is_never_filled() {
        let flash = Flash::new(Some(20 << 10));
        for _ in 0..100 {
            flash.boot_and_panic("why");
            flash.boot().0.delete();
        }
        assert!(flash.state().free_bytes >= Some(RESERVED_BYTES));
        assert!(!Flash::new(None).boot_and_panic("the free space is unknown"));
    }

    #[test]
    fn a_damaged_variable_is_deleted_but_not_overwritten() {
        for length in [1, RECORD_AT, VARIABLE_BYTES_MAX] {
            let flash = Flash::new(Some(64 << 10));
            flash.state().value = vec![0; length];
            assert!(!flash.boot_and_panic("why"));
            flash.boot().0.delete();
            assert!(flash.boot_and_panic("why"));
        }
    }

    #[test]
    fn the_crash_guard_ends_a_loop_though_the_ram_is_wiped() {
        let flash = Flash::new(Some(64 << 10));
        let has_run = [(); 3].map(|()| {
            let (mut variable, _, guard) = flash.boot();
            let work = || panic_with(&mut variable, &guard, "a bad entry");
            guard.run(7, &[], work).is_some()
        });
        assert_eq!(has_run, [true, true, false]);
    }
}
