//! Why a receiver did not get a notification.

use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::time::Duration;
use rayos_http::{Fetch, FetchError};

/// Providers lock an account whose wrong password is tried often.
const RETRY_AFTER_REFUSAL: Duration = Duration::from_secs(900);

pub type DeliveryResult = Result<(), DeliveryError>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeliveryError {
    pub reason: String,
    /// What the server said. It may quote a secret.
    pub(crate) reply: String,
    pub(crate) retry_after: Duration,
    /// Whether some recipients have the message, so that it must not be sent again.
    pub(crate) is_partial: bool,
}

impl DeliveryError {
    pub fn temporary(reason: &str) -> Self {
        Self {
            reason: reason.into(),
            reply: String::new(),
            retry_after: Duration::ZERO,
            is_partial: false,
        }
    }

    /// An error that is likely to last until somebody changes a setting.
    pub(crate) fn refusal(reason: &str) -> Self {
        Self {
            retry_after: RETRY_AFTER_REFUSAL,
            ..Self::temporary(reason)
        }
    }

    pub(crate) fn of_reply(code: u16, is_temporary: bool, reply: &[u8]) -> Self {
        let reason = format!("the server answered {code}");
        let mut error = if is_temporary {
            Self::temporary(&reason)
        } else {
            Self::refusal(&reason)
        };
        error.reply = String::from_utf8_lossy(reply).into();
        error
    }

    /// Judges a finished request.
    pub fn check_response(fetch: &Fetch) -> DeliveryResult {
        let response = fetch.result().unwrap_or(Err(FetchError::TimedOut));
        let response = response.map_err(|error| Self::temporary(&error.to_string()))?;
        if (200..300).contains(&response.status) {
            return Ok(());
        }
        let is_temporary = matches!(response.status, 408 | 429 | 500..);
        let mut error = Self::of_reply(response.status, is_temporary, fetch.body_preview());
        error.retry_after = response.retry_after.unwrap_or(error.retry_after);
        Err(error)
    }
}
