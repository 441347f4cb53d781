//! What a container may use of its node.

use crate::text::{self, text_form};
use alloc::vec::Vec;
use core::fmt;
use rayos_base::time::Duration;
use rayos_init_protocol::Ulimit;
use serde::{Deserialize, Serialize};

/// Docker's default size of `/dev/shm`.
const SHM_BYTES_DEFAULT: u64 = 64 << 20;
const CPU_PERCENT_MAX: u64 = 100 * 1024;
/// Docker's default for `--cpu-rt-period`, which is also the longest period.
pub(crate) const RT_PERIOD_DEFAULT: Duration = Duration::from_secs(1);
pub(crate) const RT_PERIOD_MIN: Duration = Duration::from_millis(1);
pub(crate) const RT_RUNTIME_MIN: Duration = Duration::from_micros(100);
/// A reservation runs on one core, which must keep time for the node's own work.
pub(crate) const RT_PERCENT_MAX: u64 = 80;
/// Each reservation takes one of the node's few real-time tasks, and a Linux kernel needs some time for itself.
const RT_PERCENT_MIN: u64 = 5;
/// A longer period is divided, so that a reservation holds up the other work of its core only briefly.
const RT_SERVED_PERIOD_MAX: Duration = Duration::from_millis(10);

/// A container's resource limits. A field that is `None` means the default, which for most fields is no limit.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Resources {
    #[serde(rename = "memory", with = "text::optional")]
    pub memory_bytes: Option<u64>,
    /// The memory that is reserved for a Linux container. This is not a limit: the container may use more.
    #[serde(rename = "memory-reservation", with = "text::optional")]
    pub memory_reservation_bytes: Option<u64>,
    #[serde(with = "text::optional")]
    pub cpu: Option<CpuShare>,
    /// The processor time that is reserved for a Linux container in each `cpu_rt_period`.
    #[serde(with = "text::optional")]
    pub cpu_rt_runtime: Option<Duration>,
    #[serde(with = "text::optional")]
    pub cpu_rt_period: Option<Duration>,
    /// The most processes and threads.
    pub pids_limit: Option<u64>,
    /// The limit for the total size of the container's files, including those in its volumes.
    #[serde(rename = "disk", with = "text::optional")]
    pub disk_bytes: Option<u64>,
    /// The limit for the container's network traffic, sent and received together.
    #[serde(rename = "bandwidth", with = "text::optional")]
    pub network_bytes_per_s: Option<u64>,
    #[serde(rename = "shm-size", with = "text::optional")]
    pub shm_bytes: Option<u64>,
    #[serde(rename = "ulimit", with = "text::list")]
    pub ulimits: Vec<Ulimit>,
    /// How many bytes of the container's log each node keeps, measured after compression. With 0, no log is kept.
    #[serde(rename = "log-size", with = "text::optional")]
    pub log_bytes: Option<u64>,
    #[serde(with = "text::optional")]
    pub log_age: Option<Duration>,
}

impl Resources {
    /// The CPU limit, in percent of one core.
    pub fn cpu_percent(&self) -> Option<u64> {
        self.cpu.map(CpuShare::percent)
    }

    /// The processor time that a node sets aside for the container.
    pub fn cpu_reservation(&self) -> Option<CpuReservation> {
        let runtime = self.cpu_rt_runtime?;
        let period = self.cpu_rt_period.unwrap_or(RT_PERIOD_DEFAULT);
        let hundredfold_ns = runtime.as_nanos().saturating_mul(100);
        let percent = hundredfold_ns.div_ceil(period.as_nanos().max(1));
        Some(CpuReservation {
            percent: percent.max(RT_PERCENT_MIN),
            period: period.min(RT_SERVED_PERIOD_MAX),
        })
    }

    /// The reserved processor time, in percent of one core.
    pub fn real_time_percent(&self) -> u64 {
        self.cpu_reservation().map_or(0, |it| it.percent)
    }

    pub fn shm_bytes_or_default(&self) -> u64 {
        self.shm_bytes.unwrap_or(SHM_BYTES_DEFAULT)
    }
}

/// A share of one core that is guaranteed in each period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CpuReservation {
    pub percent: u64,
    pub period: Duration,
}

impl CpuReservation {
    /// The processor time in each period.
    pub const fn budget(self) -> Duration {
        Duration::from_nanos((self.period.as_nanos() * self.percent).div_ceil(100))
    }

    /// The reservation of a sandbox that runs both containers.
    pub fn plus(self, other: Self) -> Self {
        Self {
            percent: self.percent + other.percent,
            period: self.period.min(other.period),
        }
    }
}

text_form!(
    Ulimit,
    "NAME=SOFT[:HARD], such as memlock=-1 or nofile=1024:4096; nofile is at most 1048576"
);

/// A share of the processors' time. 100% is one core.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CpuShare(u64);

impl CpuShare {
    pub fn from_percent(percent: u64) -> Option<Self> {
        (1..=CPU_PERCENT_MAX)
            .contains(&percent)
            .then_some(Self(percent))
    }

    /// Converts a number of cores, as in Docker's `--cpus 0.5`, to the nearest percent.
    pub fn from_cores(cores: f64) -> Option<Self> {
        Self::from_percent((cores * 100.0 + 0.5) as u64)
    }

    pub const fn percent(self) -> u64 {
        self.0
    }

    fn parse(text: &str) -> Option<Self> {
        Self::from_percent(text.trim_suffix('%').parse().ok()?)
    }
}

impl fmt::Display for CpuShare {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}%", self.0)
    }
}

text_form!(CpuShare, "a share of one core, such as 50% or 200%");
