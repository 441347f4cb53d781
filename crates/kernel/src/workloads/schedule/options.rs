//! The options of `schedule run`: the scheduler's, and those of containers.

use super::SERVICE_OPTIONS_BYTES_MAX;
use super::state::{Placement, Requirements, Resources, ServiceTemplate};
use crate::workloads::containers::{ContainerSettings, RestartPolicy};
use crate::workloads::{name, vm};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::{Failure, shown};
use rayos_base::membership::parse_node;
use rayos_base::options::Choice;

const OPTIONS: &[Choice<ServiceSpec>] = choices! { it, word;
    "--replicas" "a number" => it.replicas = Some(word.parse::<u16>().ok()?.into());
    "--group" "at most 32 letters, digits, - or _" => it.needs.group = name::parse(word)?.to_string();
    "--placement" "spread, cluster, partition or anti-affinity" =>
        it.needs.placement = Placement::parse(word)?;
    "--node" "the number of a node" => it.needs.node = Some(parse_node(word).ok()?);
    "--priority" "a number from 0 to 255" => it.needs.priority = word.parse().ok()?;
    "--gpus" "a number" => it.needs.resources.gpus = word.parse().ok()?;
    "--exclusive" "true or false" => it.needs.is_exclusive = word.parse().ok()?;
};
const DEPLOY_KEYS: &str =
    "replicas, group, placement, node, priority, gpus or exclusive as a key of deploy";
/// Leaves space for the replica number in a container's name.
const NAME_BYTES_MAX: usize = name::NAME_BYTES_MAX - 11;
/// Enough for a small program with the 1 MiB stack that Rust gives it.
const DEFAULT_MEMORY_BYTES: usize = 2 << 20;
const VOLUMES_STAY: &str = "volumes stay on their node; add --node NUMBER";

pub fn option_names() -> impl Iterator<Item = &'static str> {
    OPTIONS.iter().map(|it| it.name)
}

/// The key below `deploy` that corresponds to an option of the scheduler.
fn deploy_key(option: &str) -> Option<String> {
    option_names()
        .any(|it| it == option)
        .then(|| option[2..].into())
}

/// Whether two virtual machines with these options would conflict.
pub fn is_unique(options: &[String]) -> bool {
    options
        .iter()
        .any(|it| it.starts_with("disk=") || it.starts_with("mac="))
}

/// A service as specified by the user.
pub struct ServiceSpec {
    pub settings: ContainerSettings,
    /// `None` keeps the service's current count.
    pub replicas: Option<usize>,
    pub needs: Requirements,
    /// The options of `vm create`; of `settings`, a virtual machine uses only name and image.
    machine: Option<Vec<String>>,
}

impl ServiceSpec {
    pub fn parse(image: &str, arguments: &[&str]) -> Result<Self, Failure> {
        let (mut own, mut others) = (Vec::new(), Vec::new());
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.next() {
            match argument {
                "--" => others.extend([argument].into_iter().chain(&mut arguments)),
                "--exclusive" => own.push(("exclusive".into(), "true".into())),
                _ if let Some(key) = deploy_key(argument) => {
                    own.push((key, arguments.next().unwrap_or_default().into()))
                }
                _ if argument == "-d" => {}
                _ if let Some((option, value)) = argument.split_once('=') => {
                    match deploy_key(option) {
                        Some(key) => own.push((key, value.into())),
                        None => others.push(argument),
                    }
                }
                _ => others.extend([argument].into_iter().chain(arguments.next())),
            }
        }
        let settings = ContainerSettings::new(image, RestartPolicy::Always);
        Self::new(settings.with_options(&others)?, &own)
    }

