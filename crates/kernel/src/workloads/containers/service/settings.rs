//! A container's settings, and the options of `containers run`.
//!
//! The command line, Compose files and the Docker API all describe a container by these options, so that one parser
//! validates them. Services store their settings as options too: `to_arguments` must print every setting in a form that
//! `parse` reads back, or the setting is lost.
//!
//! A container is either *scheduled*, a replica that the cluster has placed, or *bound* to its node, like a static pod
//! of Kubernetes. An `exec` command or an exec probe can be a container too, with the original as its *parent*. The
//! *program* is what a container runs: a WebAssembly module, or the command of a Linux image.

use super::docker_syntax;
use super::mounts::VolumeMount;
use super::restart_policy::RestartPolicy;
use super::stdio_options::{STDIO, StdioSettings};
use crate::workloads::containers::images::stem;
use crate::workloads::containers::logs::parse_age;
use crate::workloads::containers::network::AllowedDestination;
use crate::workloads::containers::network::peers::OPTIONS as PEERS;
use crate::workloads::containers::probe::{ProbeAction, ProbeKind, ProbeSettings, exec_text};
use crate::workloads::containers::project::ProjectName;
use crate::workloads::containers::secrets::SecretMount;
use crate::workloads::name::{self, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;
use core::num::NonZeroU32;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::quantity::parse_size;
use rayos_base::sort::IndirectSort;
use rayos_base::tenant::Tenant;
use rayos_compose::split_words;
use rayos_monitoring::logs::LogRetention;
use rayos_objects::objects::check_name;
use rayos_oci::{LinuxOptions, capability_mask, is_dotted_name, signal_number};
use rayos_workloads::peers::NetworkMembership;
use rayos_workloads::state::{Binding, Dependency, DependencyCondition, ReplicaId};

/// How far a program's memory may grow beyond its initial size by default.
const DEFAULT_GROWTH_BYTES: usize = 4 << 20;
/// The most `--depends-on` options of a container. It bounds the search for dependency cycles.
const DEPENDENCIES_MAX: usize = 32;
const LINUX_OPTIONS_MAX: usize = 128;
const LINUX_OPTION_BYTES_MAX: usize = 512;
/// Linux's `HOST_NAME_MAX`.
const HOSTNAME_BYTES_MAX: usize = 64;
/// The maximum `--stop-timeout`. It must fit into the 15 minutes that an update of the cluster gives a node to drain.
pub(crate) const GRACE_SECONDS_MAX: u64 = 600;
const CPU_PERCENT_MAX: u64 = 100 * 1024;

const NAME: &str = "at most 32 letters, digits, - or _";
const CAPABILITY: &str = "ALL or a capability, such as NET_ADMIN";
const SIZE: &str = "a size, such as 16M";
const CPU_SHARE: &str = "a share of one core, such as 50% or 200%, or none";
const PROBE_SPAN: &str = "a duration from 100ms to 24h, such as 1m30s";
const PROBE: &str = "/PATH, tcp or exec:ARGUMENTS, optionally followed by ,period=10s,timeout=5s,failures=3,delay=0s,port=80";

/// The `--volume` that gives a container the node's time zone.
const TIME_ZONE_MOUNT: &str = "/etc/localtime:/etc/localtime:ro";

const FIXED: &[OptionSpec<ContainerSettings>] = choices! { it, word;
    "--name NAME" "its name; by default that of the image",
        NAME => it.name = name::parse(word)?;
    "--port PORT[:INNER][/udp]" "publish a port; for a scheduled service, on every node",
        "PORT or NODE_PORT:CONTAINER_PORT, such as 8081:80" => it.add_port(word)?;
    "--handler cgi" "run the program once for each HTTP request",
        "cgi" => {
            if word != "cgi" {
                return None;
            }
            it.is_handler = true;
        };
    "--env NAME=VALUE" "set an environment variable",
        "a variable, such as LANG=en" => {
        let (name, _) = word.split_once('=')?;
        if name.is_empty() {
            return None;
        }
        it.environment.push(word.into());
    };
    "--entrypoint COMMAND" "replace the entry point and the command of a Linux image",
    "a command" => {
        split_words(word).ok()?;
        it.entrypoint = Some(word.into());
    };
    "--user USER[:GROUP]" "run a Linux image as this user",
    "a user" => it.user = Some(word.into());
    "--workdir PATH" "run a Linux image in this directory",
    "an absolute path" => {
        if !word.starts_with('/') {
            return None;
        }
        it.working_directory = Some(word.into());
    };
    "--volume NAME[/SUB]:PATH[:ro]" "mount a volume, which is created if necessary",
        "a name and its mount point, such as data:/data" => it.add_volume(word)?;
    "--secret NAME[:FILE]" "let the program read a secret",
        "the name of a secret, and optionally that of its file in /run/secrets, or an absolute path" => {
        let mount = SecretMount::parse(word)?;
        if it.secrets.iter().any(|other| other.file == mount.file) {
            return None;
        }
        it.secrets.push(mount);
    };
    "--depends-on SERVICE[:CONDITION]" "start when that service is ready (the default), started or completed",
        "SERVICE, SERVICE:started or SERVICE:completed, at most 32 times" => it.add_dependency(word)?;
    "--pod POD" "join a pod",
        NAME => it.pod = Some(name::parse(word)?);
    "--network NETWORK" "join a virtual network",
        "the name of one network; see network list" =>
        {
            if it.network.is_some() {
                return None;
            }
            it.network = Some(name::parse(word)?);
        };
    "--tenant TENANT" "run with the rights and quotas of a tenant",
        "the number of a tenant, from 1 to 63" => it.tenant = Tenant::parse(word).filter(|it| !it.is_leased())?;
    "--expose PORT" "listen on a port without publishing it",
        "another port of the container, such as 6379" => it.exposed.push(it.new_listener(word)?);
    "--http-port PORT" "the port that gets the mesh's requests; outside of projects, by default the first exposed one",
        "a port of the container, such as 80" => it.http_port = Some(parse_port(word)?);
    "--connect HOST:PORT" "allow connections to this destination",
        "a host and a port, such as db.example:5432" => it.destinations.push(AllowedDestination::parse(word)?);
    "--key-prefix PREFIX" "allow these keys of the store",
        "a key prefix in the store, such as shop:" =>
        {
            if word.is_empty() {
                return None;
            }
            it.key_prefixes.push(word.into());
        };
    "--bucket BUCKET" "allow this S3 bucket",
        "the name of an S3 bucket" => {
            check_name(word).ok()?;
            it.buckets.push(word.into());
        };
    "--health PROBE" "check its health; PROBE is /PATH, tcp or exec:ARGUMENTS",
        PROBE => it.set_probe(ProbeKind::Health, word)?;
    "--health-cmd COMMAND" "check its health with this command",
        "a command" => it.set_probe(ProbeKind::Health, &exec_text(&split_words(word).ok()?))?;
    "--health-interval TIME" "the time between health checks",
        PROBE_SPAN => it.set_health_span("period", word)?;
    "--health-timeout TIME" "how long a health check may take",
        PROBE_SPAN => it.set_health_span("timeout", word)?;
    "--health-start-period TIME" "how long failed health checks do not count while it starts",
        PROBE_SPAN => it.set_health_span("start-period", word)?;
    "--health-start-interval TIME" "the time between health checks while it starts",
        PROBE_SPAN => it.set_health_span("start-interval", word)?;
    "--health-retries COUNT" "how many failures in a row make it unhealthy",
        "a number" => if let Some(count) = NonZeroU32::new(word.parse().ok()?) {
        it.set_probe(ProbeKind::Health, &format!("image,failures={count}"))?;
    };
    "--no-healthcheck" "turn off the health check of its image",
        "" => it.set_probe(ProbeKind::Health, "none")?;
    "--startup PROBE" "wait for this probe before the others",
        PROBE => it.set_probe(ProbeKind::Startup, word)?;
    "--liveness PROBE" "end the program when this probe fails",
        PROBE => it.set_probe(ProbeKind::Liveness, word)?;
    "--readiness PROBE" "send it requests only while this probe passes",
        PROBE => it.set_probe(ProbeKind::Readiness, word)?;
};

/// Options that can be changed after creation.
const CHANGEABLE: &[OptionSpec<ContainerSettings>] = choices! { it, word;
    "--memory SIZE" "limit its memory, such as 16M",
        SIZE => it.memory_bytes = usize::try_from(positive_size(word)?).ok()?;
    "--cpu SHARE" "limit its processor time; 100% is one core",
        CPU_SHARE => it.cpu_percent = match word {
        "none" => None,
        _ => Some(cpu_share(word.strip_suffix('%').unwrap_or(word).parse().ok()?)?),
    };
    "--pids-limit COUNT" "limit its processes and threads (Linux)",
        "a number, or -1 for the default" => it.pids_limit = match word {
        "-1" | "0" => None,
        _ => Some(word.parse().ok()?),
    };
    "--disk SIZE" "limit the size of its files",
        SIZE => it.disk_bytes = match word {
        "none" => None,
        "0" => Some(0),
        _ => Some(positive_size(word)?),
    };
    "--bandwidth SIZE" "limit its bytes per second",
        "bytes per second, such as 1M" =>
        it.network_bytes_per_s = if word == "none" { None } else { Some(positive_size(word)?) };
    "--restart POLICY" "when to run it again: no, always, unless-stopped, on-failure[:COUNT] or on-node-failure",
        "no, always, unless-stopped, on-failure[:COUNT] or on-node-failure" => it.restart = RestartPolicy::parse(word)?;
    "--log-size SIZE" "how much compressed output each node keeps; by default 100M",
        SIZE => it.log.bytes = parse_size(word)?;
    "--log-age DURATION" "how long output is kept; by default 30d",
        "a duration, such as 7d" => it.log.age = parse_age(word)?;
};

/// The options that only Linux containers take. `apply_option` records their values in `linux_values`, so
/// `to_arguments` needs no code for each of them.
const LINUX: &[OptionSpec<ContainerSettings>] = choices! { it, word;
    "--tmpfs PATH[:OPTIONS]" "mount a file system in memory (Linux)",
        "a new mount point and options of tmpfs, such as /tmp:size=16m,mode=1777,exec" => it.linux.add_tmpfs(word)?;
    "--shm-size SIZE" "the size of /dev/shm (Linux)",
        SIZE => it.linux.set_shm_size(word)?;
    "--ulimit NAME=SOFT[:HARD]" "limit a resource of each process (Linux)",
        "NAME=SOFT[:HARD], such as memlock=-1 or nofile=1024:4096; nofile is at most 1048576" =>
        it.linux.add_ulimit(word)?;
    "--cap-add CAPABILITY" "grant a capability (Linux)",
        CAPABILITY => it.linux.added_capabilities |= capability_mask(word)?;
    "--cap-drop CAPABILITY" "withhold a capability (Linux)",
        CAPABILITY => it.linux.dropped_capabilities |= capability_mask(word)?;
    "--sysctl KEY=VALUE" "set a kernel parameter (Linux)",
        "a kernel parameter, such as net.core.somaxconn=1024" => it.linux.add_sysctl(word)?;
    "--add-host NAME:IP" "add an entry to /etc/hosts (Linux)",
        "a name and an IP address, such as db:10.0.0.5" => it.linux.add_host(word)?;
    "--hostname NAME" "its host name (Linux)",
        "a host name of at most 64 characters" => {
        if !is_hostname(word) {
            return None;
        }
        it.hostname = Some(word.into());
    };
    "--group-add GROUP" "add a supplementary group (Linux)",
        "the name or number of a group" => {
        if !is_dotted_name(word) {
            return None;
        }
        it.linux.groups.push(word.into());
    };
    "--read-only" "make the image's files read-only (Linux)",
        "" => it.linux.has_read_only_root = true;
    "--init" "run a process 1 that reaps orphans and forwards signals (Linux)",
        "" => it.linux.has_init = true;
    "--no-new-privileges" "ignore setuid bits and file capabilities (Linux)",
        "" => it.linux.forbids_new_privileges = true;
    "--stop-signal SIGNAL" "stop it with this signal (Linux)",
        "a signal, such as SIGINT" => {
        signal_number(word)?;
        it.stop_signal = Some(word.into());
    };
    "--stop-timeout DURATION" "kill it this long after the stop signal (Linux)",
        "a duration of at most 10m, such as 1m30s" => it.linux.grace_seconds = grace_seconds(word)?;
    "--memory-reservation SIZE" "reserve memory without limiting it (Linux)",
        SIZE => it.memory_reservation_bytes = usize::try_from(positive_size(word)?).ok()?;
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScheduledReplica {
    pub service: Name,
    pub id: ReplicaId,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContainerSettings {
    pub name: Name,
    /// The image name as the user gave it.
    pub image: String,
    /// The digest of the image. It identifies the program even if the image's name is given to another image.
    pub digest: Digest,
    pub pod: Option<Name>,
    /// The tenant that the container runs as. `Tenant::KERNEL` means that a temporary tenant is allocated for its pod.
    pub tenant: Tenant,
    /// The Compose project that the container belongs to.
    pub project: Option<ProjectName>,
    /// The networks of its own project that the container has joined. They only decide which services reach each other.
    pub project_networks: Vec<Name>,
    /// The networks that the container has joined with `--join`, by their cluster-wide names.
    pub memberships: Vec<NetworkMembership>,
    /// The container that this `exec` or probe container belongs to. Such containers are not persisted.
    pub parent: Option<Name>,
    /// Set if the cluster has placed this container or its parent. Such containers are not persisted, because after
    /// a reboot they may already run elsewhere.
    pub replica: Option<ScheduledReplica>,
    pub dependencies: Vec<Dependency>,
    /// The container-side port for each entry of `ports`.
    pub inner_ports: Vec<u16>,
    /// Ports that are not published on the node.
    pub exposed: Vec<u16>,
    pub http_port: Option<u16>,
    /// The value of `--metrics`: the port, and optionally the path, at which Prometheus finds the container's metrics.
    pub metrics: Option<String>,
    pub is_scraper: bool,
    /// Allowed destinations of outgoing connections.
    pub destinations: Vec<AllowedDestination>,
    /// The key prefixes in the key-value store that the container may access. `buckets` is the same for S3.
    pub key_prefixes: Vec<String>,
    pub buckets: Vec<String>,
    /// The virtual network that the container is attached to.
    pub network: Option<Name>,
    /// Ports published on the node. Those of a replica are opened by the load balancers of all nodes.
    pub ports: Vec<u16>,
    /// The node's port through which the service mesh reaches a replica's `served_port`.
    pub mesh_port: Option<u16>,
    /// The port of the node through which load balancers and peers reach a replica.
    pub proxy_port: Option<u16>,
    /// Whether the node serves HTTP on the container's ports and runs the program once per request.
    pub is_handler: bool,
    pub environment: Vec<String>,
    /// The volume mounts. One volume may be mounted several times.
    pub volumes: Vec<VolumeMount>,
    /// Whether the volumes follow a service from node to node.
    pub has_distributed_volumes: bool,
    /// Whether the container keeps its output and its root disk when it exits, as a Docker container does. No option
    /// sets this: it is true if the service has a `ContainerRecord`.
    pub is_retained: bool,
    pub secrets: Vec<SecretMount>,
    /// The container's probes, at most one of each kind.
    pub probes: Vec<ProbeSettings>,
    pub arguments: Vec<String>,
    pub entrypoint: Option<String>,
    pub user: Option<String>,
    pub working_directory: Option<String>,
    /// Memory limit; 0 selects the default.
    pub memory_bytes: usize,
    /// CPU limit, in percent of one core.
    pub cpu_percent: Option<u64>,
    pub memory_reservation_bytes: usize,
    pub pids_limit: Option<u64>,
    /// Limit for files and volumes together.
    pub disk_bytes: Option<u64>,
    /// Bandwidth limit for both directions together.
    pub network_bytes_per_s: Option<u64>,
    pub restart: RestartPolicy,
    pub log: LogRetention,
    pub hostname: Option<String>,
    pub stop_signal: Option<String>,
    pub linux: LinuxOptions,
    pub stdio: StdioSettings,
    /// The options of the table `LINUX` that have a value, as they were given.
    pub linux_values: Vec<(&'static str, String)>,
    /// Each published UDP port, with the container's port that it leads to.
    pub udp_ports: Vec<(u16, u16)>,
    pub aliases: Vec<String>,
    /// The fixed addresses from `--ip`. Only containers of the same project reach the container at them.
    pub addresses: Vec<IpAddr>,
    /// Whether `--internal` denies the container a route to the outside. A WebAssembly program never has such a route.
    pub is_internal: bool,
}

impl Default for ContainerSettings {
    fn default() -> Self {
        Self {
            name: Name::new(),
            image: String::new(),
            digest: Digest::default(),
            pod: None,
            network: None,
            tenant: Tenant::KERNEL,
            project: None,
            project_networks: Vec::new(),
            memberships: Vec::new(),
            parent: None,
            replica: None,
            dependencies: Vec::new(),
            inner_ports: Vec::new(),
            exposed: Vec::new(),
            http_port: None,
            metrics: None,
            is_scraper: false,
            destinations: Vec::new(),
            key_prefixes: Vec::new(),
            buckets: Vec::new(),
            ports: Vec::new(),
            mesh_port: None,
            proxy_port: None,
            is_handler: false,
            environment: Vec::new(),
            volumes: Vec::new(),
            has_distributed_volumes: false,
            is_retained: false,
            secrets: Vec::new(),
            probes: Vec::new(),
            arguments: Vec::new(),
            entrypoint: None,
            user: None,
            working_directory: None,
            memory_bytes: 0,
            cpu_percent: None,
            memory_reservation_bytes: 0,
            pids_limit: None,
            disk_bytes: None,
            network_bytes_per_s: None,
            restart: RestartPolicy::Never,
            log: LogRetention::default(),
            hostname: None,
            stop_signal: None,
            linux: LinuxOptions::default(),
            stdio: StdioSettings::default(),
            linux_values: Vec::new(),
            udp_ports: Vec::new(),
            aliases: Vec::new(),
            addresses: Vec::new(),
            is_internal: false,
        }
    }
}

/// The options that a command accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ContainerOptions {
    All,
    Changeable,
}

impl ContainerOptions {
    pub(crate) const fn tables(self) -> &'static [&'static [OptionSpec<ContainerSettings>]] {
        match self {
            Self::All => &[FIXED, CHANGEABLE, PEERS, LINUX, STDIO],
            Self::Changeable => &[CHANGEABLE],
        }
    }

    pub fn specs(self) -> Vec<&'static OptionSpec<ContainerSettings>> {
        self.tables().iter().copied().flatten().collect()
    }

    /// Returns the option names, including the `--` separator if the command accepts program arguments.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let names = self.tables().iter().copied().flatten().map(|it| it.name);
        names.chain((self == Self::All).then_some("--"))
    }

    pub fn contains(self, option: &str) -> bool {
        self.names().any(|it| it == option)
    }

    /// Whether the word is an option that takes no value.
    pub fn is_flag(word: &str) -> bool {
        let mut options = Self::All.tables().iter().copied().flatten();
        options.any(|it| it.expected.is_empty() && it.name == word)
    }
}

