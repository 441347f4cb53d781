//! One node: `Raft`, a disk, a clock, and registers as the state above.

use crate::bugs::Bug;
use crate::checks::{Checks, link};
use crate::clients::{Ending, Request};
use crate::disk::Disk;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{
    Body, Committed, Content, Index, Member, NodeId, Position, Raft, ReadState, ReadTicket,
    Recovery, RoleView, Settings, SnapshotDraft, Start, Term,
};
use rayos_testkit::history::{Action, Answer, apply};
use rayos_wal::Lsn;
use std::collections::BTreeMap;

/// The shortest time-out is enough for that.
const NEAR: Duration = Duration::from_millis(25);

/// What a node changes outside of itself.
pub struct Around {
    pub prng: Prng,
    pub checks: Checks,
    pub bug: Option<Bug>,
    pub settings: Settings,
    /// Between any two nodes, as a node has measured it.
    pub round_trip: Duration,
    /// One message with entries in so many is cut short, as if less fitted into it.
    pub short_messages: u64,
    /// Whoever is elected next loses its power soon.
    pub dooms_next_leader: bool,
    pub sent: Vec<(NodeId, NodeId, Vec<u8>)>,
    pub answers: Vec<(Request, Ending)>,
}

pub struct Clock {
    /// What it shows beyond the true time.
    pub ahead: u64,
    /// How much too fast it is, in thousandths.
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

pub struct Node {
    pub node: NodeId,
    pub raft: Option<Box<Raft>>,
    pub disk: Disk,
    pub clock: Clock,
    /// Its power goes after so many more actions.
    pub fuse: u64,
    pub identity: u64,
    state: State,
    /// The state one entry ago, for a bug.
    stale: State,
    writes: BTreeMap<Index, (Term, Request)>,
    reads: Vec<(ReadTicket, Request, u32)>,
    /// A snapshot that is being written, and for how many ticks it will be.
    draft: Option<(SnapshotDraft, u64)>,
    /// The term that it leads, until its log was judged.
    elected: Option<Term>,
}

impl Node {
    pub fn new(node: NodeId, identity: u64, clock: Clock) -> Self {
        Self {
            node,
            raft: None,
            disk: Disk::default(),
            clock,
            fuse: u64::MAX,
            identity,
            state: State::default(),
            stale: State::default(),
            writes: BTreeMap::new(),
            reads: Vec::new(),
            draft: None,
            elected: None,
        }
    }

    pub fn member(&self) -> Member {
        let (node, identity) = (self.node, self.identity);
        Member { node, identity }
    }

    pub fn start(&mut self, at: u64, around: &mut Around) -> Result<(), String> {
        let mut recovery = Recovery::default();
        for (lsn, record) in self.disk.log.records() {
            let learnt = recovery.learn(lsn, record);
            learnt.map_err(|why| format!("record {lsn} of node {}: {why}", self.node))?;
        }
        let start = Start {
            node: self.node,
            new_identity: self.identity,
            seed: around.prng.next_u64(),
            settings: around.settings,
        };
        let now = self.clock.local(at);
        let raft = Raft::new(recovery, start, now, self.disk.token());
        let raft = raft.map_err(|why| format!("node {}: {why}", self.node))?;
        self.raft = Some(Box::new(raft));
        self.fuse = u64::MAX;
        Ok(())
    }

    pub fn crash(&mut self, around: &mut Around) -> Result<(), String> {
        self.raft = None;
        (self.state, self.stale) = Default::default();
        (self.draft, self.elected) = (None, None);
        self.writes.clear();
        self.reads.clear();
        if around.bug == Some(Bug::FlushesAreIgnored) {
            self.disk.forget_tail(&mut around.prng);
        }
        self.disk.crash(&mut around.prng, &mut around.checks)
    }

    /// One action less until the power goes; has it gone?
    const fn burns(&mut self) -> bool {
        self.fuse = self.fuse.saturating_sub(1);
        self.fuse == 0
    }

    /// Does all that there is to do now.
    pub fn tick(&mut self, at: u64, around: &mut Around) -> Result<(), String> {
        let Some(mut raft) = self.raft.take() else {
            return Ok(());
        };
        // Short round trips change nothing, so it measures them seldom.
        if around.round_trip > NEAR || around.prng.one_in(8) {
            raft.measure(|_| Some(around.round_trip));
        }
        raft.step(self.clock.local(at), self.disk.token());
        self.observe(&raft, around)?;
        // What must be on the disk first is kept back in whatever order this is done.
        if around.prng.one_in(4) {
            self.send(&mut raft, around);
        }
        self.persist(&mut raft, around)?;
        self.send(&mut raft, around);
        self.apply(&mut raft, around)?;
        self.write_snapshot(at, &mut raft, around);
        match self.fuse {
            0 => self.crash(around),
            _ => {
                self.raft = Some(raft);
                Ok(())
            }
        }
    }

