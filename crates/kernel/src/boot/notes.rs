//! Log messages of the boot, and the list of missing devices.

use crate::records::LOG;
use rayos_base::fixed::Vec;
use rayos_base::log::Level;
use rayos_platform::arch::clock;

/// Missing devices and features, each with the reason; shown by `status all`.
pub(super) type MissingDevices = Vec<(&'static str, &'static str), 16>;

#[track_caller]
pub(super) fn log(level: Level, text: core::fmt::Arguments<'_>) {
    LOG.write(clock::now(), level, "boot", text);
    super::progress::print_log();
}

pub(super) fn note_missing(missing: &mut MissingDevices, what: &'static str, reason: &'static str) {
    // Log at info level: the banner already lists the faults, so a warning would print it twice.
    log(Level::Info, format_args!("{what} is missing: {reason}"));
    if missing.push((what, reason)).is_err() {
        log(
            Level::Warn,
            format_args!("too many missing devices to list"),
        );
    }
}
