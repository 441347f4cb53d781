//! Who the members were, from the founders on.
//!
//! An era is a time with the same members. Its last state names a change, and a quorum has signed it like any other
//! state. So whoever knows the founders can work out the members of every era.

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
    /// Is in all signatures, so that none counts in another era or ledger.
    pub domain: Digest,
    /// Everybody works it out alone, so it has no signatures.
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

    /// A node with another key is a stranger.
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
    /// The last state of each era but the present one.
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

    /// The present one for one that has not begun.
    pub fn epoch(&self, number: EpochNumber) -> &LedgerEpoch {
        self.epochs
            .get(usize::from(number))
            .unwrap_or(self.current())
    }

    pub fn handovers(&self) -> &[Arc<LedgerCheckpoint>] {
        &self.handovers
    }

    /// As it was in that era.
    pub fn until(&self, epoch: EpochNumber) -> Self {
        let mut earlier = self.clone();
        earlier.handovers.truncate(usize::from(epoch));
        earlier.epochs.truncate(usize::from(epoch) + 1);
        earlier
    }

    /// Have the members of each era agreed to those of the next?
    pub fn is_valid(&self, keyring: &dyn Keyring) -> bool {
        self.epochs
            .iter()
            .zip(&self.handovers)
            .all(|(epoch, last)| {
                last.state.agreed_change.is_some()
                    && last.is_valid(&*keyring.keys(epoch), &epoch.members.sizes())
            })
    }

    pub fn is_full(&self) -> bool {
        let mut bytes = Vec::new();
        let mut out = WireWriter::new(&mut bytes, 1);
        self.handovers.iter().for_each(|last| last.emit(&mut out));
        bytes.len() >= BFT_LINEAGE_BYTES
    }
}