    fn observe(&mut self, raft: &Raft, around: &mut Around) -> Result<(), String> {
        let is_leader = raft.leader_node() == Some(self.node);
        if is_leader && around.checks.on_leader(raft.term(), raft.me())? {
            self.elected = Some(raft.term());
            if std::mem::take(&mut around.dooms_next_leader) {
                self.fuse = 1 + around.prng.below(9);
            }
        }
        Ok(())
    }

    fn persist(&mut self, raft: &mut Raft, around: &mut Around) -> Result<(), String> {
        let mut result = Ok(());
        let is_busy = around.prng.one_in(20);
        raft.persist(&mut |record| {
            if is_busy || self.burns() {
                return None;
            }
            let changed = around.bug.and_then(|bug| bug.on_record(record));
            let record = changed.as_deref().unwrap_or(record);
            match self.disk.append(record, &mut around.checks) {
                Ok(lsn) => Some(lsn),
                Err(why) => {
                    result = Err(why);
                    None
                }
            }
        });
        result?;
        if let Some(term) = self.elected {
            let view = raft.view();
            if term != view.term || self.disk.entries.contains_key(&view.last.index) {
                self.elected = None;
            }
            if term == view.term && self.elected.is_none() {
                let first = view.snapshot.map_or(1, |snapshot| snapshot.at.index + 1);
                let log = &self.disk.entries;
                around.checks.judge_leader(term, first, log)?;
            }
        }
        Ok(())
    }

    fn send(&mut self, raft: &mut Raft, around: &mut Around) {
        while !self.burns()
            && let Some((to, mut message)) = raft.next_message()
        {
            if let Body::Append(append) = &mut message.body
                && around.prng.one_in(around.short_messages)
            {
                let kept = around.prng.below(append.entries.len() as u64 + 1);
                append.entries.truncate(kept as usize);
            }
            if let Some(bug) = around.bug {
                bug.on_send(raft, &mut message);
            }
            let mut bytes = Vec::new();
            message.emit(&mut bytes);
            around.sent.push((self.node, to, bytes));
        }
    }

    fn apply(&mut self, raft: &mut Raft, around: &mut Around) -> Result<(), String> {
        while !self.burns()
            && let Some(committed) = raft.next_committed()
        {
            match committed {
                Committed::Entry(position, content) => {
                    self.apply_entry(raft.term(), position, &content, around)?
                }
                Committed::Snapshot(snapshot) => {
                    self.state = State::parse(&snapshot.chunks.concat());
                    let (index, chain) = (self.state.index, self.state.chain);
                    around.checks.on_snapshot(snapshot.at.index, chain)?;
                    // Nobody knows how these writes have ended.
                    self.writes = self.writes.split_off(&(index + 1));
                }
            }
        }
        let (state, answers) = (&self.state, &mut around.answers);
        self.reads.retain(|&(ticket, request, register)| {
            let value = state.registers.get(&register).copied().unwrap_or(0);
            answers.push(match raft.read_state(ticket) {
                ReadState::Waiting => return true,
                ReadState::Ready => (request, Ending::Answered(Answer::Value(value))),
                ReadState::Void => (request, Ending::Refused),
            });
            false
        });
        Ok(())
    }

    fn apply_entry(
        &mut self,
        own_term: Term,
        at: Position,
        content: &Content,
        around: &mut Around,
    ) -> Result<(), String> {
        if around.bug == Some(Bug::SnapshotLacksAnEntry) {
            self.stale = self.state.clone();
        }
        let answer = self.state.apply(at, content);
        let chain = self.state.chain;
        around
            .checks
            .on_applied(own_term, (at.term, at.index), chain)?;
        if let Some((term, request)) = self.writes.remove(&at.index) {
            let ending = match answer {
                Some(answer) if term == at.term => Ending::Answered(answer),
                _ => Ending::Refused,
            };
            around.answers.push((request, ending));
        }
        Ok(())
    }

