//! One S3 request on its connection: the head, the body and the response.

use super::body::{INCOMPLETE, S3Body};
use super::checksum::Checksum;
use super::server::{Admission, REQUEST_BYTES, S3Socket};
use super::xml::XmlWriter;
use super::{INVALID_ARGUMENT, MALFORMED, S3Error, S3Result};
use crate::catalog::{Catalog, CatalogEdit};
use crate::chunk::CHUNK_BYTES;
use crate::error::ObjectStoreResult;
use crate::node::{ObjectNode, REQUEST_TIMEOUT};
use crate::objects::ObjectName;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::fmt::Write;
use core::mem::{MaybeUninit, replace, take};
use md5::{Digest, Md5};
use rayos_base::span::{SERVED_REQUESTS_MAX, ServedRequest};
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_http::websocket::encode_base64;
use rayos_http::{
    BodyFraming, CONTINUE, ChunkedDecoder, HttpDate, ServerConnection, http1, percent_decode,
};

const HEAD_BYTES_MAX: usize = 8 * 1024;
const DOCUMENT_BYTES_MAX: usize = 256 * 1024;
/// Enough for 10,000 parts with SHA-256 checksums, even if the document is indented.
const LIST_BYTES_MAX: u64 = 3 << 20;
/// Heap memory for each byte of a list of parts or keys, until its transaction has ended.
const LIST_HEAP_FACTOR: usize = 4;
/// Bytes that are read beyond the wanted payload, so that the framing of chunks does not cost another round.
const FRAMING_BYTES: usize = 1024;
/// Timeout for a client that has not authenticated yet.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT: S3Error = S3Error(400, "RequestTimeout", "the client is too slow, or has left");
const SLOW_DOWN: S3Error = S3Error(503, "SlowDown", "this access key has too many requests");
const TOO_LONG: S3Error = S3Error(
    400,
    "MaxMessageLengthExceeded",
    "a document has at most 256 KiB, and a list of parts or keys 3 MiB",
);
const NO_MEMORY: S3Error = S3Error(
    503,
    "SlowDown",
    "the node has too little free memory for so long a list",
);

const HEADERS_MAX: usize = 96;
pub(super) const KEY_BYTES_MAX: usize = 1024;
const STORED_HEADER_BYTES_MAX: usize = 3072;
pub(super) const STORED_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
pub(crate) const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

pub(crate) struct S3Exchange {
    pub node: ObjectNode,
    pub request: Rc<S3Request>,
    pub socket: Rc<RefCell<S3Socket>>,
    pub body: S3Body,
    /// The status of the response, once it has begun.
    status: Option<u16>,
}

/// A request that changes the catalog, with its body.
pub(crate) struct S3Call {
    pub node: ObjectNode,
    pub request: Rc<S3Request>,
    pub body: String,
    pub has_quota: bool,
}

