//! Gets a quote: create the key, read, sign, read again, flush the key.
//!
//! A quote contains only a digest of the PCRs, so their values are read before and after.
//! Values are returned only if they match the signed digest.

use super::job::{Nonce, QuoteReport, TpmError, TpmOutput};
use super::pcrs::{PcrCollector, SHOWN};
use super::procedure::{Response, Tpm};
use crate::codec::attest::{Attest, Quote, Quoted};
use crate::codec::bytes::Malformed;
use crate::codec::key::{CreatePrimary, QuoteKey};
use crate::codec::pcr::PcrSelection;
use crate::codec::session::Authorisation::EmptyPassword;
use crate::codec::simple::FlushContext;
use alloc::boxed::Box;
use rayos_base::digest::sha256;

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

/// Signs the PCRs with the key in `created`; starts again if they change meanwhile.
async fn sign(tpm: &Tpm, created: &Response, nonce: Nonce) -> Result<TpmOutput, TpmError> {
    let key = QuoteKey::parse(created.parts().handle, created.parts().parameters)?;
    let request = Quote {
        key: key.handle,
        nonce: &nonce,
        selection: PcrSelection::sha256(SHOWN),
    };
    let (mut before, mut after) = (PcrCollector::default(), PcrCollector::default());
    loop {
        let pcrs = before.read(tpm).await?;
        let response = tpm.send_with(&request, EmptyPassword).await?;
        let quoted = Quoted::parse(response.parts().parameters)?;
        let mut report = Box::<QuoteReport>::default();
        let copied = report.message.extend_from_slice(quoted.message);
        let copied = copied.and(report.signature.extend_from_slice(quoted.signature));
        copied.map_err(|_| Malformed("quote"))?;
        let is_stable = pcrs == after.read(tpm).await?;
        let attest = Attest::parse(quoted.message)?;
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
            (report.nonce, report.public, report.pcrs) = (nonce, key.public, *pcrs);
            return Ok(TpmOutput::Quote(report));
        }
        before.restart()?;
        after.restart()?;
    }
}
