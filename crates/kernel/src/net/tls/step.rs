//! Per-tick work: runs handshakes; serves, expires and evicts connections.
//!
//! Handshakes are served round-robin by address, so a flood from one address delays the others by only a few jobs.
//! Within an address the oldest connection goes first, so handshakes in progress finish before new ones start.

use super::link::{LinkOwner, LinkStage, Reason, TlsLink};
use super::{TIMEOUT, TLS_BYTES_PER_TICK, TLS_JOBS_MAX, TLS_OWNER, Tick, Tls};
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_base::job::JobOptions;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_http::virtual_hosts::{HTTP_PORT, VIRTUAL_HOSTS_BACKLOG};
use rayos_socket::fairness::ClientKey;
use rayos_socket::stream::{Alpn, StreamId, StreamState};
use rayos_tcp::{Tcp, TcpCloseReason, TcpState};
use rayos_tls::{Config, Connection, RecordBatches, Role, TlsBuffers, TlsError, peek_server_name};

/// Maximum number of connections served per step. This is below the number that a server accepts per tick, so that no
/// ready connection is left waiting.
const LINKS_PER_STEP: usize = 128;
/// How often deadlines are checked.
const SWEEP_PERIOD: Duration = Duration::from_secs(1);

/// The memory that TLS may always use, so that a node with a full heap can still be administered.
const BYTES_MIN: usize = 256 << 10;

/// Approximate time for a key exchange and a signature.
const HANDSHAKE_CPU_TIME: Duration = Duration::from_micros(300);
/// The maximum number of records per handshake job. It covers all the messages that a peer sends at once, unless they
/// are fragmented.
const RECORDS_PER_JOB: usize = 8;
/// The maximum input size of a handshake job, so that a long upload after the handshake stays in TCP's buffer.
const BYTES_PER_JOB: usize = 8 * 1024;

pub(super) type HandshakeQueueKey = (ClientKey, Instant, StreamId);
type JobResult = (Result<Box<Connection>, TlsError>, TlsBuffers);

#[derive(Default)]
pub(super) struct Handshakes {
    pub waiting: BTreeSet<HandshakeQueueKey>,
    last: Option<ClientKey>,
    running: Vec<(StreamId, Receiver<JobResult>)>,
}

impl Handshakes {
    pub(super) const fn running_count(&self) -> usize {
        self.running.len()
    }

    fn next(&mut self) -> Option<StreamId> {
        let after = |last| (last, Instant::from_nanos(u64::MAX), StreamId::INVALID);
        let next = self
            .last
            .and_then(|last| self.waiting.range(after(last)..).next());
        let key = *next.or(self.waiting.first())?;
        let (client, _, id) = key;
        self.waiting.remove(&key);
        self.last = Some(client);
        Some(id)
    }
}

