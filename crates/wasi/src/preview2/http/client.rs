//! Outgoing requests, each on a connection of its own.
//!
//! Limits: an instance has `REQUESTS_MAX` in progress.

use super::body::{Body, BodyReceiver, BodySender, FutureResult};
use super::messages::{IncomingResponse, OutgoingRequest, SetResult, method_name};
use super::types::{self, DnsErrorPayload, ErrorCode, Scheme};
use super::{Shared, outgoing_handler, share};
use crate::preview2::budget::{MemoryBudget, OUT_OF_MEMORY};
use crate::preview2::host::{ClosedDescriptors, Host, OwnedFd};
use crate::preview2::io::{Pollable, Ready};
use crate::{Errno, WasiContext, WasiResult, WasiStop};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::task::Poll;
use rayos_base::time::{Duration, Instant};
use rayos_http::message::{Fields, FlushOutcome, HeadReader};
use rayos_http::{StatusCode, Url};
use rayos_socket::packet::Endpoint;
use wasmtime::Result;
use wasmtime::component::Resource;

const REQUESTS_MAX: usize = 128;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// The kernel does not wake a program when a connection slot becomes free.
const SLOT_RETRY: Duration = Duration::from_millis(10);

/// The requests of one instance. They advance whenever it uses the context, so also while it waits for something else.
#[derive(Default)]
pub struct HttpClient {
    requests: Vec<PendingRequest>,
    /// The trace context of the request that the instance handles.
    trace: Fields,
    /// When `step` is due at the latest.
    pub deadline: Option<Instant>,
}

/// Holds `None` once the program has taken the result.
pub type FutureResponse = Shared<Poll<Option<Result<IncomingResponse, ErrorCode>>>>;

struct PendingRequest {
    origin: Url,
    is_head: bool,
    options: RequestOptions,
    stage: Stage,
    deadline: Instant,
    sender: Shared<BodySender>,
    /// `None` once the response has begun. The request's body may go on.
    future: Option<FutureResponse>,
}

enum Stage {
    Resolving,
    WaitingForSlot(IpAddr),
    Connecting(Arc<OwnedFd>, IpAddr),
    Connected(Arc<OwnedFd>, HeadReader),
}

impl HttpClient {
    pub fn inherit_trace(&mut self, headers: &Fields) {
        copy_trace(headers, &mut self.trace);
    }

    pub fn step(
        &mut self,
        wasi: &mut WasiContext,
        closed: &ClosedDescriptors,
        budget: &Arc<MemoryBudget>,
    ) {
        if self.requests.is_empty() {
            return;
        }
        let now = wasi.now();
        self.requests.retain_mut(|request| {
            let result = request.step(now, wasi, closed, budget);
            result
                .map_err(|error| request.fail(error))
                .is_ok_and(|it| it.is_pending())
        });
        let deadlines = self.requests.iter().map(|it| match it.stage {
            Stage::WaitingForSlot(_) => now + SLOT_RETRY,
            _ => it.deadline,
        });
        self.deadline = deadlines.min();
    }
}

/// A `tracestate` belongs to its `traceparent`, so it is not added to another one.
fn copy_trace(from: &Fields, to: &mut Fields) {
    for name in ["traceparent", "tracestate"] {
        if to.has(name) || !from.has(name) {
            return;
        }
        // The values are from valid fields.
        let _ = from.get(name).try_for_each(|value| to.append(name, value));
    }
}

impl PendingRequest {
    fn step(
        &mut self,
        now: Instant,
        wasi: &mut WasiContext,
        closed: &ClosedDescriptors,
        budget: &Arc<MemoryBudget>,
    ) -> Result<Poll<()>, ErrorCode> {
        // Dropping the future cancels the request.
        if self.future.as_ref().map(Arc::strong_count) == Some(1) {
            return Err(ErrorCode::ConnectionTerminated);
        }
        if let Err(WasiStop::Failed(errno)) = self.connect(now, wasi, closed) {
            return Err(self.connect_error(errno, wasi));
        }
        let progress = self.transfer(now, wasi, budget)?;
        match self.stage {
            _ if progress.is_ready() || now < self.deadline => Ok(progress),
            Stage::Resolving => Err(ErrorCode::DnsTimeout),
            Stage::WaitingForSlot(_) => Err(ErrorCode::ConnectionLimitReached),
            Stage::Connecting(..) => Err(ErrorCode::ConnectionTimeout),
            Stage::Connected(..) if self.future.is_some() => Err(ErrorCode::ConnectionReadTimeout),
            Stage::Connected(..) => Err(ErrorCode::ConnectionWriteTimeout),
        }
    }

