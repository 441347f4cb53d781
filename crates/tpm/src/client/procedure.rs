//! The interface of procedures: take a response, return the next command.

use super::job::{TpmError, TpmJob, TpmOutput};
use super::nv_load::NvLoad;
use super::nv_write::NvUpdate;
use super::pcrs::{Extend, ReadPcrs};
use super::quote::Quote;
use super::random::Random;
use super::start::Start;
use crate::codec::bank::BankSet;
use crate::codec::codes::CommandCode;
use crate::codec::packet::{self, ResponseParts, TpmCommand};
use crate::codec::session::Authorisation;
use alloc::boxed::Box;
use rayos_base::digest::{Digest, sha256};

/// The response to the last command; `None` at the start.
pub(crate) type LastResponse<'a> = Option<Result<ResponseParts<'a>, TpmError>>;

/// An encoded command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EncodedCommand {
    pub code: CommandCode,
    pub bytes: usize,
    pub response_handles: usize,
}

pub(crate) enum Next {
    Send(EncodedCommand),
    End(Result<TpmOutput, TpmError>),
}

impl From<TpmError> for Next {
    fn from(error: TpmError) -> Self {
        Self::End(Err(error))
    }
}

/// Encodes the commands of a procedure.
pub(crate) struct CommandWriter<'a> {
    pub buffer: &'a mut [u8],
    pub nonces: &'a mut Nonces,
    /// The active banks.
    pub banks: BankSet,
}

impl CommandWriter<'_> {
    pub(crate) fn without_auth<'r, R: TpmCommand<'r>>(&mut self, request: &R) -> Next {
        self.send(request, &mut Authorisation::None)
    }

    /// Writes a command that is authorised with the empty password.
    pub(crate) fn with_empty_password<'r, R: TpmCommand<'r>>(&mut self, request: &R) -> Next {
        self.send(request, &mut Authorisation::EmptyPassword)
    }

    pub(crate) fn send<'r, R: TpmCommand<'r>>(
        &mut self,
        request: &R,
        authorisation: &mut Authorisation<'_>,
    ) -> Next {
        let bytes = packet::emit(request, authorisation, self.buffer);
        invariant!(bytes.is_some(), "a TPM command does not fit its buffer");
        Next::Send(EncodedCommand {
            code: R::CODE,
            bytes: bytes.unwrap_or_default(),
            response_handles: R::RESPONSE_HANDLES,
        })
    }
}

/// A generator of nonces from a secret seed.
pub(crate) struct Nonces {
    seed: Digest,
    used: u64,
}

impl Nonces {
    pub(crate) const fn new(seed: Digest) -> Self {
        Self { seed, used: 0 }
    }

    pub(crate) fn next(&mut self) -> Digest {
        self.used += 1;
        sha256(&[b"rayos tpm nonce", &self.seed, &self.used.to_be_bytes()])
    }
}

/// The running procedure.
pub(crate) enum Procedure {
    Start(Start),
    Extend(Extend),
    ReadPcrs(Box<ReadPcrs>),
    Random(Random),
    Quote(Box<Quote>),
    NvOwned(Box<NvUpdate>),
    NvLoad(NvLoad),
}

impl Procedure {
    pub(crate) fn of(job: TpmJob) -> Self {
        match job {
            TpmJob::Extend { pcr, digests } => Self::Extend(Extend { pcr, digests }),
            TpmJob::ReadPcrs => Self::ReadPcrs(Box::default()),
            TpmJob::Random { bytes } => Self::Random(Random::new(bytes)),
            TpmJob::Quote { nonce } => Self::Quote(Box::new(Quote::new(nonce))),
            TpmJob::NvStore { index, owner, data } => {
                Self::NvOwned(Box::new(NvUpdate::store(index, owner, data)))
            }
            TpmJob::NvLoad { index } => Self::NvLoad(NvLoad::new(index)),
            TpmJob::NvRemove { index, owner } => {
                Self::NvOwned(Box::new(NvUpdate::remove(index, owner)))
            }
        }
    }

    pub(crate) fn step(&mut self, response: LastResponse<'_>, out: &mut CommandWriter<'_>) -> Next {
        match self {
            Self::Start(procedure) => procedure.step(response, out),
            Self::Extend(procedure) => procedure.step(response, out),
            Self::ReadPcrs(procedure) => procedure.step(response, out),
            Self::Random(procedure) => procedure.step(response, out),
            Self::Quote(procedure) => procedure.step(response, out),
            Self::NvOwned(procedure) => procedure.step(response, out),
            Self::NvLoad(procedure) => procedure.step(response, out),
        }
    }
}