impl ContainerSettings {
    pub fn parse(image: &str, options: &[&str]) -> Result<Self, Failure> {
        Self::new(image, RestartPolicy::Never).with_options(options)
    }

    pub fn new(image: &str, restart: RestartPolicy) -> Self {
        Self {
            name: name_of(image),
            image: image.into(),
            restart,
            ..Self::default()
        }
    }

    /// Applies the options, and checks that the settings are consistent.
    pub fn with_options(mut self, options: &[&str]) -> Result<Self, Failure> {
        if self.image.starts_with('-') {
            return Err(Failure::malformed(format_args!(
                "the image comes first, then its options"
            )));
        }
        self.apply_options(options, ContainerOptions::All)?;

        if !self.secrets.is_empty() && self.volumes.iter().any(|it| it.path == "/") {
            return Err(Failure::malformed(format_args!(
                "a volume at / would hide the secrets; mount it elsewhere, such as /data"
            )));
        }
        for VolumeMount { volume, path, .. } in &self.volumes {
            let path = path.trim_end_matches('/');
            if self.linux.tmpfs_mounts.iter().any(|it| it.path == path) {
                return Err(Failure::malformed(format_args!(
                    "a --tmpfs at {path} would hide the volume {volume}"
                )));
            }
        }

        if self.is_handler && self.listening_ports().next().is_none() {
            return Err(Failure::malformed(format_args!("--handler needs a --port")));
        }
        if let Some(port) = self.http_port
            && self.listening_ports().all(|it| it != port)
        {
            return Err(Failure::malformed(format_args!(
                "--http-port {port} needs a --port or --expose for it"
            )));
        }

        for probe in &self.probes {
            if matches!(probe.action, ProbeAction::Tcp | ProbeAction::Http(_))
                && probe.listener_index(self.listening_ports()).is_none()
            {
                let option = probe.kind;
                return Err(Failure::malformed(format_args!(
                    "--{option} needs a --port or --expose that it can connect to"
                )));
            }
        }
        Ok(self)
    }

