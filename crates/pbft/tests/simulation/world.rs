//! Members on simulated disks and a simulated network.

use crate::bugs::Bug;
use crate::checks::Checks;
use crate::keys::{FakeKeyring, member};
use rayos_base::prng::Prng;
use rayos_base::time::Instant;
use rayos_pbft::{
    Bft, BftConfig, BftEnvelope, BftMessage, BftNode, BftRecovery, BftStartup, ByzantineConfig,
    ByzantineFault, EpochChain, LedgerMembers,
};
use rayos_wal::{LogModel, Lsn};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

pub const MILLISECOND: u64 = 1_000_000;
pub const SECOND: u64 = 1_000 * MILLISECOND;

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub initial_members: usize,
    /// The number of spare nodes that may be admitted. If it is 0, the membership never changes.
    pub spares: usize,
    /// Bit mask of the Byzantine nodes.
    pub byzantine: u32,
    pub lies: Vec<ByzantineFault>,
    /// Minimum and maximum one-way delay.
    pub delay: (u64, u64),
    /// Messages lost per thousand.
    pub lost: u64,
    pub duplicated: u64,
    /// Power cuts per minute.
    pub crashes: u64,
    pub flush: u64,
    /// Delay before signatures are verified.
    pub verify_delay: u64,
    pub settings: BftConfig,
    pub bug: Option<Bug>,
}

impl Plan {
    pub const fn is_honest(&self, node: usize) -> bool {
        self.byzantine >> node & 1 == 0
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Deliver(usize, usize, Vec<u8>),
    Flushed(usize, u64),
    Wake(usize),
    Start(usize),
    Check(usize),
    Write,
    Consent,
    Crash,
    Cut,
}

#[derive(Default)]
pub struct Node {
    pub party: Option<BftNode>,
    pub ring: FakeKeyring,
    pub received: u64,
    /// The ID of the pending read, and the number of ledger entries when the read began.
    pub read: Option<(u64, u64)>,
    disk: LogModel,
    flushing: Option<(u64, Lsn)>,
    is_checking: bool,
    wake_at: Option<u64>,
}

pub struct World {
    pub plan: Plan,
    pub nodes: Vec<Node>,
    pub now: u64,
    pub checks: Checks,
    /// All messages sent, for mutation tests.
    pub recorded: Option<Vec<Vec<u8>>>,
    prng: Prng,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    count: u64,
    /// Bit mask of the members on one side of the partition.
    partition: u32,
    is_healed: bool,
}

impl World {
    pub fn new(prng: Prng, plan: Plan) -> Self {
        let nodes = (0..plan.initial_members + plan.spares)
            .map(|_| Node::default())
            .collect();
        let founders = LedgerMembers::new((0..plan.initial_members).map(member).collect());
        let checks = Checks::new(EpochChain::new(founders.expect("1 to 32 founders")));
        let mut world = Self {
            nodes,
            now: 0,
            checks,
            recorded: None,
            prng,
            events: BinaryHeap::new(),
            count: 0,
            partition: 0,
            is_healed: false,
            plan,
        };

        for node in 0..world.nodes.len() {
            world.start_node(node);
        }

        world.after(MILLISECOND, Event::Write);
        if world.plan.spares > 0 {
            world.after(SECOND / 2, Event::Consent);
        }
        if world.plan.crashes > 0 {
            world.after(SECOND, Event::Crash);
            world.after(SECOND, Event::Cut);
        }
        world
    }

    fn after(&mut self, wait: u64, event: Event) {
        self.count += 1;
        let at = self.now + wait;
        self.events.push(Reverse((at, self.count, event)));
    }

    pub fn bft(&mut self, node: usize) -> Option<&mut Bft> {
        Some(&mut self.nodes[node].party.as_mut()?.bft)
    }

