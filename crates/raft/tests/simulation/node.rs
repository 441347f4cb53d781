//! A simulated Raft node, whose state machine is a set of registers.

use crate::bugs::Bug;
use crate::checks::{SafetyChecker, extend_chain};
use crate::clients::{RequestId, RequestOutcome};
use crate::disk::Disk;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{
    Committed, EntryPayload, FileRequest, Index, LogPosition, Member, NodeId, Raft, RaftConfig,
    RaftMessageBody, RaftRecovery, RaftRole, RaftStartup, ReadState, ReadTicket, SnapshotBuilder,
    SnapshotFiles, SnapshotReader, Term,
};
use rayos_testkit::history::{RegisterAction, RegisterResult, apply};
use rayos_wal::Lsn;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Poll;

/// The longest round-trip time that does not extend the election timeout.
const NEAR: Duration = Duration::from_millis(25);

/// Simulation state shared by all nodes.
pub struct SimContext {
    pub prng: Prng,
    pub checks: SafetyChecker,
    pub bug: Option<Bug>,
    pub settings: RaftConfig,
    /// Measured round-trip time between any two nodes.
    pub round_trip: Duration,
    /// One in this many append messages is truncated, as if fewer entries fitted.
    pub short_messages: u64,
    /// Whether the next leader loses power soon after its election.
    pub crashes_next_leader: bool,
    pub sent: Vec<(NodeId, NodeId, Vec<u8>)>,
    pub answers: Vec<(RequestId, RequestOutcome)>,
}

#[derive(Default)]
pub struct Clock {
    /// Offset from true time.
    pub ahead: u64,
    /// Rate error in parts per thousand; positive is fast.
    pub drift: i64,
}

impl Clock {
    fn local(&self, at: u64) -> Instant {
        let drifted = at as i64 / 1_000 * self.drift;
        Instant::from_nanos(self.ahead + at.saturating_add_signed(drifted))
    }

    fn wait(&self, at: u64, until: Instant) -> u64 {
        let wait = (until - self.local(at)).as_nanos() as i64;
        (wait / (1_000 + self.drift) * 1_000) as u64 + 1_000
    }
}

#[derive(Clone, Default)]
struct State {
    registers: BTreeMap<u32, u64>,
    index: Index,
    chain: u64,
}

#[derive(Default)]
pub struct Node {
    pub node: NodeId,
    pub raft: Option<Box<Raft>>,
    pub disk: Disk,
    pub clock: Clock,
    /// Number of actions left until the node loses power.
    pub fuse: u64,
    pub identity: u64,
    state: State,
    /// The state before the last applied entry, used by `Bug::SnapshotLacksAnEntry`.
    stale: State,
    writes: BTreeMap<Index, (Term, RequestId)>,
    reads: Vec<(ReadTicket, RequestId, u32)>,
    /// The snapshot being written, and the ticks until it is complete.
    builder: Option<(SnapshotBuilder, u64)>,
    /// The snapshot being loaded, and its bytes so far.
    loading: Option<(SnapshotReader, Vec<u8>)>,
    files: SnapshotFiles,
    in_flight: Vec<FileRequest>,
    /// The term in which this node was elected. It is kept until the node's log has been checked.
    elected: Option<Term>,
}

impl Node {
    pub fn new(node: NodeId, identity: u64, clock: Clock) -> Self {
        Self {
            node,
            clock,
            fuse: u64::MAX,
            identity,
            ..Self::default()
        }
    }

    pub fn member(&self) -> Member {
        let node = self.node;
        let identity = self.identity;
        Member { node, identity }
    }

    pub fn start(&mut self, at: u64, cx: &mut SimContext) -> Result<(), String> {
        let mut recovery = RaftRecovery::new(self.files.clone());
        for (lsn, record) in self.disk.log.records() {
            let replayed = recovery.replay(lsn, record);
            replayed.map_err(|why| format!("record {lsn} of node {}: {why}", self.node))?;
        }
        let start = RaftStartup {
            node: self.node,
            new_identity: self.identity,
            seed: cx.prng.next_u64(),
            settings: cx.settings,
        };
        let now = self.clock.local(at);
        let raft = Raft::new(recovery, start, now, self.disk.log.durable());
        let raft = raft.map_err(|why| format!("node {}: {why}", self.node))?;
        self.raft = Some(Box::new(raft));
        self.fuse = u64::MAX;
        Ok(())
    }

