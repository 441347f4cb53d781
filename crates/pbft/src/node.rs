//! Authenticates messages and routes them by epoch.
//!
//! The transport's authentication is not enough, because every node's owner knows the cluster key. Each message
//! therefore has a MAC under a pairwise key. Nodes in different epochs share no such key, so the node that lags behind
//! is sent self-certifying messages.

use crate::byzantine::{ByzantineConfig, ByzantineInjector};
use crate::envelope::BftEnvelope;
use crate::message::BftMessage;
use crate::rate_limit::{PeerBudget, PeerCost};
use crate::record::BftRecovery;
use crate::replica::{Bft, BftStartup};
use crate::statement::{MacTag, Signer};
use crate::verification::are_valid;
use crate::{BFT_REPLIES_MAX, EpochNumber, Sequence};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::codec::DecodeError;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_wal::Durable;

/// How long a member counts as alive after its last message. Members send their status every second.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);

pub struct BftNode {
    pub bft: Bft,
    injector: Option<ByzantineInjector>,
    /// Time of each node's last message with a valid MAC.
    last_seen: SortedMap<u8, Instant>,
    /// The rate-limit budgets of the nodes that are in other epochs, by node ID.
    budgets: SortedMap<u8, PeerBudget>,
    /// The node that supplied a past epoch's history. It is also asked for the history of the next epoch.
    history_source: Option<u8>,
    ready: VecDeque<(u8, Vec<u8>)>,
}

impl BftNode {
    /// Creates the node from `recovery`, which must have replayed every record of the WAL.
    pub fn new(
        recovery: BftRecovery,
        start: BftStartup,
        now: Instant,
    ) -> Result<Self, DecodeError> {
        Ok(Self {
            bft: Bft::resume(recovery.finish(&start)?, start, now),
            injector: None,
            last_seen: SortedMap::new(),
            budgets: SortedMap::new(),
            history_source: None,
            ready: VecDeque::new(),
        })
    }

    /// Starts injecting Byzantine faults. Passing `None` stops the injection.
    pub fn inject_faults(&mut self, config: Option<ByzantineConfig>) {
        let config = config.filter(|_| self.bft.me != Signer::NON_MEMBER);
        self.injector = config.map(|config| ByzantineInjector::new(&self.bft, config));
    }

    pub const fn is_byzantine(&self) -> bool {
        self.injector.is_some()
    }

    /// Whether `node` is this node or has sent a message recently.
    pub fn is_alive(&self, now: Instant, node: u8) -> bool {
        let last_seen = self.last_seen.get(&node);
        node == self.bft.start.own.node
            || last_seen.is_some_and(|at| now.since(*at) < LIVENESS_TIMEOUT)
    }

    /// Handles a message that the transport attributes to `from`.
    pub fn receive(&mut self, now: Instant, from: u8, bytes: &[u8]) -> Result<(), DecodeError> {
        self.bft.now = now;
        let opened = self.open(from, bytes);
        opened.inspect_err(|_| self.bft.counters.unreadable += 1)
    }

