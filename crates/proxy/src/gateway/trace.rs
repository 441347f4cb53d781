//! The spans of a proxied request: its own, and one for each attempt.
//!
//! An instance gets the context of its attempt in `traceparent`. The client's header is never passed on, so a client
//! cannot make the instance sample more than the mesh does. A request that has no such header and is not sampled gets
//! none, which leaves the decision to the instance.

use super::registry::MeshRegistry;
use super::session::ProxiedRequest;
use crate::group::hash_address;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Text;
use rayos_base::span::{
    OpenSpan, SPAN_TEXT_BYTES, SpanKind, SpanRecorder, TraceContext, TraceShare, http_failure,
};
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// The spans of a longer response end at this age, so that endless streams do not fill the table of live spans.
const DURATION_MAX: Duration = Duration::from_secs(60);

pub(crate) struct RequestTrace {
    request: OpenSpan,
    attempt: Option<OpenSpan>,
    /// The offset of `traceparent` in the head, if instances get that header.
    header_at: Option<usize>,
    /// The status that the client gets.
    pub status: Option<u16>,
    pub error: Option<&'static str>,
}

impl RequestTrace {
    pub(crate) fn begin(
        now: Instant,
        traceparent: Option<&[u8]>,
        client: IpAddr,
        head: &[u8],
        spans: &mut SpanRecorder,
    ) -> Self {
        let from = traceparent.and_then(TraceContext::parse);
        let from = from.map(|it| it.charged_to(TraceShare::of_stranger(hash_address(client))));
        let request = spans.begin_application_request(now, "mesh", from);
        let has_header = from.is_some() || request.context().is_sampled;
        Self {
            request,
            attempt: None,
            header_at: has_header.then_some(head.len() - b"\r\n".len()),
            status: None,
            error: None,
        }
    }

    /// Begins an attempt, and writes its context into `head`, of which `backend` has received nothing yet.
    pub(crate) fn begin_attempt(
        &mut self,
        now: Instant,
        backend: Endpoint,
        head: &mut Vec<u8>,
        spans: &mut SpanRecorder,
    ) {
        let Some(header_at) = self.header_at else {
            return;
        };
        self.fail_attempt(now, "the instance has closed the connection", spans);

        let open = spans.begin(now, "attempt", SpanKind::Client, self.request.context());
        if open.context().is_sampled {
            let address = Text::<SPAN_TEXT_BYTES>::format(format_args!("{backend}"));
            spans.set_attribute(&open, "backend", address.as_str());
        }
        self.attempt = Some(open);

        let value = open.context().traceparent();
        let parts = ["traceparent: ", value.as_str(), "\r\n\r\n"];
        head.truncate(header_at);
        head.reserve_exact(parts.iter().map(|it| it.len()).sum());
        for part in parts {
            head.extend_from_slice(part.as_bytes());
        }
    }

    pub(crate) fn fail_attempt(&mut self, now: Instant, why: &str, spans: &mut SpanRecorder) {
        if let Some(attempt) = self.attempt.take() {
            spans.conclude(now, attempt, Some(why));
        }
    }

    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        now.since(self.request.started_at()) >= DURATION_MAX
    }

    pub(crate) fn end(
        &self,
        now: Instant,
        pending: &ProxiedRequest,
        registry: &mut MeshRegistry,
        spans: &mut SpanRecorder,
    ) {
        let error = http_failure(self.status, self.error);
        if let Some(attempt) = self.attempt {
            spans.conclude(now, attempt, error);
        }

        if let Some(span) = spans.conclude(now, self.request, error) {
            let words = pending.head.split(|byte| *byte == b' ');
            let mut words = words.map(|it| str::from_utf8(it).unwrap_or_default());
            let method = words.next().unwrap_or_default();
            let target = words.next().unwrap_or_default();
            span.describe_http(method, target, self.status);
            if let Some(service) = registry.get(pending.service) {
                span.set_attribute("service", service.name.as_str().into());
            }
        }
    }
}
