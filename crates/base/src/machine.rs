//! Descriptions of the machine and of actions on it, shared by all layers.

use crate::time::Duration;
use alloc::string::String;

/// The time after which the test of the cores has its results, even if a core hangs.
pub const CORE_TEST_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// Stops all cores with interrupts off.
    Freeze,
}

/// A test that the kernel runs on the live machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SelfTest {
    /// Triggers every exception handler and checks that the handler returns.
    Exceptions,
    /// Sends `count` cross-core wake-ups and checks that none is lost.
    WakeUps { count: u64 },
    /// Pre-empts threads at random for `seconds`, checking registers and stacks.
    Preemption { seconds: u64 },
}

/// The progress of the most recent self test.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SelfTestView {
    /// The name of the test. It is empty if no test has been started.
    pub name: &'static str,
    pub is_running: bool,
    /// The number of checks that passed.
    pub passed: u64,
    pub failed: u64,
    /// The exception vector or thread that failed first.
    pub first_failure: Option<u64>,
    /// Number of times that a thread under test was pre-empted.
    pub switches: u64,
}

/// The outcome of one check, with the reason unless it passed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TestOutcome {
    Passed,
    Skipped(&'static str),
    Failed(String),
}

impl From<Result<(), String>> for TestOutcome {
    fn from(result: Result<(), String>) -> Self {
        result.map_or_else(Self::Failed, |()| Self::Passed)
    }
}

/// What the test of the cores found on one core.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CoreTestResult {
    pub core: usize,
    /// Whether a minimal guest exits where it should, and reads the host's corrected TSC.
    pub guest: TestOutcome,
    /// Whether the clock is never behind another core's, and the timer interrupt arrives.
    pub clock: TestOutcome,
    /// The cycles that are added to the core's TSC. It is 0 if the counters of all cores agree.
    pub tsc_offset: i64,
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
