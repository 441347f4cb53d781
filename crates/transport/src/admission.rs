//! Admission of a blank node by the code on its screen.
//!
//! A blank node broadcasts a beacon, which proves and reveals nothing. An admin gives its code to a member, which
//! broadcasts an invitation. Both derive a join token from the code, and the usual join handshake follows. A node
//! that is blank itself first probes for the code, because it cannot undo creating a cluster.
//!
//! Invariant: nothing that depends on a code is sent before an admin has typed it.

use crate::datagram::{ClusterDatagram, DatagramBody, VERSION, is_authentic};
use crate::{CLUSTER_BLANK_NODES_MAX, CLUSTER_PORT, ClusterTransport, JoinToken, TokenId};
use alloc::boxed::Box;
use core::fmt::{self, Write};
use core::net::IpAddr;
use rayos_base::digest::sha256;
use rayos_base::fixed::{Table, Vec};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// A datagram header of kind 11, from no node to all. A probe and its answer are beacons with a nonce and a tag.
pub const BEACON: &[u8] = &[b'R', b'N', VERSION, 11, 0, 0];
pub const BEACON_INTERVAL: Duration = Duration::from_secs(1);
const BEACON_LIFETIME: Duration = Duration::from_secs(5);
/// How long a member accepts a code after its last invitation.
const INVITATION_LIFETIME: Duration = Duration::from_secs(15);

/// Crockford's Base32.
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
/// A code has 75 random bits, because guesses can be tested offline against an invitation, and a check symbol.
const CODE_SYMBOLS: usize = 16;
const CHECK_POLYNOMIAL: usize = 0b10_0101;
/// The shell keeps the value of this setting out of its history and the audit trail.
const PREFIX: &str = "token=";

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct AdmissionCode([u8; CODE_SYMBOLS]);

impl AdmissionCode {
    /// The last symbol becomes a checksum over GF(32). It detects one wrong symbol, or two swapped ones.
    pub fn new(random: [u8; CODE_SYMBOLS]) -> Self {
        let mut digits = random.map(|byte| usize::from(byte) % ALPHABET.len());
        let mut check = 0usize;
        for digit in &digits[..CODE_SYMBOLS - 1] {
            check = (check ^ *digit) << 1;
            if check >= ALPHABET.len() {
                check ^= CHECK_POLYNOMIAL;
            }
        }
        digits[CODE_SYMBOLS - 1] = check;
        Self(digits.map(|digit| ALPHABET[digit]))
    }

    pub fn parse(text: &str) -> Option<Self> {
        let mut digits = Vec::<u8, CODE_SYMBOLS>::new();
        for byte in text.strip_prefix(PREFIX)?.bytes() {
            let symbol = match byte.to_ascii_lowercase() {
                b'-' => continue,
                b'o' => b'0',
                b'i' | b'l' => b'1',
                other => other,
            };
            let digit = ALPHABET.iter().position(|it| *it == symbol)?;
            digits.push(digit as u8).ok()?;
        }
        let digits: [u8; CODE_SYMBOLS] = digits[..].try_into().ok()?;
        let typed = Self(digits.map(|digit| ALPHABET[usize::from(digit)]));
        (typed == Self::new(digits)).then_some(typed)
    }

    fn token(&self, id: TokenId) -> JoinToken {
        JoinToken::new(&sha256(&[b"rayos admission code", &self.0]), id)
    }

    /// `nonce` must be random.
    pub fn probe(&self, nonce: [u8; 16]) -> CodeProbe {
        let datagram = |label: &[u8]| {
            [BEACON, &nonce, &sha256(&[label, &self.0, &nonce])]
                .concat()
                .into()
        };
        CodeProbe {
            request: datagram(b"rayos admission probe"),
            answer: datagram(b"rayos admission answer"),
        }
    }

    /// Returns the answer, if an untrusted datagram is a probe for this code.
    pub fn answer(&self, datagram: &[u8]) -> Option<Box<[u8]>> {
        let nonce = datagram.strip_prefix(BEACON)?.first_chunk()?;
        let probe = self.probe(*nonce);
        (*probe.request == *datagram).then_some(probe.answer)
    }

    /// Returns the offered node ID and the join token, if an untrusted datagram is an invitation for this code.
    ///
    /// It may be a replay. Only the join handshake proves that the sender knows the code.
    pub fn accept(&self, datagram: &[u8]) -> Option<(u8, JoinToken)> {
        let repr = ClusterDatagram::parse(datagram).ok()?;
        let DatagramBody::Invite(id) = repr.body else {
            return None;
        };
        let token = self.token(id);
        let is_valid = (1..=254).contains(&repr.to) && is_authentic(datagram, &token.key());
        is_valid.then_some((repr.to, token))
    }
}

