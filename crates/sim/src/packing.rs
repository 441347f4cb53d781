//! Measures how many nodes are needed to place 512 containers as they arrive.
//!
//! The total CPU and memory demand gives a lower bound on the number of nodes. Efficiency is measured against this
//! bound, so it is never overstated.

use rayos_base::prng::Prng;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_base::{cells, columns};
use rayos_planner::REPLICAS_MAX;
use rayos_planner::placement::PlacementRequest;
use rayos_planner::state::{PlacementStrategy, Replica, Requirements, Resources, ScheduleState};
use std::time::Instant;

const NODE: Resources = Resources {
    cpu_percent: 800,
    memory_bytes: 800 << 20,
    containers: 128,
    ..Resources::NONE
};
const SEEDS: u64 = 10;

/// A function that returns a random container size, as CPU in percent and memory in MiB.
type Sizes = fn(&mut Prng) -> (u64, u64);
/// The CPU and memory requests of all containers in one cluster.
type Run = Vec<(u64, u64)>;

const WORKLOADS: [(&str, Sizes); 2] = [
    ("uniform", |prng| (1 + prng.below(95), 1 + prng.below(95))),
    // As in Google's traces: most containers are small, a few take half a machine, and CPU and memory are loosely
    // correlated.
    ("heavy-tailed", |prng| {
        let size = 10_000 / (1 + prng.below(1000));
        let mut near = || (size * (40 + prng.below(140)) / 100).min(400);
        (near(), near())
    }),
];

pub fn compare() -> Report {
    let runs = |sizes: Sizes| {
        let run = |mut prng| (0..REPLICAS_MAX).map(|_| sizes(&mut prng)).collect();
        (0..SEEDS).map(Prng::new).map(run).collect()
    };
    pack(&WORKLOADS.map(|(name, sizes)| (name, runs(sizes))))
}

/// Replays a trace. Each line gives CPU and memory as fractions of a node, such as `0.125,0.03`. Every 512 lines make
/// up one cluster.
pub fn replay(text: &str) -> Result<Report, String> {
    let share = |word: &str, whole: u64| {
        let share = word
            .trim()
            .parse::<f64>()
            .ok()
            .filter(|it| (0.0..=1.0).contains(it))?;
        Some((share * whole as f64).ceil() as u64)
    };
    let sizes = text.lines().zip(1..).map(|(line, number)| {
        let size = line.split_once(',').and_then(|(cpu, memory)| {
            share(cpu, NODE.cpu_percent).zip(share(memory, NODE.memory_bytes >> 20))
        });
        size.ok_or(format!(
            "line {number}: expected two numbers from 0 to 1, such as 0.125,0.03"
        ))
    });
    let sizes = sizes.collect::<Result<Run, _>>()?;
    let runs: Vec<_> = sizes.chunks(REPLICAS_MAX).map(Run::from).collect();
    let is_too_large = |run: &Run| {
        PlacementStrategy::ALL
            .iter()
            .any(|it| !fits(&requests(run), u8::MAX - 1, *it, &mut Vec::new()))
    };
    if runs.is_empty() || runs.iter().any(is_too_large) {
        return Err("expected requests that fit into 1 to 254 nodes".into());
    }
    Ok(pack(&[("recorded", runs)]))
}

fn pack(workloads: &[(&str, Vec<Run>)]) -> Report {
    let mut report = Report::new();
    let columns =
        columns![requests strategy nodes bound packing_ratio decision_p50_ns decision_p99_ns];
    let mut table = report.table("packing", columns);

    for &(name, ref runs) in workloads {
        for strategy in PlacementStrategy::ALL {
            let mut nodes = 0;
            let mut bound = 0;
            let mut times = Vec::new();
            for run in runs {
                let requests = requests(run);
                let sum = requests.iter().fold(Resources::default(), |sum, it| {
                    sum.saturating_add(it.resources)
                });
                let min_nodes = sum
                    .cpu_percent
                    .div_ceil(NODE.cpu_percent)
                    .max(sum.memory_bytes.div_ceil(NODE.memory_bytes));

                let enough = (min_nodes as u8..u8::MAX)
                    .find(|nodes| fits(&requests, *nodes, strategy, &mut times));
                nodes += u64::from(enough.unwrap_or(u8::MAX));
                bound += min_nodes;
            }

            times.sort();
            let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
            let packing = Value::Ratio {
                of: bound,
                to: nodes,
            };
            table.row(cells! { name, strategy.name(), nodes, bound, packing, p50, p99 });
        }
    }
    report
}

fn requests(run: &Run) -> Vec<Requirements> {
    let request = |(number, &(cpu_percent, mebibytes)): (usize, &(u64, u64))| Requirements {
        resources: Resources {
            cpu_percent,
            memory_bytes: mebibytes << 20,
            containers: 1,
            ..Resources::NONE
        },
        group: format!("service-{number}"),
        ..Requirements::default()
    };
    run.iter().enumerate().map(request).collect()
}

fn fits(
    requests: &[Requirements],
    nodes: u8,
    strategy: PlacementStrategy,
    times: &mut Vec<Duration>,
) -> bool {
    let mut state = ScheduleState::default();
    state.desired.policy.strategy = strategy;
    for node in 1..=nodes {
        state.reports.entry(node).or_default().capacity = NODE;
    }

    for (id, needs) in (0..).zip(requests) {
        let service = &needs.group;
        let began = Instant::now();
        let request = PlacementRequest {
            service,
            revision: 0,
            needs,
            omits_new_members: false,
        };
        let Some(node) = request.choose_node(&state, &|_| true) else {
            return false;
        };
        times.push(Duration::from_nanos(began.elapsed().as_nanos() as u64));

        let service = service.clone();
        let needs = needs.clone();
        state.plan.replicas.push(Replica {
            id,
            service,
            revision: 0,
            node,
            needs,
            ..Replica::default()
        });
    }
    true
}
