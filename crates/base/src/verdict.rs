//! The exit status of a command, encoded as one character for programs.

/// The exit status of a command. A line with several commands has the status of the first that failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Verdict {
    #[default]
    Succeeded,
    /// The command was valid, but was rejected or failed.
    Failed,
    /// The caller is not authorised.
    Forbidden,
    /// There is no such command.
    Unknown,
    /// The line or its arguments are invalid.
    Malformed,
    /// The command changes state, but the request is read-only.
    NotReadOnly,
    /// The command cannot run now, but may succeed if it is repeated later.
    Unavailable,
}

impl Verdict {
    const ALL: [Self; 7] = [
        Self::Succeeded,
        Self::Failed,
        Self::Forbidden,
        Self::Unknown,
        Self::Malformed,
        Self::NotReadOnly,
        Self::Unavailable,
    ];

    /// Returns the digit that encodes this status. It is sent after the command's output.
    pub const fn digit(self) -> u8 {
        b'0' + self as u8
    }

    pub fn from_digit(digit: u8) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|verdict| verdict.digit() == digit)
    }

    /// Reduces the status to success or failure, for hosts that understand only those two.
    pub const fn success_or_failure(self) -> Self {
        match self {
            Self::Succeeded => Self::Succeeded,
            _ => Self::Failed,
        }
    }

    /// Combines two verdicts; the first failure wins.
    pub const fn and(self, next: Self) -> Self {
        match self {
            Self::Succeeded => next,
            failure => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digit_names_its_verdict_and_0_is_success() {
        for verdict in Verdict::ALL {
            assert_eq!(Verdict::from_digit(verdict.digit()), Some(verdict));
        }
        assert_eq!(Verdict::Succeeded.digit(), b'0');
        assert_eq!(Verdict::Unknown.success_or_failure().digit(), b'1');
        assert_eq!(Verdict::from_digit(b'9'), None);
    }

    #[test]
    fn the_first_failure_decides() {
        let fine = Verdict::Succeeded;
        let unknown = Verdict::Unknown;
        assert_eq!(fine.and(unknown).and(Verdict::Failed), unknown);
        assert_eq!(fine.and(fine), fine);
    }
}