impl Tls {
    /// Serves the connections that are ready. Call this before the services run.
    pub fn step(&mut self, now: Instant, tcp: &mut Tcp) {
        self.counters.offloaded_bytes += self.tick.offloaded as u64;
        self.tick = Tick {
            number: self.tick.number + 1,
            now,
            has_batch_capacity: self.offload.has_capacity(),
            ..Tick::default()
        };

        if !self.awaiting_jobs.is_empty() && self.offload.has_progress() {
            for id in self.awaiting_jobs.drain(..) {
                self.links.wake(id);
            }
        }
        self.accept_new(tcp);
        self.take_results(tcp);
        while let Some((id, _)) = tcp.next_event(TLS_OWNER) {
            self.links.wake(id);
        }

        for _ in 0..LINKS_PER_STEP {
            if self.tick.decrypted >= TLS_BYTES_PER_TICK {
                break;
            }
            let Some(id) = self.links.next_woken() else {
                break;
            };
            let served = self.serve(id, tcp);
            self.flush_or_fail(id, served, tcp);
            self.notify_owner(id, tcp);
        }

        let allowed = self.allowed_bytes();
        if self.links.bytes() > allowed {
            self.evict(allowed, tcp);
        }
        if self.links.count() > 0 && now >= self.sweep_at {
            self.sweep(now, tcp);
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        if self.links.has_woken() || self.tick.has_more {
            Some(Instant::ZERO)
        } else {
            (self.links.count() > 0).then_some(self.sweep_at)
        }
    }

    fn allowed_bytes(&self) -> usize {
        self.bytes_max.min(self.spare_bytes + BYTES_MIN)
    }

    /// Batches need larger buffers, so they stop long before connections would be evicted.
    pub(super) fn can_offload(&self) -> bool {
        self.offload.has_capacity() && self.links.bytes() < self.allowed_bytes() / 2
    }

    fn serve(&mut self, id: StreamId, tcp: &mut Tcp) -> Result<(), Reason> {
        match self.links.get(id).map(|link| &link.stage) {
            Some(LinkStage::Handshake(_)) => self.read_handshake_flight(id, tcp),
            Some(LinkStage::Forwarding(_)) => {
                self.fill(id, tcp)?;
                self.forward(id, tcp)
            }
            Some(LinkStage::Open(_)) => self.fill(id, tcp),
            Some(LinkStage::Computing | LinkStage::Failed(_)) | None => Ok(()),
        }
    }

    pub(super) fn fill(&mut self, id: StreamId, tcp: &mut Tcp) -> Result<(), Reason> {
        let offload = self.can_offload().then_some(&self.offload);
        let Some(link) = self.links.get_mut(id) else {
            return Ok(());
        };
        let is_done = link.fill_plaintext(tcp, &mut self.tick, offload)?;
        if !is_done {
            self.links.wake(id);
        }
        Ok(())
    }

    /// Flushes a connection's output if `result` is `Ok`, and fails the connection otherwise.
    pub(super) fn flush_or_fail(
        &mut self,
        id: StreamId,
        result: Result<(), Reason>,
        tcp: &mut Tcp,
    ) {
        match (result, self.links.get_mut(id)) {
            (Ok(()), Some(link)) => {
                link.flush(tcp);
                if link.batches.awaits_job() && !self.awaiting_jobs.contains(&id) {
                    self.awaiting_jobs.push(id);
                }
            }
            (Ok(()), None) => {}
            (Err(reason), _) => self.fail(id, reason, tcp),
        }
        self.links.update_memory_charge(id);
    }

    fn notify_owner(&mut self, id: StreamId, tcp: &mut Tcp) {
        let Some(link) = self.links.get_mut(id) else {
            return;
        };
        let is_wanted = link.service.timeout.is_none() || !link.plaintext().is_empty();
        match (link.owner, link.state()) {
            (_, StreamState::Connecting) => {}
            (LinkOwner::User(_), _) if link.has_event => {}
            (LinkOwner::User(socket_owner), _) => {
                link.has_event = true;
                self.events[usize::from(socket_owner)].push_back(id);
            }
            (_, StreamState::Closed) => self.remove(id, tcp),
            (LinkOwner::Released, _) if link.unsent_bytes() == 0 => self.remove(id, tcp),
            (LinkOwner::Port, _) if is_wanted => {
                link.owner = LinkOwner::Backlog;
                self.is_accept_ready = true;
                link.deadline = Some(self.tick.now + link.service.timeout.unwrap_or(TIMEOUT));
                self.backlogs
                    .entry(link.service.port)
                    .or_default()
                    .push_back(id);
            }
            (LinkOwner::Port, StreamState::Ended) => self.release(id, tcp),
            _ => {}
        }
    }

    /// Encrypts the staged writes.
    pub(super) fn encrypt_staged(&mut self, tcp: &mut Tcp) {
        let Some(id) = self.staged_for.take() else {
            return;
        };
        let mut staged = core::mem::take(&mut self.staged);
        if self.offload.accepts(staged.len())
            && self.can_offload()
            && let Some(link) = self.links.get_mut(id)
            && link.supports_batches()
        {
            self.counters.sent_bytes += staged.len() as u64;
            self.tick.offloaded += staged.len();
            // The shared budget limits only what the loop encrypts itself.
            self.tick.encrypted = self.tick.encrypted.saturating_sub(staged.len());
            let sent = link.with_batches(|batches, connection, buffers| {
                batches.seal(staged, connection, buffers, &self.offload)
            });
            return self.flush_or_fail(id, sent, tcp);
        }
        self.encrypt(id, &staged, tcp);
        staged.clear();
        self.staged = staged;
    }

    /// Encrypts `bytes` on this core, and sends them.
    pub(super) fn encrypt(&mut self, id: StreamId, bytes: &[u8], tcp: &mut Tcp) {
        if let Some(link) = self.links.get_mut(id) {
            self.counters.sent_bytes += bytes.len() as u64;
            let sent = link.with_connection(|it, buffers| it.send(bytes, buffers));
            self.flush_or_fail(id, sent, tcp);
        }
    }

    pub(super) fn finish(&mut self, id: StreamId, tcp: &mut Tcp) {
        self.encrypt_staged(tcp);
        if let Some(link) = self.links.get_mut(id)
            && !link.is_finished
        {
            link.is_finished = true;
            let finished = link.with_connection(Connection::send_close_notify);
            self.flush_or_fail(id, finished, tcp);
        }
    }

    /// Releases a connection; pending output is still sent.
    pub(super) fn release(&mut self, id: StreamId, tcp: &mut Tcp) {
        self.finish(id, tcp);
        if let Some(link) = self.links.get_mut(id)
            && matches!(link.state(), StreamState::Open | StreamState::Ended)
            && link.unsent_bytes() > 0
        {
            link.owner = LinkOwner::Released;
            link.deadline = Some(self.tick.now + TIMEOUT);
        } else {
            self.remove(id, tcp);
        }
    }

    pub(super) fn remove(&mut self, id: StreamId, tcp: &mut Tcp) {
        if let Some(link) = self.links.remove(id) {
            self.handshakes.waiting.remove(&link.queue_key());
            tcp.release(id);
        }
    }

    pub(super) fn fail(&mut self, id: StreamId, reason: Reason, tcp: &mut Tcp) {
        let Some(link) = self.links.get_mut(id) else {
            return;
        };
        match link.stage {
            LinkStage::Open(_) | LinkStage::Forwarding(_) => self.counters.broken += 1,
            _ => self.counters.failed += 1,
        }
        self.last_failure = Some((link.peer, reason));
        // Without an alert, only a reset tells the peer that the stream is incomplete.
        let has_alert = !link.buffers.outgoing.is_empty();
        link.is_finished = true;
        link.flush(tcp);
        if !has_alert || link.unsent_bytes() > 0 {
            tcp.abort(id);
        }
        self.mark_failed(id, Some(reason));
    }

    /// Drops a connection's keys and buffers. Its owner is notified in the next step.
    pub(super) fn mark_failed(&mut self, id: StreamId, reason: Option<Reason>) {
        let link = self.links.get_mut(id);
        if let Some(link) = link.filter(|it| !matches!(it.stage, LinkStage::Failed(_))) {
            self.handshakes.waiting.remove(&link.queue_key());
            link.stage = LinkStage::Failed(reason);
            link.buffers = TlsBuffers::default();
            link.batches = RecordBatches::default();
            link.deadline = None;
            self.links.update_memory_charge(id);
            self.links.wake(id);
        }
    }

    pub(super) fn link_ids_where(&self, predicate: impl Fn(&TlsLink) -> bool) -> Vec<StreamId> {
        self.links
            .iter()
            .filter(|it| predicate(it))
            .map(|it| it.id)
            .collect()
    }

    fn sweep(&mut self, now: Instant, tcp: &mut Tcp) {
        self.sweep_at = now + SWEEP_PERIOD;
        for id in self.link_ids_where(|it| it.deadline.is_some_and(|at| at <= now)) {
            match self.links.get(id).map(|it| (it.owner, it.state())) {
                Some((_, StreamState::Connecting)) => {
                    self.counters.timed_out += 1;
                    self.fail(id, "the TLS handshake timed out", tcp);
                }
                Some((LinkOwner::Port, _)) => self.release(id, tcp),
                _ => {
                    tcp.abort(id);
                    self.remove(id, tcp);
                }
            }
        }
        // Remove connections that no longer exist, because a stopped service does not drain its queues.
        for queue in self.backlogs.values_mut().chain(&mut self.events) {
            queue.retain(|id| self.links.get(*id).is_some());
        }
    }

    /// Evicts connections until memory use is at most 7/8 of `allowed`, starting with the address that uses the most.
    /// That address's handshakes go first. Its established connections follow, ranked by memory multiplied by idle
    /// time.
    fn evict(&mut self, allowed: usize, tcp: &mut Tcp) {
        let mut held = BTreeMap::<ClientKey, usize>::new();
        for link in self.links.iter() {
            *held.entry(ClientKey::of(link.peer.address)).or_default() += link.memory_bytes();
        }
        let weigh = |link: &TlsLink| {
            let idle_ms = self.tick.now.since(link.active_at).as_millis() + 1;
            let is_new = link.state() == StreamState::Connecting;
            (
                held[&ClientKey::of(link.peer.address)],
                is_new,
                idle_ms * link.memory_bytes() as u64,
            )
        };
        let links = self
            .links
            .iter()
            .filter(|it| !matches!(it.stage, LinkStage::Failed(_)));
        let mut weighed: Vec<_> = links.map(|it| (weigh(it), it.id)).collect();
        weighed.sort_unstable();
        while self.links.bytes() > allowed / 8 * 7
            && let Some((_, id)) = weighed.pop()
        {
            self.counters.evicted += 1;
            tcp.abort(id);
            self.mark_failed(id, Some("out of memory for TLS; see limits"));
        }
    }

    /// Whether a handshake is waiting for a worker or for certificates.
    pub fn has_waiting_handshakes(&self) -> bool {
        !self.handshakes.waiting.is_empty()
    }

    /// Reads the peer's handshake messages, and queues the handshake for a worker once there is work to do.
    pub(super) fn read_handshake_flight(
        &mut self,
        id: StreamId,
        tcp: &mut Tcp,
    ) -> Result<(), Reason> {
        let (Some(link), Some(status)) = (self.links.get_mut(id), tcp.status(id)) else {
            return Ok(());
        };

        let is_new = matches!(link.stage, LinkStage::Handshake(None));
        let mut has_work = self.handshakes.waiting.contains(&link.queue_key());
        if !has_work {
            for _ in 0..RECORDS_PER_JOB {
                if !link.read_record(tcp, &mut self.tick)? {
                    break;
                }
                has_work = true;
                if link.buffers.incoming.len() >= BYTES_PER_JOB {
                    break;
                }
            }
        }

        // Fail if the peer has closed. This also avoids computing a signature for a client that left after its
        // ClientHello.
        if link.is_drained(tcp) && (is_new || !has_work) {
            let reason = status.end.and_then(TcpCloseReason::error_message);
            return Err(reason.unwrap_or("connection closed during the TLS handshake"));
        }

        let is_client = matches!(link.role, Role::Client(..) | Role::NodeClient);
        if has_work || (is_new && is_client && status.state == TcpState::Established) {
            self.handshakes.waiting.insert(link.queue_key());
        }
        Ok(())
    }

    pub fn start_handshake_jobs(&mut self, tcp: &mut Tcp, cx: &mut KernelContext) {
        while self.has_waiting_handshakes()
            && self.handshakes.running_count() < TLS_JOBS_MAX
            && cx.jobs.has_capacity()
        {
            let Some(config) = self.config.clone() else {
                break;
            };
            let Some(id) = self.handshakes.next() else {
                break;
            };
            let started = config.and_then(|config| self.start_job(id, config, cx));
            if let Err(reason) = started {
                self.fail(id, reason, tcp);
            }
        }
    }

    fn start_job(
        &mut self,
        id: StreamId,
        config: Arc<Config>,
        cx: &mut KernelContext,
    ) -> Result<(), Reason> {
        let lost = TlsError::Internal.text();
        let link = self.links.get_mut(id).ok_or(lost)?;
        let LinkStage::Handshake(begun) = core::mem::replace(&mut link.stage, LinkStage::Computing)
        else {
            return Err(lost);
        };
        let mut buffers = core::mem::take(&mut link.buffers);

        let is_for_web_server =
            matches!(link.role, Role::Server(_)) && link.service.port == HTTP_PORT;
        if is_for_web_server
            && begun.is_none()
            && peek_server_name(&buffers.incoming).is_some_and(|it| self.virtual_hosts.contains(it))
        {
            link.role = Role::Server(Alpn::Http);
            link.service.port = VIRTUAL_HOSTS_BACKLOG;
        }

        let role = link.role.clone();
        let peer = SocketAddr::new(link.peer.address, link.peer.port);
        let receiver = cx.start_job(JobOptions::normal(HANDSHAKE_CPU_TIME), move || {
            let connection = match begun {
                Some(connection) => Ok(connection),
                None => config.new_connection(&role, peer).map(Box::new),
            };
            let result = connection.and_then(|mut connection| {
                connection.receive(&mut buffers)?;
                Ok(connection)
            });
            (result, buffers)
        })?;
        self.handshakes.running.push((id, receiver));
        Ok(())
    }

    pub(super) fn take_results(&mut self, tcp: &mut Tcp) {
        while let Some(index) = self
            .handshakes
            .running
            .iter()
            .position(|(_, it)| it.is_ready())
        {
            let (id, receiver) = self.handshakes.running.remove(index);
            let result = receiver.try_recv().and_then(Result::ok);
            let result = result.unwrap_or((Err(TlsError::Internal), TlsBuffers::default()));
            match self.on_job_done(id, result) {
                Ok(()) => self.links.wake(id),
                Err(reason) => self.fail(id, reason, tcp),
            }
        }
    }

    fn on_job_done(&mut self, id: StreamId, (result, buffers): JobResult) -> Result<(), Reason> {
        let link = self.links.get_mut(id);
        let Some(link) = link.filter(|it| matches!(it.stage, LinkStage::Computing)) else {
            return Ok(());
        };
        link.buffers = buffers;
        let connection = result.map_err(TlsError::text)?;
        if connection.is_handshaking() {
            link.stage = LinkStage::Handshake(Some(connection));
            return Ok(());
        }
        let now = self.tick.now;
        let counters = &mut self.counters;
        counters.handshakes += 1;
        if connection.is_resumed() {
            counters.resumed += 1;
        }
        counters.handshake_time.add(now.since(link.began));
        if matches!(link.role, Role::NodeServer | Role::NodeClient) {
            counters.mutual += 1;
            return link.begin_forwarding(connection);
        }
        link.stage = LinkStage::Open(connection);
        link.deadline = link.service.timeout.map(|timeout| now + timeout);
        Ok(())
    }
}
