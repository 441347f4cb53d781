//! `schedule`: what runs where, and why.

use super::Scheduler;
use super::changes::offer;
use super::images::holders;
use super::options::Description;
use super::placement::Request;
use super::state::{NodeNumber, Replica, Resources, Service, State, Status};
use crate::subsystem::*;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::report::{Report, Value};

pub const SERVICE: Argument = required("SERVICE", Word::Text);

pub const ROWS: Rows = &[command(
    Group::Workloads,
    "schedule",
    "keep containers running on the nodes of the cluster",
    "run takes the options of containers run, and --replicas COUNT, --group NAME, --placement spread|cluster|partition|anti-affinity, --node NUMBER, --priority 0..255, --gpus COUNT and --exclusive. With --expose PORT, the service answers on port 8000 of every node, for the host NAME or NAME.mesh. vm takes the options of vm create instead of those of containers.",
    actions! {
        "status" [] "list services", LOOK, look(status);
        "containers" [] "list the containers of all services", LOOK, look(containers);
        "nodes" [] "show what is reserved on each node", LOOK, look(nodes);
        "resources" [] "show what each node has, and how much of it is reserved and used", LOOK, look(resources);
        "place" [any_number_of("OPTION", Word::Phrase(offer))]
            "show which node would get a container with these options of run", LOOK, look(place);
        "groups" [] "list placement groups", LOOK, look(groups);
        "why" [SERVICE] "show a service's problems, and which nodes could take a replica", LOOK, look(why);
        "crashes" [SERVICE] "show the last output of failed containers and of a failed update", AUDIT, look(crashes);
    },
)];

pub fn service<'a>(
    call: &Call<'_>,
    state: &'a State,
) -> Result<(&'a String, &'a Service), Failure> {
    let found = state
        .wishes
        .services
        .get_key_value(call.text(0).unwrap_or_default());
    Ok(found.ok_or("no such service; see schedule status")?)
}

fn summary(state: &State, name: &str, service: &Service) -> &'static str {
    let Some(rollout) = state.plan.rollouts.get(name) else {
        return "pending";
    };
    let own = state.plan.of(name).filter(|it| !it.is_leaving());
    let any = |is_such: &dyn Fn(&Replica) -> bool| own.clone().any(is_such);
    let revision = service.template.revision;
    let tests = [
        (
            any(&|it| matches!(state.status(it), Some(Status::Failed(_)))),
            "failing",
        ),
        (own.clone().count() < service.replicas, "pending"),
        (
            rollout.rejected.as_ref().is_some_and(|it| it.0 == revision),
            "rolled back",
        ),
        (any(&|it| it.revision != revision), "updating"),
        (
            any(&|it| !state.is_current(it) || it.migration.is_some()),
            "moving",
        ),
        (any(&|it| !state.is_ready(it)), "starting"),
        (service.replicas == 0, "stopped"),
    ];
    tests
        .into_iter()
        .find_map(|(holds, word)| holds.then_some(word))
        .unwrap_or("running")
}

/// What is wrong with this node, and so with what it shows.
fn warn(around: &Around, report: &mut Report) {
    let Scheduler {
        state,
        leases,
        images,
        problem,
        ..
    } = around.get();
    let has_expired = leases.expiry().is_some_and(|end| end <= around.now());
    let warnings = [
        (has_expired && !state.plan.replicas.is_empty()).then(|| {
            "this node cannot report to the cluster; what it shows may be out of date".into()
        }),
        problem.clone(),
        images
            .failure
            .as_ref()
            .map(|(_, why, _)| format!("this node cannot fetch an image: {why}")),
    ];
    for warning in warnings.iter().flatten() {
        report.text_again("warning").line(warning.as_str());
    }
}

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let state = &around.get::<Scheduler>().state;
    let mut table = report.table(
        "services",
        columns![service image replicas updated ready state],
    );
    for (name, service) in &state.wishes.services {
        let template = state
            .plan
            .rollouts
            .get(name)
            .map_or(&service.template, |it| &it.target);
        let ready = state.plan.of(name).filter(|it| state.is_ready(it)).count();
        let updated = state
            .plan
            .of(name)
            .filter(|it| state.is_ready(it) && it.revision == template.revision);
        table.row(cells! {
            name.as_str(), template.image.as_str(), service.replicas, updated.count(), ready,
            summary(state, name, service)
        });
    }
    warn(around, report);
    Ok(())
}

