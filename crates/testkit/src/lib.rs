//! Test support that does not need the kernel.
//!
//! [`scenario`] runs commands from a text file and compares their output, [`history`] checks linearizability, and
//! [`framed`] decodes the serial protocol. [`scratch`] has temporary directories.
#![forbid(unsafe_code)]

pub mod framed;
pub mod history;
pub mod scenario;
pub mod scratch;
