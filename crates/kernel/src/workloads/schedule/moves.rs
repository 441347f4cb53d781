//! `schedule migrate`, `move` and `drain`: containers leave their nodes.

use super::changes::{state, store, storing};
use super::placement::Request;
use super::planner::obstacle;
use super::records::Wish;
use super::state::{Ending, NodeNumber, Replica, State, UNCOUNTED};
use super::{Scheduler, turn};
use crate::subsystem::*;
use alloc::format;
use alloc::string::ToString;
use rayos_base::oneshot::question;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;

/// Other migrations may come first.
const LIMIT: Duration = Duration::from_secs(120);
const NODE: Argument = required(
    "NODE",
    Word::Number {
        least: 1,
        most: 254,
    },
);

pub const ROWS: Rows = &[more(
    "schedule",
    actions! {
        "migrate" [required("CONTAINER", Word::Text), NODE]
            "move a running container to another node, with its memory and connections", ADMINISTER, change(migrate);
        "migration" [] "list the latest migrations", LOOK, look(migrations);
        "move" [required("CONTAINER", Word::Text), NODE]
            "replace a container by a new one on another node", ADMINISTER, change(move_replica);
        "drain" [NODE] "move all scheduled containers off a node", ADMINISTER, change(drain);
        "enable" [NODE] "place containers on a drained node again", ADMINISTER, change(enable);
    },
)];

/// Looks after each change of the state, until there is something to see.
async fn watch<T>(cx: &mut Cx, look: impl Fn(&Around) -> Option<T>) -> Result<T, Failure> {
    loop {
        if let Some(seen) = cx.with(|around, _| look(around)) {
            return Ok(seen);
        }
        let (reply, changed) = question();
        cx.with(|around, _| around.get_mut::<Scheduler>().watchers.push(reply));
        changed.await?;
    }
}

/// By its name, or by that of a service that has no other.
fn replica<'a>(state: &'a State, name: &str) -> Result<&'a Replica, Failure> {
    let staying = state.plan.replicas.iter().filter(|it| !it.is_leaving());
    let mut named = staying.filter(|it| it.name() == name || it.service == name);
    match (named.next(), named.next()) {
        (Some(only), None) => Ok(only),
        (None, _) => Err("no such container; see schedule containers".into()),
        _ => Err("the service has several containers; see schedule containers".into()),
    }
}

fn migrate(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (wish, state) = (u32::from_le_bytes(around.seed()), state(around));
    let (chosen, node) = (
        replica(state, call.text(0).unwrap_or_default())?,
        node(call, 1, state)?,
    );
    let (name, request) = (chosen.name(), Wish::Migrate(chosen.id, (node, wish)).set());
    Ok(Then::wait(LIMIT, async move |mut cx| {
        store(&mut cx, request).await?;
        let ending = watch(&mut cx, |around| {
            let state = &around.get::<Scheduler>().state;
            match state
                .plan
                .past_migrations
                .iter()
                .find(|it| it.wish == Some(wish))
            {
                Some(past) => Some(past.ending.clone()),
                None => replica(state, &name)
                    .is_err()
                    .then(|| Ending::Replaced("it has stopped".into())),
            }
        });
        match ending.await? {
            Ending::Stayed(why) => {
                Err(format!("cannot migrate {name} to node {node}: {why}").into())
            }
            Ending::Replaced(why) => {
                Err(format!("{name} has not migrated, and is replaced: {why}").into())
            }
            Ending::Migrated { figures, broken } => {
                let pause = figures
                    .map(|it| format!(", with a pause of {}", Duration::from_nanos(it.pause_ns)));
                cx.say(format_args!(
                    "migrated {name} to node {node}{}",
                    pause.unwrap_or_default()
                ));
                if let Some(broken @ 1..) = counted(broken) {
                    cx.say(format_args!("connections reset: {broken}"));
                }
                Ok(())
            }
        }
    }))
}

fn counted(connections: usize) -> Option<usize> {
    (connections != UNCOUNTED).then_some(connections)
}

