//! Wire format of the cluster's datagrams.
//!
//! Magic, version, kind, sender, receiver and the reject message have the same layout in every version, so a node can
//! report that it does not support a newer one.
//!
//! Every datagram outside of a session ends with a MAC, like WireGuard's `mac1`, so that junk costs only a hash.

use crate::cipher::Key;
use crate::join::TokenId;
use crate::noise;
use hmac::{Hmac, KeyInit, Mac};
use rayos_base::codec::{ByteReader, LITTLE_ENDIAN, ReadError};
use rayos_base::fixed::Vec;
use sha2::Sha256;

pub const VERSION: u8 = 9;
/// The largest datagram that fits every path unfragmented: 1280 bytes (RFC 8200 5) less the IPv6 and UDP headers.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 1280 - 40 - 8;
/// Header length of a sealed datagram.
pub(crate) const SEALED_HEADER_BYTES: usize = HEADER_BYTES + 4 + 8;

const MAGIC: [u8; 2] = *b"RN";
const HEADER_BYTES: usize = 6;
const MAC_BYTES: usize = 16;
/// The bit of the kind that stands for `PeerAuth::NodeKey`.
const NODE_KEY_FLAG: u8 = 0x80;
/// The longest datagram that is not sealed.
pub(crate) const CONTROL_BYTES_MAX: usize =
    HEADER_BYTES + size_of::<Cookies>() + noise::MESSAGE_BYTES_MAX + MAC_BYTES;

/// The destination of a datagram that is meant for all nodes, or for a node whose ID is unknown.
pub(crate) const ANY_NODE: u8 = 0;

named_enum! {
    /// The kind of key that authenticates a handshake.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PeerAuth {
        ClusterKey => "cluster key",
        NodeKey => "node key",
    }
}

