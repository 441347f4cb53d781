//! Writes of this node's clients that are waiting to be committed.
//!
//! A write is sent to the leader, and resent after a leader change or a timeout, until it appears in the log.
//! Invariant: a write is applied at most once, because its `ProposalId` stays the same.

use super::STORE_PENDING_BYTES_MAX;
use super::message::{PROPOSAL_ID_BYTES, ProposalId};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::pause::Pause;
use rayos_base::share::ShareUsage;
use rayos_base::sorted::SortedMap;
use rayos_base::span::TraceContext;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{Member, NodeId, Term};
use rayos_redis::buffers::BufferAccount;
use rayos_redis::clients::ClientId;
use rayos_redis::session::BatchFailure;

/// How long a request waits for a leader. It covers several elections, but is below clients' usual timeouts.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a blocking pop that has been sent waits for its result. If it gave up, the element could be lost.
const POP_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between resends. It matches the time after which the transport drops a message.
pub(super) const RESEND_PERIOD: Duration = Duration::from_secs(1);

/// Client ID of the entries that this node proposes itself.
pub(super) const NO_CLIENT: ClientId = ClientId::MAX;

/// A leader and its term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LeaderTerm {
    pub node: NodeId,
    pub term: Term,
}

struct PendingWrite {
    client: ClientId,
    account: Option<BufferAccount>,
    /// The `ProposalId` and the entry. On the leader, Raft's log shares this buffer.
    proposal: Arc<[u8]>,
    since: Instant,
    sent: Option<(LeaderTerm, Instant)>,
    /// How many times the write has been sent. Any of these copies may have reached the log.
    times_sent: u32,
    /// Trace context, if the write is sampled.
    cause: Option<TraceContext>,
    is_pop: bool,
}

/// A write that is due to be proposed or forwarded.
pub(super) struct OutgoingWrite<'a> {
    pub number: u64,
    /// The entry, prefixed with its `ProposalId`.
    pub proposal: &'a mut Arc<[u8]>,
    pub cause: Option<TraceContext>,
}

#[derive(Default)]
pub(super) struct WriteQueue {
    origin: Member,
    entry_bytes_max: usize,
    waiting: BTreeMap<u64, PendingWrite>,
    bytes: usize,
    /// The part of `bytes` that each account has.
    account_bytes: SortedMap<BufferAccount, usize>,
    high_water: usize,
    refused: u64,
    /// The last proposal number assigned. `sent_through` is the last one sent to the current leader.
    last_number: u64,
    sent_through: u64,
    leader: Option<LeaderTerm>,
}

impl WriteQueue {
    /// Creates an empty queue. `origin` must have a random identity that is new at each boot.
    pub(super) fn new(origin: Member, entry_bytes_max: usize) -> Self {
        Self {
            origin,
            entry_bytes_max,
            ..Self::default()
        }
    }

    pub(super) fn add(
        &mut self,
        now: Instant,
        client: ClientId,
        entry: &[u8],
        cause: Option<TraceContext>,
    ) -> Result<(), BatchFailure> {
        self.add_for(None, now, client, entry, cause)
    }

    fn has_room(&self, account: Option<BufferAccount>, bytes: usize) -> bool {
        let Some(account) = account else {
            return self.bytes + bytes <= STORE_PENDING_BYTES_MAX;
        };
        let usage = ShareUsage {
            what: "bytes of pending writes",
            capacity: STORE_PENDING_BYTES_MAX as u64,
            total: self.bytes as u64,
            own: self.account_bytes.get(&account).copied().unwrap_or(0) as u64,
        };
        bytes as u64 <= usage.room()
    }

    /// Like `add`, within the share of an account.
    pub(super) fn add_for(
        &mut self,
        account: Option<BufferAccount>,
        now: Instant,
        client: ClientId,
        entry: &[u8],
        cause: Option<TraceContext>,
    ) -> Result<(), BatchFailure> {
        if entry.len() > self.entry_bytes_max {
            return Err(BatchFailure::TooLarge);
        }
        if !self.has_room(account, entry.len()) {
            self.refused += 1;
            return Err(BatchFailure::Overloaded);
        }

        self.last_number += 1;
        self.bytes += entry.len();
        if let Some(account) = account {
            *self.account_bytes.entry(account).or_default() += entry.len();
        }
        self.high_water = self.high_water.max(self.bytes);

        let mut proposal: Arc<[u8]> =
            core::iter::repeat_n(0, PROPOSAL_ID_BYTES + entry.len()).collect();
        Arc::make_mut(&mut proposal)[PROPOSAL_ID_BYTES..].copy_from_slice(entry);
        self.waiting.insert(
            self.last_number,
            PendingWrite {
                client,
                account,
                proposal,
                since: now,
                sent: None,
                times_sent: 0,
                is_pop: false,
                cause: cause.filter(|cause| cause.is_sampled),
            },
        );
        Ok(())
    }

    /// Marks the write that was just added as a blocking pop.
    pub(super) fn mark_as_pop(&mut self) {
        self.waiting
            .entry(self.last_number)
            .and_modify(|it| it.is_pop = true);
    }

