//! `schedule migrate`, `move`, `rebalance` and `drain`, which move containers.

use super::{Lookup, removal};
use crate::cluster::kv::Database;
use crate::cluster::timeline::{EventKind, TimelineEvent};
use crate::subsystem::*;
use crate::workloads::containers::command_task;
use crate::workloads::containers::linux::migration::MIGRATION_TIMEOUT;
use crate::workloads::remote::{ContainerFrame, ContainerRequest, call_briefly};
use crate::workloads::schedule::changes::{commit, refreshed_state, store, store_and_report};
use crate::workloads::schedule::resource::SchedulerResource;
use crate::workloads::schedule::{self, Scheduler};
use crate::workloads::vm::scheduled::MigrationProgress;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::job::JobOptions;
use rayos_base::oneshot::channel;
use rayos_base::report::{Report, Value};
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;
use rayos_planner::placement::PlacementRequest;
use rayos_planner::planner::evacuation_blocker;
use rayos_planner::rebalance::{UnitMove, plan_moves};
use rayos_planner::state::{
    Binding, DesiredEntry, MigrationResult, NodeNumber, Replica, ReplicaId, ScheduleState,
    UNKNOWN_CONNECTIONS,
};

/// Timeout of these commands. It is long because other migrations may have to finish first.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause after a move of `rebalance`. Until both nodes have measured again, they report too little room.
const MEASURING_TIME: Duration = Duration::from_secs(3);
/// How often a command that waits for a migration shows its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
pub(super) const NODE: Argument = required("NODE", ArgumentKind::Number { min: 1, max: 254 });

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "schedule",
    actions! {
        "migrate" [required("CONTAINER", ArgumentKind::Text), NODE]
            "move a running container to another node, with its memory and connections", ADMINISTER, mutating(migrate);
        "migration" [] "list the latest migrations, and the progress of those under way", READ_ONLY, read_only_async(migrations);
        "move" [required("CONTAINER", ArgumentKind::Text), NODE]
            "replace a container by a new one on another node", ADMINISTER, mutating(move_replica);
        "rebalance" [] "migrate Linux containers until the nodes use their memory evenly", ADMINISTER, mutating(rebalance);
        "drain" [NODE] "move all scheduled containers off a node", ADMINISTER, mutating(drain);
        "undrain" [NODE] "place containers on a drained node again", ADMINISTER, mutating(enable);
    },
)];

/// Calls `check` now and after each change of the scheduler's state, until it returns a value.
async fn watch<T>(
    cx: &mut TaskContext,
    check: impl Fn(&KernelContext) -> Option<T>,
) -> Result<T, Failure> {
    loop {
        if let Some(seen) = cx.with(|kernel, _| check(kernel)) {
            return Ok(seen);
        }
        let (sender, changed) = channel();
        cx.with(|kernel, _| kernel.get_mut::<Scheduler>().watchers.push(sender));
        changed.await?;
    }
}

/// Finds a replica by name. A service name also works if the service has only one replica.
fn replica<'a>(state: &'a ScheduleState, name: &str) -> Result<&'a Replica, Failure> {
    let staying = state.plan.replicas.iter().filter(|it| !it.is_leaving());
    let mut named = staying.filter(|it| it.name() == name || it.service == name);
    match (named.next(), named.next()) {
        (Some(only), None) => Ok(only),
        (None, _) => Err("no such service or replica; see schedule containers".into()),
        _ => Err("the service has several replicas; name one from schedule containers".into()),
    }
}

