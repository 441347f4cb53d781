//! The configuration: what a command accepts, stays.

mod cluster;
mod settings;
mod table;
