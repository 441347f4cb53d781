//! Spans of the HTTP requests that applications get.

use super::{SPAN_TEXT_BYTES, Span, SpanRecorder, TraceContext, TraceShare};
use crate::fixed::Text;
use crate::time::Instant;

/// The number of requests that a server keeps until the recorder takes them. Further requests get no span.
pub const SERVED_REQUESTS_MAX: usize = 256;

/// A request whose server cannot reach the recorder, because it is a task or runs on another core.
#[derive(Clone)]
pub struct ServedRequest {
    start: Instant,
    end: Instant,
    from: Option<TraceContext>,
    method: Text<8>,
    target: Text<SPAN_TEXT_BYTES>,
    status: Option<u16>,
    error: Option<&'static str>,
}

impl ServedRequest {
    pub fn new(start: Instant, method: &str, target: &str, traceparent: Option<&[u8]>) -> Self {
        Self {
            start,
            end: start,
            from: traceparent.and_then(TraceContext::parse),
            method: Text::truncated(method),
            target: Text::truncated(target),
            status: None,
            error: None,
        }
    }

    /// Adds the outcome. `status` is that of the response, if one has begun.
    pub fn ended(self, end: Instant, status: Option<u16>, error: Option<&'static str>) -> Self {
        Self {
            end,
            status,
            error,
            ..self
        }
    }
}

/// Why the span of a request has failed, if it has. A status below 500 is no failure of the server.
pub fn http_failure(status: Option<u16>, error: Option<&'static str>) -> Option<&'static str> {
    let is_server_error = status >= Some(500);
    error.or(is_server_error.then_some("the response is a server error"))
}

impl Span {
    /// Adds three attributes. The query and the parameters of `target` are left out, because they may hold secrets.
    pub fn describe_http(&mut self, method: &str, target: &str, status: Option<u16>) {
        let is_end = |it: char| !it.is_ascii_graphic() || matches!(it, '?' | '#' | ';');
        let path = target.split(is_end).next().unwrap_or_default();
        self.set_attribute("path", path.into());
        self.set_attribute("method", method.into());
        if let Some(status) = status {
            self.set_attribute("status", u64::from(status).into());
        }
    }
}

impl SpanRecorder {
    /// Records a request that has ended. `tenant` is charged for it, and is the value of the attribute `tenant_key`.
    pub fn record_served(
        &mut self,
        name: &'static str,
        tenant_key: &'static str,
        tenant: &str,
        request: &ServedRequest,
    ) {
        let from = request
            .from
            .map(|it| it.charged_to(TraceShare::of_tenant(tenant)));
        let open = self.begin_application_request(request.start, name, from);
        let error = http_failure(request.status, request.error);
        if let Some(span) = self.conclude(request.end, open, error) {
            span.describe_http(&request.method, &request.target, request.status);
            span.set_attribute(tenant_key, tenant.into());
        }
    }
}
