//! Services and the scheduler's settings as resources.
//!
//! Invariant: the desired state depends only on replicated data, so every leader plans the same.

use super::Scheduler;
use super::changes::{OPTIONS, ServiceSpec, has_exclusive_resource};
use super::legacy::{self, ImportMarker};
use crate::subsystem::{Controller, Failure, KernelContext};
use crate::workloads::containers::{
    ContainerSettings, ImageResource, RestartPolicy, RunOptions, as_strs, option_keys,
    resolve_reference,
};
use crate::workloads::vm;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::sha256;
use rayos_base::options::OptionSpec;
use rayos_base::sorted::SortedSet;
use rayos_config::{
    Claim, Configuration, Kind, OptionMap, Resource, ResourceError, ResourceKey, Schema,
};
use rayos_workloads::state::{
    DesiredState, NodeNumber, Placement, PlacementPolicy, PlacementStrategy, Service,
    ServiceTemplate, encode,
};
use rayos_workloads::{REPLICAS_MAX, SCHEDULED_SERVICES_MAX, SERVED_REPLICAS_MAX};
use serde::{Deserialize, Serialize};

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[
        Schema::of::<ServiceResource>(),
        Schema::of::<SchedulerResource>(),
        Schema::of::<ImageResource>(),
        Schema::of::<ImportMarker>(),
    ],
    check,
    apply,
    import: None,
};

/// The encoded services may use at most 1/1024 of the heap. The share is small because a node keeps several plans, and
/// each plan holds three versions of every service.
const SERVICES_HEAP_DIVISOR: usize = 1024;

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct SchedulerResource {
    pub strategy: PlacementStrategy,
    pub cpu_percent: u64,
    pub drained: SortedSet<NodeNumber>,
}

impl Resource for SchedulerResource {
    const KIND: Kind = Kind::singleton("scheduler");
}

impl Default for SchedulerResource {
    fn default() -> Self {
        let PlacementPolicy {
            strategy,
            cpu_percent,
        } = PlacementPolicy::default();
        Self {
            strategy,
            cpu_percent,
            drained: SortedSet::new(),
        }
    }
}

