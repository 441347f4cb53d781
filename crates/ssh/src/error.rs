//! Why a connection ends.

use core::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SshError {
    NotSsh,
    Malformed,
    TooLong,
    /// A packet failed its integrity check.
    Forged,
    /// A message that the protocol does not allow now.
    Unexpected,
    /// No common algorithm of this kind.
    NoAlgorithm(&'static str),
    BadShare,
    TooManyAttempts,
    WindowExceeded,
    /// The client keeps sending without completing the requested rekey.
    StaleKeys,
    /// The client sent a disconnect message.
    Disconnected,
}

impl SshError {
    /// The reason code of a disconnect message (RFC 4253, section 11.1).
    pub(crate) const fn code(self) -> u32 {
        match self {
            Self::NoAlgorithm(_) | Self::BadShare | Self::StaleKeys => 3,
            Self::Forged => 5,
            Self::TooManyAttempts => 14,
            _ => 2,
        }
    }
}

impl fmt::Display for SshError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotSsh => "the client does not speak SSH 2",
            Self::Malformed => "malformed message",
            Self::TooLong => "packet too long",
            Self::Forged => "packet failed its integrity check",
            Self::Unexpected => "unexpected message",
            Self::NoAlgorithm(kind) => return write!(f, "no common {kind}"),
            Self::BadShare => "invalid key share",
            Self::TooManyAttempts => "too many authentication attempts",
            Self::WindowExceeded => "more data than the window allows",
            Self::StaleKeys => "the client does not finish the key exchange",
            Self::Disconnected => "the client disconnected",
        })
    }
}
