//! `schedule run`, `scale`, `drain` and the others that store a wish.

use super::commands::{SERVICE, service};
use super::options::{Description, OPTIONS, is_unique};
use super::records::{Wish, encode};
use super::state::{Policy, Service, State, Strategy};
use super::{REPLICAS_MAX, SCHEDULED_SERVICES_MAX, SERVED_REPLICAS_MAX, Scheduler};
use crate::cluster::kv::{self, Database, Update};
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::containers::{self, compose};
use crate::workloads::vm;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;

/// Images may have to be read first.
const LIMIT: Duration = Duration::from_secs(60);
/// A plan has up to three versions of each service, and a node has several copies of the plan.
const HEAP_OVER_SERVICES: usize = 1024;

pub const ROWS: Rows = &[more(
    "schedule",
    actions! {
        "run" [required("IMAGE", Word::File), any_number_of("OPTION", Word::Phrase(offer))]
            "create a service, or update it one replica at a time", ADMINISTER_FROM_FILE, change(run);
        "vm" [required("NAME", Word::Text), any_number_of("OPTION", Word::Phrase(offer_for_machine))]
            "create or update a service of virtual machines", ADMINISTER_FROM_FILE, change(run);
        "apply" [required("FILE", Word::File)]
            "create or update the services of a Compose file", ADMINISTER_FROM_FILE, change(apply);
        "scale" [SERVICE, required("REPLICAS", Word::Number { least: 0, most: REPLICAS_MAX as u64 })]
            "change the number of replicas", ADMINISTER, change(scale);
        "rollback" [SERVICE] "go back to the version before the last update", ADMINISTER, change(rollback);
        "remove" [SERVICE] "remove a service and stop its replicas", ADMINISTER, change(remove);
        "policy" [required("STRATEGY", Word::Keyword(&Strategy::NAMES)), optional("PERCENT", Word::Number { least: 100, most: 1000 })]
            "set how nodes are filled, and how much of their CPU may be reserved", ADMINISTER, change(policy);
    },
)];

pub fn offer(words: &[&str], offer: &mut dyn FnMut(&'static str)) {
    if words.last().is_none_or(|last| !last.starts_with('-')) {
        OPTIONS
            .iter()
            .chain(containers::OPTIONS)
            .copied()
            .for_each(offer);
    }
}

fn offer_for_machine(_: &[&str], offer: &mut dyn FnMut(&'static str)) {
    vm::settings::OPTIONS
        .into_iter()
        .chain(OPTIONS)
        .for_each(offer);
}

/// The state as this node knows it now.
pub fn state(around: &mut Around) -> &State {
    around.with(Scheduler::round);
    &around.get::<Scheduler>().state
}

pub async fn store(cx: &mut Cx, request: Update) -> Result<(), Failure> {
    kv::update(cx, request).await?;
    cx.with(|around, _| around.with(Scheduler::round));
    Ok(())
}

pub fn storing(request: Update, done: String) -> Result<Then, Failure> {
    Ok(Then::wait(LIMIT, async move |mut cx| {
        store(&mut cx, request).await?;
        cx.say(format_args!("{done}"));
        Ok(())
    }))
}

fn run(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let options = call.arguments.get(1..).unwrap_or_default();
    let parse = if call.action.name == "vm" {
        Description::of_machine
    } else {
        Description::parse
    };
    let services = Vec::from([parse(call.text(0).unwrap_or_default(), options)?]);
    let subject = call.subject;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        deploy(&mut cx, subject, services).await
    }))
}

fn apply(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (subject, path) = (call.subject, String::from(call.text(0).unwrap_or_default()));
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let bytes = files::read_whole(&mut cx, &path, compose::FILE_BYTES_MAX).await?;
        apply_text(&mut cx, subject, &path, &String::from_utf8_lossy(&bytes)).await
    }))
}

/// Creates or updates the services of a Compose file.
pub async fn apply_text(
    cx: &mut Cx,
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
        Description::new(settings, &deploy)
            .map_err(|why| format!("{path}: service {name}: {}", why.text))
    });
    deploy(cx, subject, services.collect::<Result<_, _>>()?).await
}

async fn deploy(
    cx: &mut Cx,
    subject: Subject,
    mut services: Vec<Description>,
) -> Result<(), Failure> {
    cx.until(files::is_ready).await;
    cx.with(|around, _| around.get::<Database>().check_data())?;
    // Nothing changes unless all images are there.
    for Description { settings, .. } in services.iter_mut().filter(|it| !it.needs.is_machine()) {
        if let Err(failure) = containers::resolve(cx, subject, settings).await {
            // Only the node that got an image has its tag; the others know it from the services that use it.
            let known = cx.with(|around, _| {
                let rollouts = state(around).plan.rollouts.values();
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
        let (request, done) = cx.with(|around, _| {
            let revision = u32::from_le_bytes(around.seed());
            let bytes_max = around.memory().heap_bytes as usize / HEAP_OVER_SERVICES;
            let state = state(around);
            let (service, verb) = revise(state, &description, revision);
            let others = state
                .wishes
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
                dropped_options(state.wishes.services.get(name), &service)
            );
            set_service(state, name, service).map(|request| (request, done))
        })?;
        store(cx, request).await?;
        cx.say(format_args!("{done}"));
    }
    Ok(())
}

/// An update replaces all options, which is easy to forget.
fn dropped_options(old: Option<&Service>, new: &Service) -> String {
    let has =
        |service: &Service, option: &str| service.template.options.iter().any(|it| it == option);
    let options = containers::OPTIONS
        .iter()
        .filter(|it| old.is_some_and(|old| has(old, it)) && !has(new, it));
    options
        .map(|option| format!(", without {option}"))
        .collect()
}

/// The service keeps its revision, and so its containers, unless it has changed or was rolled back.
fn revise(state: &State, description: &Description, revision: u32) -> (Service, &'static str) {
    let name = description.settings.name.as_str();
    let known = state.wishes.services.get(name);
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

fn set_service(state: &State, name: &str, service: Service) -> Result<Update, Failure> {
    let others = state
        .wishes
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
    Ok(Wish::Service(name.into(), service).set())
}

fn scale(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (state, replicas) = (state(around), call.number(1).unwrap_or_default() as usize);
    let (name, service) = service(call, state)?;
    let request = set_service(
        state,
        name,
        Service {
            replicas,
            ..service.clone()
        },
    )?;
    storing(request, format!("scaling {name} to {replicas}"))
}

fn rollback(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let state = state(around);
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
    storing(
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

fn remove(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (name, service) = service(call, state(around))?;
    storing(
        Wish::Service(name.clone(), service.clone()).delete(),
        format!("removed {name}"),
    )
}

fn policy(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let before = state(around).wishes.policy;
    let strategy = Strategy::ALL
        .into_iter()
        .find(|it| Some(it.name()) == call.text(0));
    let policy = Policy {
        strategy: strategy.unwrap_or(before.strategy),
        cpu_percent: call.number(1).unwrap_or(before.cpu_percent),
    };
    let done = format!(
        "placing by {}, up to {} % of each node's CPU",
        policy.strategy.name(),
        policy.cpu_percent
    );
    storing(Wish::Policy(policy).set(), done)
}
