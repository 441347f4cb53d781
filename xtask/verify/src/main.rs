//! The `cargo xtask` subcommands that depend on the kernel's engines.

mod audit;
mod bft;

use std::process::ExitCode;

use clap::Parser;

#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Task {
    Audit(audit::Options),
    Bft(bft::Options),
}

fn main() -> ExitCode {
    xtask::outcome::exit_code(match Task::parse() {
        Task::Audit(options) => audit::command(&options),
        Task::Bft(options) => bft::command(&options),
    })
}
