//! The phases of the measured boot, in order.

use rayos_base::time::Instant;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MeasuredPhase {
    /// The firmware's log is adopted, or its absence is logged.
    Firmware,
    /// The command line, and a fingerprint of the access token.
    Configuration,
    Kernel,
    Ramdisk,
    Policy,
    /// Commands are accepted, and workloads can be launched.
    Running,
}

impl MeasuredPhase {
    pub const ALL: [Self; 6] = [
        Self::Firmware,
        Self::Configuration,
        Self::Kernel,
        Self::Ramdisk,
        Self::Policy,
        Self::Running,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Firmware => "firmware",
            Self::Configuration => "configuration",
            Self::Kernel => "kernel",
            Self::Ramdisk => "ramdisk",
            Self::Policy => "policy",
            Self::Running => "running",
        }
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
