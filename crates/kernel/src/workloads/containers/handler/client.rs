//! One connection of a handler: collects a request, and sends its response.
//!
//! Limits: `body_bytes_max`; `TIMEOUT` for a head, and for each chunk of a body or a response.

use super::cgi::{self, ResponseOptions};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::heap::TryGrow;
use rayos_base::time::{Duration, Instant};
use rayos_http::{
    BAD_CHUNK, ChunkedDecoder, Framing, HttpError, Method, StatusCode, find_end, parse_head,
};
use rayos_wasi::WasiConnection;
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Each byte of a body extends the deadline by this much, so a client needs 250 bytes a second to keep its connection.
const BODY_BYTE_MS: u64 = 4;
const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

const TOO_LARGE: HttpError = HttpError {
    status: StatusCode::CONTENT_TOO_LARGE,
    message: "the body is larger than 1 MiB, or than the container's memory allows",
};
const BUSY: HttpError = HttpError {
    status: StatusCode::UNAVAILABLE,
    message: "too much data of other requests is waiting; try again",
};

#[derive(Serialize, Deserialize)]
pub struct HandlerConnection {
    /// Slot in the WASI connection table.
    pub slot: usize,
    pub options: ResponseOptions,
    stage: Stage,
    /// The head, the body or the response, depending on `stage`.
    bytes: Vec<u8>,
    variables: Vec<String>,
    #[serde(skip)]
    deadline: Instant,
    body_bytes_max: usize,
}

#[derive(Serialize, Deserialize)]
enum Stage {
    Head,
    /// Number of bytes remaining.
    Body(usize),
    Chunks(ChunkedDecoder),
    /// The request is queued or running.
    Complete,
    /// Number of bytes sent.
    Response(usize),
}

impl HandlerConnection {
    pub fn new(slot: usize, now: Instant, body_bytes_max: usize) -> Self {
        Self {
            slot,
            options: ResponseOptions::default(),
            stage: Stage::Head,
            bytes: Vec::new(),
            variables: Vec::new(),
            deadline: now + TIMEOUT,
            body_bytes_max,
        }
    }

    /// Restarts the timeout after a migration, since the nodes' clocks differ.
    pub fn renew_deadline(&mut self, now: Instant) {
        self.deadline = now + TIMEOUT;
    }

    pub fn buffered_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn deadline(&self) -> Option<Instant> {
        (!matches!(self.stage, Stage::Complete)).then_some(self.deadline)
    }

    /// Sends and receives pending data, and closes the connection when it is finished.
    pub fn step(
        &mut self,
        now: Instant,
        connection: &mut WasiConnection,
        has_capacity: bool,
    ) -> Result<(), HttpError> {
        self.send(now, connection);
        while self.is_receiving() && !connection.received.is_empty() {
            has_capacity.then_some(()).ok_or(BUSY)?;
            let count = self.receive(now, connection)?;
            connection.received.skip(count);
        }
        if self.deadline().is_some_and(|deadline| now >= deadline) {
            // Otherwise a client that does not read would keep its slot.
            connection.is_broken = true;
        }
        connection.is_closed |=
            connection.is_broken || (connection.is_ended && self.is_receiving());
        Ok(())
    }

    const fn is_receiving(&self) -> bool {
        !matches!(self.stage, Stage::Complete | Stage::Response(_))
    }

    /// Returns the number of input bytes consumed.
    fn receive(
        &mut self,
        now: Instant,
        connection: &mut WasiConnection,
    ) -> Result<usize, HttpError> {
        let input = connection.received.oldest();
        let (framing_bytes, data, is_complete) = match &mut self.stage {
            Stage::Body(missing) => {
                let count = input.len().min(*missing);
                *missing -= count;
                (0, count, *missing == 0)
            }
            Stage::Chunks(chunks) => {
                let (framing_bytes, data) = chunks.next(input).map_err(|_| BAD_CHUNK)?;
                (framing_bytes, data, chunks.is_done())
            }
            _ => return self.receive_head(connection),
        };
        if self.bytes.len() + data > self.body_bytes_max {
            return Err(TOO_LARGE);
        }
        self.bytes.try_grow(data).map_err(|_| BUSY)?;
        self.bytes
            .extend_from_slice(&input[framing_bytes..][..data]);
        let earned = Duration::from_millis(data as u64 * BODY_BYTE_MS);
        self.deadline = (self.deadline + earned).min(now + TIMEOUT);
        if is_complete {
            self.variables.push(cgi::content_length(self.bytes.len()));
            self.stage = Stage::Complete;
        }
        Ok(framing_bytes + data)
    }

    fn receive_head(&mut self, connection: &mut WasiConnection) -> Result<usize, HttpError> {
        let (input, before) = (connection.received.oldest(), self.bytes.len());
        // Some clients send an empty line after a body (RFC 9112, 2.2).
        if before == 0 && matches!(input, [b'\r' | b'\n', ..]) {
            return Ok(1);
        }
        self.bytes.extend_from_slice(input);
        let Some(end) = find_end(&self.bytes, before)? else {
            return Ok(input.len());
        };
        let bytes = core::mem::take(&mut self.bytes);
        let head = parse_head(&bytes[..end])?;
        self.options = ResponseOptions {
            keeps_alive: head.keeps_alive && head.is_version_1_1,
            omits_body: head.method == Method::Head,
        };
        self.variables = cgi::variables(&head, &bytes[..end], connection.endpoints)?;
        self.stage = match head.framing {
            Framing::None => Stage::Complete,
            Framing::Length(length) if length > self.body_bytes_max => return Err(TOO_LARGE),
            Framing::Length(length) => Stage::Body(length),
            Framing::Chunked => Stage::Chunks(ChunkedDecoder::new()),
        };
        // Best effort: without 100 Continue, the client sends its body a moment later anyway.
        if head.expects_continue && connection.sent.space() >= CONTINUE.len() {
            connection.sent.push_some(CONTINUE);
        }
        Ok(end - before)
    }

    /// The variables and the body of a complete request.
    pub fn take_request(&mut self) -> Option<(Vec<String>, Vec<u8>)> {
        use core::mem::take;
        matches!(self.stage, Stage::Complete)
            .then(|| (take(&mut self.variables), take(&mut self.bytes)))
    }

    pub fn respond(&mut self, now: Instant, response: Vec<u8>) {
        (self.bytes, self.stage, self.deadline) = (response, Stage::Response(0), now + TIMEOUT);
    }

    pub fn refuse(&mut self, now: Instant, problem: HttpError, date: &str) {
        self.options.keeps_alive = false;
        self.respond(now, cgi::error_response(problem, self.options, date));
    }

    pub fn send(&mut self, now: Instant, connection: &mut WasiConnection) {
        let Stage::Response(sent) = &mut self.stage else {
            return;
        };
        let count = connection.sent.push_some(&self.bytes[*sent..]);
        *sent += count;
        if *sent < self.bytes.len() {
            if count > 0 {
                self.deadline = now + TIMEOUT;
            }
        } else if self.options.keeps_alive {
            *self = Self::new(self.slot, now, self.body_bytes_max);
        } else {
            connection.is_closed = true;
        }
    }
}
