//! Boot media: the kernel itself, a boot image, and the UEFI firmware.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::config::{Boot, QemuConfig};
use crate::image::{self, Firmware};
use crate::outcome::UserError;

/// The paths of OVMF's code and variable store on Debian and Ubuntu. The 4 MiB version is listed first.
const FIRMWARE: &[(&str, &str)] = &[
    (
        "/usr/share/OVMF/OVMF_CODE_4M.fd",
        "/usr/share/OVMF/OVMF_VARS_4M.fd",
    ),
    (
        "/usr/share/OVMF/OVMF_CODE.fd",
        "/usr/share/OVMF/OVMF_VARS.fd",
    ),
];

/// Returns the paths of OVMF's code and variable store template, or `None` if OVMF is not installed.
pub fn ovmf_paths() -> Option<(&'static Path, &'static Path)> {
    FIRMWARE
        .iter()
        .map(|(code, variables)| (Path::new(*code), Path::new(*variables)))
        .find(|(code, variables)| code.exists() && variables.exists())
}

/// The boot source of a machine.
#[derive(Clone, Debug)]
pub enum BootSource {
    Kernel(PathBuf),
    /// A whole disk with boot loader, kernel and settings.
    Image(PathBuf),
    /// Whatever the firmware finds on the machine's disks or network.
    Installed,
}

impl BootSource {
    /// Prepares the boot source for running `kernel` on the machine described by `config`.
    pub fn prepare(config: &QemuConfig, kernel: &Path) -> anyhow::Result<BootSource> {
        let image = |firmware| image::build_for_boot(firmware, kernel, &config.command_line);
        Ok(match config.boot {
            Boot::Pvh => BootSource::Kernel(kernel.to_path_buf()),
            Boot::Bios => BootSource::Image(image(Firmware::Bios)?),
            Boot::Uefi => BootSource::Image(image(Firmware::Uefi)?),
        })
    }

    /// Returns the QEMU arguments that boot from this source. Firmware variables are stored in `scratch`.
    pub fn arguments(&self, config: &QemuConfig, scratch: &Path) -> anyhow::Result<Vec<OsString>> {
        let mut arguments = match self {
            BootSource::Kernel(kernel) => return Ok(config.direct_boot_arguments(kernel)),
            BootSource::Image(image) => config.image_arguments(image),
            BootSource::Installed => Vec::new(),
        };
        if config.boot == Boot::Uefi {
            let (code, template) = config.ovmf.or_else(ovmf_paths).ok_or_else(|| {
                UserError(
                    "no UEFI firmware is installed; `cargo xtask doctor --install --for uefi` installs ovmf"
                        .to_string(),
                )
            })?;
            let variables = config.uefi_variables.clone();
            let variables = variables.unwrap_or_else(|| scratch.join("variables.fd"));
            if !variables.exists() {
                fs::copy(template, &variables).context("cannot copy the firmware's variables")?;
            }
            arguments.extend(QemuConfig::firmware_arguments(code, &variables));
        }
        Ok(arguments)
    }
}
