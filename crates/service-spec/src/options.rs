//! The shell's parser: the options of `containers run` and `schedule run`.
//!
//! The setter of an option only converts the option's text. Whether the value is allowed is left to
//! `ServiceSpec::validate`.

use crate::health::{PROBE_SPANS, Probe, ProbeAction};
use crate::lifecycle::{Dependency, RestartPolicy};
use crate::mounts::{CLUSTER_TIME_ZONE, SecretMount, SharedMount, VolumeMount};
use crate::name::Name;
use crate::network::{
    Destination, HostEntry, LanMode, MacAddress, MetricsEndpoint, NetworkMembership, PublishedPort,
    parse_port,
};
use crate::placement::GroupPolicy;
use crate::process::variable_name;
use crate::resources::CpuShare;
use crate::security::Sysctl;
use crate::spec::ServiceSpec;
use crate::text::{TextForm, parse_duration};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;
use core::num::NonZeroU32;
use rayos_base::failure::Failure;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_compose::{join_words, split_words};
use rayos_init_protocol::{NetworkMount, TmpfsMount, Ulimit, binary_size};
use serde_json::Value;

type Options = &'static [OptionSpec<ServiceSpec>];

const CAPABILITY: &str = "ALL or a capability, such as NET_ADMIN";
const SIZE: &str = u64::EXPECTED;
const PROBE_SPAN: &str = "a duration from 100ms to 24h, such as 1m30s";

/// Docker's detach options. They have no effect, because containers always run in the background.
const DETACH: [&str; 2] = ["-d", "--detach"];

const GENERAL: Options = choices! { it, word;
    "--port PORT[:INNER][/udp]" "publish a port; for a scheduled service, on every node",
        PublishedPort::EXPECTED => it.network.ports.push(parse(word)?);
    "--handler cgi" "run the program once for each HTTP request",
        "cgi" => it.process.is_handler = (word == "cgi").then_some(true)?;
    "--env NAME=VALUE" "set an environment variable",
        "a variable, such as LANG=en" => it.process.environment.push(unquote_variable(word));
    "--entrypoint COMMAND" "replace the entry point and the command of a Linux image",
        "a command" => it.process.entrypoint = Some(split_words(word).ok()?);
    "--user USER[:GROUP]" "run a Linux image as this user",
        "a user" => it.process.user = Some(word.into());
    "--workdir PATH" "run a Linux image in this directory",
        "an absolute path" => it.process.working_directory = Some(word.into());
    "--volume NAME[/SUB]:PATH[:ro]" "mount a volume, which is created if necessary",
        VolumeMount::EXPECTED => if is_time_zone_mount(word) {
            it.mounts.localtime = Some(CLUSTER_TIME_ZONE.into());
        } else {
            it.mounts.volumes.push(parse(word)?);
        };
    "--secret NAME[:FILE]" "let the program read a secret",
        SecretMount::EXPECTED => it.mounts.secrets.push(parse(word)?);
    "--depends-on SERVICE[:CONDITION]" "start when that service is ready (the default), started or completed",
        Dependency::EXPECTED => it.lifecycle.dependencies.push(parse(word)?);
    "--pod POD" "join a pod",
        Name::EXPECTED => it.placement.pod = Some(parse(word)?);
    "--network NETWORK" "join a virtual network",
        "the name of one network; see network list" => if it.network.virtual_network.replace(parse(word)?).is_some() {
            return None;
        };
    "--tenant TENANT" "run with the rights and quotas of a tenant",
        Tenant::EXPECTED => it.security.tenant = parse(word)?;
    "--expose PORT" "listen on a port without publishing it",
        "another port of the container, such as 6379" => it.network.exposed.push(parse_port(word)?);
    "--http-port PORT" "the port that gets the mesh's requests; outside of projects, by default the first exposed one",
        "a port of the container, such as 80" => it.network.http_port = Some(parse_port(word)?);
    "--connect HOST:PORT" "allow connections to this destination",
        Destination::EXPECTED => it.network.destinations.push(parse(word)?);
    "--key-prefix PREFIX" "allow these keys of the store",
        "a key prefix in the store, such as shop:" => it.security.key_prefixes.push(word.into());
    "--bucket BUCKET" "allow this S3 bucket",
        "the name of an S3 bucket" => it.security.buckets.push(word.into());
    "--health PROBE" "check its health; PROBE is /PATH, tcp or exec:ARGUMENTS",
        Probe::EXPECTED => merge_probe(&mut it.health.check, word)?;
    "--health-cmd COMMAND" "check its health with this command",
        "a command" => it.health.check.get_or_insert_default().action = ProbeAction::Exec(split_words(word).ok()?);
    "--health-interval TIME" "the time between health checks",
        PROBE_SPAN => set_health_span(it, word, |probe| &mut probe.period)?;
    "--health-timeout TIME" "how long a health check may take",
        PROBE_SPAN => set_health_span(it, word, |probe| &mut probe.timeout)?;
    "--health-start-period TIME" "how long failed health checks do not count while it starts",
        PROBE_SPAN => set_health_span(it, word, |probe| &mut probe.start_period)?;
    "--health-start-interval TIME" "the time between health checks while it starts",
        PROBE_SPAN => set_health_span(it, word, |probe| &mut probe.start_interval)?;
    "--health-retries COUNT" "how many failures in a row make it unhealthy",
        "a number" => if let Some(count) = NonZeroU32::new(word.parse().ok()?) {
            it.health.check.get_or_insert_default().failures = Some(count);
        };
    "--no-healthcheck" "turn off the health check of its image",
        "" => it.health.check.get_or_insert_default().action = ProbeAction::Disabled;
    "--startup PROBE" "wait for this probe before the others",
        Probe::EXPECTED => merge_probe(&mut it.health.startup, word)?;
    "--liveness PROBE" "end the program when this probe fails",
        Probe::EXPECTED => merge_probe(&mut it.health.liveness, word)?;
    "--readiness PROBE" "send it requests only while this probe passes",
        Probe::EXPECTED => merge_probe(&mut it.health.readiness, word)?;
};

