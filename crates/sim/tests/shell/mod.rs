//! The shell and its consoles.

mod examples;
mod first_screen;
mod framed;
mod grammar;
mod interactive;
mod json;
mod operations;
mod reference;
mod scenarios;
mod terminal;