impl fmt::Display for AdmissionCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(PREFIX)?;
        for (index, symbol) in self.0.iter().enumerate() {
            if index > 0 && index.is_multiple_of(4) {
                f.write_char('-')?;
            }
            f.write_char(char::from(*symbol))?;
        }
        Ok(())
    }
}

/// The datagram that asks who has a code, and the one that only its owner can send back.
pub struct CodeProbe {
    pub request: Box<[u8]>,
    pub answer: Box<[u8]>,
}

pub(crate) struct Invitation {
    token: JoinToken,
    expires_at: Instant,
}

impl ClusterTransport {
    /// Broadcasts one invitation to join as `node`. It ignores the beacons, so forged ones cannot divert it.
    pub fn invite(&mut self, now: Instant, code: &AdmissionCode, id: TokenId, node: u8) {
        let token = code.token(id);
        let expires_at = now + INVITATION_LIFETIME;
        self.invitations.retain(|it| it.token.id != id);
        self.invitations
            .push_evicting(Invitation { token, expires_at }, |it| it.expires_at);
        if let Some(lan) = self.lan {
            let to = Endpoint::new(lan.broadcast, CLUSTER_PORT);
            self.send_control_with_key(token.key(), to, node, DatagramBody::Invite(id));
        }
    }

    pub(crate) fn invited_token(&self, id: TokenId) -> Option<JoinToken> {
        let invitation = self.invitations.iter().find(|it| it.token.id == id)?;
        (self.now < invitation.expires_at).then_some(invitation.token)
    }
}

/// The senders of recent beacons. Anyone on the network can forge them.
#[derive(Default)]
pub struct BlankNodes(Table<Sighting, CLUSTER_BLANK_NODES_MAX>);

struct Sighting {
    address: IpAddr,
    at: Instant,
}

impl BlankNodes {
    pub fn on_beacon(&mut self, now: Instant, address: IpAddr) {
        self.0.retain(|it| it.address != address);
        self.0
            .push_evicting(Sighting { address, at: now }, |it| it.at);
    }

    pub fn addresses(&self, now: Instant) -> impl Iterator<Item = IpAddr> {
        let all = self.0.iter();
        all.filter(move |it| now.since(it.at) < BEACON_LIFETIME)
            .map(|it| it.address)
    }

    pub fn usage(&self) -> Usage {
        self.0.usage("CLUSTER_BLANK_NODES_MAX").evicting()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PeerAuth;

    #[test]
    fn every_symbol_is_read_as_it_is_shown() {
        for byte in 0..32 {
            let code = AdmissionCode::new([byte; CODE_SYMBOLS]);
            assert!(
                AdmissionCode::parse(&code.to_string()) == Some(code),
                "{code}"
            );
        }
    }

    #[test]
    fn a_code_tolerates_case_and_similar_letters_but_needs_its_prefix() {
        let code = AdmissionCode::new(core::array::from_fn(|index| index as u8));
        assert_eq!(code.to_string(), "token=0123-4567-89ab-cde4");
        assert!(rayos_base::token::contains_secret(&code.to_string()));
        assert!(AdmissionCode::parse("token=Ol23456789ABcde4") == Some(code));
        for bad in [
            "0123456789abcde4",
            "token=0123",
            "token=1023456789abcde4",
            "token=0123456789abcde40",
            "token=u123456789abcde4",
        ] {
            assert!(AdmissionCode::parse(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn an_invitation_is_accepted_only_unchanged_and_with_its_code() {
        let code = AdmissionCode::new([1; CODE_SYMBOLS]);
        let token = code.token(*b"abcd");
        let invitation = ClusterDatagram {
            from: 1,
            to: 7,
            auth: PeerAuth::ClusterKey,
            body: DatagramBody::Invite(token.id),
        };
        let bytes = invitation.to_signed_bytes(&token.key());
        assert!(code.accept(&bytes) == Some((7, token)));
        assert!(
            AdmissionCode::new([2; CODE_SYMBOLS])
                .accept(&bytes)
                .is_none()
        );
        for index in 0..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[index] ^= 1;
            assert!(code.accept(&changed).is_none(), "{index}");
        }
    }

    #[test]
    fn a_flood_of_beacons_is_bounded_and_expires() {
        let mut nodes = BlankNodes::default();
        for host in 0..=255u8 {
            nodes.on_beacon(Instant::ZERO, IpAddr::from([10, 0, 0, host]));
        }
        assert_eq!(
            nodes.addresses(Instant::ZERO).count(),
            CLUSTER_BLANK_NODES_MAX
        );
        assert_eq!(nodes.addresses(Instant::ZERO + BEACON_LIFETIME).count(), 0);
    }
}