/// The options that can be changed while a container runs.
const CHANGEABLE: Options = choices! { it, word;
    "--memory SIZE" "limit its memory, such as 16M",
        SIZE => it.resources.memory_bytes = Some(parse(word)?);
    "--cpu SHARE" "limit its processor time; 100% is one core",
        "a share of one core, such as 50% or 200%, or none" => it.resources.cpu = parse_or_none(word)?;
    "--cpu-rt-runtime TIME" "reserve this much processor time in each period (Linux)",
        "a time from 100us to 80% of --cpu-rt-period, or none" => it.resources.cpu_rt_runtime = parse_microseconds(word)?;
    "--cpu-rt-period TIME" "the period of --cpu-rt-runtime; by default 1s",
        "a time from 1ms to 1s, or none" => it.resources.cpu_rt_period = parse_microseconds(word)?;
    "--pids-limit COUNT" "limit its processes and threads (Linux)",
        "a number, or -1 for the default" => it.resources.pids_limit = match word {
            "-1" | "0" => None,
            _ => Some(word.parse().ok()?),
        };
    "--disk SIZE" "limit the size of its files",
        SIZE => it.resources.disk_bytes = parse_or_none(word)?;
    "--bandwidth SIZE" "limit its bytes per second",
        "bytes per second, such as 1M" => it.resources.network_bytes_per_s = parse_or_none(word)?;
    "--restart POLICY" "when to run it again: on-failure[:COUNT] (default), no, always, unless-stopped or on-node-failure",
        RestartPolicy::EXPECTED => it.lifecycle.restart = parse(word)?;
    "--log-size SIZE" "how much compressed output each node keeps; by default 100M",
        SIZE => it.resources.log_bytes = Some(parse(word)?);
    "--log-age DURATION" "how long output is kept; by default 30d",
        "a duration, such as 7d" => it.resources.log_age = Some(parse(word)?);
};

const PEERS: Options = choices! { it, word;
    "--project NAME" "the Compose project that it belongs to",
        Name::EXPECTED => it.project = Some(parse(word)?);
    "--project-network NAME" "join a network of its project",
        Name::EXPECTED => it.network.project_networks.push(parse(word)?);
    "--join NETWORK[,alias=NAME]" "join a network of any project or of Docker, such as shop-default",
        NetworkMembership::EXPECTED => it.network.memberships.push(parse(word)?);
    "--network-alias NAME" "another name by which its project reaches it",
        "a host name" => it.network.aliases.push(word.to_ascii_lowercase());
    "--ip ADDRESS" "an address at which its project reaches it (Linux)",
        IpAddr::EXPECTED => it.network.addresses.push(parse(word)?);
    "--internal" "reach only its project and what --connect allows",
        "" => it.network.is_internal = true;
    "--metrics PORT[/PATH]" "offer a scheduled service's metrics to Prometheus; see observe targets",
        MetricsEndpoint::EXPECTED => it.network.metrics = Some(parse(word)?);
    "--scrape all" "allow connections to all that observe targets lists (Linux)",
        "all" => it.network.is_scraper = (word == "all").then_some(true)?;
};

