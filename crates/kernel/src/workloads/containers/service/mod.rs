//! The definition of a service: its options, and its resource.
//!
//! A *service* is a set of identical containers or virtual machines, its *replicas*. It has three forms:
//!
//! - `ServiceResource` is what the configuration stores, with the options as text.
//! - `ServiceSpec` has the options parsed and checked, and the image resolved to a digest.
//! - `ServiceTemplate` is what the *planner*, the part of the scheduler that places replicas, works with.
//!
//! A definition depends only on the configuration. Its section there gives its `Binding`: the cluster schedules
//! `[service.NAME]` on any node, while `[node.1.service.NAME]` is *bound* to node 1, like a static pod of Kubernetes.
//!
//! A *retained* service stands for one container of a Docker client, which is kept after it exits. A *job* is a service
//! that runs on a schedule.

pub mod compose;
pub(super) mod docker_syntax;
pub(super) mod mounts;
pub(crate) mod record;
pub(super) mod resource;
pub(super) mod restart_policy;
pub(crate) mod run_options;
pub(super) mod settings;
mod stdio_options;

use self::mounts::VolumeMount;
use self::record::ContainerRecord;
use self::resource::node_views;
use self::restart_policy::RestartPolicy;
use self::settings::{ContainerOptions, ContainerSettings};
use super::images::{ImageResource, image_with_digest, pinned_reference, resolve_reference};
use crate::workloads::{name, vm};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::OnceCell;
use rayos_base::failure::{Failure, excerpt};
use rayos_base::membership::parse_node_id;
use rayos_base::options::OptionSpec;
use rayos_base::sorted::SortedSet;
use rayos_config::{Claim, Configuration, Kind, OptionMap, Resource, ResourceKey, Row};
use rayos_cron::JobSettings;
use rayos_workloads::state::{
    Binding, Placement, Requirements, Resources, Service, ServiceTemplate,
};
use rayos_workloads::{REPLICAS_MAX, SCHEDULED_SERVICES_MAX, SERVICE_OPTIONS_BYTES_MAX};
use serde::{Deserialize, Serialize};

pub(crate) const OPTIONS: &[OptionSpec<ServiceSpec>] = choices! { it, word;
    "--replicas COUNT" "how many copies to keep running",
        "a number" => it.replicas = Some(word.parse::<u16>().ok()?.into());
    "--group NAME" "its placement group",
        "at most 32 letters, digits, - or _" => it.needs.group = name::parse(word)?.to_string();
    "--placement POLICY" "spread, cluster, partition or anti-affinity",
        "spread, cluster, partition or anti-affinity" =>
        it.needs.placement = Placement::parse(word)?;
    "--node NODE" "run only on this node",
        "the number of a node" => it.needs.node = Some(parse_node_id(word).ok()?);
    "--priority NUMBER" "from 0 to 255; higher ones displace lower ones",
        "a number from 0 to 255" => it.needs.priority = word.parse().ok()?;
    "--gpus COUNT" "how many GPUs a replica needs",
        "a number" => it.needs.resources.gpus = word.parse().ok()?;
    "--exclusive" "never run a replica beside its replacement",
        "true or false" => it.needs.is_exclusive = word.parse().ok()?;
};
const DEPLOY_KEYS: &str =
    "replicas, group, placement, node, priority, gpus or exclusive as a key of deploy";
/// The most options of a service. It bounds the time for parsing, which compares repeated options with each other.
const OPTIONS_MAX: usize = 512;
/// Default memory size, which is enough for a small Rust program with its 1 MiB stack.
const DEFAULT_MEMORY_BYTES: usize = 2 << 20;
const VOLUMES_STAY: &str = "a virtual machine with a disk, even a distributed one, must be pinned to a node; add --node NUMBER";

/// A service's image, arguments and options, as the configuration stores them.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct RunOptions {
    /// Either `NAME:TAG`, which means whichever image currently has that name, or `NAME:TAG@sha256:DIGEST`.
    pub image: Option<String>,
    pub args: Option<Vec<String>>,
    #[serde(flatten)]
    pub options: OptionMap,
}

