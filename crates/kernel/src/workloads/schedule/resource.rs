//! Services and the scheduler's settings as resources.
//!
//! `check` validates all services together before a change is accepted, because they compete for ports, addresses and
//! volumes. `apply` then hands them to the `Scheduler`, which derives the desired state from them. A node may meet a
//! resource that its kernel does not understand; that service keeps running as it is.
//!
//! Invariant: the desired state depends only on replicated data, so every leader plans the same.

use super::bound::BoundServices;
use super::{Lookup, Scheduler};
use crate::net::directory::KnownProjects;
use crate::security::users::{ClosedSocket, User, projects_of_limited_operators};
use crate::subsystem::{Controller, Failure, KernelContext};
use crate::workloads::containers::network::peers::ConfinedProject;
use crate::workloads::containers::network::resource::ContainerNetworkResource;
use crate::workloads::containers::service::record::{ContainerRecord, is_one_off, key_of};
use crate::workloads::containers::service::{ServiceDefinition, ServiceResource, all_services};
use crate::workloads::containers::shared_paths::{self, SharedPath, file_servers};
use crate::workloads::containers::volumes::catalog::VolumeResource;
use crate::workloads::containers::{
    ContainerSettings, ContainerTable, Containers, HttpPortResource, ImageResource, grants,
};
use crate::workloads::networking::Networking;
use crate::workloads::networking::address::AddressResource;
use crate::workloads::networking::ports::{self, NamesByService, compose_containers};
use crate::workloads::networking::{lan, networks};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::sha256;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Instant;
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use rayos_cron::Job;
use rayos_planner::dependency::{ComposeContainer, ResumeWait, resume_order, start_order};
use rayos_planner::run::RunRequest;
use rayos_planner::state::{
    Binding, DesiredState, NodeNumber, PlacementPolicy, PlacementStrategy, Service,
    ServiceTemplate, encode,
};
use rayos_planner::update::{TurnStage, UpdateTurn};
use rayos_planner::{REPLICAS_MAX, SCHEDULED_SERVICES_MAX, SERVED_REPLICAS_MAX};
use rayos_proxy::resources::BalancerResource;
use rayos_service_spec::ServiceSpec;
use rayos_service_spec::lifecycle::RestartPolicy;
use serde::{Deserialize, Serialize};

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[
        Schema::of::<ServiceResource>(),
        Schema::of::<SchedulerResource>(),
        Schema::of::<ImageResource>(),
        Schema::of::<BalancerResource>(),
        Schema::of::<ContainerNetworkResource>(),
        Schema::of::<HttpPortResource>(),
        Schema::of::<ConfinedProject>(),
        Schema::of::<AddressResource>(),
        Schema::of::<SharedPath>(),
        Schema::of::<User>(),
        Schema::of::<ClosedSocket>(),
    ],
    check,
    apply,
};

/// The encoded services may use at most 1/1024 of the heap. The share is small because a node keeps several plans, and
/// each plan holds up to three versions of every service, for updates and rollbacks.
const SERVICES_HEAP_DIVISOR: usize = 1024;
/// The most bytes that the encoded services may take on any node, because a plan must fit into one value of the store.
const SERVICES_BYTES_MAX: usize = rayos_redis::STORE_STRING_BYTES_MAX / 4;

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct SchedulerResource {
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

    // This function runs once for each node, on the part of the configuration that the node sees, and once for the
    // placeholder node 0, which has no bound services. Every node sees the same scheduled services, so check those only
    // for node 0.
    let binding = if config.node() == 0 {
        Binding::Cluster
    } else {
        Binding::Node
    };

    let mut definitions = Vec::new();
    let mut volume_users = VolumeUsers::new();
    let mut table = ContainerTable::default();
    for (name, resource) in ServiceResource::all(config, binding) {
        let error = |why: Failure| service_error(config, binding, name, why);
        let definition = resource.definition(config, binding, name);
        let definition = definition.map_err(|why| at_invalid_key(error(why), &resource.spec))?;
        if let Some(job) = &definition.job {
            Job::new(job).map_err(|why| error(why.into()).at("cron"))?;
        }

        check_replicas(&definition, &definitions)
            .map_err(|why| error(why.into()).at("replicas"))?;
        check_sharing(&definition, &definitions, &volume_users).map_err(|why| error(why.into()))?;
        grants::check(config, &resource.spec).map_err(|why| error(why.into()))?;
        table
            .add(Instant::ZERO, definition.settings.clone())
            .map_err(error)?;

        for volume in definition.settings.spec.mounts.volume_names() {
            let users = volume_users.entry(volume.to_string()).or_default();
            users.push(definitions.len());
        }
        definitions.push(definition);
    }

    let settings = definitions.iter().map(|it| &it.settings);
    let graph =
        Vec::from_iter(settings.map(|it| (it.name.as_str(), &it.spec.lifecycle.dependencies[..])));
    if let Err(index) = start_order(&graph) {
        let name = &definitions[index].settings.name;
        return Err(service_error(
            config,
            binding,
            name,
            "--depends-on leads to a cycle".into(),
        ));
    }

    if binding == Binding::Node {
        check_pods_are_own(config, &definitions)?;
    }
    check_addresses(config, binding, &definitions)?;
    networks::check(config)?;
    lan::check(config)?;
    shared_paths::check(config)?;
    ports::check(config)
}