const LINUX: Options = choices! { it, word;
    "--tmpfs PATH[:OPTIONS]" "mount a file system in memory (Linux)",
        TmpfsMount::EXPECTED => it.mounts.tmpfs.push(parse(word)?);
    "--shm-size SIZE" "the size of /dev/shm (Linux)",
        SIZE => it.resources.shm_bytes = Some(binary_size(word)?);
    "--ulimit NAME=SOFT[:HARD]" "limit a resource of each process (Linux)",
        Ulimit::EXPECTED => it.resources.ulimits.push(parse(word)?);
    "--cap-add CAPABILITY" "grant a capability (Linux)",
        CAPABILITY => it.security.added_capabilities.push(word.into());
    "--cap-drop CAPABILITY" "withhold a capability (Linux)",
        CAPABILITY => it.security.dropped_capabilities.push(word.into());
    "--sysctl KEY=VALUE" "set a kernel parameter (Linux)",
        Sysctl::EXPECTED => it.security.sysctls.push(parse(word)?);
    "--add-host NAME:IP" "add an entry to /etc/hosts (Linux)",
        HostEntry::EXPECTED => it.network.extra_hosts.push(parse(word)?);
    "--hostname NAME" "its host name (Linux)",
        "a host name of at most 64 characters" => it.network.hostname = Some(word.into());
    "--group-add GROUP" "add a supplementary group (Linux)",
        "the name or number of a group" => it.security.groups.push(word.into());
    "--lan host|macvlan" "give it an address of its own on the LAN; with host, published ports answer at its localhost (Linux)",
        LanMode::EXPECTED => it.network.lan = Some(parse(word)?);
    "--lan-ip ADDRESS" "that address, in place of one from DHCP (Linux)",
        "an IPv4 address, with --lan or the host's network" => it.network.lan_ip = Some(parse(word)?);
    "--mac-address MAC" "its MAC address on the LAN (Linux)",
        MacAddress::EXPECTED => it.network.mac_address = Some(parse(word)?);
    "--loopback-port PORT[:INNER][/udp]" "publish a port only to containers with --lan host (Linux)",
        PublishedPort::EXPECTED => it.network.loopback_ports.push(parse(word)?);
    "--dns ADDRESS" "ask this name server in place of the node's (Linux)",
        IpAddr::EXPECTED => it.network.name_servers.push(parse(word)?);
    "--dns-search DOMAIN" "search this domain for short names (Linux)",
        "a domain, such as home.arpa" => it.network.dns_search.push(word.into());
    "--dns-option OPTION" "add an option to /etc/resolv.conf (Linux)",
        "an option, such as ndots:2" => it.network.dns_options.push(word.into());
    "--localtime ZONE" "replace the time zone of its image (Linux)",
        "cluster, or a name such as Europe/Berlin" => it.mounts.localtime = Some(word.into());
    "--fstab LINE" "mount an NFS or CIFS share (Linux)",
        NetworkMount::EXPECTED => it.mounts.network_mounts.push(parse(word)?);
    "--shared SOURCE:PATH" "mount a shared path; add :ro for read-only (Linux)",
        SharedMount::EXPECTED => it.mounts.shared.push(parse(word)?);
    "--docker-socket PATH" "give it the Docker API of its project (Linux)",
        "an absolute path, such as /var/run/docker.sock" => it.mounts.docker_socket = Some(word.into());
    "--modules" "show it the modules of its Linux in /lib/modules (Linux)",
        "" => it.mounts.has_modules = true;
    "--privileged" "give it all rights within its virtual machine (Linux)",
        "" => it.security.has_all_privileges = true;
    "--device PATH" "give it a virtual device (Linux)",
        "/dev/net/tun or /dev/fuse" => it.security.devices.push(word.into());
    "--read-only" "make the image's files read-only (Linux)",
        "" => it.mounts.has_read_only_root = true;
    "--init" "run a process 1 that reaps orphans and forwards signals (Linux)",
        "" => it.process.has_init = true;
    "--no-new-privileges" "ignore setuid bits and file capabilities (Linux)",
        "" => it.security.forbids_new_privileges = true;
    "--stop-signal SIGNAL" "stop it with this signal (Linux)",
        "a signal, such as SIGINT" => it.process.stop_signal = Some(word.into());
    "--stop-timeout DURATION" "kill it this long after the stop signal (Linux)",
        "a duration of at most 10m, such as 1m30s" => it.process.stop_timeout = Some(parse_timeout(word)?);
    "--memory-reservation SIZE" "reserve memory without limiting it (Linux)",
        SIZE => it.resources.memory_reservation_bytes = Some(parse(word)?);
};

