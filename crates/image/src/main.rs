//! Builds the BIOS and the UEFI disk image from a kernel and a configuration file.
//!
//! Usage: `rayos-image KERNEL CONFIGURATION BIOS_IMAGE UEFI_IMAGE`, called by `cargo xtask image`. The configuration is
//! stored as `rayos.cfg` on the boot partition. The patched loader passes that file to the kernel in place of the
//! upstream loader's `ramdisk`. The file name of KERNEL becomes the label of the boot partition.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use bootloader::DiskImageBuilder;
use bootloader_boot_config::{BootConfig, LevelFilter};

const CONFIGURATION_NAME: &str = "rayos.cfg";

fn main() -> ExitCode {
    match build(std::env::args_os().skip(1).map(PathBuf::from).collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rayos-image: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn build(arguments: Vec<PathBuf>) -> anyhow::Result<()> {
    let [kernel, configuration, bios_image, uefi_image]: [PathBuf; 4] = arguments
        .try_into()
        .map_err(|_| anyhow!("usage: rayos-image KERNEL CONFIGURATION BIOS_IMAGE UEFI_IMAGE"))?;
    let mut builder = DiskImageBuilder::new(kernel);
    builder.set_file(CONFIGURATION_NAME.to_string(), configuration);
    builder.set_boot_config(&loader_behaviour());
    builder
        .create_bios_image(&bios_image)
        .context("the BIOS image was not made")?;
    builder
        .create_uefi_image(&uefi_image)
        .context("the UEFI image was not made")
}

/// The boot loader's logging and display settings.
fn loader_behaviour() -> BootConfig {
    // Do not request a minimum resolution: the UEFI stage would pick the *last* sufficiently large mode in the
    // firmware's list (2560x1600 in OVMF) instead of the one that suits the screen. The BIOS stage chooses its own
    // resolution.
    let mut behaviour = BootConfig::default();
    // Hide the loader's progress messages, which add noise and boot time. Warnings and errors must still appear on both
    // the screen and the serial port.
    behaviour.log_level = LevelFilter::Warn;
    behaviour.frame_buffer_logging = true;
    behaviour.serial_logging = true;
    behaviour
}
