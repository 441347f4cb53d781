//! `bench volume`: a distributed volume beside a local one and DRBD.

mod load;
mod testbed;

use std::cell::RefCell;
use std::rc::Rc;

use crate::comparison::{Bench, Comparison, Contender, Sample};
use crate::quantity::{RatioTarget, Unit};
use load::{FIO_BYTES, Load};
use testbed::{Backend, Testbed, VolumeReport};

const NOTE: &str = "The same Linux guest runs on the first of three RayOS nodes, or under KVM on the first of two Linux hosts with DRBD 8.4. Bytes are those of a whole run on the busiest disk, as QEMU counts them. The hosts that are not measured stand still.";

type MetricFn = fn(&VolumeReport) -> f64;

const RATE: MetricFn = |it| it.per_second;
const WRITTEN: MetricFn = |it| it.written_bytes as f64;
const READ: MetricFn = |it| it.read_bytes as f64;

pub fn bench() -> Bench {
    let fio = Series::new(Backend::Distributed, Load::Fio);
    let pgbench = Series::new(Backend::Distributed, Load::Pgbench);
    let mut comparisons = vec![
        amplification(&fio, "written", WRITTEN, 3.0),
        amplification(&fio, "read", READ, 0.5),
    ];

    for (ours, backend, promise) in [
        (&fio, Backend::Local, RatioTarget::Nothing),
        (&fio, Backend::Drbd, RatioTarget::Nothing),
        (&pgbench, Backend::Local, RatioTarget::AtLeast(0.5)),
        (&pgbench, Backend::Drbd, RatioTarget::AtLeast(1.0)),
    ] {
        let load = ours.borrow().load;
        let peer = Series::new(backend, load);
        for (name, metric, unit, promise) in [
            ("rate", RATE, load.unit(), promise),
            ("written", WRITTEN, Unit::Bytes, RatioTarget::Nothing),
        ] {
            comparisons.push(Comparison {
                conditions: format!("{} beside {}, {name}", load.name(), backend.name()),
                ours: contender(ours, metric),
                peer: contender(&peer, metric),
                unit,
                promise,
            });
        }
    }

    Bench {
        name: "volume",
        notes: vec![NOTE.into()],
        comparisons,
    }
}

fn amplification(fio: &Rc<RefCell<Series>>, name: &str, metric: MetricFn, max: f64) -> Comparison {
    let guest_writes = || {
        Ok(Sample {
            value: FIO_BYTES as f64,
            command_line: Load::Fio.run_script(),
        })
    };
    Comparison {
        conditions: format!("fio amplification, {name}"),
        ours: contender(fio, metric),
        peer: Contender::new("written by the guest", guest_writes),
        unit: Unit::Bytes,
        promise: RatioTarget::AtMost(max),
    }
}

fn contender(series: &Rc<RefCell<Series>>, metric: MetricFn) -> Contender {
    let series = series.clone();
    let name = series.borrow().backend.name();
    let mut run = 0;
    Contender::new(name, move || {
        let sample = series.borrow_mut().sample(run, metric)?;
        run += 1;
        Ok(sample)
    })
}

/// The runs of one load on one backend, which its rows share.
struct Series {
    backend: Backend,
    load: Load,
    /// Booting takes minutes, so it waits for a row that `--only` has selected.
    testbed: Option<Testbed>,
    reports: Vec<VolumeReport>,
}

impl Series {
    fn new(backend: Backend, load: Load) -> Rc<RefCell<Self>> {
        Rc::new(RefCell::new(Self {
            backend,
            load,
            testbed: None,
            reports: Vec::new(),
        }))
    }

    /// A failure drops the testbed, because its guest may still be busy.
    fn sample(&mut self, run: usize, metric: MetricFn) -> anyhow::Result<Sample> {
        let mut testbed = match self.testbed.take() {
            Some(testbed) => testbed,
            None => Testbed::boot(self.backend, self.load)?,
        };
        if run == self.reports.len() {
            self.reports.push(testbed.measure(self.load)?);
        }
        let command_line = testbed.command_line().to_string();
        self.testbed = Some(testbed);
        Ok(Sample {
            value: metric(&self.reports[run]),
            command_line,
        })
    }
}