    fn write_snapshot(&mut self, at: u64, raft: &mut Raft, around: &mut Around) {
        if let Some((draft, ticks)) = self.draft.take() {
            match ticks {
                0 => raft.save_snapshot(draft),
                _ => self.draft = Some((draft, ticks - 1)),
            }
        } else if raft.wants_snapshot()
            && let Some(mut draft) = raft.draft_snapshot(self.clock.local(at))
        {
            let state = match around.bug {
                Some(Bug::SnapshotLacksAnEntry) => &self.stale,
                _ => &self.state,
            };
            let written = draft.write(&state.emit());
            assert!(written.is_ok(), "the state is small");
            self.draft = Some((draft, around.prng.below(5)));
        }
        if let Some(needed) = raft.needed_from() {
            // A log may give up less than it is asked to.
            let kept = needed.0.saturating_sub(around.prng.below(9));
            self.disk.log.checkpoint(Lsn(kept));
        }
    }

    pub fn receive(&mut self, at: u64, from: NodeId, bytes: &[u8], around: &mut Around) {
        let now = self.clock.local(at);
        let Some(raft) = &mut self.raft else {
            return;
        };
        let bug = around.bug;
        let changed = bug.map(|bug| bug.on_receive(raft, &self.disk, from, bytes));
        for (from, bytes) in changed.iter().flatten() {
            let _ = raft.receive(now, *from, bytes);
        }
        if changed.is_none() {
            let _ = raft.receive(now, from, bytes);
        }
    }

    /// Takes a request of a client.
    pub fn request(
        &mut self,
        at: u64,
        request: Request,
        register: u32,
        action: Action,
        around: &mut Around,
    ) {
        let now = self.clock.local(at);
        let Some(raft) = &mut self.raft else {
            return around.answers.push((request, Ending::Refused));
        };
        let is_leader = raft.view().role == RoleView::Leader;
        let result = match action {
            Action::Read if is_leader && around.bug == Some(Bug::ReadsAskNobody) => {
                let value = self.state.registers.get(&register).copied().unwrap_or(0);
                let ending = Ending::Answered(Answer::Value(value));
                return around.answers.push((request, ending));
            }
            Action::Read => raft
                .read(now)
                .map(|ticket| self.reads.push((ticket, request, register))),
            _ => {
                let data = emit_write(register, action, &mut around.prng);
                raft.propose(data.into()).map(|position| {
                    if around.bug == Some(Bug::WritesAreAcknowledgedAtOnce) {
                        let ending = Ending::Answered(Answer::Written);
                        around.answers.push((request, ending));
                    }
                    self.writes.insert(position.index, (position.term, request));
                })
            }
        };
        if result.is_err() {
            around.answers.push((request, Ending::Refused));
        }
    }

    /// How long nothing happens unless something arrives.
    pub fn idle_time(&self, at: u64) -> Option<u64> {
        let raft = self.raft.as_ref()?;
        Some(self.clock.wait(at, raft.next_deadline()))
    }

    pub fn now(&self, at: u64) -> Instant {
        self.clock.local(at)
    }

    pub const fn applied(&self) -> Index {
        self.state.index
    }
}

fn emit_write(register: u32, action: Action, prng: &mut Prng) -> Vec<u8> {
    let (kind, old, new) = match action {
        Action::Swap { old, new } => (1, old, new),
        Action::Write(new) => (0, 0, new),
        Action::Read => (2, 0, 0),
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
    fn apply(&mut self, at: Position, content: &Content) -> Option<Answer> {
        self.chain = link(self.chain, at.term, content);
        self.index = at.index;
        let Content::Data(data) = content else {
            return None;
        };
        let register = number(&data[1..5]) as u32;
        let (old, new) = (number(&data[5..13]), number(&data[13..21]));
        let action = match data[0] {
            0 => Action::Write(new),
            _ => Action::Swap { old, new },
        };
        let value = self.registers.entry(register).or_insert(0);
        let (after, answer) = apply(*value, action);
        *value = after;
        Some(answer)
    }

    /// Sometimes long, so that it takes several messages.
    fn emit(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.extend(self.index.to_le_bytes());
        bytes.extend(self.chain.to_le_bytes());
        bytes.extend((self.registers.len() as u64).to_le_bytes());
        for (register, value) in &self.registers {
            bytes.extend(register.to_le_bytes());
            bytes.extend(value.to_le_bytes());
        }
        let padding = self.chain % 4 * 70_000;
        bytes.resize(bytes.len() + padding as usize, 0);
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
