//! Lists a container's processes, and measures what it uses.

use std::fs::File;
use std::io::Read;

use anyhow::Result;
use rayos_oci::{ContainerUsage, Event, ProcessEntry, TransferredBytes};

use crate::container;
use crate::stream::NodeStream;

/// With replacement characters, a command line of this length still fits in a message.
const FILE_BYTES_MAX: u64 = 2048;
/// `USER_HZ` is 100.
const TICK_MS: u64 = 10;

pub fn list_processes(stream: &NodeStream, id: u32) -> Result<()> {
    let pids = container::find(id)?.setup.cgroup.read("cgroup.procs")?;
    // Some may have ended since.
    for process in pids.lines().filter_map(process_entry) {
        stream.send(&Event::Process(process))?;
    }
    stream.send(&Event::Exited(0))
}

pub fn measure_usage(id: u32) -> Result<ContainerUsage> {
    let container = container::find(id)?;
    let cgroup = &container.setup.cgroup;
    let memory = cgroup.read("memory.stat")?;
    let limit = cgroup.read("memory.max")?.trim().parse();
    let disks = cgroup.read("io.stat")?;
    let sum = |key: &str| -> u64 {
        let words = disks.split_whitespace();
        words
            .filter_map(|it| it.strip_prefix(key)?.parse::<u64>().ok())
            .sum()
    };
    Ok(ContainerUsage {
        inactive_file_bytes: field(&memory, "inactive_file ", 0).unwrap_or(0),
        memory_limit_bytes: limit.unwrap_or(rustix::system::sysinfo().totalram),
        pids: cgroup.read("pids.current")?.trim().parse()?,
        network: network_bytes(&container.pid.as_raw_nonzero().to_string()),
        block: Some(TransferredBytes {
            read: sum("rbytes="),
            written: sum("wbytes="),
        }),
        ..cgroup.usage()?
    })
}

fn network_bytes(pid: &str) -> Option<TransferredBytes> {
    let devices = read_proc(pid, "net/dev")?;
    Some(TransferredBytes {
        read: field(&devices, "eth0:", 0)?,
        written: field(&devices, "eth0:", 8)?,
    })
}

fn process_entry(pid: &str) -> Option<ProcessEntry> {
    let status = read_proc(pid, "status")?;
    let stat = read_proc(pid, "stat")?;
    // The name before these fields may contain anything.
    let (_, fields) = stat.rsplit_once(')')?;
    let user_ticks = field(fields, "", 11)?;
    let system_ticks = field(fields, "", 12)?;
    let command = read_proc(pid, "cmdline")?.replace('\0', " ");
    Some(ProcessEntry {
        pid: pid.parse().ok()?,
        uid: field(&status, "Uid:", 1)? as u32,
        cpu_ms: (user_ticks + system_ticks) * TICK_MS,
        command: command.trim_end().into(),
    })
}

fn read_proc(pid: &str, name: &str) -> Option<String> {
    let file = File::open(format!("/proc/{pid}/{name}")).ok()?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into())
}

/// A number of the line that starts with `key`.
fn field(text: &str, key: &str, index: usize) -> Option<u64> {
    let line = text
        .lines()
        .find_map(|it| it.trim_start().strip_prefix(key))?;
    line.split_whitespace().nth(index)?.parse().ok()
}