    pub fn crash(&mut self, cx: &mut SimContext) -> Result<(), String> {
        self.raft = None;
        (self.state, self.stale) = Default::default();
        self.builder = None;
        self.elected = None;
        (self.loading, self.files, self.in_flight) = Default::default();
        self.writes.clear();
        self.reads.clear();
        if cx.bug == Some(Bug::FlushesAreIgnored) {
            // At least one record survives.
            let others = self.disk.log.records().skip(1).count() as u64;
            self.disk.log.lose_tail(cx.prng.below(20).min(others));
        }
        self.disk.crash(&mut cx.prng, &mut cx.checks)
    }

    /// Counts one action; returns whether the power has failed.
    const fn burn_fuse(&mut self) -> bool {
        self.fuse = self.fuse.saturating_sub(1);
        self.fuse == 0
    }

    /// Does all pending work.
    pub fn tick(&mut self, at: u64, cx: &mut SimContext) -> Result<(), String> {
        let Some(mut raft) = self.raft.take() else {
            return Ok(());
        };
        // Short round-trip times do not affect the timeout, so report them only occasionally.
        if cx.round_trip > NEAR || cx.prng.one_in(8) {
            raft.update_timeout(|_| Some(cx.round_trip));
        }
        self.serve_files(cx);
        raft.step(self.clock.local(at), self.disk.log.durable());
        self.observe(&raft, cx)?;
        // Sometimes send before persisting: messages that depend on durable state must be held back regardless of the
        // call order.
        if cx.prng.one_in(4) {
            self.send(&mut raft, cx);
        }
        self.persist(&mut raft, cx)?;
        self.send(&mut raft, cx);
        self.apply(&mut raft, cx)?;
        self.write_snapshot(at, &mut raft, cx);
        match self.fuse {
            0 => self.crash(cx),
            _ => {
                self.raft = Some(raft);
                Ok(())
            }
        }
    }

    /// Completes some of the file requests, in random order.
    fn serve_files(&mut self, cx: &mut SimContext) {
        let files = &self.files;
        self.in_flight
            .extend(std::iter::from_fn(|| files.next_request()));
        while !self.in_flight.is_empty() && !cx.prng.one_in(4) {
            let any = cx.prng.below(self.in_flight.len() as u64) as usize;
            let ignores_flushes = cx.bug == Some(Bug::FilesAreNotFlushed);
            self.disk.serve(
                self.in_flight.swap_remove(any),
                &mut cx.prng,
                ignores_flushes,
            );
        }
    }

    pub fn has_file_work(&self) -> bool {
        self.raft.is_some() && (self.files.has_requests() || !self.in_flight.is_empty())
    }

    /// Reads the snapshot that has to be applied next. Returns `false` until all of it is in `loading`.
    fn load(&mut self, raft: &Raft) -> bool {
        let Some(snapshot) = raft.unapplied_snapshot() else {
            return true;
        };
        self.loading
            .take_if(|it| !Rc::ptr_eq(it.0.snapshot(), snapshot));
        let begin = || (SnapshotReader::new(snapshot.clone()), Vec::new());
        let (reader, bytes) = self.loading.get_or_insert_with(begin);
        loop {
            match reader.poll_chunk() {
                Poll::Ready(Ok(Some(chunk))) => bytes.extend_from_slice(&chunk),
                Poll::Ready(Ok(None)) => return true,
                Poll::Ready(Err(_)) => {}
                Poll::Pending => return false,
            }
        }
    }

    fn observe(&mut self, raft: &Raft, cx: &mut SimContext) -> Result<(), String> {
        let is_leader = raft.leader_node() == Some(self.node);
        if is_leader && cx.checks.on_leader(raft.term(), raft.local_member())? {
            self.elected = Some(raft.term());
            if std::mem::take(&mut cx.crashes_next_leader) {
                self.fuse = 1 + cx.prng.below(9);
            }
        }
        Ok(())
    }

