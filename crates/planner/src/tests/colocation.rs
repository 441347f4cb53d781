//! Services that share volumes.

use super::model::CAPACITY;
use crate::dependency::awaited_job;
use crate::placement::PlacementRequest;
use crate::planner::next_plan;
use crate::state::*;
use rayos_service_spec::lifecycle::{Dependency, DependencyCondition};

fn cluster() -> ScheduleState {
    let mut state = ScheduleState::default();
    for node in 1..=3 {
        state.reports.entry(node).or_default().capacity = CAPACITY;
    }
    state
}

/// Each letter of the name is a volume.
fn deploy(state: &mut ScheduleState, name: &str, memory_percent: u64) {
    let service = state.desired.services.entry(name.into()).or_default();
    service.replicas = 1;
    service.template.revision += 1;
    let needs = &mut service.template.needs;
    needs.group = name.into();
    needs.resources.containers = 1;
    needs.resources.memory_bytes = CAPACITY.memory_bytes * memory_percent / 100;
    needs.is_exclusive = true;
    needs.volumes = name.chars().map(String::from).collect();
}

/// Lets the nodes follow each plan, in which no volume may be on two of them. Returns the nodes of the replicas.
pub(super) fn settle(state: &mut ScheduleState) -> Vec<NodeNumber> {
    while let Some(plan) = next_plan(state) {
        assert!(plan.number < 100);
        for (node, report) in &mut state.reports {
            let running = plan.replicas_on(*node).filter(|it| !it.is_leaving());
            report.replicas = running.map(|it| (it.id, ReplicaStatus::Ready)).collect();
            // Replicas stop one after the other.
            let slow = plan.replicas_on(*node).filter(|it| it.is_leaving()).skip(1);
            report
                .replicas
                .extend(slow.map(|it| (it.id, ReplicaStatus::Starting)));
            report.plan = plan.number;
        }
        for one in &plan.replicas {
            for other in plan.replicas.iter().filter(|it| it.node != one.node) {
                assert!(!one.service.chars().any(|it| other.service.contains(it)));
            }
        }
        state.plan = plan;
    }
    state.plan.replicas.iter().map(|it| it.node).collect()
}

#[test]
fn a_replica_fits_into_the_room_that_a_stopping_one_frees() {
    let state = &mut cluster();
    for name in ["a", "b", "c"] {
        deploy(state, name, 60);
    }
    assert_eq!(settle(state), [1, 2, 3]);
    let fits_elsewhere = |state: &ScheduleState| {
        PlacementRequest::for_replica(&state.plan.replicas[0]).fits_elsewhere(state, 1)
    };
    assert!(!fits_elsewhere(state));

    state.desired.services.remove("c");
    state.plan = next_plan(state).unwrap();
    assert!(state.plan.replicas[2].is_leaving());
    assert!(fits_elsewhere(state));
}

#[test]
fn a_chain_of_volumes_is_placed_drained_and_failed_over_as_a_whole() {
    let state = &mut cluster();
    for name in ["a", "b", "c", "ca", "cb"] {
        deploy(state, name, 10);
    }
    assert_eq!(settle(state), [1; 5]);
    deploy(state, "ca", 10);
    assert_eq!(settle(state), [1; 5]);
    assert_eq!(state.plan.last_id, 6);
    state.desired.drained.insert(1);
    assert_eq!(settle(state), [2; 5]);
    state.gone.insert(2);
    assert_eq!(settle(state), [3; 5]);
}

#[test]
fn a_service_brings_two_groups_together_only_if_they_fit() {
    let state = &mut cluster();
    deploy(state, "a", 40);
    deploy(state, "b", 40);
    assert_eq!(settle(state), [1, 2]);
    deploy(state, "ab", 40);
    assert_eq!(settle(state), [1, 2]);
    deploy(state, "ab", 10);
    assert_eq!(settle(state), [1; 3]);
}

#[test]
fn a_group_moves_once_when_it_outgrows_its_node() {
    for (name, memory_percent) in [("ac", 40), ("ab", 50)] {
        let state = &mut cluster();
        state.desired.policy.strategy = PlacementStrategy::FirstFit;
        deploy(state, "x", 50);
        deploy(state, "a", 10);
        deploy(state, "ab", 10);
        assert_eq!(settle(state), [1; 3]);
        deploy(state, name, memory_percent);
        let nodes = settle(state);
        let members = state.desired.services.len() - 1;
        assert_eq!(nodes[1..], [2].repeat(members));
        assert_eq!(state.plan.last_id as usize, 3 + members);
    }
}

#[test]
fn a_group_fails_over_without_a_new_member_that_fits_nowhere() {
    let state = &mut cluster();
    deploy(state, "a", 50);
    deploy(state, "ab", 20);
    assert_eq!(settle(state), [1; 2]);
    deploy(state, "ac", 40);
    assert_eq!(settle(state), [1; 2]);
    state.gone.insert(1);
    assert_eq!(settle(state), [2; 2]);
    assert_eq!(state.plan.replicas_of("ac").count(), 0);
}

#[test]
fn groups_that_a_new_service_cannot_join_fail_over_separately() {
    let state = &mut cluster();
    deploy(state, "a", 60);
    deploy(state, "b", 60);
    assert_eq!(settle(state), [1, 2]);
    deploy(state, "ab", 10);
    state.gone.insert(1);
    assert_eq!(settle(state), [2, 3]);
}

#[test]
fn a_job_that_does_not_fit_neither_moves_nor_delays_a_service() {
    let state = &mut cluster();
    state.desired.policy.strategy = PlacementStrategy::FirstFit;
    deploy(state, "x", 50);
    deploy(state, "a", 10);
    assert_eq!(settle(state), [1; 2]);
    state.desired.jobs.insert("ab".into());
    deploy(state, "ab", 50);
    assert_eq!(settle(state), [1; 2]);
    let dependent = state.plan.rollouts.entry("y".into()).or_default();
    dependent.target.dependencies.push(Dependency {
        service: "ab".into(),
        condition: DependencyCondition::Completed,
    });
    assert_eq!(awaited_job(state, "y"), None);
}

#[test]
fn groups_that_only_a_job_joins_can_fail_over_separately() {
    let state = &mut cluster();
    state.desired.policy.strategy = PlacementStrategy::FirstFit;
    state.desired.jobs.insert("ab".into());
    deploy(state, "a", 40);
    deploy(state, "b", 40);
    deploy(state, "ab", 10);
    assert_eq!(settle(state), [1; 3]);
    state.desired.services.get_mut("ab").unwrap().replicas = 0;
    deploy(state, "x", 55);
    deploy(state, "y", 55);
    assert_eq!(settle(state), [1, 1, 2, 3]);
    state.gone.insert(1);
    assert_eq!(settle(state), [2, 3, 2, 3]);
}

#[test]
fn a_pending_run_does_not_start_with_volumes_for_which_it_was_not_placed() {
    let state = &mut cluster();
    deploy(state, "j", 10);
    state.desired.jobs.insert("j".into());
    state.desired.retained.entry("j".into()).or_default().number = 1;
    assert_eq!(settle(state), [1]);
    let template = &mut state.desired.services.get_mut("j").unwrap().template;
    template.revision += 1;
    template.needs.volumes.extend([String::from("a")]);
    assert!(settle(state).is_empty());
    assert!(state.has_ended("j", 1));
}
