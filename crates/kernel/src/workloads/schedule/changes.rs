//! `schedule run`, `scale` and other commands that set the desired state.

use super::commands::{NO_SERVICE, SERVICE, binding_of};
use super::resource::SchedulerResource;
use super::{Lookup, Scheduler, confinement, inventory};
use crate::cluster::kv::{self, Database, TableUpdate};
use crate::cluster::objects::{DEFAULT_REPLICAS, has_placement_map, start_storage};
use crate::storage::Storage;
use crate::storage::bundle;
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::containers::images::{self, Image};
use crate::workloads::containers::loader::Preload;
use crate::workloads::containers::service::settings::{NAME_OPTION, option_table};
use crate::workloads::containers::service::{
    REPLICAS_OPTION, ServiceDefinition, ServiceResource, check_dependencies, is_placement_option,
};
use crate::workloads::containers::{self, ContainerSettings, command_task, image_task};
use crate::workloads::networking::ports;
use crate::workloads::vm;
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::options::OptionSpec;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::verdict::Verdict;
use rayos_config::Configuration;
use rayos_planner::REPLICAS_MAX;
use rayos_planner::state::{
    Binding, DESIRED_STATE, PlacementStrategy, ScheduleState, Service, ServiceTemplate,
};
use rayos_service_spec::network::ipv4_only_warning;
use rayos_service_spec::options::OptionSet;

pub(super) const RUN_OPTIONS: Argument = options_of!(run_options());

/// The options of a service of containers.
pub(crate) fn run_options() -> Vec<OptionSpec<()>> {
    let mut options = scheduling_options();
    options.extend(NAME_OPTION.iter().map(OptionSpec::erased));
    options.extend(option_table(OptionSet::Bound));
    options
}

/// The options that services of containers and of virtual machines have in common.
fn scheduling_options() -> Vec<OptionSpec<()>> {
    let replicas = REPLICAS_OPTION.iter().map(OptionSpec::erased);
    replicas.chain(option_table(OptionSet::Placement)).collect()
}

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "schedule",
    actions! {
        "run" [required("IMAGE", ArgumentKind::File), RUN_OPTIONS]
            "create a service, or replace its image and all its options", ADMINISTER_FROM_FILE, mutating(run);
        "vm" [required("NAME", ArgumentKind::Text), options_of!(scheduling_options(), vm::settings::OPTIONS)]
            "create or update a service of virtual machines", ADMINISTER_FROM_FILE, mutating(run);
        "scale" [SERVICE, required("REPLICAS", ArgumentKind::Number { min: 0, max: REPLICAS_MAX as u64 })]
            "change the number of replicas; 0 stops the service", ADMINISTER, mutating(scale);
        "rollback" [SERVICE] "go back to the version before the last update", ADMINISTER, mutating(rollback);
        "delete" [SERVICE] "delete a service and stop its replicas", ADMINISTER, mutating(remove);
        "policy" [required("STRATEGY", ArgumentKind::Keyword(&PlacementStrategy::NAMES)), optional("PERCENT", ArgumentKind::Number { min: 100, max: 1000 }).named("--cpu-limit")]
            "set how nodes are filled, and how much of their CPU may be reserved", ADMINISTER, mutating(policy);
    },
)];

/// Runs the scheduler once, so that it reads the latest changes, and returns this node's copy of the scheduler's state.
pub(crate) fn refreshed_state(cx: &mut KernelContext) -> &ScheduleState {
    cx.with(Scheduler::round);
    &cx.get::<Scheduler>().state
}

pub(crate) async fn store(cx: &mut TaskContext, request: TableUpdate) -> Result<(), Failure> {
    kv::update(cx, request).await?;
    cx.with(|kernel, _| kernel.with(Scheduler::round));
    Ok(())
}

pub(crate) fn store_and_report(request: TableUpdate, done: String) -> CommandResult {
    command_task(async move |mut cx| {
        store(&mut cx, request).await?;
        cx.print_line(format_args!("{done}"));
        Ok(())
    })
}