    fn persist(&mut self, raft: &mut Raft, cx: &mut SimContext) -> Result<(), String> {
        let mut result = Ok(());
        let is_busy = cx.prng.one_in(20);
        raft.persist(&mut |parts| {
            let record = &parts.concat();
            if is_busy || self.burn_fuse() {
                return None;
            }
            let changed = cx.bug.and_then(|bug| bug.on_record(record));
            let record = changed.as_deref().unwrap_or(record);
            let appended = self.disk.append(record, &mut cx.checks);
            appended.map_err(|why| result = Err(why)).ok()
        });
        result?;
        if let Some(term) = self.elected {
            let view = raft.status();
            if term != view.term || self.disk.entries.contains_key(&view.last.index) {
                self.elected = None;
            }
            if term == view.term && self.elected.is_none() {
                let first = view.snapshot.map_or(1, |snapshot| snapshot.at.index + 1);
                let log = &self.disk.entries;
                cx.checks.check_leader(term, first, log)?;
            }
        }
        Ok(())
    }

    fn send(&mut self, raft: &mut Raft, cx: &mut SimContext) {
        while !self.burn_fuse()
            && let Some((to, mut message)) = raft.next_message()
        {
            if let RaftMessageBody::AppendEntries(append) = &mut message.body
                && cx.prng.one_in(cx.short_messages)
            {
                let retained = cx.prng.below(append.entries.len() as u64 + 1);
                append.entries.truncate(retained as usize);
            }
            if let Some(bug) = cx.bug {
                bug.on_send(raft, &mut message);
            }
            cx.sent.push((self.node, to, message.to_bytes()));
        }
    }

    fn apply(&mut self, raft: &mut Raft, cx: &mut SimContext) -> Result<(), String> {
        while !self.burn_fuse()
            && self.load(raft)
            && let Some(committed) = raft.next_committed()
        {
            match committed {
                Committed::Entry(position, content) => {
                    self.apply_entry(raft.term(), position, &content, cx)?
                }
                Committed::Snapshot(snapshot) => {
                    let (_, bytes) = self.loading.take().ok_or("no snapshot was loaded")?;
                    self.state = State::parse(&bytes);
                    let index = self.state.index;
                    let chain = self.state.chain;
                    cx.checks.on_snapshot(snapshot.at.index, chain)?;
                    // The outcome of these writes is unknown.
                    self.writes = self.writes.split_off(&(index + 1));
                }
            }
        }

        let state = &self.state;
        let answers = &mut cx.answers;
        self.reads.retain(|&(ticket, request, register)| {
            let value = state.registers.get(&register).copied().unwrap_or(0);
            answers.push(match raft.read_state(ticket) {
                ReadState::Waiting => return true,
                ReadState::Ready => (request, Some(RegisterResult::Value(value))),
                ReadState::Aborted => (request, None),
            });
            false
        });
        Ok(())
    }

    fn apply_entry(
        &mut self,
        own_term: Term,
        at: LogPosition,
        content: &EntryPayload,
        cx: &mut SimContext,
    ) -> Result<(), String> {
        if cx.bug == Some(Bug::SnapshotLacksAnEntry) {
            self.stale = self.state.clone();
        }
        let answer = self.state.apply(at, content);
        let chain = self.state.chain;
        cx.checks.on_applied(own_term, (at.term, at.index), chain)?;
        if let Some((term, request)) = self.writes.remove(&at.index) {
            cx.answers
                .push((request, answer.filter(|_| term == at.term)));
        }
        Ok(())
    }

    fn write_snapshot(&mut self, at: u64, raft: &mut Raft, cx: &mut SimContext) {
        if let Some((builder, ticks)) = self.builder.take() {
            match ticks {
                0 => raft.save_snapshot(builder),
                _ => self.builder = Some((builder, ticks - 1)),
            }
        } else if raft.is_snapshot_due() {
            let bytes = match cx.bug {
                Some(Bug::SnapshotLacksAnEntry) => self.stale.emit(),
                _ => self.state.emit(),
            };
            let now = self.clock.local(at);
            if let Some(mut builder) = raft.begin_snapshot(now, bytes.len() as u64) {
                assert!(builder.write(&bytes).is_ok(), "the size was announced");
                self.builder = Some((builder, cx.prng.below(5)));
            }
        }
        if let Some(needed) = raft.oldest_needed_lsn() {
            // A log may discard less than requested.
            let retained = needed.0.saturating_sub(cx.prng.below(9));
            self.disk.log.checkpoint(Lsn(retained));
        }
    }

    pub fn receive(&mut self, at: u64, from: NodeId, bytes: &[u8], cx: &mut SimContext) {
        let now = self.clock.local(at);
        let Some(raft) = &mut self.raft else {
            return;
        };
        let bug = cx.bug;
        let changed = bug.map(|bug| bug.on_receive(raft, &self.disk, from, bytes));
        for (from, bytes) in changed.iter().flatten() {
            let _ = raft.receive(now, *from, bytes);
        }
        if changed.is_none() {
            let _ = raft.receive(now, from, bytes);
        }
    }

