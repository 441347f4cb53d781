//! `support-file`: the files that a node's workloads need beside the kernel.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, bail};

use crate::container_runtime;
use crate::doctor::{self, Purpose};
use crate::outcome::{Outcome, UserError};

pub const BIOS: &str = "vm-bios.bin";
/// Where Debian, Fedora and QEMU itself install SeaBIOS.
const BIOS_DIRECTORIES: [&str; 3] = [
    "/usr/share/seabios",
    "/usr/share/qemu",
    "/usr/local/share/qemu",
];

/// Find or build a file that a node asks for, and print its path
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The file's name on the node, such as vm-bios.bin
    name: String,
}

pub fn command(options: &Options) -> Result<ExitCode> {
    match options.name.as_str() {
        BIOS => doctor::ensure_installed(&[Purpose::VmBios])?,
        container_runtime::FILE => doctor::ensure_installed(&[Purpose::LinuxContainers])?,
        _ => {}
    }
    println!("{}", path(&options.name)?.display());
    Ok(Outcome::Success.into())
}

pub fn path(name: &str) -> Result<PathBuf> {
    match name {
        BIOS => bios(),
        container_runtime::FILE => container_runtime::build(),
        _ => bail!(UserError(format!("unknown support file {name:?}"))),
    }
}

fn bios() -> Result<PathBuf> {
    let missing = UserError("the host has no bios-microvm.bin; install seabios".into());
    Ok(find_bios().ok_or(missing)?)
}

pub fn find_bios() -> Option<PathBuf> {
    let paths =
        BIOS_DIRECTORIES.map(|directory| PathBuf::from_iter([directory, "bios-microvm.bin"]));
    paths.into_iter().find(|path| path.exists())
}
