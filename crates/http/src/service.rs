//! The interface between the HTTP server and what it serves.

use crate::request::Request;
use crate::response::Response;
use crate::status::Status;
use rayos_base::time::Instant;
use rayos_socket::stream::StreamId;

/// Work that a service does for one request, by a name that the service chose.
pub type Job = usize;

/// What a service says to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply {
    Response(Response),
    /// The answer comes piece by piece; see `Service::answer`.
    Job(Job),
    /// It has no end and this content type; see `Service::open`.
    Stream(Job, &'static str),
    /// The service takes over the stream and writes the response itself; see `Service::open`.
    Upgrade(Job),
    /// There is no room now; the request is offered again.
    Wait,
}

/// What the header of a job's answer says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnswerHead {
    pub status: Status,
    pub content_type: &'static str,
    pub headers: &'static str,
}

/// How far a job's answer has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Answer<'a> {
    /// `None` until the service knows.
    pub head: Option<AnswerHead>,
    /// The oldest bytes that were not consumed yet.
    pub bytes: &'a [u8],
    /// Nothing comes behind `bytes`.
    pub is_whole: bool,
}

pub trait Service {
    fn request(&mut self, now: Instant, request: &Request<'_>) -> Reply;

    /// Would a request that was told to wait find room now?
    fn has_room(&self) -> bool;

    fn answer(&self, job: Job) -> Answer<'_>;

    fn consume(&mut self, job: Job, count: usize);

    /// The next bytes of a file that comes with the request that the job answers.
    fn receive(&mut self, now: Instant, job: Job, bytes: &[u8]);

    /// The head of a `Reply::Stream` is out: the stream is the service's now.
    fn open(&mut self, now: Instant, job: Job, stream: StreamId);

    /// Nobody waits for the job any more, finished or not.
    fn release(&mut self, now: Instant, job: Job);
}
