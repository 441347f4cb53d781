//! One S3 request on its connection: the head, the body and the response.

use super::server::S3Socket;
use super::xml::XmlWriter;
use super::{MALFORMED, S3Error, S3Result};
use crate::catalog::{Catalog, CatalogEdit};
use crate::error::ObjectStoreResult;
use crate::node::{ObjectNode, REQUEST_TIMEOUT};
use crate::objects::ObjectName;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::fmt::Write;
use core::mem::{MaybeUninit, replace, take};
use rayos_base::digest::{Hasher, Hex};
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_http::{BodyFraming, HttpDate, http1, percent_decode};

const HEAD_BYTES_MAX: usize = 8 * 1024;
const DOCUMENT_BYTES_MAX: u64 = 256 * 1024;
/// Timeout for a client that has not authenticated yet.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT: S3Error = S3Error(400, "RequestTimeout", "the client is too slow, or has left");
const SLOW_DOWN: S3Error = S3Error(503, "SlowDown", "this access key has too many requests");

const HEADERS_MAX: usize = 96;
const KEY_BYTES_MAX: usize = 1024;
const STORED_HEADER_BYTES_MAX: usize = 3072;
const STORED_HEADERS: [&str; 6] = [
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
    /// The number of body bytes that have not been read yet.
    unread: u64,
    hasher: Hasher,
    has_responded: bool,
}

/// A request that changes the catalog, with its body.
pub(crate) struct S3Call {
    pub node: ObjectNode,
    pub request: Rc<S3Request>,
    pub body: String,
}

type Mutation = fn(&S3Call, &mut CatalogEdit<'_>) -> ObjectStoreResult<XmlWriter>;

impl S3Exchange {
    /// Serves the requests received so far; returns whether the connection can be reused.
    pub(crate) async fn serve(node: ObjectNode, socket: Rc<RefCell<S3Socket>>) -> bool {
        loop {
            let mut exchange = Self {
                node: node.clone(),
                request: Rc::default(),
                socket: socket.clone(),
                unread: 0,
                hasher: Hasher::default(),
                has_responded: false,
            };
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
        self.node.state().counters.s3_requests += 1;
        if result.is_ok() {
            result = self.handle().await;
        }
        if let Err(S3Error(status, code, text)) = result {
            self.node.state().counters.s3_errors += 1;
            let mut xml = XmlWriter::new("Error");
            xml.add("Code", &code).add("Message", &text);
            // Once a response has started, closing early is the only way to signal an error.
            if self.has_responded || self.send_xml(status, xml).await.is_err() {
                return false;
            }
        }
        // Drain the request body first: closing with unread input resets the connection, and the response may be lost.
        let (mut left, deadline) = (self.unread, self.node.now() + SHORT_TIMEOUT);
        let drain = || {
            let mut socket = self.socket.borrow_mut();
            if left > 0 {
                (left, socket.wanted) = (
                    left.saturating_sub(take(&mut socket.input).len() as u64),
                    8 * HEAD_BYTES_MAX,
                );
            }
            socket.is_stalled = left > 0 && !socket.has_ended;
            (!socket.is_stalled).then_some(())
        };
        self.node.tasks.timeout_at(deadline, drain).await;
        self.keeps_alive()
    }

    fn keeps_alive(&self) -> bool {
        self.request.keeps_alive && self.unread == 0 && self.socket.borrow().is_admitted
    }

    /// Waits until the access key that signed the request is within its quota.
    pub(crate) async fn acquire_quota(&self, access_key: &str) -> S3Result {
        self.socket
            .borrow_mut()
            .access_key
            .get_or_insert_with(|| access_key.into());
        let admitted = self.wait(SHORT_TIMEOUT, |socket| socket.is_admitted.then_some(()));
        admitted.await.map_err(|_| SLOW_DOWN)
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
            if socket.is_admitted {
                deadline = socket.active_at + timeout;
            }
        }
        Err(TIMEOUT)
    }

    /// Takes bytes from the input. If `find` returns a length, takes that many bytes. Otherwise takes `wanted` bytes
    /// once they have arrived.
    async fn take(
        &self,
        wanted: usize,
        timeout: Duration,
        find: &dyn Fn(&[u8]) -> Option<usize>,
    ) -> S3Result<Vec<u8>> {
        self.socket.borrow_mut().wanted = wanted;
        let found = self.wait(timeout, |socket| {
            let count = find(&socket.input).or((socket.input.len() >= wanted).then_some(wanted));
            socket.is_stalled = count.is_none() && !socket.has_ended;
            (!socket.is_stalled).then_some(count)
        });
        let count = found.await?.ok_or(TIMEOUT)?;
        let mut socket = self.socket.borrow_mut();
        let rest = socket.input.split_off(count);
        socket.wanted = 0;
        Ok(replace(&mut socket.input, rest))
    }

    async fn read_head(&mut self) -> S3Result {
        let end = |bytes: &[u8]| Some(bytes.windows(4).position(|it| it == b"\r\n\r\n")? + 4);
        self.request =
            S3Request::parse(&self.take(HEAD_BYTES_MAX, SHORT_TIMEOUT, &end).await?)?.into();
        self.unread = self.request.length;
        Ok(())
    }

    /// Sends `100 Continue` if the client expects it.
    pub(crate) async fn send_continue(&self) -> S3Result {
        match self.request.header("expect") {
            Some(_) => self.send(b"HTTP/1.1 100 Continue\r\n\r\n".into()).await,
            None => Ok(()),
        }
    }

    pub(crate) async fn read(&mut self, count: usize) -> S3Result<Vec<u8>> {
        let bytes = self.take(count, REQUEST_TIMEOUT, &|_| None).await?;
        self.unread -= count as u64;
        if self.request.payload_hash() != UNSIGNED {
            self.hasher.update(&bytes);
        }
        Ok(bytes)
    }

    /// Checks the body against the signed payload hash.
    pub(crate) fn check_body(&mut self) -> S3Result {
        let digest = Hex(&take(&mut self.hasher).finish()).to_string();
        let is_right = [UNSIGNED, &digest].contains(&self.request.payload_hash());
        is_right.then_some(()).ok_or(S3Error(
            400,
            "XAmzContentSHA256Mismatch",
            "the body is not the one that was signed",
        ))
    }

    pub(crate) async fn send(&self, bytes: Vec<u8>) -> S3Result {
        self.socket.borrow_mut().output = bytes;
        let sent = self.wait(REQUEST_TIMEOUT, |socket| {
            (socket.output.is_empty() || socket.is_gone).then_some(!socket.is_gone)
        });
        sent.await?.then_some(()).ok_or(TIMEOUT)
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
        let reason = if status < 400 { "OK" } else { "Error" };
        let mut head = format!("HTTP/1.1 {status} {reason}\r\nDate: {date}\r\n{headers}");
        if !matches!(status, 204 | 304) {
            head += &format!("Content-Length: {length}\r\n");
        }
        head += if self.keeps_alive() {
            "\r\n"
        } else {
            "Connection: close\r\n\r\n"
        };
        self.has_responded = true;
        self.send(
            [
                head.as_bytes(),
                if self.request.method == "HEAD" {
                    &[]
                } else {
                    start
                },
            ]
            .concat(),
        )
        .await
    }

    pub(crate) async fn send_xml(&mut self, status: u16, xml: XmlWriter) -> S3Result {
        let text = xml.finish();
        self.respond(
            status,
            "Content-Type: application/xml\r\n",
            text.len() as u64,
            text.as_bytes(),
        )
        .await
    }

    pub(crate) async fn query(
        &mut self,
        query: fn(&S3Request, &Catalog) -> ObjectStoreResult<XmlWriter>,
    ) -> S3Result {
        let request = self.request.clone();
        let xml = self
            .node
            .catalog
            .look_up(move |catalog| query(&request, catalog))
            .await?;
        self.send_xml(200, xml).await
    }

    pub(crate) async fn mutate(&mut self, mutate: Mutation) -> S3Result {
        if self.unread > DOCUMENT_BYTES_MAX {
            return Err(S3Error(
                400,
                "MaxMessageLengthExceeded",
                "a document has at most 256 KiB",
            ));
        }
        self.send_continue().await?;
        let body =
            String::from_utf8(self.read(self.unread as usize).await?).map_err(|_| MALFORMED)?;
        self.check_body()?;
        let xml = Rc::<Cell<XmlWriter>>::default();
        let call = S3Call {
            node: self.node.clone(),
            request: self.request.clone(),
            body,
        };
        let result = xml.clone();
        self.node
            .catalog
            .edit(move |edit| mutate(&call, edit).map(|it| result.set(it)))
            .await?;
        self.send_xml(
            if self.request.method == "DELETE" {
                204
            } else {
                200
            },
            xml.take(),
        )
        .await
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
    pub length: u64,
    pub keeps_alive: bool,
}

pub(crate) fn decode(text: &str) -> Option<String> {
    String::from_utf8(percent_decode(text)).ok()
}

/// Escapes all but the unreserved characters of RFC 3986.
pub(crate) fn encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => encoded.push(byte.into()),
            false => drop(write!(encoded, "%{byte:02X}")),
        }
    }
    encoded
}