    fn open(&mut self, from: u8, bytes: &[u8]) -> Result<(), DecodeError> {
        let own = self.bft.state.epoch;
        match BftEnvelope::parse(bytes)? {
            BftEnvelope::Authenticated(epoch, tag, it) if epoch == own => {
                self.on_authenticated(from, &tag, it)?
            }
            BftEnvelope::History(epoch, it) if epoch == own => {
                self.on_history(from, &BftMessage::parse(it)?)
            }
            BftEnvelope::Position(epoch, certified) if epoch < own => {
                self.send_history(from, epoch, certified)
            }
            BftEnvelope::Authenticated(epoch, ..) | BftEnvelope::Position(epoch, _)
                if epoch != own =>
            {
                self.send_position(from);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_authenticated(
        &mut self,
        node: u8,
        tag: &MacTag,
        bytes: &[u8],
    ) -> Result<(), DecodeError> {
        let bft = &mut self.bft;
        let from = bft.epochs.current().members.signer_of(node);
        let Some(from) = from.filter(|from| *from != bft.me && bft.is_active()) else {
            return Ok(());
        };
        // Compare as one integer, so that timing does not reveal how many bytes match.
        let expected = u128::from_le_bytes(bft.keys.tag(from, bft.me, bytes));
        if u128::from_le_bytes(*tag) != expected {
            bft.counters.forged += 1;
            return Ok(());
        }
        self.last_seen.insert(node, bft.now);
        if let Some(injector) = &mut self.injector {
            injector.observe(bytes);
        }
        bft.handle_or_defer(from, BftMessage::parse(bytes)?, Vec::new());
        Ok(())
    }

    fn on_history(&mut self, from: u8, message: &BftMessage) {
        let is_history = matches!(message, BftMessage::Decided(..) | BftMessage::Checkpoint(_));
        if !is_history || self.bft.error.is_some() {
            return;
        }
        let claims = self
            .bft
            .handle_with(Signer::NON_MEMBER, message, Vec::new());
        let charge = PeerCost::Signatures(claims.len());
        if claims.is_empty() || !self.try_charge(from, charge) {
            return;
        }
        if !are_valid(&claims, &*self.bft.keys) {
            self.bft.counters.forged += 1;
            return;
        }
        self.budgets.entry(from).or_default().refund(charge);
        self.bft.handle_with(Signer::NON_MEMBER, message, claims);
        self.history_source = Some(from);
        self.send_position(from);
    }

    fn send_history(&mut self, node: u8, epoch: EpochNumber, certified: Sequence) {
        if self.try_charge(node, PeerCost::Query)
            && let Some(message) = self.bft.history(epoch, certified)
        {
            let past = BftEnvelope::History(epoch, &message.to_bytes()).to_bytes();
            self.ready.push_back((node, past));
        }
    }

    fn send_position(&mut self, node: u8) {
        if self.try_charge(node, PeerCost::Query) {
            let position = BftEnvelope::Position(self.bft.state.epoch, self.bft.ledger.sequence());
            self.ready.push_back((node, position.to_bytes()));
        }
    }

    fn try_charge(&mut self, node: u8, charge: PeerCost) -> bool {
        let budget = self.budgets.entry(node).or_default();
        let is_allowed =
            self.ready.len() < BFT_REPLIES_MAX && budget.try_charge(self.bft.now, charge);
        self.bft.counters.ignored += u64::from(!is_allowed);
        is_allowed
    }

    /// Handles expired timers and work that was waiting for the disk.
    pub fn step(&mut self, now: Instant, durable: Durable) {
        self.bft.step(now, durable);
        while let Some((to, bytes)) = self.bft.outbox.next(self.bft.me, self.bft.sizes.members) {
            match &mut self.injector {
                Some(injector) => injector
                    .rewrite(to, bytes)
                    .iter()
                    .for_each(|it| self.send_authenticated(to, it)),
                None => self.send_authenticated(to, &bytes),
            }
        }
        if self.bft.maybe_begin_epoch() {
            let injector = self.injector.take();
            self.inject_faults(injector.map(|injector| injector.config));
            if let Some(history_source) = self.history_source.take() {
                self.send_position(history_source);
            }
        }
    }

    fn send_authenticated(&mut self, to: Signer, message: &[u8]) {
        let epoch = self.bft.epochs.current();
        let tag = self.bft.keys.tag(self.bft.me, to, message);
        let envelope = BftEnvelope::Authenticated(epoch.number(), tag, message).to_bytes();
        self.ready
            .extend(epoch.members.node_of(to).zip(Some(envelope)));
    }

    /// The next message to send, with its destination. Receivers request lost messages again.
    pub fn next_message(&mut self) -> Option<(u8, Vec<u8>)> {
        self.ready.pop_front()
    }
}