/// Runs `handler` once this node has caught up with the cluster, and fails without a quorum. A handler needs this if it
/// decides what to do before its `commit`, which repeats only the edit.
pub(crate) fn after_catch_up(call: &Call, handler: HandlerFn) -> CommandResult {
    let catch_up = async |mut cx: TaskContext| inventory::catch_up_for_change(&mut cx).await;
    Ok(CommandOutcome::wait_before(
        call,
        handler,
        CONFIGURE_TIMEOUT,
        catch_up,
    ))
}

/// A callback that edits the configuration, and returns the text that the command prints.
type ScheduleEdit<'a> =
    dyn FnMut(&mut Configuration, &ScheduleState) -> Result<String, Failure> + 'a;

pub(crate) async fn commit(
    cx: &mut TaskContext,
    change: &ConfigChange,
    binding: Binding,
    edit: &mut ScheduleEdit<'_>,
) -> Result<(), Failure> {
    let mut change = change.clone();
    match binding {
        // Send an empty update, which returns once this node has caught up with the replicated store. While the Raft
        // log is being replayed, the plan that `edit` sees would otherwise be older than the configuration.
        Binding::Cluster => store(cx, TableUpdate::new(DESIRED_STATE)).await?,
        Binding::Node => change.is_local = true,
    }
    let mut edit = |config: &mut Configuration, kernel: &KernelContext| {
        edit(config, &Scheduler::view(kernel, binding))
    };
    change.commit(cx, &mut edit).await?;
    cx.with(|kernel, _| kernel.with(Scheduler::round));
    Ok(())
}

pub(crate) fn edit_schedule(
    call: &Call,
    cx: &KernelContext,
    binding: Binding,
    mut edit: Box<ScheduleEdit<'static>>,
) -> CommandResult {
    let change = ConfigChange::by_caller(call, cx);
    command_task(async move |mut cx| commit(&mut cx, &change, binding, &mut *edit).await)
}

fn run(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let first = call.text(0).unwrap_or_default();
    let options = call.arguments.get(1..).unwrap_or_default();
    let definition = if call.action.name == "vm" {
        ServiceDefinition::parse_vm(first, options)?
    } else {
        ServiceDefinition::parse(Binding::Cluster, first, options)?
    };
    deploy(call, cx, definition)
}

/// Creates or updates one service, without waiting for its replicas.
pub(crate) fn deploy(
    call: &Call,
    cx: &KernelContext,
    mut definition: ServiceDefinition,
) -> CommandResult {
    let subject = call.subject;
    let change = ConfigChange::by_caller(call, cx);
    image_task(async move |mut cx| {
        // Set the project before `prepare`, which gives anonymous volumes only to a service in a project.
        cx.with(|kernel, _| keep_project(kernel.config.current(), &mut definition));
        cx.with(|kernel, _| confinement::adopt(kernel, subject, &mut definition.settings))?;
        let _program = prepare(&mut cx, subject, &change, &mut definition).await?;
        commit(
            &mut cx,
            &change,
            definition.needs.binding,
            &mut |config, state| {
                keep_project(config, &mut definition);
                revise_and_describe(config, state, &definition)
            },
        )
        .await
    })
}

