//! Reads an NV index.

use super::job::{NvData, TpmError, TpmOutput};
use super::procedure::{CommandWriter, LastResponse, Next};
use crate::codec::bytes::Malformed;
use crate::codec::codes::CommandCode;
use crate::codec::nv::{NvPublic, NvRead, NvReadPublic, parse_public};
use crate::codec::packet::ResponseParts;
use crate::codec::response_code::ResponseCode;
use crate::codec::simple::parse_one_sized;
use alloc::boxed::Box;
use rayos_base::limits::TPM_NV_BYTES;

pub(crate) struct NvLoad {
    index: u32,
    /// The public area of the index, once read.
    public: Option<NvPublic>,
}

impl NvLoad {
    pub(crate) const fn new(index: u32) -> Self {
        Self {
            index,
            public: None,
        }
    }

    pub(crate) fn step(&mut self, response: LastResponse<'_>, out: &mut CommandWriter<'_>) -> Next {
        let index = self.index;
        let result = match (response, self.public) {
            (None, _) => return out.without_auth(&NvReadPublic { index }),
            (Some(response), None) => parse_read_public(index, response),
            (Some(Ok(parts)), Some(public)) => return Next::End(loaded(&parts, &public)),
            (Some(Err(error)), Some(_)) => Err(error),
        };
        match result {
            Ok(None) => TpmError::NotStored { index }.into(),
            Ok(Some(public)) if !public.is_written() => TpmError::NotStored { index }.into(),
            Ok(Some(public)) => {
                self.public = Some(public);
                out.with_empty_password(&NvRead {
                    auth_handle: index,
                    index,
                    bytes: length(&public),
                    offset: 0,
                })
            }
            Err(error) => error.into(),
        }
    }
}

fn length(public: &NvPublic) -> u16 {
    public.bytes.min(TPM_NV_BYTES as u16)
}

fn loaded(parts: &ResponseParts<'_>, public: &NvPublic) -> Result<TpmOutput, TpmError> {
    let data = parse_one_sized(parts.parameters, "NV data")?;
    let mut contents: Box<NvData> = Box::default();
    let is_complete = data.len() == usize::from(length(public));
    match is_complete && contents.extend_from_slice(data).is_ok() {
        true => Ok(TpmOutput::NvLoaded(contents)),
        false => Err(Malformed("NV data").into()),
    }
}

/// Parses the response to `NvReadPublic`; `None` if the index does not exist.
pub(crate) fn parse_read_public(
    index: u32,
    response: Result<ResponseParts<'_>, TpmError>,
) -> Result<Option<NvPublic>, TpmError> {
    let parts = match response {
        Ok(parts) => parts,
        Err(TpmError::Refused {
            command: CommandCode::NvReadPublic,
            code,
        }) if code.kind() == ResponseCode::HANDLE => return Ok(None),
        Err(error) => return Err(error),
    };
    let public = parse_public(parts.parameters)?;
    if public.index != index {
        return Err(Malformed("NV index").into());
    }
    match public.is_owned() {
        true => Ok(Some(public)),
        false => Err(TpmError::Foreign { index }),
    }
}
