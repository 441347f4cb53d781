//! The shell and its consoles.

mod framed;
mod interactive;
mod json;
mod operations;
mod scenarios;
mod terminal;
