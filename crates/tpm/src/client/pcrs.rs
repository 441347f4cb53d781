//! Extends PCRs, and reads a consistent set of sixteen.

use super::job::{PcrReport, TpmError, TpmOutput};
use super::procedure::{CommandWriter, LastResponse, Next};
use crate::codec::bank::BankDigests;
use crate::codec::bytes::Malformed;
use crate::codec::pcr::{PcrExtend, PcrRead, PcrSelection, PcrValues};
use alloc::boxed::Box;
use rayos_base::limits::PCRS_SHOWN;

/// PCRs 0 to 15.
pub(crate) const SHOWN: u32 = (1 << PCRS_SHOWN) - 1;
/// Maximum read attempts; reading restarts when a PCR changes.
const READS_MAX: u32 = 8;

pub(crate) struct Extend {
    pub pcr: u32,
    pub digests: BankDigests,
}

impl Extend {
    pub(crate) fn step(&mut self, response: LastResponse<'_>, out: &mut CommandWriter<'_>) -> Next {
        match response {
            None => match self.digests.missing(out.banks) {
                // A bank that is not extended could be extended by anyone later.
                Some(bank) => TpmError::NoDigestFor(bank).into(),
                None => out.with_empty_password(&PcrExtend {
                    pcr: self.pcr,
                    digests: self.digests.only(out.banks),
                }),
            },
            Some(Ok(_)) => Next::End(Ok(TpmOutput::Extended)),
            Some(Err(error)) => error.into(),
        }
    }
}

/// Collects values that belong to the same update counter.
#[derive(Default)]
pub(crate) struct PcrCollector {
    report: PcrReport,
    read_mask: u32,
    restarts: u32,
}

impl PcrCollector {
    /// The next PCRs to read; `None` once all have been read.
    pub(crate) fn missing(&self) -> Option<PcrRead> {
        let missing = SHOWN & !self.read_mask;
        (missing != 0).then_some(PcrRead {
            selection: PcrSelection::sha256(missing),
        })
    }

    pub(crate) fn add(&mut self, parameters: &[u8]) -> Result<(), TpmError> {
        let read = PcrValues::parse(parameters)?;
        let new = read.selection.pcrs;
        if read.selection.algorithm != PcrSelection::sha256(0).algorithm {
            return Err(Malformed("PCR selection").into());
        }
        if new == 0 {
            return Err(TpmError::NoSha256Bank);
        }
        if new & !(SHOWN & !self.read_mask) != 0 {
            return Err(Malformed("PCR selection").into());
        }
        if self.read_mask != 0 && read.update_counter != self.report.update_counter {
            return self.restart();
        }
        self.report.update_counter = read.update_counter;
        let indices = (0..PCRS_SHOWN).filter(|pcr| new & 1 << pcr != 0);
        for (index, value) in indices.zip(&read.values) {
            self.report.values[index] = *value;
        }
        self.read_mask |= new;
        Ok(())
    }

    /// Starts reading again; fails after `READS_MAX` times.
    pub(crate) fn restart(&mut self) -> Result<(), TpmError> {
        self.read_mask = 0;
        self.restarts += 1;
        match self.restarts < READS_MAX {
            true => Ok(()),
            false => Err(TpmError::PcrsChanged),
        }
    }

    pub(crate) const fn report(&self) -> &PcrReport {
        &self.report
    }
}

#[derive(Default)]
pub(crate) struct ReadPcrs(PcrCollector);

impl ReadPcrs {
    pub(crate) fn step(&mut self, response: LastResponse<'_>, out: &mut CommandWriter<'_>) -> Next {
        let added = match response {
            None => Ok(()),
            Some(Ok(parts)) => self.0.add(parts.parameters),
            Some(Err(error)) => Err(error),
        };
        match (added, self.0.missing()) {
            (Err(error), _) => error.into(),
            (Ok(()), Some(read)) => out.without_auth(&read),
            (Ok(()), None) => Next::End(Ok(TpmOutput::Pcrs(Box::new(*self.0.report())))),
        }
    }
}
