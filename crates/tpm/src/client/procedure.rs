//! Connects the client with its running procedure.
//!
//! A procedure is an `async fn` that sends one command at a time.

use super::job::{TpmError, TpmJob, TpmOutput};
use super::{nv, pcrs, random, seal};
use crate::codec::codes::CommandCode;
use crate::codec::packet::{self, ResponsePacket, ResponseParts, TpmCommand};
use crate::codec::pcr::BankSet;
use crate::codec::session::Authorisation;
use crate::limits::TPM_MESSAGE_BYTES_MAX;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec;
use core::cell::{Cell, RefCell};
use core::future::poll_fn;
use core::task::Poll;
use rayos_base::digest::{Digest, sha256};

#[derive(Clone, Copy, Debug)]
pub(crate) struct EncodedCommand {
    pub code: CommandCode,
    pub bytes: usize,
    pub response_handles: usize,
    pub retries: u32,
}

/// A well-formed, successful response.
pub(crate) struct Response {
    bytes: Box<[u8]>,
    handles: usize,
}

impl Response {
    pub(crate) fn parse(pending: EncodedCommand, bytes: &[u8]) -> Result<Self, TpmError> {
        let response = ResponsePacket::new_checked(bytes)?;
        if !response.code.is_success() {
            return Err(TpmError::Refused {
                command: pending.code,
                code: response.code,
            });
        }
        response.parts(pending.response_handles)?;
        Ok(Self {
            bytes: bytes.into(),
            handles: pending.response_handles,
        })
    }

    pub(crate) fn parts(&self) -> ResponseParts<'_> {
        let parts = ResponsePacket::new_checked(&self.bytes).and_then(|it| it.parts(self.handles));
        invariant!(ok parts, "`parse` accepted the same bytes")
    }
}

/// A procedure's interface to the TPM. The client takes `command`, stores the TPM's answer in `response`, and then
/// polls the procedure again.
pub(crate) struct Tpm {
    /// The bytes of the last command.
    pub buffer: RefCell<Box<[u8]>>,
    pub command: Cell<Option<EncodedCommand>>,
    pub response: Cell<Option<Result<Response, TpmError>>>,
    seed: Digest,
    nonce_count: Cell<u64>,
}

impl Tpm {
    pub(crate) fn new(seed: Digest) -> Self {
        Self {
            buffer: RefCell::new(vec![0; TPM_MESSAGE_BYTES_MAX].into()),
            command: Cell::new(None),
            response: Cell::new(None),
            seed,
            nonce_count: Cell::new(0),
        }
    }

    /// Sends a command that needs no authorisation.
    pub(crate) async fn send(&self, request: &impl TpmCommand<'_>) -> Result<Response, TpmError> {
        self.send_with(request, Authorisation::None).await
    }

    pub(crate) async fn send_with<'r, R: TpmCommand<'r>>(
        &self,
        request: &R,
        mut authorisation: Authorisation<'_>,
    ) -> Result<Response, TpmError> {
        let bytes = packet::emit(request, &mut authorisation, &mut self.buffer.borrow_mut());
        self.command.set(Some(EncodedCommand {
            code: R::CODE,
            bytes: invariant!(some bytes, "every command fits the buffer"),
            response_handles: R::RESPONSE_HANDLES,
            retries: 0,
        }));
        poll_fn(|_| self.response.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Derives a fresh nonce from the secret seed.
    pub(crate) fn nonce(&self) -> Digest {
        let count = self.nonce_count.get() + 1;
        self.nonce_count.set(count);
        sha256(&[b"rayos tpm nonce", &self.seed, &count.to_be_bytes()])
    }
}

pub(crate) async fn run(
    tpm: Rc<Tpm>,
    job: TpmJob,
    active_banks: BankSet,
) -> Result<TpmOutput, TpmError> {
    match job {
        TpmJob::Extend { pcr, digests } => pcrs::extend(&tpm, pcr, &digests, active_banks).await,
        TpmJob::ReadPcrs => pcrs::read(&tpm).await,
        TpmJob::Random { bytes } => random::read(&tpm, bytes).await,
        TpmJob::Quote { nonce } => pcrs::quote(&tpm, nonce).await,
        TpmJob::NvStore { index, owner, data } => nv::store(&tpm, index, owner, &data).await,
        TpmJob::NvLoad { index } => nv::load(&tpm, index).await,
        TpmJob::Seal { secret, policy } => seal::seal(&tpm, secret, policy).await,
        TpmJob::Unseal { sealed, selection } => seal::unseal(&tpm, &sealed, selection).await,
    }
}
