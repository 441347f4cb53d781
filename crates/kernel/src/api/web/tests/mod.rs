//! Tests of the API service and its server over in-memory streams.

mod guarantees;
mod live;
mod terminal;

use crate::api::web::Api;
use crate::api::web::limits::API_WORKERS_MAX;
use crate::api::web::{HTTP_PORT, PORTS};
use crate::cmdline::HostNames;
use crate::subsystem::CommandRoute;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::caller::Caller;
use rayos_base::fixed::Text;
use rayos_base::span::SpanRecorder;
use rayos_base::time::{Duration, Instant};
use rayos_base::token::Token;
use rayos_http::HttpServer;
use rayos_monitoring::history::MetricHistory;
use rayos_socket::stream::memory::MemoryStreams;
use rayos_socket::stream::{StreamId, Streams};
use std::string::String;
use std::vec::Vec;

pub(super) const HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 2));
pub(super) const OTHER_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));

/// A sample route, like one that a subsystem would register.
const PAGE: CommandRoute = CommandRoute {
    path: "/numbers",
    line: "mem | text",
    content_type: "text/plain",
};

const METRICS: CommandRoute = CommandRoute {
    path: "/metrics",
    ..PAGE
};

/// Produces the fake shell's response: a body and a verdict digit.
pub(super) type Responder = fn(&str, Caller) -> Option<(String, u8)>;

#[derive(Default)]
struct FakeShell {
    has_prompted: bool,
    line: Vec<u8>,
    output: Vec<u8>,
}

pub(super) struct Rig {
    pub now: Instant,
    pub server: HttpServer,
    pub api: Api,
    pub streams: MemoryStreams,
    /// The data for live views.
    pub history: MetricHistory,
    pub spans: SpanRecorder,
    pub respond: Responder,
    /// Lines that the shell received, with their callers.
    pub lines: Vec<(String, Caller)>,
    /// Lengths of the uploaded files.
    pub files: Vec<usize>,
    shells: Vec<FakeShell>,
}

impl Rig {
    /// Creates a rig with the setting `api=open`.
    pub(super) fn new(token: &str, respond: Responder) -> Self {
        Self::with_access(token, true, respond)
    }

    pub(super) fn with_access(token: &str, is_open: bool, respond: Responder) -> Self {
        let mut hosts = HostNames::new();
        hosts.push(Text::truncated("rayos.example.com")).unwrap();
        let api = Api::new(
            Token::parse(token).ok(),
            is_open,
            hosts,
            std::vec![&PAGE, &METRICS],
        );
        Self {
            now: Instant::ZERO,
            server: HttpServer::new(&PORTS),
            api,
            streams: MemoryStreams::default(),
            history: MetricHistory::default(),
            spans: SpanRecorder::new(1),
            respond,
            lines: Vec::new(),
            files: Vec::new(),
            shells: (0..API_WORKERS_MAX).map(|_| FakeShell::default()).collect(),
        }
    }

    pub(super) fn step(&mut self) {
        for _ in 0..50 {
            self.api.on_time(self.now);
            self.api.step_terminals(self.now, &mut self.streams);
            self.server
                .step(self.now, &mut self.streams, &mut self.api, &mut self.spans);
            self.files.extend(
                self.api
                    .workers
                    .iter_mut()
                    .filter_map(|it| Some(it.upload.take()?.take().input.len())),
            );
            self.api
                .live
                .step(self.now, &mut self.streams, &self.history);
            for index in 0..API_WORKERS_MAX {
                self.step_shell(index);
            }
        }
    }

    fn step_shell(&mut self, index: usize) {
        let caller = self.api.caller(index).with_trace_context(None);
        let shell = &mut self.shells[index];
        let Some(console) = self.api.console(index) else {
            *shell = FakeShell::default();
            return self.api.on_session_reset(index);
        };
        if !shell.has_prompted {
            shell.has_prompted = true;
            shell.output.push(5);
        }
        let mut bytes = [0; 100];
        let count = console.read(&mut bytes);
        shell.line.extend_from_slice(&bytes[..count]);
        if shell.line.last() == Some(&b'\n') {
            shell.line.pop();
            let line = String::from_utf8(core::mem::take(&mut shell.line)).unwrap();
            self.lines.push((line.clone(), caller));
            // A response of `None` simulates a command that never ends.
            if let Some((body, digit)) = (self.respond)(&line, caller) {
                shell.output.push(2);
                shell.output.extend_from_slice(body.as_bytes());
                shell.output.extend_from_slice(&[3, digit, 5]);
            }
        }
        let taken = console.write(&shell.output);
        shell.output.drain(..taken);
    }

    pub(super) fn wait(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
        self.step();
    }

    pub(super) fn dial(&mut self, from: IpAddr, request: &str) -> StreamId {
        self.dial_at(HTTP_PORT, from, request)
    }

    pub(super) fn dial_at(&mut self, port: u16, from: IpAddr, request: &str) -> StreamId {
        let client = self.streams.dial_from(from, port);
        assert_eq!(
            self.streams.write(client, request.as_bytes()),
            request.len()
        );
        self.step();
        client
    }

    pub(super) fn read(&mut self, client: StreamId) -> String {
        self.step();
        String::from_utf8(self.streams.take_received(client)).unwrap()
    }

    /// Sends a request and returns the whole response.
    pub(super) fn send_from(
        &mut self,
        from: IpAddr,
        request_line: &str,
        headers: &str,
        body: &str,
    ) -> String {
        let length = body.len();
        let request = std::format!(
            "{request_line} HTTP/1.1\r\nHost: localhost:8080\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
        );
        let client = self.dial(from, &request);
        let response = self.read(client);
        self.streams.release(client);
        self.step();
        response
    }

    pub(super) fn send(&mut self, request_line: &str) -> String {
        self.send_from(HOST, request_line, "", "")
    }
}

pub(super) fn status(response: &str) -> u16 {
    let code = response
        .strip_prefix("HTTP/1.1 ")
        .and_then(|rest| rest.get(..3));
    code.unwrap_or_else(|| panic!("no answer: {response:?}"))
        .parse()
        .unwrap()
}

pub(super) fn body(response: &str) -> &str {
    response.split_once("\r\n\r\n").unwrap().1
}
