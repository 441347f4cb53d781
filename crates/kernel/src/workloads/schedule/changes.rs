//! `schedule run`, `scale` and other commands that set the desired state.

use super::commands::{SERVICE, service};
use super::options::{ServiceSpec, is_unique, option_names};
use super::records::{DesiredEntry, encode};
use super::state::{PlacementPolicy, PlacementStrategy, ScheduleState, Service};
use super::{REPLICAS_MAX, SCHEDULED_SERVICES_MAX, SERVED_REPLICAS_MAX, Scheduler};
use crate::cluster::kv::{self, Database, TableUpdate};
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::containers::{self, ContainerOptions, compose};
use crate::workloads::vm;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;

/// Images may have to be read first.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// A plan has up to three versions of each service, and a node has several copies of the plan.
const SERVICES_HEAP_DIVISOR: usize = 1024;

pub const ROWS: CommandTable = &[extend_command(
    "schedule",
    actions! {
        "run" [required("IMAGE", ArgumentKind::File), any_number_of("OPTION", ArgumentKind::Phrase(offer))]
            "create a service, or update it one replica at a time", ADMINISTER_FROM_FILE, change(run);
        "vm" [required("NAME", ArgumentKind::Text), any_number_of("OPTION", ArgumentKind::Phrase(offer_for_machine))]
            "create or update a service of virtual machines", ADMINISTER_FROM_FILE, change(run);
        "apply" [required("FILE", ArgumentKind::File)]
            "create or update the services of a Compose file", ADMINISTER_FROM_FILE, change(apply);
        "scale" [SERVICE, required("REPLICAS", ArgumentKind::Number { min: 0, max: REPLICAS_MAX as u64 })]
            "change the number of replicas", ADMINISTER, change(scale);
        "rollback" [SERVICE] "go back to the version before the last update", ADMINISTER, change(rollback);
        "remove" [SERVICE] "remove a service and stop its replicas", ADMINISTER, change(remove);
        "policy" [required("STRATEGY", ArgumentKind::Keyword(&PlacementStrategy::NAMES)), optional("PERCENT", ArgumentKind::Number { min: 100, max: 1000 })]
            "set how nodes are filled, and how much of their CPU may be reserved", ADMINISTER, change(policy);
    },
)];