    pub fn start_node(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.ring.node = index;
        node.ring.bug = self.plan.bug;
        let mut recovery = BftRecovery::default();
        for (lsn, record) in node.disk.records() {
            let read = recovery.replay(lsn, record);
            read.expect("a member reads what it wrote");
        }
        let start = BftStartup {
            own: member(index),
            founders: self.checks.lineage.founders().clone(),
            settings: self.plan.settings,
            keyring: Rc::new(node.ring.clone()),
        };
        let party = BftNode::new(recovery, start, Instant::from_nanos(self.now));
        let party = node
            .party
            .insert(party.expect("the log has all that is needed"));
        party.inject_faults((!self.plan.is_honest(index)).then(|| {
            ByzantineConfig {
                faults: self.plan.lies.clone(),
                colluders: (0..32)
                    .filter(|it| !self.plan.is_honest(usize::from(*it)))
                    .collect(),
                seed: self.prng.next_u64(),
            }
        }));
        self.after(0, Event::Wake(index));
    }

    pub fn run_until(&mut self, end: u64) -> Result<(), String> {
        while let Some(Reverse((at, _, event))) = self.events.pop() {
            if at > end {
                self.after(at - self.now, event);
                break;
            }
            self.now = at;
            self.handle(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn handle(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Deliver(from, to, bytes) => self.deliver(from, to, &bytes),
            Event::Check(index) => {
                self.nodes[index].is_checking = false;
                if let Some(bft) = self.bft(index) {
                    bft.verify_inline();
                }
                self.tick(index)
            }
            Event::Flushed(index, boot) => {
                let node = &mut self.nodes[index];
                match node.flushing {
                    Some((flush, through)) if flush == boot => {
                        node.flushing = None;
                        node.disk.flush(through);
                        self.tick(index)
                    }
                    _ => Ok(()),
                }
            }
            Event::Wake(index) => {
                self.nodes[index].wake_at.take_if(|at| *at <= self.now);
                self.tick(index)
            }
            Event::Start(index) => {
                if self.nodes[index].party.is_none() {
                    self.start_node(index);
                }
                Ok(())
            }
            _ if self.is_healed => Ok(()),
            Event::Write => self.write(),
            Event::Consent => {
                let wait = self.prng.below(4 * SECOND);
                self.after(wait, Event::Consent);
                self.consent()
            }
            Event::Crash => self.crash(),
            Event::Cut => {
                self.partition = if self.prng.one_in(2) {
                    0
                } else {
                    self.prng.next_u64() as u32
                };
                let wait = self.prng.below(3 * SECOND);
                self.after(wait, Event::Cut);
                Ok(())
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, bytes: &[u8]) -> Result<(), String> {
        let node = &mut self.nodes[to];
        let Some(party) = &mut node.party else {
            return Ok(());
        };
        node.received += 1;
        let now = Instant::from_nanos(self.now);
        let result = party.receive(now, from as u8, bytes);
        if self.plan.is_honest(from) {
            result.map_err(|why| why.to_string())?;
        } else if let Ok(BftEnvelope::Authenticated(epoch, _, message)) = BftEnvelope::parse(bytes)
            && self.plan.lies.contains(&ByzantineFault::Impersonate)
            && let Ok(BftMessage::Vote(vote)) = BftMessage::parse(message)
            && let Some(other) = party.bft.epochs().epoch(epoch).members.node_of(vote.signer)
        {
            // The sender knows the cluster key, so it can deceive the transport too.
            party
                .receive(now, other, bytes)
                .map_err(|why| why.to_string())?;
        }
        if self.plan.verify_delay == 0 {
            party.bft.verify_inline();
        } else if !std::mem::replace(&mut node.is_checking, true) {
            self.after(self.plan.verify_delay, Event::Check(to));
        }
        self.tick(to)
    }

    /// Steps one member and discards its messages.
    pub fn advance(&mut self, index: usize, now: Instant) {
        let node = &mut self.nodes[index];
        if let Some(party) = &mut node.party {
            party.bft.verify_inline();
            party.step(now, node.disk.durable());
            party
                .bft
                .persist(&mut |record| Some(node.disk.append(record)));
            while party.next_message().is_some() {}
            node.disk.flush(node.disk.last_lsn());
        }
    }

    pub fn tick(&mut self, index: usize) -> Result<(), String> {
        let now = Instant::from_nanos(self.now);
        let bug = self.plan.bug;
        let node = &mut self.nodes[index];
        let Some(party) = &mut node.party else {
            return Ok(());
        };

        party.step(now, node.disk.durable());
        let messages: Vec<_> = std::iter::from_fn(|| party.next_message()).collect();

        let bft = &mut party.bft;
        let disk = &mut node.disk;
        bft.persist(&mut |record| {
            if bug.is_none_or(|bug| bug.stores_record(record)) {
                Some(disk.append(record))
            } else {
                Some(disk.last_lsn())
            }
        });
        if let Some(needed) = bft.oldest_needed_lsn(disk.durable()) {
            disk.checkpoint(needed);
        }

        if bug == Some(Bug::FlushesAreIgnored) {
            // The flush is acknowledged but not performed, which the next power cut exposes.
            node.flushing = None;
        }
        let last = node.disk.last_lsn();
        let flush = (node.flushing.is_none() && !node.disk.durable().covers(last)).then(|| {
            self.count += 1;
            node.flushing = Some((self.count, last));
            self.count
        });

        let wake_at = bft.next_deadline().as_nanos().max(self.now + MILLISECOND);
        let is_earlier = node.wake_at.is_none_or(|it| wake_at < it);
        if is_earlier {
            node.wake_at = Some(wake_at);
        }

        if self.plan.is_honest(index) {
            self.checks.on_step(&self.plan, bft)?;
            self.check_read(index)?;
        }

        if let Some(number) = flush {
            self.after(self.plan.flush, Event::Flushed(index, number));
        }
        if is_earlier {
            self.after(wake_at - self.now, Event::Wake(index));
        }
        for (to, bytes) in messages {
            self.send(index, to.into(), bytes);
        }
        Ok(())
    }

    fn send(&mut self, from: usize, to: usize, bytes: Vec<u8>) {
        let is_cut = (self.partition >> from ^ self.partition >> to) & 1 == 1;
        let copies = match self.prng.below(1000) {
            chance if chance < self.plan.lost => 0,
            chance if chance < self.plan.lost + self.plan.duplicated => 2,
            _ => 1,
        };
        if is_cut && !self.is_healed {
            return;
        }
        if let Some(recorded) = &mut self.recorded {
            recorded.push(bytes.clone());
        }
        for _ in 0..copies {
            let (min, max) = self.plan.delay;
            let wait = min + self.prng.below(max - min + 1);
            self.after(wait, Event::Deliver(from, to, bytes.clone()));
        }
    }

    fn write(&mut self) -> Result<(), String> {
        let index = self.prng.below(self.nodes.len() as u64) as usize;
        if self.prng.one_in(4) {
            self.read(index)?;
        } else {
            self.append(index)?;
        }
        let pause = [MILLISECOND, 20 * MILLISECOND, 300 * MILLISECOND];
        let pause = pause[self.prng.below(3) as usize];
        let wait = 1 + self.prng.below(pause);
        self.after(wait, Event::Write);
        Ok(())
    }

    fn crash(&mut self) -> Result<(), String> {
        let all = self.prng.one_in(4);
        let one = self.prng.below(self.nodes.len() as u64) as usize;
        for index in (0..self.nodes.len()).filter(|it| all || *it == one) {
            self.power_off(index);
            let wait = self.prng.below(2 * SECOND);
            self.after(wait, Event::Start(index));
        }
        let wait = self.prng.below(2 * 60 * SECOND / self.plan.crashes);
        self.after(wait, Event::Crash);
        Ok(())
    }

    pub fn power_off(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.party = None;
        node.flushing = None;
        node.read = None;
        let durable = node.disk.durable().last_lsn().0;
        let last = node.disk.last_lsn().0;
        let survivor = durable + self.prng.below(last - durable + 1);
        node.disk.crash(Lsn(survivor));
        if self.plan.bug == Some(Bug::FlushesAreIgnored) {
            node.disk.lose_tail(self.prng.below(20));
        }
    }

    pub fn end_faults(&mut self) {
        self.is_healed = true;
        self.plan.lost = 0;
        self.plan.duplicated = 0;
        self.plan.delay = (MILLISECOND, 2 * MILLISECOND);
        for index in 0..self.nodes.len() {
            self.after(0, Event::Start(index));
        }
    }
}
