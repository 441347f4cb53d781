//! The bodies of requests and responses, as streams.
//!
//! Limits: an outgoing body buffers `BUFFER_BYTES`. Until it has a head, nothing can drain it, so only the container's
//! memory limits it.

use super::fields::Headers;
use super::{ErrorCode, Once, Shared, share, types};
use crate::connections::WINDOW_BYTES;
use crate::preview2::budget::Reservation;
use crate::preview2::host::{Host, OwnedFd};
use crate::preview2::io::{DynInputStream, DynOutputStream, InputStream, OutputStream};
use crate::preview2::io::{Pollable, Ready, StreamError, StreamResult};
use crate::{WasiContext, WasiResult, WasiStop};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::{replace, take};
use rayos_base::time::{Duration, Instant};
use rayos_http::BodyFraming;
use rayos_http::message::{BodyReader, Fields, LengthMismatch, MessageWriter};
use wasmtime::Result;
use wasmtime::component::Resource;

const BUFFER_BYTES: usize = 2 * WINDOW_BYTES;

/// Reads a body from its connection.
pub struct BodyReceiver {
    /// Released at the end, because a garbage collector may drop the body much later. It is kept while anything is
    /// buffered, so the number of connections limits the buffers.
    fd: Option<Arc<OwnedFd>>,
    reader: BodyReader,
    data: Vec<u8>,
    pub error: Option<ErrorCode>,
    received_bytes: usize,
    /// Whether the program found no data when it last asked.
    is_starved: bool,
    timeout: Option<Duration>,
    deadline: Option<Instant>,
}

impl BodyReceiver {
    pub fn new(fd: &Arc<OwnedFd>, reader: BodyReader, timeout: Option<Duration>) -> Shared<Self> {
        share(Self {
            fd: (!reader.framing.is_done()).then(|| fd.clone()),
            reader,
            data: Vec::new(),
            error: None,
            received_bytes: 0,
            is_starved: false,
            timeout,
            deadline: None,
        })
    }

    /// Whether all of the body has left the connection.
    pub fn is_done(&self) -> bool {
        self.reader.framing.is_done()
    }

    /// Returns the bytes received since the last call, and whether the program waits for more.
    pub fn take_progress(&mut self) -> (usize, bool) {
        (take(&mut self.received_bytes), self.is_starved)
    }

    /// Blocks until there is data, or the body has ended or failed.
    pub fn fill(&mut self, wasi: &mut WasiContext) -> WasiResult {
        let is_waiting = |it: &Self| it.data.is_empty() && it.error.is_none() && !it.is_done();
        if is_waiting(self) {
            self.error = self.receive(wasi).err();
        }
        self.is_starved = is_waiting(self);
        if self.is_starved {
            return Err(WasiStop::Blocked(self.deadline));
        }
        if self.data.is_empty() && !self.reader.has_trailers() {
            self.fd = None;
        }
        Ok(())
    }

    fn receive(&mut self, wasi: &mut WasiContext) -> Result<(), ErrorCode> {
        let connection = self
            .fd
            .as_ref()
            .and_then(|fd| wasi.connection(fd.number).ok());
        let connection = connection.ok_or(ErrorCode::ConnectionTerminated)?;
        let result = self.reader.read(&mut connection.received, &mut self.data);
        result.map_err(|_| ErrorCode::HttpProtocolError)?;
        self.received_bytes += self.data.len();
        if !self.data.is_empty() || self.is_done() {
            self.deadline = None;
        } else if connection.is_ended {
            match (&self.reader.framing, connection.failure) {
                (BodyFraming::Stream, None) => self.reader.framing = BodyFraming::NONE,
                _ if connection.is_outgoing => return Err(ErrorCode::HttpResponseIncomplete),
                _ => return Err(ErrorCode::ConnectionTerminated),
            }
        } else if let Some(timeout) = self.timeout {
            let now = wasi.now();
            if now >= *self.deadline.get_or_insert(now + timeout) {
                return Err(ErrorCode::ConnectionReadTimeout);
            }
        }
        Ok(())
    }

    /// Discards data, and blocks until the body has ended or failed.
    pub fn skip(&mut self, wasi: &mut WasiContext) -> WasiResult {
        loop {
            self.fill(wasi)?;
            if take(&mut self.data).is_empty() {
                return Ok(());
            }
        }
    }
}

impl Ready for Shared<BodyReceiver> {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        self.lock().fill(wasi)
    }
}

impl InputStream for Shared<BodyReceiver> {
    fn read(&mut self, wasi: &mut WasiContext, bytes_max: usize) -> StreamResult<Vec<u8>> {
        let this = &mut *self.lock();
        if this.fill(wasi).is_ok() && this.data.is_empty() {
            return Err(this
                .error
                .clone()
                .map_or(StreamError::Closed, StreamError::Http));
        }
        let rest = this.data.split_off(bytes_max.min(this.data.len()));
        Ok(replace(&mut this.data, rest))
    }
}

/// Holds an outgoing message until the server or the client flushes it.
pub struct BodySender {
    pub writer: MessageWriter,
    /// Why nothing more can be sent.
    pub error: Option<ErrorCode>,
    /// For the body, at its largest.
    buffer_memory: Reservation,
    /// For the head and the trailers.
    pub fields_memory: Reservation,
    size_error: SizeError,
}

pub type SizeError = fn(Option<u64>) -> ErrorCode;

