//! The options that the init applies, with Docker's syntax and defaults.

use crate::process::SIGTERM;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use serde::{Deserialize, Serialize};

/// The default of `nofile`, and the most that Linux allows (`fs.nr_open`).
pub const OPEN_FILES_MAX: u64 = 1 << 20;
/// Docker's default capabilities, as `/proc/self/status` shows them.
const CAPABILITIES_DEFAULT: u64 = 0xa804_25fb;
const CAPABILITIES_ALL: u64 = u64::MAX;
/// `IPC_LOCK`, `SYS_NICE` and `SYS_RESOURCE`, which give no access to other containers in the same VM.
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
    /// More entries of `/etc/hosts`.
    pub hosts: Vec<(String, IpAddr)>,
    /// More supplementary groups, as names or numbers.
    pub groups: Vec<String>,
    pub has_read_only_root: bool,
    pub forbids_new_privileges: bool,
    /// The time between the stop signal and SIGKILL.
    pub grace_seconds: u64,
    /// Whether the node's time zone replaces that of the image.
    pub has_node_time_zone: bool,
    /// Docker's `--init`: whether the container's process 1 is a reaper of zombies, which runs the command as its
    /// child.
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
            groups: Vec::new(),
            has_read_only_root: false,
            forbids_new_privileges: false,
            grace_seconds: 10,
            has_node_time_zone: false,
            has_init: false,
        }
    }
}

impl LinuxOptions {
    /// Returns the bounding set. A single capability overrides `ALL`; otherwise adding overrides dropping.
    pub const fn capabilities(&self) -> u64 {
        match (self.added_capabilities, self.dropped_capabilities) {
            (CAPABILITIES_ALL, dropped) => !dropped,
            (added, dropped) => (CAPABILITIES_DEFAULT & !dropped) | added,
        }
    }

    /// Whether the container may reach beyond its namespaces.
    pub fn is_privileged(&self) -> bool {
        let is_namespaced = |key: &str| NAMESPACED_SYSCTLS.split(' ').any(|it| key.starts_with(it));
        self.capabilities() & !(CAPABILITIES_DEFAULT | CAPABILITIES_HARMLESS) != 0
            || self.sysctls.iter().any(|(key, _)| !is_namespaced(key))
            || self.tmpfs_mounts.iter().any(|it| it.flags & MS_NODEV == 0)
    }

    /// Adds a tmpfs mount, given as `PATH[:OPTION,...]`. Returns `None` if the text is invalid.
    pub fn add_tmpfs(&mut self, text: &str) -> Option<()> {
        let (path, options) = text.split_once(':').unwrap_or((text, ""));
        let path = path.trim_end_matches('/');
        let has_dots = path.split('/').any(|it| matches!(it, "." | ".."));
        let is_known = self.tmpfs_mounts.iter().any(|it| it.path == path);
        if !path.starts_with('/') || has_dots || is_known {
            return None;
        }

        let mut mount = TmpfsMount {
            path: path.into(),
            flags: MS_NOSUID | MS_NODEV | MS_NOEXEC,
            options: Vec::new(),
        };
        for option in options.split_terminator(',') {
            match option {
                "ro" => mount.flags |= MS_RDONLY,
                "rw" => mount.flags &= !MS_RDONLY,
                "nosuid" => mount.flags |= MS_NOSUID,
                "suid" => mount.flags &= !MS_NOSUID,
                "nodev" => mount.flags |= MS_NODEV,
                "dev" => mount.flags &= !MS_NODEV,
                "noexec" => mount.flags |= MS_NOEXEC,
                "exec" => mount.flags &= !MS_NOEXEC,
                "noatime" => mount.flags |= MS_NOATIME,
                "relatime" => mount.flags &= !MS_NOATIME,
                _ => mount.options.push(tmpfs_option(option)?),
            }
        }
        self.tmpfs_mounts.push(mount);
        Some(())
    }

    pub fn set_shm_size(&mut self, text: &str) -> Option<()> {
        self.shm_bytes = binary_size(text).filter(|bytes| *bytes > 0)?;
        Some(())
    }

    /// Adds a resource limit, given as `NAME=SOFT[:HARD]`. Returns `None` if the text is invalid.
    pub fn add_ulimit(&mut self, text: &str) -> Option<()> {
        let parse = |limit: &str| match limit {
            "-1" => Some(u64::MAX),
            _ => limit.parse().ok(),
        };
        let (name, limits) = text.split_once('=')?;
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        let limit = Ulimit {
            resource: position(RESOURCES, name)?,
            soft: parse(soft)?,
            hard: parse(hard)?,
        };
        if limit.soft > limit.hard || (name == "nofile" && limit.hard > OPEN_FILES_MAX) {
            return None;
        }
        self.ulimits.push(limit);
        Some(())
    }

    /// Adds a sysctl, given as `KEY=VALUE`. Unlike in Docker, any key is allowed, because it only affects the Linux
    /// kernel in the container's VM, and not the node.
    pub fn add_sysctl(&mut self, text: &str) -> Option<()> {
        let (key, value) = text.split_once('=')?;
        if !is_dotted_name(key) || !key.contains('.') || value.is_empty() {
            return None;
        }
        self.sysctls.push((key.replace('.', "/"), value.into()));
        Some(())
    }

    /// Adds an entry for `/etc/hosts`, given as `NAME:IP` or `NAME=IP`.
    pub fn add_host(&mut self, text: &str) -> Option<()> {
        let (name, address) = text.split_once([':', '='])?;
        let address = address.trim_matches(['[', ']']).parse().ok()?;
        if !is_dotted_name(name) {
            return None;
        }
        self.hosts.push((name.into(), address));
        Some(())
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
