//! The shell and its consoles.

mod interop;
mod scenarios;
mod serial;
