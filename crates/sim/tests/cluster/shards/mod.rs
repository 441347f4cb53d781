//! The split store and its transactions, on simulated disks and networks.

mod bugs;
mod commands;
mod node;
mod runs;
mod world;
