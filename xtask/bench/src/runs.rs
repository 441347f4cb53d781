//! Derives several metrics, such as throughput and latency, from the same runs.

use std::cell::RefCell;
use std::rc::Rc;

use anyhow::Context;

use super::comparison::{Comparison, Contender, Sample};
use super::quantity::{RatioTarget, Unit};

/// The results of one run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Report {
    pub per_second: f64,
    /// The median latency, in seconds.
    pub p50: f64,
    pub p99: f64,
}

/// A system that can be measured under loads of type `L`.
pub trait SystemUnderTest<L> {
    fn measure(&mut self, load: &L) -> anyhow::Result<Report>;
    fn command_line(&self) -> String;
}

pub type NamedSystem<L> = (String, Rc<RefCell<dyn SystemUnderTest<L>>>);

/// One metric of a report.
pub struct Metric {
    pub name: &'static str,
    pub unit: Unit,
    pub promise: RatioTarget,
    pub of: fn(&Report) -> f64,
}

impl Metric {
    pub const fn rate(of_what: &'static str, promise: RatioTarget) -> Metric {
        Metric {
            name: "rate",
            unit: Unit::PerSecond(of_what),
            promise,
            of: |report| report.per_second,
        }
    }

    pub const fn latency(
        name: &'static str,
        of: fn(&Report) -> f64,
        promise: RatioTarget,
    ) -> Metric {
        Metric {
            name,
            unit: Unit::Time,
            promise,
            of,
        }
    }
}

/// Throughput and latency metrics whose target is to match or beat the peer.
pub const PARITY_METRICS: &[Metric] = &[
    Metric::rate("requests", RatioTarget::AtLeast(1.0)),
    Metric::latency("P50", |it| it.p50, RatioTarget::AtMost(1.0)),
    Metric::latency("P99", |it| it.p99, RatioTarget::AtMost(1.0)),
];

/// Compares several metrics of the same runs: the first comparison measures, and the others reuse its report.
pub fn compare<L: Copy + 'static>(
    conditions: &str,
    load: L,
    ours: &NamedSystem<L>,
    peer: &NamedSystem<L>,
    values: &'static [Metric],
) -> Vec<Comparison> {
    let ours = Runs::of(ours, load);
    let peer = Runs::of(peer, load);
    let comparisons = values.iter().enumerate().map(|(index, value)| Comparison {
        conditions: format!("{conditions}, {}", value.name),
        ours: ours.contender(index == 0, value.of),
        peer: peer.contender(index == 0, value.of),
        unit: value.unit,
        promise: value.promise,
    });
    comparisons.collect()
}

struct Runs<L> {
    party: NamedSystem<L>,
    load: L,
    latest: Rc<RefCell<Option<Report>>>,
}

impl<L: Copy + 'static> Runs<L> {
    fn of(party: &NamedSystem<L>, load: L) -> Self {
        Runs {
            party: party.clone(),
            load,
            latest: Rc::default(),
        }
    }

    fn contender(&self, is_first: bool, value: fn(&Report) -> f64) -> Contender {
        let (name, server) = self.party.clone();
        let load = self.load;
        let latest = self.latest.clone();
        let measure = move || {
            let mut server = server.borrow_mut();
            let mut latest = latest.borrow_mut();
            if is_first {
                *latest = None;
                *latest = Some(server.measure(&load)?);
            }
            let report = latest.as_ref().context("the load failed")?;
            Ok(Sample {
                value: value(report),
                command_line: server.command_line(),
            })
        };
        Contender::new(&name, measure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake system that gets faster with each run, and whose second run fails.
    struct Counting(f64);

    impl SystemUnderTest<()> for Counting {
        fn measure(&mut self, (): &()) -> anyhow::Result<Report> {
            self.0 += 1.0;
            anyhow::ensure!(self.0 != 2.0, "it hangs");
            Ok(Report {
                per_second: self.0,
                p50: self.0 / 10.0,
                p99: self.0 / 2.0,
            })
        }

        fn command_line(&self) -> String {
            String::new()
        }
    }

    #[test]
    fn values_that_are_shown_together_are_of_the_same_run() {
        let party: NamedSystem<()> = ("server".to_string(), Rc::new(RefCell::new(Counting(0.0))));
        let runs = Runs::of(&party, ());
        let mut rate = runs.contender(true, |report| report.per_second);
        let mut p99 = runs.contender(false, |report| report.p99);
        let mut values = || {
            let value = |sample: anyhow::Result<Sample>| sample.ok().map(|sample| sample.value);
            (value((rate.measure)()), value((p99.measure)()))
        };
        assert_eq!(values(), (Some(1.0), Some(0.5)));
        assert_eq!(values(), (None, None));
        assert_eq!(values(), (Some(3.0), Some(1.5)));
    }
}
