//! Timeouts of a TPM (PC Client Platform TPM Profile, 6.5.1).

use crate::codec::codes::CommandCode;
use rayos_base::time::{Duration, Instant};

/// For granting a locality, and accepting the next bytes.
pub(crate) const TIMEOUT_A: Duration = Duration::from_millis(750);
/// For getting ready for a command, and cancelling one.
pub(crate) const TIMEOUT_B: Duration = Duration::from_millis(2000);
/// For a register to become valid.
pub(crate) const TIMEOUT_C: Duration = Duration::from_millis(200);
/// For responding at all after power-on.
pub(crate) const TIMEOUT_D: Duration = Duration::from_millis(30);

/// The profile's 20 ms, 750 ms and 2 s assume dedicated hardware; an emulated TPM on a busy
/// host needs longer.
const SHORT: Duration = Duration::from_millis(2000);
const MEDIUM: Duration = Duration::from_millis(5000);
const LONG: Duration = Duration::from_millis(60_000);

/// The polling interval: an eighth of the time waited so far, within these limits.
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(10);

/// The time limit of a command.
pub(crate) fn duration_max(command: &[u8]) -> Duration {
    let code = command.get(6..10).and_then(|code| code.try_into().ok());
    match code
        .map(u32::from_be_bytes)
        .and_then(CommandCode::from_number)
    {
        Some(
            CommandCode::GetCapability
            | CommandCode::GetRandom
            | CommandCode::PcrRead
            | CommandCode::PcrExtend
            | CommandCode::FlushContext
            | CommandCode::NvReadPublic,
        ) => SHORT,
        Some(
            CommandCode::Startup
            | CommandCode::Shutdown
            | CommandCode::StartAuthSession
            | CommandCode::NvRead
            | CommandCode::NvWrite
            | CommandCode::NvDefineSpace
            | CommandCode::NvUndefineSpace
            | CommandCode::Quote,
        ) => MEDIUM,
        Some(CommandCode::SelfTest | CommandCode::CreatePrimary) | None => LONG,
    }
}

pub(crate) fn next_poll(now: Instant, since: Instant) -> Instant {
    let eighth = Duration::from_nanos(now.since(since).as_nanos() / 8);
    now + eighth.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
}