/// Asks the planner to migrate the replica `id`, which is called `name`, and waits for the result.
async fn request_migration(
    cx: &mut TaskContext,
    id: ReplicaId,
    name: &str,
    node: NodeNumber,
) -> Result<MigrationResult, Failure> {
    let request_id = cx.with(|kernel, _| u32::from_le_bytes(kernel.random_bytes()));
    store(
        cx,
        DesiredEntry::Migrate(id, (node, request_id)).to_update(),
    )
    .await?;

    // The subtask ends when its receiver is dropped.
    let _progress = cx.start_subtask(MIGRATION_TIMEOUT, async move |mut cx| {
        show_progress(&mut cx, id).await
    });
    watch(cx, |kernel| {
        let state = &kernel.get::<Scheduler>().state;
        let history = &state.plan.past_migrations;
        if let Some(past) = history.iter().find(|it| it.request_id == Some(request_id)) {
            Some(past.result.clone())
        } else if replica(state, name).is_err() {
            Some(MigrationResult::Replaced("it has stopped".into()))
        } else {
            None
        }
    })
    .await
}

/// Keeps the command's line of progress up to date while the replica `id` migrates.
async fn show_progress(cx: &mut TaskContext, id: ReplicaId) -> Result<(), Failure> {
    loop {
        cx.sleep(PROGRESS_INTERVAL).await;
        let mut migrating = cx.with(|kernel, _| migrating_replicas(kernel)).into_iter();
        let Some(replica) = migrating.find(|it| it.id == id) else {
            continue;
        };

        let (Ok(text) | Err(text)) = fetch_progress(cx, &replica).await.map(|it| it.to_string());
        let name = replica.name();
        let node = replica.target_node();
        cx.set_progress(format!("migrating {name} to node {node}: {text}"));
    }
}

fn migrating_replicas(cx: &KernelContext) -> Vec<Replica> {
    let replicas = cx.get::<Scheduler>().state.plan.replicas.iter();
    let migrating = replicas.filter(|it| it.migration.is_some() && !it.is_leaving());
    migrating.cloned().collect()
}

/// Asks the source of a replica's migration how far it has come. The error says why there is no progress to show.
///
/// The progress is not in the source's report, because each change of a report makes the leader plan again.
async fn fetch_progress(
    cx: &mut TaskContext,
    replica: &Replica,
) -> Result<MigrationProgress, String> {
    let source = replica.node;
    let outcome = cx.with(|kernel, _| {
        let report = kernel.get::<Scheduler>().state.reports.get(&source)?;
        report.migrations.get(&replica.migration?.number).cloned()
    });
    match outcome {
        None => return Err("waiting for its turn".into()),
        Some(Some(_)) => return Err("ending".into()),
        Some(None) => {}
    }

    match call_briefly(cx, source, ContainerRequest::MigrationProgress).await {
        Some(ContainerFrame::MigrationProgress(Some(progress))) => Ok(progress),
        Some(_) => Err("preparing".into()),
        None => Err(format!("node {source} does not answer")),
    }
}

fn migrate(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let state = refreshed_state(kernel);
    let chosen = replica(state, call.text(0).unwrap_or_default())?;
    let node = node(call, 1, state)?;
    let id = chosen.id;
    let name = chosen.name();
    let has_sandbox = chosen.needs.features().has_sandbox;
    let timeout = if has_sandbox {
        MIGRATION_TIMEOUT
    } else {
        COMMAND_TIMEOUT
    };

    let event = request_event(call, chosen, node);
    schedule::record_of_service(kernel, event);

    Ok(CommandOutcome::wait(timeout, async move |mut cx| {
        if has_sandbox {
            cx.set_progress(format!("migrating {name} to node {node}"));
        }
        match request_migration(&mut cx, id, &name, node).await? {
            MigrationResult::Stayed(why) => {
                Err(format!("cannot migrate {name} to node {node}: {why}").into())
            }
            MigrationResult::Replaced(why) => {
                Err(format!("{name} could not migrate and is being replaced: {why}").into())
            }
            MigrationResult::Migrated { stats, broken } => {
                let pause = stats
                    .map(|it| format!(", with a pause of {}", Duration::from_nanos(it.pause_ns)));
                cx.print_line(format_args!(
                    "migrated {name} to node {node}{}",
                    pause.unwrap_or_default()
                ));
                if let Some(broken) = counted(broken)
                    && broken > 0
                {
                    cx.print_line(format_args!("connections reset: {broken}"));
                }
                Ok(())
            }
        }
    }))
}