const STDIO: Options = choices! { it, word;
    "--tty" "give it a terminal",
        "" => it.process.has_terminal = true;
    "--interactive" "keep its standard input open for docker attach",
        "" => it.process.is_interactive = true;
    "--stdin-once" "close that input when the first client ends its own",
        "" => it.process.is_stdin_once = true;
};

const PLACEMENT: Options = choices! { it, word;
    "--group NAME" "its placement group",
        Name::EXPECTED => it.placement.group = Some(parse(word)?);
    "--placement POLICY" "spread, cluster, partition or anti-affinity",
        GroupPolicy::EXPECTED => it.placement.policy = parse(word)?;
    "--node NODE" "run only on this node",
        "the number of a node" => it.placement.node = Some(word.parse().ok()?);
    "--priority NUMBER" "from 0 to 255; higher ones displace lower ones",
        "a number from 0 to 255" => it.placement.priority = word.parse().ok()?;
    "--gpus COUNT" "how many GPUs a replica needs",
        "a number" => it.placement.gpus = word.parse::<u16>().ok()?.into();
    "--exclusive" "never run a replica beside its replacement",
        "" => it.placement.is_exclusive = true;
};

/// The options that a command accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OptionSet {
    /// All options, for a service whose replicas the cluster's scheduler places on nodes.
    Scheduled,
    /// All options except those of placement, for a service that always runs on the node where it was created.
    Bound,
    /// The options that can be changed while a container runs.
    Changeable,
    /// Only the placement options, such as `--node`. A service that runs virtual machines uses this set.
    Placement,
}

impl OptionSet {
    pub const fn tables(self) -> &'static [Options] {
        match self {
            Self::Scheduled => &[GENERAL, CHANGEABLE, PEERS, LINUX, STDIO, PLACEMENT],
            Self::Bound => &[GENERAL, CHANGEABLE, PEERS, LINUX, STDIO],
            Self::Changeable => &[CHANGEABLE],
            Self::Placement => &[PLACEMENT],
        }
    }

    pub fn options(self) -> impl Iterator<Item = &'static OptionSpec<ServiceSpec>> {
        self.tables().iter().copied().flatten()
    }

    const fn takes_arguments(self) -> bool {
        matches!(self, Self::Scheduled | Self::Bound)
    }
}

/// Whether the word is an option that takes no value.
pub fn is_flag(word: &str) -> bool {
    let mut options = OptionSet::Scheduled.options();
    DETACH.contains(&word) || options.any(|it| it.expected.is_empty() && it.name == word)
}

/// Describes the values that the field `key` accepts.
pub(crate) fn expected_value(key: &str) -> &'static str {
    let mut options = OptionSet::Scheduled.options();
    let option = options.find(|it| it.name[2..] == *key);
    option.map_or("another value", |it| it.expected)
}

/// The words of a command, grouped into options and the program's arguments.
#[derive(Clone, Default)]
pub struct CommandLine<'a> {
    /// Each option with its value. Docker's short names are replaced by the long ones.
    pub options: Vec<(&'a str, Option<&'a str>)>,
    /// What follows `--`.
    pub arguments: Option<Vec<&'a str>>,
}

impl<'a> CommandLine<'a> {
    /// Splits the words into options and arguments. An unknown option is not an error here, and is assumed to have a
    /// value. So a command can accept extra options such as `--name`, and remove them with `take`.
    pub fn split(words: &[&'a str]) -> Self {
        let mut line = Self::default();
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            let (option, value) = match word.split_once('=') {
                _ if word == "--" => {
                    line.arguments = Some(words.collect());
                    break;
                }
                _ if DETACH.contains(&word) => continue,
                Some((option, value)) if word.starts_with('-') => (option, Some(value)),
                _ if is_flag(word) => (word, None),
                _ => (word, words.next()),
            };
            line.options.push((long_name(option), value));
        }
        line
    }

    /// Removes an option that is not part of a specification, such as `--name`, and returns its last value.
    pub fn take(&mut self, option: &str) -> Result<Option<&'a str>, Failure> {
        let taken = self.options.extract_if(.., |(name, _)| *name == option);
        match taken.last() {
            Some((_, None)) => Err(Failure::malformed(format_args!("{option} needs a value"))),
            last => Ok(last.and_then(|(_, value)| value)),
        }
    }
}

