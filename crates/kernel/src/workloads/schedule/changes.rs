//! `schedule run`, `scale` and other commands that set the desired state.

use super::commands::{NO_SERVICE, SERVICE};
use super::resource::SchedulerResource;
use super::{Lookup, Scheduler};
use crate::cluster::kv::{self, Database, TableUpdate};
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::containers::service::{
    OPTIONS, ServiceResource, ServiceSpec, placement_keys,
};
use crate::workloads::containers::{self, ContainerOptions, command_task, compose, image_task};
use crate::workloads::vm;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::options::OptionSpec;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_config::Configuration;
use rayos_workloads::REPLICAS_MAX;
use rayos_workloads::state::{
    DESIRED_STATE, PlacementStrategy, ScheduleState, Service, ServiceTemplate,
};

pub(super) const RUN_OPTIONS: Argument = options_of!(run_options());

/// The options of a service of containers.
pub(super) fn run_options() -> Vec<OptionSpec<()>> {
    const LOCAL: [&str; 6] = [
        "--port",
        "--pod",
        "--network",
        "--restart",
        "--project",
        "--project-network",
    ];
    let all = ContainerOptions::All.specs().into_iter();
    let shared = all.filter(|it| !LOCAL.contains(&it.name));
    placement_keys()
        .into_iter()
        .chain(shared.map(OptionSpec::erased))
        .collect()
}

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "schedule",
    actions! {
        "run" [required("IMAGE", ArgumentKind::File), RUN_OPTIONS]
            "create a service, or replace its image and all its options", ADMINISTER_FROM_FILE, mutating(run);
        "vm" [required("NAME", ArgumentKind::Text), options_of!(OPTIONS, vm::settings::OPTIONS)]
            "create or update a service of virtual machines", ADMINISTER_FROM_FILE, mutating(run);
        "apply" [required("FILE", ArgumentKind::File)]
            "create or update the services of a Compose file", ADMINISTER_FROM_FILE, mutating(apply);
        "scale" [SERVICE, required("REPLICAS", ArgumentKind::Number { min: 0, max: REPLICAS_MAX as u64 })]
            "change the number of replicas; 0 stops the service", ADMINISTER, mutating(scale);
        "rollback" [SERVICE] "go back to the version before the last update", ADMINISTER, mutating(rollback);
        "delete" [SERVICE] "delete a service and stop its replicas", ADMINISTER, mutating(remove);
        "policy" [required("STRATEGY", ArgumentKind::Keyword(&PlacementStrategy::NAMES)), optional("PERCENT", ArgumentKind::Number { min: 100, max: 1000 }).named("--cpu-limit")]
            "set how nodes are filled, and how much of their CPU may be reserved", ADMINISTER, mutating(policy);
    },
)];

pub(super) const CONTAINERS_COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "apply" [required("FILE", ArgumentKind::File)]
            "run the services that a Compose file describes, and remove those that it no longer has", ADMINISTER_FROM_FILE, mutating(apply_here_or_in_cluster);
    },
)];

const NO_DISTSTORE: &str = "--volume needs distributed storage; add --node NUMBER for a local volume, or run diststore start on three nodes or more";

/// Refreshes and returns this node's view of the state.
pub(super) fn refreshed_state(cx: &mut KernelContext) -> &ScheduleState {
    cx.with(Scheduler::round);
    &cx.get::<Scheduler>().state
}

pub(super) async fn store(cx: &mut TaskContext, request: TableUpdate) -> Result<(), Failure> {
    kv::update(cx, request).await?;
    cx.with(|kernel, _| kernel.with(Scheduler::round));
    Ok(())
}

pub(super) fn store_and_report(request: TableUpdate, done: String) -> CommandResult {
    command_task(async move |mut cx| {
        store(&mut cx, request).await?;
        cx.print_line(format_args!("{done}"));
        Ok(())
    })
}

/// An edit of the configuration, which returns the command's answer.
type ScheduleEdit<'a> =
    dyn FnMut(&mut Configuration, &ScheduleState) -> Result<String, Failure> + 'a;

pub(super) async fn commit(
    cx: &mut TaskContext,
    change: &ConfigChange,
    edit: &mut ScheduleEdit<'_>,
) -> Result<(), Failure> {
    // Wait for the tables, which are behind the configuration while the log is replayed.
    store(cx, TableUpdate::new(DESIRED_STATE)).await?;
    let mut edit = |config: &mut Configuration, kernel: &KernelContext| {
        edit(config, &kernel.get::<Scheduler>().state)
    };
    change.commit(cx, &mut edit).await?;
    cx.with(|kernel, _| kernel.with(Scheduler::round));
    Ok(())
}

