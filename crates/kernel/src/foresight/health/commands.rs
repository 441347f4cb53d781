//! `health`: signals, predicted failures, and fault injection.

use crate::foresight::{Foresight, Lookup, RunningTask};
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::subsystem::{KernelContext, TaskContext};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_anomaly::SAMPLE_PERIOD;
use rayos_anomaly::health::signals::{SIGNAL_CATEGORIES, Signal};
use rayos_anomaly::health::watch::{FIXED_ONE, Severity, SignalTracker};
use rayos_base::failure::Failure;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_fat::files::FileAction;
use rayos_platform::memory::control::control;

const FAULT: Argument = required("RESOURCE", ArgumentKind::Keyword(&["memory", "files"]));
const SECONDS: Argument = required(
    "SECONDS",
    ArgumentKind::Number {
        min: 10,
        max: 86_400,
    },
);
const ABSENT: &str = "not present";

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "health",
    "predict failures of the node",
    "The confidence is a model's estimate that a signal fails within three minutes; a warning begins at 75%. Injecting \
     needs the setting debug=1.",
    actions! {
        "status" [] "show the worst severity in each category", READ_ONLY, read_only(status);
        "signals" [] "show how close each signal is to its limit", READ_ONLY, read_only(signals);
        "predict" [] "list the failures that are expected, and why", READ_ONLY, read_only(predict);
        "history" [] "list the latest warnings", READ_ONLY, read_only(history);
        "inject" [FAULT, SECONDS] "use up the free memory or file space in that time",
            ADMINISTER_TO_FILE, mutating(inject);
        "inject stop" [] "release the injected memory and files", ADMINISTER_TO_FILE, mutating(stop);
    },
).with_examples(&["health signals", "health predict"])];

const BLOCK_BYTES: usize = 64 << 10;
/// The maximum amount of memory that an injected fault consumes per sample, in bytes. The limit keeps ticks short.
const MEMORY_STEP_MAX: u64 = 128 << 20;
const FILE_STEP_MAX: u64 = 1 << 20;
pub(crate) const FILE_TIMEOUT: Duration = Duration::from_secs(60);

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(cx)?.health;
    let mut table = report.table("categories", columns![category state signals]);
    for category in SIGNAL_CATEGORIES {
        let watches = health
            .watches
            .iter()
            .filter(|it| it.key.signal.category() == category);
        let state = match watches.clone().map(SignalTracker::severity).max() {
            None if health.watches.is_empty() => Value::Unknown,
            None => ABSENT.into(),
            Some(worst) => worst.map_or("ok", Severity::name).into(),
        };
        table.row(cells! { category, state, watches.count() });
    }
    Ok(())
}

const fn share(parts: i64) -> Value<'static> {
    Value::Ratio {
        of: parts as u64,
        to: FIXED_ONE as u64,
    }
}

fn signals(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(cx)?.health;
    let mut table = report.table("signals", columns![signal subject state level_ratio]);
    for &signal in Signal::ALL {
        let watches = health.watches.iter().filter(|it| it.key.signal == signal);
        for it in watches.clone() {
            let state = it.severity().map_or("ok", Severity::name);
            table.row(
                cells! { signal.name(), it.key.subject.as_str(), state, share(it.trend.latest_level()) },
            );
        }
        if watches.count() == 0 {
            let state = (!health.watches.is_empty()).then_some(ABSENT);
            table.row(cells! { signal.name(), "", state, Value::Unknown });
        }
    }
    Ok(())
}

fn predict(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(cx)?.health;
    let columns = columns![signal subject failure severity confidence_ratio time_left_ns reason];
    let mut table = report.table("predictions", columns);
    for (it, severity) in health
        .watches
        .iter()
        .filter_map(|it| Some((it, it.severity()?)))
    {
        let signal = it.key.signal;
        table.row(cells! {
            signal.name(), it.key.subject.as_str(), signal.kind(), severity.name(), share(it.confidence),
            it.time_to_limit(), format_args!("{}", it.explanation())
        });
    }
    Ok(())
}

fn history(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(cx)?.health;
    let mut table = report.table(
        "warnings",
        columns![at_ns signal subject worst state duration_ns],
    );
    for it in &health.history {
        table.row(cells! {
            it.began, it.key.signal.name(), it.key.subject.as_str(), it.worst.name(),
            it.ended.map_or("active", |_| "cleared"), it.ended.unwrap_or(cx.now()).since(it.began)
        });
    }
    Ok(())
}

