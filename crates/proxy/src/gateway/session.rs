//! Proxies one request to an instance, and its response to the client.
//!
//! Invariant: a request is retried only if it is idempotent or was never sent, and only if no part of a response has
//! reached the client.

use super::idle::IdleConnectionPool;
use super::message::{
    LONG_RESPONSE, MeshRejection, MeshRequest, MeshResponse, ResponseError, read_head,
};
use super::mirror::RequestCopy;
use super::registry::{MeshRegistry, MeshService};
use super::trace::RequestTrace;
use super::{MESH_PORT, MESH_TLS_PORT};
use crate::backend::BackendId;
use crate::pipe::{Pipe, PipeState};
use crate::sessions::{self, SessionPoll};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::span::SpanRecorder;
use rayos_base::time::{Duration, Instant};
use rayos_http::http2::UNPROCESSED_REQUEST_ERROR;
use rayos_http::virtual_hosts::{HTTP_PORT, HTTPS_PORT, is_web_port};
use rayos_http::{AltSvc, BadChunk, BodyFraming, HttpError, ServerConnection, StatusCode};
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams, TlsMode};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a client has to send the head of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// A body transfer without progress is aborted after this time.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Tells a browser to use another connection, if it has shared one among the names of a certificate (RFC 9110, 15.5.20).
const MISDIRECTED: MeshRejection = MeshRejection(
    StatusCode::MISDIRECTED,
    "this connection does not serve that host",
);

pub(crate) enum GatewayStage {
    Reading,
    Choosing,
    Connecting(Upstream, Instant),
    Requesting(Upstream),
    Responding(Upstream, UpstreamResponse),
    /// Both sides have switched to another protocol.
    Upgraded(Upstream, Pipe),
    /// Flush pending output to the client, then close.
    Closing,
}

#[derive(Clone, Copy)]
pub(crate) struct Upstream {
    pub server: StreamId,
    pub backend: BackendId,
    pub is_reused: bool,
}

#[derive(Clone)]
pub(crate) struct UpstreamResponse {
    pub status: u16,
    pub body: BodyFraming,
    pub keeps_alive: bool,
}

pub(crate) struct Session {
    pub client: StreamId,
    peer: IpAddr,
    pub stage: GatewayStage,
    pub pending: Option<ProxiedRequest>,
    trace: Option<RequestTrace>,
    /// A partially received head.
    head_buffer: Vec<u8>,
    /// Pending output, sent to the client before anything else.
    pub out: Vec<u8>,
    out_sent: usize,
    pub active_at: Instant,
}

/// Resources that a session borrows for one step.
pub(crate) struct GatewayContext<'a> {
    pub now: Instant,
    pub registry: &'a mut MeshRegistry,
    pub idle: &'a mut IdleConnectionPool,
    pub spans: &'a mut SpanRecorder,
    pub is_shutting_down: bool,
}

impl sessions::Session for Session {
    fn server(&self) -> Option<StreamId> {
        self.upstream().map(|upstream| upstream.server)
    }
}

impl Session {
    pub(crate) fn new(
        now: Instant,
        client: StreamId,
        peer: Option<IpAddr>,
        head_buffer: Vec<u8>,
    ) -> Self {
        Self {
            client,
            peer: peer.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
            stage: GatewayStage::Reading,
            pending: None,
            trace: None,
            head_buffer,
            out: Vec::new(),
            out_sent: 0,
            active_at: now,
        }
    }

    const fn upstream(&self) -> Option<Upstream> {
        match &self.stage {
            GatewayStage::Connecting(upstream, _)
            | GatewayStage::Requesting(upstream)
            | GatewayStage::Responding(upstream, _)
            | GatewayStage::Upgraded(upstream, _) => Some(*upstream),
            GatewayStage::Reading | GatewayStage::Choosing | GatewayStage::Closing => None,
        }
    }