/// Fetches a service's image and prepares its storage before the service is changed, so that no replica is stopped for
/// a replacement that cannot start. The returned `Preload`, if any, keeps the compiled program loaded until it is
/// dropped.
pub(crate) async fn prepare(
    cx: &mut TaskContext,
    subject: Subject,
    change: &ConfigChange,
    definition: &mut ServiceDefinition,
) -> Result<Option<Rc<Preload>>, Failure> {
    cx.wait_until(files::is_storage_ready).await;
    let binding = definition.needs.binding;
    let is_bound = binding == Binding::Node;
    if !is_bound {
        cx.with(|kernel, _| kernel.get::<Database>().check_running())?;
    }

    if definition.needs.is_machine() {
        return Ok(None);
    }
    if definition.is_exec_job() {
        let line = format!("job {}", definition.settings.name);
        cx.with(|kernel, _| kernel.authorize_scoped(subject, "containers exec", &line))?;
        return Ok(None);
    }

    definition.has_quota = change.has_linux_quota();
    let settings = &mut definition.settings;
    cx.set_progress(format!("waiting for image {}", settings.image));
    if let Err(failure) = containers::resolve_image(cx, subject, change, settings).await {
        if is_bound || failure.verdict == Verdict::Forbidden {
            return Err(failure);
        }
        let known = cx.with(|kernel, _| {
            own_image(kernel.config.current(), binding, settings)
                .or_else(|| planned_image(kernel, &settings.image))
        });
        let known = known.ok_or(failure)?;
        settings.image = known.name;
        settings.digest = known.digest;
    } else {
        cx.with(|kernel, _| keep_own_program(kernel.config.current(), binding, settings));
    }

    let image = containers::images::defaults::read(cx, definition.settings.digest).await?;
    containers::volumes::anonymous::mount_or_warn(cx, definition, &image)?;
    definition.adopt_defaults_of(Some(&image));
    warn_of_ipv6(cx, definition);
    if definition.needs.features().has_elastic_memory && definition.has_quota {
        let settings = &definition.settings;
        for warning in settings.quota_warnings(definition.has_default_memory) {
            cx.print_line(format_args!("note: {warning}"));
        }
    }
    if definition.has_distributed_volumes() {
        ensure_diststore(cx).await?;
    }
    let settings = &definition.settings;
    if is_bound {
        containers::wait_for_program(cx, settings).await;
    }

    let is_update = cx.with(|kernel, _| {
        let config = kernel.config.current();
        config.contains::<ServiceResource>(&settings.name)
    });
    let stops_first = is_bound || (definition.needs.is_exclusive && is_update);
    if !stops_first {
        return Ok(None);
    }
    maybe_preload(cx, settings.digest).await
}

/// Prints the published ports that IPv6 clients cannot reach.
fn warn_of_ipv6(cx: &mut TaskContext, definition: &ServiceDefinition) {
    let network = &definition.settings.spec.network;
    let warning = cx.with(|kernel, _| match definition.needs.binding {
        Binding::Cluster if definition.needs.features().is_routed => {
            ports::ipv6_warning(kernel, &network.ports)
        }
        _ => ipv4_only_warning(network.udp_ports()),
    });
    if let Some(warning) = warning {
        cx.print_line(format_args!("warning: {warning}"));
    }
}

/// Compiles a new container's WebAssembly program before the old container is stopped. Otherwise the service would be
/// down during the compilation. The program stays loaded until the `Preload` is dropped.
pub(crate) async fn maybe_preload(
    cx: &mut TaskContext,
    digest: Digest,
) -> Result<Option<Rc<Preload>>, Failure> {
    let can_preload = cx.with(|kernel, _| {
        let programs = &kernel.get::<containers::Containers>().programs;
        bundle::has_compiler(kernel) && programs.contains(&digest)
    });
    if !can_preload {
        return Ok(None);
    }
    Ok(Some(containers::loader::preload(cx, digest).await?))
}

/// Returns the image and digest that the service has now, if its new `settings` name the same image.
fn own_image(
    config: &Configuration,
    binding: Binding,
    settings: &ContainerSettings,
) -> Option<Image> {
    let service = ServiceDefinition::get(config, binding, &settings.name).ok()??;
    let old = service.settings;
    is_name_of(&settings.image, &old.image).then_some(Image {
        name: old.image,
        digest: old.digest,
    })
}

/// Looks for an image by name among the service versions in the plan. A service can thus keep using an image that was
/// removed, or that only another node has.
fn planned_image(cx: &mut KernelContext, text: &str) -> Option<Image> {
    let rollouts = refreshed_state(cx).plan.rollouts.values();
    let mut templates = rollouts.flat_map(|it| it.templates());
    let template = templates.find(|it| is_name_of(text, &it.image))?;
    Some(Image {
        name: template.image.clone(),
        digest: template.digest,
    })
}

