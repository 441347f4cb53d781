//! Eviction, orphaning and parking of connections.
//!
//! No peer is limited while the table has space. A full table evicts orphans first, then the least recently active
//! connection of the address with the most connections. Outbound connections are never evicted.
//!
//! A keyed hash maps addresses to `GROUPS` groups, so counting needs no search and no memory per address. Colliding
//! addresses share their limits, but an attacker cannot force a collision.

use crate::Tcp;
use crate::connection::{Connection, ConnectionKind, State};
use crate::socket::{ConnectionId, ListenerId, TcpCloseReason};
use crate::view::ConnectionFilter;
use alloc::boxed::Box;
use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::address::network_of;
use rayos_socket::fairness::is_greedy;
use rayos_socket::lists::{LinkTable, List};

/// A connection that transfers less than `BUSY_BYTES` in this time can be evicted to make room for any peer.
const EVICTABLE_AFTER: Duration = Duration::from_secs(1);
/// The number of bytes that a connection must transfer to count as active. If a single byte were enough, slow uploads
/// could lock out all other clients behind the same NAT or proxy.
const BUSY_BYTES: usize = 8 * 1024;
/// An orphan that makes no progress for this long is aborted. This leaves time for five retransmissions.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(15);

/// The number of groups. It exceeds the usual number of peers, but is small enough to scan for the largest group.
pub(crate) const GROUPS: usize = 1024;

impl Connection {
    /// Records bytes that were received or acknowledged.
    pub(crate) fn on_progress(&mut self, now: Instant, bytes: usize) {
        self.progress_at = now;
        match usize::from(self.busy_bytes) + bytes {
            total @ ..BUSY_BYTES => self.busy_bytes = total as u16,
            _ => {
                self.busy_at = now;
                self.busy_bytes = 0;
            }
        }
    }
}

impl Tcp {
    /// Ensures that a slot is free for a connection of `group`, evicting if needed. Returns `false` on failure.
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

    /// Returns the connection to evict so that `group` can open a new connection.
    pub(crate) fn eviction_candidate(&self, now: Instant, group: u16) -> Option<u16> {
        if let Some((orphan, _)) = self.orphans.eviction_candidate() {
            return Some(orphan);
        }
        let (index, held) = self.inbound.eviction_candidate()?;
        let is_quiet = now.since(self.table.get(index)?.busy_at) >= EVICTABLE_AFTER;
        (is_quiet || is_greedy(held, self.inbound.count_of(group))).then_some(index)
    }

    fn evict(&mut self, index: u16) {
        match self.table.get(index).map(|it| it.kind) {
            Some(ConnectionKind::Orphan) => self.counters.orphans_evicted += 1,
            _ => self.counters.inbound_evicted += 1,
        }
        self.abort_at(index);
    }

    /// Releases a connection. Queued data is still sent, unless the peer stalls or there are too many orphans.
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
        // Received data will never be read, so free its memory.
        let unread = connection.receiver.readable;
        connection.receiver.consume(&mut self.pool, unread);
        connection.progress_at = now;
        connection.ranked_at = now;
        connection.idle_timeout = Some(ORPHAN_TIMEOUT);
        let group = connection.group;
        let before = connection.kind;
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

    /// Counts an inbound connection from a proxy as one of `client`, for eviction and for buffers that are still empty.
    pub fn set_proxied_client(&mut self, id: ConnectionId, client: IpAddr) {
        let group = self.secret.peer_group(client);
        if let Some((index, connection)) = self.table.by_id_mut(id)
            && connection.is_in_flow_table
            && connection.kind == ConnectionKind::Inbound
        {
            self.inbound.remove(connection.group, index);
            self.inbound.insert(group, index);
            connection.group = group;
            // The proxy may be on this node, and each hop needs its own share of memory; see `charge_to`.
            connection.sender.ring.set_group(group ^ 2);
            connection.receiver.ring.set_group(group ^ 2);
        }
    }

    pub(crate) fn leave_group(&mut self, group: u16, kind: ConnectionKind, index: u16) {
        match kind {
            ConnectionKind::Outbound => {}
            ConnectionKind::Inbound => self.inbound.remove(group, index),
            ConnectionKind::Orphan => self.orphans.remove(group, index),
        }
    }

    /// Marks a connection that has made progress as recently used, at most once per second.
    pub(crate) fn touch(&mut self, index: u16) {
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        if connection.progress_at.since(connection.ranked_at) < EVICTABLE_AFTER {
            return;
        }
        connection.ranked_at = connection.progress_at;
        match connection.kind {
            ConnectionKind::Outbound => {}
            ConnectionKind::Inbound => self.inbound.touch(connection.group, index),
            ConnectionKind::Orphan => self.orphans.touch(connection.group, index),
        }
    }

    pub(crate) fn on_idle_timeout(&mut self, index: u16) {
        let connection = invariant!(some self.table.get_mut(index), "its timeout was just checked");
        if let Some(listener) = connection.listener {
            if let Some(listener) = self.listeners.get_mut(listener) {
                listener.idle_closed += 1;
            }
            self.close_unaccepted(index);
            return;
        }
        if connection.state == State::FinWait2 {
            // The peer has acknowledged everything, so no reset is needed.
            connection.close_with(TcpCloseReason::Finished);
            self.on_closed(index);
            return;
        }
        self.counters.orphans_abandoned += 1;
        self.abort_at(index);
    }

    fn close_unaccepted(&mut self, index: u16) {
        self.detach_from_listener(index);
        self.release_at(index);
    }

