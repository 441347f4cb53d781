//! Room for connections: who gives way when there is none.
//!
//! While there is room nobody is limited. A full table lets orphans go first, then the
//! quietest connection of the address that holds most. Connections that we have opened
//! never give way.

use crate::Tcp;
use crate::connection::{Connection, ConnectionKind, State};
use crate::types::{ConnectionId, ListenerId, TcpCloseReason};
use crate::view::ConnectionFilter;
use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::address::network_of;
use rayos_socket::fairness::is_greedy;

/// A connection that moves less than `BUSY_BYTES` in this time gives way to anybody.
const QUIET: Duration = Duration::from_secs(1);
/// If any byte counted, slow uploads could keep out all other clients behind their NAT or proxy.
const BUSY_BYTES: usize = 8 * 1024;
/// Released connections whose peer takes nothing for so long are given up: five repetitions.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(15);

impl Connection {
    /// Records bytes that were received or acknowledged.
    pub(crate) fn on_progress(&mut self, now: Instant, bytes: usize) {
        self.progress_at = now;
        match usize::from(self.busy_bytes) + bytes {
            total @ ..BUSY_BYTES => self.busy_bytes = total as u16,
            _ => (self.busy_at, self.busy_bytes) = (now, 0),
        }
    }
}

impl Tcp {
    /// Sees to a place for one more connection of a group, or counts that there is none.
    pub(crate) fn ensure_slot(&mut self, now: Instant, group: u16) -> bool {
        if self.table.is_full() {
            match self.eviction_candidate(now, group) {
                Some(index) => self.evict(index),
                None => {
                    self.counters.connections_refused += 1;
                    return false;
                }
            }
        }
        self.table.has_slot()
    }

    /// Who would give way to a connection of that group.
    pub(crate) fn eviction_candidate(&self, now: Instant, group: u16) -> Option<u16> {
        if let Some((orphan, _)) = self.orphans.eviction_candidate() {
            return Some(orphan);
        }
        let (index, held) = self.inbound.eviction_candidate()?;
        let is_quiet = now.since(self.table.get(index)?.busy_at) >= QUIET;
        (is_quiet || is_greedy(held, self.inbound.count_of(group))).then_some(index)
    }

    fn evict(&mut self, index: u16) {
        match self.table.get(index).map(|it| it.kind) {
            Some(ConnectionKind::Orphan) => self.counters.orphans_displaced += 1,
            _ => self.counters.guests_displaced += 1,
        }
        self.abort_at(index);
    }

    /// Nobody uses the connection any more. What was written still goes out, if the peer
    /// takes it and there are not too many of the kind.
    pub(crate) fn release_at(&mut self, index: u16) {
        let now = self.now;
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        connection.is_released = true;
        connection.events = 0;
        if connection.state.is_closed() || matches!(connection.state, State::SynSent { .. }) {
            self.abort_at(index);
            return;
        }
        // Nobody reads what has come in; its room may serve others.
        let unread = connection.receiver.readable;
        connection.receiver.consume(&mut self.pool, unread);
        (connection.progress_at, connection.ranked_at) = (now, now);
        connection.idle_timeout = Some(ORPHAN_TIMEOUT);
        let (group, before) = (connection.group, connection.kind);
        connection.kind = ConnectionKind::Orphan;
        self.leave_group(group, before, index);
        self.orphans.insert(group, index);
        self.shutdown_at(index);
        self.reschedule(index);
        if self.orphans.count() > self.orphans_max
            && let Some((orphan, _)) = self.orphans.eviction_candidate()
        {
            self.evict(orphan);
        }
    }

    pub(crate) fn leave_group(&mut self, group: u16, kind: ConnectionKind, index: u16) {
        match kind {
            ConnectionKind::Outbound => {}
            ConnectionKind::Inbound => self.inbound.remove(group, index),
            ConnectionKind::Orphan => self.orphans.remove(group, index),
        }
    }

    /// Notes progress, at most once in `QUIET`: the order need not be sharper than that.
    pub(crate) fn touch(&mut self, index: u16) {
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        if connection.progress_at.since(connection.ranked_at) < QUIET {
            return;
        }
        connection.ranked_at = connection.progress_at;
        match connection.kind {
            ConnectionKind::Outbound => {}
            ConnectionKind::Inbound => self.inbound.touch(connection.group, index),
            ConnectionKind::Orphan => self.orphans.touch(connection.group, index),
        }
    }

    /// A connection has made no progress for as long as it may.
    pub(crate) fn on_idle_timeout(&mut self, index: u16) {
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        if let Some(listener) = connection.listener {
            if let Some(listener) = self.listeners.get_mut(listener) {
                listener.idle_closed += 1;
            }
            self.close_unaccepted(index);
            return;
        }
        if connection.state == State::FinWait2 {
            // The peer has all that we had to say; it need not be told.
            connection.close_with(TcpCloseReason::Finished);
            self.on_closed(index);
            return;
        }
        self.counters.orphans_abandoned += 1;
        self.abort_at(index);
    }

