//! The options that the init applies, with Docker's syntax and defaults.
//!
//! The *init* is RayOS's process 1 in the sandbox that runs the containers.

use crate::NetworkMount;
use crate::process::SIGTERM;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;
use serde::{Deserialize, Serialize};

/// The default of `nofile`, and the most that Linux allows (`fs.nr_open`).
pub const OPEN_FILES_MAX: u64 = 1 << 20;
/// The devices that a container may ask for, with their minor numbers. The Linux of its sandbox provides them without
/// any hardware, as miscellaneous devices.
pub const VIRTUAL_DEVICES: [(&str, u32); 2] = [("/dev/net/tun", 200), ("/dev/fuse", 229)];
/// Docker's default capabilities, as `/proc/self/status` shows them.
const CAPABILITIES_DEFAULT: u64 = 0xa804_25fb;
const CAPABILITIES_ALL: u64 = u64::MAX;
/// `IPC_LOCK`, `SYS_NICE` and `SYS_RESOURCE`. Adding them does not make a container privileged, because they give no
/// access to other containers in the same sandbox.
const CAPABILITIES_HARMLESS: u64 = (1 << 14) | (1 << 23) | (1 << 24);
const NAMESPACED_SYSCTLS: &str = "net/ fs/mqueue/ kernel/msg kernel/sem kernel/shm";
/// The names of Linux's capabilities, in the order of their numbers, from 0.
const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP \
    LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO \
    SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE \
    AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF \
    CHECKPOINT_RESTORE";
/// The names of the resources of setrlimit(2), in the order of their numbers, from 0.
const RESOURCES: &str = "cpu fsize data stack core rss nproc nofile memlock as locks sigpending msgqueue nice rtprio rttime";
/// The names of Linux's signals, in the order of their numbers, from 1.
const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP \
    TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";
const SIGRTMIN: i32 = 34;
const SIGRTMAX: i32 = 64;
// From linux/mount.h.
const MS_RDONLY: u32 = 1;
const MS_NOSUID: u32 = 2;
const MS_NODEV: u32 = 4;
const MS_NOEXEC: u32 = 8;
const MS_NOATIME: u32 = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinuxOptions {
    pub tmpfs_mounts: Vec<TmpfsMount>,
    pub shm_bytes: u64,
    pub ulimits: Vec<Ulimit>,
    pub added_capabilities: u64,
    pub dropped_capabilities: u64,
    /// Paths below `/proc/sys`, and their values.
    pub sysctls: Vec<(String, String)>,
    /// More entries of `/etc/hosts`. `None` stands for the gateway.
    pub hosts: Vec<(String, Option<IpAddr>)>,
    /// The lines `search` and `options` of `/etc/resolv.conf`.
    pub dns_search: Vec<String>,
    pub dns_options: Vec<String>,
    /// More supplementary groups, as names or numbers.
    pub groups: Vec<String>,
    pub has_read_only_root: bool,
    pub forbids_new_privileges: bool,
    /// The time between the stop signal and SIGKILL.
    pub grace_seconds: u64,
    /// Docker's `--privileged`: all capabilities and `VIRTUAL_DEVICES`, and a writable `/proc/sys` and `/sys`.
    pub has_all_privileges: bool,
    /// Paths from `VIRTUAL_DEVICES`.
    pub devices: Vec<String>,
    /// Whether the container sees the modules of its Linux in `/lib/modules`.
    pub has_modules: bool,
    pub network_mounts: Vec<NetworkMount>,
    /// Where the container has the Docker socket.
    pub docker_socket: Option<String>,
    /// Docker's `--init`: whether the container's process 1 is a small helper that runs the command as its child and
    /// reaps zombie processes.
    pub has_init: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TmpfsMount {
    pub path: String,
    /// The flags of mount(2).
    pub flags: u32,
    /// The options of tmpfs(5).
    pub options: Vec<String>,
}

/// The arguments of setrlimit(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    pub resource: u32,
    pub soft: u64,
    pub hard: u64,
}

