//! One request and its response, as a handler sees them.
//!
//! A handler answers once: it calls a `reply` method, `start_stream` or `hijack`, or it returns an error. When the
//! client disconnects, a handler that only reads or streams is cancelled. A handler that makes a change runs to its
//! end.

use super::caller::ApiCaller;
use super::{Docker, Lookup};
use crate::security::users::Scope;
use crate::subsystem::{SharedPipe, TaskContext};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::console::Console;
use rayos_base::time::Duration;
use rayos_docker::json::{self, JSON_BYTES_MAX};
use rayos_docker::{ApiError, ApiVersion, Query, Request, StatusCode};
use rayos_http::{BAD_CHUNK, BodyFraming, CONTINUE, JSON_CONTENT_TYPE, OutgoingFraming};
use serde_json::{Value, json};

/// How long a client may pause in the middle of a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause between the HTTP headers that `hijack` sends and the first bytes of the raw stream. docker-py reads the
/// headers through a buffer, and then reads the stream directly from the socket. Stream bytes that arrived together
/// with the headers would stay in that buffer and be lost.
const HIJACK_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Response {
    NotStarted,
    Streaming { is_chunked: bool, is_json: bool },
    Complete,
}

pub(super) struct Exchange {
    pub(super) request: Request,
    pub(super) caller: ApiCaller,
    pipe: SharedPipe,
    /// The header lines of the response.
    headers: String,
    response: Response,
}

impl Exchange {
    pub(super) fn new(request: Request, pipe: SharedPipe, scope: Scope) -> Self {
        Self {
            request,
            caller: ApiCaller::new(scope, None),
            pipe,
            headers: format!("Api-Version: {}\r\nOstype: linux\r\n", ApiVersion::CURRENT),
            response: Response::NotStarted,
        }
    }

    pub(super) const fn query(&self) -> &Query {
        &self.request.query
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.request.header(name)
    }

    pub(super) const fn version(&self) -> ApiVersion {
        self.request.version
    }

    /// Returns the next bytes of the body, or `None` at its end.
    pub(super) async fn read_body(
        &mut self,
        cx: &mut TaskContext,
    ) -> Result<Option<Vec<u8>>, ApiError> {
        if self.request.http.take_continue() && self.response == Response::NotStarted {
            self.send(CONTINUE);
        }
        let deadline = cx.with(|cx, _| cx.now()) + BODY_TIMEOUT;
        let read = cx.poll_each_tick(|cx| match self.take_body() {
            Err(error) => Some(Err(error)),
            Ok(bytes) if !bytes.is_empty() => Some(Ok(Some(bytes))),
            Ok(_) if self.request.http.body.is_done() => Some(Ok(None)),
            Ok(_) if self.has_input_ended() || cx.now() >= deadline => {
                Some(Err(ApiError::bad_request("the body is incomplete")))
            }
            Ok(_) => None,
        });
        read.await
    }

    /// Decodes as much of the body as has arrived.
    fn take_body(&mut self) -> Result<Vec<u8>, ApiError> {
        let input = &mut self.pipe.borrow_mut().input;
        let mut bytes = Vec::new();
        loop {
            let (front, _) = input.as_slices();
            let Ok((framing, data)) = self.request.http.body.next(front) else {
                self.request.http.disable_keep_alive();
                self.request.http.body = BodyFraming::NONE;
                return Err(BAD_CHUNK.into());
            };
            if framing + data == 0 {
                return Ok(bytes);
            }
            bytes.extend_from_slice(&front[framing..][..data]);
            input.drain(..framing + data);
        }
    }

    /// Reads the whole body and parses it as JSON. An empty body is `null`.
    pub(super) async fn json(&mut self, cx: &mut TaskContext) -> Result<Value, ApiError> {
        let mut body = Vec::new();
        while body.len() <= JSON_BYTES_MAX
            && let Some(bytes) = self.read_body(cx).await?
        {
            cx.with(|cx, _| cx.get::<Docker>().check_memory(cx))?;
            body.extend(bytes);
        }
        json::parse(&body)
    }

    /// Adds a header to the response. The value must not contain a line break.
    pub(super) fn add_header(&mut self, name: &str, value: &str) {
        self.headers += &format!("{name}: {value}\r\n");
    }

    pub(super) fn reply_empty(&mut self, status: StatusCode) {
        self.send_head(status, Some(0));
        self.response = Response::Complete;
    }

    pub(super) fn reply_json(&mut self, status: StatusCode, value: &Value) {
        self.reply(status, JSON_CONTENT_TYPE, json_line(value).as_bytes());
    }

    pub(super) fn reply(&mut self, status: StatusCode, content_type: &str, body: &[u8]) {
        self.add_header("Content-Type", content_type);
        self.send_head(status, Some(body.len() as u64));
        if self.request.http.has_response_body(status.code()) {
            self.send(body);
        }
        self.response = Response::Complete;
    }

