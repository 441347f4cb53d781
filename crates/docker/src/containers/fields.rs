//! What becomes of each field of `Config` and `HostConfig`.

use self::JsonType::{Boolean, List, Number, Object, Text};
use self::Rule::{Descriptive, Ineffective, Refused, Translated};
use super::formats::Format;
use alloc::vec::Vec;
use serde_json::{Map, Value};

#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// It becomes this option.
    Translated(&'static str, Format),
    /// It concerns only clients, or describes what RayOS does anyway.
    Descriptive(JsonType),
    /// The program works without it. The text is for the warning.
    Ineffective(JsonType, &'static str),
    /// It is treated like this key of a Compose file.
    Refused(JsonType, &'static str),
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
    ("Cmd", Translated("--", Format::Texts)),
    ("Domainname", Refused(Text, "domainname")),
    ("Entrypoint", Translated("--entrypoint", Format::Command)),
    ("Env", Translated("--env", Format::Variables)),
    ("Healthcheck", Translated("--health", Format::Healthcheck)),
    ("Hostname", Translated("--hostname", Format::Text)),
    ("Image", Descriptive(Text)),
    ("OnBuild", Descriptive(List)),
    ("OpenStdin", Translated("--interactive", Format::Flag)),
    ("StdinOnce", Translated("--stdin-once", Format::Flag)),
    ("StopSignal", Translated("--stop-signal", Format::Text)),
    ("StopTimeout", Translated("--stop-timeout", Format::Seconds)),
    ("Tty", Translated("--tty", Format::Flag)),
    ("User", Translated("--user", Format::Text)),
    ("WorkingDir", Translated("--workdir", Format::Text)),
];

pub(super) const HOST_CONFIG: Fields = &[
    ("Annotations", Descriptive(Object)),
    ("BlkioDeviceReadBps", Refused(List, "devices")),
    ("BlkioDeviceReadIOps", Refused(List, "devices")),
    ("BlkioDeviceWriteBps", Refused(List, "devices")),
    ("BlkioDeviceWriteIOps", Refused(List, "devices")),
    ("BlkioWeight", Ineffective(Number, "disks have no weights")),
    ("BlkioWeightDevice", Refused(List, "devices")),
    ("CapAdd", Translated("--cap-add", Format::Texts)),
    ("CapDrop", Translated("--cap-drop", Format::Texts)),
    ("Cgroup", Refused(Text, "cgroup_parent")),
    ("CgroupParent", Refused(Text, "cgroup_parent")),
    ("CgroupnsMode", Refused(Text, "cgroup")),
    ("ContainerIDFile", Descriptive(Text)),
    ("CpuCount", Refused(Number, "cpu_count")),
    ("CpuPercent", Refused(Number, "cpu_percent")),
    // Together, these two become `--cpu`.
    ("CpuPeriod", Descriptive(Number)),
    ("CpuQuota", Descriptive(Number)),
    ("CpuRealtimePeriod", Refused(Number, "cpu_period")),
    ("CpuRealtimeRuntime", Refused(Number, "cpu_quota")),
    ("CpuShares", Ineffective(Number, PROCESSORS)),
    ("CpusetCpus", Ineffective(Text, PROCESSORS)),
    ("CpusetMems", Ineffective(Text, PROCESSORS)),
    ("DeviceCgroupRules", Refused(List, "device_cgroup_rules")),
    ("DeviceRequests", Refused(List, "gpus")),
    ("Devices", Refused(List, "devices")),
    ("Dns", Refused(List, "dns")),
    ("DnsOptions", Refused(List, "dns_opt")),
    ("DnsSearch", Refused(List, "dns_search")),
    ("ExtraHosts", Translated("--add-host", Format::Texts)),
    ("GroupAdd", Translated("--group-add", Format::Texts)),
    ("Init", Translated("--init", Format::Flag)),
    ("IpcMode", Refused(Text, "ipc")),
    ("Isolation", Refused(Text, "isolation")),
    ("KernelMemory", Ineffective(Number, MEMORY)),
    ("LogConfig", Descriptive(Object)),
    ("MaskedPaths", Refused(List, "isolation")),
    ("Memory", Translated("--memory", Format::Number)),
    (
        "MemoryReservation",
        Translated("--memory-reservation", Format::Number),
    ),
    // There is no swap.
    ("MemorySwap", Descriptive(Number)),
    ("MemorySwappiness", Descriptive(Number)),
    ("NanoCpus", Translated("--cpu", Format::NanoCpus)),
    ("OomKillDisable", Refused(Boolean, "oom_kill_disable")),
    ("OomScoreAdj", Ineffective(Number, MEMORY)),
    ("PidMode", Refused(Text, "pid")),
    ("PidsLimit", Translated("--pids-limit", Format::Number)),
    ("Privileged", Refused(Boolean, "privileged")),
    ("ReadonlyPaths", Refused(List, "isolation")),
    ("ReadonlyRootfs", Translated("--read-only", Format::Flag)),
    ("RestartPolicy", Translated("--restart", Format::Restart)),
    ("Runtime", Refused(Text, "runtime")),
    (
        "SecurityOpt",
        Translated("--no-new-privileges", Format::Security),
    ),
    ("ShmSize", Translated("--shm-size", Format::Number)),
    ("StorageOpt", Refused(Object, "storage_opt")),
    ("Sysctls", Translated("--sysctl", Format::Pairs)),
    ("UTSMode", Refused(Text, "uts")),
    ("Ulimits", Translated("--ulimit", Format::Ulimits)),
    ("UsernsMode", Refused(Text, "userns_mode")),
];

/// The fields for labels, mounts, networks and the life cycle, which other modules read.
pub(super) const OTHER_CONFIG: &str =
    "ExposedPorts HostConfig Labels MacAddress NetworkDisabled NetworkingConfig Volumes";

/// The same for `HostConfig`. A client that sends `ConsoleSize` also resizes the terminal.
pub(super) const OTHER_HOST_CONFIG: &str = "AutoRemove Binds ConsoleSize Links Mounts NetworkMode PortBindings \
    PublishAllPorts Tmpfs VolumeDriver VolumesFrom";
