//! The settings of a VM, such as `mem=128M kernel=vmlinuz`.

use crate::workloads::name::{self, NAME_BYTES_MAX, Name};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::failure::{Failure, excerpt};
use rayos_base::options::{self, OptionSpec};
use rayos_base::quantity::parse_size;
use rayos_base::sort::IndirectSort;
use rayos_platform::memory::guest::{BYTES_MAX, PAGE_BYTES};
use rayos_vmm::COMMAND_LINE_MAX;
use rayos_vmm::devices::VmDeviceKind;
use rayos_vmm::devices::disk_request::SECTOR_BYTES;
use rayos_vmm::devices::gpu::SIDE_PIXELS_MAX;
use rayos_volumes::BLOCK_BYTES;

const MEMORY_DEFAULT: usize = 128 << 20;
const MEMORY_MIN: usize = 8 << 20;
/// Maximum number of vCPUs. The limit comes from the I/O APIC, whose destinations have one bit per vCPU.
pub(super) const PROCESSORS_MAX: usize = 8;
const COMMAND_LINE_DEFAULT: &str = "console=ttyS0";

pub const OPTIONS: &[OptionSpec<VmSettings>] = choices! { it, word;
    "--kernel FILE" as "kernel=" "the Linux kernel to boot",
        "a file" => it.kernel = word.into();
    "--initrd FILE" as "initrd=" "its initial RAM disk",
        "a file" => it.initrd = word.into();
    "--memory SIZE" as "mem=" "at least 8M; by default 128M",
        "a size from 8M to 4096G" => it.memory_bytes = parse_memory(word)?;
    "--cpus COUNT" as "cpus=" "from 1 to 8",
        "1 to 8" => it.processors = word.parse().ok().filter(|it| (1..=PROCESSORS_MAX).contains(it))?;
    "--disk VOLUME" as "disk=" "use a volume as its disk",
        "a volume" => it.volume = word.into();
    "--sector-size BYTES" as "sector=" "512 or 4096; by default 4096 with --kernel",
        "512 or 4096" => it.sector_bytes = Some(word.parse().ok().filter(|it| [SECTOR_BYTES, BLOCK_BYTES].contains(it))?);
    "--seed on" as "seed=" "the volume ends with cloud-init's disk; set by --image",
        "on" => it.has_seed = (word == "on").then_some(true)?;
    "--network NETWORK" as "net=" "a virtual network, a card such as eth0, or uplink",
        "a network port" => it.port = word.into();
    "--mac ADDRESS" as "mac=" "its MAC address",
        "a unicast MAC address" => it.mac = Some(parse_mac(word)?);
    "--display WIDTHxHEIGHT" as "display=" "give it a screen",
        "WIDTHxHEIGHT, each from 64 to 2048" => it.display = Some(parse_display(word)?);
    "--zone ZONE" as "zone=" "inherit the rules of a zone; see help scalability",
        "a zone" => it.parent = word.into();
    "--parent NAME" as "parent=" "inherit the rules of another virtual machine",
        "a virtual machine" => it.parent = word.into();
    "--cmdline TEXT" as "cmdline=" "the kernel's command line; by default console=ttyS0",
        "at most 2047 bytes" => it.command_line = (word.len() <= COMMAND_LINE_MAX).then(|| word.into())?;
};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VmSettings {
    pub name: Name,
    /// Empty if the VM boots from its disk.
    pub kernel: String,
    /// The file that holds the initial RAM disk, or empty if there is none.
    pub initrd: String,
    pub memory_bytes: usize,
    /// The volume that backs the disk; empty if there is none.
    pub volume: String,
    /// The logical sector size of the disk that `volume` backs, or `None` for the default.
    pub sector_bytes: Option<usize>,
    /// Whether the end of `volume` holds the seed: the data from which cloud-init configures the guest. The guest sees
    /// the seed as a second, read-only disk. The seed shares the volume so that every clone, snapshot and migration
    /// includes it.
    pub has_seed: bool,
    /// The virtual network, or the node's network card (such as `eth0` or `uplink`), to which the VM is connected.
    /// Empty if the VM has no network.
    pub port: String,
    pub command_line: String,
    pub processors: usize,
    pub mac: Option<[u8; 6]>,
    pub display: Option<(u16, u16)>,
    /// The zone (a named group of VMs) or the other VM from which this VM inherits its rules for capabilities, quotas
    /// and packet filters. Empty if there is none.
    pub parent: String,
    /// Whether the scheduler starts, migrates and deletes the VM.
    pub is_scheduled: bool,
    /// Whether the VM runs Linux containers. `is_scheduled` is then set, too.
    pub is_sandbox: bool,
    /// These settings as option words, such as `mem=128M`, from which `parse` can rebuild them. The words are sorted,
    /// so that the order in which a user gave them does not affect comparisons.
    pub options: Vec<String>,
}

pub fn parse_name(word: &str) -> Result<Name, Failure> {
    name::parse(word).ok_or_else(|| {
        Failure::malformed(format_args!(
            "invalid name \"{}\"; use at most {NAME_BYTES_MAX} letters, digits, - or _",
            excerpt(word)
        ))
    })
}