/// Returns the timeline event that names the user who has asked for a move. The leader records the move itself, but
/// does not know the user.
fn request_event(call: &Call, replica: &Replica, node: NodeNumber) -> TimelineEvent {
    let text = format!("asked to move {} to node {node}", replica.name());
    let mut event = TimelineEvent::new(EventKind::Configured, &replica.service, text);
    event.user = Some(call.subject.to_string());
    event
}

fn counted(connections: usize) -> Option<usize> {
    (connections != UNKNOWN_CONNECTIONS).then_some(connections)
}

/// Returns the state and the reason that tables show.
fn describe(result: &MigrationResult) -> (&'static str, &str) {
    match result {
        MigrationResult::Migrated { .. } => ("migrated", ""),
        MigrationResult::Stayed(why) => ("stayed", why),
        MigrationResult::Replaced(why) => ("replaced", why),
    }
}

fn migrations(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(
        COMMAND_TIMEOUT,
        async move |mut cx| {
            // The replicas of a sandbox share one migration.
            let mut progress = ProgressByNumber::new();
            for replica in cx.with(|kernel, _| migrating_replicas(kernel)) {
                if let Some(migration) = replica.migration
                    && !progress.contains_key(&migration.number)
                {
                    progress.insert(migration.number, fetch_progress(&mut cx, &replica).await);
                }
            }
            cx.with(|kernel, report| list_migrations(kernel, &progress, report));
            Ok(())
        },
    ))
}

/// The results of `fetch_progress`, by the number of the migration.
type ProgressByNumber = SortedMap<u32, Result<MigrationProgress, String>>;

fn list_migrations(cx: &KernelContext, progress: &ProgressByNumber, report: &mut Report) {
    let plan = &cx.get::<Scheduler>().state.plan;
    let mut table = report.table(
        "migrations",
        columns![container from to state pause_ns sent_bytes connections broken reason],
    );
    for past in &plan.past_migrations {
        let (label, why) = describe(&past.result);
        let (stats, broken) = match past.result {
            MigrationResult::Migrated { stats, broken } => (stats, counted(broken)),
            _ => (None, None),
        };
        table.row(cells! {
            past.container.as_str(), past.from, past.to, label, stats.map(|it| Duration::from_nanos(it.pause_ns)),
            stats.map(|it| it.sent_bytes), stats.and_then(|it| counted(it.connections)), broken, why
        });
    }

    for it in migrating_replicas(cx) {
        use Value::Unknown;
        let (sent_bytes, text) = match it.migration.and_then(|own| progress.get(&own.number)) {
            Some(Ok(progress)) => (Some(progress.sent_bytes), progress.to_string()),
            Some(Err(why)) => (None, why.clone()),
            None => (None, String::new()),
        };
        table.row(cells! {
            it.name().as_str(), it.node, it.target_node(), "migrating", Unknown, sent_bytes, Unknown, Unknown, text.as_str()
        });
    }
}

fn node(call: &Call, index: usize, state: &ScheduleState) -> Result<NodeNumber, Failure> {
    let node = call.number(index).unwrap_or_default() as NodeNumber;
    if state.reports.contains_key(&node) || state.desired.drained.contains(&node) {
        Ok(node)
    } else {
        Err(format!("node {node} has never reported; see schedule nodes").into())
    }
}

/// Returns the node that the command's first argument names. Unlike the function `node`, this also accepts a node of
/// the cluster that has never reported its capacity. Nodes report only once the cluster has a service.
fn member(call: &Call, cx: &mut KernelContext) -> Result<NodeNumber, Failure> {
    let is_named = |it: &NodeNumber| call.number(0) == Some((*it).into());
    let member = cx
        .get::<Database>()
        .member_roles()
        .map(|(node, _)| node)
        .find(is_named);
    let state = refreshed_state(cx);
    match member {
        Some(member) => Ok(member),
        None => node(call, 0, state),
    }
}

