//! Access control, quotas and measured boot.

mod gate;
mod measured;
mod tenants;
mod tpm;
