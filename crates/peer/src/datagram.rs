//! The datagrams of the cluster, as they stand on the wire.
//!
//! Magic, version, kind, sender and receiver stay where they are in every version, and so
//! does a refusal; so a node can say that it does not understand a newer one.
//!
//! Every datagram outside of a session ends with a MAC, like WireGuard's `mac1`, so that junk costs only a hash.

use crate::cipher::Key;
use crate::join_token::TokenId;
use crate::noise;
use hmac::{Hmac, KeyInit, Mac};
use rayos_base::fixed::Vec;
use sha2::Sha256;

pub const VERSION: u8 = 2;
/// What every path carries in one piece: 1280 bytes (RFC 8200 5) without IPv6 and UDP headers.
pub const DATAGRAM_BYTES_MAX: usize = 1280 - 40 - 8;
/// What stands before the content of a sealed datagram.
pub const SEALED_START: usize = HEADER_BYTES + 4 + 8;

const MAGIC: [u8; 2] = *b"RN";
const HEADER_BYTES: usize = 6;
const MAC_BYTES: usize = 16;
/// The longest datagram that is not sealed.
pub const GREETING_BYTES_MAX: usize =
    HEADER_BYTES + size_of::<Cookies>() + noise::MESSAGE_BYTES_MAX + MAC_BYTES;

/// The receiver of what is for every node, or for one whose number is not known.
pub const EVERYBODY: u8 = 0;