type Mutation = fn(&S3Call, &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter>;

impl S3Exchange {
    pub(super) fn new(node: ObjectNode, socket: Rc<RefCell<S3Socket>>) -> Self {
        Self {
            node,
            request: Rc::default(),
            socket,
            body: S3Body::new(&S3Request::default()),
            status: None,
        }
    }

    /// Serves the requests received so far; returns whether the connection can be reused.
    pub(crate) async fn serve(node: ObjectNode, socket: Rc<RefCell<S3Socket>>) -> bool {
        loop {
            let mut exchange = Self::new(node.clone(), socket.clone());
            let is_reusable = exchange.run().await;
            if !is_reusable || socket.borrow().input.is_empty() {
                return is_reusable;
            }
        }
    }

    async fn run(&mut self) -> bool {
        let mut result = self.read_head().await;
        if result == Err(TIMEOUT) {
            return false;
        }

        let start = self.node.now();
        self.node.state().counters.s3_requests += 1;
        if result.is_ok() {
            result = self.handle().await;
        }

        if let Err(S3Error(status, code, text)) = result {
            self.node.state().counters.s3_errors += 1;
            let id = format!("{:016x}", self.node.state().unique_id());
            let mut xml = XmlWriter::new("Error");
            xml.add("Code", &code)
                .add("Message", &text)
                .add("RequestId", &id);
            let headers = format!("x-amz-request-id: {id}\r\n");
            // Once a response has started, closing early is the only way to signal an error.
            let is_cut =
                self.status.is_some() || self.send_xml(status, &headers, xml).await.is_err();
            self.queue_span(start, (is_cut || status >= 500).then_some(text));
            if is_cut {
                return false;
            }
        } else {
            self.queue_span(start, None);
        }

        // Drain the request body first: closing with unread input resets the connection, and the response may be lost.
        let mut unread = self.body.http.body.clone();
        let deadline = self.node.now() + SHORT_TIMEOUT;
        let drain = || {
            let mut socket = self.socket.borrow_mut();
            if !unread.is_done() {
                socket.wanted = 8 * HEAD_BYTES_MAX;
                if unread.advance(&take(&mut socket.input)).is_err() {
                    unread = BodyFraming::NONE;
                }
            }
            socket.is_stalled = !unread.is_done() && !socket.has_ended;
            (!socket.is_stalled).then_some(())
        };
        self.node.tasks.timeout_at(deadline, drain).await;

        self.body.http.keeps_alive() && self.socket.borrow().is_admitted()
    }

    fn queue_span(&self, start: Instant, error: Option<&'static str>) {
        let request = &self.request;
        let traceparent = request.header("traceparent").map(str::as_bytes);
        let served = ServedRequest::new(start, &request.method, &request.path, traceparent);
        let served = served.ended(self.node.now(), self.status, error);
        let access_key = self.socket.borrow().access_key.clone();
        let queue = &mut self.node.state().served;
        if queue.len() < SERVED_REQUESTS_MAX {
            queue.push((access_key, served));
        }
    }

    /// Waits until the access key that signed the request is within its quota.
    pub(crate) async fn acquire_quota(&self, access_key: &str) -> S3Result {
        // A pipelined request takes over the slot of the one before it.
        if self.socket.borrow().is_admitted() {
            return Ok(());
        }
        self.socket.borrow_mut().access_key = access_key.into();
        self.acquire_slots(1).await
    }

    /// Gives up the connection's slots, and waits in the server's queue for `slots` new ones.
    async fn acquire_slots(&self, slots: usize) -> S3Result {
        let since = self.node.now();
        self.socket.borrow_mut().admission = Admission::Queued { slots, since };
        let has_left_queue = || {
            let socket = self.socket.borrow();
            (!socket.is_queued() || socket.is_gone).then_some(())
        };
        self.node
            .tasks
            .timeout_at(Instant::FAR_FUTURE, has_left_queue)
            .await;
        if !self.socket.borrow().is_admitted() {
            return Err(SLOW_DOWN);
        }
        Ok(())
    }

    /// Waits until `check` returns a value. For an admitted request, the timeout restarts whenever bytes are sent or
    /// received.
    async fn wait<T>(
        &self,
        timeout: Duration,
        mut check: impl FnMut(&mut S3Socket) -> Option<T>,
    ) -> S3Result<T> {
        let mut deadline = self.node.now() + timeout;
        while self.node.now() < deadline {
            if let Some(found) = self
                .node
                .tasks
                .timeout_at(deadline, || check(&mut self.socket.borrow_mut()))
                .await
            {
                return Ok(found);
            }
            let socket = self.socket.borrow();
            if socket.is_admitted() {
                deadline = socket.active_at + timeout;
            }
        }
        Err(TIMEOUT)
    }

    /// Reads up to `wanted` bytes into the socket's input, until `find` returns a value.
    async fn wait_for_input<T>(
        &self,
        wanted: usize,
        timeout: Duration,
        find: impl Fn(&[u8]) -> Option<T>,
    ) -> S3Result<T> {
        self.socket.borrow_mut().wanted = wanted;
        let found = self.wait(timeout, |socket| {
            let found = find(&socket.input);
            socket.is_stalled = found.is_none() && !socket.has_ended;
            (!socket.is_stalled).then_some(found)
        });
        let found = found.await?.ok_or(TIMEOUT)?;
        self.socket.borrow_mut().wanted = 0;
        Ok(found)
    }

    async fn read_head(&mut self) -> S3Result {
        let end = |bytes: &[u8]| match bytes.windows(4).position(|it| it == b"\r\n\r\n") {
            Some(at) => Some(HEAD_BYTES_MAX.min(at + 4)),
            None => (bytes.len() >= HEAD_BYTES_MAX).then_some(HEAD_BYTES_MAX),
        };
        let count = self.wait_for_input(HEAD_BYTES_MAX, SHORT_TIMEOUT, end);
        let count = count.await?;
        let input = &mut self.socket.borrow_mut().input;
        let rest = input.split_off(count);
        self.request = S3Request::parse(&replace(input, rest))?.into();
        self.body = S3Body::new(&self.request);
        self.body.offload = self.node.state().offload.clone();
        Ok(())
    }

    /// Sends `100 Continue` if the client expects it.
    pub(crate) async fn send_continue(&mut self) -> S3Result {
        if self.body.http.take_continue() {
            self.send(CONTINUE.into()).await
        } else {
            Ok(())
        }
    }

    /// Reads `count` bytes of payload, or fewer if the body ends.
    async fn read_up_to(&mut self, count: usize) -> S3Result<Vec<u8>> {
        let count = count.min(self.body.remaining.map_or(count, |it| it.max(1) as usize));
        let mut data = Vec::with_capacity(count);
        while data.len() < count && !self.body.is_done() {
            let missing = (count - data.len()).min(CHUNK_BYTES);
            // An input buffer that holds exactly the payload is taken, not copied.
            let (needed, wanted) = if self.body.is_unframed(missing) {
                (missing, missing)
            } else {
                (1, missing + FRAMING_BYTES)
            };
            let is_enough = |input: &[u8]| (input.len() >= needed).then_some(());
            self.wait_for_input(wanted, REQUEST_TIMEOUT, is_enough)
                .await?;
            self.body.wait_for_hashers(&self.node.tasks).await;
            let input = &mut self.socket.borrow_mut().input;
            self.body.decode(input, &mut data, count)?;
        }
        Ok(data)
    }

    pub(crate) async fn read(&mut self, count: usize) -> S3Result<Vec<u8>> {
        let data = self.read_up_to(count).await?;
        (data.len() == count).then_some(data).ok_or(INCOMPLETE)
    }

    /// Reads the whole payload into memory.
    pub(crate) async fn read_document(&mut self, too_long: S3Error) -> S3Result<Vec<u8>> {
        let query = &self.request.query;
        let is_list = query.contains_key("uploadId") || query.contains_key("delete");
        let bytes_max = match self.body.remaining {
            Some(bytes @ ..=LIST_BYTES_MAX) if is_list => bytes as usize,
            _ => DOCUMENT_BYTES_MAX,
        };
        if self.body.remaining > Some(bytes_max as u64) {
            return Err(too_long);
        }
        if bytes_max > REQUEST_BYTES && self.socket.borrow().is_admitted() {
            self.acquire_slots(bytes_max.div_ceil(REQUEST_BYTES))
                .await?;
        }
        self.send_continue().await?;
        if bytes_max > DOCUMENT_BYTES_MAX {
            // This exceeds the memory of a slot. Other requests of this tick must see that it is taken.
            let spare = &mut self.node.state().spare_bytes;
            *spare = spare
                .checked_sub(LIST_HEAP_FACTOR * bytes_max)
                .ok_or(NO_MEMORY)?;
        }
        let data = self.read_up_to(bytes_max + 1).await?;
        (data.len() <= bytes_max).then_some(data).ok_or(too_long)
    }

    /// Reads what follows the payload, and verifies the payload, whose MD5 is `md5`. Returns its checksum.
    pub(crate) async fn finish_body(&mut self, md5: &[u8]) -> S3Result<Option<Checksum>> {
        self.read_up_to(1).await?;
        self.body.wait_for_hashers(&self.node.tasks).await;
        self.socket.borrow_mut().input.shrink_to_fit();
        let checksum = self.body.finish(&self.request)?;
        let md5 = encode_base64(md5);
        let (code, text) = match self.request.header("content-md5") {
            Some(it) if it.len() != md5.len() => ("InvalidDigest", "Content-MD5 is malformed"),
            Some(it) if it != md5 => ("BadDigest", "the body does not match Content-MD5"),
            _ => return Ok(checksum),
        };
        Err(S3Error(400, code, text))
    }

    pub(crate) async fn send(&self, bytes: Vec<u8>) -> S3Result {
        self.socket.borrow_mut().output = bytes;
        let sent = self.wait(REQUEST_TIMEOUT, |socket| {
            (socket.output.is_empty() || socket.is_gone).then_some(!socket.is_gone)
        });
        if !sent.await? {
            return Err(TIMEOUT);
        }
        Ok(())
    }

    /// Sends the response head and the start of the body. The head announces the body's full length.
    pub(crate) async fn respond(
        &mut self,
        status: u16,
        headers: &str,
        length: u64,
        start: &[u8],
    ) -> S3Result {
        let date = HttpDate(WallTime::from_secs(self.node.state().wall_secs));
        // botocore cannot parse a status line that has no reason phrase.
        let reason = match status {
            304 => "Not Modified",
            400.. => "Error",
            _ => "OK",
        };
        let mut out =
            format!("HTTP/1.1 {status} {reason}\r\nDate: {date}\r\n{headers}").into_bytes();
        let http = &mut self.body.http;
        if !self.socket.borrow().is_admitted() {
            http.disable_keep_alive();
        }
        http.end_head(status, Some(length), &mut out);
        if http.has_response_body(status) {
            out.extend_from_slice(start);
        }
        self.status = Some(status);
        self.send(out).await
    }

    pub(crate) async fn send_xml(
        &mut self,
        status: u16,
        headers: &str,
        xml: XmlWriter,
    ) -> S3Result {
        let text = xml.finish();
        self.respond(
            status,
            &format!("Content-Type: application/xml\r\n{headers}"),
            text.len() as u64,
            text.as_bytes(),
        )
        .await
    }

    pub(crate) async fn query(
        &mut self,
        query: fn(&S3Request, &Catalog<'_>) -> ObjectStoreResult<XmlWriter>,
    ) -> S3Result {
        let request = self.request.clone();
        let xml = self
            .node
            .catalog
            .look_up(move |catalog| query(&request, catalog))
            .await?;
        self.send_xml(200, "", xml).await
    }

    pub(crate) async fn mutate(&mut self, mutate: Mutation) -> S3Result {
        let xml = self.edit(mutate).await?;
        let is_deletion = self.request.method == "DELETE";
        self.send_xml(if is_deletion { 204 } else { 200 }, "", xml)
            .await
    }

    pub(crate) async fn read_text(&mut self) -> S3Result<String> {
        let body = self.read_document(TOO_LONG).await?;
        self.finish_body(&Md5::digest(&body)).await?;
        String::from_utf8(body).map_err(|_| MALFORMED)
    }

    pub(super) fn has_quota(&self) -> bool {
        let socket = self.socket.borrow();
        socket.signer.as_ref().is_none_or(|key| key.has_quota)
    }

    /// Reads the request's document, and runs `mutate` as a transaction.
    pub(crate) async fn edit(&mut self, mutate: Mutation) -> S3Result<XmlWriter> {
        let body = self.read_text().await?;
        let xml = Rc::<Cell<XmlWriter>>::default();
        let call = S3Call {
            node: self.node.clone(),
            request: self.request.clone(),
            body,
            has_quota: self.has_quota(),
        };
        let result = xml.clone();
        self.node
            .catalog
            .edit(move |edit| mutate(&call, edit).map(|it| result.set(it)))
            .await?;
        Ok(xml.take())
    }
}

#[derive(Default)]
pub struct S3Request {
    pub method: String,
    /// The raw path, still percent-encoded.
    pub path: String,
    pub name: ObjectName,
    pub query: BTreeMap<String, String>,
    /// The headers, keyed by their lower-case names. The values of a repeated header are joined with commas.
    pub headers: BTreeMap<String, String>,
    /// The state after the head. `S3Body` advances a copy.
    pub(super) http: ServerConnection,
}

pub(crate) fn decode(text: &str) -> Option<String> {
    String::from_utf8(percent_decode(text)).ok()
}

/// Escapes all but the unreserved characters of RFC 3986.
pub(crate) fn encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(byte.into());
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

/// How many entries a listing may have, if the client asks for `wanted`.
pub(super) fn page_limit(wanted: Option<&str>) -> S3Result<usize> {
    let wanted = wanted.map_or(Ok(usize::MAX), str::parse);
    Ok(wanted.map_err(|_| INVALID_ARGUMENT)?.min(1000))
}

impl S3Request {
    pub fn parse(head: &[u8]) -> S3Result<Self> {
        let request = Self::parse_head(head).ok_or(MALFORMED)?;
        if request.name.key.len() > KEY_BYTES_MAX {
            return Err(S3Error(
                400,
                "KeyTooLongError",
                "a key has at most 1024 bytes",
            ));
        }
        if request.stored_headers().len() > STORED_HEADER_BYTES_MAX {
            return Err(S3Error(
                400,
                "MetadataTooLarge",
                "an object has at most 3 KiB of headers",
            ));
        }
        Ok(request)
    }

    fn parse_head(head: &[u8]) -> Option<Self> {
        let mut slots = [MaybeUninit::uninit(); HEADERS_MAX];
        let parsed = http1::parse_request(head, &mut slots).ok()?;
        let (method, target, head) = parsed.filter(|it| it.2.length == head.len())?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));

        let mut request = Self {
            method: method.into(),
            path: path.into(),
            name: ObjectName::parse(&decode(path)?),
            ..Self::default()
        };

        for pair in query
            .replace('+', " ")
            .split('&')
            .filter(|it| !it.is_empty())
        {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            request.query.insert(decode(name)?, decode(value)?);
        }

        for line in head.headers {
            let value = str::from_utf8(line.value).ok()?.trim_ascii();
            let known = request.headers.entry(line.name.to_ascii_lowercase());
            known
                .and_modify(|it| it.extend([",", value]))
                .or_insert_with(|| value.into());
        }

        let body = match head.request_framing().ok()? {
            // S3 has no use for long trailers.
            BodyFraming::Chunks(_) => BodyFraming::Chunks(ChunkedDecoder::new()),
            body => body,
        };
        request.http = ServerConnection::new(method, &head, body);
        Some(request)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Returns the value of a query parameter, or an empty string if the parameter is absent.
    pub(crate) fn parameter(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    pub fn page_limit(&self, parameter: &str) -> S3Result<usize> {
        page_limit(self.query.get(parameter).map(String::as_str))
    }

    /// Returns a key as a listing shows it, according to `encoding-type`.
    pub(super) fn listed_key(&self, key: &str) -> String {
        match self.parameter("encoding-type") {
            "url" => encode(key).replace("%2F", "/"),
            _ => key.into(),
        }
    }

    pub(crate) fn payload_hash(&self) -> &str {
        self.header("x-amz-content-sha256").unwrap_or(UNSIGNED)
    }

    /// The header lines that are stored with an object.
    pub fn stored_headers(&self) -> String {
        let stored = self.headers.iter().filter(|(name, _)| {
            name.starts_with("x-amz-meta-") || STORED_HEADERS.contains(&name.as_str())
        });
        let line = |(name, value): (&String, &String)| {
            if name != "content-encoding" {
                return Some(format!("{name}: {value}\r\n"));
            }
            // `aws-chunked` describes the request, not the object.
            let codings = value.split(',').filter(|it| it.trim() != "aws-chunked");
            let codings = Vec::from_iter(codings).join(",");
            (!codings.is_empty()).then(|| format!("{name}: {}\r\n", codings.trim()))
        };
        stored.filter_map(line).collect()
    }
}