/// Returns the options of `tables` without their parsers and without `--name`, so that tables of different types can
/// share an `OptionMap`.
fn option_keys<T>(tables: &[&[OptionSpec<T>]]) -> Vec<OptionSpec<()>> {
    let options = tables
        .iter()
        .copied()
        .flatten()
        .filter(|it| it.name != "--name");
    Vec::from_iter(options.map(OptionSpec::erased))
}

impl RunOptions {
    /// Converts `settings` to their stored form, leaving out the defaults.
    pub(super) fn new(settings: &ContainerSettings) -> Result<Self, Failure> {
        let mut words = Vec::new();
        for group in group_options(&as_strs(&settings.to_arguments())) {
            let [option, value, ..] = *group else {
                words.push(String::from(group[0]));
                continue;
            };
            let kib = value
                .strip_suffix('K')
                .and_then(|it| it.parse::<u64>().ok());
            let value = match (option, kib) {
                ("--", _) => break,
                ("--name", _) => continue,
                ("--restart", _) if settings.restart == RestartPolicy::Always => continue,
                ("--memory" | "--disk" | "--bandwidth", Some(kib)) if kib % 1024 == 0 => {
                    format!("{}M", kib / 1024)
                }
                _ => value.into(),
            };
            words.extend([String::from(option), value]);
        }
        let keys = option_keys(ContainerOptions::All.tables());
        Ok(Self {
            image: Some(pinned_reference(&settings.image, &settings.digest)),
            args: Some(settings.arguments.clone()).filter(|it| !it.is_empty()),
            options: OptionMap::from_words(&as_strs(&words), &[&keys], &mut ())?,
        })
    }

    /// Returns the options and the program's arguments as they would be typed.
    fn to_words(&self, name: &str, more: &[OptionSpec<()>]) -> Result<Vec<String>, Failure> {
        let mut words = self
            .options
            .to_words(&[&option_keys(ContainerOptions::All.tables()), more])?;
        if words.len() > 2 * OPTIONS_MAX {
            return Err(format!("too many options (at most {OPTIONS_MAX})").into());
        }
        words.extend(["--name", name, "--"].map(String::from));
        words.extend(self.args.iter().flatten().cloned());
        Ok(words)
    }
}

pub(crate) fn as_strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

/// Groups each option with its value. `--` and all that follows it are one group.
pub(crate) fn group_options<'w, 't>(mut words: &'w [&'t str]) -> Vec<&'w [&'t str]> {
    let mut groups = Vec::new();
    while let Some(&first) = words.first() {
        let count = match first {
            "--" => words.len(),
            "--exclusive" => 1,
            _ if ContainerOptions::is_flag(first) => 1,
            _ => words.len().min(2),
        };
        let (group, rest) = words.split_at(count);
        groups.push(group);
        words = rest;
    }
    groups
}

/// A service of containers, or of virtual machines if it has no image.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ServiceResource {
    #[serde(default = "one")]
    pub replicas: usize,
    /// Changing this number retries an update that was rolled back.
    pub retry: Option<u32>,
    /// If some or all replicas are stopped, the number of replicas that `project start` restores.
    pub stopped: Option<usize>,
    /// The result of `replica_numbers`, if it differs from 1, 2, 3 and so on.
    numbers: Option<Vec<usize>>,
    /// Set if the service is retained: it stands for one Docker container, which stays on its node after it exits.
    pub container: Option<ContainerRecord>,
    /// Set if the service is a job: it runs only when it is due, and not at all with 0 replicas.
    pub cron: Option<JobSettings>,
    #[serde(flatten)]
    pub(super) run: RunOptions,
}

/// A decoded service, cached in its row of the configuration, because each change of the configuration reads all
/// services several times.
struct DecodedService {
    resource: ServiceResource,
    /// The result of parsing `resource.run`. It contains nothing from the table of images, because images can change
    /// while this cache lives.
    parsed: OnceCell<ServiceSpec>,
}

impl DecodedService {
    fn of(row: &Row) -> Option<Rc<Self>> {
        row.cached(|json| {
            Some(Self {
                resource: serde_json::from_str(json).ok()?,
                parsed: OnceCell::new(),
            })
        })
    }

