//! The configuration: what a command accepts, stays.

mod settings;
mod table;
