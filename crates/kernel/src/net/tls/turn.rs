//! The work of a tick: serves connections with news, and ends others.

use super::link::{Link, Owner, Reason, Stage};
use super::{AUDIENCE, PATIENCE, TLS_BYTES_A_TICK, Tick, Tls};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::Client;
use rayos_socket::stream::{StreamId, StreamState};
use rayos_tcp::Tcp;
use rayos_tls::{Buffers, Connection};

/// Fewer than a server accepts in a tick, so that none is left waiting.
const LINKS_A_STEP: usize = 128;
/// How often deadlines are looked at.
const SWEEP_PERIOD: Duration = Duration::from_secs(1);

/// Even a node with a full heap takes a few connections, so that it can be administered.
const BYTES_LEAST: usize = 256 << 10;

impl Tls {
    /// Runs before the services do.
    pub fn step(&mut self, now: Instant, tcp: &mut Tcp) {
        self.tick = Tick {
            number: self.tick.number + 1,
            now,
            ..Tick::default()
        };
        self.accept_new(tcp);
        self.take_results(tcp);
        while let Some((id, _)) = tcp.next_event(AUDIENCE) {
            self.links.wake(id);
        }
        for _ in 0..LINKS_A_STEP {
            if self.tick.decrypted >= TLS_BYTES_A_TICK {
                break;
            }
            let Some(id) = self.links.next_woken() else {
                break;
            };
            let served = self.serve(id, tcp);
            self.settle(id, served, tcp);
            self.tell_owner(id, tcp);
        }
        let allowed = self.bytes_max.min(self.spare_bytes + BYTES_LEAST);
        if self.links.bytes() > allowed {
            self.evict(allowed, tcp);
        }
        if self.links.count() > 0 && now >= self.sweep_at {
            self.sweep(now, tcp);
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match self.links.has_woken() || self.tick.has_more {
            true => Some(Instant::ZERO),
            false => (self.links.count() > 0).then_some(self.sweep_at),
        }
    }

    fn serve(&mut self, id: StreamId, tcp: &mut Tcp) -> Result<(), Reason> {
        match self.links.get(id).map(|link| &link.stage) {
            Some(Stage::Handshake(_)) => self.await_flight(id, tcp),
            Some(Stage::Forwarding(_)) => self.fill(id, tcp).and_then(|()| self.forward(id, tcp)),
            Some(Stage::Open(_)) => self.fill(id, tcp),
            Some(Stage::Computing | Stage::Failed(_)) | None => Ok(()),
        }
    }

    pub(super) fn fill(&mut self, id: StreamId, tcp: &mut Tcp) -> Result<(), Reason> {
        if let Some(link) = self.links.get_mut(id)
            && !link.fill(tcp, &mut self.tick)?
        {
            self.links.wake(id);
        }
        Ok(())
    }

    /// After any work on a connection: sends what it has produced, or ends it.
    pub(super) fn settle(&mut self, id: StreamId, result: Result<(), Reason>, tcp: &mut Tcp) {
        match (result, self.links.get_mut(id)) {
            (Ok(()), Some(link)) => link.push(tcp),
            (Ok(()), None) => {}
            (Err(reason), _) => self.fail(id, reason, tcp),
        }
        self.links.charge(id);
    }

    fn tell_owner(&mut self, id: StreamId, tcp: &mut Tcp) {
        let Some(link) = self.links.get_mut(id) else {
            return;
        };
        let is_wanted = link.service.patience.is_none() || !link.plain().is_empty();
        match (link.owner, link.state()) {
            (_, StreamState::Connecting) => {}
            (Owner::User(_), _) if link.is_in_news => {}
            (Owner::User(audience), _) => {
                link.is_in_news = true;
                self.news[usize::from(audience)].push_back(id);
            }
            (_, StreamState::Gone) => self.remove(id, tcp),
            (Owner::Nobody, _) if link.buffers.outgoing.is_empty() => self.remove(id, tcp),
            (Owner::Port, _) if is_wanted => {
                link.owner = Owner::Backlog;
                link.deadline = Some(self.tick.now + link.service.patience.unwrap_or(PATIENCE));
                self.offered
                    .entry(link.service.port)
                    .or_default()
                    .push_back(id);
            }
            (Owner::Port, StreamState::Ended) => self.release(id, tcp),
            _ => {}
        }
    }

    /// Encrypts what was written last.
    pub(super) fn seal(&mut self, tcp: &mut Tcp) {
        let Some(id) = self.staged_for.take() else {
            return;
        };
        if let Some(link) = self.links.get_mut(id) {
            self.counters.sent_bytes += self.staged.len() as u64;
            let sent = link.with(|it, buffers| it.send(&self.staged, buffers));
            self.settle(id, sent, tcp);
        }
        self.staged.clear();
    }

    pub(super) fn finish(&mut self, id: StreamId, tcp: &mut Tcp) {
        self.seal(tcp);
        if let Some(link) = self.links.get_mut(id)
            && !core::mem::replace(&mut link.is_finished, true)
        {
            let finished = link.with(Connection::finish);
            self.settle(id, finished, tcp);
        }
    }

    /// What was written still goes out.
    pub(super) fn release(&mut self, id: StreamId, tcp: &mut Tcp) {
        self.finish(id, tcp);
        let link = self.links.get_mut(id);
        let link = link.filter(|it| matches!(it.state(), StreamState::Open | StreamState::Ended));
        match link.filter(|it| !it.buffers.outgoing.is_empty()) {
            Some(link) => {
                (link.owner, link.deadline) = (Owner::Nobody, Some(self.tick.now + PATIENCE))
            }
            None => self.remove(id, tcp),
        }
    }

    pub(super) fn remove(&mut self, id: StreamId, tcp: &mut Tcp) {
        if let Some(link) = self.links.remove(id) {
            self.handshakes.waiting.remove(&link.turn());
            tcp.release(id);
        }
    }

    pub(super) fn fail(&mut self, id: StreamId, reason: Reason, tcp: &mut Tcp) {
        let Some(link) = self.links.get_mut(id) else {
            return;
        };
        match link.stage {
            Stage::Open(_) | Stage::Forwarding(_) => self.counters.broken += 1,
            _ => self.counters.failed += 1,
        }
        self.last_failure = Some((link.peer, reason));
        // Without an alert, only a reset tells the peer that the stream is incomplete.
        let has_alert = !link.buffers.outgoing.is_empty();
        link.is_finished = true;
        link.push(tcp);
        if !has_alert || !link.buffers.outgoing.is_empty() {
            tcp.abort(id);
        }
        self.end(id, Some(reason));
    }

    /// Drops its keys and buffers; its owner learns of that in the next step.
    pub(super) fn end(&mut self, id: StreamId, reason: Option<Reason>) {
        let link = self.links.get_mut(id);
        if let Some(link) = link.filter(|it| !matches!(it.stage, Stage::Failed(_))) {
            self.handshakes.waiting.remove(&link.turn());
            (link.stage, link.buffers, link.deadline) =
                (Stage::Failed(reason), Buffers::default(), None);
            self.links.charge(id);
            self.links.wake(id);
        }
    }

    pub(super) fn select(&self, is_meant: impl Fn(&Link) -> bool) -> Vec<StreamId> {
        self.links
            .iter()
            .filter(|it| is_meant(it))
            .map(|it| it.id)
            .collect()
    }

    fn sweep(&mut self, now: Instant, tcp: &mut Tcp) {
        self.sweep_at = now + SWEEP_PERIOD;
        for id in self.select(|it| it.deadline.is_some_and(|at| at <= now)) {
            match self.links.get(id).map(|it| (it.owner, it.state())) {
                Some((_, StreamState::Connecting)) => {
                    self.counters.timed_out += 1;
                    self.fail(id, "the TLS handshake timed out", tcp);
                }
                Some((Owner::Port, _)) => self.release(id, tcp),
                _ => {
                    tcp.abort(id);
                    self.remove(id, tcp);
                }
            }
        }
        // A service that has stopped takes nothing from its queues.
        for queue in self.offered.values_mut().chain(&mut self.news) {
            queue.retain(|id| self.links.get(*id).is_some());
        }
    }

    /// Frees an eighth of the memory. The address that holds the most pays first: with its handshakes, then with what
    /// has held the most for the longest without progress.
    fn evict(&mut self, allowed: usize, tcp: &mut Tcp) {
        let mut held = BTreeMap::<Client, usize>::new();
        for link in self.links.iter() {
            *held.entry(Client::of(link.peer.address)).or_default() += link.bytes();
        }
        let weigh = |link: &Link| {
            let idle_ms = self.tick.now.since(link.moved).as_millis() + 1;
            let is_new = link.state() == StreamState::Connecting;
            (
                held[&Client::of(link.peer.address)],
                is_new,
                idle_ms * link.bytes() as u64,
            )
        };
        let links = self
            .links
            .iter()
            .filter(|it| !matches!(it.stage, Stage::Failed(_)));
        let mut weighed: Vec<_> = links.map(|it| (weigh(it), it.id)).collect();
        weighed.sort_unstable();
        while self.links.bytes() > allowed / 8 * 7
            && let Some((_, id)) = weighed.pop()
        {
            self.counters.evicted += 1;
            tcp.abort(id);
            self.end(id, Some("out of memory for TLS; see limits"));
        }
    }
}
