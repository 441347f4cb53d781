//! State shared by a node's tasks, and their calls to shard leaders.
//!
//! A call is resent with the same ID after a leader change or if no response arrives.
//! Invariant: a shard executes a call at most once.

use super::message::ResponsePart;
use super::message::{PART_BYTES, ShardOutbox};
use super::transactions::TransactionTable;
use super::{
    Counters, NodeReport, ProposalId, ShardMessage, ShardOutcome, ShardReport, ShardsConfig,
};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Ref, RefCell, RefMut};
use rayos_base::oneshot::{Sender, channel};
use rayos_base::prng::Prng;
use rayos_base::sorted::SortedMap;
use rayos_base::task::{ExecutorHandle, poll_once, wait_until};
use rayos_base::time::{Duration, Instant};
use rayos_raft::Member;
use rayos_redis::session::BatchFailure;
use rayos_redis::sharding::{Blob, ShardDirectory, ShardId, ShardOperation, ShardResponse};

/// The timeout of a single call, and also of a client request including all its attempts.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
const RESEND_PERIOD: Duration = Duration::from_millis(700);
/// How long a node's report stays valid.
const REPORT_TTL: Duration = Duration::from_millis(1500);

pub struct ShardHub {
    pub directory: Rc<ShardDirectory>,
    pub counters: Counters,
    pub(super) config: ShardsConfig,
    pub(super) now: Instant,
    pub(super) prng: Prng,
    /// This node's boot number, and the directory version at which that number was assigned.
    pub(super) registration: Option<(u64, u64)>,
    /// The nodes of the cluster.
    pub(super) members: Vec<Member>,
    pub(super) reports: SortedMap<u8, (Instant, NodeReport)>,
    /// When the directory last changed.
    pub(super) changed: Instant,
    pub(super) planner_since: Option<Instant>,
    /// When each node was last expected back after an outage of the whole cluster.
    pub(super) awaited_at: SortedMap<u8, Instant>,
    pub(super) transactions: TransactionTable,
    pub(super) outcomes: VecDeque<ShardOutcome>,
    pub(super) reserved_bytes: usize,
    tasks: ExecutorHandle,
    /// Each shard's term and leader, and when they were last reported.
    leaders: SortedMap<ShardId, KnownLeader>,
    origin: Member,
    calls: BTreeMap<CallId, PendingCall>,
    last_call: u64,
    /// The calls to check, because they may need sending or may have timed out.
    due: Vec<CallId>,
}

type CallId = (ShardId, u64);

struct KnownLeader {
    term: u64,
    node: u8,
    last_seen: Instant,
}
/// The responding node, the total length of its response, and one part of it.
type Received = (u8, usize, Vec<u8>);

struct PendingCall {
    task: u64,
    kind: CallKind,
    deadline: Instant,
    /// Term and time of the last transmission.
    sent: Option<(u64, Instant)>,
    reply: Sender<Result<Received, BatchFailure>>,
}

enum CallKind {
    Operation { is_read: bool, entry: Vec<u8> },
    More { node: u8, of: u64, offset: usize },
}

impl ShardHub {
    pub fn node_report(&self, node: u8) -> Option<&NodeReport> {
        let (at, report) = self.reports.get(&node)?;
        (self.now < *at + REPORT_TTL).then_some(report)
    }

    pub fn leader(&self, shard: ShardId) -> Option<u8> {
        let leader = self.leaders.get(&shard)?;
        (self.now < leader.last_seen + REPORT_TTL).then_some(leader.node)
    }

    /// The latest report from the shard's leader.
    pub fn shard_report(&self, shard: ShardId) -> Option<&ShardReport> {
        self.node_report(self.leader(shard)?)?
            .led
            .iter()
            .find(|it| it.shard == shard)
    }

    /// Records a shard's leader. Returns whether the term is new.
    pub(super) fn on_leader(&mut self, shard: ShardId, node: u8, term: u64) -> bool {
        let known = self.leaders.entry(shard).or_insert(KnownLeader {
            term: 0,
            node: 0,
            last_seen: self.now,
        });
        let is_new = term > known.term;
        if term >= known.term {
            *known = KnownLeader {
                term,
                node,
                last_seen: self.now,
            };
        }
        if is_new {
            self.recheck_calls();
        }
        is_new
    }

    pub(super) fn on_report(&mut self, node: u8, report: NodeReport) {
        for led in &report.led {
            self.on_leader(led.shard, node, led.term);
        }
        self.reports.insert(node, (self.now, report));
    }

    /// Forgets the terms and versions that other nodes have reported, which may be ahead of a rescued node's.
    pub(super) fn forget_reports(&mut self) {
        self.leaders.clear();
        self.reports.clear();
    }