    /// Returns the ports that the program listens on, in the order of their file descriptors.
    pub fn listening_ports(&self) -> impl Iterator<Item = u16> {
        // Several published ports may lead to one listener.
        let published = self.inner_ports.iter().enumerate();
        let distinct = published.filter(|(index, port)| !self.inner_ports[..*index].contains(port));
        distinct.map(|(_, port)| port).chain(&self.exposed).copied()
    }

    /// Returns the options that override a Linux image's configuration, with their values.
    fn linux_options(&self) -> impl Iterator<Item = (&'static str, String)> {
        let options = [
            ("--entrypoint", &self.entrypoint),
            ("--user", &self.user),
            ("--workdir", &self.working_directory),
        ];
        options
            .into_iter()
            .filter_map(|(option, value)| Some((option, value.clone()?)))
            .chain(self.linux_values.iter().cloned())
            .chain(self.pids_limit.map(|it| ("--pids-limit", it.to_string())))
    }

    fn linux_flags(&self) -> impl Iterator<Item = &'static str> {
        let flags = [
            ("--read-only", self.linux.has_read_only_root),
            ("--init", self.linux.has_init),
            ("--no-new-privileges", self.linux.forbids_new_privileges),
        ];
        flags
            .into_iter()
            .filter_map(|(flag, is_set)| is_set.then_some(flag))
    }

    /// Returns one of the container's options or features that only Linux images support, if it has any.
    pub(super) fn linux_only_option(&self) -> Option<&'static str> {
        let has_mount = |test: fn(&VolumeMount) -> bool| self.volumes.iter().any(test);
        let has_repeated_volume = self.volume_names().len() < self.volumes.len();
        let has_secret_path = self.secrets.iter().any(|it| it.file.starts_with('/'));
        let features = [
            (
                "a bind mount, anonymous volume, subpath or nocopy",
                has_mount(|it| it.is_nocopy || !it.subpath.is_empty()),
            ),
            ("a read-only --volume", has_mount(|it| it.is_read_only)),
            ("a second mount of a volume", has_repeated_volume),
            ("--volume /etc/localtime", self.linux.has_node_time_zone),
            (
                "a secret or config outside of /run/secrets",
                has_secret_path,
            ),
            ("a UDP port", !self.udp_ports.is_empty()),
            ("--ip", !self.addresses.is_empty()),
            ("--scrape", self.is_scraper),
        ];
        if let Some((feature, _)) = features.into_iter().find(|(_, is_used)| *is_used) {
            return Some(feature);
        }
        let options = self.linux_options().map(|(option, _)| option);
        options.chain(self.linux_flags()).next()
    }

    /// Each published port, with the container's port that it leads to.
    pub(crate) fn port_pairs(&self) -> impl Iterator<Item = (u16, u16)> {
        let inner_ports = self.inner_ports.iter().copied();
        self.ports.iter().copied().zip(inner_ports)
    }

    /// The values of `--port`.
    pub fn published_ports(&self) -> impl Iterator<Item = String> {
        let tcp = self.port_pairs().map(|pair| (pair, ""));
        let udp = self.udp_ports.iter().map(|pair| (*pair, "/udp"));
        tcp.chain(udp).map(|((port, inner), protocol)| {
            if port == inner {
                format!("{port}{protocol}")
            } else {
                format!("{port}:{inner}{protocol}")
            }
        })
    }

    /// Returns the program's environment variables. As in `.env` files, a value in double quotes may contain escape
    /// sequences.
    pub fn variables(&self) -> Vec<String> {
        let unquoted = |variable: &str| {
            let (name, value) = variable.split_once('=')?;
            let value: String = serde_json::from_str(value).ok()?;
            (!value.contains('\0')).then(|| format!("{name}={value}"))
        };
        let all = self.environment.iter();
        all.map(|it| unquoted(it).unwrap_or_else(|| it.clone()))
            .collect()
    }

    /// Returns the parent's name for an `exec` or probe container, and the container's own name otherwise.
    pub fn owner(&self) -> &Name {
        self.parent.as_ref().unwrap_or(&self.name)
    }

    /// The service of this container, or of its parent.
    pub fn service(&self) -> &Name {
        self.replica.as_ref().map_or(self.owner(), |it| &it.service)
    }

    /// Whether the container's service is scheduled by the cluster or bound to this node.
    pub const fn binding(&self) -> Binding {
        match self.replica {
            Some(_) => Binding::Cluster,
            None => Binding::Node,
        }
    }

    /// Whether this is a replica that the cluster has placed.
    pub const fn is_scheduled(&self) -> bool {
        self.replica.is_some() && self.parent.is_none()
    }

    /// Returns the settings for an `exec` command or an exec probe of this container, which has no ports or probes.
    pub fn for_exec(&self, name: Name, arguments: Vec<String>) -> Self {
        Self {
            name,
            arguments,
            parent: Some(self.owner().clone()),
            stdio: StdioSettings::default(),
            network: None,
            ports: Vec::new(),
            mesh_port: None,
            proxy_port: None,
            inner_ports: Vec::new(),
            exposed: Vec::new(),
            probes: Vec::new(),
            restart: RestartPolicy::Never,
            is_handler: false,
            udp_ports: Vec::new(),
            ..self.clone()
        }
    }

    /// Whether `new` differs only in options that can be changed without replacing the container.
    pub(crate) fn can_become(&self, new: &Self) -> bool {
        *new == Self {
            memory_bytes: new.memory_bytes,
            cpu_percent: new.cpu_percent,
            pids_limit: new.pids_limit,
            disk_bytes: new.disk_bytes,
            network_bytes_per_s: new.network_bytes_per_s,
            restart: new.restart,
            log: new.log,
            memberships: new.memberships.clone(),
            is_internal: new.is_internal,
            ..self.clone()
        }
    }

    /// Chooses the memory limit for a program that initially needs `min_bytes`. `suggested` raises the default, up to
    /// half of what is free.
    pub fn memory_limit(
        &self,
        min_bytes: usize,
        suggested: usize,
        free: usize,
    ) -> Result<usize, String> {
        let limit = match self.memory_bytes {
            0 => min_bytes
                .saturating_add(DEFAULT_GROWTH_BYTES)
                .max(suggested.min(free / 2))
                .min(free.max(min_bytes)),
            bytes => bytes,
        };
        if limit < min_bytes {
            return Err(format!(
                "the program needs {} KiB of memory to start; raise --memory",
                min_bytes.div_ceil(1 << 10)
            ));
        }
        self.check_free_memory(limit, free)?;
        Ok(limit)
    }

    pub(crate) fn check_free_memory(&self, bytes: usize, free: usize) -> Result<(), String> {
        if bytes > free {
            return Err(format!(
                "not enough memory: {} needs {} MiB, and {} MiB are free for containers; stop one, or give the node more memory",
                self.name,
                bytes.div_ceil(1 << 20),
                free >> 20
            ));
        }
        Ok(())
    }

    /// Applies the given options; fails on any that is not in `allowed`.
    pub fn apply_options(
        &mut self,
        arguments: &[&str],
        allowed: ContainerOptions,
    ) -> Result<(), Failure> {
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.find(|it| !docker_syntax::DETACH.contains(it)) {
            if argument == "--" && allowed == ContainerOptions::All {
                self.arguments = arguments.map(String::from).collect();
                break;
            }
            match argument.split_once('=') {
                Some((option, value)) if argument.starts_with('-') => {
                    self.apply_option(option, Some(value), allowed)?
                }
                _ if ContainerOptions::is_flag(argument) => {
                    self.apply_option(argument, None, allowed)?
                }
                _ => self.apply_option(argument, arguments.next(), allowed)?,
            }
        }
        Ok(())
    }

    /// Applies one option. Docker's name for the option is also accepted.
    pub fn apply_option(
        &mut self,
        option: &str,
        value: Option<&str>,
        allowed: ContainerOptions,
    ) -> Result<(), Failure> {
        if option == "--cpus"
            && let Some(Ok(cores)) = value.map(str::parse::<f64>)
        {
            let percent = (cores * 100.0 + 0.5) as u64;
            let invalid = format_args!("invalid --cpu \"{percent}%\"; expected {CPU_SHARE}");
            self.cpu_percent = Some(cpu_share(percent).ok_or_else(|| Failure::malformed(invalid))?);
            return Ok(());
        }
        let option = docker_syntax::native_name(option);
        if value.is_some() && ContainerOptions::is_flag(option) {
            return Err(Failure::malformed(format_args!("{option} takes no value")));
        }
        let words = [&[option], value.as_slice()].concat();
        parse_options(&words, allowed.tables(), self).map_err(|mut failure| {
            if allowed == ContainerOptions::All && !allowed.contains(option) {
                failure.text += ", and arguments of the program follow --";
            }
            failure
        })?;
        match (LINUX.iter().find(|it| it.name == option), value) {
            (Some(spec), Some(value)) => self.record_linux_value(spec.name, value),
            _ => Ok(()),
        }
    }

    fn record_linux_value(&mut self, option: &'static str, value: &str) -> Result<(), Failure> {
        if self.linux_values.len() == LINUX_OPTIONS_MAX {
            return Err(Failure::malformed(format_args!(
                "too many options for Linux (at most {LINUX_OPTIONS_MAX})"
            )));
        }
        if value.len() > LINUX_OPTION_BYTES_MAX || value.contains(['\0', '\n']) {
            return Err(Failure::malformed(format_args!(
                "invalid {option}; expected one line of at most {LINUX_OPTION_BYTES_MAX} bytes"
            )));
        }
        // Sort by option name, so that the settings are equal after a round trip through the configuration, which keeps
        // the order only among options of the same name.
        let index = self.linux_values.partition_point(|(it, _)| *it <= option);
        self.linux_values.insert(index, (option, value.into()));
        Ok(())
    }

    /// The arguments from which `parse` recreates these settings.
    pub fn to_arguments(&self) -> Vec<String> {
        let mut arguments = Vec::from(["--name".into(), self.name.to_string()]);
        let mut add = |option: &str, value: String| arguments.extend([option.into(), value]);
        if let Some(network) = &self.network {
            add("--network", network.to_string());
        }
        if let Some(pod) = &self.pod {
            add("--pod", pod.to_string());
        }
        if self.tenant != Tenant::KERNEL {
            add("--tenant", self.tenant.to_string());
        }

        self.published_ports().for_each(|it| add("--port", it));
        for port in &self.exposed {
            add("--expose", port.to_string());
        }
        if let Some(port) = self.http_port {
            add("--http-port", port.to_string());
        }
        if let Some(metrics) = &self.metrics {
            add("--metrics", metrics.clone());
        }
        if self.is_scraper {
            add("--scrape", "all".into());
        }
        for destination in &self.destinations {
            add("--connect", destination.to_string());
        }

        self.environment
            .iter()
            .for_each(|variable| add("--env", variable.clone()));
        for mount in &self.volumes {
            add("--volume", mount.to_string());
        }
        if self.linux.has_node_time_zone {
            add("--volume", TIME_ZONE_MOUNT.into());
        }
        for prefix in &self.key_prefixes {
            add("--key-prefix", prefix.clone());
        }
        for bucket in &self.buckets {
            add("--bucket", bucket.clone());
        }
        for mount in &self.secrets {
            add("--secret", mount.to_string());
        }

        for Dependency { service, condition } in &self.dependencies {
            match condition {
                DependencyCondition::Ready => add("--depends-on", service.clone()),
                DependencyCondition::Started | DependencyCondition::Completed => {
                    add("--depends-on", format!("{service}:{condition}"))
                }
            }
        }

        for probe in &self.probes {
            add(&format!("--{}", probe.kind), probe.text.clone());
        }
        for (option, value) in self.linux_options() {
            add(option, value);
        }
        if self.is_handler {
            add("--handler", "cgi".into());
        }

        for (option, bytes) in [
            (
                "--memory",
                Some(self.memory_bytes as u64).filter(|it| *it > 0),
            ),
            ("--disk", self.disk_bytes),
            ("--bandwidth", self.network_bytes_per_s),
        ] {
            match bytes {
                None => {}
                Some(bytes) if bytes > 0 && bytes % 1024 == 0 => {
                    add(option, format!("{}K", bytes / 1024))
                }
                Some(bytes) => add(option, bytes.to_string()),
            }
        }
        if let Some(percent) = self.cpu_percent {
            add("--cpu", format!("{percent}%"));
        }
        add("--restart", self.restart.to_string());
        self.log_options(&mut add);

        if let Some(project) = &self.project {
            add("--project", project.to_string());
        }
        for network in &self.project_networks {
            add("--project-network", network.to_string());
        }
        for membership in &self.memberships {
            add("--join", membership.to_string());
        }
        for alias in &self.aliases {
            add("--network-alias", alias.clone());
        }
        for address in &self.addresses {
            add("--ip", address.to_string());
        }

        if self.is_internal {
            arguments.push("--internal".into());
        }
        arguments.extend(self.linux_flags().map(String::from));
        arguments.extend(self.stdio.flags().map(String::from));

        if !self.arguments.is_empty() {
            arguments.push("--".into());
            arguments.extend(self.arguments.iter().cloned());
        }
        arguments
    }

    fn add_volume(&mut self, text: &str) -> Option<()> {
        let (name, rest) = text.split_once(':')?;
        let (path, options) = rest.split_once(':').unwrap_or((rest, "rw"));
        let is_time_zone = name == path && matches!(path, "/etc/localtime" | "/etc/timezone");
        if is_time_zone && matches!(options, "ro" | "rw") {
            self.linux.has_node_time_zone = true;
            return Some(());
        }
        if self.volumes.iter().any(|it| it.path == path) {
            return None;
        }
        self.volumes.push(VolumeMount::parse(text)?);
        Some(())
    }

    fn add_port(&mut self, text: &str) -> Option<()> {
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (outer, inner) = ports.split_once(':').unwrap_or((ports, ports));
        let outer = parse_port(outer)?;
        match protocol {
            "tcp" => {
                let inner = parse_port(inner)?;
                if self.exposed.contains(&inner) || self.port_pairs().any(|it| it == (outer, inner))
                {
                    return None;
                }
                self.inner_ports.push(inner);
                self.ports.push(outer);
            }
            "udp" if self.udp_ports.iter().all(|(port, _)| *port != outer) => {
                self.udp_ports.push((outer, parse_port(inner)?));
            }
            _ => return None,
        }
        Some(())
    }

    fn add_dependency(&mut self, text: &str) -> Option<()> {
        if self.dependencies.len() == DEPENDENCIES_MAX {
            return None;
        }
        let (service, condition) = text.split_once(':').unwrap_or((text, "ready"));
        self.dependencies.push(Dependency {
            service: name::parse(service)?.to_string(),
            condition: DependencyCondition::parse(condition)?,
        });
        Some(())
    }

    /// Sets a duration of the health check. As in Docker, zero keeps the image's value or the default.
    fn set_health_span(&mut self, key: &str, span: &str) -> Option<()> {
        if docker_syntax::parse_go_duration(span)?.as_nanos() == 0 {
            return Some(());
        }
        self.set_probe(ProbeKind::Health, &format!("image,{key}={span}"))
    }

    fn set_probe(&mut self, kind: ProbeKind, text: &str) -> Option<()> {
        let mut probe = ProbeSettings::parse(kind, text)?;
        if let Some(earlier) = self.probes.iter().find(|it| it.kind == kind) {
            probe = probe.inherit(earlier)?;
        }
        self.probes.retain(|it| it.kind != kind);
        self.probes.push(probe);
        // Sort by kind, so that the settings are equal after a round trip through the configuration, which reorders
        // options.
        self.probes.sort_indirect_by_key(|it| it.kind as u8);
        Some(())
    }

    fn new_listener(&self, text: &str) -> Option<u16> {
        parse_port(text).filter(|port| self.listening_ports().all(|it| it != *port))
    }
}