fn is_name_of(text: &str, image: &str) -> bool {
    image == text || image.strip_suffix(":latest") == Some(text)
}

/// Resets `settings.digest` to the digest that the service has now, if the configuration does not map the image's name
/// to `settings.digest`.
///
/// This matters for a user who is limited to certain projects. If a tag has moved or was removed, the name is also
/// looked up among the images of that user's services, so it may have resolved to the digest of another service.
fn keep_own_program(config: &Configuration, binding: Binding, settings: &mut ContainerSettings) {
    let named = images::find(config, &settings.image);
    if named.is_none_or(|it| it.digest != settings.digest)
        && let Some(own) = own_image(config, binding, settings)
    {
        settings.digest = own.digest;
    }
}

/// Starts distributed storage unless it has been started before, and waits until this node has the list of volumes.
pub(crate) async fn ensure_diststore(cx: &mut TaskContext) -> Result<(), Failure> {
    cx.set_progress("waiting for distributed storage".into());
    let is_started = cx.with(|kernel, _| has_placement_map(kernel));
    if !is_started && start_storage(cx, DEFAULT_REPLICAS).await? {
        cx.print_line(format_args!("started distributed storage"));
    }
    let is_ready = |kernel: &KernelContext| {
        let distributed = &kernel.get::<Storage>().volumes.distributed;
        distributed.volumes.is_some()
    };
    cx.wait_until(is_ready).await;
    if !cx.with(|kernel, _| is_ready(kernel)) {
        return Err("distributed storage is not ready; see diststore status".into());
    }
    Ok(())
}

/// Copies the project and the networks of the existing service to its new `definition`. An update by `schedule run`
/// names no project, and would otherwise take the service out of its project.
fn keep_project(config: &Configuration, definition: &mut ServiceDefinition) {
    let binding = definition.needs.binding;
    let settings = &mut definition.settings;
    // A virtual machine cannot belong to a project.
    if settings.project().is_some() || definition.needs.is_machine() {
        return;
    }
    let old = ServiceResource::get(config, binding, &settings.name);
    let Some(old) = old.map(|it| it.spec).filter(|it| it.project.is_some()) else {
        return;
    };

    let network = &mut settings.spec.network;
    // If the update names no networks, keep the old ones. The service would otherwise join the project's default
    // network, and reach different peers.
    if network.names_no_network() {
        network.project_networks = old.network.project_networks;
        network.memberships = old.network.memberships;
        network.virtual_network = old.network.virtual_network;
    }
    network.is_internal |= old.network.is_internal;
    if network.aliases.is_empty() {
        network.aliases = old.network.aliases;
    }
    if network.addresses.is_empty() {
        network.addresses = old.network.addresses;
    }

    settings.follow_routes(config);
    settings.spec.project = old.project;
}

/// Lists the options that `old` has and `new` lacks, as in ", without --env". Users easily forget that an update
/// replaces all options.
fn dropped_options(old: Option<&ServiceTemplate>, new: &ServiceTemplate) -> String {
    let Some(old) = old else {
        return String::new();
    };
    let kept = new.spec.list_options();
    let mut dropped = Vec::from_iter(old.spec.list_options().into_iter().map(|it| it.0));
    dropped.dedup();
    dropped.retain(|option| kept.iter().all(|it| it.0 != *option));

    // Do not report `--restart` or placement options as dropped. `list_options` omits them when they have their default
    // values, so they would seem dropped even if the user has written `--restart on-failure`.
    dropped.retain(|option| *option != "--restart" && !is_placement_option(option));
    let phrases = dropped.iter().map(|option| format!(", without {option}"));
    phrases.collect()
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq)]
    pub enum ServiceChange {
        Created => "created",
        Updated => "updating",
        Scaled => "scaling",
        Unchanged => "unchanged",
    }
}

