//! DHCP server faults and their effect on messages.

use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use rayos_dhcp::{COOKIE, DhcpMessage, DhcpMessageType, HEADER_BYTES, LEASE_INFINITE, code};
use std::net::Ipv4Addr;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    Silent,
    /// Replies after this delay.
    Slow(Duration),
    /// Offers, and never acknowledges.
    OffersOnly,
    /// Offers, and refuses every request.
    NakStorm,
    WrongTransaction,
    WrongHardwareAddress,
    /// Acknowledges in the name of another server.
    WrongServer,
    NoServer,
    NoMessageType,
    /// The last option extends past the end of the message.
    TruncatedOptions,
    /// `file` and `sname` contain overload options that refer to each other.
    OverloadLoop,
    /// Every option appears twice, which doubles its concatenated length.
    DoubledOptions,
    /// Random bytes after a valid header.
    Noise,
    Shortened,
    LeaseSeconds(u32),
    NoLeaseTime,
    /// T1 is after the lease's expiry, and T2 before T1.
    AbsurdTimers,
    Address(Ipv4Addr),
    BadMask,
    /// Acknowledges a different address from the one offered.
    AcksOtherAddress,
    /// Ignores unicast renewals, but answers broadcasts.
    IgnoresRenewals,
    /// Gives a router outside of the subnet.
    RouterOutside,
}

impl Fault {
    pub const LEASES: [Self; 3] = [
        Self::LeaseSeconds(0),
        Self::LeaseSeconds(1),
        Self::LeaseSeconds(LEASE_INFINITE),
    ];

    /// All faults, with edge-case parameters.
    pub fn all() -> Vec<Self> {
        let mut all = vec![
            Self::Silent,
            Self::Slow(Duration::from_secs(3)),
            Self::Slow(Duration::from_secs(20)),
            Self::OffersOnly,
            Self::NakStorm,
            Self::WrongTransaction,
            Self::WrongHardwareAddress,
            Self::WrongServer,
            Self::NoServer,
            Self::NoMessageType,
            Self::TruncatedOptions,
            Self::OverloadLoop,
            Self::DoubledOptions,
            Self::Noise,
            Self::Shortened,
            Self::NoLeaseTime,
            Self::AbsurdTimers,
            Self::BadMask,
            Self::AcksOtherAddress,
            Self::IgnoresRenewals,
            Self::RouterOutside,
        ];
        all.extend(Self::LEASES);
        all.extend(
            [
                [0, 0, 0, 0],
                [127, 0, 0, 1],
                [224, 0, 0, 1],
                [255, 255, 255, 255],
                [10, 1, 0, 0],
                [10, 1, 0, 255],
            ]
            .map(|octets| Self::Address(Ipv4Addr::from(octets))),
        );
        all
    }

    /// Alters a reply before it is encoded.
    pub fn alter(self, repr: &mut DhcpMessage) {
        let is_lease = repr.kind != DhcpMessageType::Nak;
        match self {
            Self::WrongTransaction => repr.transaction ^= 0x0101_0101,
            Self::WrongHardwareAddress => repr.hardware_address[5] ^= 0xff,
            Self::WrongServer if repr.kind == DhcpMessageType::Ack => {
                repr.server = Some(Ipv4Addr::new(10, 1, 0, 99));
            }
            Self::NoServer => repr.server = None,
            Self::LeaseSeconds(seconds) if is_lease => repr.lease_seconds = Some(seconds),
            Self::NoLeaseTime => repr.lease_seconds = None,
            Self::AbsurdTimers if is_lease => {
                repr.renew_seconds = repr.lease_seconds.map(|seconds| seconds.saturating_mul(2));
                repr.rebind_seconds = Some(1);
            }
            Self::Address(address) if is_lease => repr.your_address = address,
            Self::BadMask => repr.parameters.subnet_mask = Some(Ipv4Addr::new(255, 0, 255, 0)),
            Self::RouterOutside => {
                let outside = Ipv4Addr::new(192, 168, 77, 1);
                repr.parameters.routers.clear();
                let pushed = repr.parameters.routers.push(outside);
                assert!(pushed.is_ok(), "an empty list has room");
            }
            _ => {}
        }
    }

    /// Corrupts an encoded reply.
    pub fn corrupt(self, message: &mut Vec<u8>, prng: &mut Prng) {
        match self {
            Self::NoMessageType => hide(message, code::MESSAGE_TYPE),
            Self::TruncatedOptions => {
                message.truncate(find(message, code::END));
                message.extend([code::DOMAIN_NAME, 200, b'x']);
            }
            Self::OverloadLoop => overload_fields(message),
            Self::DoubledOptions => {
                let options = message[HEADER_BYTES..].to_vec();
                message.truncate(find(message, code::END));
                message.extend(options);
            }
            Self::Noise => {
                prng.fill(&mut message[44..]);
                message[236..240].copy_from_slice(&COOKIE);
            }
            Self::Shortened => message.truncate(prng.below(message.len() as u64) as usize),
            _ => {}
        }
    }
}

/// Replaces one option with padding.
fn hide(message: &mut [u8], wanted: u8) {
    let at = find(message, wanted);
    if let Some([_, length]) = message.get(at..at + 2) {
        let end = at + 2 + usize::from(*length);
        message[at..end].fill(code::PAD);
    }
}

/// The offset of an option in a valid message, or of the end if it is absent.
fn find(message: &[u8], wanted: u8) -> usize {
    let mut at = HEADER_BYTES;
    while at + 1 < message.len() && message[at] != wanted {
        at += match message[at] {
            code::PAD => 1,
            code::END => break,
            _ => 2 + usize::from(message[at + 1]),
        };
    }
    at
}

/// Fills `sname` and `file` with overload options that name both fields.
fn overload_fields(message: &mut Vec<u8>) {
    let overload = [code::OVERLOAD, 1, 3];
    for field in [44..108, 108..236] {
        for chunk in message[field].chunks_exact_mut(3) {
            chunk.copy_from_slice(&overload);
        }
    }
    // The 3-byte options leave one byte of `sname` (64 bytes) and two of `file` (128 bytes) unfilled.
    message[107] = code::END;
    message[234..236].fill(code::END);
    message.splice(HEADER_BYTES..HEADER_BYTES, overload);
}