    fn get(config: &Configuration, binding: Binding, name: &str) -> Option<Rc<Self>> {
        Self::of(config.row(&ServiceResource::key(config, binding, name))?)
    }

    fn all(config: &Configuration, binding: Binding) -> impl Iterator<Item = (&str, Rc<Self>)> {
        let rows = config.rows(ServiceResource::kind(binding));
        rows.filter_map(|(name, row)| Some((name, Self::of(row)?)))
    }
}

#[derive(Clone, Copy)]
pub(crate) enum ReplicaChange {
    Start,
    Stop,
    Remove,
}

const fn one() -> usize {
    1
}

impl Resource for ServiceResource {
    const KIND: Kind = Kind::named("service").separate();

    fn claims(&self) -> Vec<Claim> {
        [
            Claim::new("services", SCHEDULED_SERVICES_MAX, 1),
            Claim::new("replicas", REPLICAS_MAX, self.replicas),
        ]
        .into()
    }
}

pub(crate) fn placement_keys() -> Vec<OptionSpec<()>> {
    let mut keys = option_keys(&[OPTIONS]);
    // `--exclusive` is a flag on the command line, and takes a value only in Compose files.
    for key in &mut keys {
        if key.name == "--exclusive" {
            key.expected = "";
        }
    }
    keys
}

impl ServiceResource {
    const fn kind(binding: Binding) -> Kind {
        match binding {
            Binding::Cluster => Self::KIND,
            Binding::Node => Self::KIND.per_node(),
        }
    }

    pub(crate) fn key(config: &Configuration, binding: Binding, name: &str) -> ResourceKey {
        config.key(Self::kind(binding), name)
    }

    pub(crate) fn get(config: &Configuration, binding: Binding, name: &str) -> Option<Self> {
        DecodedService::get(config, binding, name).map(|it| it.resource.clone())
    }

    pub(crate) fn all(
        config: &Configuration,
        binding: Binding,
    ) -> impl Iterator<Item = (&str, Self)> {
        DecodedService::all(config, binding).map(|(name, it)| (name, it.resource.clone()))
    }

    pub(crate) fn put(&self, config: &mut Configuration, binding: Binding, name: &str) {
        config.put_of(Self::kind(binding), name, self);
    }

    /// Removes a service. Returns whether it existed.
    pub(crate) fn remove(config: &mut Configuration, binding: Binding, name: &str) -> bool {
        config
            .set_raw(Self::key(config, binding, name), None)
            .is_some()
    }

    /// Sets the number of replicas. Returns whether the service exists.
    pub(crate) fn scale(
        config: &mut Configuration,
        binding: Binding,
        name: &str,
        replicas: usize,
    ) -> bool {
        let Some(mut service) = Self::get(config, binding, name) else {
            return false;
        };
        if let Some(record) = &mut service.container {
            record.stop = None;
            if replicas > service.replicas {
                record.run = record.run.saturating_add(1);
            }
        }
        service.replicas = replicas;
        service.stopped = None;
        service.numbers = None;
        service.put(config, binding, name);
        true
    }

    /// Returns the numbers by which Docker's clients know the replicas. The first `self.replicas` entries are running,
    /// and the others are stopped.
    pub(crate) fn replica_numbers(&self) -> Vec<usize> {
        let count = self.replicas.max(self.stopped.unwrap_or(0));
        let count = count.clamp(1, REPLICAS_MAX);
        let is_valid =
            |it: &Vec<usize>| it.len() == count && SortedSet::from_iter(it).len() == count;
        let stored = self.numbers.clone().filter(is_valid);
        stored.unwrap_or_else(|| (1..=count).collect())
    }