/// Checks that each fixed address is in a subnet of its network, and that no two services there have the same one.
fn check_addresses(
    config: &Configuration,
    binding: Binding,
    definitions: &[ServiceDefinition],
) -> Result<(), ResourceError> {
    let mut scopes = Vec::new();
    for definition in definitions.iter().filter(|it| !it.is_dormant()) {
        let settings = &definition.settings;
        let Some(own) = settings.peer_scope() else {
            continue;
        };

        let memberships = settings.spec.network.memberships.iter();
        for joined in memberships.filter(|it| !it.addresses.is_empty()) {
            networks::NetworkView::of_member(config, settings, &joined.network)
                .check_addresses(&joined.addresses)
                .map_err(|why| service_error(config, binding, &settings.name, why))?;
        }

        if let Some(address) = scopes.iter().find_map(|it| own.common_address(it)) {
            let why = format!("a service in its network already has the address {address}");
            return Err(service_error(config, binding, &settings.name, why.into()));
        }
        scopes.push(own);
    }
    Ok(())
}

/// Checks that no pod has both bound and scheduled services. A scheduled pod could not start on a node that has its own
/// pod of the same name.
fn check_pods_are_own(
    config: &Configuration,
    bound: &[ServiceDefinition],
) -> Result<(), ResourceError> {
    if bound.iter().all(|it| it.needs.pod.is_none()) {
        return Ok(());
    }
    for pod in all_services(config).filter_map(|it| it.spec.placement.pod) {
        if let Some(definition) = bound
            .iter()
            .find(|it| it.settings.spec.placement.pod.as_ref() == Some(&pod))
        {
            let why = format!("pod {pod} cannot have both bound and scheduled services");
            return Err(service_error(
                config,
                Binding::Node,
                &definition.settings.name,
                why.into(),
            ));
        }
    }
    Ok(())
}

fn service_error(
    config: &Configuration,
    binding: Binding,
    name: &str,
    why: Failure,
) -> ResourceError {
    ResourceError::new(ServiceResource::key(config, binding, name), why)
}

/// If `error` comes from `ServiceSpec::validate`, adds the key of the invalid setting to it. An error in a
/// configuration file can then name the line of that setting.
fn at_invalid_key(error: ResourceError, spec: &ServiceSpec) -> ResourceError {
    match spec.validate() {
        Err(invalid) if invalid.message == error.failure.text => error.at(invalid.key),
        _ => error,
    }
}

/// For each volume, the indices of the services that mount it.
type VolumeUsers = SortedMap<String, Vec<usize>>;