fn containers(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let state = &around.get::<Scheduler>().state;
    list(state, state.plan.replicas.iter().collect(), report);
    warn(around, report);
    Ok(())
}

fn list(state: &State, mut replicas: Vec<&Replica>, report: &mut Report) {
    replicas.sort_by_key(|it| (&it.service, it.id));
    let mut table = report.table("containers", columns![name node image state problem]);
    for replica in replicas {
        let (status, problem) = match state.status(replica) {
            _ if replica.is_leaving() => ("stopping", ""),
            _ if replica.migration.is_some() => ("migrating", ""),
            None => ("assigned", ""),
            Some(Status::Pulling) => ("pulling", ""),
            Some(Status::Starting) => ("starting", ""),
            Some(Status::Ready) => ("ready", ""),
            Some(Status::Failed(why)) => ("failed", why.reason.as_str()),
            Some(Status::Unready(why)) => ("not ready", why.as_str()),
        };
        let image = state.plan.template(replica).map(|it| it.image.as_str());
        table.row(cells! { replica.name().as_str(), replica.node, image, status, problem });
    }
}

fn nodes(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let Scheduler { state, leases, .. } = around.get();
    explain_silence(state, report);
    let mut table = report.table(
        "nodes",
        columns![node state containers reserved_cpu_ratio reserved_bytes allocatable_bytes],
    );
    for (node, said) in &state.reports {
        let used = reserved(state, *node);
        let word = match state.wishes.drained.contains(node) {
            _ if !leases.is_held(around.now()) => None,
            _ if state.gone.contains(node) => Some("gone"),
            true if !state.plan.replicas.iter().any(|it| it.is_on(*node)) => Some("drained"),
            true => Some("draining"),
            false => Some("ready"),
        };
        let cpu = Value::Ratio {
            of: used.cpu_percent,
            to: said.capacity.cpu_percent,
        };
        table.row(cells! { *node, word, used.containers, cpu, used.memory_bytes, said.capacity.memory_bytes });
    }
    if state
        .plan
        .rollouts
        .values()
        .any(|it| it.target.needs.is_machine())
    {
        let mut table = report.table(
            "virtual machines",
            columns![node machines reserved_bytes allocatable_bytes],
        );
        for (node, said) in &state.reports {
            let there = state
                .plan
                .replicas
                .iter()
                .filter(|it| it.is_on(*node) && it.needs.is_machine());
            let bytes: u64 = there
                .clone()
                .map(|it| it.needs.resources.memory_bytes)
                .sum();
            table.row(cells! { *node, there.count(), bytes, said.machine_bytes });
        }
    }
    warn(around, report);
    Ok(())
}

fn explain_silence(state: &State, report: &mut Report) {
    if state.reports.is_empty() {
        report
            .text("")
            .line("nodes report once there is a service; see help schedule");
    }
}

fn reserved(state: &State, node: NodeNumber) -> Resources {
    let there = state
        .plan
        .replicas
        .iter()
        .filter(|it| it.is_on(node) && !it.needs.is_machine());
    there.fold(Resources::NONE, |sum, it| sum.plus(it.needs.resources))
}

