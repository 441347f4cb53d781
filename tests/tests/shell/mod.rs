//! The shell and its consoles.

mod scenarios;
mod screen;
mod serial;
