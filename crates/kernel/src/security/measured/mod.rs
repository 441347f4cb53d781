//! Measured boot, and requests to the TPM.

pub(crate) mod boot;
pub(crate) mod format;
pub(crate) mod log;
pub mod record;
pub mod request;

pub use boot::MeasuredBoot;
pub use log::{MeasureError, Measurement};

#[cfg(test)]
mod tests;