    /// Handles a client request.
    pub fn request(
        &mut self,
        at: u64,
        request: RequestId,
        register: u32,
        action: RegisterAction,
        cx: &mut SimContext,
    ) {
        let now = self.clock.local(at);
        let Some(raft) = &mut self.raft else {
            return cx.answers.push((request, None));
        };

        let is_leader = raft.status().role == RaftRole::Leader;
        let result = match action {
            RegisterAction::Read if is_leader && cx.bug == Some(Bug::ReadsSkipQuorum) => {
                let value = self.state.registers.get(&register).copied().unwrap_or(0);
                return cx
                    .answers
                    .push((request, Some(RegisterResult::Value(value))));
            }
            RegisterAction::Read => raft
                .begin_read(now)
                .map(|ticket| self.reads.push((ticket, request, register))),
            _ => {
                let data = emit_write(register, action, &mut cx.prng);
                raft.propose(data.into()).map(|position| {
                    if cx.bug == Some(Bug::WritesAreAcknowledgedAtOnce) {
                        cx.answers.push((request, Some(RegisterResult::Written)));
                    }
                    self.writes.insert(position.index, (position.term, request));
                })
            }
        };

        if result.is_err() {
            cx.answers.push((request, None));
        }
    }

    /// Time until the node's next deadline.
    pub fn time_to_deadline(&self, at: u64) -> Option<u64> {
        let raft = self.raft.as_ref()?;
        Some(self.clock.wait(at, raft.next_deadline()))
    }

    pub fn now(&self, at: u64) -> Instant {
        self.clock.local(at)
    }

    pub const fn applied_index(&self) -> Index {
        self.state.index
    }
}

fn emit_write(register: u32, action: RegisterAction, prng: &mut Prng) -> Vec<u8> {
    let (kind, old, new) = match action {
        RegisterAction::Swap { old, new } => (1, old, new),
        RegisterAction::Write(new) => (0, 0, new),
        RegisterAction::Read => (2, 0, 0),
    };
    let mut data = vec![kind];
    data.extend(register.to_le_bytes());
    data.extend(old.to_le_bytes());
    data.extend(new.to_le_bytes());
    let padding = match prng.below(50) {
        0 => prng.below(20_000),
        _ => prng.below(50),
    };
    data.resize(data.len() + padding as usize, 0);
    data
}

fn number(bytes: &[u8]) -> u64 {
    let mut number = [0; 8];
    number[..bytes.len()].copy_from_slice(bytes);
    u64::from_le_bytes(number)
}

impl State {
    fn apply(&mut self, at: LogPosition, content: &EntryPayload) -> Option<RegisterResult> {
        self.chain = extend_chain(self.chain, at.term, content);
        self.index = at.index;
        let EntryPayload::Data(data) = content else {
            return None;
        };
        let register = number(&data[1..5]) as u32;
        let old = number(&data[5..13]);
        let new = number(&data[13..21]);
        let action = match data[0] {
            0 => RegisterAction::Write(new),
            _ => RegisterAction::Swap { old, new },
        };
        let value = self.registers.entry(register).or_insert(0);
        let (after, answer) = apply(*value, action);
        *value = after;
        Some(answer)
    }

    /// Serialises the state. The result is sometimes large enough to span several messages.
    fn emit(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.extend(self.index.to_le_bytes());
        bytes.extend(self.chain.to_le_bytes());
        bytes.extend((self.registers.len() as u64).to_le_bytes());
        for (register, value) in &self.registers {
            bytes.extend(register.to_le_bytes());
            bytes.extend(value.to_le_bytes());
        }
        let padding = [0, 70_000, 140_000, 400_000][self.chain as usize % 4];
        bytes.resize(bytes.len() + padding, 0);
        bytes
    }

    fn parse(bytes: &[u8]) -> Self {
        let count = number(&bytes[16..24]) as usize;
        let registers = bytes[24..].chunks(12).take(count);
        Self {
            index: number(&bytes[..8]),
            chain: number(&bytes[8..16]),
            registers: registers
                .map(|pair| (number(&pair[..4]) as u32, number(&pair[4..])))
                .collect(),
        }
    }
}
