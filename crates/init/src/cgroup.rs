//! Control groups: one for the init, and one for each container.

use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::OnceLock;

use anyhow::{Context, Result};
use rayos_init_protocol::{ContainerResources, ContainerUsage};
use rustix::fs::{AtFlags, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::mount::{MountFlags, mount};

const MOUNT_POINT: &str = "/cgroup";
pub const INIT: &str = "init";
/// The parent of the containers' groups. It inherits the page cache of those that are removed.
pub const CONTAINERS: &str = "containers";
/// By default, a container may have one process or thread for this much of the memory that it may use.
const BYTES_PER_TASK: u64 = 256 << 10;
/// Half of `kernel.threads-max`, so that a fork bomb leaves threads for the init.
const TASKS_MAX: u64 = 1 << 14;
const CPU_PERIOD_US: u64 = 100_000;
/// The entries of `memory.stat` that are no caches. Linux updates that file late, so subtracting the caches from
/// `memory.current` would count new cache as used memory.
const UNRECLAIMABLE: &[&str] = &[
    "anon",
    "shmem",
    "sock",
    "kernel_stack",
    "pagetables",
    "slab_unreclaimable",
];

/// A thread that has entered a container cannot reach the mount point.
static ROOT: OnceLock<File> = OnceLock::new();

/// A container's group, which is removed when it is dropped.
pub struct Cgroup {
    name: String,
}

pub fn set_up() -> Result<()> {
    fs::create_dir(MOUNT_POINT).context("cannot create /cgroup")?;
    mount("cgroup2", MOUNT_POINT, "cgroup2", MountFlags::empty(), None)
        .context("cannot mount /cgroup")?;
    let root = File::open(MOUNT_POINT).context("cannot open /cgroup")?;
    ROOT.get_or_init(|| root);
    make_group(INIT)?;
    make_group(CONTAINERS)?;
    // With the CPU controller, all containers together weigh as much as the init.
    for group in [".", CONTAINERS] {
        write(group, "cgroup.subtree_control", "+cpu +io +memory +pids")?;
    }
    // A group protects no more of its children's memory than of its own.
    write(CONTAINERS, "memory.low", "max")?;
    write(INIT, "cgroup.procs", 0)
}

fn make_group(name: &str) -> Result<()> {
    mkdirat(ROOT.wait(), name, Mode::from(0o755))
        .with_context(|| format!("cannot create the cgroup {name}"))
}

pub fn open(group: &str, file: &str, flags: OFlags) -> Result<File> {
    let path = format!("{group}/{file}");
    let opened = openat(ROOT.wait(), &path, flags | OFlags::CLOEXEC, Mode::empty());
    Ok(opened
        .with_context(|| format!("cannot open {path}"))?
        .into())
}

pub fn read(group: &str, file: &str) -> Result<String> {
    io::read_to_string(open(group, file, OFlags::RDONLY)?)
        .with_context(|| format!("cannot read {group}/{file}"))
}

pub fn read_number(group: &str, file: &str) -> Result<u64> {
    Ok(read(group, file)?.trim().parse()?)
}

pub fn write(group: &str, file: &str, value: impl ToString) -> Result<()> {
    let value = value.to_string();
    open(group, file, OFlags::WRONLY)?
        .write_all(value.as_bytes())
        .with_context(|| format!("cannot write {value} to {group}/{file}"))
}

impl Cgroup {
    pub fn create(id: u32, resources: &ContainerResources) -> Result<Self> {
        let name = format!("{CONTAINERS}/{id}");
        make_group(&name)?;
        let group = Self { name };
        group.limit(resources)?;
        Ok(group)
    }

    pub fn limit(&self, resources: &ContainerResources) -> Result<()> {
        let sandbox_bytes = rustix::system::sysinfo().totalram;
        let tasks_default = resources.memory_limit_bytes.unwrap_or(sandbox_bytes) / BYTES_PER_TASK;
        let tasks_max = resources.pids_limit.unwrap_or(tasks_default);
        write(&self.name, "pids.max", tasks_max.min(TASKS_MAX))?;
        write(&self.name, "memory.low", resources.memory_reservation_bytes)?;
        match resources.memory_limit_bytes {
            Some(bytes) => write(&self.name, "memory.max", bytes)?,
            None => write(&self.name, "memory.max", "max")?,
        }
        let quota = match resources.cpu_percent {
            Some(percent) => (CPU_PERIOD_US * percent / 100).to_string(),
            None => "max".into(),
        };
        write(&self.name, "cpu.max", format!("{quota} {CPU_PERIOD_US}"))
    }

    /// A process joins the group by writing "0" to this file.
    pub fn procs_file(&self) -> Result<File> {
        open(&self.name, "cgroup.procs", OFlags::WRONLY)
    }

    pub fn set_frozen(&self, is_frozen: bool) -> Result<()> {
        write(&self.name, "cgroup.freeze", u8::from(is_frozen))
    }

    pub fn read(&self, file: &str) -> Result<String> {
        read(&self.name, file)
    }

    pub fn usage(&self) -> Result<ContainerUsage> {
        // The first line is `usage_usec`.
        let cpu = read(&self.name, "cpu.stat")?;
        Ok(ContainerUsage {
            cpu_us: cpu.split_whitespace().nth(1).unwrap_or_default().parse()?,
            memory_bytes: read_number(&self.name, "memory.current")?,
            ..ContainerUsage::default()
        })
    }

    pub fn unreclaimable_bytes(&self) -> Result<u64> {
        crate::memory::sum_of(&self.name, UNRECLAIMABLE)
    }

    /// What the group uses beyond its reservation.
    pub fn borrowed_bytes(&self) -> Result<u64> {
        let used = read_number(&self.name, "memory.current")?;
        Ok(used.saturating_sub(read_number(&self.name, "memory.low")?))
    }

    /// Makes Linux drop caches, and then kill the largest processes, until half of what is borrowed is free.
    pub fn shrink(&self) -> Result<()> {
        let limit = read(&self.name, "memory.max")?;
        let target = read_number(&self.name, "memory.low")? + self.borrowed_bytes()? / 2;
        // This returns when the group fits.
        write(&self.name, "memory.max", target)?;
        write(&self.name, "memory.max", limit)
    }

    pub fn has_oom_kill(&self) -> bool {
        read(&self.name, "memory.events").is_ok_and(|it| !it.contains("oom_kill 0\n"))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = unlinkat(ROOT.wait(), &self.name, AtFlags::REMOVEDIR) {
            eprintln!("init: cannot remove the cgroup {}: {error}", self.name);
        }
    }
}
