//! Commands that show or change single options of a service.

use super::Lookup;
use super::container::{self, OperationError};
use crate::storage::commands::files::owner_for;
use crate::subsystem::*;
use crate::workloads::containers::images::defaults;
use crate::workloads::containers::service::settings::take_options;
use crate::workloads::containers::service::{REPLICAS_OPTION, ServiceDefinition, ServiceResource};
use crate::workloads::containers::volumes::anonymous::mount_or_warn;
use crate::workloads::containers::{ContainerSettings, command_task};
use crate::workloads::schedule::Scheduler;
use crate::workloads::schedule::changes::{
    after_catch_up, commit, deploy, ensure_diststore, revise_and_describe, run_options,
};
use crate::workloads::schedule::commands::{NO_SERVICE, SERVICE, binding_of};
use crate::workloads::schedule::inventory::{self, ContainerKind, ContainerView};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::Report;
use rayos_planner::run::StopOptions;
use rayos_planner::state::Binding;
use rayos_service_spec::ServiceSpec;
use rayos_service_spec::options::{CommandLine, OptionSet};

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "schedule",
    actions! {
        "set" [SERVICE, options_of!(set_options())] "update a service's image or some options, and keep the others",
            ADMINISTER_FROM_FILE, mutating(|call, cx, report| on_service(call, cx, report, set));
        "restart" [SERVICE] "replace a service's replicas, one at a time",
            ADMINISTER, mutating(|call, cx, report| on_service(call, cx, report, restart));
        "options" [SERVICE] "show a service's image and options", AUDIT, read_only(options);
    },
)];

const IMAGE: &[OptionSpec<Option<String>>] = choices! { it, word;
    "--image IMAGE" "the new program", "an image" => *it = Some((!word.is_empty()).then_some(word)?.into());
};

fn set_options() -> Vec<OptionSpec<()>> {
    let others = run_options().into_iter().filter(|it| it.name != "--name");
    IMAGE.iter().map(OptionSpec::erased).chain(others).collect()
}

/// Runs a handler that changes a service. Only a service that is bound to this node needs no quorum.
fn on_service(
    call: &Call,
    cx: &mut KernelContext,
    report: &mut Report,
    handler: HandlerFn,
) -> CommandResult {
    match binding_of(call, cx) {
        Binding::Node => handler(call, cx, report),
        Binding::Cluster => after_catch_up(call, handler),
    }
}

/// Returns the service that a command names, and its specification as it is stored, without the image's defaults.
fn current(call: &Call, cx: &KernelContext) -> Result<(ServiceDefinition, ServiceSpec), Failure> {
    let name = call.arguments[0];
    let config = cx.config.current();
    let binding = binding_of(call, cx);
    let resource = ServiceResource::get(config, binding, name).ok_or(NO_SERVICE)?;
    let definition = resource.definition(config, binding, name)?;
    if definition.needs.is_machine() {
        return Err("the service runs virtual machines; see config export and schedule vm".into());
    }
    Ok((definition, resource.spec))
}

/// Returns a warning if the service's last update was rolled back automatically. The configuration then still contains
/// the version that failed, so `schedule set` would change that version, not the one that runs.
fn rollback_warning(name: &str, cx: &KernelContext) -> Option<String> {
    let plan = &cx.get::<Scheduler>().state.plan;
    let is_rolled_back = plan.rollouts.get(name)?.rejected.is_some();
    if !is_rolled_back {
        return None;
    }
    Some(format!(
        "warning: this is based on an update that failed; schedule rollback {name} returns to the version that runs"
    ))
}

fn set(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    amend(call, cx, &call.arguments[1..])
}

