//! Seeded runs of the scheduler model.
//!
//! No container may run twice or on a forbidden node. The cluster must reach the desired state if that state is
//! feasible.

use super::model::{Bug, CAPACITY, Model, STEPS_PER_S};
use crate::planner::next_plan;
use crate::state::*;
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_service_spec::placement::GroupPolicy;
use rayos_service_spec::runtime::RuntimeKind;
use std::collections::BTreeSet;

pub(super) fn service(group: &str, replicas: usize, memory_bytes: u64) -> Service {
    let resources = Resources {
        memory_bytes,
        containers: 1,
        ..Resources::NONE
    };
    let needs = Requirements {
        resources,
        group: group.into(),
        ..Requirements::default()
    };
    Service {
        replicas,
        template: ServiceTemplate {
            revision: 1,
            needs,
            ..ServiceTemplate::default()
        },
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let mut model = Model::new(Prng::new(seed), 3 + seed as usize % 3, bug);
    let prng = &mut Prng::new(!seed);
    model
        .nodes
        .iter_mut()
        .for_each(|it| it.drift = prng.below(10));

    for name in ["a", "b", "c", "d"] {
        let mut new = service(
            [name, "shared"][prng.below(2) as usize],
            1 + prng.below(3) as usize,
            5 + prng.below(50),
        );
        let needs = &mut new.template.needs;
        needs.resources.cpu_percent = prng.below(50);
        needs.placement = GroupPolicy::ALL[prng.below(4) as usize];
        needs.priority = prng.below(3) as u8;
        needs.is_exclusive = prng.one_in(2);
        model.update_desired(|desired| desired.services.extend([(name.into(), new)]));
    }

    for _ in 0..40 * STEPS_PER_S {
        if prng.one_in(4) {
            disturb(&mut model, prng);
        }
        model.step(true);
        check_safety(&model)?;
    }

    // Bring back every node except the last.
    let last = model.nodes.len() - 1;
    for (index, node) in model.nodes.iter_mut().enumerate() {
        node.is_off = node.is_off && index == last;
        node.is_cut = false;
        node.leads = index == 0;
    }
    converge(&mut model, &|_| true)?;
    check_desired_state(&model)
}

fn disturb(model: &mut Model, prng: &mut Prng) {
    let index = prng.below(model.nodes.len() as u64) as usize;
    let node = &mut model.nodes[index];
    let number = index as NodeNumber + 1;
    let name = ["a", "b", "c", "d"][prng.below(4) as usize];
    let mut changed = model.desired.services[name].clone();

    match prng.below(17) {
        0 => node.crash(),
        1 => node.is_cut = true,
        2..6 => {
            node.is_off = false;
            node.is_cut = false;
        }
        6..9 => node.leads = !prng.one_in(3),
        9 => model.desired.drained = prng.one_in(2).then_some(number).into_iter().collect(),
        10 => model
            .desired
            .moves
            .extend([(node.state.plan.last_id, number)]),
        11 => model.desired.policy.strategy = PlacementStrategy::ALL[prng.below(4) as usize],
        14.. => {
            let id = node.state.plan.replicas_of(name).last().map(|it| it.id);
            model
                .desired
                .migrations
                .extend(id.map(|id| (id, (number, prng.next_u64() as u32))));
        }
        12 if !changed.template.needs.is_exclusive => changed.replicas = prng.below(5) as usize,
        _ => {
            changed.template.revision += 1;
            changed.template.image = if prng.one_in(4) { "bad" } else { "good" }.into();
        }
    }
    model.update_desired(|desired| desired.services.extend([(name.into(), changed)]));
}

/// Runs until the plan is unchanged and no node is late for eight seconds; `holds` must stay true throughout.
fn converge(model: &mut Model, holds: &dyn Fn(&Model) -> bool) -> Result<(), String> {
    let mut quiet = 0;
    for _ in 0..600 * STEPS_PER_S {
        let before = model.nodes[0].state.plan.number;
        model.step(false);
        check_safety(model)?;
        let state = &model.nodes[0].state;
        let is_waiting = state.gone.iter().any(|it| state.is_late(*it));
        quiet = if state.plan.number == before && !is_waiting {
            quiet + 1
        } else {
            0
        };
        if !holds(model) {
            return Err("too few replicas are ready".into());
        }
        if quiet == 8 * STEPS_PER_S {
            return Ok(());
        }
    }
    Err(format!("the plan never rests: {:?}", model.nodes[0].state))
}

/// Returns whether these services may share a node. This check reads the desired state directly and does not use the
/// kernel's code.
fn can_share_node<'a>(model: &Model, names: impl Iterator<Item = &'a String>) -> bool {
    let all: Vec<_> = names
        .map(|name| (name, &model.desired.services[name].template.needs))
        .collect();
    let sum = |of: fn(Resources) -> u64| {
        all.iter().map(|it| of(it.1.resources)).sum::<u64>() <= of(CAPACITY)
    };
    let is_satisfied = |(name, needs): &(&String, &Requirements)| {
        let mut group = all.iter().filter(|it| it.1.group == needs.group);
        match needs.placement {
            GroupPolicy::AntiAffinity => group.count() == 1,
            GroupPolicy::Partition => group.all(|it| it.0 == *name),
            _ => true,
        }
    };
    sum(|it| it.cpu_percent)
        && sum(|it| it.memory_bytes)
        && sum(|it| it.containers)
        && all.iter().all(is_satisfied)
}

