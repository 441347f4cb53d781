//! Presents HTTP/3 requests side by side with the connections below.

use super::Http3;
use super::request::{RequestOwner, RequestStream};
use crate::quic::{QuicPath, SERIALS};
use alloc::boxed::Box;
use core::net::IpAddr;
use core::net::Ipv4Addr;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::SocketOwner;
use rayos_socket::stream::{Alpn, Protection};
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams};

/// Borrows the HTTP/3 layer for one step of a stream user.
pub struct Http3Streams<'a, Below> {
    http3: &'a mut Http3,
    below: Below,
    owner: SocketOwner,
    /// `accept` alternates between requests and other connections.
    prefers_request: bool,
}

fn is_plain(id: StreamId) -> bool {
    !SERIALS.contains(&(id.slot() as u32))
}

impl<'a, Below: Streams> Http3Streams<'a, Below> {
    pub const fn new(http3: &'a mut Http3, below: Below, owner: SocketOwner) -> Self {
        Self {
            http3,
            below,
            owner,
            prefers_request: false,
        }
    }

    /// Requests that were cancelled in the meantime never reach the layer above.
    fn accept_request(&mut self, port: u16) -> Option<StreamId> {
        loop {
            let id = self
                .http3
                .backlogs
                .values_mut()
                .find(|it| it.0 == port)?
                .1
                .pop_front()?;
            if self.state(id) == StreamState::Closed {
                self.http3.release(id);
                continue;
            }
            self.http3.with_request(id, |request, _, _| {
                request.owner = RequestOwner::User(self.owner)
            });
            self.http3.counters.requests_accepted += 1;
            return Some(id);
        }
    }
}

impl<Below: Streams> Streams for Http3Streams<'_, Below> {
    fn accept(&mut self, port: u16) -> Option<StreamId> {
        if self.http3.sessions.is_empty() {
            return self.below.accept(port);
        }
        self.prefers_request = !self.prefers_request;
        match self.prefers_request {
            true => self
                .accept_request(port)
                .or_else(|| self.below.accept(port)),
            false => self
                .below
                .accept(port)
                .or_else(|| self.accept_request(port)),
        }
    }

    fn park(&mut self, id: StreamId, port: u16) {
        match is_plain(id) {
            true => self.below.park(id, port),
            false => self.http3.release(id),
        }
    }

    fn next_event(&mut self) -> Option<StreamId> {
        let own = (self.owner, StreamId::new(0, 0))..(self.owner, StreamId::INVALID);
        let event = self.http3.events.extract_if(own, |_| true).next();
        event.map(|(_, id)| id).or_else(|| self.below.next_event())
    }

    fn connect(&mut self, remote: Endpoint) -> Result<StreamId, ConnectError> {
        self.below.connect(remote)
    }

    fn connect_with(
        &mut self,
        remote: Endpoint,
        tls_mode: &Protection,
        alpn: Alpn,
    ) -> Result<StreamId, ConnectError> {
        let (Protection::Tls(name), Alpn::Http3) = (tls_mode, alpn) else {
            return self.below.connect_with(remote, tls_mode, alpn);
        };
        let local = Endpoint {
            address: Ipv4Addr::UNSPECIFIED.into(),
            port: 0,
        };
        let serial = self
            .http3
            .quic
            .connect(QuicPath { local, remote }, name.clone());
        let id = StreamId::new(serial.ok_or(ConnectError::Full)?, 0);
        let session = self.http3.sessions.entry(id.slot() as u32).or_default();
        session.requests.insert(
            0,
            Box::new(RequestStream::new(0, RequestOwner::User(self.owner))),
        );
        self.http3
            .with_request(id, |_, connection, _| connection.users += 1);
        self.http3.counters.requests_sent += 1;
        Ok(id)
    }

    fn charge_to(&mut self, id: StreamId, client: IpAddr) {
        if is_plain(id) {
            self.below.charge_to(id, client);
        }
    }

    fn set_no_delay(&mut self, id: StreamId) {
        if is_plain(id) {
            self.below.set_no_delay(id);
        }
    }

    fn has_tls_mode(&self, id: StreamId, tls_mode: &Protection) -> bool {
        is_plain(id) && self.below.has_tls_mode(id, tls_mode)
    }

    fn state(&self, id: StreamId) -> StreamState {
        match is_plain(id) {
            true => self.below.state(id),
            false => self
                .http3
                .find(id)
                .map_or(StreamState::Closed, |(it, connection)| it.state(connection)),
        }
    }

    fn failure(&self, id: StreamId) -> Option<&'static str> {
        match is_plain(id) {
            true => self.below.failure(id),
            false => self.http3.find(id)?.0.failure,
        }
    }

    fn local(&self, id: StreamId) -> Option<Endpoint> {
        match is_plain(id) {
            true => self.below.local(id),
            false => Some(self.http3.find(id)?.1.path.local),
        }
    }

    fn remote(&self, id: StreamId) -> Option<Endpoint> {
        match is_plain(id) {
            true => self.below.remote(id),
            false => Some(self.http3.find(id)?.1.validated_remote),
        }
    }

    fn readable(&self, id: StreamId) -> &[u8] {
        match is_plain(id) {
            true => self.below.readable(id),
            false => self
                .http3
                .find(id)
                .map_or(&[], |(it, _)| it.incoming.readable()),
        }
    }

    fn consume(&mut self, id: StreamId, count: usize) {
        if is_plain(id) {
            self.below.consume(id, count);
        } else if count > 0 {
            self.http3
                .with_request(id, |it, _, _| it.incoming.consume(count));
            self.http3
                .serve(id.slot() as u32, u64::from(id.generation()) << 2);
        }
    }

    fn write_space(&self, id: StreamId) -> usize {
        match is_plain(id) {
            true => self.below.write_space(id),
            false => self
                .http3
                .find(id)
                .map_or(0, |(it, connection)| it.write_space(connection)),
        }
    }

    fn unacknowledged(&self, id: StreamId) -> usize {
        if is_plain(id) {
            return self.below.unacknowledged(id);
        }
        let stream = self
            .http3
            .find(id)
            .and_then(|(_, it)| it.streams.get(u64::from(id.generation()) << 2));
        stream.map_or(0, |it| it.unacknowledged())
    }

    fn write(&mut self, id: StreamId, bytes: &[u8]) -> usize {
        match is_plain(id) {
            true => self.below.write(id, bytes),
            false => self.http3.with_request(id, |it, connection, shared| {
                it.write(bytes, connection, shared)
            }),
        }
    }

    fn finish(&mut self, id: StreamId) {
        match is_plain(id) {
            true => self.below.finish(id),
            false => self
                .http3
                .with_request(id, |it, connection, _| it.finish(connection)),
        }
    }

    fn abort(&mut self, id: StreamId) {
        match is_plain(id) {
            true => self.below.abort(id),
            false => self.http3.with_request(id, RequestStream::abort),
        }
    }

    fn release(&mut self, id: StreamId) {
        match is_plain(id) {
            true => self.below.release(id),
            false => self.http3.release(id),
        }
    }
}