impl BodySender {
    pub fn new(host: &Host, length: Option<u64>, size_error: SizeError) -> Result<Shared<Self>> {
        Ok(share(Self {
            writer: MessageWriter::new(length),
            error: None,
            buffer_memory: host.budget.reserve(0)?,
            fields_memory: host.budget.reserve(size_of::<Self>())?,
            size_error,
        }))
    }

    pub fn finish(&mut self, trailers: Fields) -> Result<(), ErrorCode> {
        self.writer
            .finish(trailers)
            .map_err(|it| self.on_mismatch(it))
    }

    fn on_mismatch(&mut self, LengthMismatch(size): LengthMismatch) -> ErrorCode {
        self.error
            .get_or_insert((self.size_error)(Some(size)))
            .clone()
    }
}

impl Ready for Shared<BodySender> {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        match self.capacity(wasi) {
            Ok(0) => Err(WasiStop::Blocked(None)),
            _ => Ok(()),
        }
    }
}

impl OutputStream for Shared<BodySender> {
    fn capacity(&mut self, _: &mut WasiContext) -> StreamResult<usize> {
        let BodySender { writer, error, .. } = &*self.lock();
        match error {
            Some(error) => Err(StreamError::Http(error.clone())),
            None if !writer.is_open() => Err(StreamError::Closed),
            None if !writer.has_head() => Ok(BUFFER_BYTES),
            None => Ok(BUFFER_BYTES.saturating_sub(writer.buffered_bytes())),
        }
    }

    fn write(&mut self, _: &mut WasiContext, bytes: &[u8]) -> StreamResult<()> {
        let this = &mut *self.lock();
        this.buffer_memory
            .grow_to(this.writer.buffered_bytes() + bytes.len())?;
        this.writer
            .write(bytes)
            .map_err(|it| StreamError::Http(this.on_mismatch(it)))
    }
}

/// A body whose stream can be taken once.
pub struct Body<T> {
    shared: Shared<T>,
    has_stream: bool,
}

pub type IncomingBody = Body<BodyReceiver>;
pub type OutgoingBody = Body<BodySender>;

impl<T> Body<T> {
    pub const fn new(shared: Shared<T>) -> Self {
        Self {
            shared,
            has_stream: true,
        }
    }

    fn take_stream(&mut self) -> Option<Box<Shared<T>>> {
        take(&mut self.has_stream).then(|| Box::new(self.shared.clone()))
    }
}

impl types::HostIncomingBody for Host {
    fn stream(&mut self, this: Resource<IncomingBody>) -> Result<Once<DynInputStream>> {
        let stream = self.table.get_mut(&this)?.take_stream();
        self.push_once(stream.map(|it| it as _))
    }

    fn finish(&mut self, this: Resource<IncomingBody>) -> Result<Resource<FutureTrailers>> {
        let receiver = self.table.delete(this)?.shared;
        Ok(self.table.push(FutureTrailers(Some(receiver)))?)
    }

    fn drop(&mut self, this: Resource<IncomingBody>) -> Result<()> {
        self.delete(this)
    }
}

/// `None` once the program has taken the result.
pub struct FutureTrailers(Option<Shared<BodyReceiver>>);

impl Ready for FutureTrailers {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        self.0.as_ref().map_or(Ok(()), |it| it.lock().skip(wasi))
    }
}

/// `None` while a future is pending, and `Err(())` after its result was taken.
pub type FutureResult<T> = Result<Option<Result<Result<T, ErrorCode>, ()>>>;

impl types::HostFutureTrailers for Host {
    fn subscribe(&mut self, this: Resource<FutureTrailers>) -> Result<Resource<Pollable>> {
        self.subscribe_to(&this)
    }

    fn get(&mut self, this: Resource<FutureTrailers>) -> FutureResult<Option<Headers>> {
        if self.with(|table, wasi| table.get_mut(&this).map(|it| it.ready(wasi).is_err()))?? {
            return Ok(None);
        }
        let Some(receiver) = self.table.get_mut(&this)?.0.take() else {
            return Ok(Some(Err(())));
        };
        let receiver = receiver.lock();
        Ok(Some(Ok(
            match (&receiver.error, receiver.reader.trailers()) {
                (None, Ok(trailers)) => {
                    Ok(trailers.map(|it| self.push_immutable(it)).transpose()?)
                }
                (error, _) => Err(error.clone().unwrap_or(ErrorCode::HttpProtocolError)),
            },
        )))
    }

    fn drop(&mut self, this: Resource<FutureTrailers>) -> Result<()> {
        self.delete(this)
    }
}

impl types::HostOutgoingBody for Host {
    fn write(&mut self, this: Resource<OutgoingBody>) -> Result<Once<DynOutputStream>> {
        let stream = self.table.get_mut(&this)?.take_stream();
        self.push_once(stream.map(|it| it as _))
    }

    fn finish(
        &mut self,
        this: Resource<OutgoingBody>,
        trailers: Option<Headers>,
    ) -> Result<Result<(), ErrorCode>> {
        let sender = self.table.delete(this)?.shared;
        let trailers = trailers.map(|it| self.table.delete(it)).transpose()?;
        let trailers = trailers.map(|it| it.fields).unwrap_or_default();
        sender.lock().fields_memory.grow(2 * trailers.size())?;
        self.with(|_, _| sender.lock().finish(trailers))
    }

    fn drop(&mut self, this: Resource<OutgoingBody>) -> Result<()> {
        self.table.delete(this)?.shared.lock().writer.abort();
        Ok(())
    }
}
