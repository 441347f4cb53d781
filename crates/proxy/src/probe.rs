//! One TCP or HTTP health check of a back end.

use crate::group::BalancePolicy;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use rayos_base::time::{Duration, Instant};
use rayos_http::probe::{ProbeError, ProbeExchange, ProbeIo};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, ConnectError, StreamId, Streams};

const TIMEOUT: Duration = Duration::from_secs(2);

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

pub struct HealthProbe {
    /// The check's connection, or `None` if there is no route to the back end.
    stream: Option<StreamId>,
    exchange: ProbeExchange,
}

impl HealthProbe {
    /// Starts a check. Returns `None` if this node has no free connection, which is not the back end's fault.
    pub(crate) fn begin(
        now: Instant,
        to: Endpoint,
        policy: &BalancePolicy,
        streams: &mut dyn Streams,
    ) -> Option<Self> {
        let deadline = now + TIMEOUT;
        let tls_mode = &policy.tls_mode;
        let (stream, exchange) = match &policy.check {
            HealthCheck::Http { path, expected } => {
                let request = alloc::format!(
                    "GET {path} HTTP/1.1\r\nHost: {to}\r\nUser-Agent: RayOS\r\nConnection: close\r\n\r\n"
                );
                let stream = policy.connect(to, None, streams);
                (stream, ProbeExchange::http(deadline, request, expected))
            }
            // A TCP check needs a new connection; opening a stream on an existing one would prove nothing.
            _ => (
                streams.connect_with(to, tls_mode, Alpn::None),
                ProbeExchange::tcp(deadline),
            ),
        };
        (stream != Err(ConnectError::Full)).then(|| Self {
            stream: stream.ok(),
            exchange,
        })
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.exchange.deadline
    }

    /// Advances the check and returns its result, or `None` while it is still running.
    pub(crate) fn step(
        &mut self,
        now: Instant,
        streams: &mut dyn Streams,
    ) -> Option<Result<(), String>> {
        let Some(stream) = self.stream else {
            return Some(Err("network is unreachable".into()));
        };
        let state = streams.state(stream);
        let io = &mut StreamIo(streams, stream);
        let result = self.exchange.poll(now, state, io)?;
        let result = result.map_err(|error| match (error, streams.failure(stream)) {
            (ProbeError::Closed, Some(reason)) => reason.into(),
            _ => error.to_string(),
        });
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
}

struct StreamIo<'a>(&'a mut dyn Streams, StreamId);

impl ProbeIo for StreamIo<'_> {
    fn write(&mut self, bytes: &[u8]) -> usize {
        self.0.write(self.1, bytes)
    }

    fn read(&mut self, take: impl FnOnce(&[u8]) -> usize) -> usize {
        let count = take(self.0.readable(self.1));
        if count > 0 {
            self.0.consume(self.1, count);
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_socket::stream::memory::MemoryStreams;

    fn begin() -> (HealthProbe, MemoryStreams) {
        let check = HealthCheck::Http {
            path: "/health".into(),
            expected: "ok".into(),
        };
        let policy = BalancePolicy {
            check,
            ..BalancePolicy::default()
        };
        let address = [127, 0, 0, 1].into();
        let mut streams = MemoryStreams::default();
        let to = Endpoint { address, port: 80 };
        let probe = HealthProbe::begin(Instant::ZERO, to, &policy, &mut streams);
        (probe.unwrap(), streams)
    }

    /// Runs a health check that expects the text `ok` in `response`. Returns `None` if the check has no result yet.
    fn result(response: &str, is_closed: bool) -> Option<Result<(), std::string::String>> {
        let (mut probe, mut streams) = begin();
        let server = streams.accept(80).expect("it has connected");
        assert_eq!(probe.step(Instant::ZERO, &mut streams), None);
        assert!(
            streams
                .take_received(server)
                .starts_with(b"GET /health HTTP/1.1\r\n")
        );
        streams.write(server, response.as_bytes());
        if is_closed {
            streams.finish(server);
        }
        probe.step(Instant::ZERO, &mut streams)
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
        let (mut probe, mut streams) = begin();
        let late = probe.deadline();
        let server = streams.accept(80).expect("it has connected");
        streams.write(server, b"HTTP/1");
        assert_eq!(probe.step(Instant::ZERO, &mut streams), None);
        let result = probe.step(late, &mut streams);
        assert_eq!(result, Some(Err("timed out".into())));
    }
}