    /// Starts, stops or removes the replica with this `number`. Returns `None` if that removes the last replica.
    pub(crate) fn with_replica(mut self, number: usize, change: ReplicaChange) -> Option<Self> {
        let mut numbers = self.replica_numbers();
        let Some(index) = numbers.iter().position(|it| *it == number) else {
            return Some(self);
        };
        let is_running = index < self.replicas;
        match change {
            ReplicaChange::Start if !is_running => {
                numbers[self.replicas..=index].rotate_right(1);
                self.replicas += 1;
            }
            ReplicaChange::Stop if is_running => {
                let end = self.replicas.min(numbers.len());
                numbers[index..end].rotate_left(1);
                self.replicas -= 1;
            }
            ReplicaChange::Remove if numbers.len() == 1 => return None,
            ReplicaChange::Remove => {
                numbers.remove(index);
                self.replicas -= usize::from(is_running);
            }
            ReplicaChange::Start | ReplicaChange::Stop => return Some(self),
        }
        self.stopped = (self.replicas < numbers.len()).then_some(numbers.len());
        let is_default = numbers.iter().copied().eq(1..=numbers.len());
        self.numbers = (!is_default).then_some(numbers);
        Some(self)
    }

    /// Returns a service that runs containers with these settings, and has no placement options.
    pub(super) fn of_container(
        settings: &ContainerSettings,
        replicas: usize,
    ) -> Result<Self, Failure> {
        Ok(Self {
            replicas,
            retry: None,
            stopped: None,
            numbers: None,
            container: None,
            cron: None,
            run: RunOptions::new(settings)?,
        })
    }

    pub(crate) fn new(name: &str, service: &Service) -> Result<Self, Failure> {
        let ServiceTemplate {
            needs,
            image,
            options,
            ..
        } = &service.template;
        let mut run = RunOptions::default();
        let mut words = Vec::new();
        if needs.is_machine() {
            words.clone_from(options);
        } else {
            let mut settings = ContainerSettings::parse(image, &as_strs(options))?;
            settings.digest = service.template.digest;
            run = RunOptions::new(&settings)?;
        }

        let mut add = |option: &str, value: &dyn ToString, default: &str| {
            if value.to_string() != default {
                words.extend([option.into(), value.to_string()]);
            }
        };
        add("--group", &needs.group, name);
        add("--placement", &needs.placement, Placement::default().name());
        add("--node", &needs.node.unwrap_or(0), "0");
        add("--priority", &needs.priority, "0");
        add("--gpus", &needs.resources.gpus, "0");
        if needs.is_exclusive {
            words.push("--exclusive".into());
        }

        let keys = [
            &placement_keys()[..],
            &option_keys(&[vm::settings::OPTIONS]),
        ];
        run.options
            .merge(&OptionMap::from_words(&as_strs(&words), &keys, &mut ())?);

        Ok(Self {
            replicas: service.replicas,
            retry: None,
            stopped: None,
            numbers: None,
            container: None,
            cron: None,
            run,
        })
    }

    /// Makes the service a scheduled job. If it replaces `old`, a paused job, it stays paused.
    pub(crate) fn set_job(&mut self, mut job: JobSettings, old: Option<&Self>) {
        job.paused = old
            .and_then(|it| it.cron.as_ref())
            .is_some_and(|it| it.paused);
        if job.exec.is_some() {
            self.run.image = None;
        }
        self.cron = Some(job);
    }

    /// Whether the service stands for a Docker container that is not meant to run. Such a service holds no ports or
    /// addresses.
    pub(crate) const fn is_dormant(&self) -> bool {
        self.container.is_some() && self.replicas == 0
    }

    pub(crate) fn container_words(&self, name: &str) -> Result<Vec<String>, Failure> {
        self.run.to_words(name, &placement_keys())
    }

    pub(crate) fn spec(
        &self,
        config: &Configuration,
        binding: Binding,
        name: &str,
    ) -> Result<ServiceSpec, Failure> {
        let Some(job) = &self.cron else {
            return self.spec_without_job(config, binding, name);
        };
        let mut spec = match self.run.image {
            Some(_) => self.spec_without_job(config, binding, name)?,
            None => self.parse_options(config, binding, name, "")?,
        };
        if self.container.is_some() {
            return Err("a Docker container cannot be a job".into());
        }
        spec.become_job(job.clone())?;
        Ok(spec)
    }

