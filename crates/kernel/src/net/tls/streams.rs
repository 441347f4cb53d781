//! Connections with and without TLS, as one set of byte streams.

use super::link::{LinkOwner, LinkStage, SHARE_BYTES, SMALL_SHARE_BYTES, TlsLink, TlsService};
use super::{NODE_TLS_PORT, Tls};
use core::net::IpAddr;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, TlsMode};
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams};
use rayos_tcp::TcpStreams;
use rayos_tls::Role;

/// Maximum plaintext size of a record.
const RECORD_BYTES: usize = 16 * 1024;
/// The space needed for the headers and tags of all the records that a connection may write in one tick.
const OVERHEAD_BYTES: usize = 192;

/// A view of both TLS and plain TCP connections as byte streams. A service borrows it for one step.
pub struct TlsStreams<'a> {
    plain: TcpStreams<'a>,
    tls: &'a mut Tls,
}

impl<'a> TlsStreams<'a> {
    pub const fn new(plain: TcpStreams<'a>, tls: &'a mut Tls) -> Self {
        Self { plain, tls }
    }

    fn link(&self, id: StreamId) -> Option<&TlsLink> {
        self.tls.links.get(id)
    }

    fn staged(&self, id: StreamId) -> usize {
        if self.tls.staged_for == Some(id) {
            self.tls.staged.len()
        } else {
            0
        }
    }

    fn accept_encrypted(&mut self, port: u16) -> Option<StreamId> {
        loop {
            let id = self.tls.backlogs.get_mut(&port)?.pop_front()?;
            let link = self.tls.links.get_mut(id);
            if let Some(link) = link.filter(|it| it.owner == LinkOwner::Backlog) {
                link.owner = LinkOwner::User(self.plain.ports.owner);
                link.deadline = None;
                return Some(id);
            }
        }
    }

    fn adopt_outgoing(&mut self, id: StreamId, role: Role, port: u16) {
        let service = TlsService {
            port,
            timeout: None,
        };
        let owner = LinkOwner::User(self.plain.ports.owner);
        self.tls.adopt(id, role, owner, service, self.plain.tcp);
    }

    /// Buffers bytes for the next record or batch. Returns the number accepted.
    fn stage(&mut self, id: StreamId, bytes: &[u8]) -> usize {
        let tls = &mut *self.tls;
        let tcp = &mut *self.plain.tcp;
        if tls.staged_for != Some(id) {
            tls.encrypt_staged(tcp);
        }

        let can_offload = tls.can_offload();
        let Some(link) = tls.links.get_mut(id) else {
            return 0;
        };
        let tcp_space = tcp.write_space(id).saturating_sub(link.unsent_bytes());
        if tcp_space == 0 && link.batches.is_sealing() {
            return 0;
        }

        let is_batch = can_offload && link.supports_batches();
        // Take slightly more than TCP can accept, because TCP signals writability only after a short write. A batch
        // takes at least a full record, because the space that one ACK frees is too small for a job.
        let staged_max = if is_batch {
            tcp_space.clamp(RECORD_BYTES, SHARE_BYTES)
        } else {
            tcp_space.clamp(OVERHEAD_BYTES, RECORD_BYTES)
        };
        let space = staged_max.saturating_sub(tls.staged.len()).max(1);
        let count = bytes.len().min(link.tick_budget(&tls.tick)).min(space);
        if count == 0 {
            return 0;
        }

        link.spend_budget(count, &mut tls.tick);
        if link.tick_budget(&tls.tick) < SMALL_SHARE_BYTES {
            tls.links.wake(id);
        }

        let is_whole_record = tls.staged.is_empty() && count == space;
        if is_whole_record && !is_batch {
            tls.encrypt(id, &bytes[..count], tcp);
            return count;
        }
        tls.staged_for = Some(id);
        tls.staged.extend_from_slice(&bytes[..count]);
        if count == space {
            tls.encrypt_staged(tcp);
        }
        count
    }
}

impl Drop for TlsStreams<'_> {
    fn drop(&mut self) {
        self.tls.encrypt_staged(self.plain.tcp);
    }
}