/// Creates or updates the resource of a service, and returns the text that the command prints, such as "created web".
pub(crate) fn revise_and_describe(
    config: &mut Configuration,
    state: &ScheduleState,
    definition: &ServiceDefinition,
) -> Result<String, Failure> {
    let name = definition.settings.name.as_str();
    let old = state.desired.services.get(name).map(|it| &it.template);
    if old.is_none_or(|it| it.dependencies != definition.settings.spec.lifecycle.dependencies) {
        check_dependencies(config, definition.needs.binding, &definition.settings)?;
    }
    let change = revise(config, state, definition)?;
    Ok(format!(
        "{change} {name}{}",
        dropped_options(old, &definition.template(0))
    ))
}

/// Creates or updates the resource of a service.
pub(crate) fn revise(
    config: &mut Configuration,
    state: &ScheduleState,
    definition: &ServiceDefinition,
) -> Result<ServiceChange, Failure> {
    let name = definition.settings.name.as_str();
    let binding = definition.needs.binding;
    let template = definition.template(0);
    let old = ServiceResource::get(config, binding, name);
    let known = state.desired.services.get(name);
    let old_definition = old
        .as_ref()
        .and_then(|it| it.definition(config, binding, name).ok());

    if let Some(old) = &old_definition {
        definition.settings.check_replaces(&old.settings)?;
        check_retained(old, definition)?;
        check_job(old, definition)?;
    }
    let has_new_retention = old_definition
        .as_ref()
        .is_some_and(|it| it.settings.log_retention() != definition.settings.log_retention());

    // Refuse to change `--node` if the old and the new version mount the same volume. The volumes of a service with
    // `--node` are local to that node, so on another node the service would start with a new, empty volume.
    let mounts = &definition.settings.spec.mounts;
    if let Some(old) = old_definition
        && old.needs.node != definition.needs.node
        && let Some(volume) = mounts.common_volume(&old.settings.spec.mounts)
    {
        return Err(format!(
            "cannot change --node of a service with the volume {volume}; keep it, or use a new volume"
        )
        .into());
    }

    let replicas = definition
        .replicas
        .or(old.as_ref().map(|it| it.replicas))
        .unwrap_or(1);

    let is_same = |it: &ServiceTemplate| it.content() == template.content();
    let is_repeated = known.is_some_and(|it| is_same(&it.template));
    let rolled_back = state
        .plan
        .rollouts
        .get(name)
        .filter(|it| it.rejected.is_some());
    let is_running = match rolled_back {
        Some(rollout) => is_same(&rollout.target),
        None => is_repeated,
    };
    let mut change = match &old {
        None => ServiceChange::Created,
        Some(_) if !is_running || has_new_retention => ServiceChange::Updated,
        Some(old) if old.replicas != replicas => ServiceChange::Scaled,
        Some(_) => ServiceChange::Unchanged,
    };

    let service = Service { replicas, template };
    let mut resource = ServiceResource::new(&service)?;
    if let Some(record) = old.as_ref().and_then(|it| it.kind.record()) {
        resource.kind = resource.kind.with_record(record.clone())?;
    }
    if definition.replicas.is_none() {
        resource.stopped = old.as_ref().and_then(|it| it.stopped);
    }
    if let Some(mut job) = definition.job.clone() {
        let old_job = old.as_ref().and_then(|it| it.kind.job());
        job.paused = old_job.is_some_and(|it| it.paused);
        resource.kind = resource.kind.with_job(job)?;
        // Compare the resources rather than the templates, because a template includes neither a job's schedule nor its
        // `exec` setting.
        change = match &old {
            None => ServiceChange::Created,
            Some(old) if *old == resource => ServiceChange::Unchanged,
            Some(_) => ServiceChange::Updated,
        };
    } else if is_repeated {
        let retry = old.and_then(|it| it.retry);
        resource.retry = if rolled_back.is_some() {
            Some(retry.unwrap_or(0).wrapping_add(1))
        } else {
            retry
        };
    }

    resource.put(config, binding, name);
    Ok(change)
}

