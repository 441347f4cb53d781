//! Measured boot, and requests to the TPM.

pub(crate) mod boot;
pub mod record;
pub mod request;

pub use boot::MeasuredBoot;
