//! `cargo xtask attest`; xtask delegates to this program.

use std::process::ExitCode;

use clap::Parser;
use xtask_attest::{Options, command};

fn main() -> ExitCode {
    xtask::outcome::exit_code(command(&Options::parse()))
}
