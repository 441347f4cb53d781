//! Tests of the server over streams in memory.

mod hostile;
mod protocol;
mod slots;

use crate::{
    HttpAction, HttpJobId, HttpRequest, HttpResponse, HttpServer, HttpService, JobResponse,
    JobResponseHead, Method, StatusCode,
};
use rayos_base::span::SpanRecorder;
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::memory::MemoryStreams;
use rayos_socket::stream::{StreamId, Streams};
use std::string::String;
use std::vec::Vec;

pub(crate) const PORT: u16 = 80;
pub(crate) const HELLO: &[u8] = b"hello";

/// A service whose jobs produce output in chunks of a configurable size.
#[derive(Default)]
pub(crate) struct Echo {
    pub jobs: Vec<Option<Vec<u8>>>,
    /// Maximum number of concurrent jobs.
    pub jobs_max: usize,
    /// The number of these that is kept for other users than those of the test.
    pub reserved_jobs: usize,
    /// The number of output bytes that a job makes available at a time.
    pub chunk_size: usize,
    /// The number of bytes that a job must hold before it responds.
    pub respond_after: usize,
    /// The status of all jobs, if it is not 200.
    pub status: Option<StatusCode>,
    pub requests: Vec<String>,
    /// Streams that were handed over.
    pub opened: Vec<(HttpJobId, StreamId)>,
}

impl HttpService for Echo {
    fn request(&mut self, _: Instant, request: &HttpRequest<'_>) -> HttpAction {
        let method = request.head.method;
        let path = request.head.path;
        let bytes = match (method, path) {
            (Method::Get | Method::Head, "/") => {
                self.requests.push("/".into());
                return HttpAction::Response(HttpResponse {
                    content_type: "text/plain",
                    body: [HELLO, b"", b""],
                    ..HttpResponse::error(StatusCode::OK, "")
                });
            }
            (Method::Put, "/file") if self.has_capacity() => Vec::new(),
            (Method::Post, "/echo") => request.body.to_vec(),
            (Method::Get, "/stream") => return HttpAction::Stream(7, "text/event-stream"),
            (Method::Get | Method::Head, path) => match path.strip_prefix("/job/") {
                Some(length) => std::vec![b'j'; length.parse().unwrap_or(0).min(10_000)],
                None => {
                    return HttpAction::Response(HttpResponse::error(
                        StatusCode::NOT_FOUND,
                        "nothing there",
                    ));
                }
            },
            _ => {
                return HttpAction::Response(HttpResponse {
                    headers: "Allow: GET, HEAD\r\n",
                    ..HttpResponse::error(StatusCode::METHOD_NOT_ALLOWED, "only GET")
                });
            }
        };

        if self.jobs.iter().flatten().count() + self.reserved_jobs >= self.jobs_max {
            return HttpAction::Wait;
        }
        self.requests.push(path.into());
        let free = self.jobs.iter().position(Option::is_none);
        let index = free.unwrap_or_else(|| {
            self.jobs.push(None);
            self.jobs.len() - 1
        });
        self.jobs[index] = Some(bytes);
        HttpAction::Job(index)
    }

    fn has_capacity(&self) -> bool {
        self.jobs.iter().flatten().count() < self.jobs_max
    }

    fn output(&self, job: HttpJobId) -> JobResponse<'_> {
        let bytes = self.jobs[job].as_ref().unwrap();
        if bytes.len() < self.respond_after {
            return JobResponse {
                head: None,
                bytes: &[],
                is_complete: false,
            };
        }
        let count = bytes.len().min(self.chunk_size);
        JobResponse {
            head: Some(JobResponseHead {
                status: self.status.unwrap_or(StatusCode::OK),
                content_type: "text/plain",
                headers: "",
            }),
            bytes: &bytes[..count],
            is_complete: count == bytes.len(),
        }
    }

    fn consume(&mut self, job: HttpJobId, count: usize) {
        self.respond_after = 0;
        self.jobs[job].as_mut().unwrap().drain(..count);
    }

    fn receive(&mut self, _: Instant, job: HttpJobId, bytes: &[u8]) {
        self.jobs[job].as_mut().unwrap().extend_from_slice(bytes);
    }

    fn open(&mut self, _: Instant, job: HttpJobId, stream: StreamId) {
        self.opened.push((job, stream));
    }

    fn release(&mut self, _: Instant, job: HttpJobId) {
        assert!(self.jobs[job].take().is_some(), "released twice");
    }
}

pub(crate) struct Rig {
    pub now: Instant,
    pub server: HttpServer,
    pub streams: MemoryStreams,
    pub service: Echo,
    pub spans: SpanRecorder,
}

impl Rig {
    pub(crate) fn new() -> Self {
        let mut streams = MemoryStreams::default();
        streams.defers_accept = true;
        Self {
            now: Instant::ZERO,
            server: HttpServer::new(&[PORT]),
            streams,
            service: Echo {
                jobs_max: 4,
                chunk_size: 1000,
                ..Echo::default()
            },
            spans: SpanRecorder::new(1),
        }
    }

    pub(crate) fn step(&mut self) {
        for _ in 0..10_000 {
            self.server.step(
                self.now,
                &mut self.streams,
                &mut self.service,
                &mut self.spans,
            );
            if self.server.next_deadline(self.now) != Some(self.now) {
                return;
            }
        }
    }

    pub(crate) fn wait(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
        self.step();
    }

    pub(crate) fn dial(&mut self) -> StreamId {
        self.streams.dial(PORT)
    }

    /// Opens a connection and writes `bytes` to it.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> StreamId {
        let client = self.dial();
        self.write(client, bytes);
        client
    }

    pub(crate) fn write(&mut self, client: StreamId, bytes: &[u8]) {
        assert_eq!(self.streams.write(client, bytes), bytes.len());
    }

    /// Returns the server's output so far.
    pub(crate) fn read(&mut self, client: StreamId) -> String {
        self.step();
        String::from_utf8(self.streams.take_received(client)).unwrap()
    }

    /// Sends one request on a new connection and returns the response.
    pub(crate) fn round_trip(&mut self, request: &[u8]) -> String {
        let client = self.send(request);
        let response = self.read(client);
        self.streams.release(client);
        self.step();
        response
    }

    /// Sends one request and returns the response status.
    pub(crate) fn status(&mut self, request: &[u8]) -> u16 {
        let response = self.round_trip(request);
        let code = response
            .strip_prefix("HTTP/1.1 ")
            .and_then(|rest| rest.get(..3));
        code.unwrap_or_else(|| panic!("no answer: {response:?}"))
            .parse()
            .unwrap()
    }

    /// Asserts that all connections, streams and jobs have been released.
    pub(crate) fn assert_no_leaks(&mut self) {
        self.wait(100);
        self.wait(100);
        assert_eq!(self.server.view().connections, 0);
        assert_eq!(self.streams.open_end_count(), 0);
        assert!(self.service.jobs.iter().all(Option::is_none));
    }
}
