//! A project after interpolation, with every short syntax expanded.
//!
//! Fields have the names of their keys. Relative paths start at the directory of the Compose file.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::ops::RangeInclusive;
use core::time::Duration;

/// The network of the services that name none.
pub const DEFAULT_NETWORK: &str = "default";

/// A value and its line in the Compose file. One from another file has the line that names that file.
#[derive(Clone, Debug, Default)]
pub struct Located<T> {
    pub line: usize,
    pub value: T,
}

pub type ByName<T> = BTreeMap<String, Located<T>>;

#[derive(Debug, Default)]
pub struct Project {
    pub name: Option<Located<String>>,
    /// Those of the active profiles, in the order of the file.
    pub services: Vec<Service>,
    /// The names of the services whose profiles are all inactive.
    pub inactive_services: Vec<String>,
    pub volumes: ByName<Declaration>,
    pub networks: ByName<Declaration>,
    pub secrets: ByName<Declaration>,
    pub configs: ByName<Declaration>,
    /// Variables without a value or a default, which were taken as empty.
    pub unset_variables: BTreeSet<String>,
}

/// The keys that have no field, by their path, such as `deploy.replicas`, with their scalars.
pub type OtherKeys = ByName<Vec<String>>;

/// A top-level volume, network, secret or config.
#[derive(Debug, Default)]
pub struct Declaration {
    /// Its name outside of the project, if it has `name` or is external.
    pub name: Option<String>,
    pub is_external: bool,
    pub is_internal: bool,
    pub file: Option<String>,
    /// From `content`, `environment` or, if a service uses it, `file`.
    pub content: Option<Vec<u8>>,
    pub labels: ByName<Option<String>>,
    /// The keys of each entry of a network's `ipam.config`.
    pub address_pools: Vec<OtherKeys>,
    pub other: OtherKeys,
}

#[derive(Debug, Default)]
pub struct Service {
    pub name: String,
    pub line: usize,
    pub image: Option<Located<String>>,
    /// The line of the key `build`.
    pub build: Option<usize>,
    pub profiles: Vec<Located<String>>,
    pub command: Option<Located<Vec<String>>>,
    pub entrypoint: Option<Located<Vec<String>>>,
    /// Includes the variables of `env_file`.
    pub environment: ByName<String>,
    pub user: Option<Located<String>>,
    pub working_dir: Option<Located<String>>,
    pub container_name: Option<Located<String>>,
    pub hostname: Option<Located<String>>,
    pub restart: Option<Located<String>>,
    pub stop_signal: Option<Located<String>>,
    pub stop_grace_period: Option<Located<Duration>>,
    pub healthcheck: Option<Located<Healthcheck>>,
    pub depends_on: ByName<DependsOn>,
    pub ports: Vec<Located<Port>>,
    pub expose: Vec<Located<Port>>,
    pub network_mode: Option<Located<String>>,
    pub networks: ByName<NetworkAttachment>,
    /// The addresses of each host.
    pub extra_hosts: ByName<Vec<String>>,
    pub volumes: Vec<Located<Mount>>,
    /// `PATH[:OPTIONS]`
    pub tmpfs: Vec<Located<String>>,
    pub secrets: Vec<Located<FileMount>>,
    pub configs: Vec<Located<FileMount>>,
    /// In bytes. Like `cpus`, it may come from `deploy.resources.limits`.
    pub mem_limit: Option<Located<u64>>,
    pub cpus: Option<Located<f64>>,
    pub mem_reservation: Option<Located<u64>>,
    /// Zero and -1 mean no limit.
    pub pids_limit: Option<Located<i64>>,
    pub shm_size: Option<Located<u64>>,
    pub ulimits: ByName<Ulimit>,
    pub sysctls: ByName<String>,
    /// Includes the labels of `label_file`.
    pub labels: ByName<Option<String>>,
    pub cap_add: Vec<Located<String>>,
    pub cap_drop: Vec<Located<String>>,
    pub group_add: Vec<Located<String>>,
    pub security_opt: Vec<Located<String>>,
    pub init: Option<Located<bool>>,
    pub tty: Option<Located<bool>>,
    pub stdin_open: Option<Located<bool>>,
    pub read_only: Option<Located<bool>>,
    pub pull_policy: Option<Located<String>>,
    pub other: OtherKeys,
    /// `SERVICE[:ALIAS]`
    pub links: Vec<Located<String>>,
    /// `CONTAINER[:ALIAS]`
    pub external_links: Vec<Located<String>>,
    /// `SERVICE[:MODE]` or `container:CONTAINER[:MODE]`
    pub volumes_from: Vec<Located<String>>,
}

