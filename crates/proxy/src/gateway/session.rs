//! One request: finds an instance, passes it on, and brings the answer back.
//!
//! Invariant: a request is sent again only if nothing of an answer has reached the client, and doing it twice does no
//! harm or it was never sent.

use super::asked::Asked;
use super::body::Body;
use super::idle::Idle;
use super::message::{LONG_ANSWER, Refusal, Request, Response, read_head};
use super::registry::Registry;
use super::service::Service;
use crate::backend::Number;
use crate::pipe::Pipe;
use crate::sessions::{self, Next};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::time::{Duration, Instant};
use rayos_http::AltSvc;
use rayos_http::Status;
use rayos_http::http2::UNPROCESSED;
use rayos_socket::stream::Protection;
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams};

const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// A client has so long for the head of its request.
const HEAD_WITHIN: Duration = Duration::from_secs(10);
/// A body of which nothing moves is given up.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);

pub enum Stage {
    Reading,
    Choosing,
    Connecting(Link, Instant),
    Asking(Link),
    Answering(Link, Answer),
    /// Both sides have agreed on another protocol.
    Joined(Link, Pipe),
    /// The client gets what is left for it, and then the end.
    Closing,
}

#[derive(Clone, Copy)]
pub struct Link {
    pub server: StreamId,
    pub backend: Number,
    pub is_reused: bool,
}

#[derive(Clone)]
pub struct Answer {
    pub status: u16,
    pub body: Body,
    pub keeps_alive: bool,
}

pub struct Session {
    pub client: StreamId,
    peer: IpAddr,
    pub stage: Stage,
    pub asked: Option<Asked>,
    /// A head that has not arrived whole.
    heard: Vec<u8>,
    /// What the client gets before anything else.
    pub out: Vec<u8>,
    told: usize,
    pub moved: Instant,
}

/// What requests are passed on with.
pub struct Around<'a> {
    pub now: Instant,
    pub registry: &'a mut Registry,
    pub idle: &'a mut Idle,
}

impl sessions::Session for Session {
    fn server(&self) -> Option<StreamId> {
        self.link().map(|link| link.server)
    }
}

impl Session {
    pub fn new(now: Instant, client: StreamId, peer: Option<IpAddr>) -> Self {
        Self {
            client,
            peer: peer.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
            stage: Stage::Reading,
            asked: None,
            heard: Vec::new(),
            out: Vec::new(),
            told: 0,
            moved: now,
        }
    }

    const fn link(&self) -> Option<Link> {
        match &self.stage {
            Stage::Connecting(link, _)
            | Stage::Asking(link)
            | Stage::Answering(link, _)
            | Stage::Joined(link, _) => Some(*link),
            Stage::Reading | Stage::Choosing | Stage::Closing => None,
        }
    }

    /// What its heads take of the heap.
    pub fn head_bytes(&self) -> usize {
        let asked = self.asked.as_ref().map_or(0, |asked| asked.head.capacity());
        asked + self.heard.capacity() + self.out.capacity()
    }