fn inject(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    Foresight::of(cx)?;
    if !cx.boot_view().config.is_debug {
        return Err("injecting is disabled; boot with debug=1 to enable it".into());
    }
    let seconds = call.number(1).unwrap_or_default();
    let rate = cx.with(|foresight: &mut Foresight, cx| match call.text(0) {
        Some("memory") => foresight.injection.fill_memory(cx, seconds),
        _ => foresight.injection.fill_files(cx, seconds),
    })?;
    report.fields("injection").count("leak_bytes_per_s", rate);
    Ok(CommandOutcome::Done)
}

fn stop(_: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let injection = core::mem::take(&mut kernel.get_mut::<Foresight>().injection);
    Ok(CommandOutcome::wait(FILE_TIMEOUT, async move |mut cx| {
        injection.undo(&mut cx).await?;
        cx.print_line(format_args!("stopped"));
        Ok(())
    }))
}

#[derive(Default)]
pub(crate) struct FaultInjection {
    /// The number of bytes of memory to consume per sample, or 0 if no memory fault is being injected.
    memory_step: u64,
    file_step: u64,
    blocks: Vec<Vec<u8>>,
    /// Number of files that may have been written.
    files: u64,
    writing: Option<RunningTask>,
}

impl FaultInjection {
    /// Starts consuming memory. Returns the rate of consumption in bytes per second.
    pub(crate) fn fill_memory(
        &mut self,
        cx: &KernelContext,
        seconds: u64,
    ) -> Result<u64, &'static str> {
        control()?;
        self.memory_step = step(cx.spare_heap_bytes() as u64, seconds).min(MEMORY_STEP_MAX);
        Ok(self.memory_step * 1000 / SAMPLE_PERIOD.as_millis())
    }

    pub(crate) fn fill_files(
        &mut self,
        cx: &KernelContext,
        seconds: u64,
    ) -> Result<u64, &'static str> {
        let free =
            free_file_bytes(cx).ok_or("no disk is formatted for RayOS; see storage format")?;
        self.file_step = step(free, seconds).min(FILE_STEP_MAX);
        Ok(self.file_step * 1000 / SAMPLE_PERIOD.as_millis())
    }

    pub(crate) fn step(&mut self, kernel: &mut KernelContext) {
        for _ in 0..self.memory_step.div_ceil(BLOCK_BYTES as u64) {
            let mut block = Vec::new();
            let has_memory = kernel.spare_heap_bytes() > 0 && self.blocks.try_reserve(1).is_ok();
            if !has_memory || block.try_reserve_exact(BLOCK_BYTES).is_err() {
                break;
            }
            self.blocks.push(block);
        }
        if self.file_step == 0 || self.writing.as_ref().is_some_and(|it| !it.is_ready()) {
            return;
        }
        let free = free_file_bytes(kernel).unwrap_or(0);
        let bytes = (self.file_step.min(free) as usize).min(kernel.spare_heap_bytes() / 2);
        if bytes > 0 {
            let path = path(self.files);
            self.files += 1;
            self.writing = Some(kernel.start_task(FILE_TIMEOUT, async move |mut cx| {
                files::write_file(&mut cx, &path, &alloc::vec![0; bytes]).await
            }));
        }
    }

    /// Frees the memory and removes the files.
    pub(crate) async fn undo(self, cx: &mut TaskContext) -> Result<(), Failure> {
        drop(self.blocks);
        if let Some(writing) = self.writing {
            // The file is removed whether or not the write succeeded.
            let _ = writing.await?;
        }
        for number in 0..self.files {
            // Some files were never written, for lack of space.
            let _ = files::run_file_action(cx, &path(number), FileAction::Remove).await;
        }
        Ok(())
    }
}

fn step(bytes: u64, seconds: u64) -> u64 {
    bytes * (SAMPLE_PERIOD.as_millis() / 1000) / seconds.max(1)
}

fn free_file_bytes(cx: &KernelContext) -> Option<u64> {
    cx.get::<Storage>().files.stats()?.free_bytes()
}

fn path(number: u64) -> String {
    format!("health-inject-{number}.tmp")
}