fn check_safety(model: &Model) -> Result<(), String> {
    for (name, service) in &model.desired.services {
        if service.template.needs.is_exclusive && model.running(name).count() > service.replicas {
            return Err(format!("{name} runs too often"));
        }
        let ids: BTreeSet<_> = model.running(name).map(|it| it.0.id).collect();
        if ids.len() < model.running(name).count() {
            return Err(format!("a container of {name} runs on two nodes"));
        }
    }
    let mut nodes = model.nodes.iter();
    match nodes
        .position(|node| !can_share_node(model, node.running.values().map(|it| &it.0.service)))
    {
        Some(index) => Err(format!(
            "node {} runs what does not fit together",
            index + 1
        )),
        None => Ok(()),
    }
}

fn check_desired_state(model: &Model) -> Result<(), String> {
    let state = &model.nodes[0].state;
    for (name, service) in &model.desired.services {
        let open = (1..)
            .zip(&model.nodes)
            .filter(|(number, it)| !it.is_off && !model.desired.drained.contains(number));
        let has_capacity = |min_priority: u8| {
            open.clone().any(|(_, node)| {
                let staying = node
                    .running
                    .values()
                    .filter(|it| it.0.needs.priority >= min_priority);
                can_share_node(model, staying.map(|it| &it.0.service).chain([name]))
            })
        };

        let count = model.running(name).count();
        let is_failing = model.running(name).any(|it| it.1 != ReplicaStatus::Ready);
        let is_outdated = |(replica, _): &(Replica, ReplicaStatus)| {
            model.desired.drained.contains(&replica.node)
                || (service.template.image != "bad"
                    && replica.revision != service.template.revision)
        };

        let problem = if state
            .plan
            .replicas_of(name)
            .any(|it| it.migration.is_some())
        {
            "migrates for ever"
        } else if count < service.replicas && has_capacity(service.template.needs.priority) {
            "lacks replicas"
        } else if count > service.replicas && !is_failing {
            "has too many replicas"
        } else if !is_failing && model.running(name).any(is_outdated) && has_capacity(0) {
            "has an outdated replica"
        } else {
            continue;
        };
        return Err(format!("{name} {problem}: {state:?}"));
    }
    Ok(())
}

#[test]
fn the_desired_state_is_reached_for_any_seed() {
    for seed in seeds(0..1_000) {
        run(seed, None).unwrap_or_else(|why| panic!("{why}"));
    }
}

#[test]
fn planted_bugs_are_found() {
    for bug in [
        Bug::RunsWithoutLease,
        Bug::LatePlanWins,
        Bug::NobodyIsGone,
        Bug::GroupsAreIgnored,
        Bug::MemoryIsIgnored,
        Bug::StartsWhileMigrating,
    ] {
        assert!(
            (0..500).any(|seed| run(seed, Some(bug)).is_err()),
            "{bug:?} is not found"
        );
    }
}

fn deploy(model: &mut Model, name: &str, service: &Service, watched: &str, min_ready: usize) {
    model.update_desired(|desired| desired.services.extend([(name.into(), service.clone())]));
    let holds = |model: &Model| {
        model
            .running(watched)
            .filter(|it| it.1 == ReplicaStatus::Ready)
            .count()
            >= min_ready
    };
    assert_eq!(converge(model, &holds), Ok(()));
}

fn nodes_of(model: &Model, service: &str) -> Vec<NodeNumber> {
    model.running(service).map(|it| it.0.node).collect()
}

#[test]
fn updates_keep_all_replicas_ready_and_spread_and_a_bad_one_is_rolled_back() {
    let mut model = Model::new(Prng::new(1), 3, None);
    let mut web = service("web", 6, 10);
    deploy(&mut model, "web", &web, "web", 0);
    for (revision, image) in [(2, "good"), (3, "bad")] {
        web.template.revision = revision;
        web.template.image = image.into();
        deploy(&mut model, "web", &web, "web", 6);
        assert!(model.running("web").all(|it| it.0.revision == 2));
        assert_eq!(nodes_of(&model, "web"), [1, 1, 2, 2, 3, 3]);
    }
}

