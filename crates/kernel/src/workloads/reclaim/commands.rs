//! `compress`, `mem frag` and `mem defrag`.

use super::{JOB, Lookup, Reclaim, ReclaimPolicy};
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use rayos_base::memory_settings::{CompressionLevel, OVERCOMMIT_PERCENT_MAX};
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_platform::memory::compression::{self, ENCODING_NAMES, PAGE_BYTES};
use rayos_platform::memory::control::{Fragmentation, control};
use rayos_platform::memory::sweep::SweepMode;

const PASS_TIMEOUT: Duration = Duration::from_secs(3600);
/// Several passes are needed: a running program takes back some pages while they are being moved, and each such page
/// keeps its block fragmented.
const DEFRAG_PASSES: usize = 3;
const LEVEL: Argument = required("LEVEL", ArgumentKind::Keyword(&CompressionLevel::NAMES));
const POLICY: Argument = required("POLICY", ArgumentKind::Keyword(&ReclaimPolicy::NAMES));
const VALUE: Argument = optional(
    "VALUE",
    ArgumentKind::Number {
        min: 1,
        max: super::POLICY_VALUE_MAX,
    },
);
const PERCENT: Argument = required(
    "PERCENT",
    ArgumentKind::Number {
        min: 100,
        max: OVERCOMMIT_PERCENT_MAX,
    },
);

pub(super) const COMMANDS: CommandTable = &[
    command(
        Group::Workloads,
        "compress",
        "compress cold pages of containers and virtual machines",
        "It is off until a level is set. The VALUE of a policy is a percentage of the memory for threshold (85), and \
         seconds without use for time (60).",
        actions! {
            "status" [] "show the settings and the memory saved", READ_ONLY, read_only(status);
            "stats" [] "show counters, and the pages by encoding", READ_ONLY, read_only(stats);
            "level" [LEVEL] "choose between speed and savings", ADMINISTER, mutating(level);
            "policy" [POLICY, VALUE] "choose when pages are compressed", ADMINISTER, mutating(policy);
            "overcommit" [PERCENT] "let containers ask for more memory than there is",
                ADMINISTER, mutating(overcommit);
            "run" [] "compress all pages now", ADMINISTER, mutating(run);
        },
    ).with_examples(&["compress level balanced", "compress policy time 120"]),
    extend_command(
        "mem",
        actions! {
            "frag" [] "show how fragmented the free memory is", READ_ONLY, read_only(frag);
            "defrag" [] "shrink the heap and move pages together", ADMINISTER, mutating(defrag);
        },
    ),
];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let reclaim = cx.get::<Reclaim>();
    let held = compression::statistics().unwrap_or_default().held;
    let pages: u64 = held.iter().map(|(pages, _)| pages).sum();
    let original = pages * PAGE_BYTES as u64;
    let pool = cx.memory().compressed_bytes;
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

fn stats(_: &Call, _: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let statistics = compression::statistics().unwrap_or_default();
    report.fields("counters").counters(&statistics.counters);
    let mut table = report.table("pages", columns![encoding pages size_bytes]);
    for (kind, (pages, bytes)) in ENCODING_NAMES.into_iter().zip(statistics.held) {
        table.row(cells! { kind, pages, bytes });
    }
    Ok(())
}

settings! {
    pub(super) struct CompressConfig: "compress" {
        level: String => CompressionLevel::parse,
        policy: String => ReclaimPolicy::parse,
        overcommit: u64 => number_in(100..=OVERCOMMIT_PERCENT_MAX),
    }
    apply: apply_compression
}

fn apply_compression(
    cx: &mut KernelContext,
    level: Option<CompressionLevel>,
    policy: Option<ReclaimPolicy>,
    overcommit_percent: Option<u64>,
) {
    let boot = cx.boot_view().config.memory;
    cx.with(|reclaim: &mut Reclaim, cx| {
        reclaim.level = level.unwrap_or(boot.compression);
        reclaim.policy = policy.unwrap_or(ReclaimPolicy::DEFAULT);
        reclaim.overcommit_percent = overcommit_percent.unwrap_or(boot.overcommit_percent);
        reclaim.on_settings(cx);
    });
}

fn level(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = String::from(call.text(0).unwrap_or_default());
    let answer = format!("level set to {word}");
    change_setting(call, cx, answer, move |it: &mut CompressConfig| {
        it.level = Some(word)
    })
}

fn policy(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let text = call.arguments.join(" ");
    let answer = format!("policy set to {}", ReclaimPolicy::parse(&text)?);
    change_setting(call, cx, answer, move |it: &mut CompressConfig| {
        it.policy = Some(text)
    })
}

fn overcommit(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let percent = call.number(0).unwrap_or(100);
    let answer = format!("overcommit set to {percent}%");
    change_setting(call, cx, answer, move |it: &mut CompressConfig| {
        it.overcommit = Some(percent)
    })
}

fn run(_: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let level = kernel.get::<Reclaim>().level;
    if level == CompressionLevel::None {
        return Err("compression is off; turn it on with compress level fast".into());
    }
    let goal = SweepMode::Compress { level, age: 0 };
    Ok(CommandOutcome::wait(PASS_TIMEOUT, async move |mut cx| {
        pass(&mut cx, &[goal], "compressed").await
    }))
}

async fn pass(
    cx: &mut TaskContext,
    goals: &[SweepMode],
    done: &'static str,
) -> Result<(), Failure> {
    let started_at = cx.with(|kernel, _| kernel.now());
    let mut seen = 0;
    let mut count = 0;
    for &goal in goals {
        let swept = cx
            .request(|kernel, reply| kernel.get_mut::<Reclaim>().begin(goal, reply))
            .await?;
        seen = swept.scanned;
        count += swept.done;
    }
    cx.with(|kernel, report| {
        let elapsed = kernel.now().since(started_at);
        report
            .fields("pages")
            .count("seen", seen)
            .count(done, count)
            .value("took_ns", elapsed);
    });
    Ok(())
}

fn show(report: &mut Report, title: &'static str, frames: Fragmentation) {
    let of = frames.scattered_bytes;
    let to = frames.unused_bytes;
    report
        .fields(title)
        .count("unused_bytes", to)
        .count("scattered_bytes", of)
        .count("largest_block_bytes", frames.largest_block_bytes)
        .value("fragmentation_ratio", Value::Ratio { of, to });
}

fn frag(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    show(report, "frames", (control()?.fragmentation)());
    let memory = cx.memory();
    let of = memory
        .heap_mapped_bytes
        .saturating_sub(memory.heap_used_bytes);
    let to = memory.heap_mapped_bytes;
    report
        .fields("heap")
        .count("unused_bytes", of)
        .value("unused_ratio", Value::Ratio { of, to });
    Ok(())
}

pub(crate) async fn defragment(cx: &mut TaskContext) -> Result<(), Failure> {
    let shrink = control()?.shrink_heap;
    cx.with(|kernel, _| kernel.start_job(JOB, shrink))?.await?;
    pass(cx, &[SweepMode::Compact; DEFRAG_PASSES], "moved").await
}

fn defrag(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let control = control()?;
    let before = (control.fragmentation)();
    Ok(CommandOutcome::wait(PASS_TIMEOUT, async move |mut cx| {
        defragment(&mut cx).await?;
        cx.with_report(|report| {
            show(report, "before", before);
            show(report, "after", (control.fragmentation)());
        });
        Ok(())
    }))
}
