//! `containers apply`, `health` and `exec`: services and programs beside them.

use super::Containers;
use super::commands::{begin, create, ended, resolve};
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

/// More services than a node runs fit into it.
const FILE_BYTES_MAX: usize = 64 << 10;

pub const ROWS: Rows = &[more(
    "containers",
    actions! {
        "apply" [required("FILE", Word::File)]
            "run the services that a Compose file describes", ADMINISTER_FROM_FILE, change(apply);
        "health" [] "show how containers answer their health checks", LOOK, look(health);
        "exec" [required("NAME", Word::Text), any_number_of("ARGUMENT", Word::Text)]
            "run a container's program once more beside it, with other arguments", ADMINISTER, change(exec);
    },
)];

fn apply(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let path: Box<str> = call.text(0).unwrap_or_default().into();
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let bytes = files::read_whole(&mut cx, &path, FILE_BYTES_MAX).await?;
        let about = |why: &str| Failure::new(format_args!("{path}: {why}"));
        let text = String::from_utf8(bytes).map_err(|_| about("not a text file"))?;
        for service in compose::parse(&text).map_err(|why| about(&why))? {
            let name = service.name.clone();
            let done = bring_about(&mut cx, service).await?;
            cx.say(format_args!("{done} {name}"));
        }
        Ok(())
    }))
}

/// Has a container run with these settings; says what that took.
async fn bring_about(cx: &mut Cx, mut wanted: Settings) -> Result<&'static str, Failure> {
    let image = resolve(cx, &wanted.image, &wanted.name).await?;
    (wanted.image, wanted.digest) = (image.name.as_str().into(), image.digest);
    let name = wanted.name.clone();
    let known = cx.with(|around, _| {
        let now = around.now();
        let container = around.get_mut::<Containers>().find(&name).ok()?;
        let (is_same, is_alive) = (container.settings == wanted, container.state.is_alive());
        if is_alive && !is_same {
            // It is alive, so it can be stopped.
            let _ = container.stop(now);
        }
        Some((is_same, is_alive))
    });
    match known {
        Some((true, true)) => return Ok("unchanged"),
        Some((true, false)) if wanted.restart == Restart::Never => return Ok("unchanged"),
        Some((true, false)) => begin(cx, &name).await?,
        Some((false, _)) => {
            ended(cx, &name).await;
            cx.with(|around, _| around.get_mut::<Containers>().remove(&name))?;
            create(cx, wanted).await?;
            return Ok("replaced");
        }
        None => create(cx, wanted).await?,
    }
    Ok("started")
}

fn health(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let (now, containers) = (around.now(), around.get::<Containers>());
    let mut table = report.table("health", &["name", "health", "failures", "answered_ago_ns"]);
    let checked = containers.all.iter();
    for container in checked.filter(|it| it.settings.health.is_some()) {
        let (probe, state) = (&container.probe, container.state);
        let health = match state {
            State::Running => probe.state(),
            state => state.name(),
        };
        let answered = probe.answered.map(|at| now.since(at).into());
        table.row(cells! {
            container.settings.name.as_str(), health, probe.failures,
            answered.unwrap_or(Value::Unknown)
        });
    }
    Ok(())
}

fn exec(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let containers = around.get::<Containers>();
    let mut settings = containers.seen(call)?.settings.clone();
    let arguments = call.arguments.get(1..).unwrap_or_default();
    let arguments = arguments.strip_prefix(&["--"]).unwrap_or(arguments);
    settings.arguments = arguments.iter().copied().map(String::from).collect();
    settings.name = free_name(containers, &settings.name).ok_or("too many programs run there")?;
    settings.restart = Restart::Never;
    settings.ports.clear();
    settings.is_handler = false;
    settings.health = None;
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