    fn spec_without_job(
        &self,
        config: &Configuration,
        binding: Binding,
        name: &str,
    ) -> Result<ServiceSpec, Failure> {
        if let Some(record) = &self.container {
            record.check()?;
            if binding == Binding::Node || self.run.image.is_none() {
                return Err("only the cluster's services of containers can be retained".into());
            }
        }

        let Some(reference) = &self.run.image else {
            if binding == Binding::Node {
                return Err("missing image".into());
            }
            let words = self
                .run
                .options
                .to_words(&[&placement_keys(), &option_keys(&[vm::settings::OPTIONS])]);
            let words = words
                .map_err(|why| format!("{}; a service of containers needs an image", why.text))?;
            let is_bootable = words
                .iter()
                .any(|it| it.starts_with("kernel=") || it.starts_with("disk="));
            if self.run.args.is_some() || !is_bootable {
                return Err(
                    "missing image; for a virtual machine, set kernel and omit args".into(),
                );
            }
            return ServiceSpec::parse_vm(name, &as_strs(&words));
        };

        let image = match binding {
            // Node 0 has no resources of its own, so an image that only this node has under that name is ignored.
            Binding::Cluster => resolve_reference(&config.for_node(0), reference)?,
            Binding::Node => resolve_reference(config, reference)?,
        };
        let mut spec = self.parse_options(config, binding, name, &image.name)?;
        spec.settings.digest = image.digest;
        spec.settings.is_retained = self.container.is_some();
        spec.needs.is_exclusive |= spec.settings.is_retained;
        spec.adopt_image_defaults(config);
        Ok(spec)
    }

    /// Parses the service's options, or returns the cached result. `image` is the name part of `self.run.image`.
    fn parse_options(
        &self,
        config: &Configuration,
        binding: Binding,
        name: &str,
        image: &str,
    ) -> Result<ServiceSpec, Failure> {
        // The cache applies only if `self` has the stored options, because the caller may have edited its copy.
        let stored = DecodedService::get(config, binding, name);
        let stored = stored.filter(|it| it.resource.run == self.run);
        if let Some(spec) = stored.as_ref().and_then(|it| it.parsed.get()) {
            return Ok(spec.clone());
        }

        let words = self.container_words(name)?;
        let spec = ServiceSpec::parse(binding, image, &as_strs(&words))?;
        if let Some(stored) = stored {
            stored.parsed.get_or_init(|| spec.clone());
        }
        Ok(spec)
    }
}

fn option_names() -> impl Iterator<Item = &'static str> {
    OPTIONS.iter().map(|it| it.name)
}

/// Returns the key in a Compose file's `deploy` section that corresponds to a scheduler option.
pub(super) fn deploy_key(option: &str) -> Option<String> {
    option_names()
        .any(|it| it == option)
        .then(|| option[2..].into())
}

/// Whether two virtual machines with these options would conflict.
pub(crate) fn has_exclusive_resource(options: &[String]) -> bool {
    options
        .iter()
        .any(|it| it.starts_with("disk=") || it.starts_with("mac="))
}

/// A service as specified by the user.
#[derive(Clone)]
pub(crate) struct ServiceSpec {
    pub settings: ContainerSettings,
    /// The desired number of replicas. `None` keeps the current number.
    pub replicas: Option<usize>,
    pub needs: Requirements,
    /// The options of `vm create`. A virtual machine uses only the name and the image from `settings`.
    machine: Option<Vec<String>>,
    has_default_memory: bool,
    pub is_linux: bool,
    /// The mounts of a Compose file that have no volume yet.
    pub anonymous_mounts: Vec<VolumeMount>,
    /// Whether the user who defines the service has a quota. If so, even a Linux image needs a memory limit.
    pub has_quota: bool,
    pub job: Option<JobSettings>,
}

