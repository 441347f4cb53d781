//! The definition of a service, and its resource in the configuration.
//!
//! A service's `ServiceSpec` says how its replicas run. Three types carry that specification from the user to the
//! nodes:
//!
//! - `ServiceResource` is what the configuration stores. It may be invalid, because it may come from a file.
//! - `ServiceDefinition` is validated, has its image resolved to a digest, and knows what a replica needs of its node.
//! - `ServiceTemplate` is what the *planner*, the part of the scheduler that places replicas, works with.
//!
//! A definition is computed from the configuration alone. The section in which a service is stored gives its `Binding`.
//! A service in `[service.NAME]` is scheduled, and one in `[node.1.service.NAME]` is bound to node 1.

pub(super) mod docker_syntax;
mod kind;
pub(crate) mod record;
pub(super) mod resource;
pub(crate) mod settings;

use self::kind::CANNOT_BE_RETAINED;
pub(crate) use self::kind::ServiceKind;
use self::resource::node_views;
use self::settings::{ContainerSettings, NAME_OPTION, take_options};
use super::images::{ImageResource, image_with_digest, pinned_reference, resolve_reference};
use crate::workloads::vm::settings::{OPTIONS as VM_OPTIONS, VmSettings};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::OnceCell;
use rayos_base::failure::{Failure, excerpt};
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::sorted::SortedSet;
use rayos_config::{Claim, Configuration, Kind, OptionMap, Resource, ResourceKey, Row};
use rayos_cron::JobSettings;
use rayos_planner::state::{Binding, Requirements, Resources, Service, ServiceTemplate, encode};
use rayos_planner::{REPLICAS_MAX, SCHEDULED_SERVICES_MAX, SERVICE_OPTIONS_BYTES_MAX};
use rayos_service_spec::lifecycle::RestartPolicy;
use rayos_service_spec::options::{CommandLine, OptionSet};
use rayos_service_spec::placement::Placement;
use rayos_service_spec::runtime::{RuntimeKind, VolumeFormat};
use rayos_service_spec::{ServiceSpec, VmSpec};
use serde::{Deserialize, Serialize};

pub(crate) const REPLICAS_OPTION: &[OptionSpec<Option<usize>>] = choices! { it, word;
    "--replicas COUNT" "how many copies to keep running",
        "a number" => *it = Some(word.parse::<u16>().ok()?.into());
};
/// The memory limit of a replica of a scheduled service that sets none. It is enough for a small Rust program, whose
/// stack alone takes 1 MiB.
const DEFAULT_MEMORY_BYTES: u64 = 2 << 20;
const VOLUMES_STAY: &str = "a virtual machine with a disk, even a distributed one, must be pinned to a node; add --node NUMBER";

/// A service as the configuration stores it.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ServiceResource {
    #[serde(default = "one")]
    pub replicas: usize,
    /// Changing this number makes the service count as a new version. That retries an update which has failed and was
    /// rolled back.
    pub retry: Option<u32>,
    /// Set while some or all replicas are stopped. It is the number of running and stopped replicas together, which
    /// `project start` scales the service back to.
    pub stopped: Option<usize>,
    /// The number that Docker clients see for each replica, such as the 2 in `shop-web-2`. `None` stands for 1, 2, 3
    /// and so on. See `replica_numbers`.
    numbers: Option<Vec<usize>>,
    #[serde(flatten)]
    pub kind: ServiceKind,
    #[serde(flatten)]
    pub spec: ServiceSpec,
}

/// A service that has been decoded from its JSON. It is cached in the configuration's row (entry) for the service,
/// because all services are read several times whenever the configuration changes.
struct DecodedService {
    resource: ServiceResource,
    /// The cached result of validating a service of containers. The image's digest and defaults are not applied to it,
    /// because the image can change while the service's row, and so this cache, stays the same.
    validated: OnceCell<ServiceDefinition>,
}

