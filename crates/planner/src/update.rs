//! The rolling update of a cluster's kernels.
//!
//! The store holds one [`ClusterUpdate`], which nodes change by compare-and-swap. There is no coordinator: each node
//! calls [`ClusterUpdate::next_step`] with what it sees, so any node may fail at any time.
//!
//! Invariants: a node reboots only in its turn. No node confirms the new kernel before all have passed their trials,
//! so until then a reboot takes any node back.

use crate::state::NodeNumber;
use alloc::format;
use alloc::string::String;
use rayos_base::digest::Digest;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Duration;
use serde::{Deserialize, Serialize};

/// How long the replicas of a node may take to start elsewhere. They may have to pull their images.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long the replicas of a node may take to catch up after its reboot.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// How long a node puts off its turn for the runs of jobs, which are not retried.
const JOB_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long a new kernel must run in the cluster before it is judged.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// How long a rollback waits for replicas, which the new kernel may have broken.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5 * 60);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClusterUpdate {
    /// The SHA-256 of the update's signed header.
    pub id: Digest,
    pub name: String,
    /// The node on which the command was typed. It goes last, so that the admin can watch.
    pub origin: NodeNumber,
    /// Whether a cluster of two nodes may stop for each reboot, and services may be left behind.
    pub is_forced: bool,
    pub decision: Option<UpdateDecision>,
    pub is_finished: bool,
    pub turn: Option<UpdateTurn>,
    pub nodes: SortedMap<NodeNumber, NodeProgress>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UpdateDecision {
    Commit,
    Abort { reason: String },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpdateTurn {
    pub node: NodeNumber,
    pub stage: TurnStage,
    /// What was ready when the turn began. Other replicas cannot fail the update.
    pub services: ReadyCounts,
}

/// The number of ready replicas of each service that has any.
pub type ReadyCounts = SortedMap<String, usize>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TurnStage {
    Draining,
    Rebooting,
    Verifying,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum NodeProgress {
    Staged,
    Verified,
    /// The node has carried out the decision.
    Done,
}

/// What a node's disk says about the update.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotState {
    Absent,
    Staged,
    BootsNext,
    OnTrial,
    RolledBack,
    Confirmed,
}

/// What a node sees. An `Err` says what is missing.
pub struct UpdateView {
    pub node: NodeNumber,
    pub members: SortedSet<NodeNumber>,
    pub slot: SlotState,
    /// The time since this node saw the update change, or its drain make progress.
    pub waited: Duration,
    pub services: ReadyCounts,
    /// A job that has a run on this node.
    pub running_job: Option<String>,
    /// Whether the store keeps its majority without this node.
    pub is_safe_to_stop: bool,
    /// Whether the replicas of distributed storage are whole on all nodes.
    pub is_storage_whole: bool,
    /// Whether the replicas that can leave this node have left it.
    pub drain: Result<(), String>,
    /// Whether this node's replicas of data are whole.
    pub data: Result<(), String>,
    /// Whether the services are as ready as they were before the turn.
    pub readiness: Result<(), String>,
}

#[derive(PartialEq, Eq, Debug)]
pub enum UpdateStep {
    /// Says what for.
    Wait(String),
    Write(ClusterUpdate),
    /// Fetch the update from another node, and write it to the free slot.
    Download,
    /// Make the next boot a trial of the update.
    Activate,
    Reboot,
    Confirm,
    Discard,
}

impl ClusterUpdate {
    pub fn next_step(&self, view: &UpdateView) -> UpdateStep {
        if self.nodes.keys().any(|node| !view.members.contains(node)) {
            return self.write(|update| {
                update.nodes.retain(|node, _| view.members.contains(node));
                update.turn.take_if(|it| !view.members.contains(&it.node));
            });
        }
        if self.progress(view.node) == Some(NodeProgress::Done) {
            return match self.first_before(NodeProgress::Done, view) {
                Some(node) => wait_for(node),
                None => self.write(|update| update.is_finished = true),
            };
        }
        match (&self.decision, view.slot) {
            (None, _) => self.roll_forward(view),
            (Some(UpdateDecision::Abort { .. }), _) => self.roll_back(view),
            (Some(UpdateDecision::Commit), SlotState::OnTrial) => UpdateStep::Confirm,
            // A node that lost power before it could confirm needs another run.
            (Some(UpdateDecision::Commit), _) => self.advance(view.node, NodeProgress::Done),
        }
    }

    fn roll_forward(&self, view: &UpdateView) -> UpdateStep {
        let node = view.node;
        match (self.progress(node), view.slot) {
            (None, SlotState::Confirmed) => self.advance(node, NodeProgress::Verified),
            (None, SlotState::Staged) => self.advance(node, NodeProgress::Staged),
            (None, _) => UpdateStep::Download,
            (Some(NodeProgress::Staged), SlotState::Staged | SlotState::BootsNext) => {
                self.begin_trial(view)
            }
            (Some(NodeProgress::Staged), SlotState::OnTrial) => self.verify(view),
            (Some(NodeProgress::Staged), SlotState::RolledBack) => {
                self.fail(node, "the new kernel did not rejoin the cluster")
            }
            (_, SlotState::OnTrial | SlotState::Confirmed) => {
                match self.first_before(NodeProgress::Verified, view) {
                    Some(node) => wait_for(node),
                    None => self.write(|update| update.decision = Some(UpdateDecision::Commit)),
                }
            }
            // A power cut cannot be told from a hang.
            (_, SlotState::RolledBack) => {
                self.fail(node, "it restarted while the new kernel was on trial")
            }
            // The node was replaced, so it starts over.
            _ => self.write(|update| {
                update.nodes.remove(&node);
                update.turn.take_if(|it| it.node == node);
            }),
        }
    }

    fn begin_trial(&self, view: &UpdateView) -> UpdateStep {
        let Some(stage) = self.stage_of(view.node) else {
            let predecessor = self.first_before(NodeProgress::Staged, view);
            return match predecessor.or_else(|| self.next_for_trial()) {
                Some(node) if node != view.node => wait_for(node),
                _ => self.take_turn_after_jobs(view),
            };
        };
        match self.unless_waived(&view.drain, view) {
            Err(reason) if view.waited >= DRAIN_TIMEOUT => self.fail(view.node, reason),
            Err(reason) => UpdateStep::Wait(reason.clone()),
            Ok(()) if stage != TurnStage::Rebooting => self.enter(TurnStage::Rebooting),
            Ok(()) if view.slot == SlotState::Staged => self.if_safe(view, UpdateStep::Activate),
            Ok(()) => self.if_safe(view, UpdateStep::Reboot),
        }
    }

    /// In a forced update, a service can delay a step but not fail it.
    fn unless_waived<'a>(
        &self,
        check: &'a Result<(), String>,
        view: &UpdateView,
    ) -> Result<(), &'a String> {
        let is_waived = self.is_forced && view.waited >= DRAIN_TIMEOUT;
        match check {
            Err(reason) if !is_waived => Err(reason),
            _ => Ok(()),
        }
    }

    fn next_for_trial(&self) -> Option<NodeNumber> {
        let nodes = self.nodes.keys().copied();
        nodes
            .filter(|node| self.progress(*node) == Some(NodeProgress::Staged))
            .min_by_key(|node| *node == self.origin)
    }

    fn verify(&self, view: &UpdateView) -> UpdateStep {
        match self.stage_of(view.node) {
            // A rescued node may have missed the entry that gave it its turn.
            None => return self.take_turn(view),
            Some(TurnStage::Verifying) => {}
            Some(_) => return self.enter(TurnStage::Verifying),
        }
        match view
            .data
            .as_ref()
            .and(self.unless_waived(&view.readiness, view))
        {
            Err(reason) if view.waited >= VERIFY_TIMEOUT => self.fail(view.node, reason),
            Err(reason) => UpdateStep::Wait(reason.clone()),
            Ok(()) if view.waited < SETTLE_TIME => UpdateStep::Wait("its trial is running".into()),
            Ok(()) => self.advance(view.node, NodeProgress::Verified),
        }
    }

    fn roll_back(&self, view: &UpdateView) -> UpdateStep {
        match view.slot {
            SlotState::OnTrial => {}
            SlotState::Staged | SlotState::BootsNext => return UpdateStep::Discard,
            _ => return self.end_rollback(view),
        }
        match (self.stage_of(view.node), &view.drain) {
            (None, _) => self.take_turn(view),
            (Some(TurnStage::Verifying), _) => self.enter(TurnStage::Draining),
            (_, Err(reason)) if view.waited < ROLLBACK_TIMEOUT => UpdateStep::Wait(reason.clone()),
            (Some(TurnStage::Draining), _) => self.enter(TurnStage::Rebooting),
            (Some(TurnStage::Rebooting), _) => self.if_safe(view, UpdateStep::Reboot),
        }
    }

    /// Keeps the turn until the node is whole on its old kernel.
    fn end_rollback(&self, view: &UpdateView) -> UpdateStep {
        match (
            self.stage_of(view.node),
            view.data.as_ref().and(view.readiness.as_ref()),
        ) {
            (Some(TurnStage::Draining | TurnStage::Rebooting), _) => {
                self.enter(TurnStage::Verifying)
            }
            (Some(_), Err(reason)) if view.waited < ROLLBACK_TIMEOUT => {
                UpdateStep::Wait(reason.clone())
            }
            _ => self.advance(view.node, NodeProgress::Done),
        }
    }

    fn take_turn_after_jobs(&self, view: &UpdateView) -> UpdateStep {
        match &view.running_job {
            Some(job) if view.waited < JOB_TIMEOUT => {
                UpdateStep::Wait(format!("job {job} is running"))
            }
            _ => self.take_turn(view),
        }
    }

    fn take_turn(&self, view: &UpdateView) -> UpdateStep {
        if let Some(turn) = &self.turn {
            return wait_for(turn.node);
        }
        let turn = UpdateTurn {
            node: view.node,
            stage: TurnStage::Draining,
            services: view.services.clone(),
        };
        self.if_safe(view, self.write(|update| update.turn = Some(turn)))
    }

    /// Returns `step` if the cluster can do without this node.
    fn if_safe(&self, view: &UpdateView, step: UpdateStep) -> UpdateStep {
        let is_overdue = self.is_aborted() && view.waited >= ROLLBACK_TIMEOUT;
        let may_stop_store = view.members.len() == 2 && (self.is_forced || self.is_aborted());
        if !view.is_safe_to_stop && !may_stop_store {
            UpdateStep::Wait("the store would lose its majority".into())
        } else if !view.is_storage_whole && !is_overdue {
            UpdateStep::Wait("distributed storage is not whole".into())
        } else {
            step
        }
    }

    fn enter(&self, stage: TurnStage) -> UpdateStep {
        self.write(|update| {
            if let Some(turn) = &mut update.turn {
                turn.stage = stage;
            }
        })
    }

    /// Records a node's progress, and ends its turn.
    fn advance(&self, node: NodeNumber, progress: NodeProgress) -> UpdateStep {
        self.write(|update| {
            update.nodes.insert(node, progress);
            update.turn.take_if(|it| it.node == node);
        })
    }

    fn fail(&self, node: NodeNumber, reason: &str) -> UpdateStep {
        UpdateStep::Write(self.aborted(format!("node {node}: {reason}")))
    }

    fn write(&self, change: impl FnOnce(&mut Self)) -> UpdateStep {
        let mut update = self.clone();
        change(&mut update);
        UpdateStep::Write(update)
    }

    /// The first member that has not reached `progress`.
    fn first_before(&self, progress: NodeProgress, view: &UpdateView) -> Option<NodeNumber> {
        let mut members = view.members.iter().copied();
        members.find(|node| self.progress(*node) < Some(progress))
    }

    #[must_use]
    pub fn aborted(&self, reason: String) -> Self {
        Self {
            decision: Some(UpdateDecision::Abort { reason }),
            ..self.clone()
        }
    }

    pub const fn is_aborted(&self) -> bool {
        matches!(self.decision, Some(UpdateDecision::Abort { .. }))
    }

    pub fn progress(&self, node: NodeNumber) -> Option<NodeProgress> {
        self.nodes.get(&node).copied()
    }

    /// `None` unless it is this node's turn.
    pub fn stage_of(&self, node: NodeNumber) -> Option<TurnStage> {
        let turn = self.turn.as_ref().filter(|it| it.node == node)?;
        Some(turn.stage)
    }
}

