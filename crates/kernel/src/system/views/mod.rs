//! Reports that combine all nodes and several subsystems, for the dashboard.

pub(super) mod cluster;
pub(super) mod project;
pub(super) mod tables;
