//! The interface between the HTTP server and what it serves.

use crate::request::HttpRequest;
use crate::response::HttpResponse;
use crate::status::StatusCode;
use rayos_base::time::Instant;
use rayos_socket::stream::StreamId;

/// Identifies a service's work on one request; chosen by the service.
pub type HttpJobId = usize;

/// How a service handles a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpAction {
    Response(HttpResponse),
    /// A job produces the response incrementally; see `HttpService::output`.
    Job(HttpJobId),
    /// An endless response with this content type; see `HttpService::open`.
    Stream(HttpJobId, &'static str),
    /// The service takes over the stream and writes the response itself; see `HttpService::open`.
    Upgrade(HttpJobId),
    /// The service is at capacity; the request is retried.
    Wait,
}

/// Status and headers of a job's response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobResponseHead {
    pub status: StatusCode,
    pub content_type: &'static str,
    pub headers: &'static str,
}

/// The output that a job has produced so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobResponse<'a> {
    /// `None` until the status is known.
    pub head: Option<JobResponseHead>,
    /// The oldest bytes that were not consumed yet.
    pub bytes: &'a [u8],
    /// No more output follows `bytes`.
    pub is_complete: bool,
}

pub trait HttpService {
    fn request(&mut self, now: Instant, request: &HttpRequest<'_>) -> HttpAction;

    /// Whether a waiting request would be accepted now.
    fn has_capacity(&self) -> bool;

    fn output(&self, job: HttpJobId) -> JobResponse<'_>;

    fn consume(&mut self, job: HttpJobId, count: usize);

    /// Passes the next bytes of an upload to the job.
    fn receive(&mut self, now: Instant, job: HttpJobId, bytes: &[u8]);

    /// Takes over the stream once the head of an `HttpAction::Stream` is sent.
    fn open(&mut self, now: Instant, job: HttpJobId, stream: StreamId);

    /// Releases the job, whether or not it has finished.
    fn release(&mut self, now: Instant, job: HttpJobId);
}
