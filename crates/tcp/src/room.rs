//! Room for connections: who gives way when there is none.
//!
//! While there is room nobody is limited. A full table lets orphans go first, then the
//! quietest connection of the address that holds most. Connections that we have opened
//! never give way.

use crate::Tcp;
use crate::connection::{Connection, Standing, State};
use crate::types::{ConnectionId, End, ListenerId};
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
const ORPHAN_PATIENCE: Duration = Duration::from_secs(15);

impl Connection {
    /// Records bytes that were received or acknowledged.
    pub(crate) fn on_progress(&mut self, now: Instant, bytes: usize) {
        self.moved = now;
        match usize::from(self.busy_bytes) + bytes {
            total @ ..BUSY_BYTES => self.busy_bytes = total as u16,
            _ => (self.busy_at, self.busy_bytes) = (now, 0),
        }
    }
}

impl Tcp {
    /// Sees to a place for one more connection of a group, or counts that there is none.
    pub(crate) fn make_room(&mut self, now: Instant, group: u16) -> bool {
        if self.table.is_full() {
            match self.in_the_way(now, group) {
                Some(index) => self.displace(index),
                None => {
                    self.counters.connections_refused += 1;
                    return false;
                }
            }
        }
        self.table.has_slot()
    }

    /// Who would give way to a connection of that group.
    pub(crate) fn in_the_way(&self, now: Instant, group: u16) -> Option<u16> {
        if let Some((orphan, _)) = self.orphans.first_to_go() {
            return Some(orphan);
        }
        let (index, held) = self.guests.first_to_go()?;
        let is_quiet = now.since(self.table.get(index)?.busy_at) >= QUIET;
        (is_quiet || is_greedy(held, self.guests.count_of(group))).then_some(index)
    }

    fn displace(&mut self, index: u16) {
        match self.table.get(index).map(|it| it.standing) {
            Some(Standing::Orphan) => self.counters.orphans_displaced += 1,
            _ => self.counters.guests_displaced += 1,
        }
        self.break_off(index);
    }

    /// Nobody uses the connection any more. What was written still goes out, if the peer
    /// takes it and there are not too many of the kind.
    pub(crate) fn let_go(&mut self, index: u16) {
        let now = self.now;
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        connection.is_released = true;
        connection.events = 0;
        if connection.state.is_over() || matches!(connection.state, State::SynSent { .. }) {
            self.break_off(index);
            return;
        }
        // Nobody reads what has come in; its room may serve others.
        let unread = connection.receiver.readable;
        connection.receiver.consume(&mut self.pool, unread);
        (connection.moved, connection.ranked) = (now, now);
        connection.patience = Some(ORPHAN_PATIENCE);
        let (group, before) = (connection.group, connection.standing);
        connection.standing = Standing::Orphan;
        self.leave_crowd(group, before, index);
        self.orphans.enter(group, index);
        self.finish(index);
        self.look_at(index);
        if self.orphans.count() > self.orphans_max
            && let Some((orphan, _)) = self.orphans.first_to_go()
        {
            self.displace(orphan);
        }
    }

    pub(crate) fn leave_crowd(&mut self, group: u16, standing: Standing, index: u16) {
        match standing {
            Standing::Ours => {}
            Standing::Guest => self.guests.leave(group, index),
            Standing::Orphan => self.orphans.leave(group, index),
        }
    }

    /// Notes progress, at most once in `QUIET`: the order need not be sharper than that.
    pub(crate) fn refresh(&mut self, index: u16) {
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        if connection.moved.since(connection.ranked) < QUIET {
            return;
        }
        connection.ranked = connection.moved;
        match connection.standing {
            Standing::Ours => {}
            Standing::Guest => self.guests.refresh(connection.group, index),
            Standing::Orphan => self.orphans.refresh(connection.group, index),
        }
    }

    /// A connection has made no progress for as long as it may.
    pub(crate) fn on_impatience(&mut self, index: u16) {
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        if let Some(listener) = connection.waits_at {
            if let Some(listener) = self.listeners.get_mut(listener) {
                listener.hung_up += 1;
            }
            self.hang_up(index);
            return;
        }
        if connection.state == State::FinWait2 {
            // The peer has all that we had to say; it need not be told.
            connection.end_with(End::Finished);
            self.settle_ended(index);
            return;
        }
        self.counters.orphans_abandoned += 1;
        self.break_off(index);
    }

    /// Closes a connection that nobody has accepted.
    fn hang_up(&mut self, index: u16) {
        self.stop_waiting(index);
        self.let_go(index);
    }