/// Parses a size. A number without a unit is in MiB.
pub fn size_or_mib(word: &str) -> Option<usize> {
    let unit = if word.bytes().all(|byte| byte.is_ascii_digit()) {
        1 << 20
    } else {
        1
    };
    usize::try_from(parse_size(word)?).ok()?.checked_mul(unit)
}

fn parse_memory(word: &str) -> Option<usize> {
    let bytes = size_or_mib(word)? / PAGE_BYTES * PAGE_BYTES;
    (MEMORY_MIN..=BYTES_MAX).contains(&bytes).then_some(bytes)
}

fn parse_mac(word: &str) -> Option<[u8; 6]> {
    let mut address = [0; 6];
    let is_complete = parse_hex(&word.replace(':', ""), &mut address)?.len() == 6;
    (is_complete && address[0] & 1 == 0).then_some(address)
}

fn parse_display(word: &str) -> Option<(u16, u16)> {
    let sides = 64..=SIDE_PIXELS_MAX as u16;
    let side = |word: &str| word.parse().ok().filter(|it| sides.contains(it));
    let (width, height) = word.split_once('x')?;
    Some((side(width)?, side(height)?))
}

impl VmSettings {
    pub fn parse(name: &str, options: &[impl AsRef<str>]) -> Result<Self, Failure> {
        let mut settings = Self {
            name: parse_name(name)?,
            memory_bytes: MEMORY_DEFAULT,
            command_line: COMMAND_LINE_DEFAULT.into(),
            processors: 1,
            ..Self::default()
        };
        for word in options.iter().map(AsRef::as_ref) {
            settings.apply_option(word)?;
        }
        if settings.kernel.is_empty() && settings.volume.is_empty() {
            return Err(Failure::malformed(format_args!(
                "nothing to boot; add --disk VOLUME or --kernel FILE"
            )));
        }
        if settings.kernel.is_empty()
            && (!settings.initrd.is_empty() || settings.command_line != COMMAND_LINE_DEFAULT)
        {
            return Err(Failure::malformed(format_args!(
                "--initrd and --cmdline need --kernel"
            )));
        }
        Ok(settings)
    }

    const fn disk_count(&self) -> usize {
        if self.volume.is_empty() {
            0
        } else if self.has_seed {
            2
        } else {
            1
        }
    }

    /// Returns the logical sector size of disk number `disk`. Only disk 0 can have a configured size. Its default is
    /// 4096 bytes if the VM boots with `--kernel`, and otherwise 512 bytes, the only size that a BIOS boots from. Other
    /// disks always use 512 bytes. The defaults must never change, because the partition tables on existing disks count
    /// in sectors.
    pub const fn sector_bytes_of(&self, disk: usize) -> usize {
        match (disk, self.sector_bytes) {
            (0, Some(bytes)) => bytes,
            (0, None) if !self.kernel.is_empty() => BLOCK_BYTES,
            _ => SECTOR_BYTES,
        }
    }

    pub fn devices(&self) -> Vec<VmDeviceKind> {
        let has = |kind: &VmDeviceKind| match kind {
            VmDeviceKind::Network => self.is_sandbox || !self.port.is_empty(),
            VmDeviceKind::Gpu | VmDeviceKind::Keyboard => self.display.is_some(),
            VmDeviceKind::Vsock => self.is_sandbox,
            VmDeviceKind::Console => !self.is_sandbox,
            _ => kind.disk_index().is_none_or(|it| it < self.disk_count()),
        };
        VmDeviceKind::ALL.into_iter().filter(has).collect()
    }

    /// Assigns a random, locally administered MAC address.
    pub fn assign_mac(&mut self, random: [u8; 4]) {
        let mut mac = [0x52, 0x59, 0, 0, 0, 0];
        mac[2..].copy_from_slice(&random);
        self.mac = Some(mac);
        self.record("mac=", Hex(&mac));
    }

    pub fn set_parent(&mut self, parent: &str) {
        self.parent = parent.into();
        self.record("parent=", parent);
    }

    pub fn set_volume(&mut self, volume: &str) {
        self.volume = volume.into();
        self.record("disk=", volume);
    }

    pub fn apply_option(&mut self, word: &str) -> Result<(), Failure> {
        options::parse_options(&[word], &[OPTIONS], self)?;
        match options::split_option(word) {
            ("zone=", zone) => self.record("parent=", zone),
            (name, value) => self.record(name, value),
        }
        Ok(())
    }

    /// Stores the option `name` (such as `mac=`) with `value` in `options`, replacing any earlier value.
    fn record(&mut self, name: &str, value: impl Display) {
        self.options.retain(|it| !it.starts_with(name));
        self.options.push(format!("{name}{value}"));
        self.options.sort_indirect();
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
            "mem=4097G",
            "mem=x",
            "kernel=",
            "disk",
            "speed=9",
            "cpus=0",
            "sector=1024",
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
        assert!(VmSettings::parse("web", &["disk=d", "cmdline=quiet"]).is_err());
        assert!(VmSettings::parse("a b", &["kernel=k"]).is_err());
    }
}
