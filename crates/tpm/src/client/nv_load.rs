//! Reads an NV index.

use super::job::{Answer, NvData, TpmError};
use super::procedure::{Came, Next, Outgoing};
use crate::codec::bytes::Malformed;
use crate::codec::codes::CommandCode;
use crate::codec::nv::{NvPublic, NvRead, NvReadPublic, parse_public};
use crate::codec::packet::ResponseParts;
use crate::codec::response_code::ResponseCode;
use crate::codec::simple::parse_one_sized;
use alloc::boxed::Box;
use rayos_base::limits::TPM_NV_BYTES;

pub struct NvLoad {
    index: u32,
    /// Known once it has been read.
    public: Option<NvPublic>,
}

impl NvLoad {
    pub const fn new(index: u32) -> Self {
        Self {
            index,
            public: None,
        }
    }

    pub fn step(&mut self, came: Came<'_>, out: &mut Outgoing<'_>) -> Next {
        let index = self.index;
        let result = match (came, self.public) {
            (None, _) => return out.plain(&NvReadPublic { index }),
            (Some(came), None) => look_at(index, came),
            (Some(Ok(parts)), Some(public)) => return Next::End(loaded(&parts, &public)),
            (Some(Err(error)), Some(_)) => Err(error),
        };
        match result {
            Ok(None) => TpmError::NotStored { index }.into(),
            Ok(Some(public)) if !public.is_written() => TpmError::NotStored { index }.into(),
            Ok(Some(public)) => {
                self.public = Some(public);
                out.open(&NvRead {
                    by: index,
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

fn loaded(parts: &ResponseParts<'_>, public: &NvPublic) -> Result<Answer, TpmError> {
    let data = parse_one_sized(parts.parameters, "NV data")?;
    let mut kept: Box<NvData> = Box::default();
    let is_whole = data.len() == usize::from(length(public));
    match is_whole && kept.extend_from_slice(data).is_ok() {
        true => Ok(Answer::NvLoaded(kept)),
        false => Err(Malformed("NV data").into()),
    }
}

/// Parses the answer to `NvReadPublic`; `None` if the index does not exist.
pub fn look_at(
    index: u32,
    came: Result<ResponseParts<'_>, TpmError>,
) -> Result<Option<NvPublic>, TpmError> {
    let parts = match came {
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
