//! Access control, quotas and measured boot.

mod config_quota;
mod docker;
mod entropy;
mod file_shares;
pub mod gate;
mod measured;
mod owners;
mod pool_quota;
mod projects;
mod roles;
mod session_shares;
mod tenants;
mod tpm;
mod users;
pub mod ways;
mod workload_quota;
