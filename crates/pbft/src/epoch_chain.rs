//! The history of the membership, starting with the founders.
//!
//! An epoch is a period with fixed members. Its final state names a change and is signed by a quorum like any other
//! state, so the members of every epoch can be derived from the founders.

use crate::members::{LedgerMember, LedgerMembers};
use crate::state::{LedgerCheckpoint, LedgerState};
use crate::statement::{Keyring, QuorumCertificate, Signer};
use crate::{BFT_LINEAGE_BYTES, EpochNumber};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::codec::WireWriter;
use rayos_base::digest::{Digest, sha256};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerEpoch {
    pub members: LedgerMembers,
    /// Part of every signed statement, so that no signature is valid in another epoch or ledger.
    pub domain: Digest,
    /// The initial checkpoint; unsigned, since each node derives it.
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

    /// The member's index; `NON_MEMBER` unless both node ID and key match.
    pub fn signer(&self, member: &LedgerMember) -> Signer {
        let index = self.members.list().iter().position(|it| it == member);
        index.map_or(Signer::NON_MEMBER, |index| Signer(index as u8))
    }

    fn next(&self, last: &LedgerState) -> Self {
        // No honest member agrees to an impossible change.
        let members = last
            .agreed_change
            .and_then(|it| it.apply(&self.members).ok());
        let members = members.unwrap_or_else(|| self.members.clone());
        let number = |member| last.number(self.signer(member));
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
        let (domain, state) = (*founders.digest(), LedgerState::new(founders.list().len()));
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

    /// Falls back to the current epoch if `number` has not begun.
    pub fn epoch(&self, number: EpochNumber) -> &LedgerEpoch {
        self.epochs
            .get(usize::from(number))
            .unwrap_or(self.current())
    }

    pub fn handovers(&self) -> &[Arc<LedgerCheckpoint>] {
        &self.handovers
    }

    /// The chain up to and including `epoch`.
    pub fn until(&self, epoch: EpochNumber) -> Self {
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
        bytes.len() >= BFT_LINEAGE_BYTES
    }
}
