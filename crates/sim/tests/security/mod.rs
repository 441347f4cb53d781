//! Access control, quotas and measured boot.

mod entropy;
mod gate;
mod measured;
mod tenants;
mod tpm;