    /// The earliest timeout, and the number of its write.
    fn first_timeout(&self) -> Option<(Instant, u64)> {
        let (number, oldest) = self.waiting.first_key_value()?;
        let long = (oldest.since + POP_TIMEOUT, *number);
        let short = self
            .waiting
            .iter()
            .find(|(_, it)| !it.is_pop || it.times_sent == 0);
        let Some((number, write)) = short else {
            return Some(long);
        };
        Some(long.min((write.since + TIMEOUT, *number)))
    }

    /// The next write to send to the leader.
    pub(super) fn next(&mut self, now: Instant, leader: LeaderTerm) -> Option<OutgoingWrite<'_>> {
        if self.leader != Some(leader) {
            self.leader = Some(leader);
            self.sent_through = 0;
        }
        let (&low_water, _) = self.waiting.first_key_value()?;
        let is_due = |sent: Option<(LeaderTerm, Instant)>| {
            sent.is_none_or(|(sent_to, at)| sent_to != leader || now >= at + RESEND_PERIOD)
        };
        let mut waiting = self.waiting.range_mut(self.sent_through + 1..);
        let (number, write) = waiting.find(|(_, write)| is_due(write.sent))?;
        write.sent = Some((leader, now));
        write.times_sent += 1;
        self.sent_through = *number;
        let proposal = ProposalId {
            origin: self.origin,
            number: *number,
            low_water,
        };
        let mut id = Vec::with_capacity(PROPOSAL_ID_BYTES);
        proposal.emit(&mut id);
        // `make_mut` copies the entry only if Raft's log still holds the buffer from an earlier attempt.
        Arc::make_mut(&mut write.proposal)[..PROPOSAL_ID_BYTES].copy_from_slice(&id);
        Some(OutgoingWrite {
            number: *number,
            proposal: &mut write.proposal,
            cause: write.cause,
        })
    }

    /// Requeues a write that could not be sent.
    pub(super) fn requeue(&mut self, number: u64) {
        self.sent_through = number - 1;
        if let Some(write) = self.waiting.get_mut(&number) {
            write.sent = None;
            write.times_sent -= 1;
        }
    }

    pub(super) fn is_waiting(&self, number: u64) -> bool {
        self.waiting.contains_key(&number)
    }

    /// Removes a committed write, and returns its client if it came from this queue.
    pub(super) fn complete(&mut self, proposal: &ProposalId) -> Option<ClientId> {
        if proposal.origin != self.origin {
            return None;
        }
        self.remove(proposal.number).map(|write| write.client)
    }

    fn remove(&mut self, number: u64) -> Option<PendingWrite> {
        let write = self.waiting.remove(&number)?;
        let bytes = write.proposal.len() - PROPOSAL_ID_BYTES;
        self.bytes -= bytes;
        if let Some(account) = write.account
            && let Some(held) = self.account_bytes.remove(&account)
            && held > bytes
        {
            self.account_bytes.insert(account, held - bytes);
        }
        Some(write)
    }

    pub(super) fn on_pause(&mut self, pause: Pause) {
        for write in self.waiting.values_mut() {
            pause.exclude_from_wait(&mut write.since);
        }
    }

    /// Removes a write that has timed out, and returns its client and the error. Also schedules due resends.
    pub(super) fn expire(&mut self, now: Instant) -> Option<(ClientId, BatchFailure)> {
        let (_, oldest) = self.waiting.first_key_value()?;
        let (end, number) = self.first_timeout()?;
        if now < end {
            if oldest.sent.is_some_and(|(_, at)| now >= at + RESEND_PERIOD) {
                self.sent_through = 0;
            }
            return None;
        }
        let write = self.remove(number)?;
        let failure = match write.times_sent {
            0 => BatchFailure::NoLeader,
            _ => BatchFailure::Unknown,
        };
        Some((write.client, failure))
    }

    /// Returns the earlier of the next timeout and the next resend. Resends count only if there is a leader.
    pub(super) fn next_deadline(&self, has_leader: bool) -> Option<Instant> {
        let (_, oldest) = self.waiting.first_key_value()?;
        let (end, _) = self.first_timeout()?;
        match oldest.sent {
            Some((_, at)) if has_leader => Some(end.min(at + RESEND_PERIOD)),
            _ => Some(end),
        }
    }

    /// Whether clients write much faster than the log takes their writes.
    pub(super) const fn has_backlog(&self) -> bool {
        self.bytes > STORE_PENDING_BYTES_MAX / 8
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn usage(&self) -> Usage {
        usage!(STORE_PENDING_BYTES_MAX, used: self.bytes, high_water: self.high_water, refused: self.refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Member = Member {
        node: NodeId(1),
        identity: 9,
    };

    fn leader(node: u8, term: Term) -> LeaderTerm {
        let node = NodeId(node);
        LeaderTerm { node, term }
    }

    #[test]
    fn a_full_buffer_is_not_reported_as_a_cluster_failure() {
        let mut writes = WriteQueue::new(ORIGIN, usize::MAX);
        let entry = alloc::vec![0; STORE_PENDING_BYTES_MAX / 8];
        let error = (0..9).find_map(|it| writes.add(Instant::ZERO, it, &entry, None).err());
        assert_eq!(error, Some(BatchFailure::Overloaded));
    }

    #[test]
    fn an_account_that_fills_the_queue_leaves_room_for_another_and_the_admin() {
        let account = |name: &str| {
            BufferAccount::of(Some(&rayos_redis::acl::StoreUser {
                name: name.into(),
                password_sha256: Default::default(),
                can_write: true,
                prefixes: Some([name.into()].into()),
                account: name.into(),
            }))
        };
        let entry = alloc::vec![0; STORE_PENDING_BYTES_MAX / 32];
        let fill = |writes: &mut WriteQueue, account| {
            let results = (0..).map(|it| writes.add_for(account, Instant::ZERO, it, &entry, None));
            results.take_while(Result::is_ok).count()
        };
        let writes = &mut WriteQueue::new(ORIGIN, usize::MAX);
        assert_eq!(fill(writes, account("ann")), 21);
        writes.remove(1);
        assert_eq!(fill(writes, account("ann")), 1);
        assert_eq!(fill(writes, account("bob")), 5);
        assert_eq!(fill(writes, None), 6);
    }

    #[test]
    fn a_write_goes_to_each_leader_once_and_again_after_silence() {
        let mut writes = WriteQueue::new(ORIGIN, 1);
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        writes.add(at(0), 1, b"a", None).unwrap();
        writes.add(at(0), 2, b"b", None).unwrap();
        let sent = |writes: &mut WriteQueue, now, leader| {
            let numbers = core::iter::from_fn(|| Some(writes.next(now, leader)?.number));
            numbers.collect::<std::vec::Vec<_>>()
        };

        assert_eq!(sent(&mut writes, at(1), leader(2, 1)), [1, 2]);
        assert!(sent(&mut writes, at(2), leader(2, 1)).is_empty());
        assert_eq!(sent(&mut writes, at(3), leader(3, 2)), [1, 2]);
        writes.requeue(2);
        assert_eq!(sent(&mut writes, at(4), leader(3, 2)), [2]);

        let proposal = ProposalId {
            origin: ORIGIN,
            number: 1,
            low_water: 1,
        };
        assert_eq!(writes.complete(&proposal), Some(1));
        assert_eq!(writes.complete(&proposal), None);

        assert_eq!(writes.expire(at(1100)), None);
        assert_eq!(sent(&mut writes, at(1100), leader(3, 2)), [2]);
        assert_eq!(writes.expire(at(3000)), Some((2, BatchFailure::Unknown)));
        assert!(writes.is_empty());

        // An earlier leader may have appended the write, even if sending it to the next leader fails.
        writes.add(at(3000), 4, b"d", None).unwrap();
        assert_eq!(sent(&mut writes, at(3001), leader(3, 2)), [3]);
        assert_eq!(sent(&mut writes, at(3002), leader(1, 3)), [3]);
        writes.requeue(3);
        assert_eq!(writes.expire(at(6000)), Some((4, BatchFailure::Unknown)));

        writes.add(at(6000), 3, b"c", None).unwrap();
        assert_eq!(writes.expire(at(9000)), Some((3, BatchFailure::NoLeader)));
    }

    #[test]
    fn a_pop_that_was_sent_outlasts_a_long_election() {
        let mut writes = WriteQueue::new(ORIGIN, 100);
        let now = Instant::ZERO;
        for client in [1, 2] {
            writes.add(now, client, b"pop", None).unwrap();
            writes.mark_as_pop();
        }
        writes.next(now, leader(2, 1));
        assert_eq!(
            writes.expire(now + TIMEOUT),
            Some((2, BatchFailure::NoLeader))
        );
        assert_eq!(writes.expire(now + TIMEOUT), None);
        assert_eq!(writes.next_deadline(false), Some(now + POP_TIMEOUT));
        assert_eq!(
            writes.expire(now + POP_TIMEOUT),
            Some((1, BatchFailure::Unknown))
        );
    }

    #[test]
    fn a_resend_leaves_the_entry_in_the_log_unchanged() {
        let mut writes = WriteQueue::new(ORIGIN, 100);
        let now = Instant::ZERO;
        writes.add(now, 1, b"a", None).unwrap();
        writes.add(now, 2, b"b", None).unwrap();
        let [first, second] =
            [(); 2].map(|()| writes.next(now, leader(1, 1)).unwrap().proposal.clone());
        assert_eq!(Arc::strong_count(&second), 2, "shared with the queue");
        writes.complete(&ProposalId::parse_prefix(&first).unwrap().0);
        let resent = writes.next(now, leader(1, 2)).unwrap().proposal;
        for (proposal, low_water) in [(&second, 1), (resent, 2)] {
            let (id, entry) = ProposalId::parse_prefix(proposal).unwrap();
            assert_eq!((id.number, id.low_water, entry), (2, low_water, &b"b"[..]));
        }
    }
}
