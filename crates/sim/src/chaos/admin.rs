//! The admin: changes the cluster's members, keys, kernels and shards, and reads its reports.
//!
//! An operation that faults interrupt is repeated until it is complete. Repairs are left to the cluster.

use super::machines::{admit, install, row_of};
use super::nemesis::BALLAST;
use super::{Failure, Sim, Task, Workload, join_all};
use crate::boot::{UPDATE_KEY, UPDATED_CODE, boot_state, update_file};
use rayos_base::time::Duration;
use rayos_kernel::shell::catalog::commands;
use rayos_kernel::subsystem::{Action, ActionHandler, Command};
use std::cell::Cell;

const MEMBERS_MIN: usize = 3;
const UPDATE_PATH: &str = "admin.update";
const PAUSE_MAX: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// How long a command that goes on in the background may occupy a console.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an operation may take once the faults have ended.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(300);
/// How long an operation that destroys data waits for a whole cluster, before it is skipped.
const WHOLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of reports that are read from the healed cluster.
const CHECKED_REPORTS: usize = 30;

type Operation = for<'a> fn(&'a Admin, &'a Sim) -> Task<'a, Result<(), String>>;

const OPERATIONS: &[(&str, Operation)] = &[
    ("add-node", |_, sim| Box::pin(add_node(sim))),
    ("remove-node", |_, sim| Box::pin(remove_node(sim))),
    ("replace-node", |_, sim| Box::pin(replace_node(sim))),
    ("drain", |_, sim| Box::pin(drain(sim))),
    ("reboot", |_, sim| Box::pin(reboot(sim))),
    ("rotate-key", |_, sim| Box::pin(rotate_key(sim))),
    ("update", |_, sim| Box::pin(update(sim))),
    ("transfer", |_, sim| Box::pin(transfer_leadership(sim))),
    ("scrub", |_, sim| Box::pin(scrub(sim))),
    ("shards", |admin, sim| Box::pin(admin.change_shards(sim))),
];

struct Admin {
    /// Command lines that change nothing.
    reports: Vec<String>,
    has_split_store: Cell<bool>,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::new(Admin {
        reports: commands().flat_map(read_only_lines).collect(),
        has_split_store: Cell::new(false),
    })
}

impl Workload for Admin {
    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        Box::pin(async move {
            let tasks: Vec<Task<'_>> = vec![
                Box::pin(self.operate(sim)),
                Box::pin(self.read_reports(sim)),
            ];
            join_all(tasks).await;
        })
    }

    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            for _ in 0..CHECKED_REPORTS {
                self.read_report(sim).await?;
            }
            Ok(())
        })
    }

    fn clean_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            for node in sim.members() {
                if sim.exec(node, "ls").await?.contains(UPDATE_PATH) {
                    sim.exec(node, &format!("rm {UPDATE_PATH}")).await?;
                }
            }
            Ok(())
        })
    }
}

impl Admin {
    async fn operate(&self, sim: &Sim) {
        let mut enabled = OPERATIONS.to_vec();
        enabled.retain(|(name, _)| sim.is_enabled(name));
        while sim.is_running() && !enabled.is_empty() {
            let (name, operation) = sim.pick(&enabled);
            sim.trace(name);
            if let Err(error) = operation(self, sim).await {
                sim.fail(
                    "operations complete",
                    format_args!("{name} did not complete: {error}"),
                );
            }
            sim.sleep_up_to(PAUSE_MAX).await;
        }
        // A backup cannot be restored to a split store, and shards keep memory.
        if self.has_split_store.get()
            && let Err(error) = exec_until_ok(sim, "shard resize 1").await
        {
            sim.fail(
                "operations complete",
                format_args!("the shards did not merge: {error}"),
            );
        }
    }

    async fn change_shards(&self, sim: &Sim) -> Result<(), String> {
        let was_split = self.has_split_store.replace(true);
        let shard = 1 + sim.below(2);
        let from = sim.node_id(sim.any_member());
        let to = sim.node_id(sim.any_member());
        let mut lines = vec![format!("shard resize {}", 2 + sim.below(2))];
        if was_split {
            lines.push(format!("shard split {shard}"));
            lines.push(format!("shard merge {} {shard}", shard + 1));
            lines.push(format!("shard move {shard} {from} {to}"));
        } else {
            lines.push("shard split 0".into());
        }
        exec_once(sim, &sim.pick(&lines), "changes of shards").await;
        Ok(())
    }

    async fn read_reports(&self, sim: &Sim) {
        while sim.is_running() && sim.is_enabled("reports") {
            if self.read_report(sim).await.is_ok() {
                sim.count("reports");
            }
            sim.sleep_up_to(REPORT_INTERVAL_MAX).await;
        }
    }