    pub fn service<'r>(&self, registry: &'r mut Registry) -> Option<&'r mut Service> {
        registry.get(self.asked.as_ref()?.service)
    }

    pub fn step(&mut self, around: &mut Around<'_>, streams: &mut dyn Streams) -> Next {
        loop {
            let is_joined = matches!(self.stage, Stage::Joined(..));
            let is_asking = matches!(self.stage, Stage::Connecting(..) | Stage::Asking(_));
            let is_gone = streams.state(self.client) == StreamState::Gone && !is_joined;
            // A service stays while it is asked; should it not, nobody would end this request.
            if is_gone || is_asking && self.service(around.registry).is_none() {
                return self.give_up(around, streams);
            }
            let rest = self.out.get(self.told..).unwrap_or_default();
            if !rest.is_empty() {
                let count = streams.write(self.client, rest);
                self.told += count;
                if count > 0 {
                    self.moved = around.now;
                } else if around.now.since(self.moved) >= SILENCE_MAX {
                    return self.give_up(around, streams);
                }
                if self.told < self.out.len() {
                    return Next::Wait(self.moved + SILENCE_MAX);
                }
            }
            self.out.clear();
            self.told = 0;
            let next = match &self.stage {
                Stage::Reading => self.read(around, streams),
                Stage::Choosing => self.choose(around, streams),
                Stage::Connecting(link, since) => {
                    let (link, since) = (*link, *since);
                    self.await_server(link, since, around, streams)
                }
                Stage::Asking(link) => {
                    let link = *link;
                    self.ask(link, around, streams)
                }
                Stage::Answering(..) => self.answer(around, streams),
                Stage::Joined(..) => Some(self.carry(around, streams)),
                Stage::Closing => {
                    streams.finish(self.client);
                    streams.release(self.client);
                    Some(Next::Over)
                }
            };
            if let Some(next) = next {
                return next;
            }
        }
    }

    fn read(&mut self, around: &mut Around<'_>, streams: &mut dyn Streams) -> Option<Next> {
        let is_encrypted = !streams.has_protection(self.client, &Protection::None);
        let has_http3 = is_encrypted
            && streams
                .local(self.client)
                .is_some_and(|it| it.port == super::MESH_TLS_PORT);
        let (now, peer, registry) = (around.now, self.peer, &mut *around.registry);
        let read = read_head(&mut self.heard, self.client, streams, |bytes| {
            let Some(mut request) = Request::parse(bytes)? else {
                return Ok(None);
            };
            if is_encrypted {
                request.mark_as_https();
            }
            let mut asked = registry.ask(now, &request, peer)?;
            if has_http3 {
                let host = request
                    .header("host")
                    .and_then(|it| str::from_utf8(it).ok());
                asked.alt_svc = host.map(AltSvc::of);
            }
            Ok(Some((request.length, asked)))
        });
        let deadline = self.moved + HEAD_WITHIN;
        match read {
            Ok(Some(asked)) => {
                self.asked = Some(asked);
                self.heard.clear();
                self.stage = Stage::Choosing;
            }
            Ok(None) if streams.state(self.client) == StreamState::Ended => {
                self.stage = Stage::Closing;
            }
            Ok(None) if now < deadline => return Some(Next::Wait(deadline)),
            Ok(None) => self.refuse(Refusal(
                Status::REQUEST_TIMEOUT,
                "the request did not arrive within 10 s",
            )),
            Err(refusal) => self.refuse(refusal),
        }
        None
    }

    fn choose(&mut self, around: &mut Around<'_>, streams: &mut dyn Streams) -> Option<Next> {
        const NOBODY: Refusal =
            Refusal(Status::UNAVAILABLE, "no instance of the service can answer");
        let now = around.now;
        let service = self.service(around.registry);
        let (Some(service), Some(asked)) = (service, &self.asked) else {
            self.refuse(NOBODY);
            return None;
        };
        let Some(backend) = service.group.choose(now, asked.key, &asked.tried) else {
            service.counters.errors += 1;
            self.refuse(NOBODY);
            return None;
        };
        let address = service.group.get(backend)?.address;
        let rules = &service.group.rules;
        let idle = around
            .idle
            .take((service.number, backend), &rules.protection, streams);
        let server = idle.map_or_else(
            || {
                rules
                    .protocol
                    .connect(address, &rules.protection, Some(self.peer), streams)
            },
            Ok,
        );
        match server {
            Ok(server) => {
                streams.charge_to(server, self.peer);
                let link = Link {
                    server,
                    backend,
                    is_reused: idle.is_some(),
                };
                self.stage = match idle {
                    Some(_) => Stage::Asking(link),
                    None => Stage::Connecting(link, now),
                };
            }
            Err(ConnectError::Unreachable) => {
                self.try_again(backend, "network is unreachable", around);
            }
            Err(ConnectError::Full) => {
                service.group.get(backend)?.on_end();
                self.refuse(Refusal(
                    Status::UNAVAILABLE,
                    "this node has no connection left",
                ));
            }
        }
        None
    }

    fn await_server(
        &mut self,
        link: Link,
        since: Instant,
        around: &mut Around<'_>,
        streams: &mut dyn Streams,
    ) -> Option<Next> {
        let deadline = since + CONNECT_WITHIN;
        let problem = match streams.state(link.server) {
            StreamState::Connecting if around.now < deadline => return Some(Next::Wait(deadline)),
            StreamState::Connecting => "connection timed out",
            StreamState::Gone => streams.failure(link.server).unwrap_or("connection closed"),
            StreamState::Open | StreamState::Ended => {
                let service = self.service(around.registry)?;
                service.group.get(link.backend)?.counters.connections += 1;
                self.stage = Stage::Asking(link);
                return None;
            }
        };
        drop_server(link, streams);
        self.try_again(link.backend, problem, around);
        None
    }

    /// Sends the request, and waits for the head of the answer.
    fn ask(
        &mut self,
        link: Link,
        around: &mut Around<'_>,
        streams: &mut dyn Streams,
    ) -> Option<Next> {
        let (now, server) = (around.now, link.server);
        let asked = self.asked.as_mut()?;
        let Ok(passed) = asked.pass((self.client, server), around.registry, streams) else {
            self.let_go(link, around, streams);
            self.refuse(Refusal(Status::BAD_REQUEST, "the body is malformed"));
            return None;
        };
        if passed > 0 {
            asked.has_begun = true;
            // The instance has its time for the answer once it has the request.
            (asked.since, self.moved) = (now, now);
        }
        let has_more = passed > 0 && !asked.body.is_done();
        let awaits_body = !asked.body.is_done() && streams.readable(self.client).is_empty();
        if awaits_body && streams.state(self.client) != StreamState::Open {
            self.let_go(link, around, streams);
            self.refuse(Refusal(
                Status::BAD_REQUEST,
                "the request ended before its body did",
            ));
            return None;
        }
        let (asked, out) = (self.asked.as_ref()?, &mut self.out);
        let read = read_head(&mut self.heard, server, streams, |bytes| {
            let Some(answer) = Response::parse(bytes, asked.is_to_head)? else {
                return Ok(None);
            };
            let connection = match answer.status {
                101 if !asked.upgrades => return Err("it switched protocols without being asked"),
                100..200 => "",
                _ => asked.connection(&answer.body),
            };
            match asked.alt_svc {
                Some(it) => answer.write(&[connection, &it.line()].concat(), out),
                None => answer.write(connection, out),
            }
            let found = Answer {
                status: answer.status,
                body: answer.body.clone(),
                keeps_alive: answer.keeps_alive,
            };
            Ok(Some((answer.length, found)))
        });
        let may_repeat = asked.may_repeat();
        let since = asked.since;
        let service = self.service(around.registry)?;
        let deadline = since + service.settings.timeout;
        // Failures of other requests say nothing of this one, and checks do.
        let is_dead = !service.group.get(link.backend)?.health.is_well;
        let is_over = matches!(
            streams.state(server),
            StreamState::Ended | StreamState::Gone
        );
        let problem = match read {
            Ok(Some(answer)) => {
                self.heard.clear();
                self.on_head(link, answer, around, streams);
                return None;
            }
            // That is this node's limit, and no reason to distrust the instance.
            Err(LONG_ANSWER) => {
                service.counters.errors += 1;
                self.let_go(link, around, streams);
                self.refuse(Refusal(Status::BAD_GATEWAY, LONG_ANSWER));
                return None;
            }
            Err(why) => why,
            Ok(None) if is_over => streams
                .failure(server)
                .unwrap_or("the connection ended without an answer"),
            Ok(None) if is_dead && may_repeat => "it has become unhealthy",
            Ok(None) if has_more => return Some(Next::Again),
            Ok(None) if now < deadline => return Some(Next::Wait(deadline)),
            Ok(None) if awaits_body => {
                self.let_go(link, around, streams);
                self.refuse(Refusal(
                    Status::REQUEST_TIMEOUT,
                    "the body did not arrive in time",
                ));
                return None;
            }
            Ok(None) => {
                drop_server(link, streams);
                let group = &mut self.service(around.registry)?.group;
                group.get(link.backend)?.on_end();
                group.on_failure(now, link.backend, "no answer in time");
                self.refuse(Refusal(
                    Status::GATEWAY_TIMEOUT,
                    "the service did not answer in time",
                ));
                return None;
            }
        };
        let was_closing = streams.failure(server) == Some(UNPROCESSED) && now < deadline;
        drop_server(link, streams);
        if (link.is_reused || was_closing) && self.heard.is_empty() && may_repeat {
            // It had been closed before the request came, which is nobody's failure.
            self.service(around.registry)?
                .group
                .get(link.backend)?
                .on_end();
            self.asked.as_mut()?.sent = 0;
            self.stage = Stage::Choosing;
        } else {
            self.try_again(link.backend, problem, around);
        }
        None
    }

    /// An instance has failed before the client got anything.
    pub fn try_again(&mut self, number: Number, why: &str, around: &mut Around<'_>) {
        let Some(service) = self.service(around.registry) else {
            self.stage = Stage::Closing;
            return;
        };
        if let Some(backend) = service.group.get(number) {
            backend.counters.refused += 1;
            backend.on_end();
        }
        service.group.on_failure(around.now, number, why);
        let Some(asked) = &mut self.asked else { return };
        let may_repeat = asked.may_repeat();
        asked.tried.push(number);
        asked.sent = 0;
        self.heard.clear();
        if may_repeat && service.budget.take() {
            service.counters.retries += 1;
            self.stage = Stage::Choosing;
        } else {
            service.counters.errors += 1;
            self.refuse(Refusal(
                Status::BAD_GATEWAY,
                "the instance failed; the request was not repeated, because it may have taken effect",
            ));
        }
    }

    fn refuse(&mut self, Refusal(status, sentence): Refusal) {
        let (line, length) = (status.line(), sentence.len() + 1);
        let text = alloc::format!(
            "{line}Content-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{sentence}\n"
        );
        self.out = text.into_bytes();
        self.told = 0;
        self.stage = Stage::Closing;
    }

    /// Ends the connection to an instance that has not failed.
    fn let_go(&self, link: Link, around: &mut Around<'_>, streams: &mut dyn Streams) {
        drop_server(link, streams);
        let service = self.service(around.registry);
        if let Some(backend) = service.and_then(|it| it.group.get(link.backend)) {
            backend.on_end();
        }
    }

    /// Ends both connections, whatever is on its way.
    pub fn give_up(&mut self, around: &mut Around<'_>, streams: &mut dyn Streams) -> Next {
        if let Some(link) = self.link() {
            self.let_go(link, around, streams);
        }
        streams.abort(self.client);
        streams.release(self.client);
        Next::Over
    }
}

pub fn drop_server(link: Link, streams: &mut dyn Streams) {
    streams.abort(link.server);
    streams.release(link.server);
}
