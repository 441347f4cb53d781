//! A routed request that is being forwarded to an instance.

use super::message::MeshRequest;
use super::mirror::RequestCopy;
use super::registry::MeshRegistry;
use super::session::Upstream;
use crate::backend::BackendId;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_http::AltSvc;
use rayos_http::BadChunk;
use rayos_http::BodyFraming;
use rayos_socket::stream::{StreamId, Streams};

pub struct ProxiedRequest {
    pub service: u32,
    /// The head, rewritten for the back end.
    pub head: Vec<u8>,
    pub sent: usize,
    pub body: BodyFraming,
    /// Part of the body has been consumed, so the request cannot be retried.
    pub has_sent_body: bool,
    pub is_head: bool,
    pub is_idempotent: bool,
    pub keeps_alive: bool,
    pub is_version_1_1: bool,
    pub upgrades: bool,
    pub alt_svc: Option<AltSvc>,
    /// Hash that identifies the client for balancing.
    pub key: u64,
    pub since: Instant,
    pub tried: Vec<BackendId>,
    /// Copy of the request for the mirror service, held until the body is complete.
    pub copy: Option<RequestCopy>,
}

impl ProxiedRequest {
    pub(crate) fn new(
        now: Instant,
        service: u32,
        request: &MeshRequest<'_>,
        head: Vec<u8>,
        key: u64,
    ) -> Self {
        Self {
            service,
            head,
            sent: 0,
            body: request.body.clone(),
            has_sent_body: false,
            is_head: request.method == "HEAD",
            is_idempotent: request.is_idempotent(),
            keeps_alive: request.keeps_alive,
            is_version_1_1: request.is_version_1_1,
            upgrades: request.upgrades,
            alt_svc: None,
            key,
            since: now,
            tried: Vec::new(),
            copy: None,
        }
    }

    /// Sends the rest of the head, then what has arrived of the body. Returns the number of body bytes.
    pub(crate) fn forward(
        &mut self,
        client: StreamId,
        upstream: Upstream,
        registry: &mut MeshRegistry,
        streams: &mut dyn Streams,
    ) -> Result<usize, BadChunk> {
        let server = upstream.server;
        if let Some(rest @ [_, ..]) = self.head.get(self.sent..) {
            self.sent += streams.write(server, rest);
        }
        if self.sent < self.head.len() {
            return Ok(0);
        }
        let mut mirror = |bytes: &[u8]| self.copy.iter_mut().for_each(|copy| copy.extend(bytes));
        let passed = self.body.forward(client, server, streams, &mut mirror)?;
        if passed > 0
            && let Some(service) = registry.get(self.service)
            && let Some(backend) = service.group.get(upstream.backend)
        {
            backend.counters.sent_bytes += passed as u64;
        }
        if self.body.is_done() {
            registry.copies.complete.extend(self.copy.take());
        }
        Ok(passed)
    }

    /// Whether the request may be sent to another instance.
    pub(crate) fn may_retry(&self) -> bool {
        !self.has_sent_body && (self.is_idempotent || self.sent == 0)
    }

    /// The `Connection` header line for the client.
    pub(crate) fn connection_header(&self, response: &BodyFraming) -> &'static str {
        let keeps_client =
            self.keeps_alive && self.body.is_done() && !matches!(response, BodyFraming::Stream);
        match (keeps_client, self.is_version_1_1) {
            (true, true) => "",
            (true, false) => "Connection: keep-alive\r\n",
            (false, _) => "Connection: close\r\n",
        }
    }
}
