//! Ed25519 signatures and pairwise MACs.

use crate::{
    Keyring, LedgerEpoch, MacTag, MemberKeys, Signature, Signer, Statement, StatementVerifier,
};
use alloc::sync::Arc;
use alloc::vec::Vec;
use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use hmac::{Hmac, KeyInit, Mac};
use rayos_base::digest::{Digest, sha256};
use sha2::Sha256;

/// A keyring that holds this node's secret key. Without a key, it can only verify signatures.
pub struct Ed25519Keyring(pub Option<SigningKey>);

struct Keys {
    own: Option<SigningKey>,
    domain: Digest,
    /// The members' public keys. An invalid key is `None`, and all signatures of its owner are rejected.
    members: Vec<Option<VerifyingKey>>,
    /// The MAC key shared with each other member.
    macs: Vec<Option<Hmac<Sha256>>>,
}

impl Keyring for Ed25519Keyring {
    fn keys(&self, epoch: &LedgerEpoch) -> Arc<dyn MemberKeys> {
        let members = epoch.members.list().iter();
        let members = members.map(|member| VerifyingKey::from_bytes(&member.key).ok());
        let members: Vec<_> = members.collect();
        // Derive the MAC keys by X25519 from the signing keys, so that members need no further key material.
        let mac = |other: &Option<VerifyingKey>| {
            let own = self.0.as_ref()?;
            let other = other.filter(|other| *other != own.verifying_key())?;
            let shared = other.to_montgomery().mul_clamped(own.to_scalar_bytes());
            let key = sha256(&[b"rayos ledger MAC", &epoch.domain, shared.as_bytes()]);
            Hmac::new_from_slice(&key).ok()
        };
        Arc::new(Keys {
            own: self.0.clone(),
            domain: epoch.domain,
            macs: members.iter().map(mac).collect(),
            members,
        })
    }
}

impl StatementVerifier for Keys {
    /// Verifies a single signature. Batch verification is not used, because it accepts some signatures that this check
    /// rejects, and a faulty member could get such a signature into a certificate.
    fn is_valid(&self, signer: Signer, statement: &Statement, signature: &Signature) -> bool {
        let key = self.members.get(signer.index()).and_then(Option::as_ref);
        let signature = ed25519_dalek::Signature::from_bytes(signature);
        let bytes = statement.bytes_to_sign(&self.domain);
        key.is_some_and(|key| key.verify_strict(&bytes, &signature).is_ok())
    }
}

impl MemberKeys for Keys {
    /// Signs a statement. Without a secret key, this returns zeros, which never verify.
    fn sign(&self, statement: &Statement) -> Signature {
        let bytes = statement.bytes_to_sign(&self.domain);
        let own = self.own.as_ref();
        own.map_or([0; 64], |own| own.sign(&bytes).to_bytes())
    }

    fn tag(&self, from: Signer, to: Signer, message: &[u8]) -> MacTag {
        let of = |signer: Signer| self.macs.get(signer.index())?.clone();
        let tag = of(from).or_else(|| of(to)).and_then(|mac| {
            let mac = mac.chain_update([from.0, to.0]).chain_update(message);
            mac.finalize().into_bytes().first_chunk().copied()
        });
        tag.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EpochChain, LedgerMember, LedgerMembers};

    #[test]
    fn only_its_two_members_can_make_a_tag() {
        let secret = |node| SigningKey::from_bytes(&[node; 32]);
        let member = |node| LedgerMember {
            node,
            key: secret(node).verifying_key().to_bytes(),
        };
        let members = LedgerMembers::new([1, 2, 3].map(member).to_vec()).expect("three members");
        let epochs = EpochChain::new(members);
        let tag = |node, from, to, message| {
            let keys = Ed25519Keyring(Some(secret(node))).keys(epochs.current());
            keys.tag(Signer(from), Signer(to), message)
        };
        assert_eq!(tag(1, 0, 1, b"a"), tag(2, 0, 1, b"a"));
        assert_ne!(tag(1, 0, 1, b"a"), tag(3, 0, 1, b"a"));
        assert_ne!(tag(1, 0, 1, b"a"), tag(1, 1, 0, b"a"));
        assert_ne!(tag(1, 0, 1, b"a"), tag(1, 0, 1, b"b"));
    }
}
