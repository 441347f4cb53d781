//! `compress`, `mem frag` and `mem defrag`.

use super::{ORDER, Policy, Reclaim};
use crate::subsystem::*;
use rayos_base::memory_settings::{CompressionLevel, OVERCOMMIT_PERCENT_MAX};
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_platform::memory::compression::{self, KINDS, PAGE_BYTES};
use rayos_platform::memory::control::{Fragmentation, control};
use rayos_platform::memory::sweep::Aim;

const PASS_LIMIT: Duration = Duration::from_secs(3600);
/// A running program takes back some of its pages while they move, and each one spoils a block.
const DEFRAG_PASSES: usize = 3;
const LEVEL: Argument = required("LEVEL", Word::Keyword(&CompressionLevel::NAMES));
const POLICY: Argument = required("POLICY", Word::Keyword(&Policy::NAMES));
const VALUE: Argument = optional(
    "VALUE",
    Word::Number {
        least: 1,
        most: 86_400,
    },
);
const PERCENT: Argument = required(
    "PERCENT",
    Word::Number {
        least: 100,
        most: OVERCOMMIT_PERCENT_MAX,
    },
);

pub const ROWS: Rows = &[
    command(
        Group::Workloads,
        "compress",
        "compress cold pages of containers and virtual machines",
        "It is off until a level is set. The VALUE of a policy is a percentage of the memory for threshold (85), and \
         seconds without use for time (60).",
        actions! {
            "status" [] "show the settings and the memory saved", LOOK, look(status);
            "stats" [] "show counters, and the pages by encoding", LOOK, look(stats);
            "level" [LEVEL] "choose between speed and savings", ADMINISTER, change(level);
            "policy" [POLICY, VALUE] "choose when pages are compressed", ADMINISTER, change(policy);
            "overcommit" [PERCENT] "let containers ask for more memory than there is",
                ADMINISTER, change(overcommit);
            "run" [] "compress all pages now", ADMINISTER, change(run);
        },
    ),
    more(
        "mem",
        actions! {
            "frag" [] "show how fragmented the free memory is", LOOK, look(frag);
            "defrag" [] "shrink the heap and move pages together", ADMINISTER, change(defrag);
        },
    ),
];

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let reclaim = around.get::<Reclaim>();
    let held = compression::statistics().unwrap_or_default().held;
    let pages: u64 = held.iter().map(|it| it.0).sum();
    let (original, pool) = (pages * PAGE_BYTES as u64, around.memory().compressed_bytes);
    report
        .fields("compression")
        .text("level", CompressionLevel::NAMES[reclaim.level as usize])
        .value("policy", format_args!("{}", reclaim.policy))
        .count("overcommit_percent", reclaim.overcommit_percent)
        .count("pages", pages)
        .count("original_bytes", original)
        .count("pool_bytes", pool)
        .value(
            "saved_ratio",
            Value::Ratio {
                of: original.saturating_sub(pool),
                to: original,
            },
        );
    Ok(())
}

fn stats(_: &Call<'_>, _: &Around, report: &mut Report) -> Result<(), Failure> {
    let statistics = compression::statistics().unwrap_or_default();
    report.fields("counters").counters(&statistics.counters);
    let mut table = report.table("pages", columns![encoding pages size_bytes]);
    for (kind, (pages, bytes)) in KINDS.into_iter().zip(statistics.held) {
        table.row(cells! { kind, pages, bytes });
    }
    Ok(())
}

fn set(around: &mut Around, change: impl FnOnce(&mut Reclaim)) -> Result<Then, Failure> {
    around.with(|reclaim: &mut Reclaim, around| {
        change(reclaim);
        reclaim.on_settings(around);
    });
    Ok(Then::Done)
}

fn level(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let name = call.text(0).unwrap_or_default();
    let level = CompressionLevel::parse(name)?;
    report.text("").line(format_args!("level set to {name}"));
    set(around, |it| it.level = level)
}

fn policy(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let policy = Policy::parse(call.text(0).unwrap_or_default(), call.number(1))?;
    report.text("").line(format_args!("policy set to {policy}"));
    set(around, |it| it.policy = policy)
}

fn overcommit(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let percent = call.number(0).unwrap_or(100);
    report
        .text("")
        .line(format_args!("overcommit set to {percent}%"));
    set(around, |it| it.overcommit_percent = percent)
}

fn run(_: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let level = around.get::<Reclaim>().level;
    if level == CompressionLevel::None {
        return Err("compression is off; turn it on with compress level fast".into());
    }
    let aim = Aim::Compress { level, age: 0 };
    Ok(Then::wait(PASS_LIMIT, async move |mut cx| {
        pass(&mut cx, &[aim], "compressed").await
    }))
}

async fn pass(cx: &mut Cx, aims: &[Aim], done: &'static str) -> Result<(), Failure> {
    let begun = cx.with(|around, _| around.now());
    let (mut seen, mut count) = (0, 0);
    for &aim in aims {
        let swept = cx
            .ask(|around, reply| around.get_mut::<Reclaim>().begin(aim, reply))
            .await?;
        (seen, count) = (swept.seen, count + swept.done);
    }
    cx.with(|around, report| {
        let took = around.now().since(begun);
        report
            .fields("pages")
            .count("seen", seen)
            .count(done, count)
            .value("took_ns", took);
    });
    Ok(())
}

fn show(report: &mut Report, title: &'static str, frames: Fragmentation) {
    let (of, to) = (frames.scattered_bytes, frames.unused_bytes);
    report
        .fields(title)
        .count("unused_bytes", to)
        .count("scattered_bytes", of)
        .count("largest_block_bytes", frames.largest_block_bytes)
        .value("fragmentation_ratio", Value::Ratio { of, to });
}

fn frag(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    show(report, "frames", (control()?.fragmentation)());
    let memory = around.memory();
    let (of, to) = (
        memory
            .heap_mapped_bytes
            .saturating_sub(memory.heap_used_bytes),
        memory.heap_mapped_bytes,
    );
    report
        .fields("heap")
        .count("unused_bytes", of)
        .value("unused_ratio", Value::Ratio { of, to });
    Ok(())
}

pub async fn defragment(cx: &mut Cx) -> Result<(), Failure> {
    let shrink = control()?.shrink_heap;
    cx.with(|around, _| around.start_job(ORDER, shrink))?
        .await?;
    pass(cx, &[Aim::Compact; DEFRAG_PASSES], "moved").await
}

fn defrag(_: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let control = control()?;
    let before = (control.fragmentation)();
    Ok(Then::wait(PASS_LIMIT, async move |mut cx| {
        defragment(&mut cx).await?;
        cx.show(|report| {
            show(report, "before", before);
            show(report, "after", (control.fragmentation)());
        });
        Ok(())
    }))
}