fn resources(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let state = &around.get::<Scheduler>().state;
    explain_silence(state, report);
    let mut table = report.table(
        "resources",
        columns![node amount cpu_ratio memory_bytes network_bytes_per_s disk_bytes gpus],
    );
    for (node, said) in &state.reports {
        for (amount, it) in [
            ("allocatable", said.capacity),
            ("reserved", reserved(state, *node)),
            ("used", said.load),
        ] {
            let cpu = Value::Ratio {
                of: it.cpu_percent,
                to: 100,
            };
            let network = Some(it.network_bytes_per_s).filter(|it| *it < u64::MAX);
            let [disk, gpus] = [it.disk_bytes, it.gpus].map(|it| (amount != "used").then_some(it));
            table.row(cells! { *node, amount, cpu, it.memory_bytes, network, disk, gpus });
        }
    }
    warn(around, report);
    Ok(())
}

fn place(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let state = &around.get::<Scheduler>().state;
    let Description {
        settings, needs, ..
    } = &Description::parse("container", call.arguments)?;
    let request = Request {
        service: &settings.name,
        needs,
    };
    let chosen = request.choose(state, &|_| true);
    explain_silence(state, report);
    let mut table = report.table("nodes", columns![node chosen eligible reason]);
    for it in request.candidates(state, &|_| false) {
        let reason = it.misfit.map(|it| it.to_string()).unwrap_or_default();
        table
            .row(cells! { it.node, Some(it.node) == chosen, it.misfit.is_none(), reason.as_str() });
    }
    warn(around, report);
    Ok(())
}

fn groups(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for Replica { needs, node, .. } in &around.get::<Scheduler>().state.plan.replicas {
        groups
            .entry((needs.group.as_str(), needs.placement.name()))
            .or_default()
            .push(*node);
    }
    let mut table = report.table("groups", columns![group placement containers nodes]);
    for ((group, placement), members) in groups {
        let nodes: Vec<_> = BTreeSet::from_iter(&members)
            .iter()
            .map(ToString::to_string)
            .collect();
        table.row(cells! { group, placement, members.len(), nodes.join(" ").as_str() });
    }
    Ok(())
}

fn why(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let state = &around.get::<Scheduler>().state;
    let (name, service) = service(call, state)?;
    let rollout = state.plan.rollouts.get(name);
    let template = rollout.map_or(&service.template, |it| &it.target);
    let needs = &template.needs;
    let mut fields = report.fields("service");
    fields
        .text("state", summary(state, name, service))
        .value("memory_bytes", needs.resources.memory_bytes)
        .value(
            "cpu_ratio",
            Value::Ratio {
                of: needs.resources.cpu_percent,
                to: 100,
            },
        )
        .value("priority", needs.priority)
        .text("strategy", state.wishes.policy.strategy.name());
    if let Some((_, why)) = rollout.and_then(|it| it.rejected.as_ref()) {
        fields.text(
            "rolled_back",
            &format!("{}: {}", service.template.image, why.reason),
        );
    }
    list(state, state.plan.of(name).collect(), report);
    let mut table = report.table("nodes", columns![node has_image eligible reason]);
    let request = Request {
        service: name,
        needs,
    };
    for it in request.candidates(state, &|_| false) {
        let has_image = holders(state, &template.digest).any(|node| node == it.node);
        let reason = it.misfit.map(|it| it.to_string()).unwrap_or_default();
        table.row(cells! { it.node, (!needs.is_machine()).then_some(has_image), it.misfit.is_none(), reason.as_str() });
    }
    warn(around, report);
    Ok(())
}

fn crashes(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let state = &around.get::<Scheduler>().state;
    let (name, _) = service(call, state)?;
    let rejected = state
        .plan
        .rollouts
        .get(name)
        .and_then(|it| it.rejected.as_ref());
    let failed = state.plan.of(name).filter_map(|it| match state.status(it) {
        Some(Status::Failed(crash)) => Some((it.name(), crash)),
        _ => None,
    });
    let mut text = report.text("");
    for (name, crash) in failed.chain(rejected.map(|(_, crash)| ("the last update".into(), crash)))
    {
        text.line(format_args!("{name}: {}", crash.reason));
        for line in crash.output.trim_end().lines() {
            text.line(format_args!("  {line}"));
        }
    }
    Ok(())
}