/// The default container name, derived from the image or file name.
fn name_of(image: &str) -> Name {
    name::parse(stem(image)).unwrap_or_else(|| Text::truncated("container"))
}

fn cpu_share(percent: u64) -> Option<u64> {
    (1..=CPU_PERCENT_MAX).contains(&percent).then_some(percent)
}

/// Parses a stop timeout: a number of seconds as in `docker run`, or a duration as in Compose.
fn grace_seconds(text: &str) -> Option<u64> {
    let seconds = match docker_syntax::parse_go_duration(text) {
        Some(duration) => duration.as_millis().div_ceil(1000),
        None => text.parse().ok()?,
    };
    (seconds <= GRACE_SECONDS_MAX).then_some(seconds)
}

fn is_hostname(text: &str) -> bool {
    is_dotted_name(text) && text.len() <= HOSTNAME_BYTES_MAX
}

fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0)
}

fn positive_size(text: &str) -> Option<u64> {
    parse_size(text).filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_parse_and_round_trip() {
        let line = "--name web -p 8081:80 -e A=1 -v data:/data --health /well --memory 16M --cpu 50% \
            --pod shop --tenant 2 --expose 81 --connect db.example:5432 --connect [fd00::1]:80 --secret key \
            -v data/a/b:/b:ro,nocopy -p 8081:53/udp --network-alias www --ip 172.20.0.2 --internal \
            --tty --interactive --stdin-once --pids-limit 9 --log-size 1M --log-age 2d \
            -p 8082:80 --join lan,alias=a,ip=fd00::2,link=b:c \
            --readiness tcp,port=81,period=1s --disk 1M --bandwidth 1000 --restart always -- --verbose x";
        let options: Vec<&str> = line.split(' ').collect();
        let settings =
            ContainerSettings::parse("apps/hello.wasm", &options).expect("they are valid");
        assert_eq!(settings.name.as_str(), "web");
        assert_eq!((settings.ports[0], settings.memory_bytes), (8081, 16 << 20));
        assert_eq!(
            (settings.cpu_percent, settings.restart),
            (Some(50), RestartPolicy::Always)
        );
        assert_eq!(settings.arguments, ["--verbose", "x"]);
        let saved = settings.to_arguments();
        let saved: Vec<&str> = saved.iter().map(String::as_str).collect();
        assert_eq!(
            ContainerSettings::parse("apps/hello.wasm", &saved),
            Ok(settings)
        );
    }

    #[test]
    fn linux_options_mean_what_they_do_in_docker() {
        let parse = |line: &str| {
            let options = Vec::from_iter(line.split(' '));
            ContainerSettings::parse("a:1", &options)
                .expect("they are valid")
                .linux
        };
        for (line, capabilities) in [
            ("--cap-add net_admin --cap-drop CAP_CHOWN", 0xa804_35fa),
            ("--cap-add KILL --cap-drop ALL", 1 << 5),
            ("--cap-drop CHECKPOINT_RESTORE --cap-add ALL", !(1 << 40)),
        ] {
            assert_eq!(parse(line).capabilities(), capabilities, "{line}");
        }
        assert_eq!(parse("--shm-size 1.5gb").shm_bytes, 3 << 29);
        assert_eq!(parse("--stop-timeout 90"), parse("--stop-timeout 1m30s"));
        assert_eq!(parse("--add-host a:::1"), parse("--add-host a=[::1]"));
    }

    #[test]
    fn a_program_gets_the_memory_that_it_needs_and_some_more() {
        let plain = ContainerSettings::parse("hello:1", &[]).expect("there is nothing wrong");
        assert_eq!(plain.name.as_str(), "hello");
        assert_eq!(plain.memory_limit(1 << 20, 0, 9 << 20), Ok(5 << 20));
        assert_eq!(
            plain.memory_limit(1 << 20, 20 << 20, 30 << 20),
            Ok(15 << 20)
        );
        assert_eq!(plain.memory_limit(1 << 20, 0, 3 << 20), Ok(3 << 20));
        assert!(plain.memory_limit(6 << 20, 0, 5 << 20).is_err());
    }

    #[test]
    fn invalid_options_are_rejected() {
        for options in [
            &["--port", "0"][..],
            &["--port"],
            &["--port", "8081:web"],
            &["--port", "8081:80", "--expose", "80"],
            &["--expose", "80", "--liveness", "tcp,port=81"],
            &["--liveness", "exec:,period=0s"],
            &["--connect", "db.example"],
            &["--env", "=1"],
            &["--memory", "0"],
            &["--volume", "data"],
            &["--health", "/"],
            &["--volume", "data:data"],
            &["--volume", "a:/a", "--volume", "b:/a"],
            &["--volume=a/../b:/a"],
            &["--volume=a//b:/a"],
            &["--port=53/udp", "--port=53:54/udp"],
            &["--port=53/sctp"],
            &["--ip=127.0.0.1"],
            &["--network-alias=a/b"],
            &["--cpu", "0"],
            &["--health-interval", "1s,delay=1s"],
            &["--liveness", "none"],
            &["--restart", "perhaps"],
            &["--name", "a b"],
            &["--name", "."],
            &["hello"],
            &["--volume=a:/a:rx"],
            &["--volume=/etc/localtime:/a"],
            &["--tmpfs=/"],
            &["--tmpfs=/a:size=much"],
            &["--tmpfs=/a", "--volume=a:/a/"],
            &["--shm-size=0"],
            &["--ulimit=core=2:1"],
            &["--ulimit=nofile=-1"],
            &["--cap-add=FLY"],
            &["--sysctl=../../init=1"],
            &["--add-host=a:host-gateway"],
            &["--hostname=a/b"],
            &["--group-add="],
            &["--read-only=false"],
            &["--stop-signal=65"],
            &["--stop-timeout=11m"],
            &["--group-add=1"; LINUX_OPTIONS_MAX + 1],
        ] {
            assert!(
                ContainerSettings::parse("a.wasm", options).is_err(),
                "{options:?}"
            );
        }
    }
}