    fn connect(
        &mut self,
        now: Instant,
        wasi: &mut WasiContext,
        closed: &ClosedDescriptors,
    ) -> WasiResult {
        loop {
            self.stage = match self.stage {
                Stage::Resolving => Stage::WaitingForSlot(match self.origin.address() {
                    Some(address) => address,
                    None => wasi.resolve(&self.origin.host.to_string())?,
                }),
                Stage::WaitingForSlot(address) => {
                    let fd = closed.own(wasi.open_socket().map_err(|_| WasiStop::Blocked(None))?);
                    wasi.connection(fd.number)?.tls_mode = self.origin.tls_mode();
                    Stage::Connecting(fd, address)
                }
                Stage::Connecting(ref fd, address) => {
                    let port = self.origin.port;
                    wasi.connect(fd.number, Endpoint { address, port })?;
                    self.deadline = now + self.options.first_byte.unwrap_or(READ_TIMEOUT);
                    Stage::Connected(fd.clone(), HeadReader::default())
                }
                Stage::Connected(..) => return Ok(()),
            }
        }
    }

    fn connect_error(&self, errno: Errno, wasi: &mut WasiContext) -> ErrorCode {
        let Stage::Connecting(fd, _) = &self.stage else {
            return ErrorCode::DnsError(DnsErrorPayload {
                rcode: None,
                info_code: None,
            });
        };
        // Streams report their failures only as text.
        let failure = wasi.connection(fd.number).ok().and_then(|it| it.failure);
        match (errno, failure) {
            (Errno::Access, _) => ErrorCode::HttpRequestDenied,
            (Errno::NetworkUnreachable, _) => ErrorCode::DestinationIpUnroutable,
            (Errno::TooManyOpen, _) => ErrorCode::ConnectionLimitReached,
            (Errno::NotSupported, _) => ErrorCode::ConfigurationError,
            (_, Some(text)) if text.contains("certificate") => ErrorCode::TlsCertificateError,
            (_, Some(text)) if text.contains("TLS") => ErrorCode::TlsProtocolError,
            _ => ErrorCode::ConnectionRefused,
        }
    }

    /// Is ready when the request is sent and the response has begun.
    fn transfer(
        &mut self,
        now: Instant,
        wasi: &mut WasiContext,
        budget: &Arc<MemoryBudget>,
    ) -> Result<Poll<()>, ErrorCode> {
        let Stage::Connected(fd, reader) = &mut self.stage else {
            return Ok(Poll::Pending);
        };
        let connection = wasi
            .connection(fd.number)
            .map_err(|_| ErrorCode::ConnectionTerminated)?;

        let mut sender = self.sender.lock();
        let queued_bytes = connection.sent.len();
        let flushed = sender.writer.flush(&mut connection.sent);
        if connection.sent.len() > queued_bytes {
            let timeout = self.options.first_byte.filter(|_| self.future.is_some());
            self.deadline = now + timeout.unwrap_or(READ_TIMEOUT);
        }

        if let Some(future) = &self.future {
            let head = reader.read_response(&mut connection.received, self.is_head);
            let head = head.map_err(|error| match error.status {
                StatusCode::HEADERS_TOO_LARGE => ErrorCode::HttpResponseHeaderSectionSize(None),
                StatusCode::NOT_IMPLEMENTED => ErrorCode::HttpResponseTransferCoding(None),
                _ => ErrorCode::HttpProtocolError,
            })?;
            if let Some(head) = head {
                let timeout = self.options.between_bytes.or(Some(READ_TIMEOUT));
                let memory = budget.reserve(head.headers.size());
                let response = IncomingResponse {
                    _memory: memory
                        .map_err(|_| ErrorCode::InternalError(Some(OUT_OF_MEMORY.into())))?,
                    status: head.status,
                    // The copy has no spare capacity, which the server could inflate.
                    headers: head.headers.clone(),
                    body: Some(Body::new(BodyReceiver::new(fd, head.body, timeout))),
                };
                *future.lock() = Poll::Ready(Some(Ok(response)));
                self.future = None;
                self.deadline = now + READ_TIMEOUT;
            } else if connection.is_ended {
                return Err(ErrorCode::ConnectionTerminated);
            }
        }

        match flushed {
            FlushOutcome::Truncated => {
                connection.is_finished = true;
                Err(sender.error.clone().unwrap_or(ErrorCode::HttpProtocolError))
            }
            _ if self.future.is_some() => Ok(Poll::Pending),
            FlushOutcome::Complete { .. } => Ok(Poll::Ready(())),
            _ if connection.is_broken => Err(ErrorCode::ConnectionTerminated),
            _ => Ok(Poll::Pending),
        }
    }

    fn fail(&self, error: ErrorCode) {
        self.sender.lock().error = Some(error.clone());
        if let Some(future) = &self.future {
            *future.lock() = Poll::Ready(Some(Err(error)));
        }
    }
}