    pub(super) fn on_response(&mut self, from: u8, part: ResponsePart) {
        if part.origin == self.origin.identity {
            let received = (from, part.total, part.bytes.0);
            self.complete_call((part.shard, part.number), Ok(received));
        }
    }

    fn complete_call(&mut self, id: CallId, result: Result<Received, BatchFailure>) {
        if let Some(call) = self.calls.remove(&id) {
            call.reply.send(result);
            self.tasks.wake(call.task);
        }
    }

    /// Reserves memory for a request or a long response. It succeeds whenever usage is below the limit, so that a
    /// request larger than the limit can still run.
    pub(super) const fn try_reserve(&mut self, bytes: usize) -> bool {
        let fits = self.reserved_bytes < self.config.buffer_bytes;
        if fits {
            self.reserved_bytes += bytes;
        }
        fits
    }

    pub(super) fn recheck_calls(&mut self) {
        self.due = self.calls.keys().copied().collect();
        self.leaders
            .retain(|shard, _| !self.directory.is_deleted(*shard));
    }

    pub(super) fn send_calls(&mut self, outbox: &mut ShardOutbox) {
        for (shard, number) in core::mem::take(&mut self.due) {
            let low_water = self
                .calls
                .range((shard, 0)..)
                .next()
                .map_or(0, |(&(_, oldest), _)| oldest);
            let leader = self.leader(shard);
            let term = self.leaders.get(&shard).map_or(0, |known| known.term);
            let Some(call) = self.calls.get_mut(&(shard, number)) else {
                continue;
            };

            let is_gone = self.directory.is_deleted(shard);
            if is_gone || self.now >= call.deadline {
                let failure = match call.kind {
                    CallKind::Operation { is_read: false, .. } if call.sent.is_some() => {
                        BatchFailure::Unknown
                    }
                    _ if is_gone => BatchFailure::Busy,
                    _ => BatchFailure::NoLeader,
                };
                self.complete_call((shard, number), Err(failure));
            } else if let Some(leader) = leader
                && call.sent.is_none_or(|(sent_term, at)| {
                    sent_term != term || self.now >= at + RESEND_PERIOD
                })
            {
                call.sent = Some((term, self.now));
                let mut proposal = Blob(Vec::with_capacity(128));
                ProposalId {
                    origin: self.origin,
                    number,
                    low_water,
                }
                .emit(&mut proposal.0);

                match call.kind {
                    CallKind::Operation { is_read, ref entry } => {
                        proposal.0.extend_from_slice(entry);
                        outbox.send(
                            leader,
                            ShardMessage::Call {
                                shard,
                                is_read,
                                entry: proposal,
                            },
                        );
                    }
                    CallKind::More { node, of, offset } => outbox.send(
                        node,
                        ShardMessage::More {
                            shard,
                            proposal,
                            of,
                            offset,
                        },
                    ),
                }
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.outcomes.is_empty() {
            self.tasks.next_deadline()
        } else {
            Some(self.now)
        }
    }
}

/// A task's handle on the hub. Tasks are never cancelled.
#[derive(Clone)]
pub(super) struct SharedShardHub(Rc<RefCell<ShardHub>>);

impl SharedShardHub {
    pub(super) fn new(config: ShardsConfig, mut prng: Prng, tasks: ExecutorHandle) -> Self {
        Self(Rc::new(RefCell::new(ShardHub {
            directory: Rc::default(),
            counters: Counters::default(),
            config,
            now: Instant::ZERO,
            origin: Member {
                identity: prng.next_u64(),
                ..config.me
            },
            prng,
            registration: None,
            members: Vec::new(),
            reports: SortedMap::new(),
            changed: Instant::ZERO,
            planner_since: None,
            awaited_at: SortedMap::new(),
            transactions: TransactionTable::default(),
            outcomes: VecDeque::new(),
            reserved_bytes: 0,
            tasks,
            leaders: SortedMap::new(),
            calls: BTreeMap::new(),
            last_call: 0,
            due: Vec::new(),
        })))
    }

    pub(super) fn hub_mut(&self) -> RefMut<'_, ShardHub> {
        self.0.borrow_mut()
    }

    pub(super) fn view(&self) -> Ref<'_, ShardHub> {
        self.0.borrow()
    }

    pub(super) fn now(&self) -> Instant {
        self.view().now
    }

    pub(super) fn directory(&self) -> Rc<ShardDirectory> {
        self.view().directory.clone()
    }

    pub(super) fn finish(&self, outcome: ShardOutcome) {
        self.hub_mut().outcomes.push_back(outcome);
    }

    pub(super) fn random(&self) -> u64 {
        self.hub_mut().prng.next_u64()
    }

