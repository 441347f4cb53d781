//! `disk`: the disks, and commands on single sectors.

use crate::storage::Storage;
use crate::storage::{Errand, Wish, errand, measure};
use crate::subsystem::*;
use rayos_base::disk::{DiskFacts, SECTOR_BYTES};
use rayos_base::limits::MEASURE_DEPTH_MAX;
use rayos_base::report::Report;
use rayos_block::overwrite::{self, Overwrite};

const COUNT: Argument = required(
    "COUNT",
    Word::Number {
        least: 1,
        most: u32::MAX as u64,
    },
);
const SECONDS: Argument = optional(
    "SECONDS",
    Word::Number {
        least: 1,
        most: measure::SECONDS_MAX,
    },
);
const DEPTH: Argument = optional(
    "DEPTH",
    Word::Number {
        least: 1,
        most: MEASURE_DEPTH_MAX as u64,
    },
);
const SECTOR: Argument = required(
    "SECTOR",
    Word::Number {
        least: 0,
        most: u64::MAX,
    },
);
const COUNT_READ: Argument = optional(
    "COUNT",
    Word::Number {
        least: 1,
        most: errand::SECTORS_MAX,
    },
);
const DISK: Argument = required("DISK", Word::Text);

const FORCE: Argument = optional("FORCE", Word::Keyword(&[overwrite::FORCE]));

pub const ROWS: Rows = &[command(
    Group::Storage,
    "disk",
    "list disks, read and write single sectors, run benchmarks",
    "Commands that overwrite a disk need the word force and say what the disk holds when it is missing. A sector has 512 bytes.",
    actions! {
        "list" [] "show the disks and their features", LOOK, look(list);
        "stats" [] "show how many requests each disk has served", LOOK, look(stats);
        "read" [DISK, SECTOR, COUNT_READ] "show the contents of sectors", DISK_READ, change(read);
        "write" [DISK, SECTOR, required("TEXT", Word::Text), FORCE]
            "write a text to a sector, padded with zeroes", DISK_WRITE, change(write);
        "zero" [DISK, SECTOR, COUNT, FORCE] "fill sectors with zeroes", DISK_WRITE, change(zero);
        "discard" [DISK, SECTOR, COUNT, FORCE] "discard sectors (TRIM)",
            DISK_WRITE, change(discard);
        "flush" [DISK] "flush the disk's write cache", DISK_WRITE, change(flush);
        "bench" [DISK, SECONDS, optional("LOAD", Word::Keyword(measure::READS)), DEPTH]
            "measure the read performance of a disk", DISK_READ, change(bench);
        "bench write" [DISK, FORCE, SECONDS, optional("LOAD", Word::Keyword(measure::NAMES)), DEPTH]
            "measure reads and writes; overwrites the disk", DISK_WRITE, change(bench_writes);
    },
)];

fn list(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        name size_bytes sectors read_only write_cache discard write_zeroes requests_max
    ];
    let mut table = report.table("disks", columns);
    for SeenDisk { facts, .. } in &around.seen.disks {
        table.row(cells! {
            facts.name, facts.sectors.saturating_mul(SECTOR_BYTES as u64), facts.sectors,
            facts.is_read_only, facts.has_write_cache, facts.can_discard, facts.can_write_zeroes,
            facts.requests_max as u64
        });
    }
    Ok(())
}

fn stats(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        name reads read_bytes writes written_bytes flushes others failed refused in_flight
        in_flight_high_water
    ];
    let mut table = report.table("requests", columns);
    for SeenDisk { facts, view, .. } in &around.seen.disks {
        table.row(cells! {
            facts.name, view.reads, view.read_bytes, view.writes, view.written_bytes, view.flushes,
            view.others, view.failed, view.refused, view.in_flight as u64,
            view.in_flight_high_water as u64
        });
    }
    Ok(())
}

fn read(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let wish = Wish::Read {
        sector: call.number(1).unwrap_or_default(),
        sectors: call.number(2).unwrap_or(1),
    };
    ask(call, around, wish)
}

fn write(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let text = call.text(2).unwrap_or_default();
    if text.len() > SECTOR_BYTES {
        return Err(too_long(text.len(), SECTOR_BYTES));
    }
    let wish = Wish::Write {
        sector: call.number(1).unwrap_or_default(),
        text: text.into(),
        permission: permission(call, 3, around)?,
    };
    ask(call, around, wish)
}

fn zero(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let wish = Wish::Zero {
        sector: call.number(1).unwrap_or_default(),
        sectors: call.number(2).unwrap_or_default(),
        permission: permission(call, 3, around)?,
    };
    ask(call, around, wish)
}

