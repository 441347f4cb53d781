//! What becomes of each field of `Config` and `HostConfig`.

use self::JsonType::{Boolean, List, Number, Object, Text};
use self::Rule::{Descriptive, Ineffective, Refused, Translated};
use super::config::ContainerConfig;
use super::values::{
    Field, JsonForm, read_devices, read_microseconds, read_pids_limit, read_security_options,
    read_variables, write_devices, write_microseconds, write_security_options,
};
use crate::ApiError;
use alloc::vec::Vec;
use serde_json::{Map, Value};

#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// It has a field of its own in `ContainerConfig`.
    Translated(Translation),
    /// It concerns only clients, or describes what RayOS does anyway.
    Descriptive(JsonType),
    /// The program works without it. The text is for the warning.
    Ineffective(JsonType, &'static str),
    /// It is treated like this key of a Compose file.
    Refused(JsonType, &'static str),
}

#[derive(Clone, Copy)]
pub(super) struct Translation {
    /// The key of the specification's field, which is also the name of its option in the shell.
    pub(super) key: &'static str,
    pub(super) read: fn(&mut ContainerConfig, &Field<'_>) -> Result<(), ApiError>,
    pub(super) write: fn(&ContainerConfig) -> Value,
}

/// Returns the rule for a field that is stored at this path of a `ContainerConfig`. By default, the type of the stored
/// value chooses the reader and the writer.
macro_rules! translated {
    ($key:literal, $($part:ident).+) => {
        translated!($key, $($part).+, JsonForm::read, JsonForm::write)
    };
    ($key:literal, $($part:ident).+, $read:path, $write:path) => {
        Translated(Translation {
            key: $key,
            read: |config, field| $read(&mut config.$($part).+, field),
            write: |config| $write(&config.$($part).+),
        })
    };
}

#[derive(Clone, Copy)]
pub(super) enum JsonType {
    Boolean,
    Number,
    Text,
    List,
    Object,
}

impl JsonType {
    pub(super) fn zero(self) -> Value {
        match self {
            Boolean => false.into(),
            Number => 0.into(),
            Text => "".into(),
            List => Value::Array(Vec::new()),
            Object => Value::Object(Map::new()),
        }
    }
}

pub(super) type Fields = &'static [(&'static str, Rule)];

const PROCESSORS: &str = "the node schedules a container's machine as a whole; use --cpus";
const MEMORY: &str = "the node decides what ends when memory runs out; use --memory";

pub(super) const CONFIG: Fields = &[
    ("ArgsEscaped", Descriptive(Boolean)),
    ("AttachStderr", Descriptive(Boolean)),
    ("AttachStdin", Descriptive(Boolean)),
    ("AttachStdout", Descriptive(Boolean)),
    ("Cmd", translated!("args", spec.process.arguments)),
    ("Domainname", Refused(Text, "domainname")),
    (
        "Entrypoint",
        translated!("entrypoint", spec.process.entrypoint),
    ),
    (
        "Env",
        translated!(
            "env",
            spec.process.environment,
            read_variables,
            JsonForm::write
        ),
    ),
    ("Healthcheck", translated!("health", spec.health.check)),
    ("Hostname", translated!("hostname", spec.network.hostname)),
    ("Image", translated!("image", requested.image)),
    ("OnBuild", Descriptive(List)),
    (
        "OpenStdin",
        translated!("interactive", spec.process.is_interactive),
    ),
    (
        "StdinOnce",
        translated!("stdin-once", spec.process.is_stdin_once),
    ),
    (
        "StopSignal",
        translated!("stop-signal", spec.process.stop_signal),
    ),
    (
        "StopTimeout",
        translated!("stop-timeout", spec.process.stop_timeout),
    ),
    ("Tty", translated!("tty", spec.process.has_terminal)),
    ("User", translated!("user", spec.process.user)),
    (
        "WorkingDir",
        translated!("workdir", spec.process.working_directory),
    ),
];

