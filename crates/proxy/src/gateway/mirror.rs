//! Sends copies of requests to a second service and discards its answers.
//!
//! Limits: `MIRRORS_MAX` copies at a time, of `MIRROR_BYTES_MAX` each; others are counted and dropped.
//! Invariant: the original request never waits for its copy.

use super::asked::Asked;
use super::body::Body;
use super::message::{Response, read_head};
use super::service::Service;
use super::session::Around;
use super::{MIRROR_BYTES_MAX, MIRRORS_MAX};
use crate::backend::Number;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_socket::stream::{StreamId, StreamState, Streams};

/// Hands out copies, and takes them back when their bodies are complete.
#[derive(Default)]
pub struct Copies {
    pub complete: Vec<RequestCopy>,
    /// Every copy holds a reference, wherever it is dropped.
    alive: Rc<()>,
    refused: u64,
}

pub struct RequestCopy {
    service: u32,
    key: u64,
    is_to_head: bool,
    /// `None` once it has become too long.
    bytes: Option<Vec<u8>>,
    _alive: Rc<()>,
}

impl Copies {
    pub fn begin(&mut self, mirror: &mut Service, asked: &Asked) -> Option<RequestCopy> {
        if self.count() >= MIRRORS_MAX {
            self.refused += 1;
            mirror.counters.mirrors_dropped += 1;
            return None;
        }
        Some(RequestCopy {
            service: mirror.number,
            key: asked.key,
            is_to_head: asked.is_to_head,
            bytes: Some(asked.head.clone()),
            _alive: self.alive.clone(),
        })
    }

    fn count(&self) -> usize {
        Rc::strong_count(&self.alive) - 1
    }

    pub fn usage(&self) -> Usage {
        usage!(MIRRORS_MAX, used: self.count(), refused: self.refused)
    }
}

impl RequestCopy {
    pub fn extend(&mut self, more: &[u8]) {
        match &mut self.bytes {
            Some(bytes) if bytes.len() + more.len() <= MIRROR_BYTES_MAX => {
                bytes.reserve_exact(more.len());
                bytes.extend_from_slice(more);
            }
            bytes => *bytes = None,
        }
    }
}

/// The copies that are on their way.
#[derive(Default)]
pub struct Mirrors(Vec<Delivery>);

struct Delivery {
    copy: RequestCopy,
    server: StreamId,
    backend: Number,
    since: Instant,
    deadline: Instant,
    heard: Vec<u8>,
    /// What is left of the answer, and whether the connection stays after it.
    answer: Option<(Body, bool)>,
}

enum Progress {
    Waiting,
    Answered { keeps_alive: bool },
    Failed,
}

impl Mirrors {
    pub fn step(&mut self, around: &mut Around<'_>, streams: &mut dyn Streams) {
        for copy in core::mem::take(&mut around.registry.copies.complete) {
            let service = copy.service;
            if let Some(delivery) = Delivery::begin(copy, around, streams) {
                self.0.push(delivery);
            } else if let Some(service) = around.registry.get(service) {
                service.counters.mirrors_dropped += 1;
            }
        }
        self.0.retain_mut(|delivery| match delivery.step(streams) {
            Progress::Waiting if around.now < delivery.deadline => true,
            progress => {
                delivery.end(&progress, around, streams);
                false
            }
        });
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.0.iter().map(|it| it.deadline).min()
    }
}

impl Delivery {
    fn begin(
        copy: RequestCopy,
        around: &mut Around<'_>,
        streams: &mut dyn Streams,
    ) -> Option<Self> {
        let service = around
            .registry
            .get(copy.service)
            .filter(|_| copy.bytes.is_some())?;
        let backend = service.group.choose(around.now, copy.key, &[])?;
        let address = service.group.get(backend)?.address;
        let rules = &service.group.rules;
        let idle = around
            .idle
            .take((copy.service, backend), &rules.protection, streams);
        let connect = || {
            rules
                .protocol
                .connect(address, &rules.protection, None, streams)
        };
        let Ok(server) = idle.map_or_else(connect, Ok) else {
            service.group.get(backend)?.on_end();
            return None;
        };
        Some(Self {
            copy,
            server,
            backend,
            since: around.now,
            deadline: around.now + service.settings.timeout,
            heard: Vec::new(),
            answer: None,
        })
    }

    fn step(&mut self, streams: &mut dyn Streams) -> Progress {
        let server = self.server;
        let unsent = self.copy.bytes.get_or_insert_default();
        if !unsent.is_empty() && streams.state(server) == StreamState::Open {
            let sent = streams.write(server, unsent);
            unsent.drain(..sent);
        }
        let is_sent = unsent.is_empty();
        if self.read(streams).is_none() {
            return Progress::Failed;
        }
        let is_over = matches!(
            streams.state(server),
            StreamState::Ended | StreamState::Gone
        );
        match &self.answer {
            Some((body, stays)) if body.is_done() => Progress::Answered {
                keeps_alive: *stays && is_sent,
            },
            Some((Body::Stream, _)) if is_over => Progress::Answered { keeps_alive: false },
            _ if is_over => Progress::Failed,
            _ => Progress::Waiting,
        }
    }

    /// Discards what has arrived of the answer; `None` if it is not HTTP.
    fn read(&mut self, streams: &mut dyn Streams) -> Option<()> {
        while self.answer.is_none() {
            let head = read_head(&mut self.heard, self.server, streams, |bytes| {
                let head = Response::parse(bytes, self.copy.is_to_head);
                head.map(|head| head.map(|it| (it.length, (it.status, it.body, it.keeps_alive))))
            });
            let Some((status, body, keeps_alive)) = head.ok()? else {
                return Some(());
            };
            self.heard.clear();
            self.answer = (status >= 200).then_some((body, keeps_alive));
        }
        let (body, _) = self.answer.as_mut()?;
        while let count @ 1.. = body.advance(streams.readable(self.server)).ok()? {
            streams.consume(self.server, count);
        }
        Some(())
    }

    fn end(&self, progress: &Progress, around: &mut Around<'_>, streams: &mut dyn Streams) {
        let now = around.now;
        if let Progress::Answered { keeps_alive: true } = progress {
            around
                .idle
                .keep(now, (self.copy.service, self.backend), self.server, streams);
        } else {
            streams.abort(self.server);
            streams.release(self.server);
        }
        let Some(service) = around.registry.get(self.copy.service) else {
            return;
        };
        let Some(backend) = service.group.get(self.backend) else {
            return;
        };
        backend.on_end();
        if let Progress::Answered { .. } = progress {
            backend.counters.requests += 1;
            backend.counters.latency.add(now.since(self.since));
            backend.rate.add(now);
            service.counters.mirrored += 1;
        } else {
            service.counters.mirrors_dropped += 1;
        }
    }
}