/// A point in a node's life. A datagram that echoes it was created later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cookie {
    /// The random number of the node's boot.
    pub identity: u64,
    /// Counts the handshake steps of that boot.
    pub epoch: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cookies {
    pub sender: Cookie,
    /// From the datagram that this one answers.
    pub echo: Cookie,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Repr<'a> {
    pub from: u8,
    pub to: u8,
    pub body: Body<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Body<'a> {
    /// Here is a node.
    Announce(Cookie),
    /// Answers an announcement, and asks for a handshake.
    Offer(Cookies),
    /// The first message of a handshake.
    Hello(Cookies, &'a [u8]),
    /// The second one.
    Welcome(Cookies, &'a [u8]),
    /// What only the two nodes can read; the session's name says with which keys.
    Sealed {
        session: u32,
        number: u64,
        content: &'a [u8],
    },
    Refusal(Refusal),
    /// The first message of a machine that knows a token instead of the cluster key.
    Join {
        token: TokenId,
        question: &'a [u8],
    },
    /// The answer to it, with the key.
    Admit(&'a [u8]),
}

/// Why a node does not talk with another one. Nobody vouches for it, so it is only shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    OtherKey,
    OtherVersion,
    NumberTaken,
    /// The token is wrong, used or expired.
    BadToken,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flaw {
    /// No datagram of a cluster, or a damaged one.
    Foreign,
    /// One of another version.
    Version { from: u8, version: u8 },
}

impl Refusal {
    const ALL: [Self; 4] = [
        Self::OtherKey,
        Self::OtherVersion,
        Self::NumberTaken,
        Self::BadToken,
    ];
}

impl<'a> Repr<'a> {
    /// Skips the MAC; see `is_authentic`.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Flaw> {
        let Some(([a, b, version, kind, from, to], rest)) = bytes.split_first_chunk() else {
            return Err(Flaw::Foreign);
        };
        let (version, from, to) = (*version, *from, *to);
        if [*a, *b] != MAGIC || from == EVERYBODY {
            return Err(Flaw::Foreign);
        }
        let signed = &rest[..rest.len().saturating_sub(MAC_BYTES)];
        let body = match (*kind, version) {
            (5, _) => refusal(rest),
            (_, version) if version != VERSION => return Err(Flaw::Version { from, version }),
            (1, _) => cookie(signed).map(|(sender, _)| Body::Announce(sender)),
            (2, _) => cookies(signed).map(|(cookies, message)| Body::Hello(cookies, message)),
            (3, _) => cookies(signed).map(|(cookies, message)| Body::Welcome(cookies, message)),
            (4, _) => sealed(rest),
            (6, _) => signed
                .split_first_chunk()
                .map(|(token, question)| Body::Join {
                    token: *token,
                    question,
                }),
            (7, _) => Some(Body::Admit(signed)),
            (8, _) => cookies(signed).map(|(cookies, _)| Body::Offer(cookies)),
            _ => None,
        };
        let body = body.ok_or(Flaw::Foreign)?;
        Ok(Self { from, to, body })
    }

    /// The whole datagram with its MAC, for any kind but `Sealed`.
    pub fn sign(&self, key: &Key) -> Vec<u8, GREETING_BYTES_MAX> {
        let mut bytes = Vec::new();
        self.emit(&mut bytes);
        let tag = mac(key, &bytes).finalize().into_bytes();
        let kept = bytes.extend_from_slice(&tag[..MAC_BYTES]);
        invariant!(kept.is_ok(), "a handshake datagram is too long");
        bytes
    }

    /// Appends it to `bytes`, which must have room, without a MAC.
    pub fn emit<const N: usize>(&self, bytes: &mut Vec<u8, N>) {
        let mut put = |part: &[u8]| {
            let kept = bytes.extend_from_slice(part);
            invariant!(kept.is_ok(), "a datagram of more than {N} bytes");
        };
        let kind = match self.body {
            Body::Announce(_) => 1,
            Body::Hello(..) => 2,
            Body::Welcome(..) => 3,
            Body::Sealed { .. } => 4,
            Body::Refusal(_) => 5,
            Body::Join { .. } => 6,
            Body::Admit(_) => 7,
            Body::Offer(_) => 8,
        };
        put(&MAGIC);
        put(&[VERSION, kind, self.from, self.to]);
        match self.body {
            Body::Announce(sender) => sender.emit(&mut put),
            Body::Offer(cookies) => cookies.emit(&mut put),
            Body::Hello(cookies, message) | Body::Welcome(cookies, message) => {
                cookies.emit(&mut put);
                put(message);
            }
            Body::Admit(message) => put(message),
            Body::Sealed {
                session,
                number,
                content,
            } => {
                put(&session.to_le_bytes());
                put(&number.to_le_bytes());
                put(content);
            }
            Body::Refusal(reason) => put(&[reason as u8]),
            Body::Join { token, question } => {
                put(&token);
                put(question);
            }
        }
    }
}

impl Cookie {
    fn emit(self, put: &mut impl FnMut(&[u8])) {
        put(&self.identity.to_le_bytes());
        put(&self.epoch.to_le_bytes());
    }
}

impl Cookies {
    fn emit(self, put: &mut impl FnMut(&[u8])) {
        self.sender.emit(put);
        self.echo.emit(put);
    }
}

/// Checks the MAC, in constant time. The datagram may still be a replay.
pub fn is_authentic(datagram: &[u8], key: &Key) -> bool {
    let parts = datagram.split_last_chunk::<MAC_BYTES>();
    datagram.len() <= GREETING_BYTES_MAX
        && parts.is_some_and(|(signed, tag)| mac(key, signed).verify_truncated_left(tag).is_ok())
}

fn mac(key: &Key, signed: &[u8]) -> Hmac<Sha256> {
    let mut block = [0; 64];
    block[..key.len()].copy_from_slice(key);
    Hmac::<Sha256>::new(&block.into()).chain_update(signed)
}

fn cookie(bytes: &[u8]) -> Option<(Cookie, &[u8])> {
    let (identity, rest) = bytes.split_first_chunk()?;
    let (epoch, rest) = rest.split_first_chunk()?;
    let [identity, epoch] = [*identity, *epoch].map(u64::from_le_bytes);
    Some((Cookie { identity, epoch }, rest))
}

fn cookies(bytes: &[u8]) -> Option<(Cookies, &[u8])> {
    let (sender, rest) = cookie(bytes)?;
    let (echo, rest) = cookie(rest)?;
    Some((Cookies { sender, echo }, rest))
}

/// A later version may say more.
fn refusal(rest: &[u8]) -> Option<Body<'_>> {
    let reason = Refusal::ALL.get(usize::from(*rest.first()?))?;
    Some(Body::Refusal(*reason))
}

fn sealed(rest: &[u8]) -> Option<Body<'_>> {
    let (session, rest) = rest.split_first_chunk()?;
    let (number, content) = rest.split_first_chunk()?;
    Some(Body::Sealed {
        session: u32::from_le_bytes(*session),
        number: u64::from_le_bytes(*number),
        content,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    #[test]
    fn every_kind_is_these_bytes_and_back() {
        let token = *b"1234";
        let question = b"ab";
        let [identity, epoch] = [*b"identity", *b"epoch..1"].map(u64::from_le_bytes);
        let sender = Cookie { identity, epoch };
        let epoch = u64::from_le_bytes(*b"epoch..2");
        let cookies = Cookies {
            sender,
            echo: Cookie { identity, epoch },
        };
        let cases: [(Body, &[u8]); 8] = [
            (
                Body::Announce(sender),
                b"RN\x02\x01\x07\x00identityepoch..1",
            ),
            (
                Body::Offer(cookies),
                b"RN\x02\x08\x07\x00identityepoch..1identityepoch..2",
            ),
            (
                Body::Hello(cookies, b"ab"),
                b"RN\x02\x02\x07\x00identityepoch..1identityepoch..2ab",
            ),
            (
                Body::Welcome(cookies, b"ab"),
                b"RN\x02\x03\x07\x00identityepoch..1identityepoch..2ab",
            ),
            (
                Body::Sealed {
                    session: 0xaabb,
                    number: 5,
                    content: b"ab",
                },
                b"RN\x02\x04\x07\x00\xbb\xaa\0\0\x05\0\0\0\0\0\0\0ab",
            ),
            (
                Body::Refusal(Refusal::OtherVersion),
                b"RN\x02\x05\x07\x00\x01",
            ),
            (Body::Join { token, question }, b"RN\x02\x06\x07\x001234ab"),
            (Body::Admit(b"ab"), b"RN\x02\x07\x07\x00ab"),
        ];
        for (body, golden) in cases {
            let (from, to) = (7, EVERYBODY);
            let repr = Repr { from, to, body };
            let mut bytes: Vec<u8, 64> = Vec::new();
            repr.emit(&mut bytes);
            assert_eq!(&bytes[..], golden);
            let signed = repr.sign(&[7; 32]);
            let is_sealed = matches!(body, Body::Sealed { .. });
            assert_eq!(
                Repr::parse(if is_sealed { golden } else { &signed }),
                Ok(repr)
            );
            assert!(is_authentic(&signed, &[7; 32]));
            for index in 0..signed.len() {
                let mut changed = signed.to_vec();
                changed[index] ^= 1;
                assert!(!is_authentic(&changed, &[7; 32]));
            }
        }
    }

    #[test]
    fn another_version_is_named_and_its_refusal_understood() {
        let (from, version) = (7, 3);
        let parse = Repr::parse;
        let flaw = Flaw::Version { from, version };
        assert_eq!(parse(b"RN\x03\x04\x07\x01what?"), Err(flaw));
        let refusal = parse(b"RN\x03\x05\x07\x01\x00and why");
        assert_eq!(refusal.unwrap().body, Body::Refusal(Refusal::OtherKey));
        assert_eq!(parse(b"RN\x02\x05\x07\x01\x09"), Err(Flaw::Foreign));
    }

    #[test]
    fn any_bytes_are_read_or_refused() {
        let mut prng = Prng::new(3);
        for _ in 0..100_000 {
            let mut bytes = [0; 64];
            prng.fill(&mut bytes);
            bytes[..4].copy_from_slice(&[b'R', b'N', VERSION, prng.below(9) as u8]);
            let length = prng.below(65) as usize;
            if let Ok(repr) = Repr::parse(&bytes[..length]) {
                let mut again: Vec<u8, 64> = Vec::new();
                repr.emit(&mut again);
                assert!(bytes.starts_with(&again));
            }
        }
    }
}
