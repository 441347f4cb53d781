//! Terminals: WebSockets that answer each command with its report.
//!
//! Limits: `TERMINALS_MAX`. Every terminal needs a valid token, and holds a worker only while a command runs.

use super::{Api, ApiResult, reject};
use crate::api::web::credentials::ApiAccess;
use crate::api::web::limits::{API_RESPONSE_BYTES, API_WORKERS_MAX};
use crate::api::web::line::{self, ApiCommandLine};
use crate::api::web::live::LIVE_WATCHERS_MAX;
use crate::api::web::worker::WorkerOutcome;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::caller::Caller;
use rayos_base::limits::LINE_MAX;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_http::websocket::{self, CloseCode, WebSocketFrame, WebSocketHandshake, emit};
use rayos_http::{
    HttpAction, HttpJobId, HttpRequest, HttpResponse, HttpService, JSON_CONTENT_TYPE, Method,
    StatusCode,
};
use rayos_socket::stream::{StreamId, StreamState, Streams};

limits! {
    /// Concurrent WebSocket terminals; at the limit, a dashboard falls back to plain HTTP requests.
    TERMINALS_MAX = 8;
}

/// The job ID of the first terminal. Lower IDs belong to workers and live views.
pub(super) const FIRST_TERMINAL_JOB: HttpJobId = API_WORKERS_MAX + LIVE_WATCHERS_MAX;
const PROTOCOL: &str = "rayos";
/// The maximum size of a message. It allows for every byte of a command to be percent-encoded.
const MESSAGE_BYTES_MAX: usize = 3 * LINE_MAX;
const FRAMES_PER_STEP: usize = 16;
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a client may go without reading. The limit stops such a client from holding on to a worker.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const _: () = assert!(API_RESPONSE_BYTES < 1 << 16);

#[derive(Default)]
pub(super) struct WebTerminals {
    slots: [Option<Box<Terminal>>; TERMINALS_MAX],
    has_more: bool,
    refused: u64,
}

struct Terminal {
    caller: Caller,
    /// The client's stream, or `None` until the server hands it over.
    stream: Option<StreamId>,
    input: Vec<u8>,
    /// The fragments of the current message that have been received so far.
    message: Option<Vec<u8>>,
    /// A command that waits for a worker.
    line: Option<ApiCommandLine>,
    worker: Option<HttpJobId>,
    /// Whether part of the current report has been sent.
    is_responding: bool,
    out: Vec<u8>,
    last_progress: Instant,
}

impl WebTerminals {
    pub(super) fn attach_stream(&mut self, job: HttpJobId, stream: StreamId) {
        if let Some(terminal) = &mut self.slots[job - FIRST_TERMINAL_JOB] {
            terminal.stream = Some(stream);
            self.has_more = true;
        }
    }

    /// Frees the slot of a client that disconnected before `attach_stream` was called.
    pub(super) fn release_slot(&mut self, job: HttpJobId) {
        self.slots[job - FIRST_TERMINAL_JOB] = None;
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let deadlines = self.slots.iter().flatten().map(|it| it.deadline());
        deadlines.chain(self.has_more.then_some(now)).min()
    }

    pub(super) fn usage(&self) -> Usage {
        usage!(TERMINALS_MAX, used: self.slots.iter().flatten().count(), refused: self.refused)
    }
}

/// Reads the token from the subprotocol `bearer.TOKEN`; browsers cannot set `Authorization` on a WebSocket.
fn offered_authorization(handshake: &WebSocketHandshake<'_>) -> Option<Vec<u8>> {
    let encoded = handshake
        .offered_protocols()
        .find_map(|it| it.strip_prefix(b"bearer."))?;
    let mut token = [0; LINE_MAX];
    let length = line::percent_decode(core::str::from_utf8(encoded).ok()?, &mut token).ok()?;
    Some([b"Bearer ", &token[..length]].concat())
}

impl Api {
    pub(super) fn start_terminal(&mut self, now: Instant, request: &HttpRequest<'_>) -> ApiResult {
        let mut head = *request.head;
        let (Method::Get, Some(response)) =
            (head.method, head.websocket.upgrade_response(PROTOCOL))
        else {
            return Err(HttpAction::Response(HttpResponse {
                headers: "Sec-WebSocket-Version: 13\r\n",
                ..HttpResponse::error(StatusCode::BAD_REQUEST, "expected a WebSocket handshake")
            }));
        };

        let offered = offered_authorization(&head.websocket);
        head.authorization = head.authorization.or(offered.as_deref());
        let request = HttpRequest {
            head: &head,
            ..*request
        };
        let caller = self.check_credentials(now, &request, ApiAccess::Write)?;

        let Some(index) = self.free_terminal(caller.subject) else {
            self.terminals.refused += 1;
            let message = "all terminals are in use; send commands to /api/v1/";
            return Err(reject(StatusCode::UNAVAILABLE, message));
        };

        self.terminals.slots[index] = Some(Box::new(Terminal {
            caller,
            stream: None,
            input: Vec::new(),
            message: None,
            line: None,
            worker: None,
            is_responding: false,
            out: response.into_bytes(),
            last_progress: now,
        }));
        Ok(HttpAction::Upgrade(FIRST_TERMINAL_JOB + index))
    }

