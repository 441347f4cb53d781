//! How tightly the scheduler packs: the smallest cluster that takes 512 containers, placed as they arrive.
//!
//! No placement can need fewer nodes than the sums of CPU and memory do, so the ratio to that bound is at most the ratio
//! to the optimum.

use rayos_kernel::base::prng::Prng;
use rayos_kernel::base::report::{Report, Value};
use rayos_kernel::base::time::Duration;
use rayos_kernel::workloads::schedule::REPLICAS_MAX;
use rayos_kernel::workloads::schedule::placement::Request;
use rayos_kernel::workloads::schedule::state::{
    Needs, NodeReport, Phase, Replica, Resources, State, Strategy,
};
use std::time::Instant;

const NODE: Resources = Resources {
    cpu_percent: 800,
    memory_bytes: 800 << 20,
    containers: 128,
};
const SEEDS: u64 = 10;

/// Draws CPU in percent and memory in MiB.
type Sizes = fn(&mut Prng) -> (u64, u64);

const WORKLOADS: [(&str, Sizes); 2] = [
    ("uniform", |prng| (1 + prng.below(95), 1 + prng.below(95))),
    // As in Google's traces: most are small, a few take half a machine, and CPU and memory go together loosely.
    ("heavy-tailed", |prng| {
        let size = 10_000 / (1 + prng.below(1000));
        let mut near = || (size * (40 + prng.below(140)) / 100).min(400);
        (near(), near())
    }),
];

pub fn compare() -> Report {
    let mut report = Report::new();
    let columns = &[
        "requests",
        "strategy",
        "nodes",
        "bound",
        "packing_ratio",
        "decision_p50_ns",
        "decision_p99_ns",
    ];
    let mut table = report.table("packing", columns);
    for (name, sizes) in WORKLOADS {
        for strategy in Strategy::ALL {
            let (mut nodes, mut bound, mut times) = (0, 0, Vec::new());
            for seed in 0..SEEDS {
                let requests = requests(sizes, seed);
                let sum = requests
                    .iter()
                    .fold(Resources::default(), |sum, it| sum.plus(it.resources));
                let least = sum
                    .cpu_percent
                    .div_ceil(NODE.cpu_percent)
                    .max(sum.memory_bytes.div_ceil(NODE.memory_bytes));
                let enough = (least as u8..u8::MAX)
                    .find(|nodes| fits(&requests, *nodes, strategy, &mut times));
                (nodes, bound) = (nodes + u64::from(enough.unwrap_or(u8::MAX)), bound + least);
            }
            times.sort();
            table.row(&[
                name.into(),
                strategy.name().into(),
                nodes.into(),
                bound.into(),
                Value::Ratio {
                    of: bound,
                    to: nodes,
                },
                times[times.len() / 2].into(),
                times[times.len() * 99 / 100].into(),
            ]);
        }
    }
    report
}

fn requests(sizes: Sizes, seed: u64) -> Vec<Needs> {
    let mut prng = Prng::new(seed);
    let request = |number| {
        let (cpu_percent, mebibytes) = sizes(&mut prng);
        Needs {
            resources: Resources {
                cpu_percent,
                memory_bytes: mebibytes << 20,
                containers: 1,
            },
            group: format!("service-{number}"),
            ..Needs::default()
        }
    };
    (0..REPLICAS_MAX).map(request).collect()
}

fn fits(requests: &[Needs], nodes: u8, strategy: Strategy, times: &mut Vec<Duration>) -> bool {
    let mut state = State::default();
    state.wishes.policy.strategy = strategy;
    state.reports = (1..=nodes)
        .map(|node| {
            (
                node,
                NodeReport {
                    capacity: NODE,
                    ..NodeReport::default()
                },
            )
        })
        .collect();
    for (id, needs) in (0..).zip(requests) {
        let (service, began) = (&needs.group, Instant::now());
        let Some(node) = Request { service, needs }.choose(&state, &|_| true) else {
            return false;
        };
        times.push(Duration::from_nanos(began.elapsed().as_nanos() as u64));
        let (service, needs) = (service.clone(), needs.clone());
        state.plan.replicas.push(Replica {
            id,
            service,
            revision: 0,
            node,
            needs,
            phase: Phase::Active,
        });
    }
    true
}