/// Refuses to turn a job into a service or the reverse. A job that became a service by mistake would run at once, again
/// and again.
fn check_job(old: &ServiceDefinition, new: &ServiceDefinition) -> Result<(), String> {
    let name = &new.settings.name;
    match (&old.job, &new.job) {
        (Some(_), None) => Err(format!(
            "{name} is a job; use cron create, or delete it first"
        )),
        (None, Some(_)) => Err(format!("{name} is a service; delete it first")),
        _ => Ok(()),
    }
}

/// Refuses an update of a container that the Docker API has created, if the update cannot be applied in place or sets
/// the number of replicas. Such a container must keep its ID and its files, so it cannot be replaced.
fn check_retained(old: &ServiceDefinition, new: &ServiceDefinition) -> Result<(), Failure> {
    let mut settings = new.settings.clone();
    settings.is_retained = true;
    if !old.settings.is_retained || (old.settings.can_become(&settings) && new.replicas.is_none()) {
        return Ok(());
    }
    Err(format!(
        "{} is a Docker container, so only its limits, networks and restart policy can change; create it again",
        settings.name
    )
    .into())
}

fn scale(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let replicas = call.number(1).unwrap_or_default() as usize;
    let binding = binding_of(call, cx);
    let edit = move |config: &mut Configuration, _: &ScheduleState| {
        let exists = ServiceResource::scale(config, binding, &name, replicas);
        if !exists {
            return Err(NO_SERVICE.into());
        }
        Ok(format!("scaling {name} to {replicas}"))
    };
    edit_schedule(call, cx, binding, Box::new(edit))
}

fn rollback(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let binding = binding_of(call, cx);
    if binding == Binding::Node {
        return Err(
            "a service that is bound to its node keeps no versions; see config history".into(),
        );
    }
    let edit = move |config: &mut Configuration, state: &ScheduleState| {
        if state.desired.jobs.contains(&name) {
            return Err("a job keeps no versions; see config history".into());
        }
        if state.desired.retained.contains_key(&name) {
            return Err("a Docker container keeps no versions; create it again".into());
        }
        let mut service = state.desired.services.get(&name).ok_or(NO_SERVICE)?.clone();
        let template = state.plan.rollouts.get(&name).and_then(|rollout| {
            let mut earlier = rollout.stable.iter().chain(&rollout.previous);
            earlier.find(|it| it.revision != service.template.revision)
        });
        service.template = template
            .ok_or("the service has no earlier version to roll back to")?
            .clone();
        let mut resource = ServiceResource::new(&service)?;
        resource.stopped = ServiceResource::get(config, binding, &name).and_then(|it| it.stopped);
        config.put(&name, &resource);
        Ok(format!("rolling back {name} to {}", service.template.image))
    };
    edit_schedule(call, cx, binding, Box::new(edit))
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let binding = binding_of(call, cx);
    let edit = move |config: &mut Configuration, _: &ScheduleState| {
        let existed = ServiceResource::remove(config, binding, &name);
        if !existed {
            return Err(NO_SERVICE.into());
        }
        Ok(format!("removed {name}"))
    };
    edit_schedule(call, cx, binding, Box::new(edit))
}

fn policy(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let strategy = call.text(0).and_then(PlacementStrategy::parse);
    let percent = call.number(1);
    let set = move |it: &mut SchedulerResource| {
        it.strategy = strategy.unwrap_or(it.strategy);
        it.cpu_percent = percent.unwrap_or(it.cpu_percent);
        Ok(format!(
            "placing by {}, up to {} % of each node's CPU",
            it.strategy, it.cpu_percent
        ))
    };
    edit_schedule(
        call,
        cx,
        Binding::Cluster,
        Box::new(move |config, _| config.update("", set)),
    )
}
