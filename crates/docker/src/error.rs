//! The status and the message of a failed request.

use alloc::string::String;
use rayos_base::failure::Failure;
use rayos_base::verdict::Verdict;
use rayos_http::{HttpError, StatusCode};
use rayos_service_spec::SpecError;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ApiError {
    pub status: StatusCode,
    pub message: String,
}

impl ApiError {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { status, message }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    pub fn unsupported(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        let status = match failure.verdict {
            Verdict::Malformed => StatusCode::BAD_REQUEST,
            Verdict::Forbidden | Verdict::NotReadOnly => StatusCode::FORBIDDEN,
            Verdict::Unknown => StatusCode::NOT_FOUND,
            Verdict::Unavailable => StatusCode::UNAVAILABLE,
            Verdict::Succeeded | Verdict::Failed => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, failure.text)
    }
}

impl From<SpecError> for ApiError {
    fn from(error: SpecError) -> Self {
        Self::bad_request(error.message)
    }
}

impl From<HttpError> for ApiError {
    fn from(error: HttpError) -> Self {
        Self::new(error.status, error.message)
    }
}
