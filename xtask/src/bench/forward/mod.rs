//! `bench forward`: frames from one card to another, RayOS beside Linux and the limit.

mod forwarder;
mod traffic;

use std::cell::RefCell;
use std::rc::Rc;

use anyhow::Context;

use super::comparison::{Bench, Comparison, Contender, Sample};
use super::quantity::{Promise, Unit};
use forwarder::{Forwarder, WITHIN, Way};
use traffic::{Load, Traffic};

/// Bytes of a frame, and flows.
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
/// Twice what a port of 20 Mbit/s sends.
const FLOOD_PER_SECOND: f64 = 3300.0;
const PROBES_PER_SECOND: f64 = 2000.0;

/// All guests, and what they did with the latest load.
struct Field {
    forwarders: Vec<Forwarder>,
    rates: Option<[f64; Way::ALL.len()]>,
}

impl Field {
    fn run(
        &mut self,
        way: Way,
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
        for way in Way::ALL {
            rates[way as usize] = self.run(way, load, |traffic| traffic.packets_per_second())?;
        }
        self.rates = Some(rates);
        self.rate(Way::Switch)
    }

    fn rate(&self, way: Way) -> anyhow::Result<f64> {
        Ok(self.rates.context("the load failed")?[way as usize])
    }

    fn best_linux(&self) -> anyhow::Result<Way> {
        let better = |best, way| {
            Ok(if self.rate(way)? > self.rate(best)? {
                way
            } else {
                best
            })
        };
        Way::LINUX.into_iter().try_fold(Way::Bridge, better)
    }

    fn target(&self) -> anyhow::Result<f64> {
        let linux = self.rate(self.best_linux()?)?;
        // What Linux has reached is not beyond the limit.
        Ok(f64::min(
            2.0 * linux,
            0.8 * self.rate(Way::Limit)?.max(linux),
        ))
    }

    fn latency(&mut self, way: Way) -> anyhow::Result<f64> {
        let half = self.rate(self.best_linux()?)? / 2.0;
        self.run(way, LATENCY_LOAD, |traffic| traffic.latency(half, 0.0))
    }

    fn shape(&mut self, rate: &str) -> anyhow::Result<()> {
        let guest = &mut self.forwarders[Way::Switch as usize].guest;
        guest.resume()?;
        guest.ask_rayos(&format!("netio shape eth1 --rate {rate}"), WITHIN)?;
        guest.pause()
    }

    fn latency_beside(&mut self, flood_per_second: f64) -> anyhow::Result<f64> {
        self.shape("20mbit")?;
        let load = Load {
            flows: 1,
            ..LATENCY_LOAD
        };
        let result = self.run(Way::Switch, load, |traffic| {
            traffic.latency(PROBES_PER_SECOND, flood_per_second)
        });
        self.shape("none").and(result)
    }
}

fn contender(
    field: &Rc<RefCell<Field>>,
    (name, way): (&str, Way),
    value: impl Fn(&mut Field) -> anyhow::Result<f64> + 'static,
) -> Contender {
    let field = field.clone();
    let measure = move || {
        let mut field = field.borrow_mut();
        let command_line = field.forwarders[way as usize]
            .guest
            .command_line()
            .to_string();
        Ok(Sample {
            value: value(&mut field)?,
            command_line,
        })
    };
    Contender {
        name: name.to_string(),
        measure: Box::new(measure),
    }
}

/// The first comparison of a load measures all guests; the others look at that.
fn compare(field: &Rc<RefCell<Field>>, load: Load) -> Vec<Comparison> {
    let conditions = format!("{} bytes, {} flows", load.frame_bytes, load.flows);
    let rate = |way: Way| contender(field, (way.name(), way), move |it| it.rate(way));
    let first = contender(field, ("RayOS", Way::Switch), move |it| {
        it.measure_all(load)
    });
    let target = || contender(field, ("the target", Way::Limit), |it| it.target());
    let pairs = [
        (first, rate(Way::Bridge), Promise::Nothing),
        (
            rate(Way::SwitchWithRules),
            rate(Way::Flowtable),
            Promise::Nothing,
        ),
        (rate(Way::Switch), rate(Way::Xdp), Promise::Nothing),
        (rate(Way::OwnCore), rate(Way::Switch), Promise::Nothing),
        (rate(Way::Switch), rate(Way::Limit), Promise::AtLeast(0.8)),
        (rate(Way::SwitchWithRules), target(), Promise::AtLeast(1.0)),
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
        let ours = Way::SwitchWithRules;
        all.push(Comparison {
            conditions: format!("{conditions}, P99 at half the rate of the best Linux"),
            ours: contender(field, (ours.name(), ours), move |it| it.latency(ours)),
            peer: contender(field, ("the best Linux", Way::Xdp), |it| {
                it.latency(it.best_linux()?)
            }),
            unit: Unit::Time,
            promise: Promise::AtMost(1.0),
        });
    }
    all
}

pub fn bench() -> anyhow::Result<Bench> {
    let linux = forwarder::prepare_linux()?;
    let forwarders = Way::ALL
        .iter()
        .map(|way| Forwarder::boot(*way, &linux).context(way.name()));
    let field = Rc::new(RefCell::new(Field {
        forwarders: forwarders.collect::<Result<_, _>>()?,
        rates: None,
    }));
    let loads = LOADS
        .into_iter()
        .flat_map(|(frame_bytes, flows)| compare(&field, Load { frame_bytes, flows }));
    let classes = Comparison {
        conditions: "P99 of the highest class at a port of 20 Mbit/s".to_string(),
        ours: contender(
            &field,
            ("beside 40 Mbit/s of the lowest", Way::Switch),
            |it| it.latency_beside(FLOOD_PER_SECOND),
        ),
        peer: contender(&field, ("alone", Way::Switch), |it| it.latency_beside(0.0)),
        unit: Unit::Time,
        promise: Promise::AtMost(1.2),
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
