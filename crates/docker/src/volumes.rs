//! The one driver of volumes.

use crate::ApiError;
use alloc::string::String;

pub const DRIVER: &str = "local";

pub fn check_driver(name: &str, options: &[(String, String)]) -> Result<(), ApiError> {
    if !matches!(name, "" | DRIVER) || !options.is_empty() {
        return Err(ApiError::bad_request(
            "volume drivers and their options are not supported; remove them, because the cluster replicates every volume",
        ));
    }
    Ok(())
}
