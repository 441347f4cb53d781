//! Extends, reads and quotes PCRs.
//!
//! A quote contains only a digest of the PCRs, so their values are read before and after.
//! Values are returned only if they match the signed digest.

use super::job::{Nonce, PcrReport, QuoteReport, TpmError, TpmOutput};
use super::procedure::{Response, Tpm};
use crate::codec::attest::{CreatePrimary, Quote, QuoteInfo, QuoteKey, SignedQuote};
use crate::codec::packet::Malformed;
use crate::codec::pcr::{BankDigests, BankSet, PcrExtend, PcrRead, PcrSelection, PcrValues};
use crate::codec::session::Authorisation::EmptyPassword;
use crate::codec::simple::FlushContext;
use crate::limits::PCRS_SHOWN;
use alloc::boxed::Box;
use rayos_base::digest::sha256;

/// The selection bitmap of PCRs 0 to 15.
pub(crate) const SHOWN_PCRS_MASK: u32 = (1 << PCRS_SHOWN) - 1;
/// Maximum read attempts; reading restarts when a PCR changes.
const READS_MAX: u32 = 8;

pub(crate) async fn extend(
    tpm: &Tpm,
    pcr: u32,
    digests: &BankDigests,
    active_banks: BankSet,
) -> Result<TpmOutput, TpmError> {
    // Require a digest for every active bank. If a bank were skipped, anyone could later extend it with forged values.
    if let Some(bank) = digests.first_missing_bank(active_banks) {
        return Err(TpmError::NoDigestFor(bank));
    }
    let digests = digests.restricted_to(active_banks);
    tpm.send_with(&PcrExtend { pcr, digests }, EmptyPassword)
        .await?;
    Ok(TpmOutput::Extended)
}

pub(crate) async fn read(tpm: &Tpm) -> Result<TpmOutput, TpmError> {
    let report = *PcrCollector::default().read(tpm).await?;
    Ok(TpmOutput::Pcrs(Box::new(report)))
}

/// Reads the PCRs over several commands, and starts again if the TPM's update counter changes in between.
#[derive(Default)]
pub(crate) struct PcrCollector {
    report: PcrReport,
    read_mask: u32,
    restarts: u32,
}

impl PcrCollector {
    pub(crate) async fn read(&mut self, tpm: &Tpm) -> Result<&PcrReport, TpmError> {
        while self.read_mask != SHOWN_PCRS_MASK {
            let selection = PcrSelection::sha256(SHOWN_PCRS_MASK & !self.read_mask);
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
        if new & !(SHOWN_PCRS_MASK & !self.read_mask) != 0 {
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
        if self.restarts < READS_MAX {
            Ok(())
        } else {
            Err(TpmError::PcrsChanged)
        }
    }
}

pub(crate) async fn quote(tpm: &Tpm, nonce: Nonce) -> Result<TpmOutput, TpmError> {
    let created = tpm.send_with(&CreatePrimary, EmptyPassword).await?;
    // The key must be flushed even if the rest of the response is invalid.
    let result = sign(tpm, &created, nonce).await;
    if let Some(handle) = created.parts().handle {
        // A failure to flush the key does not change the result.
        let _ = tpm.send(&FlushContext { handle }).await;
    }
    result
}

/// Signs the PCRs with the key in `created`. Starts again if the PCRs change during signing.
async fn sign(tpm: &Tpm, created: &Response, nonce: Nonce) -> Result<TpmOutput, TpmError> {
    let key = QuoteKey::parse(created.parts().handle, created.parts().parameters)?;
    let request = Quote {
        key: key.handle,
        nonce: &nonce,
        selection: PcrSelection::sha256(SHOWN_PCRS_MASK),
    };

    let mut before = PcrCollector::default();
    let mut after = PcrCollector::default();
    loop {
        let pcrs = before.read(tpm).await?;
        let response = tpm.send_with(&request, EmptyPassword).await?;
        let quoted = SignedQuote::parse(response.parts().parameters)?;

        let mut report = Box::<QuoteReport>::default();
        let copied = report.message.extend_from_slice(quoted.message);
        let copied = copied.and(report.signature.extend_from_slice(quoted.signature));
        copied.map_err(|_| Malformed("quote"))?;
        let is_stable = pcrs == after.read(tpm).await?;

        let attest = QuoteInfo::parse(quoted.message)?;
        if attest.nonce != request.nonce {
            return Err(Malformed("quote nonce").into());
        }
        if attest.selection != request.selection {
            return Err(Malformed("quote selection").into());
        }

        if is_stable {
            if attest.pcr_digest != sha256(&[pcrs.values.as_flattened()]) {
                return Err(Malformed("quote digest").into());
            }
            report.nonce = nonce;
            report.public = key.public;
            report.pcrs = *pcrs;
            return Ok(TpmOutput::Quote(report));
        }

        before.restart()?;
        after.restart()?;
    }
}
