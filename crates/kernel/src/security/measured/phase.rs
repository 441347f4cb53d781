//! The phases of the measured boot, in order.

use rayos_base::time::Instant;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum MeasuredPhase {
        /// The firmware's log is adopted, or its absence is logged.
        Firmware => "firmware",
        /// The command line, and a fingerprint of the access token.
        Configuration => "configuration",
        Kernel => "kernel",
        Ramdisk => "ramdisk",
        Policy => "policy",
        /// Commands are accepted, and workloads can be launched.
        Running => "running",
    }
}

/// When each phase ended; `None` for pending ones.
#[derive(Clone, Copy, Default, Debug)]
pub struct Phases([Option<Instant>; MeasuredPhase::ALL.len()]);

impl Phases {
    pub fn end(&mut self, phase: MeasuredPhase, now: Instant) {
        self.0[phase as usize].get_or_insert(now);
    }

    pub const fn ended(&self, phase: MeasuredPhase) -> Option<Instant> {
        self.0[phase as usize]
    }
}
