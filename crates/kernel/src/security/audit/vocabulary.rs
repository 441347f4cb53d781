//! The vocabulary of entries: levels, kinds, verbs and outcomes.

/// Defines enums with names. The names are part of what is hashed and exported, so they
/// must never change.
macro_rules! words {
    ($( $(#[$about:meta])* $type:ident { $( $(#[$note:meta])* $word:ident = $name:literal, )+ } )+) => { $(
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum $type { $( $(#[$note])* $word, )+ }

        impl $type {
            pub const ALL: &'static [Self] = &[ $( Self::$word, )+ ];
            /// In the order of `ALL`.
            pub const NAMES: &'static [&'static str] = &[ $( $name, )+ ];
            /// The names, for error messages.
            pub const ONE_OF: &'static str = concat!("one of:", $( " ", $name, )+);

            pub const fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }

            pub fn parse(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|word| word.name() == name)
            }
        }
    )+ };
}

words! {
    /// Severity, in ascending order.
    Level {
        Debug = "debug",
        Info = "info",
        Notice = "notice",
        Warning = "warning",
        Error = "error",
        Critical = "critical",
    }
    /// The category of an entry.
    Kind {
        Security = "security",
        Performance = "performance",
        System = "system",
        User = "user",
        Storage = "storage",
        Network = "network",
    }
    Verb {
        Boot = "boot",
        /// A command line was entered; each of its commands gets a separate entry.
        Type = "type",
        Run = "run",
        /// The kernel carried out a command's request.
        Perform = "perform",
        /// A client presented a token, or omitted a required one.
        LogIn = "log-in",
        /// An address was temporarily blocked.
        ShutOut = "shut-out",
        /// An operation on a device.
        Use = "use",
        SetQuota = "set-quota",
        /// The state of the TPM.
        Tpm = "tpm",
        Anchor = "anchor",
        Verify = "verify",
        /// A compliance violation started or ended.
        Comply = "comply",
        /// The audit trail was linked to the trail of an earlier boot.
        Join = "join",
        /// A response to a threat.
        Respond = "respond",
        /// A response was reverted or has expired.
        Undo = "undo",
    }
    Outcome {
        Done = "done",
        Allowed = "allowed",
        Denied = "denied",
        Failed = "failed",
    }
}

impl Verb {
    /// Whether the gate and the device handlers count a denial of this verb as a denied operation.
    pub const fn is_operation(self) -> bool {
        matches!(self, Self::Run | Self::Perform | Self::Use)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_levels_ascend() {
        for level in Level::ALL {
            assert_eq!(Level::parse(level.name()), Some(*level));
        }
        for verb in Verb::ALL {
            assert_eq!(Verb::parse(verb.name()), Some(*verb));
        }
        assert_eq!((Kind::parse("Security"), Outcome::parse("")), (None, None));
        assert!(Level::ALL.is_sorted() && Level::Debug < Level::Critical);
    }
}
