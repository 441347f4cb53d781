//! Commands that show or change single options of a service.

use super::Lookup;
use super::changes::{commit, deploy, ensure_diststore, revise_and_describe, run_options};
use super::commands::{NO_SERVICE, SERVICE, binding_of};
use super::inventory::{self, ContainerKind, ContainerView};
use super::lifecycle::{self, LifecycleError};
use crate::storage::commands::files::owner_for;
use crate::subsystem::*;
use crate::workloads::containers::images::defaults;
use crate::workloads::containers::service::{ServiceResource, ServiceSpec, group_options};
use crate::workloads::containers::volumes::anonymous::mount_or_warn;
use crate::workloads::containers::{as_strs, command_task};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_workloads::run::StopOptions;

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "schedule",
    actions! {
        "set" [SERVICE, options_of!(set_options())] "update a service's image or some options, and keep the others",
            ADMINISTER_FROM_FILE, mutating(|call, cx, _| set(call, cx, &call.arguments[1..]));
        "restart" [SERVICE] "replace a service's replicas, one at a time", ADMINISTER, mutating(restart);
        "options" [SERVICE] "show a service's image and options", AUDIT, read_only(options);
    },
)];

const IMAGE: &[OptionSpec<()>] = choices! { _it, word;
    "--image IMAGE" "the new program", "an image" => (!word.is_empty()).then_some(())?;
};

fn set_options() -> Vec<OptionSpec<()>> {
    let others = run_options().into_iter().filter(|it| it.name != "--name");
    IMAGE.iter().map(OptionSpec::erased).chain(others).collect()
}

/// Returns the service that a command names, and its options as they would be typed.
fn current(call: &Call, cx: &KernelContext) -> Result<(ServiceSpec, Vec<String>), Failure> {
    let name = call.arguments[0];
    let config = cx.config.current();
    let binding = binding_of(call, cx);
    let resource = ServiceResource::get(config, binding, name).ok_or(NO_SERVICE)?;
    let spec = resource.spec(config, binding, name)?;
    if spec.needs.is_machine() {
        return Err("the service runs virtual machines; see config export and schedule vm".into());
    }
    Ok((spec, resource.container_words(name)?))
}

/// Returns a warning if the service's last update was rolled back automatically. The configuration then still has the
/// version that failed, so a change builds on that version.
fn rollback_warning(name: &str, cx: &KernelContext) -> Option<String> {
    let plan = &cx.get::<super::Scheduler>().state.plan;
    let is_rolled_back = plan.rollouts.get(name)?.rejected.is_some();
    if !is_rolled_back {
        return None;
    }
    Some(format!(
        "warning: this is based on an update that failed; schedule rollback {name} returns to the version that runs"
    ))
}

/// Returns the key by which a new option replaces an old one: the option's name, and for `--env`, `--sysctl` and
/// `--ulimit` also the name of the variable.
fn key<'t>(option: &[&'t str]) -> (&'t str, Option<&'t str>) {
    match *option {
        [name @ ("--env" | "--sysctl" | "--ulimit"), variable] => {
            (name, variable.split('=').next())
        }
        _ => (option[0], None),
    }
}

fn set(call: &Call, cx: &KernelContext, changes: &[&str]) -> CommandResult {
    if changes.is_empty() {
        return Err(call.missing_argument(1));
    }
    let own = changes.split(|it| *it == "--").next().unwrap_or_default();
    parse_options(own, &[&set_options()], &mut ())?;

    let (old, words) = current(call, cx)?;
    let words = as_strs(&words);
    let mut changes = group_options(changes);
    let image_option = changes.iter().rfind(|it| it[0] == "--image");
    let image = image_option.map(|it| it[1]);
    changes.retain(|it| it[0] != "--image");

    let mut merged = group_options(&words);
    merged.retain(|old| changes.iter().all(|new| key(new) != key(old)));
    merged.extend(changes);
    merged.sort_indirect_by_key(|it| it[0] == "--");

    let binding = old.needs.binding;
    let mut spec = ServiceSpec::parse(
        binding,
        image.unwrap_or(&old.settings.image),
        &merged.concat(),
    )?;
    if old.is_exec_job() {
        return Err("change a job with --exec by cron create".into());
    } else if let Some(job) = old.job.clone() {
        spec.become_job(job)?;
    }

    if image.is_some() {
        return deploy(call, cx, spec);
    }

    let change = ConfigChange::by_caller(call, cx);
    // Keep the digest, because the image's tag may have moved since the service was deployed.
    spec.settings.digest = old.settings.digest;
    spec.settings
        .restrict_imports(owner_for(cx, call.subject), Some(&old.settings));
    let warning = rollback_warning(call.arguments[0], cx);

    command_task(async move |mut cx| {
        if let Some(warning) = warning {
            cx.print_line(format_args!("{warning}"));
        }
        // A new `--volume` replaces all mounts, so the image's anonymous volumes must be added again.
        if spec.settings.project.is_some() {
            let image = defaults::read(&mut cx, spec.settings.digest).await?;
            mount_or_warn(&mut cx, &mut spec, &image)?;
        }

        if spec.has_distributed_volumes() {
            ensure_diststore(&mut cx).await?;
        }

        commit(&mut cx, &change, binding, &mut |config, state| {
            revise_and_describe(config, state, &spec)
        })
        .await
    })
}

/// Restarts a Docker container in place. For any other service, it starts a rolling update that changes only a marker
/// variable, like `kubectl rollout restart`.
fn restart(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let is_named =
        |it: &&ContainerView| it.kind == ContainerKind::Retained && it.service == call.arguments[0];
    let retained = inventory::containers(cx).find(is_named).cloned();
    if let Some(view) = retained {
        let change = ConfigChange::by_caller(call, cx);
        return command_task(async move |mut cx| {
            match lifecycle::restart(&mut cx, &change, &view, StopOptions::default()).await {
                Ok(()) => cx.print_line(format_args!("restarted {}", view.service)),
                Err(LifecycleError::Failed(failure)) => return Err(failure),
                Err(_) => return Err(NO_SERVICE.into()),
            }
            Ok(())
        });
    }

    let name = call.arguments[0];
    let resource = ServiceResource::get(cx.config.current(), binding_of(call, cx), name);
    if resource.is_some_and(|it| it.cron.is_some()) {
        return Err(format!("{name} is a job; use cron run").into());
    }

    let marker = format!("RAYOS_RESTART={}", Hex(&cx.random_bytes::<4>()));
    set(call, cx, &["--env", &marker])
}

fn options(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let (spec, words) = current(call, cx)?;
    let mut table = report.table("options", columns![option value]);
    table.row(cells! { "--image", spec.settings.image.as_str() });
    for option in group_options(&as_strs(&words))
        .into_iter()
        .filter(|it| **it != ["--"])
    {
        table.row(cells! { option[0], option[1..].join(" ").as_str() });
    }
    if let Some(warning) = rollback_warning(call.arguments[0], cx) {
        report.text("").line(warning.as_str());
    }
    Ok(())
}
