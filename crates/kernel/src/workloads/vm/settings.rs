//! The settings of a VM, such as `mem=128M kernel=vmlinuz`.

use super::devices::VmDeviceKind;
use super::devices::gpu::SIDE_MAX;
use super::linux::COMMAND_LINE_MAX;
use crate::workloads::name::{self, NAME_BYTES_MAX, Name};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::failure::{Failure, shown};
use rayos_base::quantity::Quantity;
use rayos_base::unit::Unit;
use rayos_platform::memory::guest::{BYTES_MAX, PAGE_BYTES};

const MEMORY_DEFAULT: usize = 128 << 20;
const MEMORY_MIN: usize = 8 << 20;
/// An I/O APIC destination has one bit per vCPU.
const PROCESSORS_MAX: usize = 8;
const COMMAND_LINE_DEFAULT: &str = "console=ttyS0";

pub const OPTIONS: [&str; 11] = [
    "kernel=", "initrd=", "mem=", "cpus=", "disk=", "net=", "mac=", "display=", "zone=", "parent=",
    "cmdline=",
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VmSettings {
    pub name: Name,
    pub kernel: String,
    /// Empty if there is none.
    pub initrd: String,
    pub memory_bytes: usize,
    /// The volume that backs the disk; empty if there is none.
    pub volume: String,
    /// The NIC that the VM shares; empty if it has no network.
    pub port: String,
    pub command_line: String,
    pub processors: usize,
    pub mac: Option<[u8; 6]>,
    pub display: Option<(u16, u16)>,
    /// The zone or VM to inherit rules from; empty if there is none.
    pub parent: String,
    /// Whether the scheduler starts, migrates and deletes the VM.
    pub is_scheduled: bool,
    /// The options from which `parse` rebuilds these settings.
    pub options: Vec<String>,
}

pub fn parse_name(word: &str) -> Result<Name, Failure> {
    name::parse(word).ok_or_else(|| {
        Failure::malformed(format_args!(
            "invalid name \"{}\"; use at most {NAME_BYTES_MAX} letters, digits, - or _",
            shown(word)
        ))
    })
}

/// A number without a unit is MiB.
pub fn parse_size(word: &str) -> Option<usize> {
    let unit = if word.bytes().all(|byte| byte.is_ascii_digit()) {
        1 << 20
    } else {
        1
    };
    usize::try_from(Quantity::parse(word, Unit::Bytes)?.whole()?)
        .ok()?
        .checked_mul(unit)
}

impl VmSettings {
    pub fn parse(name: &str, options: &[impl AsRef<str>]) -> Result<Self, Failure> {
        let mut settings = Self {
            name: parse_name(name)?,
            kernel: String::new(),
            initrd: String::new(),
            volume: String::new(),
            memory_bytes: MEMORY_DEFAULT,
            port: String::new(),
            command_line: COMMAND_LINE_DEFAULT.into(),
            processors: 1,
            mac: None,
            display: None,
            parent: String::new(),
            is_scheduled: false,
            options: Vec::new(),
        };
        for word in options.iter().map(AsRef::as_ref) {
            settings.set(word).ok_or_else(|| {
                Failure::malformed(format_args!("invalid \"{}\"; see help vm", shown(word)))
            })?;
        }
        if settings.kernel.is_empty() {
            return Err(Failure::malformed(format_args!(
                "kernel=FILE is missing: a Linux kernel on the exchange partition"
            )));
        }
        Ok(settings)
    }

    pub fn devices(&self) -> Vec<VmDeviceKind> {
        let has = |kind: &VmDeviceKind| match kind {
            VmDeviceKind::Network => !self.port.is_empty(),
            VmDeviceKind::Disk => !self.volume.is_empty(),
            VmDeviceKind::Gpu | VmDeviceKind::Keyboard => self.display.is_some(),
            VmDeviceKind::Console | VmDeviceKind::Entropy | VmDeviceKind::Balloon => true,
        };
        VmDeviceKind::ALL.into_iter().filter(has).collect()
    }

    /// Assigns a random, locally administered MAC address.
    pub fn assign_mac(&mut self, random: [u8; 4]) {
        self.set(&format!("mac=5259{}", Hex(&random)));
    }

    pub fn set(&mut self, word: &str) -> Option<()> {
        let (key, value) = word
            .split_once('=')
            .filter(|(_, value)| !value.is_empty())?;
        match key {
            "kernel" => self.kernel = value.into(),
            "initrd" => self.initrd = value.into(),
            "disk" => self.volume = value.into(),
            "net" => self.port = value.into(),
            "cmdline" if value.len() <= COMMAND_LINE_MAX => self.command_line = value.into(),
            "cpus" => {
                self.processors = value
                    .parse()
                    .ok()
                    .filter(|it| (1..=PROCESSORS_MAX).contains(it))?
            }
            "parent" => self.parent = value.into(),
            "zone" => return self.set(&format!("parent={value}")),
            "mac" => {
                let address: [u8; 6] = parse_hex(&value.replace(':', ""), &mut [0; 6])?
                    .try_into()
                    .ok()?;
                self.mac = Some((address[0] & 1 == 0).then_some(address)?);
            }
            "display" => {
                let side = |word: &str| {
                    word.parse()
                        .ok()
                        .filter(|it| (64..=SIDE_MAX as u16).contains(it))
                };
                let (width, height) = value.split_once('x')?;
                self.display = Some((side(width)?, side(height)?));
            }
            "mem" => {
                let bytes = parse_size(value)?;
                self.memory_bytes = Some(bytes / PAGE_BYTES * PAGE_BYTES)
                    .filter(|it| (MEMORY_MIN..=BYTES_MAX).contains(it))?;
            }
            _ => return None,
        }
        self.options
            .retain(|it| !it.starts_with(&word[..=key.len()]));
        self.options.push(word.into());
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_options() {
        let options = [
            "kernel=vmlinuz",
            "initrd=a/b",
            "mem=256",
            "cmdline=quiet x=1",
        ];
        let settings = VmSettings::parse("web", &options).expect("they are valid");
        assert_eq!((&*settings.kernel, &*settings.initrd), ("vmlinuz", "a/b"));
        assert_eq!(settings.memory_bytes, 256 << 20);
        assert_eq!(settings.command_line, "quiet x=1");
        let short = VmSettings::parse("web", &["kernel=k", "mem=64M"]).expect("they are valid");
        assert_eq!(short.memory_bytes, 64 << 20);
    }

    #[test]
    fn rejects_invalid_options() {
        for word in [
            "mem=1",
            "mem=4G",
            "mem=x",
            "kernel=",
            "disk",
            "speed=9",
            "cpus=0",
            "mac=01:00:00:00:00:01",
            "display=9999x64",
            "mem=99999999999999999",
        ] {
            assert!(
                VmSettings::parse("web", &["kernel=k", word]).is_err(),
                "{word}"
            );
        }
        assert!(VmSettings::parse("web", &["mem=64"]).is_err());
        assert!(VmSettings::parse("a b", &["kernel=k"]).is_err());
    }
}
