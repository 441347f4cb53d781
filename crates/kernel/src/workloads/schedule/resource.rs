//! Services and the scheduler's settings as resources.
//!
//! Invariant: the desired state depends only on replicated data, so every leader plans the same.

use super::{Lookup, Scheduler};
use crate::subsystem::{Controller, Failure, KernelContext};
use crate::workloads::containers::ImageResource;
use crate::workloads::containers::service::{ServiceResource, ServiceSpec, has_exclusive_resource};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::sha256;
use rayos_base::sorted::SortedSet;
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use rayos_workloads::state::{
    DesiredState, NodeNumber, PlacementPolicy, PlacementStrategy, Service, ServiceTemplate, encode,
};
use rayos_workloads::{REPLICAS_MAX, SCHEDULED_SERVICES_MAX, SERVED_REPLICAS_MAX};
use serde::{Deserialize, Serialize};

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[
        Schema::of::<ServiceResource>(),
        Schema::of::<SchedulerResource>(),
        Schema::of::<ImageResource>(),
    ],
    check,
    apply,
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

fn check(config: &Configuration) -> Result<(), ResourceError> {
    if !(100..=1000).contains(&config.singleton::<SchedulerResource>().cpu_percent) {
        return Err(
            config.error::<SchedulerResource>("", "invalid cpu-percent; expected 100 to 1000")
        );
    }
    let mut total = 0_usize;
    let mut with_volumes = Vec::<ServiceSpec>::new();
    for (index, (name, service)) in config.all::<ServiceResource>().enumerate() {
        let error = |why: Failure| config.error::<ServiceResource>(name, why);
        let spec = service.spec(name, config).map_err(error)?;
        let template = spec.template(0);
        let is_distributed = spec.has_distributed_volumes();
        let mut rivals = with_volumes
            .iter()
            .filter(|it| is_distributed || it.has_distributed_volumes());
        if let Some(volume) = rivals.find_map(|it| spec.common_volume(it)) {
            return Err(error(
                format!("services can share the volume {volume} only with --node").into(),
            ));
        }
        let has_ext4 = spec.is_linux && !spec.settings.volumes.is_empty();
        if !spec.settings.volumes.is_empty() {
            with_volumes.push(spec);
        }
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
    let mut services = Vec::new();
    let mut errors = Vec::new();
    let mut bytes = 0;
    for (name, resource) in config.all::<ServiceResource>() {
        let spec = resource.spec(name, config);
        let is_linux = spec.as_ref().is_ok_and(|it| it.is_linux);
        let template = match spec {
            Ok(spec) => {
                let content = spec.template(0).content();
                bytes += content.len();
                let [a, b, c, d, ..] = sha256(&[&content, &encode(&resource.retry)]);
                Some(spec.template(u32::from_le_bytes([a, b, c, d])))
            }
            Err(why) => {
                errors.push(config.error::<ServiceResource>(name, why));
                None
            }
        };
        services.push(ConfiguredService {
            name: name.into(),
            replicas: resource.replicas,
            is_linux,
            template,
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
    is_linux: bool,
    /// `None` if this kernel does not understand the resource.
    template: Option<ServiceTemplate>,
}

impl Scheduler {
    /// Combines the resources with the requests in the store.
    pub(super) fn desired_state(&self, config: &Configuration) -> DesiredState {
        let settings = config.singleton::<SchedulerResource>();
        let mut desired = self.reader.table.clone();
        desired.policy.strategy = settings.strategy;
        desired.policy.cpu_percent = settings.cpu_percent;
        desired.drained.extend(settings.drained);
        for service in &self.services {
            // A version that already runs keeps its revision, which may be from a retry.
            let rollout = self.state.plan.rollouts.get(&service.name);
            let known = [
                rollout.map(|it| &it.target),
                rollout.and_then(|it| it.stable.as_ref()),
            ];
            let wanted = service.template.as_ref();
            let is_same = |it: &&ServiceTemplate| {
                wanted.is_none_or(|new| new == *it || new.content() == it.content())
            };
            let running = known.into_iter().flatten().find(is_same);
            if let Some(template) = running.or(wanted).cloned() {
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