#[test]
fn a_higher_priority_moves_others_before_it_stops_them() {
    let mut model = Model::new(Prng::new(1), 2, None);
    deploy(&mut model, "small", &service("small", 2, 40), "small", 0);
    let mut large = service("large", 1, 90);
    large.template.needs.priority = 1;
    deploy(&mut model, "large", &large, "small", 2);
    assert_eq!(
        (nodes_of(&model, "large"), nodes_of(&model, "small")),
        (vec![1], vec![2, 2])
    );
    assert!(
        model.running("small").all(|it| it.0.id <= 2),
        "one was replaced"
    );
    large.replicas = 2;
    deploy(&mut model, "large", &large, "large", 1);
    assert_eq!(
        (nodes_of(&model, "large"), nodes_of(&model, "small")),
        (vec![1, 2], vec![])
    );
}

#[test]
fn a_drain_migrates_a_container_only_if_its_connections_move_too() {
    for (subnet, is_migrated) in [(77, true), (1, false)] {
        let mut state = ScheduleState::default();
        for node in 1..=2 {
            let report = state.reports.entry(node).or_default();
            report.capacity = CAPACITY;
            report.address = Some([10, subnet, 0, node].into());
        }
        let web = service("web", 1, 10);
        state.desired.services.insert("web".into(), web);
        let node = super::colocation::settle(&mut state)[0];
        let id = state.plan.replicas[0].id;
        state.reports.entry(node).or_default().savable.insert(id);
        state.desired.drained.insert(node);
        let plan = next_plan(&state).unwrap();
        assert_eq!(plan.replicas[0].migration.is_some(), is_migrated);
    }
}

#[test]
fn measured_use_counts_where_nothing_is_reserved() {
    let mut state = ScheduleState::default();
    for (node, cpu_percent) in [(1, 95), (2, 50), (3, 0)] {
        let load = Resources {
            cpu_percent,
            ..Resources::NONE
        };
        state.reports.insert(
            node,
            NodeReport {
                capacity: CAPACITY,
                load,
                ..NodeReport::default()
            },
        );
    }
    state
        .desired
        .services
        .insert("web".into(), service("web", 1, 10));

    for (strategy, node) in [
        (PlacementStrategy::Balanced, 3),
        (PlacementStrategy::FirstFit, 2),
        (PlacementStrategy::BestFit, 2),
    ] {
        state.desired.policy.strategy = strategy;
        assert_eq!(
            next_plan(&state).unwrap().replicas[0].node,
            node,
            "{strategy:?}"
        );
    }
}

/// Lets `web` run as revision 1, fail as revision 2, and then lose its node. Returns the nodes of its replicas.
///
/// Node 2 cannot run Linux, and is preferred to node 3.
fn nodes_after_a_rollback(linux_revision: u32) -> Vec<NodeNumber> {
    fn deploy(state: &mut ScheduleState, revision: u32, is_linux: bool, status: &ReplicaStatus) {
        let mut web = service("web", 1, 1);
        web.template.revision = revision;
        if is_linux {
            web.template.needs.runtime = RuntimeKind::Linux;
        }
        state.desired.services.insert("web".into(), web);
        settle(state);
        for replica in state
            .plan
            .replicas
            .iter()
            .filter(|it| it.revision == revision)
        {
            let report = state.reports.get_mut(&replica.node).unwrap();
            report.replicas.insert(replica.id, status.clone());
        }
        settle(state);
    }
    fn settle(state: &mut ScheduleState) {
        while let Some(plan) = next_plan(state) {
            state.plan = plan;
        }
    }

    let mut state = ScheduleState::default();
    state.desired.policy.strategy = PlacementStrategy::FirstFit;
    for node in 1..=3 {
        state.reports.entry(node).or_default().capacity = CAPACITY;
    }
    state.reports.entry(2).or_default().linux_memory = LinuxMemory::Unavailable;
    deploy(&mut state, 1, linux_revision == 1, &ReplicaStatus::Ready);
    let failed = ReplicaStatus::Failed(ReplicaCrash::default());
    deploy(&mut state, 2, linux_revision == 2, &failed);
    assert!(state.plan.rollouts["web"].rejected.is_some());
    state.gone.insert(1);
    settle(&mut state);
    Vec::from_iter(state.plan.staying_replicas("web").map(|it| it.node))
}

#[test]
fn placement_after_a_rollback_follows_the_image_that_runs() {
    assert_eq!(nodes_after_a_rollback(1), [3]);
    assert_eq!(nodes_after_a_rollback(2), [2]);
}