    /// Returns a free slot, unless the subject already has its share of them.
    fn free_terminal(&self, subject: Subject) -> Option<usize> {
        let slots = &self.terminals.slots;
        let holders = slots.iter().flatten().map(|it| it.caller.subject);
        let users = &self.credentials.authenticator.users;
        if !users.may_take(subject, TERMINALS_MAX, holders) {
            return None;
        }
        slots.iter().position(Option::is_none)
    }

    pub fn step_terminals(&mut self, now: Instant, streams: &mut dyn Streams) {
        self.terminals.has_more = false;
        for index in 0..TERMINALS_MAX {
            let slot = self.terminals.slots[index].take_if(|it| it.stream.is_some());
            let Some((stream, mut terminal)) = slot.and_then(|it| Some((it.stream?, it))) else {
                continue;
            };
            let Err(code) = terminal.step(now, stream, streams, self) else {
                self.terminals.slots[index] = Some(terminal);
                continue;
            };
            if let Some(worker) = terminal.worker {
                self.release(now, worker);
            }
            emit(
                &mut terminal.out,
                websocket::CLOSE,
                true,
                &(code as u16).to_be_bytes(),
            );
            streams.write(stream, &terminal.out);
            streams.finish(stream);
            streams.release(stream);
        }
    }
}

impl Terminal {
    fn deadline(&self) -> Instant {
        self.last_progress
            + if self.out.is_empty() {
                IDLE_TIMEOUT
            } else {
                SEND_TIMEOUT
            }
    }

    fn step(
        &mut self,
        now: Instant,
        stream: StreamId,
        streams: &mut dyn Streams,
        api: &mut Api,
    ) -> Result<(), CloseCode> {
        if !api.credentials.authenticator.is_valid(&self.caller) {
            return Err(CloseCode::GoingAway);
        }
        for _ in 0..FRAMES_PER_STEP {
            if streams.state(stream) != StreamState::Open || now >= self.deadline() {
                return Err(CloseCode::GoingAway);
            }
            let has_progressed = if self.out.is_empty() {
                self.maybe_respond(now, api)? || self.maybe_read(stream, streams)?
            } else {
                let count = streams.write(stream, &self.out);
                self.out.drain(..count);
                count > 0
            };
            if !has_progressed {
                return Ok(());
            }
            self.last_progress = now;
        }
        api.terminals.has_more = true;
        Ok(())
    }

    /// Starts the queued command and forwards any available output.
    fn maybe_respond(&mut self, now: Instant, api: &mut Api) -> Result<bool, CloseCode> {
        if let Some(line) = &self.line
            && let HttpAction::Job(worker) =
                api.start_command(now, line, self.caller, JSON_CONTENT_TYPE)
        {
            self.line = None;
            self.worker = Some(worker);
        }

        let Some(worker) = self.worker else {
            return Ok(false);
        };
        if self.is_responding && api.workers[worker].outcome() == Some(WorkerOutcome::TimedOut) {
            return Err(CloseCode::InternalError);
        }
        let response = api.output(worker);
        if response.head.is_none() {
            return Ok(false);
        }

        let opcode = if self.is_responding {
            websocket::CONTINUATION
        } else {
            websocket::TEXT
        };
        emit(&mut self.out, opcode, response.is_complete, response.bytes);
        self.is_responding = !response.is_complete;
        api.consume(worker, response.bytes.len());

        if !self.is_responding {
            self.worker = None;
            api.release(now, worker);
        }
        Ok(true)
    }

    fn maybe_read(
        &mut self,
        stream: StreamId,
        streams: &mut dyn Streams,
    ) -> Result<bool, CloseCode> {
        let bytes = streams.readable(stream);
        let space = websocket::HEADER_BYTES_MAX + MESSAGE_BYTES_MAX - self.input.len();
        let count = bytes.len().min(space);
        self.input.extend_from_slice(&bytes[..count]);
        streams.consume(stream, count);
        let Some((frame, length)) = WebSocketFrame::parse(&self.input, MESSAGE_BYTES_MAX)? else {
            return Ok(count > 0);
        };
        match frame.opcode {
            websocket::CLOSE => return Err(CloseCode::Normal),
            websocket::BINARY => return Err(CloseCode::UnsupportedData),
            websocket::PING => emit(&mut self.out, websocket::PONG, true, &frame.payload),
            websocket::PONG => {}
            // The next command waits until the current one has finished.
            _ if self.line.is_some() || self.worker.is_some() => return Ok(count > 0),
            _ => self.on_text(&frame)?,
        }
        self.input.drain(..length);
        Ok(true)
    }

    fn on_text(&mut self, frame: &WebSocketFrame) -> Result<(), CloseCode> {
        if self.message.is_some() != (frame.opcode == websocket::CONTINUATION) {
            return Err(CloseCode::ProtocolError);
        }
        let mut message = self.message.take().unwrap_or_default();
        message.extend_from_slice(&frame.payload);
        if message.len() > MESSAGE_BYTES_MAX {
            return Err(CloseCode::TooBig);
        }
        if !frame.is_final {
            self.message = Some(message);
            return Ok(());
        }
        let path = core::str::from_utf8(&message).map_err(|_| CloseCode::ProtocolError)?;
        match line::build(path, None, &[]) {
            Ok(line) => self.line = Some(line),
            Err(bad) => {
                let error = HttpResponse::error(StatusCode::BAD_REQUEST, bad.message());
                emit(&mut self.out, websocket::TEXT, true, &error.body.concat());
            }
        }
        Ok(())
    }
}
