//! Decides whether the cluster is whole, and checks that `status` tells the truth.

use super::{Failure, Sim, rows};
use rayos_base::time::{Duration, Instant};
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_redis::sharding::FIRST_SHARD;
use std::collections::BTreeMap;

/// The time within which `status` has to name a fault.
const NOTICE_WITHIN: Duration = Duration::from_secs(30);
const LAG_MAX: Duration = Duration::from_secs(2);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The only note that means a lack of redundancy. The others are advice, or describe what the admin has asked for.
const SYNCING: &str = "distributed storage is syncing";
/// The node repairs itself, but no simulated fault can get past the checksums and cause this.
const DIVERGED: &str = "data has differed from that of other nodes";
/// Parts of the warnings that recall an event, and outlast it by minutes or until the next attempt.
const PAST_EVENTS: [&str; 13] = [
    DIVERGED,
    "a disk reports errors",
    ": limit of ",
    "events of the timeline could not be stored",
    "has failed or missed a run",
    "the backup to ",
    "the snapshot of ",
    "snapshots were deleted to make room",
    "the node ran out of memory and killed processes",
    ", and a process was killed",
    " is rolled back",
    "the last update was rolled back",
    "the cluster's update to ",
];
/// The commands to which forecasts refer. Injected faults and a short burst of load are valid reasons for those.
const FORECASTS: [&str; 2] = ["health predict", "predict space"];

/// A row of `status problems`.
#[derive(Debug)]
struct Problem {
    /// A note leaves the verdict at "ok".
    is_note: bool,
    text: String,
    next: String,
}

impl Problem {
    fn is_present_fault(&self) -> bool {
        if self.is_note {
            return self.text == SYNCING;
        }
        let is_past = PAST_EVENTS.iter().any(|part| self.text.contains(part));
        !is_past && !FORECASTS.contains(&self.next.as_str())
    }
}

impl Sim {
    /// Looks once whether all members are up, and neither their kernels nor `status` know of a present fault.
    pub async fn is_whole(&self) -> Result<(), String> {
        let mut faults = Vec::new();
        for node in self.members() {
            self.check_members_run()?;
            let problems = problems(self, node).await?;
            let present = problems.into_iter().filter(Problem::is_present_fault);
            for text in present.map(|it| it.text).chain(kernel_fault(self, node)) {
                faults.push(format!("machine {node}: {text}"));
            }
        }
        if !faults.is_empty() {
            return Err(faults.join(" | "));
        }
        self.await_replication().await?;
        self.check_members_run()
    }

    /// Whether the node's `status` has no problem but notes.
    pub async fn is_status_ok(&self, node: usize) -> Result<bool, String> {
        let problems = problems(self, node).await?;
        Ok(problems.iter().all(|it| it.is_note))
    }

    /// `status` does not show a member that lags, but such a member adds no redundancy.
    async fn await_replication(&self) -> Result<(), String> {
        let applied_index = |node: usize| {
            let mut world = self.world();
            let database = world.kernel(node).cx().get_mut::<Database>();
            database
                .replica_mut(FIRST_SHARD)
                .map(|it| it.raft.applied_index())
        };
        let newest = self.members().into_iter().filter_map(applied_index).max();
        for node in self.members() {
            let probe = || (applied_index(node) >= newest).then_some(());
            if self.until(LAG_MAX, probe).await.is_none() {
                return Err(format!("machine {node} has not applied entry {newest:?}"));
            }
        }
        Ok(())
    }

    fn check_members_run(&self) -> Result<(), String> {
        for node in self.members() {
            if !self.is_up(node) || self.is_frozen(node) {
                return Err(format!("machine {node} is off or frozen"));
            }
        }
        Ok(())
    }
}

async fn problems(sim: &Sim, node: usize) -> Result<Vec<Problem>, Failure> {
    let report = sim.json(node, "status problems").await?;
    let mut problems = Vec::new();
    for row in rows(&report, "problems") {
        let text = row["problem"].as_str().unwrap_or_default();
        if text.contains(DIVERGED) {
            sim.fail(
                "replicas never differ",
                format_args!("machine {node}: {text}"),
            );
        }
        problems.push(Problem {
            is_note: row["severity"] == "info",
            text: text.into(),
            next: row["next"].as_str().unwrap_or_default().into(),
        });
    }
    Ok(problems)
}

