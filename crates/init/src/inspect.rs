//! Lists a container's processes, and measures what it uses.

use std::fs::File;
use std::io::Read;

use anyhow::Result;
use rayos_init_protocol::{ContainerUsage, Event, ProcessEntry, TransferredBytes, proc_field};

use crate::container;
use crate::stream::NodeStream;

/// With replacement characters, a command line of this length still fits in a message.
const FILE_BYTES_MAX: u64 = 2048;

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
        inactive_file_bytes: proc_field(&memory, "inactive_file ", 0).unwrap_or(0),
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
        read: proc_field(&devices, "eth0:", 0)?,
        written: proc_field(&devices, "eth0:", 8)?,
    })
}

fn process_entry(pid: &str) -> Option<ProcessEntry> {
    let status = read_proc(pid, "status")?;
    let stat = read_proc(pid, "stat")?;
    let command = read_proc(pid, "cmdline")?;
    ProcessEntry::parse(pid.parse().ok()?, &status, &stat, &command)
}

fn read_proc(pid: &str, name: &str) -> Option<String> {
    let file = File::open(format!("/proc/{pid}/{name}")).ok()?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into())
}
