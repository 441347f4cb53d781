//! A measurement: a PCR, and the event data that is hashed into it.
//!
//! The texts are a contract: `cargo xtask attest` and other verifiers rebuild them.

use super::format::{EV_ACTION, EV_IPL, EV_SEPARATOR};
use super::phase::MeasuredPhase;
use core::fmt;
use rayos_base::boot_inputs::SizedDigest;
use rayos_base::digest::{Digest, Hex};
use rayos_base::fixed::Text;
use rayos_base::subject::Subject;

/// Bytes of event data; the longest text has a digest and a number.
pub const DATA_BYTES_MAX: usize = 160;

/// PCR numbers by purpose.
pub mod pcr {
    pub const FIRMWARE: u8 = 0;
    pub const CONFIGURATION: u8 = 4;
    pub const KERNEL: u8 = 8;
    pub const RAMDISK: u8 = 9;
    pub const POLICY: u8 = 10;
    pub const LAUNCHES: u8 = 11;
    pub const AUDIT: u8 = 12;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Measurement {
    pub pcr: u8,
    pub kind: u32,
    /// Hashed as a whole, so no part of it can be changed later.
    data: Data,
    /// The boot phase that ends when this is logged.
    pub ends: Option<MeasuredPhase>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Data {
    Text(Text<DATA_BYTES_MAX>),
    Separator,
}

impl Measurement {
    pub fn new(pcr: u8, text: fmt::Arguments<'_>) -> Self {
        Self {
            pcr,
            kind: EV_IPL,
            data: Data::Text(Text::format(text)),
            ends: None,
        }
    }

    /// `rayos NAME sha256=DIGEST bytes=BYTES`; a verifier can rebuild it from the file.
    pub fn of(pcr: u8, name: &str, measured: &SizedDigest) -> Self {
        let (digest, bytes) = (Hex(&measured.digest), measured.bytes);
        Self::new(
            pcr,
            format_args!("rayos {name} sha256={digest} bytes={bytes}"),
        )
    }

    /// Like `of`, for an optional input.
    pub fn of_optional(pcr: u8, name: &str, measured: Option<&SizedDigest>) -> Self {
        match measured {
            Some(measured) => Self::of(pcr, name, measured),
            None => Self::new(pcr, format_args!("rayos {name} none")),
        }
    }

    pub fn policy(version: u64, digest: &Digest) -> Self {
        let digest = Hex(digest);
        Self::new(
            pcr::POLICY,
            format_args!("rayos policy sha256={digest} version={version}"),
        )
    }

    /// The launch of a workload.
    pub fn launch(subject: Subject, what: fmt::Arguments<'_>) -> Self {
        Self::new(
            pcr::LAUNCHES,
            format_args!("rayos launch for={subject} {what}"),
        )
    }

    /// An anchor of the audit trail.
    pub fn audit(head: &Digest, entries: u64) -> Self {
        let head = Hex(head);
        Self::new(
            pcr::AUDIT,
            format_args!("rayos audit head={head} entries={entries}"),
        )
    }

    /// The boot path, if the firmware has not logged it.
    pub fn loader(path: &str) -> Self {
        Self {
            kind: EV_ACTION,
            ..Self::new(pcr::FIRMWARE, format_args!("rayos loader {path}"))
        }
    }

    /// Marks the end of the firmware's measurements.
    pub const fn separator(pcr: u8) -> Self {
        Self {
            pcr,
            kind: EV_SEPARATOR,
            data: Data::Separator,
            ends: None,
        }
    }

    pub fn ending(self, phase: MeasuredPhase) -> Self {
        Self {
            ends: Some(phase),
            ..self
        }
    }

    pub fn data(&self) -> &[u8] {
        match &self.data {
            Data::Text(text) => text.as_bytes(),
            Data::Separator => &[0; 4],
        }
    }
}

/// Why something was not measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MeasureError {
    LogFull,
    NoMemory,
    TooMany,
}

impl MeasureError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::LogFull => "the event log is full; reboot to measure anything more",
            Self::NoMemory => "no memory for the event log; see mem",
            Self::TooMany => "too many measurements are pending; try again",
        }
    }
}
