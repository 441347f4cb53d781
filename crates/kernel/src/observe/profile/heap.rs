//! The subcommands of `mem` that need the `heap-debug` setting.

use super::commands::{HOTSPOTS_SHOWN, is_allocator_frame, profiler};
use super::tree::Symbolizer;
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_platform::memory::control::{AllocationSite, HeapError, control};

const UNCHECKED: &str = "the heap is not checked; boot with heap-debug=check";

pub(super) const COMMANDS: CommandTable = &[
    extend_command(
        "mem",
        actions! {
            "check" [] "show overruns, double frees and writes after free", AUDIT, read_only(check);
            "leaks" [] "show blocks in use, by the call that allocated them", AUDIT, read_only(leaks);
            "leaks reset" [] "hide all present blocks from mem leaks", ADMINISTER, mutating(forget);
            "trace" [] "show where the recorded calls of the heap are", AUDIT, read_only(trace);
        },
    ),
    extend_command(
        "debug",
        actions! {
            "heap" [] "misuse the heap in the ways that heap-debug=check finds", ADMINISTER, mutating(inject_errors);
        },
    ),
];

/// Adds up the counters for each call that allocates. Each sum is labelled with the call's function and line.
fn sums(
    cx: &KernelContext,
    of: fn(&AllocationSite) -> [u64; 4],
) -> Result<Vec<([u64; 4], String)>, Failure> {
    let visit_sites = control()?.visit_sites;
    let names = Symbolizer(profiler(cx)?.symbols().ok());
    // Copy the sites first, because symbol lookup allocates too.
    let mut sites = Vec::new();
    visit_sites(&mut |site| sites.extend((of(site) != [0; 4]).then_some(*site)))
        .ok_or(UNCHECKED)?;
    let mut sums = SortedMap::<_, [u64; 4]>::new();
    for site in sites {
        let call = site
            .frames
            .into_iter()
            .find(|it| !is_allocator_frame(names, *it));
        let sum = sums.entry(call.unwrap_or(0)).or_default();
        *sum = core::array::from_fn(|index| sum[index] + of(&site)[index]);
    }
    let name = |call| match names.source_location(call) {
        _ if call == 0 => "unknown".into(),
        Some((file, line)) => format!("{} ({file}:{line})", names.name_of(call)),
        None => format!("{}", names.name_of(call)),
    };
    Ok(sums
        .into_iter()
        .map(|(call, sum)| (sum, name(call)))
        .collect())
}

fn check(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let sums = sums(cx, |site| site.errors.map(u64::from))?;
    let mut table = report.table("errors", columns![error count allocated_by]);
    for (counts, site) in sums {
        for (error, count) in HeapError::NAMES
            .into_iter()
            .zip(counts)
            .filter(|it| it.1 > 0)
        {
            table.row(cells! { error, count, site.as_str() });
        }
    }
    Ok(())
}

fn leaks(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut sums = sums(cx, |site| [site.bytes, site.blocks, 0, 0])?;
    sums.sort_indirect_by_key(|(sum, _)| !sum[0]);
    let mut table = report.table("in use", columns![size_bytes blocks allocated_by]);
    for ([bytes, blocks, ..], site) in sums.into_iter().take(HOTSPOTS_SHOWN) {
        table.row(cells! { bytes, blocks, site.as_str() });
    }
    Ok(())
}

fn forget(_: &Call, _: &mut KernelContext, report: &mut Report) -> CommandResult {
    (control()?.mark)().ok_or(UNCHECKED)?;
    report
        .text("")
        .line("mem leaks now shows only newer blocks");
    Ok(CommandOutcome::Done)
}

fn trace(_: &Call, _: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let (address, calls) =
        (control()?.recording)().ok_or("the heap is not traced; boot with heap-debug=trace")?;
    report
        .fields("trace")
        .value("calls", calls)
        .count("physical_address", address)
        .value("size_bytes", 8 * calls);
    Ok(())
}

fn inject_errors(_: &Call, _: &mut KernelContext, report: &mut Report) -> CommandResult {
    (control()?.inject_errors)().ok_or(UNCHECKED)?;
    report
        .text("")
        .line("misused the heap; see mem check and mem leaks");
    Ok(CommandOutcome::Done)
}