impl ServiceSpec {
    /// Applies a command's options and arguments. The caller validates the result.
    pub fn apply(&mut self, line: &CommandLine<'_>, allowed: OptionSet) -> Result<(), Failure> {
        for (option, value) in &line.options {
            self.apply_option(option, *value, allowed)?;
        }

        if let Some(arguments) = &line.arguments {
            if !allowed.takes_arguments() {
                return Err(Failure::malformed(format_args!("unexpected \"--\"")));
            }
            self.process.arguments = arguments.iter().copied().map(String::from).collect();
        }
        Ok(())
    }

    /// Like `apply`, but an option replaces the values that the specification already has for it, instead of adding to
    /// them. `--env`, `--sysctl` and `--ulimit` replace only the value of the same name.
    pub fn amend(&mut self, line: &CommandLine<'_>, allowed: OptionSet) -> Result<(), Failure> {
        for (option, value) in &line.options {
            self.clear(option, variable_name(value.unwrap_or_default()));
        }
        self.apply(line, allowed)
    }

    /// Applies one option, such as `--memory` with the value `16M`. The caller validates the result.
    pub fn apply_option(
        &mut self,
        option: &str,
        value: Option<&str>,
        allowed: OptionSet,
    ) -> Result<(), Failure> {
        if value.is_some() && is_flag(option) {
            return Err(Failure::malformed(format_args!("{option} takes no value")));
        }

        // Docker's `--cpus` takes a number of cores.
        let cores = value.and_then(|it| it.parse().ok());
        let share = cores.and_then(CpuShare::from_cores).map(|it| it.to_text());
        let words = match option {
            "--cpus" => ["--cpu", share.as_deref().unwrap_or("0%")].to_vec(),
            _ => [&[option], value.as_slice()].concat(),
        };

        parse_options(&words, allowed.tables(), self).map_err(|mut failure| {
            if allowed.takes_arguments() && allowed.options().all(|it| it.name != words[0]) {
                failure.text += ", and arguments of the program follow --";
            }
            failure
        })
    }

    /// Removes the existing values of `option`, so that applying the option replaces them. For `--env`, `--sysctl` and
    /// `--ulimit`, removes only the entry called `name`.
    fn clear(&mut self, option: &str, name: &str) {
        let Self {
            process,
            resources,
            mounts,
            network,
            security,
            health,
            lifecycle,
            ..
        } = self;
        match option {
            "--env" => process.environment.retain(|it| variable_name(it) != name),
            "--sysctl" => security.sysctls.retain(|it| it.key != name),
            "--ulimit" => resources.ulimits.retain(|it| it.name() != name),
            "--volume" => mounts.volumes.clear(),
            "--tmpfs" => mounts.tmpfs.clear(),
            "--secret" => mounts.secrets.clear(),
            "--port" => network.ports.clear(),
            "--expose" => network.exposed.clear(),
            "--network" => network.virtual_network = None,
            "--project-network" => network.project_networks.clear(),
            "--join" => network.memberships.clear(),
            "--network-alias" => network.aliases.clear(),
            "--ip" => network.addresses.clear(),
            "--connect" => network.destinations.clear(),
            "--add-host" => network.extra_hosts.clear(),
            "--loopback-port" => network.loopback_ports.clear(),
            "--dns" => network.name_servers.clear(),
            "--dns-search" => network.dns_search.clear(),
            "--dns-option" => network.dns_options.clear(),
            "--fstab" => mounts.network_mounts.clear(),
            "--shared" => mounts.shared.clear(),
            "--device" => security.devices.clear(),
            "--key-prefix" => security.key_prefixes.clear(),
            "--bucket" => security.buckets.clear(),
            "--cap-add" => security.added_capabilities.clear(),
            "--cap-drop" => security.dropped_capabilities.clear(),
            "--group-add" => security.groups.clear(),
            "--health" => health.check = None,
            "--startup" => health.startup = None,
            "--liveness" => health.liveness = None,
            "--readiness" => health.readiness = None,
            "--depends-on" => lifecycle.dependencies.clear(),
            _ => {}
        }
    }