    /// Takes a connection away from its listener.
    pub(crate) fn stop_waiting(&mut self, index: u16) -> Option<u16> {
        let connection = self.table.get_mut(index)?;
        let listener = connection.waits_at.take()?;
        if core::mem::replace(&mut connection.is_queued, false) {
            self.listeners.withdraw(listener, index);
        }
        Some(listener)
    }

    /// Lets a connection that waits be accepted, as soon as its listener wants to know it.
    pub(crate) fn maybe_offer(&mut self, index: u16) {
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        let Some(number) = connection.waits_at else {
            return;
        };
        if connection.is_queued || connection.state.is_over() {
            return;
        }
        let Some(listener) = self.listeners.get(number) else {
            return;
        };
        if listener.patience.is_none() || connection.receiver.readable > 0 {
            connection.is_queued = true;
            self.listeners.enqueue(number, index);
        } else if connection.receiver.is_ended {
            // The peer has gone without a word.
            self.hang_up(index);
        }
    }

    /// Gives a silent connection back to its listener, which brings it again under another
    /// id once its peer says more. Only for a listener of `listen_for_requests`.
    pub fn park(&mut self, id: ConnectionId, listener: ListenerId) {
        let Some(index) = self.table.index_of(id) else {
            return;
        };
        let number = self.listeners.index_of(listener);
        let patience = number.and_then(|number| self.listeners.get(number)?.patience);
        let (Some(_), Some(connection)) = (patience, self.table.get_mut(index)) else {
            return self.let_go(index);
        };
        if connection.state.is_over() || connection.sender.is_finished {
            return self.let_go(index);
        }
        connection.waits_at = number;
        connection.events = 0;
        connection.moved = self.now;
        connection.patience = patience;
        self.table.renew(index);
        self.maybe_offer(index);
        self.look_at(index);
    }

    /// Ends the connections that wait for addresses which exist no more, so that their users can try elsewhere.
    pub fn give_up_on(&mut self, is_gone: impl Fn(core::net::IpAddr) -> bool) {
        for index in self.table.indexes() {
            if let Some(connection) = self.table.get_mut(index)
                && !connection.receiver.is_ended
                && is_gone(connection.flow.remote.address)
            {
                connection.end_with(End::HostUnreachable);
                self.settle_ended(index);
            }
        }
    }

    /// Handshakes from outside that were begun, and those that were completed.
    pub const fn handshakes(&self) -> (u64, u64) {
        (self.requests_answered, self.counters.connections_accepted)
    }

    /// The client that holds most connections and their number, if they are at least so many.
    pub fn greediest_client(&self, least: usize) -> Option<(IpAddr, usize)> {
        let largest = (self.guests.count() >= least).then(|| self.guests.first_to_go())?;
        let (member, _) = largest.filter(|(_, size)| *size >= least)?;
        let group = self.table.get(member)?.group;
        let clients = || {
            let all = self.table.iter().map(|(_, it)| it);
            all.filter(|it| it.group == group && it.standing == Standing::Guest)
                .map(|it| network_of(it.flow.remote.address))
        };
        // Others may share its group: the majority vote of Boyer and Moore.
        let (mut leader, mut lead) = (clients().next()?, 0_usize);
        for client in clients() {
            (leader, lead) = match lead {
                _ if client == leader => (leader, lead + 1),
                0 => (client, 1),
                _ => (leader, lead - 1),
            };
        }
        Some((leader, clients().filter(|it| *it == leader).count()))
    }

    /// Breaks off the connections that a client has opened; a network of IPv6 is one client.
    pub fn kill_client(&mut self, client: IpAddr) {
        self.kill_where(|it| {
            it.standing == Standing::Guest && network_of(it.flow.remote.address) == client
        });
    }

    /// Breaks off the connections that clients have opened to a port of the kernel's.
    pub fn kill_clients_of(&mut self, port: u16) {
        self.kill_where(|it| {
            it.standing == Standing::Guest
                && (it.flow.tenant, it.flow.local.port) == (Tenant::KERNEL, port)
        });
    }

    /// Breaks off connections because somebody says so.
    pub fn kill(&mut self, filter: ConnectionFilter) {
        self.kill_where(|it| filter.matches(&it.view()));
    }

    fn kill_where(&mut self, is_meant: impl Fn(&Connection) -> bool) {
        for index in self.table.indexes() {
            let connection = self.table.get(index);
            if connection.is_some_and(|it| it.is_listed && is_meant(it)) {
                self.break_off(index);
                self.counters.connections_killed += 1;
            }
        }
    }
}
