//! The interface between the HTTP server and what it serves.

use crate::request::HttpRequest;
use crate::response::HttpResponse;
use crate::status::StatusCode;
use rayos_base::time::Instant;
use rayos_socket::stream::StreamId;

/// Work that a service does for one request, by a name that the service chose.
pub type HttpJobId = usize;

/// What a service says to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpAction {
    Response(HttpResponse),
    /// The answer comes piece by piece; see `Service::answer`.
    Job(HttpJobId),
    /// It has no end and this content type; see `Service::open`.
    Stream(HttpJobId, &'static str),
    /// The service takes over the stream and writes the response itself; see `Service::open`.
    Upgrade(HttpJobId),
    /// There is no room now; the request is offered again.
    Wait,
}

/// What the header of a job's answer says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobResponseHead {
    pub status: StatusCode,
    pub content_type: &'static str,
    pub headers: &'static str,
}

/// How far a job's answer has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobResponse<'a> {
    /// `None` until the service knows.
    pub head: Option<JobResponseHead>,
    /// The oldest bytes that were not consumed yet.
    pub bytes: &'a [u8],
    /// Nothing comes behind `bytes`.
    pub is_complete: bool,
}

pub trait HttpService {
    fn request(&mut self, now: Instant, request: &HttpRequest<'_>) -> HttpAction;

    /// Would a request that was told to wait find room now?
    fn has_capacity(&self) -> bool;

    fn output(&self, job: HttpJobId) -> JobResponse<'_>;

    fn consume(&mut self, job: HttpJobId, count: usize);

    /// The next bytes of a file that comes with the request that the job answers.
    fn receive(&mut self, now: Instant, job: HttpJobId, bytes: &[u8]);

    /// The head of a `Reply::Stream` is out: the stream is the service's now.
    fn open(&mut self, now: Instant, job: HttpJobId, stream: StreamId);

    /// Nobody waits for the job any more, finished or not.
    fn release(&mut self, now: Instant, job: HttpJobId);
}