/// Checks that a service may share its pod or its volumes with each of the `others` that uses them too.
fn check_sharing(
    definition: &ServiceDefinition,
    others: &[ServiceDefinition],
    volume_users: &VolumeUsers,
) -> Result<(), String> {
    let mut common_volumes = alloc::vec![None; others.len()];
    for volume in definition.settings.spec.mounts.volume_names() {
        for &index in volume_users.get(volume.as_str()).into_iter().flatten() {
            common_volumes[index].get_or_insert(volume);
        }
    }

    for (other, common_volume) in others.iter().zip(common_volumes) {
        let own = &definition.settings;
        let theirs = &other.settings;
        let is_same_node = definition.needs.node == other.needs.node;
        let are_placed_alike = is_same_node && definition.needs.priority == other.needs.priority;
        if definition.needs.shares_pod_with(&other.needs) && !are_placed_alike {
            return Err("the services of a pod need the same --node and --priority".into());
        }
        let is_same_project = own.project() == theirs.project();
        let Some(volume) = common_volume else {
            continue;
        };
        let is_distributed =
            definition.has_distributed_volumes() || other.has_distributed_volumes();
        // Linux containers that share a volume run in the same sandbox, so they must trust each other. A container that
        // compromises the kernel of that sandbox gets access to all volumes and networks of the sandbox.
        let has_sandbox = |it: &ServiceDefinition| it.needs.features().has_sandbox;
        let share_kernel = is_same_node && (has_sandbox(definition) || has_sandbox(other));
        let trust_each_other =
            is_same_project && own.spec.security.tenant == theirs.spec.security.tenant;
        let condition = if is_distributed && !are_placed_alike {
            "--node and --priority"
        } else if share_kernel && !trust_each_other {
            "project and tenant"
        } else {
            continue;
        };
        return Err(format!(
            "cannot share the volume {volume} with {}; both need the same {condition}",
            theirs.name
        ));
    }
    Ok(())
}

fn check_replicas(
    definition: &ServiceDefinition,
    others: &[ServiceDefinition],
) -> Result<(), String> {
    let replicas = definition.replicas.unwrap_or_default();
    let total = others
        .iter()
        .filter_map(|it| it.replicas)
        .fold(replicas, usize::saturating_add);

    let settings = &definition.settings;
    let has_port = settings.served_port().is_some() || !settings.spec.network.ports.is_empty();
    let is_bound = definition.needs.binding == Binding::Node;
    let why = if !is_bound && others.len() >= SCHEDULED_SERVICES_MAX {
        format!("too many services (at most {SCHEDULED_SERVICES_MAX})")
    } else if total > REPLICAS_MAX {
        format!("too many replicas: all services together can have {REPLICAS_MAX}")
    } else if replicas <= 1 {
        return Ok(());
    } else if settings.is_retained {
        "too many replicas: a Docker container has 1; use docker compose up --scale".into()
    } else if definition.job.is_some() {
        "too many replicas: a job has 1".into()
    } else if is_bound {
        "too many replicas: a service that is bound to its node can have 1; use schedule run".into()
    } else if has_port && replicas > SERVED_REPLICAS_MAX {
        format!(
            "too many replicas: a service with --expose or --port can have {SERVED_REPLICAS_MAX}"
        )
    } else if definition
        .vm
        .as_ref()
        .is_some_and(|it| it.has_disk_or_mac())
    {
        "too many replicas: a machine with --disk or --mac can have 1".into()
    } else if definition.needs.pod.is_some() {
        "too many replicas: a service with --pod can have 1".into()
    } else if definition.has_distributed_volumes() {
        "too many replicas: a service with --volume and without --node can have 1".into()
    } else if definition.has_ext4_volumes() {
        "too many replicas: a Linux service with --volume can have 1".into()
    } else {
        return Ok(());
    };
    Err(why)
}

pub(super) fn options_bytes_max(cx: &KernelContext) -> usize {
    SERVICES_BYTES_MAX.min(cx.memory().heap_bytes as usize / SERVICES_HEAP_DIVISOR)
}

fn apply(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    let mut errors = Vec::new();
    let services = read_services(config, Binding::Cluster, &mut errors);
    let templates = services.iter().filter_map(|it| it.template.as_ref());
    if templates.map(|it| it.content().len()).sum::<usize>() > options_bytes_max(cx) {
        let why =
            "not enough memory on this node for so many services and options; remove a service";
        errors.extend(
            services
                .iter()
                .map(|it| config.error::<ServiceResource>(&it.name, why)),
        );
    }

    let bound = read_services(config, Binding::Node, &mut errors);
    let names = ports::container_names(config);
    let (jobs, job_settings) = read_jobs(config, &names, &mut errors);

    let networking = cx.get_mut::<Networking>();
    networking.container_names = names;
    networking.projects = known_projects(config, &services);

    let outcome = cx.with(|scheduler: &mut Scheduler, cx| {
        scheduler.cron.table.jobs = jobs;
        scheduler.inventory.jobs = job_settings;
        scheduler.reconfigure(services);
        scheduler.replace_bound(config.node(), bound);
        scheduler.follow_bound(cx)
    });

    cx.get_mut::<Containers>().table.is_dirty = true;
    for (name, why) in outcome.refused {
        errors.push(service_error(config, Binding::Node, &name, why));
    }
    errors
}