impl OutgoingRequest {
    /// Writes the head, and returns where to send it.
    fn start(&mut self, client: &HttpClient) -> Result<Url, ErrorCode> {
        let scheme = match self.scheme {
            Some(Scheme::Http) => "http://",
            Some(Scheme::Https) | None => "https://",
            Some(Scheme::Other(_)) => return Err(ErrorCode::HttpProtocolError),
        };
        let authority = self.authority.as_deref().unwrap_or_default();
        let origin = Url::parse(&[scheme, authority].concat());
        let origin = origin.map_err(|_| ErrorCode::HttpRequestUriInvalid)?;

        let path = self
            .path_with_query
            .as_deref()
            .and_then(|it| it.split('#').next())
            .unwrap_or_default();
        let path = match path.as_bytes() {
            [b'/', ..] | b"*" => path,
            [b'?', ..] | [] => &["/", path].concat(),
            _ => return Err(ErrorCode::HttpRequestUriInvalid),
        };

        let headers = &mut self.message.headers.fields;
        match method_name(&self.method) {
            "CONNECT" => Err(ErrorCode::HttpRequestMethodInvalid),
            _ if !self.message.has_valid_length => Err(ErrorCode::HttpRequestBodySize(None)),
            _ if client.requests.len() >= REQUESTS_MAX => Err(ErrorCode::ConnectionLimitReached),
            method => {
                copy_trace(&client.trace, headers);
                let writer = &mut self.message.sender.lock().writer;
                writer.start_request(method, authority, path, headers);
                Ok(origin)
            }
        }
    }
}

impl outgoing_handler::Host for Host {
    fn handle(
        &mut self,
        request: Resource<OutgoingRequest>,
        options: Option<Options>,
    ) -> Result<Result<Resource<FutureResponse>, ErrorCode>> {
        let now = self.with(|_, wasi| wasi.now())?;
        let mut request = self.table.delete(request)?;
        let options = options.map(|it| self.table.delete(it)).transpose()?;
        let options = options.unwrap_or_default();

        let origin = match request.start(&self.http) {
            Ok(origin) => origin,
            Err(error) => {
                return Ok(Err(request
                    .message
                    .sender
                    .lock()
                    .error
                    .insert(error)
                    .clone()));
            }
        };

        let future = share(Poll::Pending);
        self.http.requests.push(PendingRequest {
            origin,
            is_head: method_name(&request.method) == "HEAD",
            stage: Stage::Resolving,
            deadline: now + options.connect.unwrap_or(CONNECT_TIMEOUT),
            options,
            sender: request.message.into_sender()?,
            future: Some(future.clone()),
        });
        Ok(Ok(self.with(|table, _| table.push(future))??))
    }
}

impl Ready for FutureResponse {
    fn ready(&mut self, _: &mut WasiContext) -> WasiResult {
        let is_ready = self.lock().is_ready();
        if !is_ready {
            return Err(WasiStop::Blocked(None));
        }
        Ok(())
    }
}

impl types::HostFutureIncomingResponse for Host {
    fn subscribe(&mut self, this: Resource<FutureResponse>) -> Result<Resource<Pollable>> {
        self.subscribe_to(&this)
    }

    fn get(&mut self, this: Resource<FutureResponse>) -> FutureResult<Resource<IncomingResponse>> {
        let future = self.with(|table, _| table.get(&this).cloned())??;
        let Poll::Ready(result) = &mut *future.lock() else {
            return Ok(None);
        };
        Ok(Some(match result.take() {
            Some(Ok(response)) => Ok(Ok(self.table.push(response)?)),
            Some(Err(error)) => Ok(Err(error)),
            None => Err(()),
        }))
    }

    fn drop(&mut self, this: Resource<FutureResponse>) -> Result<()> {
        self.delete(this)
    }
}

#[derive(Default)]
pub struct RequestOptions {
    connect: Option<Duration>,
    first_byte: Option<Duration>,
    between_bytes: Option<Duration>,
}

type Options = Resource<RequestOptions>;

macro_rules! timeout_accessors {
    ($field:ident, $get:ident, $set:ident) => {
        fn $get(&mut self, this: Options) -> Result<Option<u64>> {
            Ok(self.table.get(&this)?.$field.map(Duration::as_nanos))
        }

        fn $set(&mut self, this: Options, nanos: Option<u64>) -> SetResult {
            self.table.get_mut(&this)?.$field = nanos.map(Duration::from_nanos);
            Ok(Ok(()))
        }
    };
}

impl types::HostRequestOptions for Host {
    fn new(&mut self) -> Result<Options> {
        Ok(self.table.push(RequestOptions::default())?)
    }

    timeout_accessors! { connect, connect_timeout, set_connect_timeout }
    timeout_accessors! { first_byte, first_byte_timeout, set_first_byte_timeout }
    timeout_accessors! { between_bytes, between_bytes_timeout, set_between_bytes_timeout }

    fn drop(&mut self, this: Options) -> Result<()> {
        self.delete(this)
    }
}