impl S3Request {
    pub fn parse(head: &[u8]) -> S3Result<Self> {
        let request = Self::parse_head(head).ok_or(MALFORMED)?;
        if request.header("transfer-encoding").is_some() {
            return Err(S3Error(
                411,
                "MissingContentLength",
                "a body needs a Content-Length",
            ));
        }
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
        request.length = match head.request_framing() {
            Ok(BodyFraming::Length(length)) => length,
            // `parse` answers any transfer coding with 411.
            _ if request.header("transfer-encoding").is_some() => 0,
            _ => return None,
        };
        request.keeps_alive = head.is_version_1_1 && head.keeps_alive();
        Some(request)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Returns the value of a query parameter, or an empty string if the parameter is absent.
    pub(crate) fn parameter(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    /// How many entries a listing may have.
    pub fn page_limit(&self, name: &str) -> usize {
        self.parameter(name).parse().unwrap_or(usize::MAX).min(1000)
    }

    pub(crate) fn payload_hash(&self) -> &str {
        self.header("x-amz-content-sha256").unwrap_or(UNSIGNED)
    }

    /// The header lines that are stored with an object.
    pub fn stored_headers(&self) -> String {
        let stored = self.headers.iter().filter(|(name, _)| {
            name.starts_with("x-amz-meta-") || STORED_HEADERS.contains(&name.as_str())
        });
        stored
            .map(|(name, value)| format!("{name}: {value}\r\n"))
            .collect()
    }

    /// Whether a header such as `If-Match` lists this ETag; `None` if the header is absent.
    pub fn matches_etag(&self, header: &str, etag: Option<&str>) -> Option<bool> {
        let mut named = self
            .header(header)?
            .split(',')
            .map(|it| it.trim().trim_matches('"'));
        Some(etag.is_some_and(|etag| named.any(|it| it == "*" || it == etag)))
    }
}