/// Returns the projects that have services, volumes or networks. Volumes count because they outlast
/// `docker compose down`, and no other project may take the project's container names before the next
/// `docker compose up`.
fn known_projects(config: &Configuration, services: &[ConfiguredService]) -> KnownProjects {
    let confined = config.all::<ConfinedProject>();
    let confined = SortedMap::from_iter(confined.map(|(name, it)| (String::from(name), it.0)));

    let templates = services.iter().filter_map(|it| it.template.as_ref());
    let scopes = templates.filter_map(|it| it.peer_scope.as_ref());
    let mut all = SortedSet::from_iter(scopes.filter_map(|it| it.project.clone()));
    let volumes = config.all::<VolumeResource>();
    all.extend(volumes.filter_map(|(_, it)| it.project));

    let mut network_names = SortedMap::new();
    for (key, network) in config.all::<ContainerNetworkResource>() {
        all.extend(network.project);
        network_names.insert(key.into(), network.name.as_str().to_ascii_lowercase());
    }
    KnownProjects {
        all,
        confined,
        with_limited_operator: projects_of_limited_operators(config),
        network_names,
    }
}

fn read_jobs(
    config: &Configuration,
    names: &NamesByService,
    errors: &mut Vec<ResourceError>,
) -> (SortedMap<String, Job>, Vec<ContainerSettings>) {
    let mut job_settings = Vec::new();
    let mut jobs = SortedMap::new();
    // This skips a job with an invalid definition. `read_services` reports the error.
    for definition in
        ServiceDefinition::all_where(config, Binding::Cluster, |it| it.kind.job().is_some())
    {
        let name = definition.settings.name.as_str();
        let Some(settings) = &definition.job else {
            continue;
        };

        match Job::new(settings) {
            Ok(mut job) => {
                job.project = definition.settings.project().map(|it| it.as_str().into());
                job.is_stopped = definition.replicas == Some(0);
                if let Some(service) = &settings.exec {
                    job.exec_services
                        .extend(compose_containers(names, service).cloned());
                }
                jobs.insert(name.into(), job);
                job_settings.push(definition.settings);
            }
            Err(why) => errors.push(config.error::<ServiceResource>(name, why)),
        }
    }
    (jobs, job_settings)
}

fn read_services(
    config: &Configuration,
    binding: Binding,
    errors: &mut Vec<ResourceError>,
) -> Vec<ConfiguredService> {
    let mut services = Vec::new();
    let mut from_compose = Vec::new();
    for (name, resource) in ServiceResource::all(config, binding) {
        let definition = resource.definition(config, binding, name);
        if let (Ok(definition), Some(record)) = (&definition, resource.kind.record()) {
            from_compose.extend(compose_container(name, &definition.settings, record));
        }

        let restart = match &definition {
            Ok(definition) => definition.settings.spec.lifecycle.restart,
            Err(_) => RestartPolicy::Never,
        };
        let request = resource.kind.record().map(|record| RunRequest {
            container: key_of(&record.id),
            number: record.run,
            has_restart_policy: restart != RestartPolicy::Never,
            restarts_after_crash: restart.restarts_after_crash(),
            stop: record.stop.unwrap_or_default(),
        });

        let template = match definition {
            Ok(definition) if definition.is_exec_job() => continue,
            Ok(definition) => {
                let mut template = definition.template(0);
                let [a, b, c, d, ..] = sha256(&[&template.content(), &encode(&resource.retry)]);
                template.revision = u32::from_le_bytes([a, b, c, d]);
                Some(template)
            }
            Err(why) => {
                errors.push(service_error(config, binding, name, why));
                None
            }
        };

        services.push(ConfiguredService {
            name: name.into(),
            replicas: if resource.kind.job().is_some() {
                0
            } else {
                resource.replicas
            },
            request,
            template,
            resume_after: ResumeWait::default(),
        });
    }

    let mut order = resume_order(&from_compose);
    for service in &mut services {
        service.resume_after = order.remove(&service.name).unwrap_or_default();
    }
    services
}