/// A token that proves freshness. A datagram that echoes a cookie was necessarily created after that cookie.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cookie {
    /// Random ID of the node's boot.
    pub boot_id: u64,
    /// The number of handshake steps that the node has taken since it booted.
    pub epoch: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cookies {
    pub sender: Cookie,
    /// The cookie from the datagram that this one answers.
    pub echo: Cookie,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterDatagram<'a> {
    pub from: u8,
    pub to: u8,
    /// `NodeKey` if the key of the MAC is derived from the keys of both nodes.
    pub auth: PeerAuth,
    pub body: DatagramBody<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DatagramBody<'a> {
    /// Announces the sender's presence.
    Announce(Cookie),
    /// Answers an announcement, and asks for a handshake.
    Offer(Cookies),
    /// The first message of a handshake.
    Hello(Cookies, &'a [u8]),
    /// The second message of a handshake.
    Welcome(Cookies, &'a [u8]),
    /// Encrypted session data; the session ID selects the keys.
    Sealed {
        session: u32,
        number: u64,
        content: &'a [u8],
    },
    Reject(PeerRejection),
    /// Answers an announcement under a key from before a rescue, with that key, and echoes its cookie.
    Superseded(Cookie),
    /// The first message of a machine that knows a token instead of the cluster key.
    Join {
        token: TokenId,
        initiation: &'a [u8],
    },
    /// Response to `Join`, carrying the cluster key.
    Admit(&'a [u8]),
    /// The sender's public key, for a node that has missed a rotation of the cluster key.
    Introduce(Key),
    /// Asks a blank node to join under the receiver's ID. The key of the MAC is derived from that node's code.
    Invite(TokenId),
}

/// Why a node rejects another. Unauthenticated rejections are only logged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerRejection {
    KeyMismatch,
    VersionMismatch,
    DuplicateNodeId,
    /// The token is wrong, used or expired.
    BadToken,
    /// The receiver's key is revoked. This counts only if the sender's node key authenticates it.
    Removed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClusterDatagramError {
    /// Not a cluster datagram, or a corrupt one.
    Malformed,
    /// A datagram of another protocol version.
    Version { from: u8, version: u8 },
}

type Reader<'a> = ByteReader<'a, ClusterDatagramError, LITTLE_ENDIAN>;

impl ReadError for ClusterDatagramError {
    const TRUNCATED: Self = Self::Malformed;
}

impl<'a> ClusterDatagram<'a> {
    /// Parses a datagram without checking its MAC. Use `is_authentic` to check the MAC.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, ClusterDatagramError> {
        let mut rest = Reader::over(bytes);
        let [magic @ .., version, kind, from, to] = rest.array::<HEADER_BYTES>()?;
        if magic != MAGIC || from == ANY_NODE {
            return Err(ClusterDatagramError::Malformed);
        }

        let mut signed = Reader::over(&rest.0[..rest.0.len().saturating_sub(MAC_BYTES)]);
        let auth = if kind & NODE_KEY_FLAG == 0 {
            PeerAuth::ClusterKey
        } else {
            PeerAuth::NodeKey
        };
        let body = match kind & !NODE_KEY_FLAG {
            // Trailing bytes are ignored, because a later version may add some.
            5 => DatagramBody::Reject(match rest.u8()? {
                0 => PeerRejection::KeyMismatch,
                1 => PeerRejection::VersionMismatch,
                2 => PeerRejection::DuplicateNodeId,
                3 => PeerRejection::BadToken,
                4 => PeerRejection::Removed,
                _ => return Err(ClusterDatagramError::Malformed),
            }),
            _ if version != VERSION => return Err(ClusterDatagramError::Version { from, version }),
            1 => DatagramBody::Announce(Cookie::parse(&mut signed)?),
            2 => DatagramBody::Hello(Cookies::parse(&mut signed)?, signed.rest()),
            3 => DatagramBody::Welcome(Cookies::parse(&mut signed)?, signed.rest()),
            4 => DatagramBody::Sealed {
                session: rest.u32()?,
                number: rest.u64()?,
                content: rest.rest(),
            },
            6 => DatagramBody::Join {
                token: signed.array()?,
                initiation: signed.rest(),
            },
            7 => DatagramBody::Admit(signed.rest()),
            8 => DatagramBody::Offer(Cookies::parse(&mut signed)?),
            9 => DatagramBody::Introduce(signed.array()?),
            10 => DatagramBody::Invite(signed.array()?),
            16 => DatagramBody::Superseded(Cookie::parse(&mut signed)?),
            _ => return Err(ClusterDatagramError::Malformed),
        };

        Ok(Self {
            from,
            to,
            auth,
            body,
        })
    }

    /// Encodes the datagram and appends its MAC. Do not use this for a `Sealed` datagram.
    pub fn to_signed_bytes(&self, key: &Key) -> Vec<u8, CONTROL_BYTES_MAX> {
        let mut bytes = Vec::new();
        self.emit(&mut bytes);
        let tag = mac(key, &bytes).finalize().into_bytes();
        let appended = bytes.extend_from_slice(&tag[..MAC_BYTES]);
        invariant!(appended.is_ok(), "a handshake datagram is too long");
        bytes
    }

    /// Appends the datagram to `bytes`, without a MAC. `bytes` must have enough capacity.
    pub fn emit<const N: usize>(&self, bytes: &mut Vec<u8, N>) {
        let mut put = |part: &[u8]| {
            let appended = bytes.extend_from_slice(part);
            invariant!(appended.is_ok(), "a datagram of more than {N} bytes");
        };

        let kind = match self.body {
            DatagramBody::Announce(_) => 1,
            DatagramBody::Hello(..) => 2,
            DatagramBody::Welcome(..) => 3,
            DatagramBody::Sealed { .. } => 4,
            DatagramBody::Reject(_) => 5,
            DatagramBody::Join { .. } => 6,
            DatagramBody::Admit(_) => 7,
            DatagramBody::Offer(_) => 8,
            DatagramBody::Introduce(_) => 9,
            DatagramBody::Invite(_) => 10,
            DatagramBody::Superseded(_) => 16,
        };
        let flag = if self.auth == PeerAuth::NodeKey {
            NODE_KEY_FLAG
        } else {
            0
        };

        put(&MAGIC);
        put(&[VERSION, kind | flag, self.from, self.to]);

        match self.body {
            DatagramBody::Announce(sender) => sender.emit(&mut put),
            DatagramBody::Superseded(echo) => echo.emit(&mut put),
            DatagramBody::Offer(cookies) => cookies.emit(&mut put),
            DatagramBody::Hello(cookies, message) | DatagramBody::Welcome(cookies, message) => {
                cookies.emit(&mut put);
                put(message);
            }
            DatagramBody::Admit(message) => put(message),
            DatagramBody::Introduce(key) => put(&key),
            DatagramBody::Invite(token) => put(&token),
            DatagramBody::Sealed {
                session,
                number,
                content,
            } => {
                put(&session.to_le_bytes());
                put(&number.to_le_bytes());
                put(content);
            }
            DatagramBody::Reject(reason) => put(&[reason as u8]),
            DatagramBody::Join { token, initiation } => {
                put(&token);
                put(initiation);
            }
        }
    }
}

impl Cookie {
    fn parse(reader: &mut Reader<'_>) -> Result<Self, ClusterDatagramError> {
        let boot_id = reader.u64()?;
        let epoch = reader.u64()?;
        Ok(Self { boot_id, epoch })
    }

    fn emit(self, put: &mut impl FnMut(&[u8])) {
        put(&self.boot_id.to_le_bytes());
        put(&self.epoch.to_le_bytes());
    }
}

impl Cookies {
    fn parse(reader: &mut Reader<'_>) -> Result<Self, ClusterDatagramError> {
        let sender = Cookie::parse(reader)?;
        let echo = Cookie::parse(reader)?;
        Ok(Self { sender, echo })
    }

    fn emit(self, put: &mut impl FnMut(&[u8])) {
        self.sender.emit(put);
        self.echo.emit(put);
    }
}

/// Checks the MAC, in constant time. The datagram may still be a replay.
pub(crate) fn is_authentic(datagram: &[u8], key: &Key) -> bool {
    let parts = datagram.split_last_chunk::<MAC_BYTES>();
    datagram.len() <= CONTROL_BYTES_MAX
        && parts.is_some_and(|(signed, tag)| mac(key, signed).verify_truncated_left(tag).is_ok())
}

fn mac(key: &Key, signed: &[u8]) -> Hmac<Sha256> {
    let mut block = [0; 64];
    block[..key.len()].copy_from_slice(key);
    Hmac::<Sha256>::new(&block.into()).chain_update(signed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    #[test]
    fn datagram_encoding_is_stable() {
        let token = *b"1234";
        let initiation = b"ab";
        let [boot_id, epoch] = [*b"identity", *b"epoch..1"].map(u64::from_le_bytes);
        let sender = Cookie { boot_id, epoch };
        let epoch = u64::from_le_bytes(*b"epoch..2");
        let cookies = Cookies {
            sender,
            echo: Cookie { boot_id, epoch },
        };

        let cases: [(DatagramBody, &[u8]); 8] = [
            (
                DatagramBody::Announce(sender),
                b"RN\x09\x01\x07\x00identityepoch..1",
            ),
            (
                DatagramBody::Offer(cookies),
                b"RN\x09\x08\x07\x00identityepoch..1identityepoch..2",
            ),
            (
                DatagramBody::Hello(cookies, b"ab"),
                b"RN\x09\x02\x07\x00identityepoch..1identityepoch..2ab",
            ),
            (
                DatagramBody::Welcome(cookies, b"ab"),
                b"RN\x09\x03\x07\x00identityepoch..1identityepoch..2ab",
            ),
            (
                DatagramBody::Sealed {
                    session: 0xaabb,
                    number: 5,
                    content: b"ab",
                },
                b"RN\x09\x04\x07\x00\xbb\xaa\0\0\x05\0\0\0\0\0\0\0ab",
            ),
            (
                DatagramBody::Reject(PeerRejection::VersionMismatch),
                b"RN\x09\x05\x07\x00\x01",
            ),
            (
                DatagramBody::Join { token, initiation },
                b"RN\x09\x06\x07\x001234ab",
            ),
            (DatagramBody::Admit(b"ab"), b"RN\x09\x07\x07\x00ab"),
        ];

        for (body, golden) in cases {
            let from = 7;
            let to = ANY_NODE;
            let repr = ClusterDatagram {
                from,
                to,
                auth: PeerAuth::ClusterKey,
                body,
            };
            let mut bytes: Vec<u8, 64> = Vec::new();
            repr.emit(&mut bytes);
            assert_eq!(&bytes[..], golden);

            let signed = repr.to_signed_bytes(&[7; 32]);
            let is_sealed = matches!(body, DatagramBody::Sealed { .. });
            assert_eq!(
                ClusterDatagram::parse(if is_sealed { golden } else { &signed }),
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
    fn another_version_is_reported_and_its_reject_parsed() {
        let from = 7;
        let version = 2;
        let parse = ClusterDatagram::parse;
        let error = ClusterDatagramError::Version { from, version };
        assert_eq!(parse(b"RN\x02\x04\x07\x01what?"), Err(error));
        let reject = parse(b"RN\x02\x05\x07\x01\x00and why");
        assert_eq!(
            reject.unwrap().body,
            DatagramBody::Reject(PeerRejection::KeyMismatch)
        );
        assert_eq!(
            parse(b"RN\x09\x05\x07\x01\x09"),
            Err(ClusterDatagramError::Malformed)
        );
    }

    #[test]
    fn random_bytes_round_trip_or_are_rejected() {
        let mut prng = Prng::new(3);
        for _ in 0..100_000 {
            let mut bytes = [0; 64];
            prng.fill(&mut bytes);
            bytes[..4].copy_from_slice(&[b'R', b'N', VERSION, prng.below(10) as u8]);
            let length = prng.below(65) as usize;
            if let Ok(repr) = ClusterDatagram::parse(&bytes[..length]) {
                let mut again: Vec<u8, 64> = Vec::new();
                repr.emit(&mut again);
                assert!(bytes.starts_with(&again));
            }
        }
    }
}