/// A service of containers, or of virtual machines if it has no image.
#[derive(Serialize, Deserialize)]
pub(super) struct ServiceResource {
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

pub(super) fn placement_keys() -> Vec<OptionSpec<()>> {
    let mut keys = option_keys(&[OPTIONS]);
    // It has a value only in Compose files.
    keys.iter_mut()
        .filter(|it| it.name == "--exclusive")
        .for_each(|it| it.expected = "");
    keys
}

impl ServiceResource {
    pub(super) fn new(name: &str, service: &Service) -> Result<Self, Failure> {
        let ServiceTemplate {
            needs,
            image,
            options,
            ..
        } = &service.template;
        let (mut run, mut words) = (RunOptions::default(), Vec::new());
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
        words.extend(needs.is_exclusive.then(|| "--exclusive".into()));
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

    pub(super) fn container_words(&self, name: &str) -> Result<Vec<String>, Failure> {
        self.run.to_words(name, &placement_keys())
    }

    pub(super) fn spec(&self, name: &str, config: &Configuration) -> Result<ServiceSpec, Failure> {
        let Some(reference) = &self.run.image else {
            let words = self
                .run
                .options
                .to_words(&[&placement_keys(), &option_keys(&[vm::settings::OPTIONS])]);
            let words = words
                .map_err(|why| format!("{}; a service of containers needs an image", why.text))?;
            return match self.run.args.is_none()
                && words
                    .iter()
                    .any(|it| it.starts_with("kernel=") || it.starts_with("disk="))
            {
                true => ServiceSpec::parse_vm(name, &as_strs(&words)),
                false => {
                    Err("missing image; for a virtual machine, set kernel and omit args".into())
                }
            };
        };
        // A node's own image of that name must not count.
        let image = resolve_reference(&config.for_node(0), reference)?;
        let mut spec = ServiceSpec::parse(&image.name, &as_strs(&self.container_words(name)?))?;
        spec.settings.digest = image.digest;
        spec.adopt_image_defaults(config);
        Ok(spec)
    }
}

/// The resource of the service that has the replica `SERVICE-ID`.
pub(crate) fn service_key(config: &Configuration, replica: &str) -> Option<ResourceKey> {
    let (service, _) = replica.rsplit_once('-')?;
    Some(config.key(ServiceResource::KIND, service))
}

/// Returns the settings of each service's containers.
pub(crate) fn all_services(config: &Configuration) -> impl Iterator<Item = ContainerSettings> {
    config
        .all::<ServiceResource>()
        .filter_map(|(name, it)| Some(it.spec(name, config).ok()?.settings))
}

/// The same for the services that have replicas.
pub(crate) fn running_services(config: &Configuration) -> impl Iterator<Item = ContainerSettings> {
    all_services(config).filter(|it| {
        config
            .get::<ServiceResource>(&it.name)
            .is_some_and(|it| it.replicas > 0)
    })
}

/// Returns the port at which the replicas of a service take connections.
pub(crate) fn exposed_port(config: &Configuration, name: &str) -> Option<u16> {
    let spec = config
        .get::<ServiceResource>(name)?
        .spec(name, config)
        .ok()?;
    spec.settings.exposed.first().copied()
}

fn check(config: &Configuration) -> Result<(), ResourceError> {
    if !(100..=1000).contains(&config.singleton::<SchedulerResource>().cpu_percent) {
        return Err(
            config.error::<SchedulerResource>("", "invalid cpu-percent; expected 100 to 1000")
        );
    }
    let (mut total, mut with_volumes) = (0_usize, Vec::<ServiceSpec>::new());
    for (index, (name, service)) in config.all::<ServiceResource>().enumerate() {
        let error = |why: Failure| config.error::<ServiceResource>(name, why);
        let spec = service.spec(name, config).map_err(error)?;
        let (template, is_distributed) = (spec.template(0), spec.has_distributed_volumes());
        let mut rivals = with_volumes
            .iter()
            .filter(|it| is_distributed || it.has_distributed_volumes());
        if let Some(volume) = rivals.find_map(|it| spec.common_volume(it)) {
            return Err(error(
                format!("services can share the volume {volume} only with --node").into(),
            ));
        }
        let has_ext4 = spec.is_linux && !spec.settings.volumes.is_empty();
        with_volumes.extend(Some(spec).filter(|it| !it.settings.volumes.is_empty()));
        total = total.saturating_add(service.replicas);
        let why = if index >= SCHEDULED_SERVICES_MAX {
            format!("too many services (at most {SCHEDULED_SERVICES_MAX})")
        } else if total > REPLICAS_MAX {
            format!("too many replicas: all services together can have {REPLICAS_MAX}")
        } else if template.is_served && service.replicas > SERVED_REPLICAS_MAX {
            format!("too many replicas: a service with --expose can have {SERVED_REPLICAS_MAX}")
        } else if template.needs.is_machine()
            && has_exclusive_resource(&template.options)
            && service.replicas > 1
        {
            "too many replicas: a machine with --disk or --mac can have 1".into()
        } else if is_distributed && service.replicas > 1 {
            "too many replicas: a service with --volume and without --node can have 1".into()
        } else if has_ext4 && service.replicas > 1 {
            "too many replicas: a Linux service with --volume can have 1".into()
        } else {
            continue;
        };
        return Err(error(why.into()).at("replicas"));
    }
    Ok(())
}

pub(super) fn options_bytes_max(cx: &KernelContext) -> usize {
    cx.memory().heap_bytes as usize / SERVICES_HEAP_DIVISOR
}

fn apply(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    let bytes_max = options_bytes_max(cx);
    let (mut services, mut errors, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (name, resource) in config.all::<ServiceResource>() {
        let spec = resource.spec(name, config);
        let is_linux = spec.as_ref().is_ok_and(|it| it.is_linux);
        let template = spec.map(|spec| {
            let content = spec.template(0).content();
            bytes += content.len();
            let [a, b, c, d, ..] = sha256(&[&content, &encode(&resource.retry)]);
            spec.template(u32::from_le_bytes([a, b, c, d]))
        });
        services.push(ConfiguredService {
            name: name.into(),
            replicas: resource.replicas,
            is_retry: resource.retry.is_some(),
            is_linux,
            template: template
                .map_err(|why| errors.push(config.error::<ServiceResource>(name, why)))
                .ok(),
        });
    }
    if bytes > bytes_max {
        let why =
            "not enough memory on this node for so many services and options; remove a service";
        errors.extend(
            services
                .iter()
                .map(|it| config.error::<ServiceResource>(&it.name, why)),
        );
    }
    cx.get_mut::<Scheduler>().reconfigure(services);
    errors
}

pub(super) struct ConfiguredService {
    name: String,
    replicas: usize,
    is_retry: bool,
    is_linux: bool,
    /// `None` if this kernel does not understand the resource.
    template: Option<ServiceTemplate>,
}

impl Scheduler {
    /// Combines the resources with the requests in the store.
    pub(super) fn desired_state(&self, config: &Configuration) -> DesiredState {
        let (table, settings) = (&self.reader.table, config.singleton::<SchedulerResource>());
        let mut desired = table.clone();
        if !legacy::is_pending(table, config) {
            desired.services.clear();
            (desired.policy.strategy, desired.policy.cpu_percent) =
                (settings.strategy, settings.cpu_percent);
        }
        desired.drained.extend(settings.drained);
        for service in &self.services {
            // A version that already runs keeps its revision, which may be from a retry or from an older kernel.
            let rollout = self.state.plan.rollouts.get(&service.name);
            let imported = table
                .services
                .get(&service.name)
                .filter(|_| !service.is_retry);
            let known = [
                rollout.map(|it| &it.target),
                imported.map(|it| &it.template),
                rollout.and_then(|it| it.stable.as_ref()),
            ];
            let wanted = service.template.as_ref();
            let is_same = |it: &&ServiceTemplate| {
                wanted.is_none_or(|new| new == *it || new.content() == it.content())
            };
            if let Some(template) = known
                .into_iter()
                .flatten()
                .find(is_same)
                .or(wanted)
                .cloned()
            {
                if service.is_linux {
                    desired.linux_revisions.insert(template.revision);
                }
                let replicas = service.replicas;
                desired
                    .services
                    .insert(service.name.clone(), Service { replicas, template });
            }
        }
        desired
    }
}
