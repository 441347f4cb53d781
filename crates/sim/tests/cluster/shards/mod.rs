//! Tests the sharded store and its transactions in a simulated cluster.

mod bugs;
mod commands;
mod node;
mod runs;
mod world;
