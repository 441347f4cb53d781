//! What some tests need from the host, and xtask cannot or does not install.
//!
//! Such a test is in a module with the prerequisite's name. The runner skips it if the host lacks the prerequisite.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;

use crate::qemu::devices::HardwareModel;
use crate::{process, qemu};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Prerequisite {
    /// The name of the modules whose tests need it.
    pub(super) module: &'static str,
    /// What is missing, and how to get it.
    pub(super) reason: &'static str,
    pub(super) is_met: fn() -> bool,
}

pub(super) const ALL: &[Prerequisite] = &[
    COMPOSE_CORPUS,
    IGB,
    LOOP_DEVICE,
    MINIO,
    QEMU_9,
    RUSTFMT,
    TRAEFIK,
];

const COMPOSE_CORPUS: Prerequisite = Prerequisite {
    module: "needs_compose_corpus",
    reason: "install docker-compose, and set COMPOSE_CORPUS to a directory with NAME/compose.yaml",
    is_met: || {
        std::env::var_os("COMPOSE_CORPUS").is_some()
            && output_of("docker-compose", "version").is_some()
    },
};

pub const IGB: Prerequisite = Prerequisite {
    module: "needs_igb",
    reason: "QEMU has no igb card; install QEMU 8 or later",
    is_met: || HardwareModel::IGB.is_supported(),
};

pub const LOOP_DEVICE: Prerequisite = Prerequisite {
    module: "needs_loop_device",
    reason: "no loop device can be opened; run as root, on a host with losetup",
    is_met: can_open_loop_device,
};

pub const MINIO: Prerequisite = Prerequisite {
    module: "needs_minio",
    reason: "minio is not on the PATH; conda-forge has the package minio-server",
    is_met: || process::find_program("minio").is_some(),
};

pub const QEMU_9: Prerequisite = Prerequisite {
    module: "needs_qemu_9",
    reason: "QEMU is too old; install QEMU 9 or later",
    is_met: || qemu_major_version().is_some_and(|major| major >= 9),
};

pub const RUSTFMT: Prerequisite = Prerequisite {
    module: "needs_rustfmt",
    reason: "rustfmt is missing; run `cargo xtask doctor --install --for lint`",
    is_met: || output_of("rustfmt", "--version").is_some(),
};

pub const TRAEFIK: Prerequisite = Prerequisite {
    module: "needs_traefik",
    reason: "traefik is not on the PATH; conda-forge has the package traefik",
    is_met: || process::find_program("traefik").is_some(),
};

impl Prerequisite {
    /// Fails if the host lacks it. Tests call this first, because plain `cargo test` does not skip them.
    pub fn require(&self) -> anyhow::Result<()> {
        ensure!((self.is_met)(), "{}", self.reason);
        Ok(())
    }
}

fn can_open_loop_device() -> bool {
    let Some(device) = output_of("losetup", "--find") else {
        return false;
    };
    File::options().write(true).open(device.trim()).is_ok()
}

pub fn qemu_major_version() -> Option<u32> {
    let text = output_of(qemu::PROGRAM, "--version")?;
    text.split([' ', '.']).find_map(|word| word.parse().ok())
}

fn output_of(program: &str, argument: &str) -> Option<String> {
    let mut command = Command::new(process::find_program(program)?);
    process::checked_output(command.arg(argument), RESPONSE_TIMEOUT).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_fails_with_the_reason_if_its_prerequisite_is_missing() {
        let missing = Prerequisite {
            is_met: || false,
            ..QEMU_9
        };
        assert_eq!(missing.require().unwrap_err().to_string(), QEMU_9.reason);
    }
}