    /// Sleeps before a retry. Fails if the operation has timed out; `since` is its start time.
    pub(super) async fn back_off(&self, since: Instant) -> Result<(), BatchFailure> {
        let waited = self.now().since(since);
        if waited >= TIMEOUT {
            return Err(BatchFailure::Busy);
        }
        let micros = 200 + self.random() % waited.as_micros().clamp(1000, 30_000);
        self.hub_mut().counters.retries += 1;
        let tasks = self.view().tasks.clone();
        tasks.sleep(Duration::from_micros(micros)).await;
        Ok(())
    }

    /// Executes an operation on a shard. Any failure except `Failure::Unknown` means that it had no effect.
    pub(super) fn call(
        &self,
        shard: ShardId,
        operation: &ShardOperation,
    ) -> impl Future<Output = Result<ShardResponse, BatchFailure>> + use<'_> {
        let is_read = operation.is_read();
        let entry = operation.to_entry();
        Box::pin(async move {
            if entry.len() <= PART_BYTES {
                return self.call_once(shard, is_read, entry).await;
            }

            let name = self.random();
            let mut offset = 0;
            loop {
                let end = entry.len().min(offset + PART_BYTES);
                let bytes = Blob(entry[offset..end].into());
                let is_last = end == entry.len();
                let part = ShardOperation::Part {
                    name,
                    offset,
                    bytes,
                    is_last,
                }
                .to_entry();
                match self.call_once(shard, false, part).await {
                    // Continuing after an unknown outcome is safe: if this part was lost, the shard rejects the next
                    // part.
                    Ok(ShardResponse::Done) | Err(BatchFailure::Unknown) if !is_last => {
                        offset = end
                    }
                    result => return result,
                }
            }
        })
    }

    /// Like `call`, but retries while keys are locked.
    pub(super) async fn call_with_retry(
        &self,
        shard: ShardId,
        operation: &ShardOperation,
        since: Instant,
    ) -> Result<ShardResponse, BatchFailure> {
        loop {
            match self.call(shard, operation).await? {
                ShardResponse::Busy => self.back_off(since).await?,
                response => return Ok(response),
            }
        }
    }

    /// Calls several shards at the same time.
    pub(super) async fn call_all(
        &self,
        shards: &[ShardId],
        operation: &dyn Fn(ShardId) -> ShardOperation,
    ) -> Vec<Result<ShardResponse, BatchFailure>> {
        let mut calls: Vec<_> = shards
            .iter()
            .map(|it| (Box::pin(self.call(*it, &operation(*it))), None))
            .collect();
        wait_until(|| {
            for (call, result) in &mut calls {
                if result.is_none() {
                    *result = poll_once(call);
                }
            }
            calls.iter().all(|(_, result)| result.is_some())
        })
        .await;
        calls.into_iter().filter_map(|(_, result)| result).collect()
    }

    async fn call_once(
        &self,
        shard: ShardId,
        is_read: bool,
        entry: Vec<u8>,
    ) -> Result<ShardResponse, BatchFailure> {
        let since = self.now();
        let of = self.view().last_call + 1;
        let operation = CallKind::Operation { is_read, entry };
        let (node, total, mut bytes) = match self.exchange(shard, operation).await {
            Err(BatchFailure::Busy) => return Ok(ShardResponse::Moved),
            result => result?,
        };

        // The leader may have answered a repeated read twice, with different data.
        let may_differ = is_read && self.now() >= since + RESEND_PERIOD;
        if bytes.len() < total && !may_differ && self.hub_mut().try_reserve(total) {
            while bytes.len() < total {
                let offset = bytes.len();
                let more = CallKind::More { node, of, offset };
                match self.exchange(shard, more).await {
                    Ok((_, length, more)) if length == total => bytes.extend(more),
                    _ => break,
                }
            }
            self.hub_mut().reserved_bytes -= total;
        }

        match postcard::from_bytes(&bytes) {
            Err(_) if is_read => Ok(ShardResponse::Busy),
            Ok(ShardResponse::Duplicate) | Err(_) => Err(BatchFailure::Unknown),
            Ok(response) => Ok(response),
        }
    }

    fn exchange(
        &self,
        shard: ShardId,
        kind: CallKind,
    ) -> impl Future<Output = Result<Received, BatchFailure>> {
        let hub = &mut *self.hub_mut();
        hub.last_call += 1;
        let id = (shard, hub.last_call);
        let (reply, receiver) = channel();
        hub.calls.insert(
            id,
            PendingCall {
                task: hub.tasks.current_id(),
                kind,
                deadline: hub.now + TIMEOUT,
                sent: None,
                reply,
            },
        );
        hub.due.push(id);
        async { invariant!(ok receiver.await, "a call is removed with a result") }
    }
}