    /// Returns the options that differ from the defaults, with their values, for showing them to a user. The value of a
    /// flag is empty, and the program's arguments are the value of `--`.
    ///
    /// The list is built from the serialised specification, so a new field appears in it without extra code.
    pub fn list_options(&self) -> Vec<(&'static str, String)> {
        let mut json = serde_json::to_value(self).unwrap_or_default();
        Self::remove_defaults(&mut json);

        let mut list = Vec::new();
        for option in OptionSet::Scheduled.options() {
            let values = match find_field(&json, &option.name[2..]) {
                None => continue,
                Some(_) if option.name == "--entrypoint" => {
                    let words = self.process.entrypoint.as_deref().unwrap_or_default();
                    list.push((option.name, join_words(words)));
                    continue;
                }
                Some(Value::Array(values)) => values.as_slice(),
                Some(value) => core::slice::from_ref(value),
            };
            for value in values {
                let text = match value {
                    Value::String(text) => text.clone(),
                    // An option such as `--handler cgi` is stored as a boolean, so show the only value that it accepts.
                    Value::Bool(_) => option.value_name().unwrap_or_default().into(),
                    number => number.to_string(),
                };
                list.push((option.name, text));
            }
        }

        if !self.process.arguments.is_empty() {
            list.push(("--", join_words(&self.process.arguments)));
        }
        list
    }
}

/// Finds the field `key` in a serialised specification, at the top level or in a group such as `resources`.
fn find_field<'a>(json: &'a Value, key: &str) -> Option<&'a Value> {
    let mut fields = json.as_object()?.iter();
    fields.find_map(|(name, value)| match value {
        Value::Object(group) => group.get(key),
        _ => (name == key).then_some(value),
    })
}

/// Converts the short name of a Docker option, or its synonym, to the name in the tables.
fn long_name(option: &str) -> &str {
    match option {
        "-p" | "--publish" => "--port",
        "-e" => "--env",
        "-v" => "--volume",
        "-u" => "--user",
        "-w" => "--workdir",
        "-m" => "--memory",
        other => other,
    }
}

fn parse<T: TextForm>(word: &str) -> Option<T> {
    T::parse_text(word)
}

/// Parses the value of a limit. The word `none` means no limit, and gives `Some(None)`. Invalid text gives `None`.
fn parse_or_none<T: TextForm>(word: &str) -> Option<Option<T>> {
    match word {
        "none" => Some(None),
        _ => T::parse_text(word).map(Some),
    }
}

/// Parses a number of microseconds as in `docker run`, or a duration. Both 0 and `none` stand for the default.
fn parse_microseconds(word: &str) -> Option<Option<Duration>> {
    match word.parse::<u32>() {
        Ok(0) => Some(None),
        Ok(micros) => Some(Some(Duration::from_micros(micros.into()))),
        Err(_) => parse_or_none(word),
    }
}

/// Parses a number of seconds as in `docker run`, or a duration as in Compose.
fn parse_timeout(word: &str) -> Option<Duration> {
    let seconds = word.parse::<u32>().ok().map(u64::from);
    seconds
        .map(Duration::from_secs)
        .or_else(|| parse_duration(word))
}

/// Whether `word`, the value of `--volume`, is Docker's idiom for giving a container the host's time zone.
fn is_time_zone_mount(word: &str) -> bool {
    let word = word.trim_end_matches(":ro").trim_end_matches(":rw");
    matches!(
        word,
        "/etc/localtime:/etc/localtime" | "/etc/timezone:/etc/timezone"
    )
}

/// If `word` has the form `NAME="VALUE"`, removes the quotes and resolves escape sequences such as `\n`. A variable
/// without quotes is returned unchanged.
fn unquote_variable(word: &str) -> String {
    if let Some((name, quoted)) = word.split_once('=')
        && let Ok(value) = serde_json::from_str::<String>(quoted)
        && !value.contains('\0')
    {
        return format!("{name}={value}");
    }
    word.into()
}

/// Sets a probe from `word`. Settings that `word` does not give keep the values from an earlier option.
fn merge_probe(probe: &mut Option<Probe>, word: &str) -> Option<()> {
    let new = Probe::parse_text(word)?;
    *probe = Some(new.inherit(&probe.take().unwrap_or_default()));
    Some(())
}

/// Sets a duration of the health check. As in Docker, zero keeps the image's value or the default.
fn set_health_span(
    spec: &mut ServiceSpec,
    word: &str,
    field: fn(&mut Probe) -> &mut Option<Duration>,
) -> Option<()> {
    let span = parse_duration(word)?;
    if span == Duration::ZERO {
        return Some(());
    }
    if !PROBE_SPANS.contains(&span) {
        return None;
    }
    *field(spec.health.check.get_or_insert_default()) = Some(span);
    Some(())
}
