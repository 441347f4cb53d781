//! `disk`: the disks, and commands on single sectors.

use crate::storage::limits::DISK_BENCH_DEPTH_MAX;
use crate::storage::{Lookup, Storage};
use crate::storage::{benchmark, raw_runner, run_raw_request};
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use rayos_base::disk::DiskOperation::{self, Discard, Flush, Read, Write, WriteZeroes};
use rayos_base::disk::{DiskInfo, SECTOR_BYTES};
use rayos_base::report::{ByteCount, Report, hex_dump_from};
use rayos_base::time::Duration;
use rayos_block::overwrite::{self, OverwritePermit};
use rayos_block::{IoOwner, IoRequest};
use rayos_partition::{DiskContents, DiskState};

/// The timeout of a disk command. It is long enough even for a disk that has to spin up first.
const TIMEOUT: Duration = Duration::from_secs(30);

const COUNT: Argument = required(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: u32::MAX as u64,
    },
);
const SECONDS: Argument = optional(
    "SECONDS",
    ArgumentKind::Number {
        min: 1,
        max: benchmark::SECONDS_MAX,
    },
)
.named("--seconds");
const DEPTH: Argument = optional(
    "DEPTH",
    ArgumentKind::Number {
        min: 1,
        max: DISK_BENCH_DEPTH_MAX as u64,
    },
)
.named("--depth");
const SECTOR: Argument = required(
    "SECTOR",
    ArgumentKind::Number {
        min: 0,
        max: u64::MAX,
    },
);
const COUNT_READ: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: raw_runner::SECTORS_MAX,
    },
)
.named("--count");
const DISK: Argument = required("DISK", ArgumentKind::Text);

const FORCE: Argument = flag(overwrite::FORCE);
const TEXT: Argument = required("TEXT", ArgumentKind::Text);
const READ_LOAD: Argument =
    optional("LOAD", ArgumentKind::Keyword(benchmark::READ_LOAD_NAMES)).named("--load");
const LOAD: Argument =
    optional("LOAD", ArgumentKind::Keyword(benchmark::LOAD_NAMES)).named("--load");

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Storage,
    "disk",
    "list disks, read and write single sectors, run benchmarks",
    "Commands that overwrite a disk need --force and say what the disk holds when it is missing. A sector has 512 bytes.",
    actions! {
        "list" [] "show the disks and their features", READ_ONLY, read_only(list);
        "stats" [] "show how many requests each disk has served", READ_ONLY, read_only(stats);
        "read" [DISK, SECTOR, COUNT_READ] "show the contents of sectors",
            DISK_READ, mutating(|call, cx, _| submit(call, cx, Read));
        "write" [DISK, SECTOR, TEXT, FORCE]
            "write a text to a sector, padded with zeroes",
            DISK_WRITE, mutating(|call, cx, _| submit(call, cx, Write));
        "zero" [DISK, SECTOR, COUNT, FORCE] "fill sectors with zeroes",
            DISK_WRITE, mutating(|call, cx, _| submit(call, cx, WriteZeroes));
        "discard" [DISK, SECTOR, COUNT, FORCE] "discard sectors (TRIM)",
            DISK_WRITE, mutating(|call, cx, _| submit(call, cx, Discard));
        "flush" [DISK] "flush the disk's write cache",
            DISK_WRITE, mutating(|call, cx, _| submit(call, cx, Flush));
        "bench" [DISK, SECONDS, READ_LOAD, DEPTH]
            "measure the read performance of a disk", DISK_READ, mutating(bench);
        "bench write" [DISK, FORCE, SECONDS, LOAD, DEPTH]
            "measure reads and writes; overwrites the disk", DISK_WRITE, mutating(bench_writes);
    },
).with_examples(&["disk list", "disk read disk0 0 --count 1"])];

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        name size_bytes sectors read_only write_cache discard write_zeroes requests_max
    ];
    let mut table = report.table("disks", columns);
    for DiskSummary { info, .. } in &cx.snapshot.disks {
        table.row(cells! {
            info.name, info.sectors.saturating_mul(SECTOR_BYTES as u64), info.sectors,
            info.is_read_only, info.has_write_cache, info.can_discard, info.can_write_zeroes,
            info.requests_max as u64
        });
    }
    Ok(())
}

fn stats(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        name reads read_bytes writes written_bytes flushes others failed refused in_flight
        in_flight_high_water
    ];
    let mut table = report.table("requests", columns);
    for DiskSummary { info, view, .. } in &cx.snapshot.disks {
        table.row(cells! {
            info.name, view.reads, view.read_bytes, view.writes, view.written_bytes, view.flushes,
            view.others, view.failed, view.refused, view.in_flight as u64,
            view.in_flight_high_water as u64
        });
    }
    Ok(())
}

fn bench(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    measure(call, READ_LOAD, None, cx)
}

fn bench_writes(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    // Reject a RayOS disk or a read-only one before asking for `force`, because `force` would not help.
    let disk = disk_argument(call, cx)?;
    let is_read_only = facts_of(disk, cx).is_some_and(|facts| facts.is_read_only);
    let reason = match cx.get::<Storage>().layouts.state(disk) {
        DiskState::Known(DiskContents::Ours { .. }) => Some("in use by RayOS"),
        DiskState::Known(DiskContents::Locked { .. }) => Some("locked"),
        DiskState::Known(DiskContents::OtherVersion { .. }) => {
            Some("formatted by another version of RayOS")
        }
        _ if is_read_only => Some("read-only"),
        _ => None,
    };
    if let Some(reason) = reason {
        let disk = call.excerpt(0);
        return Err(Failure::new(format_args!(
            "{disk} is {reason} and cannot be write-benchmarked; disk bench {disk} measures reads"
        )));
    }
    let permission = permission(call, cx)?;
    measure(call, LOAD, Some(permission), cx)
}

