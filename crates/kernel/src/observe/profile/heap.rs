//! The commands of `heap-debug`: `mem check`, `leaks`, `forget` and `trace`.

use super::commands::{SPOTS_SHOWN, profiler};
use super::names::Names;
use super::waits::allocates_for_others;
use crate::subsystem::*;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_platform::memory::control::{HeapError, Site, control};

const UNCHECKED: &str = "the heap is not checked; boot with heap-debug=check";

pub const ROWS: Rows = &[
    more(
        "mem",
        actions! {
            "check" [] "show overruns, double frees and writes after free", AUDIT, look(check);
            "leaks" [] "show blocks in use, by the call that allocated them", AUDIT, look(leaks);
            "forget" [] "hide all present blocks from mem leaks", ADMINISTER, change(forget);
            "trace" [] "show where the recorded calls of the heap are", AUDIT, look(trace);
        },
    ),
    more(
        "debug",
        actions! {
            "heap" [] "misuse the heap in the ways that heap-debug=check finds", ADMINISTER, change(provoke);
        },
    ),
];

/// Adds up numbers of the sites by the call that allocates, with its function and its line.
fn sums(around: &Around, of: fn(&Site) -> [u64; 4]) -> Result<Vec<([u64; 4], String)>, Failure> {
    let visit_sites = control()?.visit_sites;
    let names = Names(profiler(around)?.names().ok());
    // Taken first, because looking up names allocates too.
    let mut sites = Vec::new();
    visit_sites(&mut |site| sites.extend((of(site) != [0; 4]).then_some(*site)))
        .ok_or(UNCHECKED)?;
    let mut sums = BTreeMap::<_, [u64; 4]>::new();
    for site in sites {
        let call = site
            .frames
            .into_iter()
            .find(|it| !allocates_for_others(names, *it));
        let sum = sums.entry(call.unwrap_or(0)).or_default();
        *sum = core::array::from_fn(|index| sum[index] + of(&site)[index]);
    }
    let name = |call| match names.source(call) {
        _ if call == 0 => "unknown".into(),
        Some((file, line)) => format!("{} ({file}:{line})", names.of(call)),
        None => format!("{}", names.of(call)),
    };
    Ok(sums
        .into_iter()
        .map(|(call, sum)| (sum, name(call)))
        .collect())
}

fn check(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let sums = sums(around, |site| site.errors.map(u64::from))?;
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

fn leaks(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut sums = sums(around, |site| [site.bytes, site.blocks, 0, 0])?;
    sums.sort_unstable_by_key(|(sum, _)| !sum[0]);
    let mut table = report.table("in use", columns![size_bytes blocks allocated_by]);
    for ([bytes, blocks, ..], site) in sums.into_iter().take(SPOTS_SHOWN) {
        table.row(cells! { bytes, blocks, site.as_str() });
    }
    Ok(())
}

fn forget(_: &Call<'_>, _: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    (control()?.mark)().ok_or(UNCHECKED)?;
    report
        .text("")
        .line("mem leaks now shows only newer blocks");
    Ok(Then::Done)
}

fn trace(_: &Call<'_>, _: &Around, report: &mut Report) -> Result<(), Failure> {
    let (address, calls) =
        (control()?.recording)().ok_or("the heap is not traced; boot with heap-debug=trace")?;
    report
        .fields("trace")
        .value("calls", calls)
        .count("physical_address", address)
        .value("size_bytes", 8 * calls);
    Ok(())
}

fn provoke(_: &Call<'_>, _: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    (control()?.provoke)().ok_or(UNCHECKED)?;
    report
        .text("")
        .line("misused the heap; see mem check and mem leaks");
    Ok(Then::Done)
}
