//! Handshakes: each flight of the peer is a job for a worker.
//!
//! Peers take turns by their address, so a flood from one of them delays another by a few jobs. Of one address the
//! oldest connection goes first, so handshakes that have begun are finished before new ones.

use super::link::{Reason, Stage};
use super::{TLS_JOBS_MAX, Tls};
use crate::subsystem::Around;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_base::job::Order;
use rayos_base::oneshot::Answer;
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::Client;
use rayos_socket::stream::StreamId;
use rayos_tcp::{End, StateName, Tcp};
use rayos_tls::{Buffers, Config, Connection, Role, TlsError};

/// About what a key exchange and a signature take.
const COST: Duration = Duration::from_micros(300);
/// A flight has fewer, unless it was cut into pieces.
const RECORDS_A_JOB: usize = 8;
/// What follows a handshake may be a long upload, which stays with TCP.
const BYTES_A_JOB: usize = 8 * 1024;

pub type Turn = (Client, Instant, StreamId);
type Computed = (Result<Box<Connection>, TlsError>, Buffers);

#[derive(Default)]
pub struct Handshakes {
    pub waiting: BTreeSet<Turn>,
    last: Option<Client>,
    running: Vec<(StreamId, Answer<Computed>)>,
}

impl Handshakes {
    pub const fn running(&self) -> usize {
        self.running.len()
    }

    fn next(&mut self) -> Option<StreamId> {
        let behind = |last| (last, Instant::from_nanos(u64::MAX), StreamId::NOTHING);
        let next = self
            .last
            .and_then(|last| self.waiting.range(behind(last)..).next());
        let turn @ (client, _, id) = *next.or(self.waiting.first())?;
        self.waiting.remove(&turn);
        self.last = Some(client);
        Some(id)
    }
}

impl Tls {
    /// Does a handshake wait for a worker, or for certificates?
    pub fn has_waiting_handshakes(&self) -> bool {
        !self.handshakes.waiting.is_empty()
    }

    /// Queues a handshake for a worker, once it has something to compute.
    pub(super) fn await_flight(&mut self, id: StreamId, tcp: &mut Tcp) -> Result<(), Reason> {
        let (Some(link), Some(status)) = (self.links.get_mut(id), tcp.status(id)) else {
            return Ok(());
        };
        let is_new = matches!(link.stage, Stage::Handshake(None));
        let mut has_work = self.handshakes.waiting.contains(&link.turn());
        if !has_work {
            for _ in 0..RECORDS_A_JOB {
                if !link.pull(tcp, &mut self.tick)? {
                    break;
                }
                has_work = true;
                if link.buffers.incoming.len() >= BYTES_A_JOB {
                    break;
                }
            }
        }
        // A client that has left behind its hello is not worth a signature.
        if link.is_drained(tcp) && (is_new || !has_work) {
            let reason = status.end.and_then(End::error);
            return Err(reason.unwrap_or("connection closed during the TLS handshake"));
        }
        let is_client = matches!(link.role, Role::Client(..) | Role::NodeClient);
        if has_work || (is_new && is_client && status.state == StateName::Established) {
            self.handshakes.waiting.insert(link.turn());
        }
        Ok(())
    }

    pub fn start_jobs(&mut self, tcp: &mut Tcp, around: &mut Around) {
        while self.has_waiting_handshakes()
            && self.handshakes.running() < TLS_JOBS_MAX
            && around.jobs.has_room()
            && let Some(config) = self.config.clone()
            && let Some(id) = self.handshakes.next()
        {
            if let Err(reason) = config.and_then(|config| self.start_job(id, config, around)) {
                self.fail(id, reason, tcp);
            }
        }
    }

    fn start_job(
        &mut self,
        id: StreamId,
        config: Arc<Config>,
        around: &mut Around,
    ) -> Result<(), Reason> {
        let lost = TlsError::Internal.text();
        let link = self.links.get_mut(id).ok_or(lost)?;
        let Stage::Handshake(begun) = core::mem::replace(&mut link.stage, Stage::Computing) else {
            return Err(lost);
        };
        let mut buffers = core::mem::take(&mut link.buffers);
        let (role, peer) = (
            link.role.clone(),
            SocketAddr::new(link.peer.address, link.peer.port),
        );
        let answer = around.start_job(Order::usual(COST), move || {
            let connection = begun.map_or_else(|| config.begin(&role, peer).map(Box::new), Ok);
            let result = connection.and_then(|mut it| it.receive(&mut buffers).map(|()| it));
            (result, buffers)
        })?;
        self.handshakes.running.push((id, answer));
        Ok(())
    }

    pub(super) fn take_results(&mut self, tcp: &mut Tcp) {
        while let Some(index) = self
            .handshakes
            .running
            .iter()
            .position(|(_, it)| it.has_come())
        {
            let (id, answer) = self.handshakes.running.remove(index);
            let computed = answer.take().and_then(Result::ok);
            let computed = computed.unwrap_or((Err(TlsError::Internal), Buffers::default()));
            match self.on_computed(id, computed) {
                Ok(()) => self.links.wake(id),
                Err(reason) => self.fail(id, reason, tcp),
            }
        }
    }

    fn on_computed(&mut self, id: StreamId, (result, buffers): Computed) -> Result<(), Reason> {
        let link = self.links.get_mut(id);
        let Some(link) = link.filter(|it| matches!(it.stage, Stage::Computing)) else {
            return Ok(());
        };
        link.buffers = buffers;
        let connection = result.map_err(TlsError::text)?;
        if connection.is_handshaking() {
            link.stage = Stage::Handshake(Some(connection));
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
        link.stage = Stage::Open(connection);
        link.deadline = link.service.patience.map(|patience| now + patience);
        Ok(())
    }
}
