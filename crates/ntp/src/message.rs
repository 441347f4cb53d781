//! Writes and parses NTP messages (RFC 5905, 7.3).

use crate::NtpKey;
use alloc::vec::Vec;
use rayos_base::codec::{BIG_ENDIAN, ByteReader, ReadError};
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_tls::quic::Secret;

pub const MESSAGE_BYTES: usize = 48;
const VERSION: u8 = 4;
const CLIENT: u8 = 3;
const SERVER: u8 = 4;
const UNSYNCHRONIZED: u8 = 3;
const STRATUM_MAX: u8 = 15;
/// Seconds from the NTP epoch (1900) to the Unix epoch (1970).
const SECONDS_BEFORE_1970: u64 = 2_208_988_800;
/// The largest root distance of a usable server: 16 s, in units of 1/65536 s (RFC 5905, MAXDISP).
const ROOT_DISTANCE_MAX: u64 = 16 << 16;

/// The reply of a synchronized server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NtpReply {
    pub stratum: u8,
    /// When the server received the request, by its clock.
    pub received: WallTime,
    /// When the server sent the reply.
    pub sent: WallTime,
}

/// Why a reply was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NtpError {
    /// Not a reply to this request; possibly forged.
    Mismatched,
    /// The server is unsynchronized, or its time is implausible.
    Unsynchronized,
    /// The server asks the client to send less often, with the kiss-o'-death code `RATE` (RFC 5905, 7.4).
    RateLimited,
    /// The server denies access, with a kiss-o'-death code other than `RATE`.
    Denied,
    /// The MAC is missing or wrong.
    Unauthenticated,
}

impl ReadError for NtpError {
    const TRUNCATED: Self = Self::Mismatched;
}

/// Builds a request. Its transmit timestamp is a random cookie that the reply must echo, which prevents off-path
/// forgery.
pub fn build_request(cookie: u64) -> [u8; MESSAGE_BYTES] {
    let mut message = [0; MESSAGE_BYTES];
    message[0] = VERSION << 3 | CLIENT;
    message[40..].copy_from_slice(&cookie.to_be_bytes());
    message
}

/// Appends the key id and the AES-CMAC, if there is a key (RFC 8573).
pub fn with_mac(message: &[u8; MESSAGE_BYTES], key: Option<&NtpKey>) -> Vec<u8> {
    let mut bytes = message.to_vec();
    if let Some(key) = key {
        bytes.extend(key.id.to_be_bytes());
        bytes.extend(rayos_tls::cmac(&key.bytes, message.as_chunks().0));
    }
    bytes
}

/// Authenticates and parses a reply. If there is a key, even a kiss-o'-death must be authenticated.
pub fn parse_signed(bytes: &[u8], cookie: u64, key: Option<&NtpKey>) -> Result<NtpReply, NtpError> {
    let is_authentic =
        |message| key.is_none() || Secret::constant_time_eq(&with_mac(message, key), bytes);
    match parse(bytes, cookie) {
        Err(NtpError::Mismatched) => Err(NtpError::Mismatched),
        parsed if bytes.first_chunk().is_some_and(is_authentic) => parsed,
        _ => Err(NtpError::Unauthenticated),
    }
}

pub fn parse(bytes: &[u8], cookie: u64) -> Result<NtpReply, NtpError> {
    let mut reader = ByteReader::<NtpError, BIG_ENDIAN>::over(bytes);
    let [flags, stratum, _poll, _precision] = reader.array()?;
    let root_delay = u64::from(reader.u32()?);
    let root_dispersion = u64::from(reader.u32()?);
    let reference_id = reader.bytes(4)?;
    let _reference_time = reader.u64()?;
    let origin = reader.u64()?;
    let received = reader.u64()?;
    let sent = reader.u64()?;

    let leap = flags >> 6;
    let mode = flags & 7;
    if mode != SERVER || origin != cookie {
        return Err(NtpError::Mismatched);
    }
    match stratum {
        0 if reference_id == b"RATE" => return Err(NtpError::RateLimited),
        0 => return Err(NtpError::Denied),
        1..=STRATUM_MAX if leap != UNSYNCHRONIZED => {}
        _ => return Err(NtpError::Unsynchronized),
    }

    let has_time = sent != 0;
    let received = wall_time(received);
    let sent = wall_time(sent);
    let is_near = root_delay / 2 + root_dispersion < ROOT_DISTANCE_MAX;
    if !is_near || !has_time || received < WallTime::EARLIEST_PLAUSIBLE || sent < received {
        return Err(NtpError::Unsynchronized);
    }

    Ok(NtpReply {
        stratum,
        received,
        sent,
    })
}

