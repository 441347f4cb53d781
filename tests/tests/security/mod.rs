//! Access control, quotas and measured boot.

mod attest;
mod secrets;
mod tenants;
mod tpm;
mod verifier;
