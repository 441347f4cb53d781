//! Serialises a request and writes it to a stream.

use super::url::{Authority, Url};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use rayos_socket::stream::{StreamId, Streams};

pub struct PostBody {
    pub content_type: &'static str,
    pub body: Box<[u8]>,
}

pub(crate) struct OutgoingRequest {
    head: Vec<u8>,
    sent: usize,
}

impl OutgoingRequest {
    pub(crate) fn new(
        method: Option<&str>,
        url: &Url,
        post_body: Option<&PostBody>,
        headers: &str,
        keeps_alive: bool,
    ) -> Self {
        let method = method.unwrap_or(if post_body.is_some() { "POST" } else { "GET" });
        let path = &url.path;
        let host = Authority(url);
        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\n");
        for (name, default) in [("User-Agent:", "RayOS"), ("Accept:", "*/*")] {
            if !headers.lines().any(|it| it.starts_with(name)) {
                head += &format!("{name} {default}\r\n");
            }
        }
        if !keeps_alive {
            head.push_str("Connection: close\r\n");
        }
        head.push_str(headers);
        if let Some(PostBody { content_type, body }) = post_body {
            let length = body.len();
            head += &format!("Content-Type: {content_type}\r\nContent-Length: {length}\r\n");
        }
        head.push_str("\r\n");
        Self {
            head: head.into_bytes(),
            sent: 0,
        }
    }

    /// Writes as much as the stream accepts, but at most `body_bytes_max` of the body. Returns the number of bytes written.
    pub(crate) fn write(
        &mut self,
        body: &[u8],
        body_bytes_max: usize,
        stream: StreamId,
        streams: &mut dyn Streams,
    ) -> usize {
        let before = self.sent;
        if self.sent < self.head.len() {
            self.sent += streams.write(stream, &self.head[self.sent..]);
        }
        if self.sent >= self.head.len() && !self.is_sent(body) {
            let rest = &body[self.sent - self.head.len()..];
            self.sent += streams.write(stream, &rest[..rest.len().min(body_bytes_max)]);
        }
        self.sent - before
    }

    pub(crate) const fn is_sent(&self, body: &[u8]) -> bool {
        self.sent == self.head.len() + body.len()
    }
}
