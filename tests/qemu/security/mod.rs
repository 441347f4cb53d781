//! Access control, quotas and measured boot.

mod interop;
mod secrets;
mod tenants;
mod tpm;