fn edit_schedule(
    call: &Call,
    cx: &KernelContext,
    mut edit: Box<ScheduleEdit<'static>>,
) -> CommandResult {
    let change = ConfigChange::by_caller(call, cx);
    command_task(async move |mut cx| commit(&mut cx, &change, &mut *edit).await)
}

fn run(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let options = call.arguments.get(1..).unwrap_or_default();
    let parse = if call.action.name == "vm" {
        ServiceSpec::parse_vm
    } else {
        ServiceSpec::parse
    };
    let services = Vec::from([parse(call.text(0).unwrap_or_default(), options)?]);
    let subject = call.subject;
    let change = ConfigChange::by_caller(call, cx);
    image_task(async move |mut cx| deploy(&mut cx, subject, &change, services).await)
}

fn apply(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let change = ConfigChange::by_caller(call, cx);
    let subject = call.subject;
    let path = String::from(call.text(0).unwrap_or_default());
    image_task(async move |mut cx| {
        let bytes = files::read_file(&mut cx, &path, compose::FILE_BYTES_MAX).await?;
        apply_text(
            &mut cx,
            subject,
            &change,
            &path,
            &String::from_utf8_lossy(&bytes),
        )
        .await
    })
}

fn apply_here_or_in_cluster(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(0).unwrap_or_default());
    let subject = call.subject;
    let change = ConfigChange::by_caller(call, cx);
    image_task(async move |mut cx| {
        let bytes = files::read_file(&mut cx, &path, compose::FILE_BYTES_MAX).await?;
        let text = String::from_utf8(bytes).map_err(|_| format!("{path}: not a text file"))?;
        if compose::is_for_cluster(&path, &text) {
            apply_text(&mut cx, subject, &change, &path, &text).await
        } else {
            containers::apply_locally(cx, subject, change, &path, &text).await
        }
    })
}

/// Creates or updates the services of a Compose file.
async fn apply_text(
    cx: &mut TaskContext,
    subject: Subject,
    change: &ConfigChange,
    path: &str,
    text: &str,
) -> Result<(), Failure> {
    let services = compose::parse_for_cluster(path, text);
    let services = services
        .map_err(|why| format!("{path}: {why}"))?
        .into_iter();
    let services = services.map(|(settings, deploy)| {
        let name = settings.name.clone();
        ServiceSpec::new(settings, &deploy)
            .map_err(|why| format!("{path}: service {name}: {}", why.text))
    });
    deploy(cx, subject, change, services.collect::<Result<_, _>>()?).await
}

pub(super) async fn deploy(
    cx: &mut TaskContext,
    subject: Subject,
    change: &ConfigChange,
    mut services: Vec<ServiceSpec>,
) -> Result<(), Failure> {
    cx.wait_until(files::is_storage_ready).await;
    cx.with(|kernel, _| kernel.get::<Database>().check_running())?;
    let has_diststore = |kernel: &KernelContext| {
        kernel
            .get::<Storage>()
            .volumes
            .distributed
            .volumes
            .is_some()
    };
    if services.iter().any(ServiceSpec::has_distributed_volumes) {
        // `diststore start` can return before the storage subsystem has the list of volumes.
        let deadline = cx.with(|kernel, _| kernel.now()) + Duration::from_secs(1);
        let check = |kernel: &mut KernelContext| {
            if has_diststore(kernel) {
                Ok(())
            } else {
                Err(NO_DISTSTORE)
            }
        };
        cx.retry(Duration::from_millis(100), deadline, check)
            .await?;
    }
    // Nothing is changed unless all the images are available.
    for ServiceSpec { settings, .. } in services.iter_mut().filter(|it| !it.needs.is_machine()) {
        if let Err(failure) = containers::resolve_image(cx, subject, change, settings).await {
            // A service keeps its program even if the image was removed, or is one that only another node has.
            let known = cx.with(|kernel, _| {
                let rollouts = refreshed_state(kernel).plan.rollouts.values();
                let names = [settings.image.clone(), format!("{}:latest", settings.image)];
                rollouts
                    .flat_map(|it| it.templates())
                    .find(|it| names.contains(&it.image))
                    .cloned()
            });
            if failure.verdict == Verdict::Forbidden {
                return Err(failure);
            }
            let known = known.ok_or(failure)?;
            settings.image = known.image;
            settings.digest = known.digest;
        }
    }
    // An exclusive replica stops before its replacement starts, so the service would be down while that is compiled.
    for ServiceSpec { settings, .. } in services.iter().filter(|it| it.needs.is_exclusive) {
        let should_preload = cx.with(|kernel, _| {
            let config = kernel.config.current();
            let programs = &kernel.get::<containers::Containers>().programs;
            kernel.boot_view().config.has_compiler()
                && config.contains::<ServiceResource>(&settings.name)
                && programs.contains(&settings.digest)
        });
        if should_preload {
            containers::loader::preload(cx, settings.digest).await?;
        }
    }
    commit(cx, change, &mut |config, state| {
        let mut answer = String::new();
        for service in &mut services {
            service.adopt_image_defaults(config);
            keep_project(config, service);
            answer += &revise(config, state, service)?;
        }
        Ok(answer)
    })
    .await
}

