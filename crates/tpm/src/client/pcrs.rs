//! Extends PCRs, and reads a consistent set of sixteen.

use super::job::{PcrReport, TpmError, TpmOutput};
use super::procedure::Tpm;
use crate::codec::bank::{BankDigests, BankSet};
use crate::codec::bytes::Malformed;
use crate::codec::pcr::{PcrExtend, PcrRead, PcrSelection, PcrValues};
use crate::codec::session::Authorisation::EmptyPassword;
use crate::limits::PCRS_SHOWN;
use alloc::boxed::Box;

/// PCRs 0 to 15.
pub(crate) const SHOWN: u32 = (1 << PCRS_SHOWN) - 1;
/// Maximum read attempts; reading restarts when a PCR changes.
const READS_MAX: u32 = 8;

pub(crate) async fn extend(
    tpm: &Tpm,
    pcr: u32,
    digests: &BankDigests,
    active_banks: BankSet,
) -> Result<TpmOutput, TpmError> {
    // A bank that is not extended could be extended by anyone later.
    if let Some(bank) = digests.missing(active_banks) {
        return Err(TpmError::NoDigestFor(bank));
    }
    let digests = digests.only(active_banks);
    tpm.send_with(&PcrExtend { pcr, digests }, EmptyPassword)
        .await?;
    Ok(TpmOutput::Extended)
}

pub(crate) async fn read(tpm: &Tpm) -> Result<TpmOutput, TpmError> {
    let report = *PcrCollector::default().read(tpm).await?;
    Ok(TpmOutput::Pcrs(Box::new(report)))
}

/// Collects values that belong to the same update counter.
#[derive(Default)]
pub(crate) struct PcrCollector {
    report: PcrReport,
    read_mask: u32,
    restarts: u32,
}

impl PcrCollector {
    pub(crate) async fn read(&mut self, tpm: &Tpm) -> Result<&PcrReport, TpmError> {
        while self.read_mask != SHOWN {
            let selection = PcrSelection::sha256(SHOWN & !self.read_mask);
            self.add(tpm.send(&PcrRead { selection }).await?.parts().parameters)?;
        }
        Ok(&self.report)
    }

    fn add(&mut self, parameters: &[u8]) -> Result<(), TpmError> {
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
}
