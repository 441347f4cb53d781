//! Reads and writes NV indices.
//!
//! The owner's secret never crosses the bus: an HMAC session proves that both sides know
//! it. The session is closed by its last command, or flushed after a failure.

use super::job::{NvData, TpmError, TpmOutput};
use super::procedure::Tpm;
use crate::codec::codes::{ResponseCode, handle};
use crate::codec::nv::{NvDefineSpace, NvPublic, NvRead, NvReadPublic, NvWrite, parse_nv_public};
use crate::codec::packet::{Malformed, TpmCommand};
use crate::codec::session::Authorisation::{self, EmptyPassword};
use crate::codec::session::{Session, StartAuthSession};
use crate::codec::simple::{FlushContext, parse_one_sized};
use crate::limits::TPM_NV_BYTES;
use alloc::boxed::Box;
use rayos_base::token::Secret;

pub(crate) async fn store(
    tpm: &Tpm,
    index: u32,
    owner: Option<Secret>,
    data: &[u8; TPM_NV_BYTES],
) -> Result<TpmOutput, TpmError> {
    let existing = find(tpm, index).await?;
    let public = existing.unwrap_or(NvPublic::owned(index, TPM_NV_BYTES as u16));
    let mut session = OwnerSession::start(tpm, owner, public).await?;
    let is_new = existing.is_none();
    if is_new {
        let request = NvDefineSpace {
            auth_handle: handle::OWNER,
            public,
        };
        session.send(tpm, &request, true).await?;
    }
    let request = NvWrite {
        auth_handle: handle::OWNER,
        index,
        data,
        offset: 0,
    };
    session.send(tpm, &request, false).await?;
    Ok(TpmOutput::NvStored { is_new })
}

async fn find(tpm: &Tpm, index: u32) -> Result<Option<NvPublic>, TpmError> {
    match read_public(tpm, index).await? {
        // An index of another size was not created by this kernel.
        Some(public) if usize::from(public.bytes) != TPM_NV_BYTES => {
            Err(TpmError::Foreign { index })
        }
        public => Ok(public),
    }
}

/// An HMAC session that authorises the owner's commands on one index.
struct OwnerSession {
    session: Session,
    owner: Option<Secret>,
    public: NvPublic,
}

impl OwnerSession {
    async fn start(tpm: &Tpm, owner: Option<Secret>, public: NvPublic) -> Result<Self, TpmError> {
        let nonce = tpm.nonce();
        let is_policy = false;
        let response = tpm.send(&StartAuthSession { nonce, is_policy }).await?;
        let parts = response.parts();
        Ok(Self {
            session: Session::parse(parts.handle, parts.parameters)?,
            owner,
            public,
        })
    }

    /// Sends a command and verifies the HMAC of its response. The session is flushed on error.
    async fn send<'r, R: TpmCommand<'r>>(
        &mut self,
        tpm: &Tpm,
        request: &R,
        is_continued: bool,
    ) -> Result<(), TpmError> {
        let session = &mut self.session;
        let secret = self.owner.as_ref().map_or(&[][..], Secret::expose);
        let authorisation = Authorisation::Session {
            session,
            secret,
            index_name: &self.public.name(),
            nonce: tpm.nonce(),
            is_continued,
        };
        let error = match tpm.send_with(request, authorisation).await {
            Ok(response) if session.verify_response(R::CODE, secret, &response.parts()) => {
                return Ok(());
            }
            Ok(_) => TpmError::Forged,
            Err(error) => error,
        };
        // A failure to close the session does not change the result.
        let handle = session.handle;
        let _ = tpm.send(&FlushContext { handle }).await;
        Err(error)
    }
}

pub(crate) async fn load(tpm: &Tpm, index: u32) -> Result<TpmOutput, TpmError> {
    let public = read_public(tpm, index).await?.filter(|it| it.is_written());
    let public = public.ok_or(TpmError::NotStored { index })?;
    let request = NvRead {
        auth_handle: index,
        index,
        bytes: public.bytes.min(TPM_NV_BYTES as u16),
        offset: 0,
    };
    let response = tpm.send_with(&request, EmptyPassword).await?;
    let data = parse_one_sized(response.parts().parameters, "NV data")?;
    let mut contents: Box<NvData> = Box::default();
    let is_complete = data.len() == usize::from(request.bytes);
    if is_complete && contents.extend_from_slice(data).is_ok() {
        Ok(TpmOutput::NvLoaded(contents))
    } else {
        Err(Malformed("NV data").into())
    }
}

/// Reads the public area of an index; `None` if the index does not exist.
pub(crate) async fn read_public(tpm: &Tpm, index: u32) -> Result<Option<NvPublic>, TpmError> {
    let public = match tpm.send(&NvReadPublic { index }).await {
        Err(TpmError::Refused { code, .. }) if code.without_location() == ResponseCode::HANDLE => {
            return Ok(None);
        }
        response => parse_nv_public(response?.parts().parameters)?,
    };
    if public.index != index {
        return Err(Malformed("NV index").into());
    }
    if public.is_owned() {
        Ok(Some(public))
    } else {
        Err(TpmError::Foreign { index })
    }
}
