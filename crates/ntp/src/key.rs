//! The key that authenticates requests and replies.

use core::fmt;
use rayos_base::digest::parse_hex;
use rayos_base::token::REDACTED;

/// An AES-128-CMAC key for NTP authentication.
#[derive(Clone)]
pub struct NtpKey {
    /// The key ID in the server's key file.
    pub id: u32,
    pub bytes: [u8; 16],
}

impl NtpKey {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let reason = "must be the key's number, a colon and 32 hexadecimal digits";
        let (id, digits) = text.split_once(':').ok_or(reason)?;
        let id = id.parse().ok().filter(|id| *id > 0).ok_or(reason)?;
        let mut bytes = [0; 16];
        let count = parse_hex(digits, &mut bytes).map_or(0, |it| it.len());
        (count == bytes.len())
            .then_some(Self { id, bytes })
            .ok_or(reason)
    }
}

impl fmt::Debug for NtpKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}
