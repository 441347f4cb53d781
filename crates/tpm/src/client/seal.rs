//! Seals a secret to a PCR policy, and unseals it.
//!
//! The TPM stores nothing: the caller keeps the sealed object. The secret crosses the bus unencrypted.

use super::job::{TpmError, TpmOutput};
use super::procedure::{Response, Tpm};
use crate::codec::packet::Malformed;
use crate::codec::pcr::PcrSelection;
use crate::codec::seal::{Create, CreateStorageKey, Load, PolicyPcr, Unseal, parse_sealed};
use crate::codec::session::Authorisation::{EmptyPassword, Policy};
use crate::codec::session::StartAuthSession;
use crate::codec::simple::{FlushContext, parse_one_sized};
use rayos_base::digest::Digest;

pub(crate) async fn seal(tpm: &Tpm, secret: Digest, policy: Digest) -> Result<TpmOutput, TpmError> {
    let key = tpm.send_with(&CreateStorageKey, EmptyPassword).await?;
    let create = async |parent| {
        let request = Create {
            parent,
            secret,
            policy,
        };
        tpm.send_with(&request, EmptyPassword).await
    };
    let created = with_handle(tpm, key, create).await?;
    Ok(TpmOutput::Sealed(
        parse_sealed(created.parts().parameters)?.into(),
    ))
}

pub(crate) async fn unseal(
    tpm: &Tpm,
    sealed: &[u8],
    selection: PcrSelection,
) -> Result<TpmOutput, TpmError> {
    let sealed = parse_sealed(sealed).map_err(|_| TpmError::NotSealed)?;
    let key = tpm.send_with(&CreateStorageKey, EmptyPassword).await?;
    let load = async |parent| tpm.send_with(&Load { parent, sealed }, EmptyPassword).await;
    let loaded = with_handle(tpm, key, load).await?;
    let open = async |object| {
        let start = StartAuthSession {
            nonce: tpm.nonce(),
            is_policy: true,
        };
        let authorise = async |session| {
            tpm.send(&PolicyPcr { session, selection }).await?;
            tpm.send_with(&Unseal { object }, Policy(session)).await
        };
        with_handle(tpm, tpm.send(&start).await?, authorise).await
    };
    let opened = with_handle(tpm, loaded, open).await?;
    let secret = parse_one_sized(opened.parts().parameters, "secret")?.try_into();
    secret.map(TpmOutput::Unsealed).or(Err(TpmError::NotSealed))
}

/// Runs `work` with the handle in `response`, and then flushes the handle.
async fn with_handle(
    tpm: &Tpm,
    response: Response,
    work: impl AsyncFnOnce(u32) -> Result<Response, TpmError>,
) -> Result<Response, TpmError> {
    let handle = response.parts().handle.ok_or(Malformed("handle"))?;
    let result = work(handle).await;
    // A failure to flush does not change the result.
    let _ = tpm.send(&FlushContext { handle }).await;
    result
}
