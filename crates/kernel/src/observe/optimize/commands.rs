//! `optimize`: levels of speed, and what the kernel's fast paths take.

use super::Optimizer;
use super::bench::{self, percentile};
use super::level::Level;
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::vec::Vec;
use rayos_base::capability::{Capability, EventKind};
use rayos_base::report::{Report, Value};
use rayos_base::subject::Subject;

const LEVEL: Word = Word::Number {
    least: 0,
    most: Level::MOST,
};

pub const ROWS: Rows = &[command(
    Group::Observe,
    "optimize",
    "trade processor time for speed, and measure fast paths",
    "Higher levels answer sooner and use more processor time. The setting optimize=LEVEL sets the level at boot.",
    actions! {
        "status" [] "show the levels and which one is in force", LOOK, look(status);
        "level" [required("LEVEL", LEVEL)] "set the level", ADMINISTER, change(level);
        "bench" [] "benchmark firewall lookups, capability checks, metrics and audit entries",
            ADMINISTER, change(bench);
        "profile" [] "show how long phases of the control loop and answers to typed keys took lately",
            LOOK, look(profile);
        "stats" [] "show how often fast paths were taken", LOOK, look(stats);
    },
)];

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let own = around.get::<Optimizer>().level;
    let mut levels = report.table("levels", columns![level in_force effect]);
    for level in Level::ALL {
        levels.row(cells! { level.number(), level == own, level.effect() });
    }
    Ok(())
}

fn level(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let level = Level::of(call.number(0).unwrap_or_default());
    around.with(|optimizer: &mut Optimizer, around| optimizer.set_level(around, level));
    Ok(Then::Done)
}

fn bench(_: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    Ok(Then::wait(bench::LIMIT, async |mut cx| {
        let results = cx.ask(|around, reply| around.get_mut::<Optimizer>().bench.start(reply));
        let results = results.await?;
        cx.show(|report| results.report(report));
        Ok(())
    }))
}

fn profile(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![operation times p50_ns p90_ns p99_ns longest_ns];
    let mut table = report.table("latest", columns);
    let mut add = |name, recent: &mut dyn Iterator<Item = &u32>| {
        let mut recent: Vec<u64> = recent.map(|took| (*took).into()).collect();
        recent.sort_unstable();
        let [p50, p90, p99, longest] = [50, 90, 99, 100].map(|share| percentile(&recent, share));
        table.row(cells! { name, recent.len(), p50, p90, p99, longest });
    };
    for phase in &around.tick.phases {
        add(phase.name, &mut phase.recent.iter());
    }
    add("answer to a key", &mut around.tick.answers.iter());
    Ok(())
}

fn stats(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let firewall = around.get::<Network>().firewall();
    let (without_search, checks) = firewall.fast_path();
    let grants = around.handlers.grants();
    let by_subject = Subject::all().flat_map(|subject| {
        let held = Capability::ALL.into_iter();
        held.map(move |capability| grants.passes(subject, capability))
    });
    let at_once: u64 = by_subject.sum();
    let looked_up = [EventKind::CheckPass, EventKind::CheckFail].map(|kind| grants.count(kind));
    let paths = [
        ("firewall", without_search, checks),
        (
            "capabilities",
            at_once,
            at_once + looked_up.iter().sum::<u64>(),
        ),
    ];
    let mut table = report.table("fast paths", columns![checks_of checks fast_path hit_ratio]);
    for (name, of, to) in paths {
        table.row(cells! { name, to, of, Value::Ratio { of, to } });
    }
    report
        .fields("control loop")
        .count("rounds", around.tick.ticks)
        .count("without_sleep", around.get::<Optimizer>().rounds_awake);
    Ok(())
}
