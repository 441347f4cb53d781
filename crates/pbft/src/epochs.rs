//! Epochs: the history of the membership, and how it changes by consent.
//!
//! Once a quorum has consented to the same change, nothing more is executed in that epoch. The next epoch continues
//! from its final state, in view 0 and with no votes. Two memberships therefore never vote on the same batch.
//!
//! An epoch is a period with fixed members. Its final state names a change and is signed by a quorum like any other
//! state, so the members of every epoch can be derived from the founders.

use crate::ledger::{LedgerCheckpoint, LedgerState};
use crate::members::{LedgerMember, LedgerMembers};
use crate::message::BftMessage;
use crate::record::{BftRecord, RecoveredReplica};
use crate::replica::Bft;
use crate::statement::{Keyring, QuorumCertificate, Signer};
use crate::{BFT_EPOCH_CHAIN_BYTES, BFT_MEMBERS_MAX, BftError, EpochNumber, Sequence};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::{vec, vec::Vec};
use core::{fmt, mem};
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Digest, Hex, parse_hex, sha256};
use rayos_base::time::Instant;
use rayos_wal::{Durable, Lsn};

/// The maximum number of batches of a past epoch that a node fetches. A node that lacks more skips them, because other
/// members may be waiting for its vote.
const HISTORY_BATCHES: u64 = 64;

impl Bft {
    /// Consents to a membership change. Passing `None` withdraws an earlier consent. Returns the request number of the
    /// ledger entry that records this.
    pub fn consent_to(
        &mut self,
        now: Instant,
        change: Option<LedgerMemberChange>,
    ) -> Result<u64, BftError> {
        let epoch = self.epochs.current();
        if let Some(change) = change {
            change.apply(&epoch.members)?;
            if self.epochs.is_full() {
                return Err(BftError::TooManyChanges);
            }
        }
        let epoch = epoch.number();
        self.request(now, Consent { epoch, change }.to_string().as_bytes())
    }

    fn has_epoch_ended(&self) -> bool {
        self.ledger.newest().state.agreed_change.is_some()
    }

    /// Whether this member votes.
    pub(crate) fn is_active(&self) -> bool {
        self.error.is_none() && self.me != Signer::NON_MEMBER && !self.has_epoch_ended()
    }

    /// Starts the next epoch once the outbox is empty. Other members may still need the old epoch's last votes.
    pub(crate) fn maybe_begin_epoch(&mut self) -> bool {
        if !self.has_epoch_ended() || !self.outbox.is_empty() {
            return false;
        }
        let last = self.ledger.newest().clone();
        let mut epochs = self.epochs.clone();
        epochs.push(last.clone());
        let first = epochs.current().first.clone();
        let me = epochs.current().signer_of(&self.start.own);
        let mut ledger = mem::take(&mut self.ledger);
        ledger.skip_to(first.clone());
        let mut next = RecoveredReplica::new(epochs, ledger);
        next.requests = self.requests.of(self.me).cloned().collect();
        next.handover_records = mem::take(&mut self.handover_records);
        next.outbox.record(BftRecord::Handover(last));
        next.outbox.record(BftRecord::Epoch(first, me));
        // The responses of the old members no longer count.
        self.reads.values_mut().for_each(|it| it.clear());
        *self = Self {
            reads: mem::take(&mut self.reads),
            counters: self.counters,
            ..Self::resume(next, self.start.clone(), self.now)
        };
        true
    }

    /// The next catch-up message for a node that is still in a past epoch.
    pub(crate) fn history(&self, epoch: EpochNumber, certified: Sequence) -> Option<BftMessage> {
        let last = self.epochs.handovers().get(usize::from(epoch))?;
        let remaining = last.state.sequence.checked_sub(certified + 1)?;
        let next = self.ledger.get(certified + 1);
        Some(match next.filter(|_| remaining < HISTORY_BATCHES) {
            Some(it) => BftMessage::Decided(it.batch.clone(), it.checkpoint.clone()),
            None => BftMessage::Checkpoint(last.clone()),
        })
    }