fn discard(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let wish = Wish::Discard {
        sector: call.number(1).unwrap_or_default(),
        sectors: call.number(2).unwrap_or_default(),
        permission: permission(call, 3, around)?,
    };
    ask(call, around, wish)
}

fn flush(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, around, Wish::Flush)
}

fn bench(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    measure(call, 1, None, around)
}

fn bench_writes(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    // Before `force` is asked for, which would not help.
    let disk = disk_of(call, around)?;
    let is_ours = around
        .get::<Storage>()
        .layouts
        .state(disk)
        .layout()
        .is_some();
    let is_read_only = facts_of(disk, around).is_some_and(|facts| facts.is_read_only);
    if is_ours || is_read_only {
        let disk = call.shown(0);
        let reason = if is_ours {
            "in use by RayOS"
        } else {
            "read-only"
        };
        return Err(Failure::new(format_args!(
            "{disk} is {reason} and cannot be write-benchmarked; disk bench {disk} measures reads"
        )));
    }
    let permission = permission(call, 1, around)?;
    measure(call, 2, Some(permission), around)
}

/// `first` is where seconds, load and depth begin among the arguments.
fn measure(
    call: &Call<'_>,
    first: usize,
    permission: Option<Overwrite>,
    around: &mut Around,
) -> Result<Then, Failure> {
    let word = call.text(first + 1);
    let load = measure::NAMES.iter().find(|name| Some(**name) == word);
    let wish = measure::Wish {
        disk: disk_of(call, around)?,
        seconds: call.number(first).unwrap_or(measure::SECONDS_USUAL),
        load: load.copied(),
        depth: call.number(first + 2).map(|depth| depth as usize),
        permission,
        compared_with: None,
    };
    Ok(measuring(wish))
}

/// Runs a benchmark, once it is known what is on the disks.
pub fn measuring(wish: measure::Wish) -> Then {
    Then::wait(measure::LIMIT, async move |mut cx| {
        cx.until(|around| around.get::<Storage>().layouts.is_settled())
            .await;
        let run = cx.ask(|around, reply| {
            around.with(|storage: &mut Storage, around| {
                let state = storage.layouts.state(wish.disk);
                let (queues, memory) = (&storage.queues, &mut around.machine);
                storage.measure.start(reply, wish, state, queues, memory)
            })
        });
        let run = run.await?;
        cx.show(|report| run.report(report));
        Ok(())
    })
}

/// Every command that writes to a whole disk asks here; `index` is that of its `force`.
fn permission(call: &Call<'_>, index: usize, around: &Around) -> Result<Overwrite, Failure> {
    let disk = disk_of(call, around)?;
    let state = around.get::<Storage>().layouts.state(disk);
    Overwrite::ask(disk, call.text(index), state.contents())
        .map_err(|error| Failure::new(format_args!("{}: {error}", call.shown(0))))
}

fn ask(call: &Call<'_>, around: &mut Around, wish: Wish) -> Result<Then, Failure> {
    let disk = disk_of(call, around)?;
    let sectors = facts_of(disk, around).map_or(0, |facts| facts.sectors);
    let (_, first, count) = wish.request();
    if first.saturating_add(count) > sectors {
        let (disk, last) = (call.shown(0), sectors.saturating_sub(1));
        return Err(Failure::new(format_args!("{disk} has sectors 0 to {last}")));
    }
    Ok(Then::wait(errand::LIMIT, async move |mut cx| {
        let served = cx.ask(|around, reply| {
            let now = around.now();
            let storage = around.get_mut::<Storage>();
            let errand = Errand { disk, wish };
            storage
                .errands
                .start(now, reply, errand, &mut storage.queues)
        });
        let served = served.await?;
        cx.show(|report| served.report(report));
        Ok(())
    }))
}

pub fn too_long(bytes: usize, most: usize) -> Failure {
    Failure::new(format_args!(
        "text too long: {bytes} bytes (at most {most})"
    ))
}

fn facts_of(disk: usize, around: &Around) -> Option<DiskFacts> {
    around.seen.disk(disk).map(|disk| disk.facts)
}

/// The index of the disk that the first argument names.
pub fn disk_of(call: &Call<'_>, around: &Around) -> Result<usize, Failure> {
    let mut disks = around.seen.disks.iter();
    let disk = disks.find(|disk| Some(disk.facts.name) == call.text(0));
    disk.map(|disk| disk.index).ok_or_else(|| {
        let word = call.shown(0);
        Failure::new(format_args!("there is no disk \"{word}\"; see disk list"))
    })
}