    /// Closes a connection that nobody has accepted.
    fn close_unaccepted(&mut self, index: u16) {
        self.detach_from_listener(index);
        self.release_at(index);
    }

    /// Takes a connection away from its listener.
    pub(crate) fn detach_from_listener(&mut self, index: u16) -> Option<u16> {
        let connection = self.table.get_mut(index)?;
        let listener = connection.listener.take()?;
        if core::mem::replace(&mut connection.is_queued, false) {
            self.listeners.dequeue(listener, index);
        }
        Some(listener)
    }

    /// Lets a connection that waits be accepted, as soon as its listener wants to know it.
    pub(crate) fn maybe_enqueue(&mut self, index: u16) {
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        let Some(listener_index) = connection.listener else {
            return;
        };
        if connection.is_queued || connection.state.is_closed() {
            return;
        }
        let Some(listener) = self.listeners.get(listener_index) else {
            return;
        };
        if listener.idle_timeout.is_none() || connection.receiver.readable > 0 {
            connection.is_queued = true;
            self.listeners.enqueue(listener_index, index);
        } else if connection.receiver.is_ended {
            // The peer has gone without a word.
            self.close_unaccepted(index);
        }
    }

    /// Gives a silent connection back to its listener, which brings it again under another
    /// id once its peer says more. Only for a listener of `listen_for_requests`.
    pub fn park(&mut self, id: ConnectionId, listener: ListenerId) {
        let Some(index) = self.table.index_of(id) else {
            return;
        };
        let listener_index = self.listeners.index_of(listener);
        let timeout = listener_index
            .and_then(|listener_index| self.listeners.get(listener_index)?.idle_timeout);
        let (Some(_), Some(connection)) = (timeout, self.table.get_mut(index)) else {
            return self.release_at(index);
        };
        if connection.state.is_closed() || connection.sender.is_finished {
            return self.release_at(index);
        }
        connection.listener = listener_index;
        connection.events = 0;
        connection.progress_at = self.now;
        connection.idle_timeout = timeout;
        self.table.invalidate_ids(index);
        self.maybe_enqueue(index);
        self.reschedule(index);
    }

    /// Ends the connections that wait for addresses which exist no more, so that their users can try elsewhere.
    pub fn fail_unreachable(&mut self, is_gone: impl Fn(core::net::IpAddr) -> bool) {
        for index in self.table.indexes() {
            if let Some(connection) = self.table.get_mut(index)
                && !connection.receiver.is_ended
                && is_gone(connection.flow.remote.address)
            {
                connection.close_with(TcpCloseReason::HostUnreachable);
                self.on_closed(index);
            }
        }
    }

    /// Handshakes from outside that were begun, and those that were completed.
    pub const fn handshakes(&self) -> (u64, u64) {
        (self.syns_answered, self.counters.connections_accepted)
    }

    /// The client that holds most connections and their number, if they are at least so many.
    pub fn top_client(&self, min: usize) -> Option<(IpAddr, usize)> {
        let largest = (self.inbound.count() >= min).then(|| self.inbound.eviction_candidate())?;
        let (member, _) = largest.filter(|(_, size)| *size >= min)?;
        let group = self.table.get(member)?.group;
        let clients = || {
            let all = self.table.iter().map(|(_, it)| it);
            all.filter(|it| it.group == group && it.kind == ConnectionKind::Inbound)
                .map(|it| network_of(it.flow.remote.address))
        };
        // Others may share its group: the majority vote of Boyer and Moore.
        let (mut candidate, mut votes) = (clients().next()?, 0_usize);
        for client in clients() {
            (candidate, votes) = match votes {
                _ if client == candidate => (candidate, votes + 1),
                0 => (client, 1),
                _ => (candidate, votes - 1),
            };
        }
        Some((candidate, clients().filter(|it| *it == candidate).count()))
    }

    /// Breaks off the connections that a client has opened; a network of IPv6 is one client.
    pub fn kill_client(&mut self, client: IpAddr) {
        self.kill_where(|it| {
            it.kind == ConnectionKind::Inbound && network_of(it.flow.remote.address) == client
        });
    }

    /// Breaks off the connections that clients have opened to a port of the kernel's.
    pub fn kill_clients_of(&mut self, port: u16) {
        self.kill_where(|it| {
            it.kind == ConnectionKind::Inbound
                && (it.flow.tenant, it.flow.local.port) == (Tenant::KERNEL, port)
        });
    }

    /// Breaks off connections because somebody says so.
    pub fn kill(&mut self, filter: ConnectionFilter) {
        self.kill_where(|it| filter.matches(&it.view()));
    }

    fn kill_where(&mut self, is_match: impl Fn(&Connection) -> bool) {
        for index in self.table.indexes() {
            let connection = self.table.get(index);
            if connection.is_some_and(|it| it.is_in_flow_table && is_match(it)) {
                self.abort_at(index);
                self.counters.connections_killed += 1;
            }
        }
    }
}