    /// An error counts as an answer, because the examples name things that do not exist here.
    async fn read_report(&self, sim: &Sim) -> Result<(), String> {
        match sim.exec(sim.any_member(), &sim.pick(&self.reports)).await {
            Ok(_) | Err(Failure::Refused(_)) => Ok(()),
            Err(failure) => Err(failure.into()),
        }
    }
}

/// Returns the actions of a command that only read and need no argument, and its examples that only read.
fn read_only_lines(command: &Command) -> Vec<String> {
    let mut lines = Vec::new();
    for action in command.actions {
        let needs_argument = action.arguments.iter().any(|it| it.is_required);
        if is_read_only(action) && !needs_argument {
            lines.push(format!("{} {}", command.name, action.name));
        }
    }
    for example in command.examples {
        if action_of(command, example).is_some_and(is_read_only) {
            lines.push(example.to_string());
        }
    }
    lines
}

fn action_of(command: &Command, line: &str) -> Option<&'static Action> {
    let arguments = line.strip_prefix(command.name)?.trim_start();
    let matching = command
        .actions
        .iter()
        .filter(|it| arguments.starts_with(it.name));
    matching.max_by_key(|it| it.name.len())
}

fn is_read_only(action: &Action) -> bool {
    matches!(
        action.run,
        ActionHandler::ReadOnly(_) | ActionHandler::ReadOnlyAsync(_)
    )
}

/// Repeats an attempt until it succeeds. The timeout begins only when the faults end.
pub(super) async fn complete(
    sim: &Sim,
    mut attempt: impl AsyncFnMut() -> Result<(), String>,
) -> Result<(), String> {
    while sim.is_running() {
        if attempt().await.is_ok() {
            return Ok(());
        }
        sim.sleep(POLL_INTERVAL).await;
    }
    sim.retry(COMPLETION_TIMEOUT, attempt).await
}

async fn exec_until_ok(sim: &Sim, line: &str) -> Result<(), String> {
    let attempt = async || -> Result<(), String> {
        sim.exec_within(sim.any_member(), line, COMMAND_TIMEOUT)
            .await?;
        Ok(())
    };
    complete(sim, attempt).await
}

/// Runs a command that leaves nothing for the admin to finish if it fails.
async fn exec_once(sim: &Sim, line: &str, event: &'static str) {
    let answer = sim
        .exec_within(sim.any_member(), line, COMMAND_TIMEOUT)
        .await;
    if answer.is_ok() {
        sim.count(event);
    }
}

/// Runs `destroy`, which may destroy the data of one node, if the cluster can bear that now.
pub(super) async fn spend_redundancy(
    sim: &Sim,
    destroy: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let Some(_claim) = sim.claim_redundancy() else {
        return Ok(());
    };
    let whole = sim
        .retry(WHOLE_TIMEOUT, async || sim.is_whole().await)
        .await;
    if whole.is_err() || !sim.is_running() {
        sim.count("destructions skipped for lack of redundancy");
        return Ok(());
    }
    let outcome = destroy.await;
    while sim.is_running() && sim.is_whole().await.is_err() {
        sim.sleep(POLL_INTERVAL).await;
    }
    outcome
}

pub(super) async fn add_node(sim: &Sim) -> Result<(), String> {
    let spares = sim.spares();
    if spares.is_empty() {
        return Ok(());
    }
    let node = sim.pick(&spares);
    // A machine that has just been removed may still suffer from a fault.
    complete(sim, async || install(sim, node).await).await?;
    complete(sim, async || admit(sim, node).await).await?;
    sim.count("nodes added");
    if sim.members().into_iter().any(|it| is_updated(sim, it)) {
        update(sim).await?;
    }
    Ok(())
}

pub(super) async fn remove_node(sim: &Sim) -> Result<(), String> {
    if sim.members().len() <= MEMBERS_MIN {
        return Ok(());
    }
    spend_redundancy(sim, drain_and_remove(sim, sim.any_member())).await
}

async fn drain_and_remove(sim: &Sim, node: usize) -> Result<(), String> {
    let id = sim.node_id(node);
    exec_until_ok(sim, &format!("cluster drain {id}")).await?;
    exec_until_ok(sim, &format!("diststore drain {id}")).await?;
    let is_drained = async || expect_state(sim, "diststore nodes", id, "drained").await;
    complete(sim, is_drained).await?;
    sim.remove_member(node);
    revoke(sim, id).await?;
    sim.crash(node);
    sim.count("nodes removed");
    Ok(())
}

pub(super) async fn replace_node(sim: &Sim) -> Result<(), String> {
    spend_redundancy(sim, kill_and_replace(sim, sim.any_member())).await
}

