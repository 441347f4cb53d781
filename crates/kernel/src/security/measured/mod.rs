//! Measured boot, and requests to the TPM.

pub mod boot;
pub mod format;
pub mod log;
pub mod record;
pub mod request;

pub use boot::MeasuredBoot;
pub use log::{MeasureError, Measurement};

#[cfg(test)]
mod tests;