impl Service {
    /// The service whose network namespace it joins.
    pub fn network_owner(&self) -> Option<&str> {
        self.network_mode.as_ref()?.value.strip_prefix("service:")
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Port {
    pub host_ip: Option<IpAddr>,
    /// Any one of these.
    pub published: Option<RangeInclusive<u16>>,
    pub target: u16,
    pub is_udp: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub struct Mount {
    pub source: MountSource,
    pub target: String,
    pub is_read_only: bool,
    pub subpath: String,
    pub is_nocopy: bool,
}

/// A bind mount of something that every Docker host has, and for which a container gets a stand-in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostMount<'a> {
    /// The name of a zone, or `None` for the host's.
    TimeZone(Option<&'a str>),
    /// A standard directory such as the CA certificates. A node has none, so the image's stays.
    SystemData,
    SharedMemory,
    Modules,
    /// The host's message bus. A node has none, and most programs only use it if it is there.
    Dbus,
    VirtualDevice(&'a str),
    DockerSocket,
}

impl Mount {
    pub fn host_mount(&self) -> Option<HostMount<'_>> {
        let MountSource::Bind(source) = &self.source else {
            return None;
        };
        let target = self.target.as_str();
        let is_same_path = source == target;
        let zone = source.strip_prefix("/usr/share/zoneinfo/");
        let run = source.trim_prefix("/var");

        Some(match source.as_str() {
            "/etc/localtime" | "/etc/timezone" if is_same_path => HostMount::TimeZone(None),
            _ if zone.is_some() && target == "/etc/localtime" => HostMount::TimeZone(zone),
            "/usr/share/zoneinfo" | "/etc/ssl/certs" if is_same_path => HostMount::SystemData,
            "/dev/shm" => HostMount::SharedMemory,
            _ if source.starts_with("/dev/shm/") => HostMount::SharedMemory,
            "/lib/modules" | "/usr/lib/modules" if target.ends_with("/lib/modules") => {
                HostMount::Modules
            }
            "/dev/net/tun" | "/dev/fuse" if is_same_path => HostMount::VirtualDevice(source),
            _ if matches!(run, "/run/dbus" | "/run/dbus/system_bus_socket") => HostMount::Dbus,
            _ if source.starts_with('/') && source.ends_with("/docker.sock") => {
                HostMount::DockerSocket
            }
            _ => return None,
        })
    }
}

#[derive(PartialEq, Eq, Debug)]
pub enum MountSource {
    Volume(String),
    Anonymous,
    Bind(String),
    Tmpfs {
        size: Option<u64>,
        mode: Option<u32>,
    },
}

/// A service's use of a secret or a config.
#[derive(PartialEq, Eq, Debug)]
pub struct FileMount {
    pub source: String,
    /// An absolute path.
    pub target: String,
    /// The mode and the owner count only for a secret or a config without `file`.
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

#[derive(PartialEq, Eq, Debug, Default)]
pub struct NetworkAttachment {
    pub aliases: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub driver_opts: BTreeMap<String, String>,
    /// The network with the highest priority is the container's first.
    pub priority: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DependsOn {
    pub condition: StartCondition,
    pub is_optional: bool,
    /// The key `restart`: whether Docker's client restarts the service together with this dependency.
    pub restarts: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StartCondition {
    #[default]
    Started,
    Healthy,
    Completed,
}

/// What is `None` comes from the image.
#[derive(PartialEq, Eq, Debug, Default)]
pub struct Healthcheck {
    pub is_disabled: bool,
    pub test: Option<HealthTest>,
    pub interval: Option<Duration>,
    pub timeout: Option<Duration>,
    pub start_period: Option<Duration>,
    pub start_interval: Option<Duration>,
    pub retries: Option<u32>,
}

#[derive(PartialEq, Eq, Debug)]
pub enum HealthTest {
    /// A string, which Docker passes to the shell.
    Text(String),
    /// What follows `CMD`.
    Command(Vec<String>),
    /// What follows `CMD-SHELL`.
    Shell(Vec<String>),
}

/// -1 means unlimited.
#[derive(PartialEq, Eq, Debug)]
pub struct Ulimit {
    pub soft: i64,
    pub hard: i64,
}