    pub fn of_machine(name: &str, arguments: &[&str]) -> Result<Self, Failure> {
        let (of_machine, own): (Vec<&str>, Vec<_>) = arguments
            .iter()
            .partition(|it| it.contains('=') && !it.starts_with('-'));
        let machine = vm::settings::VmSettings::parse(name, &of_machine)?;
        let mut options = own.iter().filter_map(|it| it.split('=').next());
        if let Some(other) = options.find(|it| it.starts_with('-') && deploy_key(it).is_none()) {
            return Err(Failure::malformed(format_args!(
                "{} is no option of a virtual machine; see help schedule",
                shown(other)
            )));
        }
        let mut it = Self::parse("machine", &own)?;
        (
            it.needs.resources.containers,
            it.needs.resources.memory_bytes,
        ) = (0, machine.memory_bytes as u64);
        if !own.iter().any(|argument| argument.starts_with("--group")) {
            it.needs.group = name.into();
        }
        if !machine.volume.is_empty() && it.needs.node.is_none() {
            return Err(Failure::malformed(format_args!("{VOLUMES_STAY}")));
        }
        it.needs.is_exclusive |= is_unique(&machine.options);
        (it.settings.name, it.settings.image, it.machine) =
            (machine.name, machine.kernel, Some(machine.options));
        it.validated()
    }

    fn validated(self) -> Result<Self, Failure> {
        match self.validation_error() {
            Some(why) => Err(Failure::malformed(format_args!("{why}"))),
            None => Ok(self),
        }
    }

    pub fn new(
        mut settings: ContainerSettings,
        options: &[(String, String)],
    ) -> Result<Self, Failure> {
        if settings.memory_bytes == 0 {
            settings.memory_bytes = DEFAULT_MEMORY_BYTES;
        }
        let resources = Resources {
            // A whole core is the default and means no limit; it reserves nothing.
            cpu_percent: settings.cpu_percent % 100,
            memory_bytes: settings.memory_bytes as u64,
            containers: 1,
            gpus: 0,
            network_bytes_per_s: settings.network_bytes_per_s.unwrap_or(0),
            // Only volumes use disk space; a container's other files are in memory.
            disk_bytes: settings
                .disk_bytes
                .filter(|_| !settings.volumes.is_empty())
                .unwrap_or(0),
        };
        let needs = Requirements {
            resources,
            group: settings.name.to_string(),
            ..Requirements::default()
        };
        let mut spec = Self {
            settings,
            replicas: None,
            needs,
            machine: None,
        };
        for (option, value) in options {
            spec.set(option, value).map_err(|expected| {
                Failure::malformed(format_args!(
                    "invalid {} \"{}\"; expected {expected}",
                    shown(option),
                    shown(value)
                ))
            })?;
        }
        spec.validated()
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        let choice = OPTIONS.iter().find(|it| it.name[2..] == *key);
        let choice = choice.ok_or(DEPLOY_KEYS)?;
        (choice.set)(self, value).ok_or(choice.expected)
    }

    fn validation_error(&self) -> Option<&'static str> {
        let settings = &self.settings;
        let bytes: usize = self.template(0).options.iter().map(String::len).sum();
        let tests = [
            (
                settings.name.len() > NAME_BYTES_MAX || settings.name.contains('_'),
                "invalid name of a service; use at most 21 letters, digits and -",
            ),
            (
                !settings.ports.is_empty(),
                "replicas cannot share a port of the node; use --expose PORT, which the mesh reaches",
            ),
            (
                settings.network.is_some(),
                "replicas have their addresses in the cluster's network; leave out --network",
            ),
            (
                settings.pod.is_some(),
                "pods cannot be scheduled; use containers run",
            ),
            (
                settings.restart != RestartPolicy::Always,
                "replicas are always restarted; leave out --restart",
            ),
            (
                !settings.volumes.is_empty() && self.needs.node.is_none(),
                VOLUMES_STAY,
            ),
            (
                bytes > SERVICE_OPTIONS_BYTES_MAX,
                "the options are longer than 2048 bytes",
            ),
        ];
        tests
            .into_iter()
            .find_map(|(fails, why)| fails.then_some(why))
    }

    pub fn template(&self, revision: u32) -> ServiceTemplate {
        ServiceTemplate {
            revision,
            needs: self.needs.clone(),
            image: self.settings.image.clone(),
            digest: self.settings.digest,
            options: self
                .machine
                .clone()
                .unwrap_or_else(|| self.settings.to_arguments()),
            is_served: !self.settings.exposed.is_empty(),
        }
    }
}
