//! `bench forward`: compares frame forwarding in RayOS and Linux.

mod forwarder;
mod traffic;

use std::cell::RefCell;
use std::rc::Rc;

use anyhow::Context;

use super::comparison::{Bench, Comparison, Contender, Sample};
use super::quantity::{RatioTarget, Unit};
use forwarder::ForwardingMode::{Bridge, Flowtable, Limit, OwnCore, Switch, SwitchWithRules, Xdp};
use forwarder::{Forwarder, ForwardingMode, TIMEOUT};
use traffic::{Load, Traffic};

/// Frame size in bytes, and number of flows.
const LOADS: [(usize, u64); 6] = [
    (64, 1),
    (64, 100),
    (64, 1024),
    (512, 100),
    (1500, 1),
    (1500, 1024),
];
const LATENCY_LOAD: Load = Load {
    frame_bytes: 64,
    flows: 100,
};
/// Twice the frame rate that a 20 Mbit/s port can carry.
const FLOOD_PER_SECOND: f64 = 3300.0;
const PROBES_PER_SECOND: f64 = 2000.0;

/// All guests, and their rates under the latest load.
struct Testbed {
    forwarders: Vec<Forwarder>,
    rates: Option<[f64; ForwardingMode::ALL.len()]>,
}

impl Testbed {
    fn run(
        &mut self,
        way: ForwardingMode,
        load: Load,
        work: impl FnOnce(&Traffic) -> anyhow::Result<f64>,
    ) -> anyhow::Result<f64> {
        let forwarder = &mut self.forwarders[way as usize];
        forwarder.guest.resume()?;
        let result = Traffic::open(forwarder, load).and_then(|traffic| work(&traffic));
        forwarder.guest.pause()?;
        result.context(way.name())
    }

    fn measure_all(&mut self, load: Load) -> anyhow::Result<f64> {
        let mut rates = self.rates.take().unwrap_or_default();
        for way in ForwardingMode::ALL {
            rates[way as usize] = self.run(way, load, |traffic| traffic.packets_per_second())?;
        }
        self.rates = Some(rates);
        self.rate(Switch)
    }

    fn rate(&self, way: ForwardingMode) -> anyhow::Result<f64> {
        Ok(self.rates.context("the load failed")?[way as usize])
    }

    fn best_linux(&self) -> anyhow::Result<ForwardingMode> {
        let better = |best, way| {
            Ok(if self.rate(way)? > self.rate(best)? {
                way
            } else {
                best
            })
        };
        ForwardingMode::LINUX.into_iter().try_fold(Bridge, better)
    }

    fn target(&self) -> anyhow::Result<f64> {
        let linux = self.rate(self.best_linux()?)?;
        // If Linux is faster than `ForwardingMode::Limit`, use its rate as the upper bound.
        Ok(f64::min(2.0 * linux, 0.8 * self.rate(Limit)?.max(linux)))
    }

    fn latency(&mut self, way: ForwardingMode) -> anyhow::Result<f64> {
        let half = self.rate(self.best_linux()?)? / 2.0;
        self.run(way, LATENCY_LOAD, |traffic| traffic.latency(half, 0.0))
    }

    fn shape(&mut self, rate: &str) -> anyhow::Result<()> {
        let guest = &mut self.forwarders[Switch as usize].guest;
        guest.resume()?;
        guest.run_rayos(&format!("netio shape eth1 --rate {rate}"), TIMEOUT)?;
        guest.pause()
    }

    fn latency_beside(&mut self, flood_per_second: f64) -> anyhow::Result<f64> {
        self.shape("20mbit")?;
        let load = Load {
            flows: 1,
            ..LATENCY_LOAD
        };
        let result = self.run(Switch, load, |traffic| {
            traffic.latency(PROBES_PER_SECOND, flood_per_second)
        });
        self.shape("none").and(result)
    }
}

