//! `mem`: memory use.

use crate::subsystem::*;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::job::JobOptions;
use rayos_base::prng::Prng;
use rayos_base::report::{Report, Value};
use rayos_base::sorted::SortedSet;
use rayos_base::time::Duration;
use rayos_platform::memory::allocators::region::STRATEGIES;
use rayos_platform::memory::allocators::trace::AllocationTrace;
use rayos_platform::memory::control::control;

const BENCH_ALLOCATIONS: usize = 5000;
const BENCH_TIMEOUT: Duration = Duration::from_secs(120);
const REGION_MIB: Argument = optional(
    "MIB",
    ArgumentKind::Number {
        min: 2,
        max: 16_384,
    },
)
.named("--size");
const NO_MEMORY: &str = "not enough free memory for the region; see mem";

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "mem",
    "show memory use",
    "",
    actions! {
        "status" [] "show what the memory is used for", READ_ONLY, read_only(status);
        "map" [] "show the physical memory map and the kernel's mappings", READ_ONLY, read_only(map);
        "pools" [] "show the slabs by the size of their objects", READ_ONLY, read_only(pools);
        "numa" [] "show the NUMA nodes, and where pages of workloads came from", READ_ONLY, read_only(numa);
        "strategies" [] "list the allocation strategies", READ_ONLY, read_only(strategies);
        "bench" [REGION_MIB] "compare the strategies in a region of that size", ADMINISTER, mutating(bench);
    },
).with_examples(&["mem status | match free", "mem frag"])];

/// Shows memory use; every byte is counted in one of the categories.
fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let memory = cx.memory();
    report
        .fields("memory")
        .count("total_bytes", memory.total_bytes)
        .count("free_bytes", memory.free_bytes)
        .count("kernel_image_bytes", memory.kernel_image_bytes)
        .count(
            "heap_bytes",
            memory.heap_mapped_bytes + memory.heap_reserved_bytes,
        )
        .count("page_tables_bytes", memory.page_tables_bytes)
        .count("stacks_bytes", memory.stacks_bytes)
        .count("dma_bytes", memory.dma_bytes)
        .count("programs_bytes", memory.programs_bytes)
        .count("compressed_bytes", memory.compressed_bytes)
        .count("other_bytes", memory.other_bytes);
    report
        .fields("heap")
        .count("heap_share_bytes", memory.heap_bytes)
        .count("heap_mapped_bytes", memory.heap_mapped_bytes)
        .count("heap_used_bytes", memory.heap_used_bytes)
        .count("heap_high_water_bytes", memory.heap_high_water_bytes)
        .count("heap_refused", memory.heap_refused);
    report
        .fields("outside")
        .count("reserved_bytes", memory.reserved_bytes)
        .count("mmio_mapped_bytes", memory.mmio_mapped_bytes);
    Ok(())
}

/// Shows the physical memory ranges and the kernel's mappings.
fn map(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let memory = cx.memory();
    let mut table = report.table("ranges", columns![start_address size_bytes kind]);
    for range in &memory.ranges {
        table.row(cells! { range.start, range.bytes, range.kind });
    }
    let mut table = report.table(
        "mappings",
        columns![name start_address size_bytes writable executable page_size_bytes],
    );
    for mapping in &memory.mappings {
        table.row(cells! {
            mapping.name, mapping.start, mapping.bytes, mapping.is_writable, mapping.is_executable,
            mapping.page_bytes
        });
    }
    Ok(())
}

fn pools(_: &Call, _: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let visit_pools = control()?.visit_pools;
    let mut table = report.table(
        "pools",
        columns![owner object_bytes objects size_bytes used_ratio],
    );
    visit_pools(&mut |pool| {
        let of = (pool.objects * pool.object_bytes) as u64;
        let to = pool.bytes as u64;
        if to > 0 {
            table.row(
                cells! { pool.owner, pool.object_bytes, pool.objects, to, Value::Ratio { of, to } },
            );
        }
    });
    Ok(())
}

fn numa(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let view = (control()?.numa)().filter(|it| !it.topology.ranges.is_empty());
    let view = view.ok_or("this machine has no NUMA nodes")?;
    let of_ranges = view.topology.ranges.iter().map(|it| it.1);
    let nodes: SortedSet<_> = of_ranges
        .chain(view.nodes.iter().flatten().copied())
        .collect();

    let memory = cx.memory();
    // A NUMA node's address range may include holes without memory.
    let usable_in = |within: Range<u64>| {
        let usable = memory.ranges.iter().filter(|it| it.kind == "usable");
        let parts = usable.map(|it| {
            (it.start + it.bytes)
                .min(within.end)
                .saturating_sub(it.start.max(within.start))
        });
        parts.sum::<u64>()
    };

    let mut table = report.table("nodes", columns![node cores usable_bytes unused_bytes]);
    for node in nodes {
        let cores = (0..view.nodes.len()).filter(|core| view.nodes[*core] == Some(node));
        let cores: Vec<_> = cores.map(|it| it.to_string()).collect();
        let usable: u64 = view.topology.ranges_of(node).map(usable_in).sum();
        let unused = view.topology.ranges.iter().zip(&view.unused_bytes);
        let unused: u64 = unused.filter(|it| it.0.1 == node).map(|it| it.1).sum();
        table.row(cells! { u64::from(node), &*cores.join(" "), usable, unused });
    }

    report
        .fields("pages of workloads")
        .count("local", view.local_pages)
        .count("remote", view.remote_pages);
    Ok(())
}

fn strategies(_: &Call, _: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("strategies", columns![strategy time used_for]);
    for strategy in &STRATEGIES {
        table.row(cells! { strategy.name, strategy.time, strategy.used_for });
    }
    Ok(())
}

/// Benchmarks the allocation strategies. Each strategy handles the same random sequence of calls.
fn bench(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    control()?;
    let bytes = (call.number(REGION_MIB).unwrap_or(2) as usize) << 20;
    let clock = kernel.machine.clock_handle();
    let mut memory = Vec::new();
    // The allocation trace and its timings need less than 1 MiB of extra memory.
    if bytes + (1 << 20) > kernel.spare_heap_bytes() || memory.try_reserve_exact(bytes / 8).is_err()
    {
        return Err(NO_MEMORY.into());
    }

    let job = kernel.start_job(
        JobOptions::long_running(Duration::from_secs(1)),
        move || {
            memory.resize(bytes / 8, 0);
            let mut prng = Prng::new(1);
            let trace = AllocationTrace::random(BENCH_ALLOCATIONS, |bound| prng.below(bound));
            let costs = STRATEGIES.map(|it| {
                trace.measure_cost(&mut *(it.manage)(&mut memory), || clock().as_nanos())
            });
            (trace.peak_bytes, costs)
        },
    )?;

    Ok(CommandOutcome::wait(BENCH_TIMEOUT, async |mut cx| {
        let (peak_bytes, costs) = job.await?;
        cx.with_report(|report| {
            let mut table =
                report.table("calls", columns![strategy median_ns worst_ns waste_bytes]);
            for (strategy, cost) in STRATEGIES.iter().zip(costs.iter().map(Option::as_ref)) {
                table.row(cells! {
                    strategy.name, cost.map(|it| it.median_ps / 1000), cost.map(|it| it.worst_ns),
                    cost.map(|it| it.touched_bytes - peak_bytes)
                });
            }
        });
        Ok(())
    }))
}
