//! The shell and its consoles.

mod framed;
mod interactive;
mod json;
mod operations;
mod reference;
mod scenarios;
mod terminal;
