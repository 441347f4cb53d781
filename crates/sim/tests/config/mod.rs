//! The configuration: what a command accepts, stays.

mod table;