impl DecodedService {
    fn of(row: &Row) -> Option<Rc<Self>> {
        row.cached(|json| {
            Some(Self {
                resource: serde_json::from_str(json).ok()?,
                validated: OnceCell::new(),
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

    fn remove_defaults(json: &mut serde_json::Value) {
        ServiceSpec::remove_defaults(json);
    }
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
        if let ServiceKind::Retained { record, .. } = &mut service.kind {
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

    /// Returns the number that Docker clients see for each replica, such as the 2 in `shop-web-2`. The first
    /// `self.replicas` numbers belong to running replicas, and the others to stopped ones.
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

    const fn of_kind(kind: ServiceKind, spec: ServiceSpec, replicas: usize) -> Self {
        Self {
            replicas,
            retry: None,
            stopped: None,
            numbers: None,
            kind,
            spec,
        }
    }

    /// Returns a service that runs containers with these settings, which must be valid.
    pub(super) fn of_container(settings: &ContainerSettings, replicas: usize) -> Self {
        let image = pinned_reference(&settings.image, &settings.digest);
        Self::of_kind(
            ServiceKind::Containers { image },
            settings.spec.clone(),
            replicas,
        )
    }

    pub(crate) fn new(service: &Service) -> Result<Self, Failure> {
        let template = &service.template;
        // The specification was validated when it was parsed, but commands may have added mounts and ports since.
        // Validate it again, because an invalid value might be impossible to read back from the configuration.
        template.spec.validate()?;

        let kind = match &template.vm {
            Some(vm) => ServiceKind::Machines(OptionMap::from_assignments(&vm.spelling)),
            None => ServiceKind::Containers {
                image: pinned_reference(&template.image, &template.digest),
            },
        };
        let spec = ServiceSpec::clone(&template.spec);
        Ok(Self::of_kind(kind, spec, service.replicas))
    }

    /// Whether the service stands for a Docker container that is not meant to run. Such a service holds no ports or
    /// addresses.
    pub(crate) const fn is_dormant(&self) -> bool {
        matches!(self.kind, ServiceKind::Retained { .. }) && self.replicas == 0
    }

    /// Validates the service, and resolves its image.
    pub(crate) fn definition(
        &self,
        config: &Configuration,
        binding: Binding,
        name: &str,
    ) -> Result<ServiceDefinition, Failure> {
        let of_image = |image: &str| self.image_definition(config, binding, name, image);
        let mut definition = match (&self.kind, binding) {
            (ServiceKind::Containers { image }, _) => of_image(image),
            (ServiceKind::Retained { image, record }, Binding::Cluster) => {
                record.check()?;
                let mut definition = of_image(image)?;
                definition.settings.is_retained = true;
                definition.needs.is_exclusive = true;
                Ok(definition)
            }
            (ServiceKind::Job { image, job }, _) => {
                let mut definition = of_image(image)?;
                definition.become_job(job.clone())?;
                Ok(definition)
            }
            (ServiceKind::ExecJob(job), _) => {
                let mut definition = self.container_definition(config, binding, name, "")?;
                definition.become_job(job.clone())?;
                Ok(definition)
            }
            (ServiceKind::Machines(options), Binding::Cluster) => {
                let machine = VmSettings::parse(name, &options.to_words(&[VM_OPTIONS])?)?;
                ServiceDefinition::of_machine(machine, self.spec.clone())
            }
            (ServiceKind::Unknown, Binding::Cluster) => {
                Err("missing image; for a virtual machine, set vm.kernel".into())
            }
            (ServiceKind::Retained { .. }, Binding::Node) => Err(CANNOT_BE_RETAINED.into()),
            (ServiceKind::Machines(_) | ServiceKind::Unknown, Binding::Node) => {
                Err("missing image".into())
            }
        }?;

        definition.replicas = Some(self.replicas);
        Ok(definition)
    }

    fn image_definition(
        &self,
        config: &Configuration,
        binding: Binding,
        name: &str,
        reference: &str,
    ) -> Result<ServiceDefinition, Failure> {
        let image = match binding {
            // A service that can run on any node must not use an image that only this node has. So look the name up in
            // the configuration's view for node number 0, which has only the cluster-wide resources.
            Binding::Cluster => resolve_reference(&config.for_node(0), reference)?,
            Binding::Node => resolve_reference(config, reference)?,
        };

        let mut definition = self.container_definition(config, binding, name, &image.name)?;
        definition.settings.digest = image.digest;
        definition.adopt_image_defaults(config);
        Ok(definition)
    }

    /// Validates a service of containers and returns its definition, from the cache if possible. `image` is the image's
    /// name, without the digest that `self.kind` may have.
    fn container_definition(
        &self,
        config: &Configuration,
        binding: Binding,
        name: &str,
        image: &str,
    ) -> Result<ServiceDefinition, Failure> {
        // The cached definition belongs to the service as it is stored in `config`. `self` may be an edited copy, so
        // use the cache only if `self` has the same image and specification.
        let stored = DecodedService::get(config, binding, name);
        let stored = stored.filter(|it| {
            it.resource.kind.image() == self.kind.image() && it.resource.spec == self.spec
        });
        if let Some(definition) = stored.as_ref().and_then(|it| it.validated.get()) {
            return Ok(definition.clone());
        }

        let mut settings = ContainerSettings {
            image: image.into(),
            spec: self.spec.clone(),
            ..ContainerSettings::default()
        };
        parse_options(&["--name", name], &[NAME_OPTION], &mut settings.name)?;
        let definition = ServiceDefinition::new(binding, settings)?;

        if let Some(stored) = stored {
            stored.validated.get_or_init(|| definition.clone());
        }
        Ok(definition)
    }
}

/// Whether `option` is a placement option: one, such as `--node`, that tells the cluster how to place replicas.
pub(crate) fn is_placement_option(option: &str) -> bool {
    OptionSet::Placement.options().any(|it| it.name == option)
}

/// Returns a specification with the placement options of `spec`, such as `--node`, and defaults for everything else.
fn placement_only(spec: &ServiceSpec) -> ServiceSpec {
    ServiceSpec {
        placement: Placement {
            pod: None,
            ..spec.placement.clone()
        },
        ..ServiceSpec::default()
    }
}

/// Fails if `spec` has a placement option, such as `--node`. This is for bound services, which the cluster never
/// places.
fn check_has_no_placement(spec: &ServiceSpec) -> Result<(), Failure> {
    let placement = placement_only(spec);
    if placement == ServiceSpec::default() {
        return Ok(());
    }
    let options = placement.list_options();
    let option = options.first().map_or("placement", |it| it.0);
    Err(Failure::malformed(format_args!(
        "a service that is bound to its node has no {option}; use schedule run"
    )))
}

/// Fails if a service of virtual machines is given an option other than those for placement.
fn check_machine_options<'a>(mut options: impl Iterator<Item = &'a str>) -> Result<(), Failure> {
    match options.find(|it| !is_placement_option(it)) {
        Some(option) => Err(Failure::malformed(format_args!(
            "{} is not an option of a virtual machine; see help schedule",
            excerpt(option)
        ))),
        None => Ok(()),
    }
}

/// A validated service, together with the resources and the placement that each of its replicas needs.
#[derive(Clone)]
pub(crate) struct ServiceDefinition {
    pub settings: ContainerSettings,
    /// The desired number of replicas. `None`, which only a command's definition has, keeps the current number.
    pub replicas: Option<usize>,
    pub needs: Requirements,
    /// Set for a service of virtual machines. Of `settings`, such a service uses only the name, the image and the
    /// placement.
    pub vm: Option<Arc<VmSpec>>,
    pub has_default_memory: bool,
    /// Whether the user who defines the service is charged for Linux containers. By default those have no memory limit,
    /// but the containers of such a user get one.
    pub has_quota: bool,
    pub job: Option<JobSettings>,
}

impl ServiceDefinition {
    /// Returns the service with this name, if there is one. Fails if it is invalid.
    pub(crate) fn get(
        config: &Configuration,
        binding: Binding,
        name: &str,
    ) -> Result<Option<Self>, Failure> {
        let stored = DecodedService::get(config, binding, name);
        let definition = stored.map(|it| it.resource.definition(config, binding, name));
        definition.transpose()
    }

    /// Returns the valid services.
    pub(crate) fn all(config: &Configuration, binding: Binding) -> impl Iterator<Item = Self> {
        Self::all_where(config, binding, |_| true)
    }

    /// Returns the valid services that `is_wanted` selects. It spends no time on the others.
    pub(crate) fn all_where(
        config: &Configuration,
        binding: Binding,
        is_wanted: fn(&ServiceResource) -> bool,
    ) -> impl Iterator<Item = Self> {
        let services = DecodedService::all(config, binding);
        let wanted = services.filter(move |(_, it)| is_wanted(&it.resource));
        wanted.filter_map(move |(name, it)| it.resource.definition(config, binding, name).ok())
    }

    /// Parses the options of `schedule run`.
    pub(crate) fn parse(binding: Binding, image: &str, words: &[&str]) -> Result<Self, Failure> {
        Self::from_line(binding, image, CommandLine::split(words))
    }

    /// Like `parse`, but takes the options as a `CommandLine`, so that the caller can first remove those that it
    /// handles itself.
    pub(crate) fn from_line(
        binding: Binding,
        image: &str,
        mut line: CommandLine<'_>,
    ) -> Result<Self, Failure> {
        let mut replicas = None;
        take_options(&mut line, REPLICAS_OPTION, &mut replicas)?;
        let mut settings = ContainerSettings::new(image);
        settings.apply(line, OptionSet::Scheduled)?;

        let mut definition = Self::new(binding, settings)?;
        definition.replicas = replicas;
        Ok(definition)
    }

    /// Parses the options of `schedule vm`.
    pub(crate) fn parse_vm(name: &str, words: &[&str]) -> Result<Self, Failure> {
        let (of_machine, of_service): (Vec<&str>, Vec<&str>) = words
            .iter()
            .partition(|it| it.contains('=') && !it.starts_with('-'));
        let machine = VmSettings::parse(name, &of_machine)?;

        let mut line = CommandLine::split(&of_service);
        let mut replicas = None;
        take_options(&mut line, REPLICAS_OPTION, &mut replicas)?;
        check_machine_options(line.options.iter().map(|it| it.0))?;
        let mut spec = ServiceSpec::default();
        spec.apply(&line, OptionSet::Placement)?;

        let mut definition = Self::of_machine(machine, spec)?;
        definition.replicas = replicas;
        Ok(definition)
    }

    fn of_machine(machine: VmSettings, spec: ServiceSpec) -> Result<Self, Failure> {
        if spec != placement_only(&spec) {
            check_machine_options(spec.list_options().iter().map(|it| it.0))?;
        }
        let vm = machine.spec;
        if !vm.volume.is_empty() && spec.placement.node.is_none() {
            return Err(Failure::malformed(format_args!("{VOLUMES_STAY}")));
        }

        let settings = ContainerSettings {
            name: machine.name,
            image: vm.kernel.clone(),
            spec,
            ..ContainerSettings::default()
        };
        let mut definition = Self::new(Binding::Cluster, settings)?;

        // `Self::new` has computed the needs of a container. Replace them with those of a virtual machine.
        definition.settings.spec.resources.memory_bytes = None;
        definition.needs.runtime = RuntimeKind::Vm;
        definition.needs.resources.containers = 0;
        definition.needs.resources.memory_bytes = vm.memory_bytes as u64;
        definition.needs.is_exclusive |= vm.has_disk_or_mac();
        definition.vm = Some(Arc::new(vm));
        definition.check_size()?;
        Ok(definition)
    }

    /// Validates the settings of a service of containers, and derives what its replicas need.
    pub(crate) fn new(binding: Binding, mut settings: ContainerSettings) -> Result<Self, Failure> {
        settings.spec.validate()?;
        if binding == Binding::Node {
            check_has_no_placement(&settings.spec)?;
        }

        let runtime = marked_runtime(&settings);

        // A service that the cluster schedules needs a memory size now, because the scheduler chooses its nodes before
        // any node has loaded its program. So a fixed default is used if the options give none.
        let resources = &mut settings.spec.resources;
        let has_default_memory = binding == Binding::Cluster && resources.memory_bytes.is_none();
        if has_default_memory && !runtime.features().has_elastic_memory {
            resources.memory_bytes = Some(DEFAULT_MEMORY_BYTES);
        }

        let mut definition = Self {
            needs: requirements_of(binding, &settings, runtime),
            settings,
            replicas: None,
            vm: None,
            has_default_memory,
            has_quota: false,
            job: None,
        };
        definition.update_volume_needs();
        if binding == Binding::Cluster {
            definition.check_size()?;
        }
        Ok(definition)
    }

    pub(crate) fn become_job(&mut self, job: JobSettings) -> Result<(), &'static str> {
        let spec = &mut self.settings.spec;
        let has_mounts = !spec.mounts.volumes.is_empty() || !spec.mounts.secrets.is_empty();
        if self.needs.binding == Binding::Node {
            return Err("a job cannot be bound to a node; use --node");
        } else if job.exec.is_some() != self.settings.image.is_empty() {
            return Err("a job needs either an image or exec");
        } else if !spec.network.ports.is_empty() {
            return Err("a job cannot publish ports");
        } else if job.exec.is_some() && spec.process.arguments.is_empty() {
            return Err("a job with exec needs a command");
        } else if job.exec.is_some() && (has_mounts || self.needs.node.is_some()) {
            return Err("a job with exec has the volumes, secrets and node of its service");
        }

        spec.lifecycle.restart = RestartPolicy::Never;
        self.needs.is_exclusive = true;
        self.job = Some(job);
        Ok(())
    }

    /// Whether this is a job that runs a command in another service's container. Such a job has neither an image nor
    /// replicas, and its settings only describe the command.
    pub(crate) fn is_exec_job(&self) -> bool {
        self.job.as_ref().is_some_and(|it| it.exec.is_some())
    }

    /// See `ServiceResource::is_dormant`.
    pub(crate) fn is_dormant(&self) -> bool {
        self.settings.is_retained && self.replicas == Some(0)
    }

    pub(super) fn update_volume_needs(&mut self) {
        // Only volumes use disk space; a container's other files are in memory.
        if !self.settings.spec.mounts.volumes.is_empty() {
            self.needs.resources.disk_bytes = self.settings.spec.resources.disk_bytes.unwrap_or(0);
        }
        if self.has_distributed_volumes() {
            let names = self.settings.spec.mounts.volume_names().into_iter();
            self.needs.volumes = names.map(ToString::to_string).collect();
            self.needs.is_exclusive = true;
        }
    }

    pub(crate) fn has_distributed_volumes(&self) -> bool {
        !self.settings.spec.mounts.volumes.is_empty() && self.needs.can_change_node()
    }

    /// Whether the service has volumes with ext4, which only one virtual machine can mount at a time.
    pub(crate) fn has_ext4_volumes(&self) -> bool {
        let is_ext4 = self.needs.features().volume_format == VolumeFormat::Ext4;
        is_ext4 && !self.settings.spec.mounts.volumes.is_empty()
    }

    /// Applies the defaults of the service's image, if the configuration lists that image. See `adopt_defaults_of`.
    pub(crate) fn adopt_image_defaults(&mut self, config: &Configuration) {
        let image = image_with_digest(config, self.settings.digest);
        self.adopt_defaults_of(image.as_ref());
    }

    /// Applies what follows from the service's image: its default memory limit, and its runtime. A service with ext4
    /// volumes also becomes exclusive: an old replica must end before its replacement starts.
    ///
    /// For a service that is being created or updated, get `image` from `images::defaults::read`. For a service that is
    /// read from the configuration, `image` may be `None`, because the defaults were applied before it was stored.
    pub(crate) fn adopt_defaults_of(&mut self, image: Option<&ImageResource>) {
        // `image` is `None` if the image is no longer listed in the configuration. Keep the current runtime then.
        // Otherwise the service's template would change, and its replicas would be replaced.
        self.needs.runtime = image.map_or(self.needs.runtime, ImageResource::runtime);
        if self.needs.binding == Binding::Node {
            return;
        }
        self.needs.is_exclusive |= self.has_ext4_volumes();
        let Some(image) = image else {
            return;
        };
        if self.has_default_memory
            && let Some(mib) = image.memory_mib
        {
            let bytes = u64::from(mib.get()) << 20;
            self.settings.spec.resources.memory_bytes = Some(bytes);
            self.needs.resources.memory_bytes = bytes;
        }
        if self.needs.features().has_elastic_memory {
            if self.has_default_memory && !self.has_quota {
                self.settings.spec.resources.memory_bytes = None;
            }
            self.settings.pin_reservation();
            self.needs.resources.memory_bytes = self.settings.linux_reserved_bytes() as u64;
        }
    }

    fn check_size(&self) -> Result<(), Failure> {
        let vm_options = self.vm.as_ref().map(|it| &it.spelling);
        if encode(&(&self.settings.spec, vm_options)).len() > SERVICE_OPTIONS_BYTES_MAX {
            return Err(Failure::malformed(format_args!(
                "the options are longer than {SERVICE_OPTIONS_BYTES_MAX} bytes"
            )));
        }
        Ok(())
    }

    pub(crate) fn template(&self, revision: u32) -> ServiceTemplate {
        let settings = &self.settings;
        let network = &settings.spec.network;
        ServiceTemplate {
            revision,
            name: settings.name.to_string(),
            needs: self.needs.clone(),
            dependencies: settings.spec.lifecycle.dependencies.clone(),
            image: settings.image.clone(),
            digest: settings.digest,
            spec: Arc::new(settings.spec.clone()),
            vm: self.vm.clone(),
            is_served: settings.served_port().is_some(),
            ports: network
                .tcp_ports()
                .map(|it| (it.node, it.container))
                .collect(),
            peer_scope: settings.peer_scope(),
            udp_ports: network
                .udp_ports()
                .map(|it| (it.node, it.container))
                .collect(),
        }
    }
}

/// Returns the runtime of a service whose image is not listed, perhaps because its tag has moved. See `pin_reservation`.
const fn marked_runtime(settings: &ContainerSettings) -> RuntimeKind {
    match settings.spec.resources.memory_reservation_bytes {
        Some(_) => RuntimeKind::Linux,
        None => RuntimeKind::Wasm,
    }
}

/// Returns what a container with these settings needs of its node, apart from volumes.
fn requirements_of(
    binding: Binding,
    settings: &ContainerSettings,
    runtime: RuntimeKind,
) -> Requirements {
    let limits = &settings.spec.resources;
    let placement = &settings.spec.placement;
    let memory_bytes = if runtime.features().has_elastic_memory {
        settings.linux_reserved_bytes() as u64
    } else {
        limits.memory_bytes.unwrap_or(0)
    };
    let resources = Resources {
        // A `--cpu` below one core is reserved on the node. A larger value is only an upper limit and reserves nothing,
        // so that a Compose file that was written for a larger machine still runs.
        cpu_percent: limits.cpu_percent().filter(|it| *it < 100).unwrap_or(0),
        memory_bytes,
        containers: 1,
        gpus: placement.gpus,
        network_bytes_per_s: limits.network_bytes_per_s.unwrap_or(0),
        disk_bytes: 0,
        real_time_percent: limits.real_time_percent(),
    };

    // In a pod, a replica must end before its replacement starts, because both would listen on the same ports.
    let is_in_scheduled_pod = binding == Binding::Cluster && placement.pod.is_some();
    let group = placement.group.as_ref().unwrap_or(&settings.name);
    Requirements {
        binding,
        resources,
        group: group.to_string(),
        placement: placement.policy,
        node: placement.node,
        pod: placement.pod.as_ref().map(ToString::to_string),
        priority: placement.priority,
        is_exclusive: placement.is_exclusive
            || is_in_scheduled_pod
            || settings.spec.network.lan.is_some(),
        volumes: Vec::new(),
        runtime,
    }
}

/// Fails if `--depends-on` names a service that does not exist. If such a service is deleted after this check, the
/// services that depend on it just stop waiting for it.
pub(crate) fn check_dependencies(
    config: &Configuration,
    binding: Binding,
    settings: &ContainerSettings,
) -> Result<(), Failure> {
    let dependencies = &settings.spec.lifecycle.dependencies;
    let mut names = dependencies.iter().map(|it| &it.service);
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
    ServiceDefinition::all(config, binding).map(|it| it.settings)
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
    ServiceDefinition::all_where(config, Binding::Cluster, |it| it.replicas > 0)
        .map(|it| it.settings)
}

/// Returns the container port on which the scheduled service `name` takes requests (its `served_port`). `name` may also
/// be a Compose service whose containers a Docker client has created; the port of the first such container is returned.
pub(super) fn exposed_port(config: &Configuration, name: &str) -> Option<u16> {
    let is_member = |resource: &ServiceResource| {
        let container = resource.kind.record();
        let project = resource.spec.project.as_ref();
        let service = container.and_then(|it| record::compose_service(project, &it.labels));
        service.is_some_and(|it| it.as_str() == name)
    };
    let (service, stored) = match DecodedService::get(config, Binding::Cluster, name) {
        Some(stored) => (name, stored),
        None => {
            DecodedService::all(config, Binding::Cluster).find(|(_, it)| is_member(&it.resource))?
        }
    };

    let definition = stored
        .resource
        .definition(config, Binding::Cluster, service);
    definition.ok()?.settings.served_port()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_stays_when_its_image_loses_its_name() {
        let mut config = Configuration::new(0);
        let image = ImageResource {
            sha256: "0".repeat(64),
            has_layers: true,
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
            let mut definition =
                ServiceDefinition::parse(Binding::Cluster, "db:1", &options).unwrap();
            definition.adopt_image_defaults(config);
            definition.template(0)
        };
        assert_eq!(template(&config), template(&Configuration::new(0)));
    }

    #[test]
    fn a_bound_service_keeps_its_version_when_its_image_loses_its_name() {
        let mut definition = ServiceDefinition::parse(Binding::Node, "db:1", &[]).unwrap();
        let unlisted = definition.template(0);
        definition.adopt_defaults_of(Some(&ImageResource {
            has_layers: true,
            ..ImageResource::default()
        }));
        assert_eq!(definition.needs.runtime, RuntimeKind::Linux);
        assert_eq!(definition.template(0).content(), unlisted.content());
    }

    fn content_of(line: &str) -> Vec<u8> {
        let words = Vec::from_iter(line.split(' '));
        let definition = ServiceDefinition::parse(Binding::Cluster, "a:1", &words).unwrap();
        definition.template(0).content()
    }

    #[test]
    fn a_version_depends_on_the_name_but_not_on_the_limits_of_the_log() {
        let content = content_of("--name a --group g");
        assert_ne!(content, content_of("--name b --group g"));
        assert_ne!(content, content_of("--name a --group h"));
        assert_eq!(
            content,
            content_of("--name a --group g --log-size 1M --log-age 1d")
        );
    }

    #[test]
    fn a_template_survives_the_configuration() {
        let mut example = ContainerSettings::new("a:1");
        example.spec = ServiceSpec::example();
        let machine = ["kernel=k", "mem=64", "mac=020000000009", "--priority", "2"];

        for definition in [
            ServiceDefinition::new(Binding::Cluster, example),
            ServiceDefinition::parse(Binding::Cluster, "a:1", &["--volume", "a:/a"]),
            ServiceDefinition::parse(Binding::Node, "a:1", &["--pod", "p"]),
            ServiceDefinition::parse_vm("a", &machine),
        ] {
            let mut config = Configuration::new(1);
            let mut definition = definition.unwrap();
            definition.adopt_image_defaults(&config);
            let binding = definition.needs.binding;
            let service = Service {
                replicas: 1,
                template: definition.template(0),
            };
            let resource = ServiceResource::new(&service).unwrap();
            resource.put(&mut config, binding, "a");

            let stored = ServiceResource::get(&config, binding, "a").unwrap();
            let read = stored.definition(&config, binding, "a").unwrap();
            assert_eq!(read.template(0), service.template);
        }
    }
}
