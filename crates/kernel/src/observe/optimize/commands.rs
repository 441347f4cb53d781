//! `optimize`: sets the optimisation level and measures fast paths.

use super::bench::{self, percentile};
use super::{Lookup, OptimizeLevel, Optimizer};
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::capability::{Capability, CapabilityEventKind};
use rayos_base::report::{Report, Value};
use rayos_base::sort::IndirectSort;
use rayos_base::subject::Subject;

const LEVEL: ArgumentKind = ArgumentKind::Number {
    min: 0,
    max: OptimizeLevel::MAX,
};

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "optimize",
    "trade processor time for speed, and measure fast paths",
    "Higher levels answer sooner and use more processor time. The setting optimize=LEVEL sets the level at boot.",
    actions! {
        "status" [] "show the levels and which one is in force", READ_ONLY, read_only(status);
        "level" [required("LEVEL", LEVEL)] "set the level", ADMINISTER, mutating(level);
        "bench" [] "benchmark firewall lookups, capability checks, metrics and audit entries",
            ADMINISTER, mutating(bench);
        "profile" [] "show how long phases of the control loop and answers to typed keys took lately",
            READ_ONLY, read_only(profile);
        "stats" [] "show how often fast paths were taken", READ_ONLY, read_only(stats);
    },
).with_examples(&["optimize level 2", "optimize stats"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let current = cx.get::<Optimizer>().level;
    let mut levels = report.table("levels", columns![level active effect]);
    for level in OptimizeLevel::ALL {
        levels.row(cells! { level.number(), level == current, level.description() });
    }
    Ok(())
}

settings! {
    pub(super) struct OptimizeConfig: "optimize" {
        level: u64 => number_in(0..=OptimizeLevel::MAX),
    }
    apply: apply_level
}

fn apply_level(cx: &mut KernelContext, level: Option<u64>) {
    let level = OptimizeLevel::from_number(level.unwrap_or(cx.boot_view().config.optimize.into()));
    cx.with(|optimizer: &mut Optimizer, cx| optimizer.set_level(cx, level));
}

fn level(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let level = call.number(0).unwrap_or_default();
    let answer = format!("level set to {level}");
    change_setting(call, cx, answer, move |it: &mut OptimizeConfig| {
        it.level = Some(level)
    })
}

fn bench(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(bench::TIMEOUT, async |mut cx| {
        let results = cx.request(|kernel, reply| kernel.get_mut::<Optimizer>().bench.start(reply));
        let results = results.await?;
        cx.with_report(|report| results.write_report(report));
        Ok(())
    }))
}

fn profile(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![operation count p50_ns p90_ns p99_ns max_ns];
    let mut table = report.table("latest", columns);
    let mut add = |name, recent: &mut dyn Iterator<Item = &u32>| {
        let mut recent: Vec<u64> = recent.map(|took| (*took).into()).collect();
        recent.sort_indirect();
        let [p50, p90, p99, longest] =
            [50, 90, 99, 100].map(|percent| percentile(&recent, percent));
        table.row(cells! { name, recent.len(), p50, p90, p99, longest });
    };
    for phase in &cx.tick.phases {
        add(phase.name, &mut phase.recent.iter());
    }
    add("answer to a key", &mut cx.tick.input_latencies.iter());
    Ok(())
}

fn stats(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let firewall = cx.get::<Network>().firewall();
    let (without_search, checks) = firewall.fast_path_hits();
    let grants = cx.handlers.grants();
    let by_subject = Subject::all().flat_map(|subject| {
        let held = Capability::ALL.into_iter();
        held.map(move |capability| grants.fast_pass_count(subject, capability))
    });
    let fast_checks: u64 = by_subject.sum();
    let looked_up = [
        CapabilityEventKind::CheckPass,
        CapabilityEventKind::CheckFail,
    ]
    .map(|kind| grants.event_count(kind));

    let paths = [
        ("firewall", without_search, checks),
        (
            "capabilities",
            fast_checks,
            fast_checks + looked_up.iter().sum::<u64>(),
        ),
    ];
    let mut table = report.table("fast paths", columns![subsystem checks fast_path hit_ratio]);
    for (name, of, to) in paths {
        table.row(cells! { name, to, of, Value::Ratio { of, to } });
    }

    report
        .fields("control loop")
        .count("rounds", cx.tick.ticks)
        .count("busy_polls", cx.get::<Optimizer>().ticks_awake);
    Ok(())
}