impl Streams for TlsStreams<'_> {
    fn accept(&mut self, port: u16) -> Option<StreamId> {
        // TLS and plain connections get priority in alternate ticks.
        match self.tls.tick.number % 2 {
            0 => self
                .accept_encrypted(port)
                .or_else(|| self.plain.accept(port)),
            _ => self
                .plain
                .accept(port)
                .or_else(|| self.accept_encrypted(port)),
        }
    }

    fn park(&mut self, id: StreamId, port: u16) {
        let Some(link) = self.tls.links.get_mut(id) else {
            return self.plain.park(id, port);
        };
        let is_usable = !link.is_finished && self.plain.ports.is_listening(port);
        let timeout = match link.service.timeout {
            Some(timeout) if is_usable => timeout,
            _ => return self.release(id),
        };
        link.owner = LinkOwner::Port;
        link.deadline = Some(self.plain.now + timeout);
        if link.state() != StreamState::Open || !link.plaintext().is_empty() {
            self.tls.links.wake(id);
        }
    }

    fn next_event(&mut self) -> Option<StreamId> {
        let events = &mut self.tls.events[usize::from(self.plain.ports.owner)];
        while let Some(id) = events.pop_front() {
            if let Some(link) = self.tls.links.get_mut(id) {
                link.has_event = false;
                return Some(id);
            }
        }
        self.plain.next_event()
    }

    fn connect(&mut self, remote: Endpoint) -> Result<StreamId, ConnectError> {
        self.plain.connect(remote)
    }

    fn connect_with(
        &mut self,
        remote: Endpoint,
        tls_mode: &TlsMode,
        alpn: Alpn,
    ) -> Result<StreamId, ConnectError> {
        let (role, port) = match tls_mode {
            TlsMode::None => return self.connect(remote),
            TlsMode::Tls(name) => (Role::Client(name.clone(), alpn), remote.port),
            TlsMode::Cluster => (Role::NodeClient, NODE_TLS_PORT),
        };
        let id = self.connect(Endpoint { port, ..remote })?;
        self.adopt_outgoing(id, role, remote.port);
        Ok(id)
    }

    fn start_tls(&mut self, id: StreamId, host: &str) -> Result<(), ConnectError> {
        let remote = self.remote(id).ok_or(ConnectError::Unreachable)?;
        self.adopt_outgoing(id, Role::Client(host.into(), Alpn::None), remote.port);
        Ok(())
    }

    fn set_client(&mut self, id: StreamId, client: IpAddr) {
        self.plain.set_client(id, client);
    }

    fn charge_to(&mut self, id: StreamId, client: IpAddr) {
        self.plain.charge_to(id, client);
    }

    fn set_no_delay(&mut self, id: StreamId) {
        self.plain.set_no_delay(id);
    }

    fn has_tls_mode(&self, id: StreamId, tls_mode: &TlsMode) -> bool {
        match (self.link(id).map(|link| &link.role), tls_mode) {
            (None, TlsMode::None) | (Some(Role::NodeClient), TlsMode::Cluster) => true,
            (Some(Role::Client(name, _)), TlsMode::Tls(wanted)) => name == wanted,
            _ => false,
        }
    }

    fn state(&self, id: StreamId) -> StreamState {
        self.link(id)
            .map_or_else(|| self.plain.state(id), TlsLink::state)
    }

    fn failure(&self, id: StreamId) -> Option<&'static str> {
        match self.link(id).map(|link| &link.stage) {
            Some(LinkStage::Failed(reason)) => *reason,
            _ => self.plain.failure(id),
        }
    }

    fn local(&self, id: StreamId) -> Option<Endpoint> {
        self.plain.local(id)
    }

    fn remote(&self, id: StreamId) -> Option<Endpoint> {
        self.plain.remote(id)
    }

    fn readable(&self, id: StreamId) -> &[u8] {
        match self.link(id) {
            Some(link) if matches!(link.stage, LinkStage::Open(_)) => link.plaintext(),
            Some(_) => &[],
            None => self.plain.readable(id),
        }
    }

    fn consume(&mut self, id: StreamId, count: usize) {
        let tls = &mut *self.tls;
        let tcp = &mut *self.plain.tcp;
        let Some(link) = tls.links.get_mut(id) else {
            return tcp.consume(id, count);
        };
        if count == 0 || !matches!(link.stage, LinkStage::Open(_)) {
            return;
        }
        link.consume(count);
        link.active_at = tls.tick.now;
        tls.counters.received_bytes += count as u64;
        if link.plaintext().is_empty() {
            let filled = tls.fill(id, tcp);
            tls.flush_or_fail(id, filled, tcp);
        }
    }

    fn write_space(&self, id: StreamId) -> usize {
        let space = self.plain.write_space(id);
        self.link(id).map_or(space, |link| {
            let space =
                space.saturating_sub(link.unsent_bytes() + self.staged(id) + OVERHEAD_BYTES);
            space.min(link.tick_budget(&self.tls.tick))
        })
    }

    fn unacknowledged(&self, id: StreamId) -> usize {
        let waiting = self.link(id).map_or(0, TlsLink::unsent_bytes);
        self.plain.unacknowledged(id) + waiting + self.staged(id)
    }

    fn write(&mut self, id: StreamId, bytes: &[u8]) -> usize {
        if self.link(id).is_none() {
            return self.plain.write(id, bytes);
        }
        let mut taken = 0;
        while taken < bytes.len() {
            match self.stage(id, &bytes[taken..]) {
                0 => break,
                count => taken += count,
            }
        }
        taken
    }

    fn finish(&mut self, id: StreamId) {
        match self.link(id) {
            Some(_) => self.tls.finish(id, self.plain.tcp),
            None => self.plain.finish(id),
        }
    }

    fn abort(&mut self, id: StreamId) {
        // Do not abort a failed connection: it has already been reset, or still has an alert to deliver.
        if !self
            .link(id)
            .is_some_and(|it| matches!(it.stage, LinkStage::Failed(_)))
        {
            self.plain.abort(id);
            self.tls.mark_failed(id, None);
        }
    }

    fn release(&mut self, id: StreamId) {
        match self.link(id) {
            Some(_) => self.tls.release(id, self.plain.tcp),
            None => self.plain.release(id),
        }
    }
}
