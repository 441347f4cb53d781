//! The settings of a VM, such as `mem=128M kernel=vmlinuz`.

use crate::workloads::name::{self, NAME_BYTES_MAX, Name};
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use rayos_base::digest::parse_hex;
use rayos_base::failure::{Failure, excerpt};
use rayos_base::options::{self, OptionSpec};
use rayos_base::quantity::parse_size;
use rayos_platform::memory::guest::{BYTES_MAX, PAGE_BYTES};
use rayos_service_spec::VmSpec;
use rayos_vmm::COMMAND_LINE_MAX;
use rayos_vmm::devices::VmDeviceKind;
use rayos_vmm::devices::disk_request::SECTOR_BYTES;
use rayos_vmm::devices::gpu::SIDE_PIXELS_MAX;
use rayos_volumes::BLOCK_BYTES;

const MEMORY_DEFAULT: usize = 128 << 20;
const MEMORY_BYTES: RangeInclusive<usize> = 8 << 20..=BYTES_MAX;
const SECTOR_SIZES: [usize; 2] = [SECTOR_BYTES, BLOCK_BYTES];
const SIDE_PIXELS: RangeInclusive<u16> = 64..=SIDE_PIXELS_MAX as u16;
/// Maximum number of vCPUs. The limit comes from the I/O APIC, whose destinations have one bit per vCPU.
pub(super) const PROCESSORS_MAX: usize = 8;
const COMMAND_LINE_DEFAULT: &str = "console=ttyS0";

pub const OPTIONS: &[OptionSpec<VmSpec>] = choices! { it, word;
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
        "512 or 4096" => it.sector_bytes = Some(word.parse().ok().filter(|it| SECTOR_SIZES.contains(it))?);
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
    pub spec: VmSpec,
    /// Whether the scheduler starts, migrates and deletes the VM.
    pub is_scheduled: bool,
    /// Whether the VM runs Linux containers. `is_scheduled` is then set, too.
    pub is_sandbox: bool,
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
    MEMORY_BYTES.contains(&bytes).then_some(bytes)
}

fn parse_mac(word: &str) -> Option<[u8; 6]> {
    let mut address = [0; 6];
    let is_complete = parse_hex(&word.replace(':', ""), &mut address)?.len() == 6;
    (is_complete && address[0] & 1 == 0).then_some(address)
}

fn parse_display(word: &str) -> Option<(u16, u16)> {
    let side = |word: &str| word.parse().ok().filter(|it| SIDE_PIXELS.contains(it));
    let (width, height) = word.split_once('x')?;
    Some((side(width)?, side(height)?))
}

/// Applies one option, such as `mem=128M`, to `spec`.
pub(super) fn apply_option(spec: &mut VmSpec, word: &str) -> Result<(), Failure> {
    options::parse_options(&[word], &[OPTIONS], spec)?;
    match options::split_option(word) {
        ("zone=", zone) => spec.spell("parent=", zone),
        (name, value) => spec.spell(name, value),
    }
    Ok(())
}

impl VmSettings {
    pub fn parse(name: &str, options: &[impl AsRef<str>]) -> Result<Self, Failure> {
        let name = parse_name(name)?;
        let mut spec = VmSpec {
            memory_bytes: MEMORY_DEFAULT,
            command_line: COMMAND_LINE_DEFAULT.into(),
            processors: 1,
            ..VmSpec::default()
        };
        for word in options {
            apply_option(&mut spec, word.as_ref())?;
        }

        if spec.kernel.is_empty() && spec.volume.is_empty() {
            return Err(Failure::malformed(format_args!(
                "nothing to boot; add --disk VOLUME or --kernel FILE"
            )));
        }
        if spec.kernel.is_empty()
            && (!spec.initrd.is_empty() || spec.command_line != COMMAND_LINE_DEFAULT)
        {
            return Err(Failure::malformed(format_args!(
                "--initrd and --cmdline need --kernel"
            )));
        }
        Ok(Self {
            name,
            spec,
            ..Self::default()
        })
    }

    /// Returns the settings of a scheduled VM. Checks the numbers in `spec`, because another node has written the plan.
    pub(super) fn scheduled(name: &str, spec: VmSpec) -> Result<Self, Failure> {
        let is_valid = MEMORY_BYTES.contains(&spec.memory_bytes)
            && spec.memory_bytes.is_multiple_of(PAGE_BYTES)
            && (1..=PROCESSORS_MAX).contains(&spec.processors)
            && spec
                .sector_bytes
                .is_none_or(|it| SECTOR_SIZES.contains(&it))
            && spec
                .display
                .is_none_or(|(x, y)| SIDE_PIXELS.contains(&x) && SIDE_PIXELS.contains(&y))
            && spec.command_line.len() <= COMMAND_LINE_MAX;
        if !is_valid {
            return Err("the plan has an invalid specification for this machine".into());
        }
        Ok(Self {
            name: parse_name(name)?,
            spec,
            is_scheduled: true,
            is_sandbox: false,
        })
    }

    const fn disk_count(&self) -> usize {
        if self.spec.volume.is_empty() {
            0
        } else if self.spec.has_seed {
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
        match (disk, self.spec.sector_bytes) {
            (0, Some(bytes)) => bytes,
            (0, None) if !self.spec.kernel.is_empty() => BLOCK_BYTES,
            _ => SECTOR_BYTES,
        }
    }

    pub fn devices(&self) -> Vec<VmDeviceKind> {
        let has = |kind: &VmDeviceKind| match kind {
            VmDeviceKind::Network => self.is_sandbox || !self.spec.port.is_empty(),
            VmDeviceKind::Gpu | VmDeviceKind::Keyboard => self.spec.display.is_some(),
            VmDeviceKind::Vsock => self.is_sandbox,
            VmDeviceKind::Console => !self.is_sandbox,
            _ => kind.disk_index().is_none_or(|it| it < self.disk_count()),
        };
        VmDeviceKind::ALL.into_iter().filter(has).collect()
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
        assert_eq!(
            (&*settings.spec.kernel, &*settings.spec.initrd),
            ("vmlinuz", "a/b")
        );
        assert_eq!(settings.spec.memory_bytes, 256 << 20);
        assert_eq!(settings.spec.command_line, "quiet x=1");
        let short = VmSettings::parse("web", &["kernel=k", "mem=64M"]).expect("they are valid");
        assert_eq!(short.spec.memory_bytes, 64 << 20);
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