    /// Returns the number of heap bytes used to buffer message heads.
    pub(crate) fn head_bytes(&self) -> usize {
        let pending = self
            .pending
            .as_ref()
            .map_or(0, |pending| pending.head.capacity());
        pending + self.head_buffer.capacity() + self.out.capacity()
    }

    pub(crate) fn service<'r>(
        &self,
        registry: &'r mut MeshRegistry,
    ) -> Option<&'r mut MeshService> {
        registry.get(self.pending.as_ref()?.service)
    }

    pub(crate) fn step(
        &mut self,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> SessionPoll {
        loop {
            let is_upgraded = matches!(self.stage, GatewayStage::Upgraded(..));
            let is_requesting = matches!(
                self.stage,
                GatewayStage::Connecting(..) | GatewayStage::Requesting(_)
            );
            let is_gone = streams.state(self.client) == StreamState::Closed && !is_upgraded;
            // A service should outlive its requests. If the service is missing anyway, abort the request, which would
            // otherwise never end.
            if is_gone || is_requesting && self.service(cx.registry).is_none() {
                return self.abort(cx, streams);
            }

            let rest = self.out.get(self.out_sent..).unwrap_or_default();
            if !rest.is_empty() {
                let count = streams.write(self.client, rest);
                self.out_sent += count;
                if count > 0 {
                    self.active_at = cx.now;
                } else if cx.now.since(self.active_at) >= STALL_TIMEOUT {
                    return self.abort(cx, streams);
                }
                if self.out_sent < self.out.len() {
                    return SessionPoll::Wait(self.active_at + STALL_TIMEOUT);
                }
            }
            self.out.clear();
            self.out_sent = 0;

            let next = match self.stage {
                GatewayStage::Reading => self.read(cx, streams),
                GatewayStage::Choosing => self.choose(cx, streams),
                GatewayStage::Connecting(upstream, since) => {
                    self.await_server(upstream, since, cx, streams)
                }
                GatewayStage::Requesting(upstream) => self.forward_request(upstream, cx, streams),
                GatewayStage::Responding(..) => self.forward_response(cx, streams),
                GatewayStage::Upgraded(..) => Some(self.relay(cx, streams)),
                GatewayStage::Closing => {
                    self.count_outcome(cx, true);
                    streams.finish(self.client);
                    streams.release(self.client);
                    Some(SessionPoll::Done)
                }
            };
            if let Some(next) = next {
                return next;
            }
        }
    }

    fn read(
        &mut self,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> Option<SessionPoll> {
        let is_encrypted = !streams.has_tls_mode(self.client, &TlsMode::None);
        let port = streams.local(self.client).map(|it| it.port);
        let has_http3 = is_encrypted && matches!(port, Some(MESH_TLS_PORT | HTTPS_PORT));
        let now = cx.now;
        let peer = self.peer;
        let registry = &mut *cx.registry;

        let read = read_head(&mut self.head_buffer, self.client, streams, |bytes| {
            let Some(mut request) = MeshRequest::parse(bytes)? else {
                return Ok(None);
            };
            if is_encrypted {
                request.mark_as_https();
            }

            request.is_for_virtual_host = port.is_none_or(is_web_port);
            if request.is_for_virtual_host && !registry.virtual_hosts.contains(request.host) {
                return Err(MISDIRECTED);
            }
            if port == Some(HTTP_PORT) && registry.https_hosts.covers(request.host) {
                self.out = request.redirect_to_https();
                return Ok(Some((request.length, GatewayStage::Closing)));
            }

            let mut pending = registry.admit(now, &request, peer)?;
            if cx.is_shutting_down {
                pending.http.disable_keep_alive();
            }
            if has_http3 {
                let host = request
                    .header("host")
                    .and_then(|it| str::from_utf8(it).ok());
                pending.alt_svc = host.map(AltSvc::from_host);
            }
            let trace =
                RequestTrace::begin(now, request.traceparent, peer, &pending.head, cx.spans);
            self.trace = Some(trace);
            self.pending = Some(pending);
            Ok(Some((request.length, GatewayStage::Choosing)))
        });

        let deadline = self.active_at + HEAD_TIMEOUT;
        match read {
            Ok(Some(stage)) => {
                self.head_buffer.clear();
                self.stage = stage;
            }
            Ok(None) if streams.state(self.client) == StreamState::Ended => {
                self.stage = GatewayStage::Closing;
            }
            Ok(None) if now < deadline => return Some(SessionPoll::Wait(deadline)),
            Ok(None) => self.reject(MeshRejection(
                StatusCode::REQUEST_TIMEOUT,
                "the request did not arrive within 10 s",
            )),
            Err(rejection) => self.reject(rejection),
        }
        None
    }

    fn choose(
        &mut self,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> Option<SessionPoll> {
        const NO_INSTANCE: MeshRejection = MeshRejection(
            StatusCode::UNAVAILABLE,
            "no instance of the service is available",
        );

        let now = cx.now;
        let service = self.service(cx.registry);
        let (Some(service), Some(pending)) = (service, &mut self.pending) else {
            self.reject(NO_INSTANCE);
            return None;
        };
        let Some(backend) = service.group.choose(now, pending.key, &pending.tried) else {
            service.counters.errors += 1;
            self.reject(NO_INSTANCE);
            return None;
        };

        let address = service.group.backend_mut(backend)?.address;
        if let Some(trace) = &mut self.trace {
            trace.begin_attempt(now, address, &mut pending.head, cx.spans);
        }

        let rules = &service.group.policy;
        let idle = cx
            .idle
            .take((service.id, backend), &rules.tls_mode, streams);
        let server = idle.map_or_else(|| rules.connect(address, Some(self.peer), streams), Ok);

        match server {
            Ok(server) => {
                streams.charge_to(server, self.peer);
                let upstream = Upstream {
                    server,
                    backend,
                    is_reused: idle.is_some(),
                };
                self.stage = match idle {
                    Some(_) => GatewayStage::Requesting(upstream),
                    None => GatewayStage::Connecting(upstream, now),
                };
            }
            Err(ConnectError::Unreachable) => {
                self.retry(backend, "network is unreachable", cx);
            }
            Err(ConnectError::Full) => {
                service.counters.errors += 1;
                service.group.backend_mut(backend)?.on_connection_closed();
                self.reject(MeshRejection(
                    StatusCode::UNAVAILABLE,
                    "this node has reached its connection limit",
                ));
            }
        }
        None
    }

    fn await_server(
        &mut self,
        upstream: Upstream,
        since: Instant,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> Option<SessionPoll> {
        let deadline = since + CONNECT_TIMEOUT;
        let problem = match streams.state(upstream.server) {
            StreamState::Connecting if cx.now < deadline => {
                return Some(SessionPoll::Wait(deadline));
            }
            StreamState::Connecting => "connection timed out",
            StreamState::Closed => streams
                .failure(upstream.server)
                .unwrap_or("connection closed"),
            StreamState::Open | StreamState::Ended => {
                let service = self.service(cx.registry)?;
                service
                    .group
                    .backend_mut(upstream.backend)?
                    .counters
                    .connections += 1;
                self.stage = GatewayStage::Requesting(upstream);
                return None;
            }
        };

        drop_server(upstream, streams);
        self.retry(upstream.backend, problem, cx);
        None
    }

    /// Sends the request and waits for the response head.
    fn forward_request(
        &mut self,
        upstream: Upstream,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> Option<SessionPoll> {
        let now = cx.now;
        let server = upstream.server;
        let pending = self.pending.as_mut()?;
        let Ok(forwarded) = pending.forward(self.client, upstream, cx.registry, streams) else {
            self.release_upstream(upstream, cx, streams);
            self.reject(MeshRejection(
                StatusCode::BAD_REQUEST,
                "the body is malformed",
            ));
            return None;
        };
        if forwarded > 0 {
            pending.has_sent_body = true;
            // The response timeout starts once the instance has the request.
            pending.since = now;
            self.active_at = now;
        }

        let has_more = forwarded > 0 && !pending.http.body.is_done();
        let awaits_body = !pending.http.body.is_done() && streams.readable(self.client).is_empty();
        if awaits_body && streams.state(self.client) != StreamState::Open {
            self.release_upstream(upstream, cx, streams);
            self.reject(MeshRejection(
                StatusCode::BAD_REQUEST,
                "the request ended before its body did",
            ));
            return None;
        }

        let pending = self.pending.as_ref()?;
        let out = &mut self.out;
        let read = read_head(&mut self.head_buffer, server, streams, |bytes| {
            let Some(response) = MeshResponse::parse(bytes, pending.http.is_head())? else {
                return Ok(None);
            };
            let connection = match response.status {
                101 if !pending.upgrades => {
                    return Err(ResponseError::Invalid(
                        "it switched protocols without being asked",
                    ));
                }
                100..200 => "",
                _ if matches!(response.body, BodyFraming::Stream) => "Connection: close\r\n",
                _ => pending.http.connection_header(),
            };
            match pending.alt_svc {
                Some(it) => response.write_head(&[connection, &it.header_line()].concat(), out),
                None => response.write_head(connection, out),
            }
            let found = UpstreamResponse {
                status: response.status,
                body: response.body.clone(),
                keeps_alive: response.keeps_alive,
            };
            Ok(Some((response.length, found)))
        });

        let may_retry = pending.may_retry();
        let since = pending.since;
        let service = self.service(cx.registry)?;
        let deadline = since + service.settings.timeout;
        // Consult only the health checks, not the breaker: other requests' failures do not mean that this one fails.
        let is_dead = !service
            .group
            .backend_mut(upstream.backend)?
            .health
            .is_healthy;
        let is_over = has_peer_finished(server, streams);

        let problem = match read {
            Ok(Some(response)) => {
                self.head_buffer.clear();
                self.on_head(upstream, response, cx, streams);
                return None;
            }
            // The response exceeded this node's own limit, so it does not count as a failure of the instance.
            Err(ResponseError::TooLong) => {
                service.counters.errors += 1;
                self.release_upstream(upstream, cx, streams);
                self.reject(MeshRejection(StatusCode::BAD_GATEWAY, LONG_RESPONSE));
                return None;
            }
            Err(ResponseError::Invalid(why)) => why,
            Ok(None) if is_over => streams
                .failure(server)
                .unwrap_or("the connection ended without an answer"),
            Ok(None) if is_dead && may_retry => "it has become unhealthy",
            Ok(None) if has_more => return Some(SessionPoll::Again),
            Ok(None) if now < deadline => return Some(SessionPoll::Wait(deadline)),
            Ok(None) if awaits_body => {
                self.release_upstream(upstream, cx, streams);
                self.reject(MeshRejection(
                    StatusCode::REQUEST_TIMEOUT,
                    "the body did not arrive in time",
                ));
                return None;
            }
            Ok(None) => {
                drop_server(upstream, streams);
                service.counters.errors += 1;
                let group = &mut service.group;
                group.backend_mut(upstream.backend)?.on_connection_closed();
                group.on_failure(now, upstream.backend, "no answer in time");
                self.reject(MeshRejection(
                    StatusCode::GATEWAY_TIMEOUT,
                    "the service did not answer in time",
                ));
                return None;
            }
        };

        let was_closing =
            streams.failure(server) == Some(UNPROCESSED_REQUEST_ERROR) && now < deadline;
        drop_server(upstream, streams);
        if (upstream.is_reused || was_closing) && self.head_buffer.is_empty() && may_retry {
            // The connection was closed before the request arrived, which is not a failure.
            self.on_upstream_closed(upstream, cx);
            self.pending.as_mut()?.sent = 0;
            self.stage = GatewayStage::Choosing;
        } else {
            self.retry(upstream.backend, problem, cx);
        }
        None
    }

    /// Records an instance's failure and retries if allowed. The client has received nothing yet.
    pub(crate) fn retry(&mut self, id: BackendId, why: &str, cx: &mut GatewayContext<'_>) {
        if let Some(trace) = &mut self.trace {
            trace.fail_attempt(cx.now, why, cx.spans);
        }

        let Some(service) = self.service(cx.registry) else {
            self.stage = GatewayStage::Closing;
            return;
        };
        service.group.on_refused(cx.now, id, why);
        let pending = invariant!(some &mut self.pending, "a service was found without a request");
        let may_retry = pending.may_retry();
        pending.tried.push(id);
        pending.sent = 0;
        self.head_buffer.clear();
        if may_retry && service.budget.try_spend() {
            service.counters.retries += 1;
            self.stage = GatewayStage::Choosing;
        } else {
            service.counters.errors += 1;
            self.reject(MeshRejection(
                StatusCode::BAD_GATEWAY,
                "the instance failed; the request was not repeated, because it may have taken effect",
            ));
        }
    }

    fn reject(&mut self, MeshRejection(status, message): MeshRejection) {
        self.out = ServerConnection::default().reject(HttpError { status, message }, "");
        self.out_sent = 0;
        self.stage = GatewayStage::Closing;
        if let Some(trace) = &mut self.trace {
            trace.status = Some(status.code());
            trace.error = (status.code() >= 500).then_some(message);
        }
    }

    /// Ends the spans of the request, unless they have ended.
    pub(crate) fn end_trace(&mut self, cx: &mut GatewayContext<'_>) {
        if let (Some(trace), Some(pending)) = (&self.trace, &self.pending) {
            trace.end(cx.now, pending, cx.registry, cx.spans);
        }
        self.trace = None;
    }

    const fn trace_status(&mut self, status: u16) {
        if let Some(trace) = &mut self.trace {
            trace.status = Some(status);
        }
    }

    /// Counts the first outcome of a request for its route.
    fn count_outcome(&mut self, cx: &mut GatewayContext<'_>, is_error: bool) {
        if let Some(pending) = &mut self.pending
            && let Some(route) = pending.route.take()
            && let Some(stats) = cx.registry.route_stats(route)
        {
            stats.errors += u64::from(is_error);
            stats.latency.add(cx.now.since(pending.since));
        }
    }

    /// Closes the connection to an instance without counting a failure.
    fn release_upstream(
        &self,
        upstream: Upstream,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) {
        drop_server(upstream, streams);
        self.on_upstream_closed(upstream, cx);
    }

    fn on_upstream_closed(&self, upstream: Upstream, cx: &mut GatewayContext<'_>) {
        let service = self.service(cx.registry);
        if let Some(backend) = service.and_then(|it| it.group.backend_mut(upstream.backend)) {
            backend.on_connection_closed();
        }
    }

    /// Aborts both connections, discarding data in transit.
    pub(crate) fn abort(
        &mut self,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> SessionPoll {
        if let Some(upstream) = self.upstream() {
            self.release_upstream(upstream, cx, streams);
        }
        if let Some(trace) = &mut self.trace {
            trace.error = trace.error.or(Some("the request was aborted"));
        }
        streams.abort(self.client);
        streams.release(self.client);
        SessionPoll::Done
    }

    /// Handles a complete response head: forwards it, or retries the request.
    pub(crate) fn on_head(
        &mut self,
        upstream: Upstream,
        response: UpstreamResponse,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) {
        let now = cx.now;
        let Some(pending) = &self.pending else { return };
        let latency = now.since(pending.since);
        let may_retry = pending.may_retry();

        match response.status {
            101 => {
                self.count_outcome(cx, false);
                self.trace_status(response.status);
                self.end_trace(cx);
                self.stage = GatewayStage::Upgraded(upstream, Pipe::default());
                return;
            }
            // An interim response; the final one follows.
            100..200 => return,
            _ => {}
        }

        let has_failed = matches!(response.status, 502..=504);
        // If there is no other instance to try, forward this instance's error, which is more informative than the
        // gateway's.
        let mut has_others = || {
            let tried = [&pending.tried[..], &[upstream.backend]].concat();
            let service = cx.registry.get(pending.service);
            service.is_some_and(|it| it.group.has_others(now, &tried))
        };
        if has_failed && may_retry && has_others() {
            self.out.clear();
            drop_server(upstream, streams);
            return self.retry(upstream.backend, "it answers with 502, 503 or 504", cx);
        }

        self.count_outcome(cx, response.status >= 500);
        self.trace_status(response.status);
        if let Some(service) = self.service(cx.registry) {
            if let Some(backend) = service.group.backend_mut(upstream.backend) {
                backend.counters.server_errors += u64::from(response.status >= 500);
                service.counters.errors += u64::from(response.status >= 500);
                backend.on_response(now, latency);
            }
            if has_failed {
                service
                    .group
                    .on_failure(now, upstream.backend, "it answers with errors")
            } else {
                service.group.on_success(now, upstream.backend)
            }
        }

        self.active_at = now;
        self.stage = GatewayStage::Responding(upstream, response);
    }

    /// Forwards the request and response bodies.
    pub(crate) fn forward_response(
        &mut self,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> Option<SessionPoll> {
        let (GatewayStage::Responding(upstream, response), Some(pending)) =
            (&mut self.stage, &mut self.pending)
        else {
            return Some(SessionPoll::Done);
        };
        let upstream = *upstream;

        let up = pending.forward(self.client, upstream, cx.registry, streams);
        let down = response
            .body
            .forward(upstream.server, self.client, streams, &mut |_| ());
        let (Ok(up), Ok(down)) = (up, down) else {
            return Some(self.abort(cx, streams));
        };
        if up + down > 0 {
            self.active_at = cx.now;
        }

        let is_over = has_peer_finished(upstream.server, streams)
            && streams.readable(upstream.server).is_empty();
        let is_stream = matches!(response.body, BodyFraming::Stream);
        let has_ended = is_over && is_stream && streams.failure(upstream.server).is_none();
        if response.body.is_done() || has_ended {
            let keeps_client = pending.http.keeps_alive() && !is_stream;
            // Reuse the connection only if the whole request was sent. Otherwise the instance would read the next
            // request as the rest of this one.
            let is_sent = pending.sent == pending.head.len() && pending.http.body.is_done();
            let keeps_server = response.keeps_alive && is_sent && !is_over;
            let key = (pending.service, upstream.backend);

            if let Some(backend) = cx.registry.backend(pending.service, upstream.backend) {
                backend.counters.received_bytes += down as u64;
                backend.on_connection_closed();
            }
            if keeps_server {
                cx.idle.put(cx.now, key, upstream.server, streams);
            } else {
                drop_server(upstream, streams);
            }

            if keeps_client {
                streams.park(self.client, MESH_PORT);
                return Some(SessionPoll::Done);
            }
            self.stage = GatewayStage::Closing;
            return None;
        }

        // Use the service's timeout if it is longer, so that a gRPC stream may stay silent for that long.
        let timeout = cx
            .registry
            .get(pending.service)
            .map(|it| it.settings.timeout);
        let deadline = self.active_at + timeout.map_or(STALL_TIMEOUT, |it| it.max(STALL_TIMEOUT));

        if is_over
            && let Some(service) = cx.registry.get(pending.service)
            && let Some(backend) = service.group.backend_mut(upstream.backend)
        {
            backend.counters.broken += 1;
            service.counters.errors += 1;
            let why = "the connection ended in the middle of an answer";
            service.group.on_failure(cx.now, upstream.backend, why);
        }
        if is_over || cx.now >= deadline {
            // A truncated response must not look complete.
            return Some(self.abort(cx, streams));
        }

        if let Some(backend) = cx.registry.backend(pending.service, upstream.backend) {
            backend.counters.received_bytes += down as u64;
        }
        if self.trace.as_ref().is_some_and(|it| it.is_overdue(cx.now)) {
            self.end_trace(cx);
        }
        Some(if up + down > 0 {
            SessionPoll::Again
        } else {
            SessionPoll::Wait(deadline)
        })
    }

    pub(crate) fn relay(
        &mut self,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> SessionPoll {
        let GatewayStage::Upgraded(upstream, pipe) = &mut self.stage else {
            return SessionPoll::Done;
        };
        let progress = pipe.step(cx.now, self.client, upstream.server, streams);
        match progress.state {
            PipeState::Open => SessionPoll::Wait(cx.now + Duration::from_secs(3600)),
            PipeState::HasMore => SessionPoll::Again,
            PipeState::Lingering(until) => SessionPoll::Wait(until),
            PipeState::Broken => self.abort(cx, streams),
            // Do not reset the connections, which may still have data to deliver.
            PipeState::Ended => {
                let upstream = *upstream;
                self.on_upstream_closed(upstream, cx);
                streams.release(upstream.server);
                streams.release(self.client);
                SessionPoll::Done
            }
        }
    }
}

pub(crate) fn has_peer_finished(id: StreamId, streams: &dyn Streams) -> bool {
    matches!(streams.state(id), StreamState::Ended | StreamState::Closed)
}

pub(crate) fn drop_server(upstream: Upstream, streams: &mut dyn Streams) {
    streams.abort(upstream.server);
    streams.release(upstream.server);
}

pub struct ProxiedRequest {
    pub service: u32,
    /// The ID of its route, until the outcome has been counted there.
    pub route: Option<u32>,
    /// The head, rewritten for the back end.
    pub head: Vec<u8>,
    pub sent: usize,
    pub http: ServerConnection,
    /// Whether part of the body has been forwarded, after which the request cannot be retried.
    pub has_sent_body: bool,
    pub is_idempotent: bool,
    pub upgrades: bool,
    pub alt_svc: Option<AltSvc>,
    /// Hash that identifies the client for balancing.
    pub key: u64,
    pub since: Instant,
    pub tried: Vec<BackendId>,
    /// Copy of the request for the mirror service, held until the body is complete.
    pub copy: Option<RequestCopy>,
}

impl ProxiedRequest {
    pub(crate) fn new(
        now: Instant,
        service: u32,
        request: &MeshRequest<'_>,
        head: Vec<u8>,
        key: u64,
    ) -> Self {
        Self {
            service,
            route: None,
            head,
            sent: 0,
            http: request.http.clone(),
            has_sent_body: false,
            is_idempotent: request.is_idempotent(),
            upgrades: request.upgrades,
            alt_svc: None,
            key,
            since: now,
            tried: Vec::new(),
            copy: None,
        }
    }

    /// Sends the rest of the head, and then the body bytes received so far. Returns the number of body bytes sent.
    pub(crate) fn forward(
        &mut self,
        client: StreamId,
        upstream: Upstream,
        registry: &mut MeshRegistry,
        streams: &mut dyn Streams,
    ) -> Result<usize, BadChunk> {
        let server = upstream.server;
        if let Some(rest @ [_, ..]) = self.head.get(self.sent..) {
            self.sent += streams.write(server, rest);
        }
        if self.sent < self.head.len() {
            return Ok(0);
        }
        let mut mirror = |bytes: &[u8]| self.copy.iter_mut().for_each(|copy| copy.extend(bytes));
        let passed = self
            .http
            .body
            .forward(client, server, streams, &mut mirror)?;
        if passed > 0
            && let Some(backend) = registry.backend(self.service, upstream.backend)
        {
            backend.counters.sent_bytes += passed as u64;
        }
        if self.http.body.is_done() {
            registry.copies.complete.extend(self.copy.take());
        }
        Ok(passed)
    }

    /// Whether the request may be sent to another instance.
    pub(crate) fn may_retry(&self) -> bool {
        !self.has_sent_body && (self.is_idempotent || self.sent == 0)
    }
}