async fn kill_and_replace(sim: &Sim, node: usize) -> Result<(), String> {
    let id = sim.node_id(node);
    sim.trace(format_args!("node {id} is dead"));
    sim.crash(node);
    sim.remove_member(node);
    sim.sleep_up_to(PAUSE_MAX).await;
    revoke(sim, id).await?;
    add_node(sim).await?;
    sim.count("nodes replaced");
    Ok(())
}

/// Removes a node, and waits until it is locked out.
async fn revoke(sim: &Sim, id: u64) -> Result<(), String> {
    let line = format!("cluster remove {id}");
    let attempt = async || {
        // The command fails if an earlier attempt has taken effect.
        let mut answer = sim.exec(sim.any_member(), &line).await;
        if matches!(&answer, Err(Failure::Refused(text)) if may_force(text)) {
            answer = sim.exec(sim.any_member(), &format!("{line} --force")).await;
        }

        let revoked = expect_state(sim, "cluster keys", id, "revoked").await;
        revoked.map_err(|error| format!("{error}; {line}: {answer:?}"))
    };
    complete(sim, attempt).await
}

/// Whether a refusal of `cluster remove` names only losses that the workloads allow for.
fn may_force(refusal: &str) -> bool {
    let summary = "the cluster still needs node";
    let allowed = [summary, "the notary's ledger", BALLAST];
    let is_allowed = |line: &str| line.is_empty() || allowed.iter().any(|it| line.contains(*it));
    refusal.contains(summary) && refusal.lines().all(is_allowed)
}

/// Checks that the table which `line` prints shows a node in this state.
async fn expect_state(sim: &Sim, line: &str, id: u64, state: &str) -> Result<(), String> {
    let row = row_of(&sim.json(sim.any_member(), line).await?, "nodes", id);
    if row["state"] != state {
        return Err(format!("{line} does not show node {id} as {state}: {row}"));
    }
    Ok(())
}

async fn drain(sim: &Sim) -> Result<(), String> {
    let id = sim.node_id(sim.any_member());
    let can_move_data = sim.members().len() > MEMBERS_MIN;
    let command = if can_move_data && sim.one_in(2) {
        "diststore"
    } else {
        "cluster"
    };
    exec_once(sim, &format!("{command} drain {id}"), "drains").await;
    sim.sleep_up_to(PAUSE_MAX).await;
    exec_until_ok(sim, &format!("{command} undrain {id}")).await
}

pub(super) async fn reboot(sim: &Sim) -> Result<(), String> {
    let node = sim.any_member();
    let line = sim.pick(&["reboot --drain", "reboot --force"]);
    if sim.exec(node, line).await.is_ok() {
        sim.count("reboots");
    }
    sim.sleep_up_to(PAUSE_MAX).await;
    exec_until_ok(sim, &format!("cluster undrain {}", sim.node_id(node))).await
}

async fn rotate_key(sim: &Sim) -> Result<(), String> {
    exec_until_ok(sim, "cluster rotate-key").await?;
    sim.count("key rotations");
    Ok(())
}

pub(super) async fn update(sim: &Sim) -> Result<(), String> {
    complete(sim, async || advance_update(sim).await).await?;
    sim.count("updates");
    Ok(())
}

/// Starts the update unless it is running, so also after a rollback. Succeeds once all nodes have confirmed it.
async fn advance_update(sim: &Sim) -> Result<(), String> {
    let node = sim.any_member();
    let status = sim.exec(node, "update status").await?;
    let state = status.lines().find_map(|it| it.strip_prefix("state"));
    let are_all_updated = sim.members().into_iter().all(|it| is_updated(sim, it));
    match state.map(str::trim) {
        Some("complete") if are_all_updated => return Ok(()),
        Some("updating" | "rolling back") => {}
        _ => {
            let file = update_file(UPDATED_CODE, &UPDATE_KEY);
            sim.put_file(node, UPDATE_PATH, &file).await?;
            sim.exec(node, &format!("cluster update {UPDATE_PATH}"))
                .await?;
        }
    }
    Err(format!("update status: {status}"))
}

fn is_updated(sim: &Sim, node: usize) -> bool {
    let state = boot_state(&mut sim.world().machine(node).disks[0]);
    state.is_some_and(|it| it.good.package.bytes > 0)
}

async fn transfer_leadership(sim: &Sim) -> Result<(), String> {
    let line = format!("raft transfer {}", sim.node_id(sim.any_member()));
    exec_once(sim, &line, "transfers of leadership").await;
    Ok(())
}

async fn scrub(sim: &Sim) -> Result<(), String> {
    let line = sim.pick(&["storage scrub", "diststore scrub"]);
    exec_once(sim, line, "scrubs").await;
    Ok(())
}
