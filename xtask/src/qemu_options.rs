//! The command line options that describe a machine.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::bail;

use crate::doctor::Purpose;
use crate::kernel::BuildProfile;
use crate::outcome::UserError;
use crate::qemu::devices::{self, NetBackend};
use crate::qemu::{Boot, Platform, QemuConfig, TpmInterface, persistent_disk, tpm};
use crate::workspace;

/// QEMU arguments that advance the guest clock by one nanosecond per instruction.
pub const ICOUNT_ARGS: [&str; 2] = ["-icount", "shift=0,sleep=on"];

#[derive(clap::Args, Clone, Debug)]
pub struct MachineOptions {
    /// How to load the kernel
    #[arg(long, value_enum, default_value = "pvh")]
    pub boot: Boot,

    /// Number of cores
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=255))]
    pub smp: u32,

    /// Memory in MiB; the default is 256, or what the program of --app needs
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(16..))]
    pub mem: Option<u32>,

    /// Kernel settings, as in 'keymap=de log=debug'
    #[arg(long, value_name = "SETTINGS", default_value = "")]
    pub cmdline: String,

    /// File with kernel settings; --cmdline overrides them
    #[arg(long, value_name = "FILE")]
    pub initrd: Option<PathBuf>,

    /// Machine type
    #[arg(long, value_enum, default_value = "q35")]
    pub machine: Platform,

    /// Network: user, none, tap=NAME or socket=FILE
    #[arg(long, value_name = "NET", default_value = "user")]
    pub net: NetOption,

    /// MAC address of the network card
    #[arg(long, value_name = "ADDRESS", default_value = devices::DEFAULT_MAC_ADDRESS)]
    pub mac: String,

    /// Raw disk image to use instead of the default one below target/
    #[arg(long, value_name = "FILE")]
    pub disk: Option<PathBuf>,

    /// Add a TPM with this interface
    #[arg(long, value_enum, value_name = "INTERFACE")]
    pub tpm: Option<TpmInterface>,

    /// Directory with the TPM's state, instead of the default one below target/
    #[arg(long, value_name = "DIR", requires = "tpm")]
    pub tpm_state: Option<PathBuf>,

    /// Boot the optimised kernel, as images and benchmarks do
    #[arg(long)]
    pub release: bool,

    /// Advance the machine's clock by 1 ns per instruction, so that host load does not affect measurements
    #[arg(long)]
    pub count_instructions: bool,

    /// Start without network, disk, display, keyboard, console and entropy devices
    #[arg(long)]
    pub no_devices: bool,

    /// Show QEMU's command line and the socket of the second console
    #[arg(long)]
    pub verbose: bool,
}

/// The value of `--net`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetOption(Option<NetBackend>);

impl FromStr for NetOption {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let backend = match text.split_once('=') {
            None if text == "user" => Some(NetBackend::User),
            None if text == "none" => None,
            Some(("tap", name)) if !name.is_empty() => Some(NetBackend::Tap(name.to_string())),
            Some(("socket", path)) if !path.is_empty() => Some(NetBackend::Stream(path.into())),
            _ => return Err("must be user, none, tap=NAME or socket=FILE".to_string()),
        };
        Ok(NetOption(backend))
    }
}

impl MachineOptions {
    /// What this machine needs tools for. Fails if the options conflict, so that nothing is installed in vain.
    pub fn purposes(&self) -> anyhow::Result<Vec<Purpose>> {
        if let Some(problem) = self.bare_machine().validation_error() {
            bail!(UserError(problem));
        }
        let mut purposes = vec![Purpose::Build, Purpose::Run];
        if self.boot == Boot::Uefi {
            purposes.push(Purpose::Uefi);
        }
        if self.tpm.is_some() {
            purposes.push(Purpose::Tpm);
        }
        Ok(purposes)
    }

    /// The machine without devices.
    pub fn bare_machine(&self) -> QemuConfig {
        let mut config = QemuConfig::new(self.boot)
            .cores(self.smp)
            .memory_mib(self.mem.unwrap_or(256))
            .platform(self.machine);
        config.initrd = self.initrd.clone();
        config.build = if self.release {
            BuildProfile::Release
        } else {
            BuildProfile::Quick
        };
        if self.count_instructions {
            config = config.qemu_args(&ICOUNT_ARGS);
        }
        config.setting(&self.cmdline)
    }

    /// Returns the machine's configuration, including the TPM and those default devices that the options and machine
    /// type allow.
    pub fn machine_with_devices(&self) -> anyhow::Result<QemuConfig> {
        let mut config = self.bare_machine();
        if let Some(interface) = self.tpm {
            config = with_tpm(config, interface, self.tpm_state.as_deref())?;
        }

        if self.no_devices {
            return Ok(config);
        }
        if self.machine == Platform::Microvm {
            if self.verbose {
                eprintln!("microvm has no slots for devices; starting without them");
            }
            return Ok(config);
        }

        let disk = match &self.disk {
            Some(path) if !path.exists() => bail!(
                "there is no {0}; make an empty disk with: truncate -s 4G {0}",
                path.display()
            ),
            Some(path) => path.clone(),
            None => {
                let disk =
                    persistent_disk::lock_unused_image(&workspace::cache_root().join("disks"))?;
                config.held.push(disk.lock);
                disk.image
            }
        };

        config
            .virtio
            .extend(devices::defaults(self.net.0.clone(), &self.mac, &disk));
        Ok(config)
    }
}

/// Adds a TPM with the given state directory, or else the first free persistent one.
pub fn with_tpm(
    mut config: QemuConfig,
    interface: TpmInterface,
    state: Option<&Path>,
) -> anyhow::Result<QemuConfig> {
    let state = match state {
        // swtpm may have a different working directory.
        Some(state) => std::path::absolute(state)?,
        None => {
            let (state, lock) = tpm::lock_unused_state(&workspace::cache_root().join("tpm"))?;
            config.held.push(lock);
            state
        }
    };
    Ok(config.tpm(interface, &state))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_named_by_its_kind() {
        assert_eq!("none".parse(), Ok(NetOption(None)));
        assert_eq!(
            "tap=t0".parse(),
            Ok(NetOption(Some(NetBackend::Tap("t0".to_string()))))
        );
        assert_eq!(
            "socket=/s".parse(),
            Ok(NetOption(Some(NetBackend::Stream("/s".into()))))
        );
        for text in ["", "tap", "tap=", "users", "bridge=b"] {
            assert!(text.parse::<NetOption>().is_err(), "{text}");
        }
    }
}