impl ServiceSpec {
    pub(crate) fn parse(
        binding: Binding,
        image: &str,
        arguments: &[&str],
    ) -> Result<Self, Failure> {
        let mut own = Vec::new();
        let mut others = Vec::new();
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.next() {
            match argument {
                "--" => {
                    others.push(argument);
                    others.extend(&mut arguments);
                }
                "--exclusive" => own.push(("exclusive".into(), "true".into())),
                _ if let Some(key) = deploy_key(argument) => {
                    own.push((key, arguments.next().unwrap_or_default().into()))
                }
                "-d" => {}
                _ if ContainerOptions::is_flag(argument) => others.push(argument),
                _ if let Some((option, value)) = argument.split_once('=') => {
                    match deploy_key(option) {
                        Some(key) => own.push((key, value.into())),
                        None => others.push(argument),
                    }
                }
                _ => {
                    others.push(argument);
                    others.extend(arguments.next());
                }
            }
        }

        let settings = ContainerSettings::new(image, RestartPolicy::Always);
        Self::new(binding, settings.with_options(&others)?, &own)
    }

    pub(crate) fn parse_vm(name: &str, arguments: &[&str]) -> Result<Self, Failure> {
        let (of_machine, own): (Vec<&str>, Vec<_>) = arguments
            .iter()
            .partition(|it| it.contains('=') && !it.starts_with('-'));
        let machine = vm::settings::VmSettings::parse(name, &of_machine)?;
        let mut options = own.iter().filter_map(|it| it.split('=').next());
        if let Some(other) = options.find(|it| it.starts_with('-') && deploy_key(it).is_none()) {
            return Err(Failure::malformed(format_args!(
                "{} is not an option of a virtual machine; see help schedule",
                excerpt(other)
            )));
        }
        let mut spec = Self::parse(Binding::Cluster, "machine", &own)?;
        spec.needs.resources.containers = 0;
        spec.needs.resources.memory_bytes = machine.memory_bytes as u64;
        if !own.iter().any(|argument| argument.starts_with("--group")) {
            spec.needs.group = name.into();
        }
        if !machine.volume.is_empty() && spec.needs.node.is_none() {
            return Err(Failure::malformed(format_args!("{VOLUMES_STAY}")));
        }
        spec.needs.is_exclusive |= has_exclusive_resource(&machine.options);
        spec.settings.name = machine.name;
        spec.settings.image = machine.kernel;
        spec.machine = Some(machine.options);
        spec.validated()
    }

    pub(crate) fn new(
        binding: Binding,
        mut settings: ContainerSettings,
        options: &[(String, String)],
    ) -> Result<Self, Failure> {
        if let (Binding::Node, [(option, _), ..]) = (binding, options) {
            return Err(Failure::malformed(format_args!(
                "a service that is bound to its node has no --{option}; use schedule run"
            )));
        }

        // A scheduled service gets a default memory size now, because it is placed before any node has loaded its
        // program.
        let has_default_memory = binding == Binding::Cluster && settings.memory_bytes == 0;
        let is_linux = settings.memory_reservation_bytes > 0;
        if has_default_memory && !is_linux {
            settings.memory_bytes = DEFAULT_MEMORY_BYTES;
        }
        let memory_bytes = if is_linux {
            settings.linux_reserved_bytes()
        } else {
            settings.memory_bytes
        };

        let resources = Resources {
            // A share of a whole core or more is only a limit and reserves nothing, so that a Compose file that was
            // written for a larger machine still runs.
            cpu_percent: settings.cpu_percent.filter(|it| *it < 100).unwrap_or(0),
            memory_bytes: memory_bytes as u64,
            containers: 1,
            gpus: 0,
            network_bytes_per_s: settings.network_bytes_per_s.unwrap_or(0),
            disk_bytes: 0,
        };
        let needs = Requirements {
            binding,
            resources,
            pod: settings.pod.as_ref().map(ToString::to_string),
            group: settings.name.to_string(),
            ..Requirements::default()
        };

        let mut spec = Self {
            settings,
            replicas: None,
            needs,
            machine: None,
            has_default_memory,
            is_linux,
            has_quota: false,
            job: None,
            anonymous_mounts: Vec::new(),
        };

        for (option, value) in options {
            spec.set(option, value).map_err(|expected| {
                Failure::malformed(format_args!(
                    "invalid {} \"{}\"; expected {expected}",
                    excerpt(option),
                    excerpt(value)
                ))
            })?;
        }

        spec.update_volume_needs();
        if binding == Binding::Node {
            return Ok(spec);
        }
        // In a pod, a replica and its replacement would listen on the same ports.
        spec.needs.is_exclusive |= spec.needs.pod.is_some();
        spec.validated()
    }