impl Default for LinuxOptions {
    fn default() -> Self {
        Self {
            tmpfs_mounts: Vec::new(),
            shm_bytes: 64 << 20,
            ulimits: Vec::new(),
            added_capabilities: 0,
            dropped_capabilities: 0,
            sysctls: Vec::new(),
            hosts: Vec::new(),
            dns_search: Vec::new(),
            dns_options: Vec::new(),
            groups: Vec::new(),
            has_read_only_root: false,
            forbids_new_privileges: false,
            grace_seconds: 10,
            has_all_privileges: false,
            devices: Vec::new(),
            has_modules: false,
            network_mounts: Vec::new(),
            docker_socket: None,
            has_init: false,
        }
    }
}

impl LinuxOptions {
    /// Returns the container's capability bounding set. With `--cap-add ALL`, that is every capability except the
    /// dropped ones. Otherwise it is Docker's defaults, minus the dropped capabilities, plus the added ones.
    pub const fn capabilities(&self) -> u64 {
        match (self.added_capabilities, self.dropped_capabilities) {
            _ if self.has_all_privileges => CAPABILITIES_ALL,
            (CAPABILITIES_ALL, dropped) => !dropped,
            (added, dropped) => (CAPABILITIES_DEFAULT & !dropped) | added,
        }
    }

    /// Whether the options let the container affect the rest of its sandbox: through extra capabilities, a sysctl that
    /// is not namespaced, a tmpfs that allows device files, or a device or file server that Linux must trust.
    pub fn is_privileged(&self) -> bool {
        let is_namespaced = |key: &str| NAMESPACED_SYSCTLS.split(' ').any(|it| key.starts_with(it));
        self.capabilities() & !(CAPABILITIES_DEFAULT | CAPABILITIES_HARMLESS) != 0
            || self.sysctls.iter().any(|(key, _)| !is_namespaced(key))
            || self.tmpfs_mounts.iter().any(|it| it.flags & MS_NODEV == 0)
            || !self.devices.is_empty()
            || !self.network_mounts.is_empty()
    }
}

/// Each entry holds a flag, the option of mount(8) that sets it, and the option that clears it.
const MOUNT_FLAGS: [(u32, &str, &str); 5] = [
    (MS_RDONLY, "ro", "rw"),
    (MS_NOSUID, "nosuid", "suid"),
    (MS_NODEV, "nodev", "dev"),
    (MS_NOEXEC, "noexec", "exec"),
    (MS_NOATIME, "noatime", "relatime"),
];
/// The flags that Docker gives a tmpfs by default.
const TMPFS_FLAGS: u32 = MS_NOSUID | MS_NODEV | MS_NOEXEC;

impl TmpfsMount {
    /// Returns a mount with Docker's default flags, or `None` if `path` cannot be a mount point.
    pub fn new(
        path: &str,
        is_read_only: bool,
        size_bytes: Option<u64>,
        mode: Option<u32>,
    ) -> Option<Self> {
        let path = path.trim_end_matches('/');
        let has_dots = path.split('/').any(|it| matches!(it, "." | ".."));
        if !path.starts_with('/') || has_dots {
            return None;
        }

        let mut options = Vec::new();
        options.extend(size_bytes.map(|it| format!("size={it}")));
        options.extend(mode.map(|it| format!("mode={it:o}")));
        Some(Self {
            path: path.into(),
            flags: TMPFS_FLAGS | if is_read_only { MS_RDONLY } else { 0 },
            options,
        })
    }

    /// Parses `PATH[:OPTION,...]`.
    pub fn parse(text: &str) -> Option<Self> {
        let (path, options) = text.split_once(':').unwrap_or((text, ""));
        Self::with_options(path, options)
    }

    /// Returns a mount at `path` with `options`, which are separated by commas as for mount(8).
    pub fn with_options(path: &str, options: &str) -> Option<Self> {
        let mut mount = Self::new(path, false, None, None)?;
        for option in options.split_terminator(',') {
            let mut flags = MOUNT_FLAGS.into_iter();
            match flags.find(|(_, set, clear)| option == *set || option == *clear) {
                Some((flag, set, _)) if option == set => mount.flags |= flag,
                Some((flag, ..)) => mount.flags &= !flag,
                None => mount.options.push(tmpfs_option(option)?),
            }
        }
        Some(mount)
    }
}

impl fmt::Display for TmpfsMount {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut options = Vec::new();
        for (flag, set, clear) in MOUNT_FLAGS {
            if self.flags & flag != TMPFS_FLAGS & flag {
                options.push(if self.flags & flag == 0 { clear } else { set });
            }
        }
        options.extend(self.options.iter().map(String::as_str));