fn wait_for(node: NodeNumber) -> UpdateStep {
    UpdateStep::Wait(format!("it waits for node {node}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    const NODES: usize = 4;

    fn after_boot(slot: SlotState) -> SlotState {
        match slot {
            SlotState::BootsNext => SlotState::OnTrial,
            SlotState::OnTrial => SlotState::RolledBack,
            other => other,
        }
    }

    /// Runs an update with random power cuts and delays. Returns whether it was aborted.
    fn run(prng: &mut Prng) -> bool {
        let mut update = ClusterUpdate {
            is_forced: prng.one_in(2),
            ..ClusterUpdate::default()
        };
        let mut slots = [SlotState::Absent; NODES];
        let mut has_passed = [false; NODES];
        let check = |prng: &mut Prng| match prng.below(8) {
            0 => Err("not yet".into()),
            _ => Ok(()),
        };

        for _ in 0..10_000 {
            let index = prng.below(NODES as u64) as usize;
            let slot = &mut slots[index];
            if prng.one_in(150) {
                *slot = after_boot(*slot);
            }

            let view = UpdateView {
                node: index as NodeNumber,
                members: (0..NODES as NodeNumber).collect(),
                slot: *slot,
                waited: if prng.one_in(8) {
                    VERIFY_TIMEOUT
                } else {
                    SETTLE_TIME
                },
                services: ReadyCounts::new(),
                running_job: check(prng).err(),
                is_safe_to_stop: !prng.one_in(4),
                is_storage_whole: !prng.one_in(4),
                drain: check(prng),
                data: check(prng),
                readiness: check(prng),
            };
            has_passed[index] |= *slot == SlotState::OnTrial && view.data.is_ok();

            match update.next_step(&view) {
                UpdateStep::Wait(_) => {}
                UpdateStep::Write(next) => {
                    let begins_trial =
                        update.turn.is_none() && next.turn.is_some() && *slot == SlotState::Staged;
                    if begins_trial && view.waited < JOB_TIMEOUT {
                        assert_eq!(view.running_job, None);
                    }
                    update = next;
                }
                UpdateStep::Download => *slot = SlotState::Staged,
                UpdateStep::Activate => *slot = SlotState::BootsNext,
                UpdateStep::Discard => *slot = SlotState::Absent,
                UpdateStep::Reboot => {
                    assert_eq!(update.stage_of(view.node), Some(TurnStage::Rebooting));
                    assert!(view.is_safe_to_stop);
                    let is_drained = view.drain.is_ok() || update.is_forced;
                    assert!(update.is_aborted() || (view.is_storage_whole && is_drained));
                    *slot = after_boot(*slot);
                }
                UpdateStep::Confirm => {
                    assert_eq!(has_passed, [true; NODES]);
                    *slot = SlotState::Confirmed;
                }
            }
            if update.is_finished {
                break;
            }
        }

        assert!(update.is_finished && update.turn.is_none(), "{update:?}");
        for slot in slots {
            match slot {
                SlotState::Confirmed => assert!(!update.is_aborted()),
                SlotState::Absent => assert!(update.is_aborted()),
                SlotState::RolledBack => {}
                _ => panic!("{slots:?}"),
            }
        }
        update.is_aborted()
    }

    #[test]
    fn every_update_ends_and_no_node_confirms_before_all_have_passed() {
        let aborted = (0..2000).filter(|seed| run(&mut Prng::new(*seed))).count();
        assert!((200..1800).contains(&aborted), "{aborted}");
    }
}