    pub(crate) fn become_job(&mut self, job: JobSettings) -> Result<(), &'static str> {
        let settings = &mut self.settings;
        let has_mounts = !settings.volumes.is_empty() || !settings.secrets.is_empty();
        if self.needs.binding == Binding::Node {
            return Err("a job cannot be bound to a node; use --node");
        } else if job.exec.is_some() != settings.image.is_empty() {
            return Err("a job needs either an image or exec");
        } else if !settings.ports.is_empty() || !settings.udp_ports.is_empty() {
            return Err("a job cannot publish ports");
        } else if job.exec.is_some() && settings.arguments.is_empty() {
            return Err("a job with exec needs a command");
        } else if job.exec.is_some() && (has_mounts || self.needs.node.is_some()) {
            return Err("a job with exec has the volumes, secrets and node of its service");
        }
        settings.restart = RestartPolicy::Never;
        self.needs.is_exclusive = true;
        self.job = Some(job);
        Ok(())
    }

    /// Whether this is a job that runs a command in another service's container. Such a job has neither an image nor
    /// replicas, and its settings only describe the command.
    pub(crate) fn is_exec_job(&self) -> bool {
        self.job.as_ref().is_some_and(|it| it.exec.is_some())
    }

    pub(super) fn update_volume_needs(&mut self) {
        // Only volumes use disk space; a container's other files are in memory.
        if !self.settings.volumes.is_empty() {
            self.needs.resources.disk_bytes = self.settings.disk_bytes.unwrap_or(0);
        }
        if self.has_distributed_volumes() {
            let names = self.settings.volume_names().into_iter();
            self.needs.volumes = names.map(ToString::to_string).collect();
            self.needs.is_exclusive = true;
        }
    }

    pub(crate) fn has_distributed_volumes(&self) -> bool {
        !self.settings.volumes.is_empty() && self.needs.can_change_node()
    }

    /// Applies the defaults of the service's image, if the configuration lists that image. See `adopt_defaults_of`.
    pub(crate) fn adopt_image_defaults(&mut self, config: &Configuration) {
        let image = image_with_digest(config, self.settings.digest);
        self.adopt_defaults_of(image.as_ref());
    }

    /// Applies the image's default memory limit, and keeps a Linux service with volumes from running beside its
    /// replacement. For a new version of a service, get `image` from `image_defaults::read`. For a stored version it
    /// may be `None`, because the stored options include the defaults.
    pub(crate) fn adopt_defaults_of(&mut self, image: Option<&ImageResource>) {
        // An image that has lost its name is no longer listed. Keep `is_linux` then, or the service's template would
        // change.
        self.is_linux = image.map_or(self.is_linux, |it| it.is_linux);
        if self.needs.binding == Binding::Node {
            return;
        }
        // Only one virtual machine at a time can mount an ext4 file system, so a replica must end before its
        // replacement starts.
        self.needs.is_exclusive |= self.is_linux && !self.settings.volumes.is_empty();
        let Some(image) = image else {
            return;
        };
        if self.has_default_memory
            && let Some(mib) = image.memory_mib
        {
            let bytes = (mib.get() as usize) << 20;
            self.settings.memory_bytes = bytes;
            self.needs.resources.memory_bytes = bytes as u64;
        }
        if image.is_linux {
            if self.has_default_memory && !self.has_quota {
                self.settings.memory_bytes = 0;
            }
            self.settings.pin_reservation();
            self.needs.resources.memory_bytes = self.settings.linux_reserved_bytes() as u64;
        }
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        let choice = OPTIONS.iter().find(|it| it.name[2..] == *key);
        let choice = choice.ok_or(DEPLOY_KEYS)?;
        (choice.set)(self, value).ok_or(choice.expected)
    }

    fn validated(self) -> Result<Self, Failure> {
        let bytes: usize = self.template(0).options.iter().map(String::len).sum();
        if bytes > SERVICE_OPTIONS_BYTES_MAX {
            return Err(Failure::malformed(format_args!(
                "the options are longer than {SERVICE_OPTIONS_BYTES_MAX} bytes"
            )));
        }
        Ok(self)
    }

    pub(crate) fn template(&self, revision: u32) -> ServiceTemplate {
        ServiceTemplate {
            revision,
            needs: self.needs.clone(),
            dependencies: self.settings.dependencies.clone(),
            image: self.settings.image.clone(),
            digest: self.settings.digest,
            options: self
                .machine
                .clone()
                .unwrap_or_else(|| self.settings.to_arguments()),
            is_served: self.settings.served_port().is_some(),
            ports: self.settings.port_pairs().collect(),
            peer_scope: self.settings.peer_scope(),
            udp_ports: self.settings.udp_ports.iter().copied().collect(),
        }
    }
}