    /// Appends new copies of the handover records that lie before `oldest` in the WAL. Returns `true` once all handover
    /// records are durable and none lies before `oldest`.
    pub(crate) fn relocate_handovers(&mut self, oldest: Lsn, durable: Durable) -> bool {
        let old = self.handover_records.extract_if(.., |_, it| *it < oldest);
        for (epoch, _) in old.collect::<Vec<_>>() {
            let last = self.epochs.handovers()[usize::from(epoch)].clone();
            self.outbox.record(BftRecord::Handover(last));
        }
        let records = self.handover_records.values();
        records.filter(|it| durable.covers(**it)).count() == self.epochs.handovers().len()
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerEpoch {
    pub members: LedgerMembers,
    /// A digest included in every signed statement, so that no signature is valid in another epoch or ledger.
    pub domain: Digest,
    /// The epoch's first checkpoint. It needs no signatures, because each node derives it locally.
    pub first: Arc<LedgerCheckpoint>,
}

impl LedgerEpoch {
    fn new(members: LedgerMembers, domain: Digest, state: LedgerState) -> Self {
        let proof = QuorumCertificate::default();
        Self {
            members,
            domain,
            first: Arc::new(LedgerCheckpoint { state, proof }),
        }
    }

    pub fn number(&self) -> EpochNumber {
        self.first.state.epoch
    }

    /// Returns the member's index, or `NON_MEMBER` if no member has both this node ID and this key.
    pub fn signer_of(&self, member: &LedgerMember) -> Signer {
        let index = self.members.list().iter().position(|it| it == member);
        index.map_or(Signer::NON_MEMBER, |index| Signer(index as u8))
    }

    fn next(&self, last: &LedgerState) -> Self {
        // Applying the change should succeed, because no honest member agrees to an invalid one.
        let members = last
            .agreed_change
            .and_then(|it| it.apply(&self.members).ok());
        let members = members.unwrap_or_else(|| self.members.clone());
        let number = |member| last.last_request_number(self.signer_of(member));
        let state = LedgerState {
            numbers: members.list().iter().map(number).collect(),
            epoch: self.number().saturating_add(1),
            consents: Vec::new(),
            agreed_change: None,
            ..*last
        };
        let domain = sha256(&[&self.domain, &last.statement().digest]);
        Self::new(members, domain, state)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EpochChain {
    epochs: Vec<LedgerEpoch>,
    /// The final checkpoint of each past epoch.
    handovers: Vec<Arc<LedgerCheckpoint>>,
}

impl EpochChain {
    pub fn new(founders: LedgerMembers) -> Self {
        let domain = *founders.digest();
        let state = LedgerState::new(founders.list().len());
        Self {
            epochs: vec![LedgerEpoch::new(founders, domain, state)],
            handovers: Vec::new(),
        }
    }

    pub fn push(&mut self, last: Arc<LedgerCheckpoint>) {
        self.epochs.push(self.current().next(&last.state));
        self.handovers.push(last);
    }

    pub fn founders(&self) -> &LedgerMembers {
        &self.epochs[0].members
    }

    pub fn current(&self) -> &LedgerEpoch {
        &self.epochs[self.handovers.len()]
    }

    /// Returns epoch `number`. If that epoch has not begun, returns the current epoch.
    pub fn epoch(&self, number: EpochNumber) -> &LedgerEpoch {
        self.epochs
            .get(usize::from(number))
            .unwrap_or(self.current())
    }

    pub fn handovers(&self) -> &[Arc<LedgerCheckpoint>] {
        &self.handovers
    }

    /// The chain up to and including `epoch`.
    pub fn through_epoch(&self, epoch: EpochNumber) -> Self {
        let mut earlier = self.clone();
        earlier.handovers.truncate(usize::from(epoch));
        earlier.epochs.truncate(usize::from(epoch) + 1);
        earlier
    }

    /// Whether the members of each epoch have approved those of the next.
    pub fn is_valid(&self, keyring: &dyn Keyring) -> bool {
        self.epochs
            .iter()
            .zip(&self.handovers)
            .all(|(epoch, last)| {
                last.state.agreed_change.is_some()
                    && last.is_valid(&*keyring.keys(epoch), &epoch.members.sizes())
            })
    }

    pub(crate) fn is_full(&self) -> bool {
        let mut bytes = Vec::new();
        let mut out = WireWriter::new(&mut bytes, 1);
        self.handovers.iter().for_each(|last| last.emit(&mut out));
        bytes.len() >= BFT_EPOCH_CHAIN_BYTES
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LedgerMemberChange {
    /// Admits a new node, or a new key for a node that has lost its disk.
    Admit(LedgerMember),
    Remove(u8),
}

impl LedgerMemberChange {
    /// Returns the members after the change.
    pub fn apply(&self, members: &LedgerMembers) -> Result<LedgerMembers, BftError> {
        let mut list = members.list().to_vec();
        match *self {
            Self::Admit(new) if list.iter().any(|it| it.key == new.key) => {
                return Err(BftError::KeyInUse);
            }
            Self::Admit(new) => {
                list.retain(|it| it.node != new.node);
                list.push(new);
            }
            Self::Remove(node) => {
                let signer = members
                    .signer_of(node)
                    .ok_or(BftError::NoSuchMember(node))?;
                list.remove(signer.index());
            }
        }
        if list.len() > BFT_MEMBERS_MAX {
            return Err(BftError::TooManyMembers);
        }
        LedgerMembers::new(list).map_err(|_| BftError::LastMember)
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        match self {
            Self::Admit(member) => out.u8(1).u8(member.node).bytes(&member.key),
            Self::Remove(node) => out.u8(0).u8(*node),
        };
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(match (reader.flag()?, reader.u8()?) {
            (true, node) => Self::Admit(LedgerMember {
                node,
                key: reader.array()?,
            }),
            (false, node) => Self::Remove(node),
        })
    }
}

impl fmt::Display for LedgerMemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admit(it) => write!(f, "admit node {} with key {}", it.node, Hex(&it.key)),
            Self::Remove(node) => write!(f, "remove node {node}"),
        }
    }
}

/// A human-readable ledger entry that consents to a change. It supersedes its author's earlier consents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Consent {
    /// The epoch that the consent applies to, so that a late consent does not count in the next epoch.
    pub epoch: EpochNumber,
    pub change: Option<LedgerMemberChange>,
}

impl Consent {
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = core::str::from_utf8(text.strip_prefix(b"members of era ")?).ok()?;
        let (epoch, rest) = text.split_once(": ")?;
        let change = match rest.split_once(" node ") {
            Some(("remove", node)) => Some(LedgerMemberChange::Remove(node.parse().ok()?)),
            Some(("admit", rest)) => {
                let (node, key) = rest.split_once(" with key ")?;
                Some(LedgerMemberChange::Admit(LedgerMember {
                    node: node.parse().ok()?,
                    key: parse_hex(key, &mut [0; 32])?.try_into().ok()?,
                }))
            }
            None if rest == "no change" => None,
            _ => return None,
        };
        let epoch = epoch.parse().ok()?;
        Some(Self { epoch, change })
    }
}

impl fmt::Display for Consent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "members of era {}: ", self.epoch)?;
        match &self.change {
            Some(change) => change.fmt(f),
            None => f.write_str("no change"),
        }
    }
}
