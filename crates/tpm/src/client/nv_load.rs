//! Reads an NV index.

use super::job::{NvData, TpmError, TpmOutput};
use super::procedure::Tpm;
use crate::codec::bytes::Malformed;
use crate::codec::nv::{NvPublic, NvRead, NvReadPublic, parse_public};
use crate::codec::response_code::ResponseCode;
use crate::codec::session::Authorisation::EmptyPassword;
use crate::codec::simple::parse_one_sized;
use crate::limits::TPM_NV_BYTES;
use alloc::boxed::Box;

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
    match is_complete && contents.extend_from_slice(data).is_ok() {
        true => Ok(TpmOutput::NvLoaded(contents)),
        false => Err(Malformed("NV data").into()),
    }
}

/// Reads the public area of an index; `None` if the index does not exist.
pub(crate) async fn read_public(tpm: &Tpm, index: u32) -> Result<Option<NvPublic>, TpmError> {
    let public = match tpm.send(&NvReadPublic { index }).await {
        Err(TpmError::Refused { code, .. }) if code.kind() == ResponseCode::HANDLE => {
            return Ok(None);
        }
        response => parse_public(response?.parts().parameters)?,
    };
    if public.index != index {
        return Err(Malformed("NV index").into());
    }
    match public.is_owned() {
        true => Ok(Some(public)),
        false => Err(TpmError::Foreign { index }),
    }
}