fn move_replica(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let state = refreshed_state(cx);
    let name = call.text(0).unwrap_or_default();
    let replica = replica(state, name)?;
    let node = node(call, 1, state)?;
    let why = if replica.node == node {
        "it is already there".into()
    } else if replica.needs.is_exclusive {
        "it is exclusive; use schedule migrate, or update it with --node".into()
    } else if let Some(misfit) = PlacementRequest::for_replica(replica).rejection_on(state, node) {
        misfit.to_string()
    } else {
        let request = DesiredEntry::Move(replica.id, node).to_update();
        let event = request_event(call, replica, node);
        schedule::record_of_service(cx, event);
        return store_and_report(
            request,
            format!("replacing {name} by a new container on node {node}"),
        );
    };
    Err(format!("cannot move {name} to node {node}: {why}").into())
}

fn rebalance(_: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    // With many services, the search takes too long for one step of the control loop.
    let state = refreshed_state(kernel).clone();
    let options = JobOptions::normal(Duration::from_millis(1));
    let search = kernel.start_job(options, move || plan_moves(state))?;

    Ok(CommandOutcome::wait(
        MIGRATION_TIMEOUT,
        async move |mut cx| {
            let mut rows = Vec::new();
            for unit in search.await? {
                for (name, result) in migrate_unit(&mut cx, &unit).await? {
                    rows.push((name, unit.from, unit.to, result));
                }
                // This also restarts the command's timeout.
                cx.wait_at_most(MEASURING_TIME, &|_| false).await;
            }

            cx.with_report(|report| {
                let mut table = report.table("moves", columns![container from to state reason]);
                for (name, from, to, result) in &rows {
                    let (label, why) = describe(result);
                    table.row(cells! { name.as_str(), *from, *to, label, why });
                }
            });
            Ok(())
        },
    ))
}

/// Migrates the sandboxes of a unit in turn, until one fails. Returns the name and the result of each replica, except
/// those that have stopped or gone elsewhere since the move was planned.
async fn migrate_unit(
    cx: &mut TaskContext,
    unit: &UnitMove,
) -> Result<Vec<(String, MigrationResult)>, Failure> {
    let mut results = Vec::<(String, MigrationResult)>::new();
    for &id in &unit.replicas {
        let found = cx.with(|kernel, _| {
            let replicas = &kernel.get::<Scheduler>().state.plan.replicas;
            let replica = replicas.iter().find(|it| it.id == id && !it.is_leaving())?;
            Some((replica.name(), replica.node))
        });
        let Some((name, node)) = found else {
            continue;
        };

        let result = match results.last() {
            // It shares a sandbox with an earlier replica.
            Some((_, last @ MigrationResult::Migrated { .. })) if node == unit.to => last.clone(),
            _ if node != unit.from => continue,
            Some((_, MigrationResult::Stayed(why) | MigrationResult::Replaced(why))) => {
                MigrationResult::Stayed(why.clone())
            }
            _ => {
                cx.set_progress(format!("migrating {name} to node {}", unit.to));
                request_migration(cx, id, &name, unit.to).await?
            }
        };
        results.push((name, result));
    }
    Ok(results)
}

fn drain(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let node = member(call, kernel)?;
    let change = ConfigChange::by_caller(call, kernel);
    Ok(CommandOutcome::wait(
        COMMAND_TIMEOUT,
        async move |mut cx| {
            begin_drain(&mut cx, &change, node).await?;
            cx.print_line(format_args!(
                "draining node {node}; schedule nodes shows when it is empty"
            ));
            Ok(())
        },
    ))
}

