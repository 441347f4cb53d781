//! Why a connection ends.

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SshError {
    #[error("the client does not speak SSH 2")]
    NotSsh,
    #[error("malformed message")]
    Malformed,
    #[error("packet too long")]
    TooLong,
    /// A packet failed its integrity check.
    #[error("packet failed its integrity check")]
    Forged,
    /// A message that the protocol does not allow now.
    #[error("unexpected message")]
    Unexpected,
    /// No common algorithm of this kind.
    #[error("no common {0}")]
    NoAlgorithm(&'static str),
    #[error("invalid key share")]
    BadShare,
    #[error("too many authentication attempts")]
    TooManyAttempts,
    #[error("more data than the window allows")]
    WindowExceeded,
    /// The client keeps sending without completing the requested rekey.
    #[error("the client does not finish the key exchange")]
    StaleKeys,
    /// The client sent a disconnect message.
    #[error("the client disconnected")]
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