pub fn offer(arguments: &[&str], offer: &mut dyn FnMut(&'static str)) {
    if arguments.last().is_none_or(|last| !last.starts_with('-')) {
        option_names()
            .chain(ContainerOptions::All.names())
            .for_each(offer);
    }
}

fn offer_for_machine(_: &[&str], offer: &mut dyn FnMut(&'static str)) {
    vm::settings::OPTIONS
        .iter()
        .map(|option| option.name)
        .chain(option_names())
        .for_each(offer);
}

/// Refreshes and returns this node's view of the state.
pub fn state(cx: &mut KernelContext) -> &ScheduleState {
    cx.with(Scheduler::round);
    &cx.get::<Scheduler>().state
}

pub async fn store(cx: &mut TaskContext, request: TableUpdate) -> Result<(), Failure> {
    kv::update(cx, request).await?;
    cx.with(|kernel, _| kernel.with(Scheduler::round));
    Ok(())
}

pub fn store_and_report(request: TableUpdate, done: String) -> CommandResult {
    Ok(CommandOutcome::wait(
        COMMAND_TIMEOUT,
        async move |mut cx| {
            store(&mut cx, request).await?;
            cx.print_line(format_args!("{done}"));
            Ok(())
        },
    ))
}

fn run(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let options = call.arguments.get(1..).unwrap_or_default();
    let parse = if call.action.name == "vm" {
        ServiceSpec::of_machine
    } else {
        ServiceSpec::parse
    };
    let services = Vec::from([parse(call.text(0).unwrap_or_default(), options)?]);
    let subject = call.subject;
    Ok(CommandOutcome::wait(
        COMMAND_TIMEOUT,
        async move |mut cx| deploy(&mut cx, subject, services).await,
    ))
}

fn apply(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let (subject, path) = (call.subject, String::from(call.text(0).unwrap_or_default()));
    Ok(CommandOutcome::wait(
        COMMAND_TIMEOUT,
        async move |mut cx| {
            let bytes = files::read_whole(&mut cx, &path, compose::FILE_BYTES_MAX).await?;
            apply_text(&mut cx, subject, &path, &String::from_utf8_lossy(&bytes)).await
        },
    ))
}

/// Creates or updates the services of a Compose file.
pub async fn apply_text(
    cx: &mut TaskContext,
    subject: Subject,
    path: &str,
    text: &str,
) -> Result<(), Failure> {
    let services = compose::parse_deployed(text);
    let services = services
        .map_err(|why| format!("{path}: {why}"))?
        .into_iter();
    let services = services.map(|(settings, deploy)| {
        let name = settings.name.clone();
        ServiceSpec::new(settings, &deploy)
            .map_err(|why| format!("{path}: service {name}: {}", why.text))
    });
    deploy(cx, subject, services.collect::<Result<_, _>>()?).await
}

async fn deploy(
    cx: &mut TaskContext,
    subject: Subject,
    mut services: Vec<ServiceSpec>,
) -> Result<(), Failure> {
    cx.until(files::is_ready).await;
    cx.with(|kernel, _| kernel.get::<Database>().check_running())?;
    // Nothing changes unless all images are there.
    for ServiceSpec { settings, .. } in services.iter_mut().filter(|it| !it.needs.is_machine()) {
        if let Err(failure) = containers::resolve(cx, subject, settings).await {
            // Only the node that received an image has its tag; the others find it through the services that use it.
            let known = cx.with(|kernel, _| {
                let rollouts = state(kernel).plan.rollouts.values();
                let names = [settings.image.clone(), format!("{}:latest", settings.image)];
                rollouts
                    .flat_map(|it| it.templates())
                    .find(|it| names.contains(&it.image))
                    .cloned()
            });
            let known = known.ok_or(failure)?;
            (settings.image, settings.digest) = (known.image, known.digest);
        }
    }
    for description in services {
        let name = description.settings.name.as_str();
        let (request, done) = cx.with(|kernel, _| {
            let revision = u32::from_le_bytes(kernel.seed());
            let bytes_max = kernel.memory().heap_bytes as usize / SERVICES_HEAP_DIVISOR;
            let state = state(kernel);
            let (service, verb) = revise(state, &description, revision);
            let others = state
                .desired
                .services
                .iter()
                .filter(|(other, _)| *other != name);
            let all: Vec<_> = others.map(|(_, it)| it).chain([&service]).collect();
            if encode(&all).len() > bytes_max {
                return Err(
                    "the services are too many or their options too long for this node's memory"
                        .into(),
                );
            }
            let done = format!(
                "{verb} {name}{}",
                dropped_options(state.desired.services.get(name), &service)
            );
            set_service(state, name, service).map(|request| (request, done))
        })?;
        store(cx, request).await?;
        cx.print_line(format_args!("{done}"));
    }
    Ok(())
}

/// Lists the options that an update drops; it is easy to forget that it replaces all of them.
fn dropped_options(old: Option<&Service>, new: &Service) -> String {
    let has =
        |service: &Service, option: &str| service.template.options.iter().any(|it| it == option);
    let options = ContainerOptions::All
        .names()
        .filter(|it| old.is_some_and(|old| has(old, it)) && !has(new, it));
    options
        .map(|option| format!(", without {option}"))
        .collect()
}

/// The service keeps its revision, and so its containers, unless it has changed or was rolled back.
fn revise(
    state: &ScheduleState,
    description: &ServiceSpec,
    revision: u32,
) -> (Service, &'static str) {
    let name = description.settings.name.as_str();
    let known = state.desired.services.get(name);
    let replicas = description
        .replicas
        .or(known.map(|it| it.replicas))
        .unwrap_or(1);
    let rollout = state.plan.rollouts.get(name);
    let running = match rollout.filter(|it| it.rejected.is_some()) {
        Some(rollout) => Some(&rollout.target),
        None => known.map(|it| &it.template),
    };
    let same = running.filter(|it| **it == description.template(it.revision));
    let verb = match (known, same) {
        (None, _) => "created",
        (Some(_), None) => "updating",
        (Some(known), Some(_)) if known.replicas != replicas => "scaling",
        (Some(_), Some(_)) => "unchanged",
    };
    let template = description.template(same.map_or(revision, |it| it.revision));
    (Service { replicas, template }, verb)
}

fn set_service(
    state: &ScheduleState,
    name: &str,
    service: Service,
) -> Result<TableUpdate, Failure> {
    let others = state
        .desired
        .services
        .iter()
        .filter(|(other, _)| *other != name);
    if others.clone().count() >= SCHEDULED_SERVICES_MAX {
        return Err(format!("too many services: {SCHEDULED_SERVICES_MAX} are possible").into());
    }
    if others.map(|(_, it)| it.replicas).sum::<usize>() + service.replicas > REPLICAS_MAX {
        return Err(
            format!("too many replicas: all services together can have {REPLICAS_MAX}").into(),
        );
    }
    if service.template.is_served && service.replicas > SERVED_REPLICAS_MAX {
        return Err(format!(
            "too many replicas: a service with --expose can have {SERVED_REPLICAS_MAX}"
        )
        .into());
    }
    if service.template.needs.is_machine()
        && is_unique(&service.template.options)
        && service.replicas > 1
    {
        return Err("too many replicas: a machine with disk= or mac= can have 1".into());
    }
    Ok(DesiredEntry::Service(name.into(), service).set())
}

fn scale(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let (state, replicas) = (state(cx), call.number(1).unwrap_or_default() as usize);
    let (name, service) = service(call, state)?;
    let request = set_service(
        state,
        name,
        Service {
            replicas,
            ..service.clone()
        },
    )?;
    store_and_report(request, format!("scaling {name} to {replicas}"))
}

fn rollback(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let state = state(cx);
    let (name, service) = service(call, state)?;
    let rollout = state.plan.rollouts.get(name);
    let mut earlier = rollout
        .into_iter()
        .flat_map(|it| it.stable.iter().chain(&it.previous));
    let template = earlier.find(|it| it.revision != service.template.revision);
    let template = template
        .ok_or("the service has no earlier version")?
        .clone();
    let done = format!("rolling back {name} to {}", template.image);
    store_and_report(
        set_service(
            state,
            name,
            Service {
                template,
                ..*service
            },
        )?,
        done,
    )
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let (name, service) = service(call, state(cx))?;
    store_and_report(
        DesiredEntry::Service(name.clone(), service.clone()).delete(),
        format!("removed {name}"),
    )
}

fn policy(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let before = state(cx).desired.policy;
    let strategy = PlacementStrategy::ALL
        .into_iter()
        .find(|it| Some(it.name()) == call.text(0));
    let policy = PlacementPolicy {
        strategy: strategy.unwrap_or(before.strategy),
        cpu_percent: call.number(1).unwrap_or(before.cpu_percent),
    };
    let done = format!(
        "placing by {}, up to {} % of each node's CPU",
        policy.strategy.name(),
        policy.cpu_percent
    );
    store_and_report(DesiredEntry::Policy(policy).set(), done)
}
