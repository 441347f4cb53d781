//! HTTP/1 messages with arbitrary fields and streamed bodies, without I/O.
//!
//! Limits: a received head has `HEAD_BYTES_MAX` and `FIELDS_MAX`.
//! Invariant: only [`MessageWriter`] writes framing, so no field or body can begin another message.

use crate::head::{from_httparse, http_error, malformed};
use crate::http1::{self, Header, parse_decimal};
use crate::{
    BadChunk, BodyFraming, HttpError, Method, OutgoingFraming, RequestHead, ServerConnection,
    StatusCode, is_token,
};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::{MaybeUninit, take};
use rayos_base::fixed::Queue;

const HEAD_BYTES_MAX: usize = 16 << 10;
const FIELDS_MAX: usize = 128;
/// Small writes are merged into chunks of this size.
const CHUNK_BYTES: usize = 8 << 10;

const HEAD_TOO_LARGE: HttpError =
    http_error(StatusCode::HEADERS_TOO_LARGE, "the headers are too large");

/// Fields that concern only one connection (RFC 9110, 7.6.1), and `Host`, which is part of the target.
const FORBIDDEN: [&str; 9] = [
    "connection",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

/// Valid end-to-end headers or trailers, stored as the lines that are sent.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Fields(Vec<u8>);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FieldError {
    Invalid,
    Forbidden,
}