/// Reads a Docker container's Compose service and dependencies from its labels. Returns `None` if the container does
/// not belong to a service of a Compose file.
fn compose_container(
    name: &str,
    settings: &ContainerSettings,
    record: &ContainerRecord,
) -> Option<ComposeContainer> {
    let labels = &record.labels;
    if is_one_off(labels) {
        return None;
    }
    let depends_on = labels.get("com.docker.compose.depends_on");
    Some(ComposeContainer {
        name: name.into(),
        project: settings.project()?.to_string(),
        service: labels.get("com.docker.compose.service")?.clone(),
        depends_on: depends_on.cloned().unwrap_or_default(),
    })
}

pub(super) struct ConfiguredService {
    name: String,
    replicas: usize,
    /// For a container that the Docker API has created: the last start that a client has requested, and how to stop the
    /// container. `None` for other services.
    request: Option<RunRequest>,
    /// `None` if this kernel does not understand the resource.
    template: Option<ServiceTemplate>,
    /// The services that a Docker container waits for when the cluster starts it again, for example after a reboot.
    /// They come from Compose's `depends_on` label. They are not in `template`, because their names change whenever
    /// Compose replaces or scales them.
    resume_after: ResumeWait,
}

impl Scheduler {
    fn replace_bound(&mut self, node: NodeNumber, configured: Vec<ConfiguredService>) {
        let mut services = SortedMap::new();
        for ConfiguredService {
            name,
            replicas,
            template,
            ..
        } in configured
        {
            // A service whose resource has become invalid keeps running as it is.
            let running = self.bound.state.desired.services.remove(&name);
            if let Some(template) = template.or(running.map(|it| it.template)) {
                services.insert(name, Service { replicas, template });
            }
        }
        self.bound = BoundServices::new(node, services);
    }

    /// Returns the desired state. It combines the services in the configuration with the requests that are kept in the
    /// replicated store, such as a request to move a replica.
    pub(super) fn desired_state(&self, config: &Configuration) -> DesiredState {
        let settings = config.singleton::<SchedulerResource>();
        let mut desired = self.reader.table.clone();
        desired.policy.strategy = settings.strategy;
        desired.policy.cpu_percent = settings.cpu_percent;
        desired.drained.extend(settings.drained);
        desired.file_servers = file_servers(config);

        if let Some(UpdateTurn { node, stage, .. }) = self.update_turn
            && stage != TurnStage::Verifying
        {
            desired.drained.insert(node);
            desired.rebooting = (stage == TurnStage::Rebooting).then_some(node);
        }

        for service in &self.services {
            // If the plan already has the configured version, use the plan's copy with its revision (the hash that
            // identifies a version), so that no replica is replaced. Compare the contents and not only the revisions,
            // because retrying a failed update gives the same content a new revision.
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
                if let Some(request) = service.request {
                    desired.retained.insert(service.name.clone(), request);
                    let wait = service.resume_after.clone();
                    desired.resume_after.insert(service.name.clone(), wait);
                }
                let replicas = service.replicas;
                desired
                    .services
                    .insert(service.name.clone(), Service { replicas, template });
            }
        }

        self.cron.table.add_requests(&self.state.plan, &mut desired);
        desired
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_service_spec::runtime::RuntimeKind;

    #[test]
    fn a_volume_puts_no_other_project_or_tenant_into_a_sandbox() {
        let linux = |option: &str| {
            let mut definition =
                ServiceDefinition::parse(Binding::Cluster, "a", &["--volume=v:/v", option])
                    .unwrap();
            definition.needs.runtime = RuntimeKind::Linux;
            definition
        };
        let users = VolumeUsers::from([("v".into(), Vec::from([0]))]);
        let results = ["--name=b", "--project=p", "--tenant=1"]
            .map(|it| check_sharing(&linux(it), &[linux("--name=a")], &users).is_ok());
        assert_eq!(results, [true, false, false]);
    }
}