/// Converts an NTP timestamp, which counts seconds since 1900 in 32.32 fixed point. A clear top bit means a time after
/// the wrap in 2036 (RFC 4330, 3).
fn wall_time(timestamp: u64) -> WallTime {
    let secs = timestamp >> 32;
    let fraction = timestamp & 0xffff_ffff;
    let era = if secs >> 31 == 1 { 0 } else { 1 << 32 };
    let nanos = (fraction * 1_000_000_000) >> 32;
    WallTime::from_secs((era + secs).saturating_sub(SECONDS_BEFORE_1970))
        + Duration::from_nanos(nanos)
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A reply sent at `time`, one second after the request was received.
    pub fn reply(cookie: u64, time: WallTime) -> [u8; MESSAGE_BYTES] {
        let mut bytes = [0; MESSAGE_BYTES];
        bytes[..2].copy_from_slice(&[VERSION << 3 | SERVER, 2]);
        bytes[24..32].copy_from_slice(&cookie.to_be_bytes());
        for (at, secs) in [(32, time.as_secs() - 1), (40, time.as_secs())] {
            let secs = (secs + SECONDS_BEFORE_1970) as u32;
            bytes[at..at + 4].copy_from_slice(&secs.to_be_bytes());
        }
        bytes
    }

    #[test]
    fn accepts_only_matching_replies_from_synchronized_servers() {
        let time = WallTime::EARLIEST_PLAUSIBLE + Duration::from_secs(5);
        let good = reply(7, time);
        let parsed = parse(&good, 7).unwrap();
        assert_eq!((parsed.sent, parsed.stratum), (time, 2));
        assert_eq!(
            parsed.received,
            WallTime::EARLIEST_PLAUSIBLE + Duration::from_secs(4)
        );

        assert_eq!(parse(&good, 8), Err(NtpError::Mismatched));
        for length in 0..MESSAGE_BYTES {
            assert_eq!(
                parse(&good[..length], 7),
                Err(NtpError::Mismatched),
                "{length}"
            );
        }

        let with = |at: usize, bytes: &[u8]| {
            let mut message = good;
            message[at..at + bytes.len()].copy_from_slice(bytes);
            parse(&message, 7)
        };
        let unsynchronized = Err(NtpError::Unsynchronized);
        assert_eq!(with(0, &[VERSION << 3 | CLIENT]), Err(NtpError::Mismatched));
        assert_eq!(with(0, &[3 << 6 | VERSION << 3 | SERVER]), unsynchronized);
        assert_eq!(with(1, &[16]), unsynchronized);
        assert_eq!(with(8, &[0, 16]), unsynchronized);
        assert_eq!(with(40, &[0; 8]), unsynchronized);
        assert_eq!(with(1, b"\0"), Err(NtpError::Denied));

        let mut kiss = good;
        kiss[1] = 0;
        kiss[12..16].copy_from_slice(b"RATE");
        assert_eq!(parse(&kiss, 7), Err(NtpError::RateLimited));
    }

    #[test]
    fn time_continues_across_the_2036_rollover() {
        let last = wall_time(u64::MAX);
        assert_eq!(std::format!("{last}"), "2036-02-07T06:28:15Z");
        assert_eq!(wall_time(0).as_secs(), last.as_secs() + 1);
        assert_eq!(
            wall_time(0xf000_0000_8000_0000).as_nanos() % 1_000_000_000,
            500_000_000
        );
    }
}