    /// Detaches a connection from its listener and returns the listener.
    pub(crate) fn detach_from_listener(&mut self, index: u16) -> Option<u16> {
        let connection = self.table.get_mut(index)?;
        let listener = connection.listener.take()?;
        if core::mem::replace(&mut connection.is_queued, false) {
            self.listeners.dequeue(listener, index);
        }
        Some(listener)
    }

    /// Adds a connection to the accept queue. A deferred listener queues it only once it has received data.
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
            // The peer closed without sending data.
            self.close_unaccepted(index);
        }
    }

    /// Hands an idle connection back to its listener. When more data arrives, the connection can be accepted again with
    /// a new id.
    ///
    /// The listener must come from `listen_deferred`.
    pub(crate) fn park(&mut self, id: ConnectionId, listener: ListenerId) {
        let Some(index) = self.table.index_of(id) else {
            return;
        };
        let mut listener_index = self.listeners.index_of(listener);
        // A connection that another server has handed over returns to that server.
        if let Some(listener) = listener_index.and_then(|it| self.listeners.get(it))
            && let Some(connection) = self.table.get(index)
            && connection.flow.local.port != listener.port
        {
            listener_index = self.listeners.find(&connection.flow);
        }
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

    /// Fails the connections that still expect data from a removed address, so that their owners can try elsewhere.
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

    /// Numbers of inbound handshakes started and completed.
    pub const fn handshake_counts(&self) -> (u64, u64) {
        (self.syns_answered, self.counters.connections_accepted)
    }

    /// Returns the client that has the most connections, and its connection count. Returns `None` if that client's
    /// group has fewer than `min` connections.
    pub fn busiest_client(&self, min: usize) -> Option<(IpAddr, usize)> {
        let largest = (self.inbound.count() >= min).then(|| self.inbound.eviction_candidate())?;
        let (member, _) = largest.filter(|(_, size)| *size >= min)?;
        let group = self.table.get(member)?.group;
        let clients = || {
            let all = self.table.iter().map(|(_, it)| it);
            all.filter(|it| it.group == group && it.kind == ConnectionKind::Inbound)
                .map(|it| network_of(it.flow.remote.address))
        };
        // Several clients may share the group, so find the dominant one with the Boyer-Moore majority vote.
        let mut candidate = clients().next()?;
        let mut votes = 0_usize;
        for client in clients() {
            (candidate, votes) = match votes {
                _ if client == candidate => (candidate, votes + 1),
                0 => (client, 1),
                _ => (candidate, votes - 1),
            };
        }
        Some((candidate, clients().filter(|it| *it == candidate).count()))
    }

    /// Aborts all connections opened by `client`. An IPv6 network counts as one client.
    pub fn kill_client(&mut self, client: IpAddr) {
        self.kill_where(|it| {
            it.kind == ConnectionKind::Inbound && network_of(it.flow.remote.address) == client
        });
    }

    /// Aborts all inbound connections to a kernel port.
    pub fn kill_inbound_on_port(&mut self, port: u16) {
        self.kill_where(|it| {
            it.kind == ConnectionKind::Inbound
                && (it.flow.tenant, it.flow.local.port) == (Tenant::KERNEL, port)
        });
    }

    /// Aborts the connections that match `filter`.
    pub fn kill_matching(&mut self, filter: ConnectionFilter) {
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

pub(crate) struct PeerGroups {
    groups: Box<[List]>,
    links: LinkTable,
    count: usize,
    high_water: usize,
}

impl PeerGroups {
    pub(crate) fn new(connections: usize) -> Self {
        Self {
            groups: alloc::vec![List::EMPTY; GROUPS].into_boxed_slice(),
            links: LinkTable::new(connections),
            count: 0,
            high_water: 0,
        }
    }

    pub(crate) fn insert(&mut self, group: u16, connection: u16) {
        self.links
            .append(&mut self.groups[usize::from(group)], connection);
        self.count += 1;
        self.high_water = self.high_water.max(self.count);
    }

    pub(crate) fn remove(&mut self, group: u16, connection: u16) {
        self.links
            .remove(&mut self.groups[usize::from(group)], connection);
        self.count -= 1;
    }

    /// Marks the connection as the most recently active of its group.
    pub(crate) fn touch(&mut self, group: u16, connection: u16) {
        let group = &mut self.groups[usize::from(group)];
        self.links.move_to_back(group, connection);
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) const fn high_water(&self) -> usize {
        self.high_water
    }

    pub(crate) fn count_of(&self, group: u16) -> usize {
        self.groups[usize::from(group)].count()
    }

    /// The least recently active connection of the largest group, and the size of that group.
    pub(crate) fn eviction_candidate(&self) -> Option<(u16, usize)> {
        let largest = self.groups.iter().max_by_key(|group| group.count())?;
        Some((largest.first()?, largest.count()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_the_least_recently_active_of_the_largest_group() {
        let mut groups = PeerGroups::new(8);
        assert_eq!(groups.eviction_candidate(), None);
        for (group, connection) in [(5, 0), (9, 1), (9, 2), (9, 3), (5, 4)] {
            groups.insert(group, connection);
        }
        assert_eq!(groups.eviction_candidate(), Some((1, 3)));
        groups.touch(9, 1);
        assert_eq!(groups.eviction_candidate(), Some((2, 3)));
        groups.remove(9, 2);
        groups.remove(9, 3);
        assert_eq!(groups.eviction_candidate(), Some((0, 2)));
        assert_eq!((groups.count(), groups.high_water()), (3, 5));
        assert_eq!((groups.count_of(5), groups.count_of(6)), (2, 0));
    }
}