fn migrations(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let plan = &around.get::<Scheduler>().state.plan;
    let mut table = report.table(
        "migrations",
        columns![container from to state pause_ns sent_bytes connections broken reason],
    );
    for past in &plan.past_migrations {
        let (word, figures, broken, why) = match &past.ending {
            Ending::Migrated { figures, broken } => ("migrated", *figures, counted(*broken), ""),
            Ending::Stayed(why) => ("stayed", None, None, why.as_str()),
            Ending::Replaced(why) => ("replaced", None, None, why.as_str()),
        };
        table.row(cells! {
            past.container.as_str(), past.from, past.to, word, figures.map(|it| Duration::from_nanos(it.pause_ns)),
            figures.map(|it| it.sent_bytes), figures.and_then(|it| counted(it.connections)), broken, why
        });
    }
    for it in plan
        .replicas
        .iter()
        .filter(|it| it.migration.is_some() && !it.is_leaving())
    {
        use Value::Unknown;
        table.row(cells! { it.name().as_str(), it.node, it.home(), "migrating", Unknown, Unknown, Unknown, Unknown, "" });
    }
    Ok(())
}

fn node(call: &Call<'_>, index: usize, state: &State) -> Result<NodeNumber, Failure> {
    let node = call.number(index).unwrap_or_default() as NodeNumber;
    match state.reports.contains_key(&node) {
        true => Ok(node),
        false => Err(format!("node {node} has never reported; see schedule nodes").into()),
    }
}

fn move_replica(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (state, name) = (state(around), call.text(0).unwrap_or_default());
    let replica = replica(state, name)?;
    let node = node(call, 1, state)?;
    let why = match Request::like(replica).misfit_on(state, node) {
        _ if replica.node == node => "it is already there".into(),
        _ if replica.needs.is_exclusive => {
            "it is exclusive; use schedule migrate, or update it with --node".into()
        }
        Some(misfit) => misfit.to_string(),
        None => {
            return storing(
                Wish::Move(replica.id, node).set(),
                format!("replacing {name} by a new container on node {node}"),
            );
        }
    };
    Err(format!("cannot move {name} to node {node}: {why}").into())
}

fn drain(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let node = node(call, 0, state(around))?;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        begin_drain(&mut cx, node).await?;
        cx.say(format_args!(
            "draining node {node}; schedule nodes shows when it is empty"
        ));
        Ok(())
    }))
}

async fn begin_drain(cx: &mut Cx, node: NodeNumber) -> Result<(), Failure> {
    cx.with(|around, report| {
        let state = state(around);
        let there = state.plan.replicas.iter().filter(|it| it.node == node);
        for replica in there.filter(|it| !it.is_leaving() && it.migration.is_none()) {
            if let Some(why) = obstacle(state, replica) {
                let fate = replica.needs.node.map_or("will be replaced", |_| "stays");
                report
                    .text_again("")
                    .line(format_args!("{} {fate}: {why}", replica.name()));
            }
        }
    });
    store(cx, Wish::Drain(node).set()).await
}

pub fn has_replicas_here(around: &Around) -> bool {
    let mut replicas = around.get::<Scheduler>().state.plan.replicas.iter();
    replicas.any(|it| it.is_on(turn::node(around)))
}

/// Containers of this node that are leaving it, or that another node has room for.
pub fn movable_count(around: &Around) -> usize {
    let (node, Scheduler { state, .. }) = (turn::node(around), around.get());
    let here = state.plan.replicas.iter().filter(|it| it.is_on(node));
    let is_movable = |it: &&Replica| {
        let wanted = state.wishes.services.get(&it.service).map(|it| it.replicas);
        let has_replacement =
            wanted.is_some_and(|wanted| state.plan.of(&it.service).count() > wanted);
        let is_on_its_way =
            it.migration.is_some() || (has_replacement && state.wishes.drained.contains(&node));
        is_on_its_way
            || (!it.is_leaving()
                && Request::like(it)
                    .choose(state, &|other| other != node)
                    .is_some())
    };
    here.filter(is_movable).count()
}

/// Before the power goes. Fails if containers stay that `--node` does not keep here.
pub async fn drain_this_node(cx: &mut Cx) -> Result<(), Failure> {
    let node = cx.with(|around, _| turn::node(around));
    begin_drain(cx, node).await?;
    watch(cx, |around| (movable_count(around) == 0).then_some(())).await?;
    let stranded = cx.with(|around, _| {
        let mut replicas = state(around).plan.replicas.iter();
        replicas
            .find(|it| it.node == node && it.needs.node.is_none() && !it.is_leaving())
            .map(Replica::name)
    });
    if let Some(name) = stranded {
        return Err(format!(
            "no other node has room for {name}; use force, or schedule enable {node}"
        )
        .into());
    }
    cx.say(format_args!(
        "drained node {node}; schedule enable {node} lets it take containers again"
    ));
    Ok(())
}

fn enable(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let node = node(call, 0, state(around))?;
    storing(
        Wish::Drain(node).delete(),
        format!("node {node} takes containers"),
    )
}