impl Fields {
    /// Omits forbidden fields. Names become lower case, as in HTTP/2.
    fn received(headers: &[Header<'_>], size: usize) -> Self {
        let mut fields = Self(Vec::with_capacity(size));
        for Header { name, value } in headers {
            let start = fields.size();
            if fields.append(name, value).is_ok() {
                fields.0[start..][..name.len()].make_ascii_lowercase();
            }
        }
        fields
    }

    pub fn check(name: &str, value: &[u8]) -> Result<(), FieldError> {
        if !is_token(name.as_bytes())
            || value.iter().any(|it| it.is_ascii_control() && *it != b'\t')
        {
            return Err(FieldError::Invalid);
        }
        if FORBIDDEN.iter().any(|it| it.eq_ignore_ascii_case(name)) {
            Err(FieldError::Forbidden)
        } else {
            Ok(())
        }
    }

    pub fn append(&mut self, name: &str, value: &[u8]) -> Result<(), FieldError> {
        Self::check(name, value).map(|()| push_field(&mut self.0, name, value))
    }

    pub fn remove(&mut self, name: &str) {
        take(self).write_except(name, &mut self.0);
    }

    pub const fn size(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.split(|byte| *byte == b'\n').filter_map(|line| {
            let (name, rest) = line.split_at(line.iter().position(|byte| *byte == b':')?);
            Some((str::from_utf8(name).ok()?, rest.get(2..rest.len() - 1)?))
        })
    }

    pub fn get(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        self.iter()
            .filter_map(move |it| it.0.eq_ignore_ascii_case(name).then_some(it.1))
    }

    pub fn has(&self, name: &str) -> bool {
        self.get(name).next().is_some()
    }

    pub fn content_length(&self) -> Result<Option<u64>, LengthMismatch> {
        self.get("content-length").try_fold(None, |earlier, value| {
            let length = parse_decimal(value.trim_ascii());
            let length = length.filter(|it| earlier.unwrap_or(*it) == *it);
            length.map(Some).ok_or(LengthMismatch(0))
        })
    }

    fn write_except(&self, omitted: &str, out: &mut Vec<u8>) {
        let kept = self.iter().filter(|it| !it.0.eq_ignore_ascii_case(omitted));
        kept.for_each(|(name, value)| push_field(out, name, value));
    }
}

fn push_field(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.reserve(name.len() + value.len() + 4);
    for part in [name.as_bytes(), b": ", value, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

pub struct ReceivedRequest {
    pub method: String,
    pub path_with_query: String,
    pub authority: Option<String>,
    pub headers: Fields,
    pub body: BodyReader,
    /// It does not see `body`, which the server has to drain before it reads the next request.
    pub http: ServerConnection,
}

pub struct ReceivedResponse {
    pub status: u16,
    pub headers: Fields,
    pub body: BodyReader,
}

/// Collects a head. Its methods return `None` until the head is complete, and consume nothing beyond it.
#[derive(Default)]
pub struct HeadReader(Vec<u8>);

impl HeadReader {
    pub fn read_request<const N: usize>(
        &mut self,
        input: &mut Queue<u8, N>,
    ) -> Result<Option<ReceivedRequest>, HttpError> {
        self.read(input, |bytes| {
            let mut slots = [MaybeUninit::uninit(); FIELDS_MAX];
            let parsed = http1::parse_request(bytes, &mut slots).map_err(parse_error)?;
            let Some((method, target, head)) = parsed else {
                return Ok(None);
            };
            let checked =
                RequestHead::new(Method::parse(method).unwrap_or_default(), target, &head)?;
            let request = ReceivedRequest {
                method: method.into(),
                path_with_query: match checked.query {
                    Some(query) => [checked.path, "?", query].concat(),
                    None => checked.path.into(),
                },
                authority: checked.host.map(String::from),
                headers: Fields::received(head.headers, head.length),
                body: BodyReader::new(head.request_framing()?),
                http: ServerConnection::new(method, &head, BodyFraming::NONE),
            };
            Ok(Some((head.length, request)))
        })
    }

    /// Skips interim responses. `is_head` says whether the request's method was HEAD.
    pub fn read_response<const N: usize>(
        &mut self,
        input: &mut Queue<u8, N>,
        is_head: bool,
    ) -> Result<Option<ReceivedResponse>, HttpError> {
        let parse = |bytes: &[u8]| {
            let mut slots = [MaybeUninit::uninit(); FIELDS_MAX];
            let parsed = http1::parse_response(bytes, &mut slots).map_err(parse_error)?;
            let Some((status, _, head)) = parsed else {
                return Ok(None);
            };
            let response = ReceivedResponse {
                status,
                headers: Fields::received(head.headers, head.length),
                body: BodyReader::new(head.response_framing(status, is_head)?),
            };
            Ok(Some((head.length, response)))
        };
        while let Some(response) = self.read(input, parse)? {
            match response.status {
                200.. => return Ok(Some(response)),
                100 | 102.. => {}
                _ => return Err(malformed("unexpected status")),
            }
        }
        Ok(None)
    }

    fn read<T, const N: usize>(
        &mut self,
        input: &mut Queue<u8, N>,
        parse: impl Fn(&[u8]) -> Result<Option<(usize, T)>, HttpError>,
    ) -> Result<Option<T>, HttpError> {
        while let bytes @ [_, ..] = input.front_slice() {
            let (count, head) = http1::read_head(&mut self.0, bytes, HEAD_BYTES_MAX, &parse)?;
            input.skip(count);
            if head.is_some() {
                self.0.clear();
                return Ok(head);
            }
            if count == 0 {
                return Err(HEAD_TOO_LARGE);
            }
        }
        Ok(None)
    }
}

fn parse_error(error: httparse::Error) -> HttpError {
    match error {
        httparse::Error::TooManyHeaders => HEAD_TOO_LARGE,
        _ => from_httparse(error),
    }
}

/// Separates a body's data from its framing and trailers.
pub struct BodyReader {
    pub framing: BodyFraming,
    /// The chunk decoder limits their size.
    trailers: Vec<u8>,
}

impl BodyReader {
    const fn new(framing: BodyFraming) -> Self {
        Self {
            framing,
            trailers: Vec::new(),
        }
    }

    /// Moves the data that has arrived to `data`.
    pub fn read<const N: usize>(
        &mut self,
        input: &mut Queue<u8, N>,
        data: &mut Vec<u8>,
    ) -> Result<(), BadChunk> {
        while !self.framing.is_done()
            && let bytes @ [first, ..] = input.front_slice()
        {
            let (skipped, count) = match &mut self.framing {
                BodyFraming::Chunks(chunks) if !chunks.is_in_data() => {
                    self.trailers
                        .extend(chunks.is_in_trailers().then_some(first));
                    chunks.next(&[*first])?
                }
                framing => framing.next(bytes)?,
            };
            data.extend_from_slice(&bytes[skipped..][..count]);
            input.skip(skipped + count);
        }
        Ok(())
    }

    pub const fn has_trailers(&self) -> bool {
        self.trailers.len() > b"\r\n".len()
    }

    /// The trailers of a body that has ended.
    pub fn trailers(&self) -> Result<Option<Fields>, BadChunk> {
        if !self.has_trailers() {
            return Ok(None);
        }
        match httparse::parse_headers(&self.trailers, &mut [httparse::EMPTY_HEADER; FIELDS_MAX]) {
            Ok(httparse::Status::Complete((size, fields))) => {
                Ok(Some(Fields::received(fields, size)))
            }
            _ => Err(BadChunk),
        }
    }
}

#[derive(Default)]
enum MessageKind {
    #[default]
    Request,
    /// A GET or HEAD request has a body only if that is known when its head is sent.
    GetRequest,
    Response {
        status: u16,
        http: ServerConnection,
    },
}

/// A body of this size contradicts `Content-Length`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LengthMismatch(pub u64);

/// Buffers and frames a message. The body may be written before the head is known. The framing is chosen at the first
/// `flush`, so a body that is finished by then gets a length.
#[derive(Default)]
pub struct MessageWriter {
    stage: WriterStage,
    kind: MessageKind,
    /// What is sent next.
    framed: Vec<u8>,
    chunks: VecDeque<Vec<u8>>,
    buffered_bytes: usize,
    written_bytes: u64,
    length: Option<u64>,
    end: Option<BodyEnd>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum WriterStage {
    #[default]
    NoHead,
    Head,
    Plain,
    Chunked,
    Done,
}

enum BodyEnd {
    Finished { trailers: Fields },
    Aborted,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlushOutcome {
    /// The output is full.
    Blocked,
    /// All that was written is sent, and more will follow.
    Drained,
    Complete {
        keeps_alive: bool,
    },
    /// The message cannot be completed, so the connection has to be closed.
    Truncated,
}

impl MessageWriter {
    pub fn new(length: Option<u64>) -> Self {
        Self {
            length,
            ..Self::default()
        }
    }

    /// The caller has validated the method and the target. The connection is not reused.
    pub fn start_request(&mut self, method: &str, authority: &str, path: &str, headers: &Fields) {
        if matches!(method, "GET" | "HEAD") {
            self.kind = MessageKind::GetRequest;
        }
        self.start(
            &[method, " ", path, " HTTP/1.1\r\nHost: ", authority, "\r\n"],
            headers,
        );
    }

    /// `date` is a complete line, or empty.
    pub fn start_response(
        &mut self,
        status: u16,
        headers: &Fields,
        date: &str,
        http: ServerConnection,
    ) {
        self.kind = MessageKind::Response { status, http };
        let date = if headers.has("date") { "" } else { date };
        match StatusCode::known(status) {
            Some(status) => self.start(&[status.line(), date], headers),
            None => self.start(&[&format!("HTTP/1.1 {status} \r\n"), date], headers),
        }
    }

    fn start(&mut self, parts: &[&str], headers: &Fields) {
        self.framed.reserve(headers.size() + 256);
        parts
            .iter()
            .for_each(|it| self.framed.extend(it.as_bytes()));
        headers.write_except("content-length", &mut self.framed);
        self.stage = WriterStage::Head;
        if self.omits_body() {
            (self.chunks, self.buffered_bytes) = Default::default();
        }
    }

    const fn omits_body(&self) -> bool {
        match &self.kind {
            MessageKind::Response { status, http } => !http.has_response_body(*status),
            _ => false,
        }
    }

    pub fn has_head(&self) -> bool {
        self.stage != WriterStage::NoHead
    }

    pub const fn is_open(&self) -> bool {
        self.end.is_none()
    }

    pub const fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    pub const fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), LengthMismatch> {
        let total = self.written_bytes + bytes.len() as u64;
        if !self.is_open() || self.length.is_some_and(|length| total > length) {
            self.abort();
            return Err(LengthMismatch(total));
        }
        self.written_bytes = total;
        if self.omits_body() || bytes.is_empty() {
            return Ok(());
        }
        self.buffered_bytes += bytes.len();
        match self.chunks.back_mut() {
            Some(last) if last.len() + bytes.len() <= CHUNK_BYTES => last.extend(bytes),
            last => {
                last.into_iter().for_each(Vec::shrink_to_fit);
                self.chunks.push_back(bytes.into());
            }
        }
        Ok(())
    }

    /// Trailers are sent only if the body is chunked.
    pub fn finish(&mut self, trailers: Fields) -> Result<(), LengthMismatch> {
        let is_short = self.length.is_some_and(|it| it != self.written_bytes);
        if !self.is_open() || (is_short && !self.omits_body()) {
            self.abort();
            return Err(LengthMismatch(self.written_bytes));
        }
        self.end = Some(BodyEnd::Finished { trailers });
        Ok(())
    }

    /// Has no effect on a finished body.
    pub fn abort(&mut self) {
        self.end.get_or_insert(BodyEnd::Aborted);
    }

    pub fn flush<const N: usize>(&mut self, output: &mut Queue<u8, N>) -> FlushOutcome {
        match self.stage {
            WriterStage::NoHead => return FlushOutcome::Drained,
            WriterStage::Head => self.end_head(),
            _ => {}
        }

        loop {
            self.framed.drain(..output.push_partial(&self.framed));
            if !self.framed.is_empty() {
                return FlushOutcome::Blocked;
            }

            let is_chunked = self.stage == WriterStage::Chunked;
            if let Some(chunk) = self.chunks.pop_front() {
                self.buffered_bytes -= chunk.len();
                self.framed = if is_chunked {
                    [format!("{:x}\r\n", chunk.len()).as_bytes(), &chunk, b"\r\n"].concat()
                } else {
                    chunk
                };
                continue;
            }

            if self.stage == WriterStage::Done || self.length == Some(self.written_bytes) {
                let keeps_alive =
                    matches!(&self.kind, MessageKind::Response { http, .. } if http.keeps_alive());
                return FlushOutcome::Complete { keeps_alive };
            }

            match &self.end {
                None => return FlushOutcome::Drained,
                Some(BodyEnd::Aborted) => return FlushOutcome::Truncated,
                Some(BodyEnd::Finished { trailers }) if is_chunked => {
                    self.framed.extend(b"0\r\n");
                    trailers.write_except("content-length", &mut self.framed);
                    self.framed.extend(b"\r\n");
                }
                Some(BodyEnd::Finished { .. }) => {}
            }
            self.stage = WriterStage::Done;
        }
    }

    fn end_head(&mut self) {
        let is_whole =
            matches!(&self.end, Some(BodyEnd::Finished { trailers }) if trailers.size() == 0);
        let is_optional = self.omits_body() || matches!(self.kind, MessageKind::GetRequest);
        let is_absent = self.written_bytes == 0 && is_optional;
        self.length = self
            .length
            .or((is_whole && !is_absent).then_some(self.written_bytes));
        let framing = match &mut self.kind {
            MessageKind::Response { status, http } => {
                http.end_head(*status, self.length, &mut self.framed)
            }
            _ => self.end_request_head(is_absent),
        };
        self.stage = match framing {
            _ if self.omits_body() => WriterStage::Done,
            OutgoingFraming::Chunked => WriterStage::Chunked,
            _ => WriterStage::Plain,
        };
    }

    fn end_request_head(&mut self, is_body_absent: bool) -> OutgoingFraming {
        let framing = match self.length {
            Some(length) => OutgoingFraming::Length(length),
            None if is_body_absent => {
                self.length = Some(0);
                OutgoingFraming::NoBody
            }
            None => OutgoingFraming::Chunked,
        };
        framing.write(&mut |text| self.framed.extend_from_slice(text.as_bytes()));
        self.framed.extend(b"Connection: close\r\n\r\n");
        framing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_cannot_add_a_line_or_change_the_framing() {
        let mut fields = Fields::default();
        assert_eq!(fields.append("a", b"1\r\nb: 2"), Err(FieldError::Invalid));
        assert_eq!(fields.append("a: 1", b""), Err(FieldError::Invalid));
        assert_eq!(
            fields.append("Transfer-Encoding", b"chunked"),
            Err(FieldError::Forbidden)
        );
        fields.append("content-length", b"1").unwrap();
        fields.append("Content-Length", b"2").unwrap();
        assert!(fields.content_length().is_err());
    }

    #[test]
    fn a_request_with_trailers_passes_through_a_small_window() {
        let mut fields = Fields::default();
        fields.append("sum", b"a:b").unwrap();
        let mut writer = MessageWriter::new(None);
        let mut window = Queue::<u8, 3>::new();
        writer.write(b"hello").unwrap();
        writer.finish(fields.clone()).unwrap();
        writer.start_request("PURGE", "a", "/b?c", &fields);
        let mut reader = HeadReader::default();
        let mut data = Vec::new();
        let request = (0..99).find_map(|_| {
            writer.flush(&mut window);
            reader.read_request(&mut window).unwrap()
        });
        let mut request = request.unwrap();
        for _ in 0..99 {
            writer.flush(&mut window);
            request.body.read(&mut window, &mut data).unwrap();
        }
        assert_eq!(
            (&*request.method, &*request.path_with_query),
            ("PURGE", "/b?c")
        );
        assert_eq!((&request.headers, &data[..]), (&fields, &b"hello"[..]));
        assert_eq!(request.body.trailers(), Ok(Some(fields)));
    }

    #[test]
    fn a_response_is_framed_as_its_request_and_status_require() {
        let complete = |keeps_alive| FlushOutcome::Complete { keeps_alive };
        let get = "GET / HTTP/1.1";
        let open = complete(true);
        let cut = FlushOutcome::Truncated;
        let old = "GET / HTTP/1.0\r\nConnection: keep-alive";
        let chunked = "Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n";

        let check = |line: &str, status, length, is_streamed, expected: &str, outcome| {
            let mut queue = Queue::<u8, 256>::new();
            queue.push_partial(format!("{line}\r\nHost: a\r\n\r\n").as_bytes());
            let request = HeadReader::default().read_request(&mut queue);
            let http = request.unwrap().unwrap().http;

            let mut writer = MessageWriter::new(length);
            let _ = writer.write(b"hi");
            writer.start_response(status, &Fields::default(), "", http);
            if is_streamed {
                writer.flush(&mut queue);
            }
            let _ = writer.finish(Fields::default());

            assert_eq!(writer.flush(&mut queue), outcome);
            let sent = str::from_utf8(queue.front_slice()).unwrap();
            assert_eq!(sent.split_once('\n').unwrap().1, expected);
        };

        check(get, 200, None, false, "Content-Length: 2\r\n\r\nhi", open);
        check(get, 200, None, true, chunked, open);
        check(get, 200, Some(1), false, "Content-Length: 1\r\n\r\n", cut);
        check(get, 200, Some(3), false, "Content-Length: 3\r\n\r\nhi", cut);
        check(get, 204, Some(2), false, "\r\n", open);
        check(get, 304, None, true, "\r\n", open);
        check(
            "HEAD / HTTP/1.1",
            200,
            Some(9),
            false,
            "Content-Length: 9\r\n\r\n",
            open,
        );
        check(
            old,
            200,
            None,
            true,
            "Connection: close\r\n\r\nhi",
            complete(false),
        );
    }
}