        formatter.write_str(&self.path)?;
        if !options.is_empty() {
            write!(formatter, ":{}", options.join(","))?;
        }
        Ok(())
    }
}

impl Ulimit {
    /// Returns the limit of the resource `name`, such as `nofile`. As in Docker, -1 means no limit.
    pub fn new(name: &str, soft: i64, hard: i64) -> Option<Self> {
        if soft < -1 || hard < -1 {
            return None;
        }
        let limit = Self {
            resource: position(RESOURCES, name)?,
            soft: soft.cast_unsigned(),
            hard: hard.cast_unsigned(),
        };
        let is_too_high = name == "nofile" && limit.hard > OPEN_FILES_MAX;
        (limit.soft <= limit.hard && !is_too_high).then_some(limit)
    }

    /// Parses `NAME=SOFT[:HARD]`.
    pub fn parse(text: &str) -> Option<Self> {
        let (name, limits) = text.split_once('=')?;
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        Self::new(name, soft.parse().ok()?, hard.parse().ok()?)
    }

    /// The name of the resource, such as `nofile`.
    pub fn name(&self) -> &'static str {
        let mut names = RESOURCES.split(' ');
        names.nth(self.resource as usize).unwrap_or_default()
    }
}

impl fmt::Display for Ulimit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}", self.name(), self.soft.cast_signed())?;
        if self.hard != self.soft {
            write!(formatter, ":{}", self.hard.cast_signed())?;
        }
        Ok(())
    }
}

/// Whether the text is words of letters, digits, `-` and `_`, with single dots between them.
pub fn is_dotted_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    text.split('.')
        .all(|word| !word.is_empty() && word.bytes().all(is_plain))
}

/// Returns the bit of a capability, or all bits for `ALL`.
pub fn capability_mask(text: &str) -> Option<u64> {
    let text = text.to_ascii_uppercase();
    match text.trim_start_matches("CAP_") {
        "ALL" => Some(CAPABILITIES_ALL),
        name => Some(1 << position(CAPABILITIES, name)?),
    }
}

/// Parses a signal's name or number. An empty text means SIGTERM.
pub fn signal_number(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.trim_start_matches("SIG");
    let offset = |text: &str| match text {
        "" => Some(0),
        _ => text.parse::<i8>().ok().map(i32::from),
    };
    let number = match name.split_at_checked(5) {
        _ if text.is_empty() => SIGTERM,
        Some(("RTMIN", rest)) => SIGRTMIN + offset(rest)?,
        Some(("RTMAX", rest)) => SIGRTMAX + offset(rest)?,
        _ => offset(name).or_else(|| Some(position(SIGNALS, name)? as i32 + 1))?,
    };
    (1..=SIGRTMAX).contains(&number).then_some(number)
}

fn position(names: &str, name: &str) -> Option<u32> {
    Some(names.split(' ').position(|it| it == name)? as u32)
}

/// Validates a tmpfs option of the form `KEY=VALUE`, and returns it in the spelling that Linux expects.
fn tmpfs_option(text: &str) -> Option<String> {
    let (key, value) = text.split_once('=')?;
    Some(match (key, value.strip_suffix('%')) {
        ("size", Some(percent)) => format!("size={}%", percent.parse::<u8>().ok()?),
        ("size" | "nr_inodes", None) => format!("{key}={}", binary_size(value)?),
        ("uid" | "gid", None) => format!("{key}={}", value.parse::<u32>().ok()?),
        ("mode", None) => format!("mode={:o}", u16::from_str_radix(value, 8).ok()?),
        _ => return None,
    })
}

/// Parses a size of up to 1 TiB. As in Docker, all units are binary: `1kb` is 1,024 bytes.
pub fn binary_size(text: &str) -> Option<u64> {
    const BYTES_MAX: f64 = (1_u64 << 40) as f64;
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit: u64 = match text[number.len()..].to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kb" | "kib" => 1 << 10,
        "m" | "mb" | "mib" => 1 << 20,
        "g" | "gb" | "gib" => 1 << 30,
        "t" | "tb" | "tib" => 1 << 40,
        _ => return None,
    };
    let bytes = number.trim_end().parse::<f64>().ok()? * unit as f64;
    (0.0..=BYTES_MAX).contains(&bytes).then_some(bytes as u64)
}
