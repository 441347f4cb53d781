//! `containers apply`, `health` and `exec`: services and programs beside them.

use super::Containers;
use super::apply::apply;
use super::commands::{create, ended};
use super::container::State;
use super::image_commands::{LIMIT, remembered};
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::string::String;
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};

pub const ROWS: Rows = &[more(
    "containers",
    actions! {
        "apply" [required("FILE", Word::File)]
            "run the services that a Compose file describes, and remove those that it no longer has", ADMINISTER_FROM_FILE, change(apply);
        "health" [] "show how containers answer their probes", LOOK, look(health);
        "exec" [required("NAME", Word::Text), any_number_of("ARGUMENT", Word::Text)]
            "run a container's program once more beside it, with other arguments", ADMINISTER, change(exec);
    },
)];

fn health(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let (now, containers) = (around.now(), around.get::<Containers>());
    let mut table = report.table(
        "health",
        columns![name probe health failures answered_ago_ns error],
    );
    for container in containers.listed() {
        for probe in &container.probes.0 {
            let health = match container.state {
                State::Running => probe.state(),
                state => state.name(),
            };
            let answered = probe.answered.map(|at| now.since(at).into());
            table.row(cells! {
                container.settings.name.as_str(), probe.settings.kind.name(), health, probe.failures,
                answered.unwrap_or(Value::Unknown), probe.error.as_str()
            });
        }
    }
    Ok(())
}

fn exec(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let containers = around.get::<Containers>();
    let settings = &containers.seen(call)?.settings;
    let arguments = call.arguments.get(1..).unwrap_or_default();
    let arguments = arguments.strip_prefix(&["--"]).unwrap_or(arguments);
    let name = free_name(containers, &settings.name).ok_or("too many programs run there")?;
    let settings = settings.for_exec(name, arguments.iter().copied().map(String::from).collect());
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let name = settings.name.clone();
        create(&mut cx, settings).await?;
        ended(&mut cx, &name).await;
        let ending = cx.with(|around, report| {
            let containers = around.get_mut::<Containers>();
            let container = containers.find(&name)?;
            let mut text = report.text("");
            container.printed.visit_lines(usize::MAX, |line| {
                text.line(line);
            });
            let ending = container.ending.clone();
            containers.remove(&name)?;
            Ok::<_, Failure>(ending)
        })?;
        remembered(&mut cx).await;
        match ending.as_str() {
            "exited" => Ok(()),
            ending => Err(Failure::new(format_args!("{ending}"))),
        }
    }))
}

/// Such as `web-2` for a second program beside `web`.
fn free_name(containers: &Containers, name: &Name) -> Option<Name> {
    let names = (2..10).map(|number| Text::format(format_args!("{name}-{number}")));
    let is_free = |name: &Name| containers.all.iter().all(|it| it.settings.name != *name);
    names
        .into_iter()
        .find(|name| !name.is_cut() && is_free(name))
}
