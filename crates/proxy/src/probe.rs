//! A check of a back end: does it connect, and answer as it should?

use crate::protocol::Protocol;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, Protection};
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams};

const WITHIN: Duration = Duration::from_secs(2);
/// What is read of an answer: the expected text stands in it, or it does not count.
const ANSWER_BYTES_MAX: usize = 4096;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Check {
    None,
    Connect,
    /// A GET of this path is answered with 2xx or 3xx, and with this text somewhere.
    Http {
        path: Box<str>,
        expected: Box<str>,
    },
}

pub type Problem = Text<48>;

pub struct Probe {
    /// `None` if there is no route to the back end.
    stream: Option<StreamId>,
    begun: Instant,
    request: Vec<u8>,
    sent: usize,
    answer: Vec<u8>,
}

impl Probe {
    /// Returns `None` if this node has no free connection, which says nothing about the back end.
    pub fn begin(
        now: Instant,
        (to, protection): (Endpoint, &Protection),
        protocol: Protocol,
        check: &Check,
        streams: &mut dyn Streams,
    ) -> Option<Self> {
        let request = match check {
            Check::Http { path, .. } => alloc::format!(
                "GET {path} HTTP/1.1\r\nHost: {to}\r\nUser-Agent: RayOS\r\nConnection: close\r\n\r\n"
            ),
            _ => Default::default(),
        };
        let stream = match check {
            Check::Http { .. } => protocol.connect(to, protection, None, streams),
            // A stream on a connection that is already open would prove nothing.
            _ => streams.connect_with(to, protection, Alpn::None),
        };
        (stream != Err(ConnectError::Full)).then(|| Self {
            stream: stream.ok(),
            begun: now,
            request: request.into_bytes(),
            sent: 0,
            answer: Vec::new(),
        })
    }

    pub fn deadline(&self) -> Instant {
        self.begun + WITHIN
    }

    /// The result, once there is one.
    pub fn step(
        &mut self,
        now: Instant,
        check: &Check,
        streams: &mut dyn Streams,
    ) -> Option<Result<(), Problem>> {
        let Some(stream) = self.stream else {
            return Some(failed("network is unreachable"));
        };
        let result = match streams.state(stream) {
            StreamState::Connecting => None,
            StreamState::Gone if self.answer.is_empty() && streams.readable(stream).is_empty() => {
                let reason = streams.failure(stream);
                Some(failed(reason.unwrap_or("connection closed")))
            }
            state => match check {
                Check::Http { expected, .. } => self.ask(stream, state, expected, streams),
                _ => Some(Ok(())),
            },
        };
        let result = result.or_else(|| (now >= self.deadline()).then(|| failed("timed out")))?;
        streams.finish(stream);
        streams.release(stream);
        Some(result)
    }

    /// Nobody wants to know any more.
    pub fn end(self, streams: &mut dyn Streams) {
        if let Some(stream) = self.stream {
            streams.abort(stream);
            streams.release(stream);
        }
    }

    fn ask(
        &mut self,
        stream: StreamId,
        state: StreamState,
        expected: &str,
        streams: &mut dyn Streams,
    ) -> Option<Result<(), Problem>> {
        self.sent += streams.write(stream, &self.request[self.sent..]);
        loop {
            let bytes = streams.readable(stream);
            let count = bytes.len().min(ANSWER_BYTES_MAX - self.answer.len());
            if count == 0 {
                break;
            }
            self.answer.extend_from_slice(&bytes[..count]);
            streams.consume(stream, count);
        }
        let is_whole = self.answer.len() == ANSWER_BYTES_MAX
            || state != StreamState::Open
            || expected.is_empty();
        judge(&self.answer, expected, is_whole)
    }
}

fn judge(answer: &[u8], expected: &str, is_whole: bool) -> Option<Result<(), Problem>> {
    // `HTTP/1.1 200`
    let Some((version, rest)) = answer.split_at_checked(9) else {
        return (is_whole && !answer.is_empty()).then(|| failed("the answer is not HTTP"));
    };
    let status = rest.get(..3)?;
    let status = core::str::from_utf8(status).ok();
    let status = status.and_then(|digits| digits.parse::<u16>().ok());
    let Some(status) = status.filter(|_| version.starts_with(b"HTTP/1.")) else {
        return Some(failed("the answer is not HTTP"));
    };
    if !(200..400).contains(&status) {
        return Some(Err(Text::format(format_args!("it answered {status}"))));
    }
    let expected = expected.as_bytes();
    let is_there = expected.is_empty() || answer.windows(expected.len()).any(|it| it == expected);
    match is_there {
        true => Some(Ok(())),
        false => is_whole.then(|| failed("the expected text is missing")),
    }
}

fn failed(reason: &str) -> Result<(), Problem> {
    Err(Text::cut_from(reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::{IpAddr, Ipv4Addr};
    use rayos_socket::stream::memory::MemoryStreams;

    /// What a check for `ok` says of a server that answers so; `None` while it waits.
    fn result(answer: &str, is_closed: bool) -> Option<Result<(), std::string::String>> {
        let check = Check::Http {
            path: "/health".into(),
            expected: "ok".into(),
        };
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let mut streams = MemoryStreams::default();
        let to = Endpoint { address, port: 80 };
        let mut probe = Probe::begin(
            Instant::ZERO,
            (to, &Protection::None),
            Protocol::Http1,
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
        streams.write(server, answer.as_bytes());
        if is_closed {
            streams.finish(server);
        }
        let result = probe.step(Instant::ZERO, &check, &mut streams);
        result.map(|result| result.map_err(|problem| problem.as_str().into()))
    }

    #[test]
    fn an_answer_counts_by_its_status_and_its_text() {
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
    fn silence_is_a_failure_in_the_end() {
        let check = Check::Http {
            path: "/".into(),
            expected: Box::default(),
        };
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let mut streams = MemoryStreams::default();
        let to = Endpoint { address, port: 80 };
        let mut probe = Probe::begin(
            Instant::ZERO,
            (to, &Protection::None),
            Protocol::Http1,
            &check,
            &mut streams,
        )
        .unwrap();
        let late = probe.deadline();
        assert_eq!(probe.step(Instant::ZERO, &check, &mut streams), None);
        let result = probe.step(late, &check, &mut streams);
        assert_eq!(result, Some(failed("timed out")));
    }
}