pub(super) const HOST_CONFIG: Fields = &[
    ("Annotations", Descriptive(Object)),
    ("BlkioDeviceReadBps", Refused(List, "devices")),
    ("BlkioDeviceReadIOps", Refused(List, "devices")),
    ("BlkioDeviceWriteBps", Refused(List, "devices")),
    ("BlkioDeviceWriteIOps", Refused(List, "devices")),
    ("BlkioWeight", Ineffective(Number, "disks have no weights")),
    ("BlkioWeightDevice", Refused(List, "devices")),
    (
        "CapAdd",
        translated!("cap-add", spec.security.added_capabilities),
    ),
    (
        "CapDrop",
        translated!("cap-drop", spec.security.dropped_capabilities),
    ),
    ("Cgroup", Refused(Text, "cgroup_parent")),
    ("CgroupParent", Refused(Text, "cgroup_parent")),
    ("CgroupnsMode", Refused(Text, "cgroup")),
    ("ContainerIDFile", Descriptive(Text)),
    ("CpuCount", Refused(Number, "cpu_count")),
    ("CpuPercent", Refused(Number, "cpu_percent")),
    // Together, these two become the share of the processors.
    ("CpuPeriod", translated!("cpu", requested.cpu_period_us)),
    ("CpuQuota", translated!("cpu", requested.cpu_quota_us)),
    (
        "CpuRealtimePeriod",
        translated!(
            "cpu-rt-period",
            spec.resources.cpu_rt_period,
            read_microseconds,
            write_microseconds
        ),
    ),
    (
        "CpuRealtimeRuntime",
        translated!(
            "cpu-rt-runtime",
            spec.resources.cpu_rt_runtime,
            read_microseconds,
            write_microseconds
        ),
    ),
    ("CpuShares", Ineffective(Number, PROCESSORS)),
    ("CpusetCpus", Ineffective(Text, PROCESSORS)),
    ("CpusetMems", Ineffective(Text, PROCESSORS)),
    ("DeviceCgroupRules", Refused(List, "device_cgroup_rules")),
    ("DeviceRequests", Refused(List, "gpus")),
    (
        "Devices",
        translated!("device", spec.security.devices, read_devices, write_devices),
    ),
    ("Dns", translated!("dns", spec.network.name_servers)),
    (
        "DnsOptions",
        translated!("dns-option", spec.network.dns_options),
    ),
    (
        "DnsSearch",
        translated!("dns-search", spec.network.dns_search),
    ),
    (
        "ExtraHosts",
        translated!("add-host", spec.network.extra_hosts),
    ),
    ("GroupAdd", translated!("group-add", spec.security.groups)),
    ("Init", translated!("init", spec.process.has_init)),
    ("IpcMode", Refused(Text, "ipc")),
    ("Isolation", Refused(Text, "isolation")),
    ("KernelMemory", Ineffective(Number, MEMORY)),
    ("LogConfig", Descriptive(Object)),
    ("MaskedPaths", Refused(List, "isolation")),
    ("Memory", translated!("memory", spec.resources.memory_bytes)),
    (
        "MemoryReservation",
        translated!(
            "memory-reservation",
            spec.resources.memory_reservation_bytes
        ),
    ),
    // There is no swap.
    ("MemorySwap", Descriptive(Number)),
    ("MemorySwappiness", Descriptive(Number)),
    ("NanoCpus", translated!("cpu", spec.resources.cpu)),
    ("OomKillDisable", Refused(Boolean, "oom_kill_disable")),
    ("OomScoreAdj", Ineffective(Number, MEMORY)),
    ("PidMode", Refused(Text, "pid")),
    (
        "PidsLimit",
        translated!(
            "pids-limit",
            spec.resources.pids_limit,
            read_pids_limit,
            JsonForm::write
        ),
    ),
    (
        "Privileged",
        translated!("privileged", spec.security.has_all_privileges),
    ),
    ("ReadonlyPaths", Refused(List, "isolation")),
    (
        "ReadonlyRootfs",
        translated!("read-only", spec.mounts.has_read_only_root),
    ),
    (
        "RestartPolicy",
        translated!("restart", spec.lifecycle.restart),
    ),
    ("Runtime", Refused(Text, "runtime")),
    (
        "SecurityOpt",
        translated!(
            "no-new-privileges",
            spec.security.forbids_new_privileges,
            read_security_options,
            write_security_options
        ),
    ),
    ("ShmSize", translated!("shm-size", spec.resources.shm_bytes)),
    ("StorageOpt", Refused(Object, "storage_opt")),
    ("Sysctls", translated!("sysctl", spec.security.sysctls)),
    ("UTSMode", Refused(Text, "uts")),
    ("Ulimits", translated!("ulimit", spec.resources.ulimits)),
    ("UsernsMode", Refused(Text, "userns_mode")),
];

/// The fields for labels, mounts, networks and the life cycle, which other modules read.
pub(super) const OTHER_CONFIG: &str =
    "ExposedPorts HostConfig Labels MacAddress NetworkDisabled NetworkingConfig Volumes";

/// The same for `HostConfig`. A client that sends `ConsoleSize` also resizes the terminal.
pub(super) const OTHER_HOST_CONFIG: &str = "AutoRemove Binds ConsoleSize Links Mounts NetworkMode PortBindings \
    PublishAllPorts Tmpfs VolumeDriver VolumesFrom";
