//! The control group of the container's processes, which keeps a fork bomb from starving the init.

use std::fs::{self, File};

use anyhow::Result;
use rustix::mount::{MountFlags, mount};

/// The container may have one process or thread for this much of the machine's memory.
const BYTES_PER_TASK: u64 = 256 << 10;

/// Creates the group. A process joins it by writing "0" to the returned file.
pub fn create(pids_limit: Option<u64>) -> Result<File> {
    fs::create_dir("/cgroup")?;
    mount("cgroup2", "/cgroup", "cgroup2", MountFlags::empty(), None)?;
    // With the CPU controller, the whole group weighs as much as one thread of the init.
    fs::write("/cgroup/cgroup.subtree_control", "+cpu +pids")?;
    fs::create_dir("/cgroup/container")?;
    let tasks_max = rustix::system::sysinfo().totalram / BYTES_PER_TASK;
    let tasks_max = tasks_max.min(pids_limit.unwrap_or(u64::MAX));
    fs::write("/cgroup/container/pids.max", tasks_max.to_string())?;
    Ok(File::create("/cgroup/container/cgroup.procs")?)
}
