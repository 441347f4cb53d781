//! Writes and removes NV indices, with owner authorisation.
//!
//! The owner's secret never crosses the bus: an HMAC session proves that both sides know
//! it. The session is closed by its last command, or flushed after a failure.

use super::job::{TpmError, TpmOutput};
use super::nv_load::parse_read_public;
use super::procedure::{CommandWriter, LastResponse, Next};
use crate::codec::codes::{CommandCode, handle};
use crate::codec::nv::{NvDefineSpace, NvPublic, NvReadPublic, NvUndefineSpace, NvWrite};
use crate::codec::packet::{ResponseParts, TpmCommand};
use crate::codec::session::{Authorisation, Session, StartAuthSession};
use crate::codec::simple::FlushContext;
use rayos_base::limits::TPM_NV_BYTES;
use rayos_base::token::Secret;

pub(crate) struct NvUpdate {
    stage: Stage,
    public: NvPublic,
    owner: Option<Secret>,
    /// The data to write; `None` to remove the index.
    data: Option<[u8; TPM_NV_BYTES]>,
    is_new: bool,
    /// The session, while it is loaded in the TPM.
    session: Option<Session>,
    result: Result<(), TpmError>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Begin,
    ReadPublic,
    StartSession,
    Define,
    Write,
    Remove,
    Close,
    End,
}

impl NvUpdate {
    pub(crate) const fn store(index: u32, owner: Option<Secret>, data: [u8; TPM_NV_BYTES]) -> Self {
        Self::new(index, owner, Some(data))
    }

    pub(crate) const fn remove(index: u32, owner: Option<Secret>) -> Self {
        Self::new(index, owner, None)
    }

    const fn new(index: u32, owner: Option<Secret>, data: Option<[u8; TPM_NV_BYTES]>) -> Self {
        Self {
            stage: Stage::Begin,
            public: NvPublic::owned(index, TPM_NV_BYTES as u16),
            owner,
            data,
            is_new: false,
            session: None,
            result: Ok(()),
        }
    }

    pub(crate) fn step(&mut self, response: LastResponse<'_>, out: &mut CommandWriter<'_>) -> Next {
        let result = match response {
            None => Ok(Stage::ReadPublic),
            // A failure to close the session does not change the result.
            Some(_) if self.stage == Stage::Close => Ok(Stage::End),
            Some(response) => self.on_response(response),
        };
        self.stage = result.unwrap_or_else(|error| {
            self.result = Err(error);
            Stage::Close
        });
        self.send(out)
    }

    fn send(&mut self, out: &mut CommandWriter<'_>) -> Next {
        let (auth_handle, index) = (handle::OWNER, self.public.index);
        let data = self.data.unwrap_or([0; TPM_NV_BYTES]);
        match self.stage {
            Stage::Begin | Stage::ReadPublic => out.without_auth(&NvReadPublic { index }),
            Stage::StartSession => {
                let nonce = out.nonces.next();
                out.without_auth(&StartAuthSession { nonce })
            }
            Stage::Define => {
                let public = self.public;
                self.authorised(
                    &NvDefineSpace {
                        auth_handle,
                        public,
                    },
                    true,
                    out,
                )
            }
            Stage::Write => {
                let request = NvWrite {
                    auth_handle,
                    index,
                    data: &data,
                    offset: 0,
                };
                self.authorised(&request, false, out)
            }
            Stage::Remove => self.authorised(&NvUndefineSpace { auth_handle, index }, false, out),
            Stage::Close => match self.session.take() {
                Some(session) => out.without_auth(&FlushContext {
                    handle: session.handle,
                }),
                None => self.end(),
            },
            Stage::End => self.end(),
        }
    }

    fn authorised<'r, R: TpmCommand<'r>>(
        &mut self,
        request: &R,
        is_continued: bool,
        out: &mut CommandWriter<'_>,
    ) -> Next {
        let Some(session) = &mut self.session else {
            return self.end();
        };
        let nonce = out.nonces.next();
        let name = self.public.name();
        let mut authorisation = Authorisation::Session {
            session,
            secret: self.owner.as_ref().map_or(&[], Secret::expose),
            index_name: &name,
            nonce,
            is_continued,
        };
        out.send(request, &mut authorisation)
    }

    fn end(&self) -> Next {
        Next::End(self.result.map(|()| match self.data {
            Some(_) => TpmOutput::NvStored {
                is_new: self.is_new,
            },
            None => TpmOutput::NvRemoved,
        }))
    }

    /// Decides on the next stage.
    fn on_response(
        &mut self,
        response: Result<ResponseParts<'_>, TpmError>,
    ) -> Result<Stage, TpmError> {
        match self.stage {
            Stage::ReadPublic => self.on_read_public(response),
            Stage::StartSession => {
                let parts = response?;
                self.session = Some(Session::parse(parts.handle, parts.parameters)?);
                Ok(match (self.data, self.is_new) {
                    (None, _) => Stage::Remove,
                    (Some(_), true) => Stage::Define,
                    (Some(_), false) => Stage::Write,
                })
            }
            Stage::Define => {
                self.check(CommandCode::NvDefineSpace, response)?;
                Ok(Stage::Write)
            }
            Stage::Write => self.check_last(CommandCode::NvWrite, response),
            Stage::Remove => self.check_last(CommandCode::NvUndefineSpace, response),
            Stage::Begin | Stage::Close | Stage::End => Ok(Stage::End),
        }
    }

    fn on_read_public(
        &mut self,
        response: Result<ResponseParts<'_>, TpmError>,
    ) -> Result<Stage, TpmError> {
        let index = self.public.index;
        match parse_read_public(index, response)? {
            // An index of another size was not created by this kernel.
            Some(public) if usize::from(public.bytes) != TPM_NV_BYTES => {
                Err(TpmError::Foreign { index })
            }
            Some(public) => {
                self.public = public;
                Ok(Stage::StartSession)
            }
            None if self.data.is_none() => Err(TpmError::NotStored { index }),
            None => {
                self.is_new = true;
                Ok(Stage::StartSession)
            }
        }
    }

    /// Like `check`, for the last command, which also closes the session.
    fn check_last(
        &mut self,
        code: CommandCode,
        response: Result<ResponseParts<'_>, TpmError>,
    ) -> Result<Stage, TpmError> {
        self.check(code, response)?;
        self.session = None;
        Ok(Stage::End)
    }

    /// Verifies the HMAC of the response.
    fn check(
        &mut self,
        code: CommandCode,
        response: Result<ResponseParts<'_>, TpmError>,
    ) -> Result<(), TpmError> {
        let parts = response?;
        let secret = self.owner.as_ref().map_or(&[][..], Secret::expose);
        let session = self.session.as_mut().ok_or(TpmError::Forged)?;
        match session.verify_response(code, secret, &parts) {
            true => Ok(()),
            false => Err(TpmError::Forged),
        }
    }
}