fn amend(call: &Call, cx: &KernelContext, changes: &[&str]) -> CommandResult {
    if changes.is_empty() {
        return Err(call.missing_argument(1));
    }
    let own = changes.split(|it| *it == "--").next().unwrap_or_default();
    parse_options(own, &[&set_options()], &mut ())?;

    let mut line = CommandLine::split(changes);
    let mut image = None;
    let mut replicas = None;
    take_options(&mut line, IMAGE, &mut image)?;
    take_options(&mut line, REPLICAS_OPTION, &mut replicas)?;

    let (old, mut spec) = current(call, cx)?;
    spec.amend(&line, OptionSet::Scheduled)?;
    let settings = ContainerSettings {
        name: old.settings.name.clone(),
        image: image.as_ref().unwrap_or(&old.settings.image).clone(),
        spec,
        ..ContainerSettings::default()
    };
    let binding = old.needs.binding;
    let mut definition = ServiceDefinition::new(binding, settings)?;
    definition.replicas = replicas;
    if old.is_exec_job() {
        return Err("change a job with --exec by cron create".into());
    } else if let Some(job) = old.job.clone() {
        definition.become_job(job)?;
    }

    if image.is_some() {
        return deploy(call, cx, definition);
    }

    let change = ConfigChange::by_caller(call, cx);
    // Keep the digest, because the image's tag may have moved since the service was deployed.
    definition.settings.digest = old.settings.digest;
    definition
        .settings
        .restrict_imports(owner_for(cx, call.subject), Some(&old.settings));
    let warning = rollback_warning(call.arguments[0], cx);

    command_task(async move |mut cx| {
        if let Some(warning) = warning {
            cx.print_line(format_args!("{warning}"));
        }
        // A `--volume` option replaces all of the service's mounts. So add the anonymous volumes that the image
        // declares again.
        if definition.settings.project().is_some() {
            let image = defaults::read(&mut cx, definition.settings.digest).await?;
            mount_or_warn(&mut cx, &mut definition, &image)?;
        }
        cx.with(|kernel, _| definition.adopt_image_defaults(kernel.config.current()));

        if definition.has_distributed_volumes() {
            ensure_diststore(&mut cx).await?;
        }

        commit(&mut cx, &change, binding, &mut |config, state| {
            revise_and_describe(config, state, &definition)
        })
        .await
    })
}

/// Runs `schedule restart`. A container that the Docker API has created is restarted in place. Any other service gets a
/// rolling update that changes only the environment variable `RAYOS_RESTART`, much like `kubectl rollout restart`.
fn restart(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let is_named =
        |it: &&ContainerView| it.kind == ContainerKind::Retained && it.service == call.arguments[0];
    let retained = inventory::containers(cx).find(is_named).cloned();
    if let Some(view) = retained {
        let change = ConfigChange::by_caller(call, cx);
        return command_task(async move |mut cx| {
            match container::restart(&mut cx, &change, &view, StopOptions::default()).await {
                Ok(()) => cx.print_line(format_args!("restarted {}", view.service)),
                Err(OperationError::Failed(failure)) => return Err(failure),
                Err(_) => return Err(NO_SERVICE.into()),
            }
            Ok(())
        });
    }

    let name = call.arguments[0];
    let resource = ServiceResource::get(cx.config.current(), binding_of(call, cx), name);
    if resource.is_some_and(|it| it.kind.job().is_some()) {
        return Err(format!("{name} is a job; use cron run").into());
    }

    let marker = format!("RAYOS_RESTART={}", Hex(&cx.random_bytes::<4>()));
    amend(call, cx, &["--env", &marker])
}

fn options(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let (definition, spec) = current(call, cx)?;
    let mut options = spec.list_options();
    // Insert `--name` before the `--`, so that the program's arguments stay last, as on a command line.
    let end = options.iter().take_while(|it| it.0 != "--").count();
    options.insert(end, ("--name", definition.settings.name.as_str().into()));

    let mut table = report.table("options", columns![option value]);
    table.row(cells! { "--image", definition.settings.image.as_str() });
    for (option, value) in options {
        table.row(cells! { option, value.as_str() });
    }
    if let Some(warning) = rollback_warning(call.arguments[0], cx) {
        report.text("").line(warning.as_str());
    }
    Ok(())
}
