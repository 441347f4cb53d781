//! A request that a service has taken, as it is sent to an instance.

use super::body::Body;
use super::message::Request;
use super::mirror::RequestCopy;
use super::registry::Registry;
use crate::backend::Number;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_http::AltSvc;
use rayos_http::BadChunk;
use rayos_socket::stream::{StreamId, Streams};

pub struct Asked {
    pub service: u32,
    /// As the back end gets it.
    pub head: Vec<u8>,
    pub sent: usize,
    pub body: Body,
    /// Some of the body is gone, so that it cannot be sent again.
    pub has_begun: bool,
    pub is_to_head: bool,
    pub is_repeatable: bool,
    pub keeps_alive: bool,
    pub is_version_1_1: bool,
    pub upgrades: bool,
    pub alt_svc: Option<AltSvc>,
    /// Stands for the client, or for what it shall be known by.
    pub key: u64,
    pub since: Instant,
    pub tried: Vec<Number>,
    /// For a mirror, until the body is complete.
    pub copy: Option<RequestCopy>,
}

impl Asked {
    pub fn new(now: Instant, service: u32, of: &Request<'_>, head: Vec<u8>, key: u64) -> Self {
        Self {
            service,
            head,
            sent: 0,
            body: of.body.clone(),
            has_begun: false,
            is_to_head: of.method == "HEAD",
            is_repeatable: of.is_repeatable(),
            keeps_alive: of.keeps_alive,
            is_version_1_1: of.is_version_1_1,
            upgrades: of.upgrades,
            alt_svc: None,
            key,
            since: now,
            tried: Vec::new(),
            copy: None,
        }
    }

    /// Sends the rest of the head, then what has arrived of the body. Returns the number of body bytes.
    pub fn pass(
        &mut self,
        (client, server): (StreamId, StreamId),
        registry: &mut Registry,
        streams: &mut dyn Streams,
    ) -> Result<usize, BadChunk> {
        if let Some(rest @ [_, ..]) = self.head.get(self.sent..) {
            self.sent += streams.write(server, rest);
        }
        if self.sent < self.head.len() {
            return Ok(0);
        }
        let mut keep = |bytes: &[u8]| self.copy.iter_mut().for_each(|copy| copy.extend(bytes));
        let passed = self.body.pass(client, server, streams, &mut keep)?;
        if self.body.is_done() {
            registry.copies.complete.extend(self.copy.take());
        }
        Ok(passed)
    }

    /// May it be sent to another instance?
    pub fn may_repeat(&self) -> bool {
        !self.has_begun && (self.is_repeatable || self.sent == 0)
    }

    /// What the client is told of its connection.
    pub fn connection(&self, answer: &Body) -> &'static str {
        let stays = self.keeps_alive && self.body.is_done() && !matches!(answer, Body::Stream);
        match (stays, self.is_version_1_1) {
            (true, true) => "",
            (true, false) => "Connection: keep-alive\r\n",
            (false, _) => "Connection: close\r\n",
        }
    }
}
