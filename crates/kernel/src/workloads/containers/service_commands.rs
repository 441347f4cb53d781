//! `containers apply`, `health` and `exec`: services and programs beside them.

use super::Containers;
use super::commands::{begin, create, discard, ended, halt, resolve};
use super::compose;
use super::container::State;
use super::image_commands::{LIMIT, remembered};
use super::settings::{Restart, Settings};
use crate::base::fixed::Text;
use crate::base::report::{Report, Value};
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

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

fn apply(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let path: Box<str> = call.text(0).unwrap_or_default().into();
    let subject = call.subject;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let bytes = files::read_whole(&mut cx, &path, compose::FILE_BYTES_MAX).await?;
        let about = |why: &str| Failure::new(format_args!("{path}: {why}"));
        let text = String::from_utf8(bytes).map_err(|_| about("not a text file"))?;
        if compose::parse_deployed(&text).is_ok_and(|all| all.iter().any(|it| !it.1.is_empty())) {
            return crate::workloads::schedule::apply_text(&mut cx, subject, &path, &text).await;
        }
        let mut services = compose::parse(&text).map_err(|why| about(&why))?;
        let project = path.trim_start_matches('/').to_ascii_lowercase();
        // Nothing is stopped before all images and secrets are known to be there.
        for service in &mut services {
            service.project = Some(project.clone());
            cx.with(|around, _| check_service(around.get(), service))?;
            resolve(&mut cx, subject, service).await?;
        }
        // All that go do so first, because their ports may go to others.
        let outdated = cx.with(|around, _| outdated(around.get(), &project, &services));
        for name in &outdated {
            halt(&mut cx, name).await;
            discard(&mut cx, name).await?;
            if services.iter().all(|it| it.name != *name) {
                cx.say(format_args!("removed {name}"));
            }
        }
        let mut failures = Vec::new();
        // All are there before the first starts, so that it finds the volumes of its pod.
        let added: Vec<_> =
            cx.with(|around, _| services.iter().map(|it| add_missing(around, it)).collect());
        for (service, added) in services.iter().zip(added) {
            let name = &service.name;
            let done = match added {
                Ok(state) => bring_about(&mut cx, service, state).await,
                Err(failure) => Err(failure),
            };
            match done {
                Ok(_) if outdated.contains(name) => cx.say(format_args!("replaced {name}")),
                Ok(done) => cx.say(format_args!("{done} {name}")),
                Err(failure) => failures.push(alloc::format!("service {name}: {}", failure.text)),
            }
        }
        match failures.is_empty() {
            true => Ok(()),
            false => Err(about(&failures.join("; "))),
        }
    }))
}

/// Are its secrets there, and does its name belong to no other file?
fn check_service(containers: &Containers, service: &Settings) -> Result<(), Failure> {
    for name in &service.secrets {
        containers.secrets.get(name)?;
    }
    let known = containers
        .listed()
        .find(|it| it.settings.name == service.name);
    match known.and_then(|it| it.settings.project.as_ref()) {
        Some(other) if Some(other) != service.project.as_ref() => Err(Failure::new(format_args!(
            "{} belongs to {other}; remove it first",
            service.name
        ))),
        _ => Ok(()),
    }
}

/// Containers that the file describes differently, or no longer.
fn outdated(containers: &Containers, project: &str, services: &[Settings]) -> Vec<Name> {
    let all = containers.listed().map(|it| &it.settings);
    let outdated = all.filter(
        |known| match services.iter().find(|it| it.name == known.name) {
            Some(wanted) => wanted != *known,
            None => known.project.as_deref() == Some(project),
        },
    );
    outdated.map(|it| it.name.clone()).collect()
}

/// Gives the state of the service's container. Unlike with `run`, one that cannot start stays, and its policy tries again.
fn add_missing(around: &mut Around, service: &Settings) -> Result<State, Failure> {
    let now = around.now();
    let containers = around.get_mut::<Containers>();
    if containers.find(&service.name).is_err() {
        containers.add(now, service.clone(), None)?;
    }
    Ok(containers.find(&service.name)?.state)
}

/// Has a service run, unless it is a job that is done; says what that took.
async fn bring_about(
    cx: &mut Cx,
    service: &Settings,
    state: State,
) -> Result<&'static str, Failure> {
    if state.is_alive() || (state, service.restart) == (State::Exited, Restart::Never) {
        return Ok("unchanged");
    }
    begin(cx, &service.name).await?;
    Ok("started")
}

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
