//! The program `rayos-recover`.

use std::process::ExitCode;
use std::{env, io};

use rayos_recover::{Output, printable};

fn main() -> ExitCode {
    match rayos_recover::run(env::args_os(), &mut Output(&mut io::stdout())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("error: {}", printable(&failure.text));
            ExitCode::FAILURE
        }
    }
}
