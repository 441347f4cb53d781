//! Runs TLS handshakes on workers, one job per flight from the peer.
//!
//! Addresses are served round-robin, so a flood from one delays another by only a few jobs. Within an address the
//! oldest connection goes first, so handshakes in progress finish before new ones start.

use super::link::{LinkStage, Reason};
use super::{TLS_JOBS_MAX, Tls};
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_base::job::JobOptions;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::ClientKey;
use rayos_socket::stream::StreamId;
use rayos_tcp::{Tcp, TcpCloseReason, TcpState};
use rayos_tls::{Buffers, Config, Connection, Role, TlsError};

/// Approximate time for a key exchange and a signature.
const COST: Duration = Duration::from_micros(300);
/// Maximum records per job; enough for a whole TLS flight unless it is fragmented.
const RECORDS_PER_JOB: usize = 8;
/// Limits a job's input, so that a long upload following the handshake stays in TCP's buffer.
const BYTES_PER_JOB: usize = 8 * 1024;

pub type HandshakeQueueKey = (ClientKey, Instant, StreamId);
type JobResult = (Result<Box<Connection>, TlsError>, Buffers);

#[derive(Default)]
pub struct Handshakes {
    pub waiting: BTreeSet<HandshakeQueueKey>,
    last: Option<ClientKey>,
    running: Vec<(StreamId, Receiver<JobResult>)>,
}

impl Handshakes {
    pub const fn running(&self) -> usize {
        self.running.len()
    }

    fn next(&mut self) -> Option<StreamId> {
        let after = |last| (last, Instant::from_nanos(u64::MAX), StreamId::INVALID);
        let next = self
            .last
            .and_then(|last| self.waiting.range(after(last)..).next());
        let key @ (client, _, id) = *next.or(self.waiting.first())?;
        self.waiting.remove(&key);
        self.last = Some(client);
        Some(id)
    }
}

impl Tls {
    /// Whether a handshake is waiting for a worker or for certificates.
    pub fn has_waiting_handshakes(&self) -> bool {
        !self.handshakes.waiting.is_empty()
    }

    /// Queues a handshake for a worker, once it has something to compute.
    pub(super) fn await_flight(&mut self, id: StreamId, tcp: &mut Tcp) -> Result<(), Reason> {
        let (Some(link), Some(status)) = (self.links.get_mut(id), tcp.status(id)) else {
            return Ok(());
        };
        let is_new = matches!(link.stage, LinkStage::Handshake(None));
        let mut has_work = self.handshakes.waiting.contains(&link.queue_key());
        if !has_work {
            for _ in 0..RECORDS_PER_JOB {
                if !link.pull(tcp, &mut self.tick)? {
                    break;
                }
                has_work = true;
                if link.buffers.incoming.len() >= BYTES_PER_JOB {
                    break;
                }
            }
        }
        // Do not spend a signature on a client that closed after its ClientHello.
        if link.is_drained(tcp) && (is_new || !has_work) {
            let reason = status.end.and_then(TcpCloseReason::error);
            return Err(reason.unwrap_or("connection closed during the TLS handshake"));
        }
        let is_client = matches!(link.role, Role::Client(..) | Role::NodeClient);
        if has_work || (is_new && is_client && status.state == TcpState::Established) {
            self.handshakes.waiting.insert(link.queue_key());
        }
        Ok(())
    }

    pub fn start_jobs(&mut self, tcp: &mut Tcp, cx: &mut KernelContext) {
        while self.has_waiting_handshakes()
            && self.handshakes.running() < TLS_JOBS_MAX
            && cx.jobs.has_capacity()
            && let Some(config) = self.config.clone()
            && let Some(id) = self.handshakes.next()
        {
            if let Err(reason) = config.and_then(|config| self.start_job(id, config, cx)) {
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
        let (role, peer) = (
            link.role.clone(),
            SocketAddr::new(link.peer.address, link.peer.port),
        );
        let receiver = cx.start_job(JobOptions::normal(COST), move || {
            let connection = begun.map_or_else(|| config.begin(&role, peer).map(Box::new), Ok);
            let result = connection.and_then(|mut it| it.receive(&mut buffers).map(|()| it));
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
            let result = result.unwrap_or((Err(TlsError::Internal), Buffers::default()));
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
        let (now, counters) = (self.tick.now, &mut self.counters);
        counters.handshakes += 1;
        counters.resumed += u64::from(connection.is_resumed());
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