pub(super) async fn begin_drain(
    cx: &mut TaskContext,
    change: &ConfigChange,
    node: NodeNumber,
) -> Result<(), Failure> {
    cx.with(|kernel, report| {
        let state = refreshed_state(kernel);
        let on_node = state.plan.replicas_on(node);
        for replica in on_node.filter(|it| !it.is_leaving() && it.migration.is_none()) {
            let request = PlacementRequest::for_replica(replica);
            if let Some(bytes) = request.memory_shortage(state, &|other| other != node) {
                report.continue_text("").line(format_args!(
                    "{} stays: it needs {} MiB of memory, and no other node has room",
                    replica.name(),
                    bytes >> 20
                ));
            } else if let Some(why) = evacuation_blocker(state, replica) {
                let disposition = if replica.needs.node.is_some() {
                    "stays"
                } else if state.plan.runs_once(replica) {
                    "will stop"
                } else {
                    "will be replaced"
                };
                report
                    .continue_text("")
                    .line(format_args!("{} {disposition}: {why}", replica.name()));
            }
        }
    });
    commit(cx, change, Binding::Cluster, &mut |config, _| {
        config.update("", |it: &mut SchedulerResource| it.drained.insert(node));
        Ok(String::new())
    })
    .await
}

pub fn has_replicas_here(cx: &KernelContext) -> bool {
    let mut replicas = cx.get::<Scheduler>().state.plan.replicas.iter();
    replicas.any(|it| it.is_on(schedule::node(cx)))
}

/// This node's containers that are moving away or would fit on another node.
pub fn movable_replicas(cx: &KernelContext) -> impl Iterator<Item = &Replica> {
    movable_replicas_on(schedule::node(cx), cx)
}

pub(super) fn movable_replicas_on(
    node: NodeNumber,
    cx: &KernelContext,
) -> impl Iterator<Item = &Replica> {
    let Scheduler { state, .. } = cx.get();
    let here = state.plan.replicas_on(node);
    let is_drained = state.desired.drained.contains(&node);
    let is_movable = move |replica: &&Replica| {
        let service = state.desired.services.get(&replica.service);
        let planned = state.plan.replicas_of(&replica.service).count();
        let has_replacement = service.is_some_and(|it| planned > it.replicas);
        if replica.migration.is_some() || (has_replacement && is_drained) {
            return true;
        }
        let request = PlacementRequest::for_replica(replica);
        !replica.is_leaving() && request.fits_elsewhere(state, node)
    };
    here.filter(is_movable)
}

/// Drains this node before a shutdown. Fails if any container remains that is not pinned by `--node`.
pub async fn drain_this_node(cx: &mut TaskContext) -> Result<(), Failure> {
    let node = cx.with(|kernel, _| schedule::node(kernel));
    begin_drain(cx, &ConfigChange::by_kernel("drain for a shutdown"), node).await?;
    watch(cx, |kernel| {
        (movable_replicas(kernel).count() == 0).then_some(())
    })
    .await?;
    let stranded = cx.with(|kernel, _| {
        let mut replicas = refreshed_state(kernel).plan.replicas_on(node);
        replicas
            .find(|it| it.node == node && it.needs.node.is_none() && !it.is_leaving())
            .map(Replica::name)
    });
    if let Some(name) = stranded {
        return Err(format!(
            "no other node has room for {name}; use --force, or cluster undrain {node}"
        )
        .into());
    }
    cx.print_line(format_args!(
        "drained node {node}; cluster undrain {node} makes it schedulable again"
    ));
    Ok(())
}

fn enable(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let node = member(call, cx)?;
    let change = ConfigChange::by_caller(call, cx);
    command_task(async move |mut cx| {
        removal::cancel(&mut cx, node).await?;
        commit(&mut cx, &change, Binding::Cluster, &mut |config, _| {
            config.update("", |it: &mut SchedulerResource| it.drained.remove(&node));
            Ok(format!("node {node} is schedulable"))
        })
        .await
    })
}
