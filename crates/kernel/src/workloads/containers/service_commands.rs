//! The commands `containers apply`, `health` and `exec`.

use super::Containers;
use super::apply::apply;
use super::commands::{create, wait_until_ended};
use super::container::State;
use super::image_commands::{COMMAND_TIMEOUT, wait_until_persisted};
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::string::String;
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};

pub const ROWS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "apply" [required("FILE", ArgumentKind::File)]
            "run the services that a Compose file describes, and remove those that it no longer has", ADMINISTER_FROM_FILE, change(apply);
        "health" [] "show how containers answer their probes", READ_ONLY, read_only(health);
        "exec" [required("NAME", ArgumentKind::Text), any_number_of("ARGUMENT", ArgumentKind::Text)]
            "run a container's program once more beside it, with other arguments", ADMINISTER, change(exec);
    },
)];

fn health(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let (now, containers) = (cx.now(), cx.get::<Containers>());
    let mut table = report.table(
        "health",
        columns![name probe health failures answered_ago_ns error],
    );
    for container in containers.table.listed() {
        for probe in &container.probes.0 {
            let health = match container.state {
                State::Running => probe.state(),
                state => state.name(),
            };
            let last_passed = probe.last_passed.map(|at| now.since(at).into());
            table.row(cells! {
                container.settings.name.as_str(), probe.settings.kind.name(), health, probe.health.failures,
                last_passed.unwrap_or(Value::Unknown), probe.error.as_str()
            });
        }
    }
    Ok(())
}

fn exec(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let containers = kernel.get::<Containers>();
    let settings = &containers.table.named_by(call)?.settings;
    let arguments = call.arguments.get(1..).unwrap_or_default();
    let arguments = arguments.strip_prefix(&["--"]).unwrap_or(arguments);
    let name = free_name(containers, &settings.name).ok_or("too many programs run there")?;
    let settings = settings.for_exec(name, arguments.iter().copied().map(String::from).collect());
    Ok(CommandOutcome::wait(
        COMMAND_TIMEOUT,
        async move |mut cx| {
            let name = settings.name.clone();
            create(&mut cx, settings).await?;
            wait_until_ended(&mut cx, &name).await;
            let (state, exit_reason) = cx.with(|kernel, report| {
                let containers = kernel.get_mut::<Containers>();
                let container = containers.table.find(&name)?;
                let mut text = report.text("");
                container.stdout.visit_lines(usize::MAX, |line| {
                    text.line(line);
                });
                let exit = (container.state, container.exit_reason.clone());
                containers.table.remove(&name)?;
                Ok::<_, Failure>(exit)
            })?;
            wait_until_persisted(&mut cx).await;
            match state {
                State::Exited => Ok(()),
                _ => Err(exit_reason.into()),
            }
        },
    ))
}

/// An unused name for an `exec` container, such as `web-2` for `web`.
fn free_name(containers: &Containers, name: &Name) -> Option<Name> {
    let names = (2..10).map(|number| Text::format(format_args!("{name}-{number}")));
    let is_free = |name: &Name| {
        containers
            .table
            .all
            .iter()
            .all(|it| it.settings.name != *name)
    };
    names
        .into_iter()
        .find(|name| !name.is_truncated() && is_free(name))
}
