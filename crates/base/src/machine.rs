//! Plain data about the machine, and actions on it, for all layers.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PowerAction {
    Reboot,
    PowerOff,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DebugAction {
    Panic,
    Fault,
    Overflow,
    Hang,
}

/// A proof that the running machine gives of itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SelfTest {
    /// Every exception is raised or entered, and comes back.
    Exceptions,
    /// So many wake-ups from core to core, none lost.
    WakeUps { count: u64 },
    /// Random pre-emption for so long, with registers and stacks checked.
    Preemption { seconds: u64 },
}

/// How far the self test that was started last has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SelfTestView {
    /// Empty when none was started.
    pub name: &'static str,
    pub is_running: bool,
    /// Checks that passed.
    pub passed: u64,
    pub failed: u64,
    /// What the first failure was about: a vector, a thread.
    pub first_failure: Option<u64>,
    /// Times that a thread was taken off its core while it was checked.
    pub switches: u64,
}

/// Why a self test cannot be started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SelfTestError {
    AlreadyRunning,
    Unsupported,
    NoThread,
}

impl SelfTestError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::AlreadyRunning => "a self test is already running; see selftest status",
            Self::Unsupported => "not available on a simulated machine",
            Self::NoThread => "out of threads or stack memory; see limits",
        }
    }
}