/// A fault of the node's store or pool, read from the kernel's own state.
fn kernel_fault(sim: &Sim, node: usize) -> Option<String> {
    let mut world = sim.world();
    let cx = world.kernel(node).cx();
    let database = cx.get::<Database>();
    if let Err(failure) = database.check_running() {
        return Some(format!("the store does not run: {}", failure.text));
    }
    if let Some(reason) = database.unavailable_reason() {
        return Some(format!("the store is unavailable: {reason}"));
    }
    if let Some((shard, _)) = database.stopped_replicas().next() {
        return Some(format!("the replica of shard {shard} has stopped"));
    }
    if !database.has_leader() {
        return Some("the store has no leader".into());
    }
    let volumes = &cx.get::<Storage>().volumes;
    let pool = volumes.view();
    let is_sound = volumes.is_ready() && !pool.is_degraded;
    (!is_sound).then(|| {
        format!(
            "the pool is not ready, or degraded; its state is {}",
            pool.state
        )
    })
}

/// The true state of a member.
#[derive(Clone, Copy, PartialEq)]
enum Condition {
    Off,
    Frozen,
    Faulty,
    Sound,
}

/// A period within one boot in which a member's condition has not changed.
struct Period {
    condition: Condition,
    boot: u64,
    start: Instant,
}

#[derive(Default)]
struct Conditions(BTreeMap<usize, Period>);

impl Conditions {
    fn sample(&mut self, sim: &Sim) {
        let members = sim.members();
        self.0.retain(|node, _| members.contains(node));
        for node in members {
            let condition = condition(sim, node);
            let boot = sim.boots(node);
            let last = self.0.get(&node);
            if last.is_none_or(|it| it.condition != condition || it.boot != boot) {
                let start = sim.now();
                self.0.insert(
                    node,
                    Period {
                        condition,
                        boot,
                        start,
                    },
                );
            }
        }
    }

    /// The members that have been in `condition` for long enough that `status` must know.
    fn lasting(&self, condition: Condition, now: Instant) -> Vec<usize> {
        let mut nodes = Vec::new();
        for (node, period) in &self.0 {
            if period.condition == condition && now.since(period.start) >= NOTICE_WITHIN {
                nodes.push(*node);
            }
        }
        nodes
    }

    /// The members that must report something.
    fn witnesses(&self, now: Instant) -> Vec<usize> {
        let mut nodes = self.lasting(Condition::Faulty, now);
        if !self.lasting(Condition::Off, now).is_empty() {
            nodes.extend(self.lasting(Condition::Sound, now));
        }
        nodes
    }
}

fn condition(sim: &Sim, node: usize) -> Condition {
    if !sim.is_up(node) {
        Condition::Off
    } else if sim.is_frozen(node) {
        Condition::Frozen
    } else if kernel_fault(sim, node).is_some() {
        Condition::Faulty
    } else {
        Condition::Sound
    }
}

/// Compares `status` with the truth, whenever a fault has lasted for `NOTICE_WITHIN`.
pub(super) async fn watch_status(sim: &Sim) {
    let mut conditions = Conditions::default();
    loop {
        sim.sleep(SAMPLE_INTERVAL).await;
        conditions.sample(sim);
        let witnesses = conditions.witnesses(sim.now());
        if witnesses.is_empty() {
            continue;
        }
        let node = sim.pick(&witnesses);
        // A busy console must not leave a gap in the samples.
        let answer = sim
            .timers
            .timeout(SAMPLE_INTERVAL, problems(sim, node))
            .await;
        conditions.sample(sim);
        if let Some(Ok(problems)) = answer {
            compare_status(sim, &conditions, node, &problems);
        }
    }
}

fn compare_status(sim: &Sim, conditions: &Conditions, node: usize, problems: &[Problem]) {
    sim.count("status compared");
    let is_faulty = conditions
        .lasting(Condition::Faulty, sim.now())
        .contains(&node);
    if is_faulty && problems.iter().all(|it| it.is_note) {
        let fault = kernel_fault(sim, node).unwrap_or_default();
        let text = format!("machine {node} says ok after {NOTICE_WITHIN} of faults; {fault}");
        sim.fail("status agrees with the kernel", text);
    }
    for off in conditions.lasting(Condition::Off, sim.now()) {
        let id = sim.node_id(off);
        let expected = format!("node {id} is down");
        let is_named = problems.iter().any(|it| it.text.starts_with(&expected));
        if !is_named && knows_member(sim, node, id) {
            let text = format!(
                "machine {node} does not say {expected:?} after {NOTICE_WITHIN}: {problems:?}"
            );
            sim.fail("status names a dead node", text);
        }
    }
}

/// Whether `id` is a member as far as `node` knows. It may have missed an addition, or have applied a removal early.
fn knows_member(sim: &Sim, node: usize, id: u64) -> bool {
    let mut world = sim.world();
    let database = world.kernel(node).cx().get_mut::<Database>();
    let Some(replica) = database.replica_mut(FIRST_SHARD) else {
        return false;
    };
    let mut members = replica.raft.membership().member_configs().iter();
    members.any(|it| u64::from(it.member.node.0) == id)
}
