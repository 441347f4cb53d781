//! The value of `--restart`.

use core::fmt;
use core::num::NonZeroU32;

/// Whether a program is restarted after it has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestartPolicy {
    Never,
    /// Starts the program again only if it was running when its node failed, rebooted or was drained. This is the
    /// policy of a Compose service that names none. Docker's clients see it as `no`.
    OnNodeFailure,
    /// Restarts the program after a failure, at most this many times if a limit is given.
    OnFailure(Option<NonZeroU32>),
    Always,
}

impl RestartPolicy {
    pub(super) fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "no" | "never" | "false" => Self::Never,
            // These two policies are the same here, because a stop is stored in the configuration, and no reboot undoes
            // it.
            "always" | "unless-stopped" => Self::Always,
            "on-node-failure" => Self::OnNodeFailure,
            "on-failure" => Self::OnFailure(None),
            _ => {
                let count = text.strip_prefix("on-failure:")?.parse().ok()?;
                Self::OnFailure(NonZeroU32::new(count))
            }
        })
    }
}

impl fmt::Display for RestartPolicy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never => formatter.write_str("never"),
            Self::OnNodeFailure => formatter.write_str("on-node-failure"),
            Self::OnFailure(None) => formatter.write_str("on-failure"),
            Self::OnFailure(Some(count)) => write!(formatter, "on-failure:{count}"),
            Self::Always => formatter.write_str("always"),
        }
    }
}