/// Starts a benchmark.
fn measure(
    call: &Call,
    load: Argument,
    permission: Option<OverwritePermit>,
    cx: &mut KernelContext,
) -> CommandResult {
    let word = call.text(load);
    let load = benchmark::LOAD_NAMES
        .iter()
        .find(|name| Some(**name) == word);
    let request = benchmark::DiskBenchConfig {
        disk: disk_argument(call, cx)?,
        seconds: call.number(SECONDS).unwrap_or(benchmark::DEFAULT_SECONDS),
        load: load.copied(),
        depth: call.number(DEPTH).map(|depth| depth as usize),
        permission,
        compared_with: None,
    };
    Ok(run_benchmark(request))
}

/// Runs a benchmark once the disks have been probed.
pub(crate) fn run_benchmark(request: benchmark::DiskBenchConfig) -> CommandOutcome {
    CommandOutcome::wait(benchmark::TIMEOUT, async move |mut cx| {
        cx.wait_until(|kernel| kernel.get::<Storage>().layouts.is_idle())
            .await;
        let run = cx.request(|kernel, reply| {
            kernel.with(|storage: &mut Storage, kernel| {
                let state = storage.layouts.state(request.disk);
                let queues = &storage.queues;
                let memory = &mut kernel.machine;
                storage
                    .benchmark
                    .start(reply, request, state, queues, memory)
            })
        });
        let run = run.await?;
        cx.with_report(|report| run.write_report(report));
        Ok(())
    })
}

/// Authorises a raw write to a disk.
fn permission(call: &Call, cx: &KernelContext) -> Result<OverwritePermit, Failure> {
    let disk = disk_argument(call, cx)?;
    let state = cx.get::<Storage>().layouts.state(disk);
    OverwritePermit::authorize(disk, call.text(FORCE), state.describe_contents())
        .map_err(|error| Failure::new(format_args!("{}: {error}", call.excerpt(0))))
}

/// Runs one request.
fn submit(call: &Call, kernel: &KernelContext, operation: DiskOperation) -> CommandResult {
    let first = match operation {
        Flush => 0,
        _ => call.number(SECTOR).unwrap_or_default(),
    };
    let (count, text) = match operation {
        Write => (1, call.text(TEXT).unwrap_or_default()),
        Flush => (0, ""),
        Read => (call.number(COUNT_READ).unwrap_or(1), ""),
        WriteZeroes | Discard => (call.number(COUNT).unwrap_or(1), ""),
    };
    if text.len() > SECTOR_BYTES {
        return Err(text_too_long(text.len(), SECTOR_BYTES));
    }

    let permit = match operation {
        Read | Flush => None,
        Write | WriteZeroes | Discard => Some(permission(call, kernel)?),
    };

    let disk = disk_argument(call, kernel)?;
    let DiskInfo {
        name,
        sectors,
        block_sectors,
        ..
    } = invariant!(some facts_of(disk, kernel), "the disk is listed");
    if first.saturating_add(count) > sectors {
        let last = sectors.saturating_sub(1);
        return Err(format_args!("{name} has sectors 0 to {last}").into());
    }
    if matches!(operation, WriteZeroes | Discard) && !(first | count).is_multiple_of(block_sectors)
    {
        return Err(Failure::new(format_args!(
            "{name} erases only whole blocks; SECTOR and COUNT must be multiples of {block_sectors}"
        )));
    }

    let request = IoRequest::for_kernel(IoOwner::Raw(permit), disk, operation, first, count);
    let text = String::from(text);
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let bytes = match run_raw_request(&mut cx, request, text.as_bytes()).await? {
            Ok(bytes) => bytes,
            Err(failure) => {
                cx.with_report(|report| report.fail(format_args!("{}", failure.text)));
                return Ok(());
            }
        };

        let span = match count {
            0 | 1 => format!("sector {first}"),
            _ => format!("sectors {first} to {}", first + count - 1),
        };
        match operation {
            Read => cx.with_report(|report| {
                report
                    .fields("")
                    .text("disk", name)
                    .count("sector", first)
                    .count("sectors", count);
                hex_dump_from(0, &bytes, report);
            }),
            Write => cx.print_line(format_args!(
                "wrote {} to {span} of {name}; run disk flush {name} to make them durable",
                ByteCount(text.len() as u64)
            )),
            Flush => cx.print_line(format_args!("flushed the write cache of {name}")),
            WriteZeroes => cx.print_line(format_args!("zeroed {span} of {name}")),
            Discard => cx.print_line(format_args!("discarded {span} of {name}")),
        }
        Ok(())
    }))
}

pub(crate) fn text_too_long(bytes: usize, max: usize) -> Failure {
    Failure::new(format_args!("text too long: {bytes} bytes (at most {max})"))
}

fn facts_of(disk: usize, cx: &KernelContext) -> Option<DiskInfo> {
    cx.snapshot.disk(disk).map(|disk| disk.info)
}

/// The index of the disk that the first argument names.
pub(crate) fn disk_argument(call: &Call, cx: &KernelContext) -> Result<usize, Failure> {
    let mut disks = cx.snapshot.disks.iter();
    let disk = disks.find(|disk| Some(disk.info.name) == call.text(0));
    disk.map(|disk| disk.index).ok_or_else(|| {
        let word = call.excerpt(0);
        Failure::new(format_args!("there is no disk \"{word}\"; see disk list"))
    })
}
