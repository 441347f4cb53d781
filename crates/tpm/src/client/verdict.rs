//! Classifies responses: continue, retry or fail.

use super::job::TpmError;
use super::procedure::EncodedCommand;
use crate::codec::codes::CommandCode;
use crate::codec::response_code::ResponseCode;
use rayos_base::time::Duration;

/// Maximum retries of a command while the TPM is busy.
pub(crate) const RETRIES_MAX: u32 = 16;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(1000);

/// A self-test that continues in the background is not sent again, which would restart it.
pub(crate) fn may_retry(pending: EncodedCommand, code: ResponseCode) -> bool {
    let is_testing = code == ResponseCode::TESTING && pending.code == CommandCode::SelfTest;
    code.is_transient() && !is_testing && pending.retries < RETRIES_MAX
}

pub(crate) fn retry_delay(retries: u32) -> Duration {
    RETRY_PAUSE_MIN.doubled(retries).min(RETRY_PAUSE_MAX)
}

/// Whether the TPM is unusable after this error.
pub(crate) fn is_fatal(error: &TpmError) -> bool {
    match error {
        TpmError::Refused { code, .. } => [
            ResponseCode::FAILURE,
            ResponseCode::INITIALIZE,
            ResponseCode::BAD_TAG,
        ]
        .contains(code),
        _ => false,
    }
}
