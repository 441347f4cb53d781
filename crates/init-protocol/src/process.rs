//! The processes of a container: their streams, exit codes and usage.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

pub const SIGKILL: i32 = 9;
pub const SIGTERM: i32 = 15;
/// The unit of the CPU times in `/proc`, given that Linux's `USER_HZ` is 100.
const TICK_MS: u64 = 10;
/// Docker's clients look for this phrase and the next two in the error message of a container that failed to start.
pub const NOT_IN_PATH: &str = "executable file not found in $PATH";
pub const NO_SUCH_FILE: &str = "no such file or directory";
pub const PERMISSION_DENIED: &str = "permission denied";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    pub columns: u16,
    pub rows: u16,
}

/// How the standard streams of a process are connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIo {
    pub has_input: bool,
    /// The initial size of the process's terminal. `None` means that the process gets pipes instead.
    pub terminal: Option<WindowSize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecSpec {
    pub arguments: Vec<String>,
    /// `None` means the container's user.
    pub user: Option<String>,
    pub io: ProcessIo,
    /// `NAME=VALUE`, on top of the container's variables.
    pub environment: Vec<String>,
    pub working_directory: Option<String>,
}

/// What a container has used since it started. A field that is `None` is not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUsage {
    pub cpu_us: u64,
    pub memory_bytes: u64,
    /// The part of `memory_bytes` that is page cache and has not been used recently (the cgroup's `inactive_file`).
    pub inactive_file_bytes: u64,
    /// The container's memory limit or, without a limit, the total memory that the container sees.
    pub memory_limit_bytes: u64,
    pub pids: u64,
    pub network: Option<TransferredBytes>,
    pub block: Option<TransferredBytes>,
}

/// A container's usage, together with the wall-clock time, the uptime and the core count of the node that measured it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct UsageSample {
    pub usage: ContainerUsage,
    pub time_ns: u64,
    pub uptime_ns: u64,
    pub cores: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferredBytes {
    pub read: u64,
    pub written: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessEntry {
    /// The PID in the sandbox's root namespace, not in the container's.
    pub pid: u32,
    pub uid: u32,
    pub cpu_ms: u64,
    pub command: String,
}

impl ProcessEntry {
    /// Parses the contents of the files `status`, `stat` and `cmdline` in `/proc/PID`.
    pub fn parse(pid: u32, status: &str, stat: &str, cmdline: &str) -> Option<Self> {
        // The command's name in `stat` may contain spaces and parentheses, so the fields start after the last `)`.
        let (_, fields) = stat.rsplit_once(')')?;
        let user_ticks = proc_field(fields, "", 11)?;
        let system_ticks = proc_field(fields, "", 12)?;
        Some(Self {
            pid,
            uid: proc_field(status, "Uid:", 1)?.try_into().ok()?,
            cpu_ms: user_ticks
                .saturating_add(system_ticks)
                .saturating_mul(TICK_MS),
            command: cmdline.replace('\0', " ").trim_end().into(),
        })
    }
}

/// Finds the line of a `/proc` file that starts with `key`, and parses word number `index` after the key as a number.
pub fn proc_field(text: &str, key: &str, index: usize) -> Option<u64> {
    let line = text
        .lines()
        .find_map(|it| it.trim_start().strip_prefix(key))?;
    line.split_whitespace().nth(index)?.parse().ok()
}

impl Default for WindowSize {
    fn default() -> Self {
        Self {
            columns: 80,
            rows: 24,
        }
    }
}

pub const fn signal_exit_code(signal: i32) -> u8 {
    128 | signal as u8
}

/// The exit code of a command that could not start, as in Docker.
///
/// ```
/// use rayos_init_protocol::start_failure_code;
///
/// assert_eq!(start_failure_code("exec: \"x\": executable file not found in $PATH"), 127);
/// assert_eq!(start_failure_code("exec: \"/etc\": permission denied"), 126);
/// assert_eq!(start_failure_code("the image has no user \"x\""), 128);
/// ```
pub fn start_failure_code(error: &str) -> u8 {
    if error.contains(NOT_IN_PATH) || error.contains(NO_SUCH_FILE) {
        127
    } else if error.contains(PERMISSION_DENIED) {
        126
    } else {
        128
    }
}
