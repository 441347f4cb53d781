//! One TCP or HTTP health check of a back end.

use crate::protocol::UpstreamProtocol;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};
use rayos_http::probe::{STATUS_BYTES, check_status};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, Protection};
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams};

const TIMEOUT: Duration = Duration::from_secs(2);
/// The expected text must occur within this many bytes of the response.
const RESPONSE_BYTES_MAX: usize = 4096;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HealthCheck {
    None,
    Connect,
    /// A GET of `path` must return 2xx or 3xx and contain `expected`.
    Http {
        path: Box<str>,
        expected: Box<str>,
    },
}

pub type ProbeError = Text<48>;

pub struct HealthProbe {
    /// `None` if there is no route to the back end.
    stream: Option<StreamId>,
    begun: Instant,
    request: Vec<u8>,
    sent: usize,
    response: Vec<u8>,
}

impl HealthProbe {
    /// Returns `None` if this node has no free connection, which says nothing about the back end.
    pub(crate) fn begin(
        now: Instant,
        (to, tls_mode): (Endpoint, &Protection),
        protocol: UpstreamProtocol,
        check: &HealthCheck,
        streams: &mut dyn Streams,
    ) -> Option<Self> {
        let request = match check {
            HealthCheck::Http { path, .. } => alloc::format!(
                "GET {path} HTTP/1.1\r\nHost: {to}\r\nUser-Agent: RayOS\r\nConnection: close\r\n\r\n"
            ),
            _ => Default::default(),
        };
        let stream = match check {
            HealthCheck::Http { .. } => protocol.connect(to, tls_mode, None, streams),
            // A TCP check needs a new connection; opening a stream on an existing one would prove nothing.
            _ => streams.connect_with(to, tls_mode, Alpn::None),
        };
        (stream != Err(ConnectError::Full)).then(|| Self {
            stream: stream.ok(),
            begun: now,
            request: request.into_bytes(),
            sent: 0,
            response: Vec::new(),
        })
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.begun + TIMEOUT
    }

    /// Returns `None` while the check is running.
    pub(crate) fn step(
        &mut self,
        now: Instant,
        check: &HealthCheck,
        streams: &mut dyn Streams,
    ) -> Option<Result<(), ProbeError>> {
        let Some(stream) = self.stream else {
            return Some(failed("network is unreachable"));
        };
        let result = match streams.state(stream) {
            StreamState::Connecting => None,
            StreamState::Closed
                if self.response.is_empty() && streams.readable(stream).is_empty() =>
            {
                let reason = streams.failure(stream);
                Some(failed(reason.unwrap_or("connection closed")))
            }
            state => match check {
                HealthCheck::Http { expected, .. } => {
                    self.poll_http(stream, state, expected, streams)
                }
                _ => Some(Ok(())),
            },
        };
        let result = result.or_else(|| (now >= self.deadline()).then(|| failed("timed out")))?;
        streams.finish(stream);
        streams.release(stream);
        Some(result)
    }

    /// Cancels the check.
    pub(crate) fn abort(self, streams: &mut dyn Streams) {
        if let Some(stream) = self.stream {
            streams.abort(stream);
            streams.release(stream);
        }
    }

    fn poll_http(
        &mut self,
        stream: StreamId,
        state: StreamState,
        expected: &str,
        streams: &mut dyn Streams,
    ) -> Option<Result<(), ProbeError>> {
        self.sent += streams.write(stream, &self.request[self.sent..]);
        loop {
            let bytes = streams.readable(stream);
            let count = bytes.len().min(RESPONSE_BYTES_MAX - self.response.len());
            if count == 0 {
                break;
            }
            self.response.extend_from_slice(&bytes[..count]);
            streams.consume(stream, count);
        }
        let is_complete = self.response.len() == RESPONSE_BYTES_MAX || state != StreamState::Open;
        classify(&self.response, expected, is_complete)
    }
}

fn classify(response: &[u8], expected: &str, is_complete: bool) -> Option<Result<(), ProbeError>> {
    if response.is_empty() || (response.len() < STATUS_BYTES && !is_complete) {
        return None;
    }
    match check_status(response) {
        Ok(()) => {}
        Err(Some(status)) => return Some(Err(Text::format(format_args!("it answered {status}")))),
        Err(None) => return Some(failed("the answer is not HTTP")),
    }
    let expected = expected.as_bytes();
    let is_found = expected.is_empty() || response.windows(expected.len()).any(|it| it == expected);
    match is_found {
        true => Some(Ok(())),
        false => is_complete.then(|| failed("the expected text is missing")),
    }
}

fn failed(reason: &str) -> Result<(), ProbeError> {
    Err(Text::truncated(reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::{IpAddr, Ipv4Addr};
    use rayos_socket::stream::memory::MemoryStreams;

    /// Runs a check that expects `ok` against this response; `None` while it is undecided.
    fn result(response: &str, is_closed: bool) -> Option<Result<(), std::string::String>> {
        let check = HealthCheck::Http {
            path: "/health".into(),
            expected: "ok".into(),
        };
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let mut streams = MemoryStreams::default();
        let to = Endpoint { address, port: 80 };
        let mut probe = HealthProbe::begin(
            Instant::ZERO,
            (to, &Protection::None),
            UpstreamProtocol::Http1,
            &check,
            &mut streams,
        )
        .unwrap();
        let server = streams.accept(80).expect("it has connected");
        assert_eq!(probe.step(Instant::ZERO, &check, &mut streams), None);
        assert!(
            streams
                .take(server)
                .starts_with(b"GET /health HTTP/1.1\r\n")
        );
        streams.write(server, response.as_bytes());
        if is_closed {
            streams.finish(server);
        }
        let result = probe.step(Instant::ZERO, &check, &mut streams);
        result.map(|result| result.map_err(|problem| problem.as_str().into()))
    }

    #[test]
    fn response_is_checked_by_status_and_text() {
        let problem = |text: &str| Some(Err(text.into()));
        assert_eq!(result("HTTP/1.1 200 OK\r\n\r\nall ok", false), Some(Ok(())));
        assert_eq!(result("HTTP/1.1 200 OK\r\n\r\nal", false), None);
        assert_eq!(result("HTTP/1", false), None);
        assert_eq!(
            result("HTTP/1.1 200 OK\r\n\r\nno", true),
            problem("the expected text is missing")
        );
        assert_eq!(
            result("HTTP/1.1 503 Busy\r\n\r\nok", false),
            problem("it answered 503")
        );
        assert_eq!(
            result("SSH-2.0-OpenSSH\r\n", false),
            problem("the answer is not HTTP")
        );
    }

    #[test]
    fn backend_that_stalls_in_the_status_line_times_out() {
        let check = HealthCheck::Http {
            path: "/".into(),
            expected: Box::default(),
        };
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let mut streams = MemoryStreams::default();
        let to = Endpoint { address, port: 80 };
        let mut probe = HealthProbe::begin(
            Instant::ZERO,
            (to, &Protection::None),
            UpstreamProtocol::Http1,
            &check,
            &mut streams,
        )
        .unwrap();
        let late = probe.deadline();
        let server = streams.accept(80).expect("it has connected");
        streams.write(server, b"HTTP/1");
        assert_eq!(probe.step(Instant::ZERO, &check, &mut streams), None);
        let result = probe.step(late, &check, &mut streams);
        assert_eq!(result, Some(failed("timed out")));
    }
}
