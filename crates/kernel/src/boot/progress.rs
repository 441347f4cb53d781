//! The stages of the boot, and their display for `boot=verbose`.
//!
//! A stage is logged before it starts. A verbose boot prints the log synchronously, so the last line locates a hang.

use super::notes::log;
use super::screen;
use crate::failure::EmergencySerial;
use crate::records::{LOG, TRACE};
use core::fmt::{self, Write};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use rayos_base::log::{Level, Record};
use rayos_base::trace::TraceEventKind;
use rayos_platform::arch::clock;
use rayos_shell::render::EscapedText;

static IS_VERBOSE: AtomicBool = AtomicBool::new(false);
/// The number of the next record to print on each console.
static NEXT_ON_SERIAL: AtomicU64 = AtomicU64::new(0);
static NEXT_ON_SCREEN: AtomicU64 = AtomicU64::new(0);

pub(super) fn stage(name: &str) {
    TRACE.push(clock::now(), 0, TraceEventKind::Boot, clock::ticks(), 0);
    log(Level::Info, format_args!("stage: {name}"));
}

pub(super) fn set_verbose(is_verbose: bool) {
    IS_VERBOSE.store(is_verbose, Relaxed);
}

/// Whether the log is being printed. The shells wait until that ends.
pub(super) fn is_verbose() -> bool {
    IS_VERBOSE.load(Relaxed)
}

/// Makes the screen start again with the first record.
pub(super) fn replay_on_screen() {
    NEXT_ON_SCREEN.store(0, Relaxed);
}

/// Prints the new records of the log, during a verbose boot.
pub(super) fn print_log() {
    if is_verbose() {
        print_from(&NEXT_ON_SERIAL, |line| {
            // The writer never fails.
            let _ = EmergencySerial.write_fmt(line);
        });
        print_from(&NEXT_ON_SCREEN, screen::print);
    }
}

fn print_from(next: &AtomicU64, print: fn(fmt::Arguments<'_>)) {
    LOG.visit_from(next.load(Relaxed), |record| {
        let Record { at, source, .. } = record;
        let level = record.level.name();
        let text = EscapedText(&record.text);
        print(format_args!("{at} {level} {source}: {text}\n"));
        next.store(record.number + 1, Relaxed);
    });
}
