//! Cheap fake signatures: only the simulation knows the secrets.

use crate::bugs::Bug;
use rayos_pbft::{
    Keyring, LedgerEpoch, LedgerMember, MacTag, MemberKeys, Signature, Signer, Statement,
    StatementVerifier,
};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub fn member(node: usize) -> LedgerMember {
    let node = node as u8;
    LedgerMember {
        node,
        key: [node; 32],
    }
}

#[derive(Clone, Default)]
pub struct FakeKeyring {
    pub node: usize,
    pub bug: Option<Bug>,
    /// Number of signatures checked.
    pub checked: Arc<AtomicU64>,
}

struct Keys {
    ring: FakeKeyring,
    epoch: LedgerEpoch,
    me: Signer,
}

impl Keyring for FakeKeyring {
    fn keys(&self, epoch: &LedgerEpoch) -> Arc<dyn MemberKeys> {
        Arc::new(Keys {
            ring: self.clone(),
            epoch: epoch.clone(),
            me: epoch.signer_of(&member(self.node)),
        })
    }
}

impl Keys {
    fn of(&self, signer: Signer, statement: &Statement) -> Signature {
        let mut hasher = DefaultHasher::new();
        (signer, self.epoch.number()).hash(&mut hasher);
        (statement.kind as u8, statement.view, statement.sequence).hash(&mut hasher);
        statement.digest.hash(&mut hasher);
        let mut signature = [0; 64];
        signature[..8].copy_from_slice(&hasher.finish().to_le_bytes());
        signature
    }
}

impl StatementVerifier for Keys {
    fn is_valid(&self, signer: Signer, statement: &Statement, signature: &Signature) -> bool {
        self.ring.checked.fetch_add(1, Ordering::Relaxed);
        let members = self.epoch.members.list().len() as u8;
        let is_checked = self
            .ring
            .bug
            .is_none_or(|bug| bug.verifies_signatures(statement.kind));
        let is_of = |signer| *signature == self.of(signer, statement);
        let is_right = match self.ring.bug {
            Some(Bug::VotesCountTwice) => (0..members).any(|it| is_of(Signer(it))),
            _ => is_of(signer),
        };
        signer.0 < members && (!is_checked || is_right)
    }
}

impl MemberKeys for Keys {
    fn sign(&self, statement: &Statement) -> Signature {
        self.of(self.me, statement)
    }

    /// The simulated network never alters bytes, so the tag only has to name the sender.
    fn tag(&self, from: Signer, _: Signer, _: &[u8]) -> MacTag {
        match self.ring.bug {
            Some(Bug::SendersAreNotChecked | Bug::NothingIsChecked) => MacTag::default(),
            _ => [from.0; 16],
        }
    }
}
