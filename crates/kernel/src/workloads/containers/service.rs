//! The definition of a service: its options, and its resource.
//!
//! A definition depends only on the configuration. The scheduler decides where the replicas run.

use super::images::{image_with_digest, resolve_reference};
use super::resource::{RunOptions, as_strs, option_keys};
use super::settings::{ContainerSettings, RestartPolicy};
use crate::workloads::{name, vm};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::{Failure, excerpt};
use rayos_base::membership::parse_node_id;
use rayos_base::options::OptionSpec;
use rayos_config::{Claim, Configuration, Kind, OptionMap, Resource, ResourceKey};
use rayos_workloads::state::{Placement, Requirements, Resources, Service, ServiceTemplate};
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
/// Maximum length of a service name. It leaves space for the replica number in a container's name.
const NAME_BYTES_MAX: usize = name::NAME_BYTES_MAX - 11;
/// Default memory size, which is enough for a small Rust program with its 1 MiB stack.
const DEFAULT_MEMORY_BYTES: usize = 2 << 20;
const VOLUMES_STAY: &str =
    "a service with a local volume must be pinned to a node; add --node NUMBER";

/// A service of containers, or of virtual machines if it has no image.
#[derive(Serialize, Deserialize)]
pub(crate) struct ServiceResource {
    #[serde(default = "one")]
    pub replicas: usize,
    /// Another number repeats an update that was rolled back.
    pub retry: Option<u32>,
    #[serde(flatten)]
    run: RunOptions,
}

const fn one() -> usize {
    1
}

impl Resource for ServiceResource {
    const KIND: Kind = Kind::named("service");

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
    // It has a value only in Compose files.
    for key in &mut keys {
        if key.name == "--exclusive" {
            key.expected = "";
        }
    }
    keys
}

impl ServiceResource {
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
            run = RunOptions::new(&settings, RestartPolicy::Always)?;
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
            run,
        })
    }

    pub(crate) fn container_words(&self, name: &str) -> Result<Vec<String>, Failure> {
        self.run.to_words(name, &placement_keys())
    }

    pub(crate) fn spec(&self, name: &str, config: &Configuration) -> Result<ServiceSpec, Failure> {
        let Some(reference) = &self.run.image else {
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
        // A node's own image of that name must not count.
        let image = resolve_reference(&config.for_node(0), reference)?;
        let mut spec = ServiceSpec::parse(&image.name, &as_strs(&self.container_words(name)?))?;
        spec.settings.digest = image.digest;
        spec.adopt_image_defaults(config);
        Ok(spec)
    }
}

fn option_names() -> impl Iterator<Item = &'static str> {
    OPTIONS.iter().map(|it| it.name)
}

/// Returns the key in a Compose file's `deploy` section that corresponds to a scheduler option.
fn deploy_key(option: &str) -> Option<String> {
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
pub(crate) struct ServiceSpec {
    pub settings: ContainerSettings,
    /// The desired number of replicas. `None` keeps the current number.
    pub replicas: Option<usize>,
    pub needs: Requirements,
    /// The options of `vm create`. A virtual machine uses only the name and the image from `settings`.
    machine: Option<Vec<String>>,
    has_default_memory: bool,
    pub is_linux: bool,
}

impl ServiceSpec {
    pub(crate) fn parse(image: &str, arguments: &[&str]) -> Result<Self, Failure> {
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
        Self::new(settings.with_options(&others)?, &own)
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
        let mut spec = Self::parse("machine", &own)?;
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
        mut settings: ContainerSettings,
        options: &[(String, String)],
    ) -> Result<Self, Failure> {
        let has_default_memory = settings.memory_bytes == 0;
        if has_default_memory {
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
            disk_bytes: if settings.volumes.is_empty() {
                0
            } else {
                settings.disk_bytes.unwrap_or(0)
            },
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
            has_default_memory,
            is_linux: false,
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
        spec.needs.is_exclusive |= spec.has_distributed_volumes();
        spec.validated()
    }

    pub(crate) const fn has_distributed_volumes(&self) -> bool {
        !self.settings.volumes.is_empty() && self.needs.node.is_none()
    }

    /// Returns a volume that both services name.
    pub(crate) fn common_volume(&self, other: &Self) -> Option<&str> {
        for (name, _) in &self.settings.volumes {
            if other.settings.volumes.iter().any(|(it, _)| it == name) {
                return Some(name.as_str());
            }
        }
        None
    }

    /// Applies the image's default memory limit, and makes a Linux service with volumes exclusive.
    pub(crate) fn adopt_image_defaults(&mut self, config: &Configuration) {
        let Some(image) = image_with_digest(config, self.settings.digest) else {
            return;
        };
        self.is_linux = image.is_linux;
        // Only one machine at a time can mount an ext4 file system.
        self.needs.is_exclusive |= image.is_linux && !self.settings.volumes.is_empty();
        if self.has_default_memory
            && let Some(mib) = image.memory_mib
        {
            let bytes = (mib.get() as usize) << 20;
            self.settings.memory_bytes = bytes;
            self.needs.resources.memory_bytes = bytes as u64;
        }
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        let choice = OPTIONS.iter().find(|it| it.name[2..] == *key);
        let choice = choice.ok_or(DEPLOY_KEYS)?;
        (choice.set)(self, value).ok_or(choice.expected)
    }

    fn validated(self) -> Result<Self, Failure> {
        let settings = &self.settings;
        let bytes: usize = self.template(0).options.iter().map(String::len).sum();
        let why = if settings.name.len() > NAME_BYTES_MAX || settings.name.contains('_') {
            "invalid service name; use at most 21 letters, digits and -"
        } else if !settings.ports.is_empty() {
            "replicas cannot share a port of the node; use --expose PORT to serve them through the mesh"
        } else if settings.network.is_some() {
            "replicas always use the cluster network; leave out --network"
        } else if settings.pod.is_some() {
            "pods cannot be scheduled; use containers run"
        } else if settings.restart != RestartPolicy::Always {
            "replicas are always restarted; leave out --restart"
        } else if bytes > SERVICE_OPTIONS_BYTES_MAX {
            "the options are longer than 2048 bytes"
        } else {
            return Ok(self);
        };
        Err(Failure::malformed(format_args!("{why}")))
    }

    pub(crate) fn template(&self, revision: u32) -> ServiceTemplate {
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

/// The resource of the service that has the replica `SERVICE-ID`.
pub(super) fn service_key(config: &Configuration, replica: &str) -> Option<ResourceKey> {
    let (service, _) = replica.rsplit_once('-')?;
    Some(config.key(ServiceResource::KIND, service))
}

/// Returns the settings of each service's containers.
pub(super) fn all_services(config: &Configuration) -> impl Iterator<Item = ContainerSettings> {
    config
        .all::<ServiceResource>()
        .filter_map(|(name, it)| Some(it.spec(name, config).ok()?.settings))
}

/// The same for the services that have replicas.
pub(super) fn running_services(config: &Configuration) -> impl Iterator<Item = ContainerSettings> {
    all_services(config).filter(|settings| {
        let service = config.get::<ServiceResource>(&settings.name);
        service.is_some_and(|it| it.replicas > 0)
    })
}

/// Returns the port at which the replicas of a service take connections.
pub(super) fn exposed_port(config: &Configuration, name: &str) -> Option<u16> {
    let spec = config
        .get::<ServiceResource>(name)?
        .spec(name, config)
        .ok()?;
    spec.settings.exposed.first().copied()
}