/// Fails if a service that `--depends-on` names does not exist. A dependency that is deleted later is no longer waited
/// for.
pub(crate) fn check_dependencies(
    config: &Configuration,
    binding: Binding,
    settings: &ContainerSettings,
) -> Result<(), Failure> {
    let mut names = settings.dependencies.iter().map(|it| &it.service);
    let Some(unknown) = names.find(|it| {
        config
            .raw(&ServiceResource::key(config, binding, it))
            .is_none()
    }) else {
        return Ok(());
    };
    let owner = match binding {
        Binding::Cluster => "the cluster",
        Binding::Node => "this node",
    };
    Err(format!("cannot depend on {unknown}: it is no service of {owner}").into())
}

/// Returns the settings of each service's containers.
pub(crate) fn settings_of(
    config: &Configuration,
    binding: Binding,
) -> impl Iterator<Item = ContainerSettings> {
    settings_where(config, binding, |_| true)
}

/// Returns the container settings of each service that `is_wanted` selects.
pub(crate) fn settings_where(
    config: &Configuration,
    binding: Binding,
    is_wanted: fn(&ServiceResource) -> bool,
) -> impl Iterator<Item = ContainerSettings> {
    let services = DecodedService::all(config, binding);
    let wanted = services.filter(move |(_, it)| is_wanted(&it.resource));
    wanted
        .filter_map(move |(name, it)| Some(it.resource.spec(config, binding, name).ok()?.settings))
}

/// Returns the container settings of each service that is bound to a node, for all nodes.
pub(crate) fn all_containers(config: &Configuration) -> Vec<ContainerSettings> {
    let mut all = Vec::new();
    for view in node_views(config) {
        all.extend(settings_of(&view, Binding::Node));
    }
    all
}

/// Returns the container settings of each service that the cluster schedules.
pub(crate) fn all_services(config: &Configuration) -> impl Iterator<Item = ContainerSettings> {
    settings_of(config, Binding::Cluster)
}

/// Returns the container settings of each service that the cluster schedules and that has at least one replica.
pub(crate) fn running_services(config: &Configuration) -> impl Iterator<Item = ContainerSettings> {
    settings_where(config, Binding::Cluster, |it| it.replicas > 0)
}

/// Returns the port at which the replicas of a service take connections.
pub(super) fn exposed_port(config: &Configuration, name: &str) -> Option<u16> {
    let spec = config
        .get::<ServiceResource>(name)?
        .spec(config, Binding::Cluster, name)
        .ok()?;
    spec.settings.served_port()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_stays_when_its_image_loses_its_name() {
        let mut config = Configuration::new(0);
        let image = ImageResource {
            sha256: "0".repeat(64),
            is_linux: true,
            ..ImageResource::default()
        };
        config.put("db:1", &image);
        let template = |config: &Configuration| {
            let options = [
                "--node",
                "1",
                "--volume",
                "a:/a",
                "--memory-reservation",
                "64M",
            ];
            let mut spec = ServiceSpec::parse(Binding::Cluster, "db:1", &options).unwrap();
            spec.adopt_image_defaults(config);
            spec.template(0)
        };
        assert_eq!(template(&config), template(&Configuration::new(0)));
    }
}
