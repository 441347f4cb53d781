//! Key exchange: X25519, and P-256, which RFC 8446 requires.

use super::random::Random;
use alloc::boxed::Box;
use p256::elliptic_curve::Generate;
use p256::elliptic_curve::sec1::ToSec1Point;
use rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::ffdhe_groups::FfdheGroup;
use rustls::{Error, NamedGroup, PeerMisbehaved};

/// The first byte of an uncompressed point, the only form in TLS 1.3 (RFC 8446, 4.2.8.2).
const UNCOMPRESSED: u8 = 4;

#[derive(Debug)]
pub struct X25519(pub Random);

#[derive(Debug)]
pub struct P256(pub Random);

enum Share {
    X25519(x25519_dalek::EphemeralSecret, x25519_dalek::PublicKey),
    P256(p256::ecdh::EphemeralSecret, p256::Sec1Point),
}

impl SupportedKxGroup for X25519 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let secret = x25519_dalek::EphemeralSecret::random_from_rng(&mut { self.0 });
        let public = (&secret).into();
        Ok(Box::new(Share::X25519(secret, public)))
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

impl SupportedKxGroup for P256 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let secret = p256::ecdh::EphemeralSecret::generate_from_rng(&mut { self.0 });
        let public = secret.public_key().to_sec1_point(false);
        Ok(Box::new(Share::P256(secret, public)))
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp256r1
    }
}

impl Share {
    fn agree(self, peer: &[u8]) -> Option<SharedSecret> {
        match self {
            Self::X25519(secret, _) => {
                let shared = secret.diffie_hellman(&<[u8; 32]>::try_from(peer).ok()?.into());
                // A point of small order gives zero (RFC 8446, 7.4.2).
                shared
                    .was_contributory()
                    .then(|| shared.as_bytes()[..].into())
            }
            Self::P256(secret, _) if peer.first() == Some(&UNCOMPRESSED) => {
                let peer = p256::PublicKey::from_sec1_bytes(peer).ok()?;
                Some(secret.diffie_hellman(&peer).raw_secret_bytes()[..].into())
            }
            Self::P256(..) => None,
        }
    }
}

impl ActiveKeyExchange for Share {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        Ok(self.agree(peer).ok_or(PeerMisbehaved::InvalidKeyShare)?)
    }

    fn pub_key(&self) -> &[u8] {
        match self {
            Self::X25519(_, public) => public.as_bytes(),
            Self::P256(_, public) => public.as_bytes(),
        }
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn group(&self) -> NamedGroup {
        match self {
            Self::X25519(..) => NamedGroup::X25519,
            Self::P256(..) => NamedGroup::secp256r1,
        }
    }
}
