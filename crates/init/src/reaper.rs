//! Process 1 of a container with `--init`: reaps orphans, forwards signals.

use std::env;
use std::process::{self, Command};

use anyhow::{Context, Result};
use rayos_init_protocol::{SERVE_NFS_OPTION, start_failure_code};
use rustix::process::{Pid, PidfdFlags, WaitOptions, pidfd_open, wait};

use crate::container::spawn_error;
use crate::{nfs_server, sys};

/// Where such a container has this program.
pub const PATH: &str = "/dev/init";

pub fn is_invoked() -> bool {
    env::args_os().next().is_some_and(|it| it == PATH)
}

/// Runs the arguments as a command, and exits as that does.
pub fn run() -> Result<()> {
    let mut arguments = env::args_os().skip(1);
    let program = arguments.next().context("no command to run")?;
    if program == SERVE_NFS_OPTION {
        let directory = arguments.next().context("no directory to export")?;
        return nfs_server::run(&directory.to_string_lossy());
    }

    let mut command = Command::new(&program);
    command.args(arguments);
    sys::block_signals_except_in(&mut command).context("cannot block signals")?;
    let child = match command.spawn() {
        Ok(child) => Pid::from_child(&child),
        Err(error) => {
            let text = spawn_error(&program.to_string_lossy(), &error);
            eprintln!("{text}");
            process::exit(start_failure_code(&text).into())
        }
    };

    let pidfd = pidfd_open(child, PidfdFlags::empty()).context("pidfd_open")?;
    loop {
        match sys::wait_for_signal() {
            // The freezer interrupts the wait.
            Ok(libc::SIGCHLD) | Err(_) => {}
            Ok(signal) => sys::send_signal(&pidfd, signal),
        }
        while let Some((pid, status)) = wait(WaitOptions::NOHANG).context("wait")? {
            if pid == child {
                let signal = status.terminating_signal().unwrap_or(0);
                process::exit(status.exit_status().unwrap_or(128 + signal));
            }
        }
    }
}
