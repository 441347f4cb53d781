//! The chipset's watchdog, which resets a machine that stops feeding it.
//!
//! Invariant: a watchdog is started only with a timeout of at least `TIMEOUT_MIN_MS`, and only if it can be stopped.

mod fch;
mod tco;
mod wdat;

use crate::acpi::{Register, WdatTable};
use crate::pci::config::{ConfigSpace, SharedRegisters};
use alloc::boxed::Box;

/// Far longer than a call of the firmware, or a panic's report with its pause. Some TCO timers count it twice.
const TIMEOUT_MS: u32 = 120_000;
/// A watchdog that cannot count this long is not used.
const TIMEOUT_MIN_MS: u32 = 60_000;

/// Maps this many bytes of registers, in memory or I/O space.
pub type MapRegisters<'a> = &'a dyn Fn(Register, usize) -> Option<SharedRegisters>;

/// No method allocates or takes a lock, so a panic may call them.
pub trait Watchdog: Send + Sync {
    fn name(&self) -> &'static str;
    /// Whether the watchdog has caused the last reset. `start` clears this.
    fn has_fired(&self) -> bool;
    fn start(&self) -> Result<(), &'static str>;
    fn feed(&self);
    fn stop(&self);
}

/// Finds the machine's watchdog. The firmware's table comes first, since it usually describes the same timer.
pub fn find(
    table: Option<&WdatTable>,
    pci: &dyn ConfigSpace,
    map: MapRegisters<'_>,
) -> Option<Box<dyn Watchdog>> {
    if let Some(wdat) = table.and_then(|table| wdat::Wdat::new(table, map)) {
        return Some(Box::new(wdat));
    }
    if let Some(tco) = tco::Tco::find(pci, map) {
        return Some(Box::new(tco));
    }
    Some(Box::new(fch::Fch::find(pci, map)?))
}

#[cfg(test)]
mod tests;