fn contender(
    testbed: &Rc<RefCell<Testbed>>,
    name: &str,
    way: ForwardingMode,
    value: impl Fn(&mut Testbed) -> anyhow::Result<f64> + 'static,
) -> Contender {
    let testbed = testbed.clone();
    let measure = move || {
        let mut testbed = testbed.borrow_mut();
        let command_line = testbed.forwarders[way as usize]
            .guest
            .command_line()
            .to_string();
        Ok(Sample {
            value: value(&mut testbed)?,
            command_line,
        })
    };
    Contender::new(name, measure)
}

/// Builds the comparisons for a load. The first measures all guests; the others reuse its results.
fn compare(testbed: &Rc<RefCell<Testbed>>, load: Load) -> Vec<Comparison> {
    let conditions = format!("{} bytes, {} flows", load.frame_bytes, load.flows);
    let rate = |way: ForwardingMode| contender(testbed, way.name(), way, move |it| it.rate(way));
    let first = contender(testbed, "RayOS", Switch, move |it| it.measure_all(load));
    let target = || contender(testbed, "the target", Limit, |it| it.target());

    let pairs = [
        (first, rate(Bridge), RatioTarget::Nothing),
        (rate(SwitchWithRules), rate(Flowtable), RatioTarget::Nothing),
        (rate(Switch), rate(Xdp), RatioTarget::Nothing),
        (rate(OwnCore), rate(Switch), RatioTarget::Nothing),
        (rate(Switch), rate(Limit), RatioTarget::AtLeast(0.8)),
        (rate(SwitchWithRules), target(), RatioTarget::AtLeast(1.0)),
    ];

    let unit = Unit::PerSecond("packets");
    let mut all = Vec::from(pairs.map(|(ours, peer, promise)| Comparison {
        conditions: conditions.clone(),
        ours,
        peer,
        unit,
        promise,
    }));

    if (load.frame_bytes, load.flows) == (LATENCY_LOAD.frame_bytes, LATENCY_LOAD.flows) {
        let ours = SwitchWithRules;
        all.push(Comparison {
            conditions: format!("{conditions}, P99 at half the rate of the best Linux"),
            ours: contender(testbed, ours.name(), ours, move |it| it.latency(ours)),
            peer: contender(testbed, "the best Linux", Xdp, |it| {
                it.latency(it.best_linux()?)
            }),
            unit: Unit::Time,
            promise: RatioTarget::AtMost(1.0),
        });
    }
    all
}

pub fn bench() -> anyhow::Result<Bench> {
    let linux = forwarder::prepare_linux()?;
    let forwarders = ForwardingMode::ALL
        .iter()
        .map(|way| Forwarder::boot(*way, &linux).context(way.name()));
    let testbed = Rc::new(RefCell::new(Testbed {
        forwarders: forwarders.collect::<Result<_, _>>()?,
        rates: None,
    }));
    let loads = LOADS
        .into_iter()
        .flat_map(|(frame_bytes, flows)| compare(&testbed, Load { frame_bytes, flows }));
    let classes = Comparison {
        conditions: "P99 of the highest class at a port of 20 Mbit/s".to_string(),
        ours: contender(&testbed, "beside 40 Mbit/s of the lowest", Switch, |it| {
            it.latency_beside(FLOOD_PER_SECOND)
        }),
        peer: contender(&testbed, "alone", Switch, |it| it.latency_beside(0.0)),
        unit: Unit::Time,
        promise: RatioTarget::AtMost(1.2),
    };
    Ok(Bench {
        name: "forward",
        notes: vec![
            format!("Each guest has one core and two virtio cards on taps, without vhost; \"on a core of its own\" adds a second core. Linux is {}. Frames are counted at the receiving tap.", linux.version),
            "The limit is a direct network of RayOS, which moves buffers from ring to ring and reads no frame. The target is twice the best Linux, or 0.8 of the limit where that is less; a faster Linux counts as the limit.".to_string(),
        ],
        comparisons: loads.chain([classes]).collect(),
    })
}
