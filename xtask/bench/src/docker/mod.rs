//! `bench docker`: Linux containers on RayOS, beside Docker and KVM.

mod counters;
mod linux;
mod load;
mod pc;

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use crate::comparison::{Bench, Comparison, Contender, Sample};
use crate::quantity::RatioTarget::{self, AtLeast, AtMost, Nothing};
use crate::quantity::Unit;
use load::{Load, LoadReport};
use pc::{Pc, System};

const NOTE: &str = "Each system has the same PC with two cores; those that are not measured stand still. The clients run on the host. Under KVM, the programs of the same images run in one guest, without containers. Standard error has the counts of each run, and RayOS's exits by reason.";

/// What RayOS is compared with.
#[derive(Clone, Copy)]
enum Peer {
    Docker,
    Kvm,
    Budget(f64),
}

#[derive(Clone, Copy)]
enum Metric {
    /// The rate, time or size that the load is about.
    Result,
    Exits,
    DiskWrites,
}

type Row = (Load, Metric, Peer, RatioTarget);

/// Loads that use the same containers are neighbours, because a start takes Docker many seconds.
#[rustfmt::skip]
const ROWS: &[Row] = &[
    (Load::Idle(0),    Metric::Result,     Peer::Docker,       Nothing),
    (Load::Pull,       Metric::Result,     Peer::Docker,       AtMost(1.0)),
    (Load::Run,        Metric::Result,     Peer::Docker,       AtMost(1.0)),
    (Load::ComposeUp,  Metric::Result,     Peer::Docker,       AtMost(1.0)),
    (Load::Get(1),     Metric::Result,     Peer::Docker,       Nothing),
    (Load::Get(1),     Metric::Result,     Peer::Kvm,          AtLeast(1.0)),
    (Load::Get(16),    Metric::Result,     Peer::Docker,       AtLeast(0.5)),
    (Load::Get(16),    Metric::Result,     Peer::Kvm,          AtLeast(1.0)),
    (Load::Get(16),    Metric::Exits,      Peer::Budget(2.0),  AtMost(1.0)),
    (Load::DurableSet, Metric::Result,     Peer::Docker,       AtLeast(0.5)),
    (Load::DurableSet, Metric::Result,     Peer::Kvm,          AtLeast(1.0)),
    (Load::DurableSet, Metric::Exits,      Peer::Budget(20.0), AtMost(1.0)),
    (Load::DurableSet, Metric::DiskWrites, Peer::Docker,       Nothing),
    (Load::Download,   Metric::Result,     Peer::Docker,       AtLeast(0.5)),
    (Load::Download,   Metric::Result,     Peer::Kvm,          AtLeast(1.0)),
    (Load::Neighbours, Metric::Result,     Peer::Docker,       Nothing),
    (Load::Pgbench,    Metric::Result,     Peer::Docker,       Nothing),
    (Load::Pgbench,    Metric::Result,     Peer::Kvm,          AtLeast(1.0)),
    (Load::Memory(30), Metric::Result,     Peer::Docker,       Nothing),
    (Load::Idle(10),   Metric::Result,     Peer::Docker,       AtMost(3.0)),
    (Load::Idle(10),   Metric::Exits,      Peer::Budget(3.0),  AtMost(1.0)),
];

pub fn bench() -> Bench {
    let [rayos, docker, kvm] = [System::RayOs, System::Docker, System::Kvm].map(Series::new);
    let compare = |&(load, metric, peer, promise): &Row| {
        let (suffix, unit) = match metric {
            Metric::Result => ("", load.unit()),
            Metric::Exits => (", exits", Unit::CountPer("exits", load.exit_basis())),
            Metric::DiskWrites => (", disk writes", Unit::CountPer("writes", load.basis())),
        };
        Comparison {
            conditions: format!("{load}{suffix}"),
            ours: contender(&rayos, load, metric),
            peer: match peer {
                Peer::Docker => contender(&docker, load, metric),
                Peer::Kvm => contender(&kvm, load, metric),
                Peer::Budget(value) => budget(value),
            },
            unit,
            promise,
        }
    };
    Bench {
        name: "docker",
        notes: vec![NOTE.into()],
        comparisons: ROWS.iter().map(compare).collect(),
    }
}

fn budget(value: f64) -> Contender {
    Contender::new("the budget", move || {
        Ok(Sample {
            value,
            command_line: String::new(),
        })
    })
}

fn contender(series: &Rc<RefCell<Series>>, load: Load, metric: Metric) -> Contender {
    let series = series.clone();
    let name = series.borrow().system.name();
    let mut run = 0;
    Contender::new(name, move || {
        let sample = series.borrow_mut().sample(load, run, metric)?;
        run += 1;
        Ok(sample)
    })
}

/// The runs of one system. The rows of a load share them.
struct Series {
    system: System,
    /// It boots when the first row needs it.
    pc: Option<Pc>,
    reports: HashMap<Load, Vec<LoadReport>>,
}

impl Series {
    fn new(system: System) -> Rc<RefCell<Self>> {
        Rc::new(RefCell::new(Self {
            system,
            pc: None,
            reports: HashMap::new(),
        }))
    }

    /// A failure drops the PC, because nobody knows what still runs on it.
    fn sample(&mut self, load: Load, run: usize, metric: Metric) -> anyhow::Result<Sample> {
        let mut pc = match self.pc.take() {
            Some(pc) => pc,
            None => Pc::boot(self.system)?,
        };
        let reports = self.reports.entry(load).or_default();
        if run == reports.len() {
            pc.host.guest.resume()?;
            let report = load.measure(&mut pc)?;
            pc.host.guest.pause()?;
            eprint!("{}", report.describe(load));
            reports.push(report);
        }
        let command_line = pc.host.guest.command_line().to_string();
        self.pc = Some(pc);

        let report = &reports[run];
        let value = match metric {
            Metric::Result => report.result,
            Metric::Exits => report.exits.sum(),
            Metric::DiskWrites => report.events.get(counters::DISK_WRITES),
        };
        Ok(Sample {
            value,
            command_line,
        })
    }
}