    /// Sends the head of a response with status 200, whose body ends when the handler returns.
    ///
    /// If the handler fails later, the status cannot be changed. A JSON stream then ends with `{"error":...}`, and for
    /// any other content type the connection is closed.
    pub(super) fn start_stream(&mut self, content_type: &str) {
        self.add_header("Content-Type", content_type);
        let framing = self.send_head(StatusCode::OK, None);
        self.response = Response::Streaming {
            is_chunked: framing == OutgoingFraming::Chunked,
            is_json: content_type == JSON_CONTENT_TYPE,
        };
    }

    /// Turns the connection into a raw stream in both directions, which closes when the handler returns.
    pub(super) async fn hijack(&mut self, cx: &mut TaskContext, content_type: &str) {
        self.discard_body(cx).await;
        self.add_header("Content-Type", content_type);
        self.pipe.borrow_mut().is_upgraded = true;
        let start = match self.header("Upgrade") {
            Some(_) => "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n",
            None => StatusCode::OK.line(),
        };
        self.send(format!("{start}{}\r\n", self.headers).as_bytes());
        self.request.http.disable_keep_alive();
        self.response = Response::Streaming {
            is_chunked: false,
            is_json: false,
        };
        cx.sleep(HIJACK_PAUSE).await;
    }

    /// Waits until the client has read enough, and sends `bytes` as one chunk. Fails if the client has left.
    pub(super) async fn write(
        &mut self,
        cx: &mut TaskContext,
        bytes: &[u8],
    ) -> Result<(), ApiError> {
        cx.poll_each_tick(|_| (self.is_writable() || self.is_closed()).then_some(()))
            .await;
        if self.is_closed() {
            return Err(ApiError::internal("the client has left"));
        }
        self.write_now(bytes);
        Ok(())
    }

    /// Like `write`, for a line of JSON.
    pub(super) async fn write_json(
        &mut self,
        cx: &mut TaskContext,
        value: &Value,
    ) -> Result<(), ApiError> {
        self.write(cx, json_line(value).as_bytes()).await
    }

    pub(super) fn is_writable(&self) -> bool {
        self.pipe.borrow().write_space() > 0
    }

    /// Like `write`, for a caller that has checked `is_writable`.
    pub(super) fn write_now(&mut self, bytes: &[u8]) {
        if !matches!(
            self.response,
            Response::Streaming {
                is_chunked: true,
                ..
            }
        ) {
            self.send(bytes);
        } else if !bytes.is_empty() {
            self.send(format!("{:x}\r\n", bytes.len()).as_bytes());
            self.send(bytes);
            self.send(b"\r\n");
        }
    }

    /// Takes what the client has sent since `hijack`.
    pub(super) fn take_input(&mut self, bytes_max: usize) -> Vec<u8> {
        let input = &mut self.pipe.borrow_mut().input;
        let count = input.len().min(bytes_max);
        input.drain(..count).collect()
    }

    /// Whether all input has been taken, and no more will come. The client may still be reading.
    pub(super) fn has_input_ended(&self) -> bool {
        let pipe = self.pipe.borrow();
        pipe.input.is_empty() && (pipe.has_input_ended || pipe.is_disconnected)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.pipe.borrow().is_disconnected
    }

    /// Completes the response with the handler's result. Returns whether another request may follow.
    pub(super) async fn finish(
        &mut self,
        cx: &mut TaskContext,
        result: Result<(), ApiError>,
    ) -> bool {
        match (self.response, result) {
            (Response::NotStarted, Ok(())) => self.reply_empty(StatusCode::NO_CONTENT),
            (Response::NotStarted, Err(error)) => {
                self.reply_json(error.status, &json!({ "message": error.message }));
            }
            (Response::Streaming { is_json: true, .. }, Err(ApiError { message, .. })) => {
                let line = json!({ "errorDetail": { "message": message }, "error": message });
                self.write_now(json_line(&line).as_bytes());
            }
            (Response::Streaming { .. }, Err(_)) => return false,
            (Response::Streaming { .. }, Ok(())) | (Response::Complete, _) => {}
        }
        if let Response::Streaming {
            is_chunked: true, ..
        } = self.response
        {
            self.send(b"0\r\n\r\n");
        }
        // Read the rest of the request body. If the connection closed while the client was still sending, the client
        // would report a write error instead of showing the response.
        self.discard_body(cx).await;
        self.request.http.keeps_alive()
    }

    async fn discard_body(&mut self, cx: &mut TaskContext) {
        while let Ok(Some(_)) = self.read_body(cx).await {}
    }

    fn send_head(&mut self, status: StatusCode, length: Option<u64>) -> OutgoingFraming {
        let mut head = format!("{}{}", status.line(), self.headers).into_bytes();
        // `end_head` decides to close the connection if a part of the request body is unread. That is not necessary
        // here, because `finish` reads the rest. So hide the body during the call.
        let body = core::mem::take(&mut self.request.http.body);
        let framing = self.request.http.end_head(status.code(), length, &mut head);
        self.request.http.body = body;
        self.send(&head);
        framing
    }

    fn send(&self, bytes: &[u8]) {
        // When a client's credential is revoked, its connection is marked as closed, but the handler may keep running.
        // That client must get no more output, so send nothing on a closed connection.
        if !self.is_closed() {
            self.pipe.borrow_mut().output.extend(bytes);
        }
    }
}

fn json_line(value: &Value) -> String {
    value.to_string() + "\n"
}