/// An update by `schedule run` names no project, but must not take the service out of its own.
fn keep_project(config: &Configuration, spec: &mut ServiceSpec) {
    if spec.settings.project.is_none()
        && let Some(old) = config.get::<ServiceResource>(&spec.settings.name)
        && let Ok(old) = old.spec(&spec.settings.name, config)
    {
        spec.settings.project = old.settings.project;
    }
}

/// Lists the options that an update drops. Users easily forget that an update replaces all options.
fn dropped_options(old: Option<&Service>, new: &Service) -> String {
    let Some(old) = old else {
        return String::new();
    };
    let has =
        |service: &Service, option: &str| service.template.options.iter().any(|it| it == option);
    let options = ContainerOptions::All
        .names()
        .filter(|it| has(old, it) && !has(new, it));
    options
        .map(|option| format!(", without {option}"))
        .collect()
}

/// Creates or updates a service, and returns a line of the answer.
pub(super) fn revise(
    config: &mut Configuration,
    state: &ScheduleState,
    spec: &ServiceSpec,
) -> Result<String, Failure> {
    let name = spec.settings.name.as_str();
    let template = spec.template(0);
    let old = config.get::<ServiceResource>(name);
    let known = state.desired.services.get(name);
    let old_spec = old.as_ref().and_then(|it| it.spec(name, config).ok());
    if let Some(old) = &old_spec {
        spec.settings.check_replaces(&old.settings)?;
    }
    // Otherwise the service would come up with a new, empty volume.
    if let Some(old) = old_spec
        && old.needs.node != spec.needs.node
        && let Some(volume) = spec.common_volume(&old)
    {
        return Err(format!(
            "cannot change --node of a service with the volume {volume}; keep it, or use a new volume"
        )
        .into());
    }
    let replicas = spec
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
    let verb = match &old {
        None => "created",
        Some(_) if !is_running => "updating",
        Some(old) if old.replicas != replicas => "scaling",
        Some(_) => "unchanged",
    };
    let service = Service { replicas, template };
    let mut resource = ServiceResource::new(name, &service)?;
    if is_repeated {
        let retry = old.and_then(|it| it.retry);
        resource.retry = if rolled_back.is_some() {
            Some(retry.unwrap_or(0).wrapping_add(1))
        } else {
            retry
        };
    }
    config.put(name, &resource);
    Ok(format!(
        "{verb} {name}{}\n",
        dropped_options(known, &service)
    ))
}

fn scale(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let replicas = call.number(1).unwrap_or_default() as usize;
    let edit = move |config: &mut Configuration, _: &ScheduleState| {
        let mut service: ServiceResource = config.get(&name).ok_or(NO_SERVICE)?;
        service.replicas = replicas;
        config.put(&name, &service);
        Ok(format!("scaling {name} to {replicas}"))
    };
    edit_schedule(call, cx, Box::new(edit))
}

fn rollback(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let edit = move |config: &mut Configuration, state: &ScheduleState| {
        let mut service = state.desired.services.get(&name).ok_or(NO_SERVICE)?.clone();
        let template = state.plan.rollouts.get(&name).and_then(|rollout| {
            let mut earlier = rollout.stable.iter().chain(&rollout.previous);
            earlier.find(|it| it.revision != service.template.revision)
        });
        service.template = template
            .ok_or("the service has no earlier version to roll back to")?
            .clone();
        config.put(&name, &ServiceResource::new(&name, &service)?);
        Ok(format!("rolling back {name} to {}", service.template.image))
    };
    edit_schedule(call, cx, Box::new(edit))
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let edit = move |config: &mut Configuration, _: &ScheduleState| {
        let existed = config.remove::<ServiceResource>(&name);
        if !existed {
            return Err(NO_SERVICE.into());
        }
        Ok(format!("removed {name}"))
    };
    edit_schedule(call, cx, Box::new(edit))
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
    edit_schedule(call, cx, Box::new(move |config, _| config.update("", set)))
}
