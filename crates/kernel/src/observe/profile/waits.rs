//! Lock waits, scheduling delays and heap use.

use super::Profiles;
use super::commands::{HOTSPOTS_SHOWN, profiler, ratio};
use super::names::Symbolizer;
use super::tree::CallTree;
use crate::subsystem::*;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::panic::Location;
use rayos_base::report::Report;
use rayos_base::time::Duration;

const KIB: u64 = 1024;
/// Name prefixes of allocator and library functions, which allocate on behalf of their callers.
const ALLOCATOR_PREFIXES: [&str; 7] = [
    "alloc::",
    "<alloc::",
    "__rust",
    "core::",
    "<core::",
    "rayos_platform::memory::heap",
    "<rayos_platform::memory::heap",
];

pub fn is_allocator_frame(names: Symbolizer, frame: u32) -> bool {
    let name = names.of(frame).to_string();
    ALLOCATOR_PREFIXES
        .iter()
        .any(|start| name.starts_with(start))
}

pub fn locks(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut sites = Vec::new();
    profiler(cx)?.visit_locks(&mut |site| sites.push(*site));
    sites.sort_by_key(|site| Reverse(site.waited));
    let mut table = report.table("locks", columns![place waits waited_ns longest_ns]);
    for site in sites {
        let (file, line) = site.location.map_or(("others", 0), file_and_line);
        table.row(cells! {
            format_args!("{file}:{line}"), site.waits, site.waited, site.longest
        });
    }
    Ok(())
}

fn file_and_line(location: &'static Location<'static>) -> (&'static str, u32) {
    let file = location.file();
    let short = file
        .strip_prefix("crates/kernel/src/")
        .or(file.strip_prefix("crates/"));
    (short.unwrap_or(file), location.line())
}

pub fn threads_and_jobs(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    profiler(cx)?;
    let mut threads = cx.threads();
    threads
        .threads
        .sort_unstable_by_key(|thread| Reverse(thread.waited));
    let columns = columns![thread waited_ns longest_ns ran_ns];
    let mut table = report.table("threads that were ready and had no core", columns);
    let waited = threads.threads.iter();
    for thread in waited.filter(|thread| thread.waited > Duration::ZERO) {
        table.row(cells! {
            thread.name.as_str(), thread.waited, thread.longest_wait, thread.run_time
        });
    }
    let mut sites: Vec<_> = cx.jobs.sites.iter().collect();
    sites.sort_by_key(|site| Reverse(site.waits.sum()));
    let columns = columns![ordered_at jobs waited_ns p99_ns longest_ns];
    let mut table = report.table("jobs between their order and their beginning", columns);
    for JobSite { location, waits } in sites {
        let (file, line) = file_and_line(location);
        table.row(cells! {
            format_args!("{file}:{line}"), waits.count(), waits.sum(), waits.per_mille(990),
            waits.longest()
        });
    }
    Ok(())
}

/// Shows heap use by allocation site: the innermost function outside the allocator.
pub fn memory(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let profiler = profiler(cx)?;
    let names = Symbolizer(profiler.symbols().ok());
    let mut tree = CallTree::default();
    let mut allocating = BTreeMap::new();
    profiler.visit_heap(&mut |bytes, frames| {
        let mut frames = frames.iter().map(|frame| names.function_at(*frame));
        let mut allocates = |function: u32| {
            *allocating
                .entry(function)
                .or_insert_with(|| is_allocator_frame(names, function))
        };
        let site = frames.find(|function| !allocates(*function));
        tree.add_many(site.into_iter(), (bytes / KIB) as u32);
    });
    let view = cx.memory();
    let known = u64::from(tree.samples) * KIB;
    report
        .fields("heap")
        .count("heap_used_bytes", view.heap_used_bytes)
        .count("seen_in_samples_bytes", known)
        .count("profiles_bytes", cx.get::<Profiles>().bytes());
    let mut spots = tree.hotspots();
    spots.sort_by_key(|spot| Reverse(spot.self_samples));
    let mut table = report.table(
        "in use, from samples",
        columns![size_bytes share_ratio function],
    );
    for spot in spots.iter().take(HOTSPOTS_SHOWN) {
        let name = names.of(spot.function);
        let bytes = u64::from(spot.self_samples) * KIB;
        table.row(cells! { bytes, ratio(spot.self_samples, tree.samples), format_args!("{name}") });
    }
    Ok(())
}
