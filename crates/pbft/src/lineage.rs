//! Who the members were, from the founders on.
//!
//! An era is a time with the same members. Its last state names a change, and a quorum has signed it like any other
//! state. So whoever knows the founders can work out the members of every era.

use crate::members::{Member, Members};
use crate::state::{Checkpoint, State};
use crate::statement::{Keyring, Proof, Signer};
use crate::{BFT_LINEAGE_BYTES, EraNumber};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::codec::Writer;
use rayos_base::digest::{Digest, sha256};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Era {
    pub members: Members,
    /// Is in all signatures, so that none counts in another era or ledger.
    pub domain: Digest,
    /// Everybody works it out alone, so it has no signatures.
    pub first: Arc<Checkpoint>,
}

impl Era {
    fn new(members: Members, domain: Digest, state: State) -> Self {
        let proof = Proof::default();
        Self {
            members,
            domain,
            first: Arc::new(Checkpoint { state, proof }),
        }
    }

    pub fn number(&self) -> EraNumber {
        self.first.state.era
    }

    /// A node with another key is a stranger.
    pub fn signer(&self, member: &Member) -> Signer {
        let place = self.members.list().iter().position(|it| it == member);
        place.map_or(Signer::OUTSIDER, |place| Signer(place as u8))
    }

    fn next(&self, last: &State) -> Self {
        // No honest member agrees to an impossible change.
        let members = last.agreed.and_then(|it| it.apply(&self.members).ok());
        let members = members.unwrap_or_else(|| self.members.clone());
        let number = |member| last.number(self.signer(member));
        let state = State {
            numbers: members.list().iter().map(number).collect(),
            era: self.number().saturating_add(1),
            consents: Vec::new(),
            agreed: None,
            ..*last
        };
        let domain = sha256(&[&self.domain, &last.statement().digest]);
        Self::new(members, domain, state)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lineage {
    eras: Vec<Era>,
    /// The last state of each era but the present one.
    handovers: Vec<Arc<Checkpoint>>,
}

impl Lineage {
    pub fn new(founders: Members) -> Self {
        let (domain, state) = (*founders.digest(), State::new(founders.list().len()));
        Self {
            eras: vec![Era::new(founders, domain, state)],
            handovers: Vec::new(),
        }
    }

    pub fn push(&mut self, last: Arc<Checkpoint>) {
        self.eras.push(self.present().next(&last.state));
        self.handovers.push(last);
    }

    pub fn founders(&self) -> &Members {
        &self.eras[0].members
    }

    pub fn present(&self) -> &Era {
        &self.eras[self.handovers.len()]
    }

    /// The present one for one that has not begun.
    pub fn era(&self, number: EraNumber) -> &Era {
        self.eras.get(usize::from(number)).unwrap_or(self.present())
    }

    pub fn handovers(&self) -> &[Arc<Checkpoint>] {
        &self.handovers
    }

    /// As it was in that era.
    pub fn until(&self, era: EraNumber) -> Self {
        let mut earlier = self.clone();
        earlier.handovers.truncate(usize::from(era));
        earlier.eras.truncate(usize::from(era) + 1);
        earlier
    }

    /// Have the members of each era agreed to those of the next?
    pub fn is_valid(&self, keyring: &dyn Keyring) -> bool {
        self.eras.iter().zip(&self.handovers).all(|(era, last)| {
            last.state.agreed.is_some() && last.is_valid(&*keyring.keys(era), &era.members.sizes())
        })
    }

    pub fn is_full(&self) -> bool {
        let mut bytes = Vec::new();
        let mut out = Writer::new(&mut bytes, 1);
        self.handovers.iter().for_each(|last| last.emit(&mut out));
        bytes.len() >= BFT_LINEAGE_BYTES
    }
}
