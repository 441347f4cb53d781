//! `storage volumes` and what is done with them.

use super::pool::Trouble;
use crate::storage::Storage;
use crate::subsystem::*;
use alloc::boxed::Box;
use rayos_base::oneshot::question;
use rayos_base::quantity::Quantity;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::tenant::Tenant;
use rayos_base::unit::Unit;
use rayos_volumes::{
    BLOCK_BYTES, Change, DistributedChange, Kind, Limits, MemberState, Mode, Name, Progress,
    VolumeError, Volumes, Wish, errands, is_name,
};

const SIZE: Argument = required("SIZE", Word::Text);
const TENANT: Argument = required("TENANT", Word::Tenant { least: 1 });
const TYPE: Argument = required("TYPE", Word::Keyword(TYPES));
pub(super) const VOLUME: Argument = required("VOLUME", Word::Text);
const SNAPSHOT: Argument = required("SNAPSHOT", Word::Text);

pub const ROWS: Rows = &[more(
    "storage",
    actions! {
        "volumes" [] "list volumes", LOOK, look(volumes);
        "create" [VOLUME, TYPE, SIZE] "create a volume", DISK_WRITE, change(create);
        "attach" [VOLUME, TENANT] "attach a volume to a tenant", DISK_WRITE, change(attach);
        "detach" [VOLUME] "detach a volume from its tenant", DISK_WRITE, change(detach);
        "snapshot" [VOLUME, required("NAME", Word::Text)] "create a snapshot of a volume",
            DISK_WRITE, change(snapshot);
        "snapshots" [] "list snapshots", LOOK, look(snapshots);
        "restore" [VOLUME, SNAPSHOT] "roll a volume back to a snapshot",
            DISK_WRITE, change(restore);
        "clone" [SNAPSHOT, required("NAME", Word::Text)] "create a volume from a snapshot",
            DISK_WRITE, change(clone);
        "delete" [required("NAME", Word::Text)] "delete a volume or a snapshot",
            DISK_WRITE, change(delete);
        "qos" [VOLUME, required("REQUESTS", Word::Text), required("BYTES", Word::Text)]
            "limit requests and bytes per second of a volume; none removes a limit",
            DISK_WRITE, change(qos);
        "scrub" [] "check all used blocks and repair them from other disks",
            DISK_READ, change(scrub);
    },
)];

/// What a volume can be; the last one needs a cluster.
pub const TYPES: &[&str] = &["block", "object", "file", "distributed"];

/// The pool that is in use: part of `storage status`.
pub fn pool(volumes: &Volumes, report: &mut Report) {
    let view = volumes.view();
    let mut fields = report.fields("pool");
    fields.text("state", view.state);
    if let Some(failure) = &view.failure {
        fields.value("reason", format_args!("{failure}"));
    }
    fields
        .count("size_bytes", view.size_bytes)
        .count("used_bytes", view.used_bytes)
        .count("free_bytes", view.free_bytes)
        .value("metadata_bytes", view.metadata_bytes)
        .value("reclaiming", view.is_reclaiming)
        .count("lost_pages", view.lost_pages)
        .count("transactions", view.transactions)
        .value(
            "transaction_longest_ns",
            view.transaction_took_max.as_nanos(),
        )
        .count("journal_renewals", view.checkpoints)
        .count("page_misses", view.page_misses)
        .count("contradictions", view.contradictions)
        .count("answers_ignored", view.answers_ignored);
    members(volumes, report);
    let walks = [view.running, view.scrubbed];
    let mut table = report.table(
        "scrub",
        &["what", "state", "checked", "of", "repaired", "lost"],
    );
    for progress in walks.iter().flatten() {
        walk(progress, view.used_bytes / BLOCK_BYTES as u64, &mut |row| {
            table.row(row);
        });
    }
    let mut table = report.table("lost", &["of", "where"]);
    volumes.visit_damages(&mut |found| {
        let place = format_args!("{}", found.place);
        table.row(&[found.name.as_str().into(), Value::Format(place)]);
    });
}

/// It is known that there is none.
fn none_or(number: Option<u64>) -> Value<'static> {
    number.map_or("none".into(), Value::from)
}

fn members(volumes: &Volumes, report: &mut Report) {
    let mut table = report.table("members", &["disk", "state", "errors"]);
    volumes.visit_members(&mut |member| {
        let state = match member.state {
            MemberState::Healthy => "healthy",
            MemberState::Filling => "filling",
            MemberState::Stale => "stale",
            MemberState::Absent => "absent",
        };
        table.row(cells! { member.disk.map(|disk| disk as u64), state, member.errors });
    });
}

fn walk(progress: &Progress, of: u64, row: &mut dyn FnMut(&[Value<'_>])) {
    let what = match progress.mode {
        Mode::Count => "count",
        Mode::Check => "check",
        Mode::Fill(_) => "fill",
    };
    let state = if progress.ended.is_some() {
        "ended"
    } else {
        "runs"
    };
    // What was in use when it ended was all that was looked at.
    let of = progress.ended.map_or(of, |_| progress.checked);
    row(&[
        what.into(),
        state.into(),
        progress.checked.into(),
        of.into(),
        progress.repaired.into(),
        progress.lost.into(),
    ]);
}

fn volumes(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let storage = around.get::<Storage>();
    if let Some(trouble) = Trouble::of(storage) {
        report.fail(format_args!("{trouble}"));
        return Ok(());
    }
    let volumes = &storage.volumes;
    let columns = columns![
        name type state size_bytes referenced_bytes own_bytes tenant newest_snapshot
        requests_limit_per_s bytes_limit_per_s
    ];
    let mut table = report.table("volumes", columns);
    volumes.visit_volumes(&mut |volume| {
        table.row(cells! {
            volume.name.as_str(), volume.kind.map_or("", Kind::name), volume.state.name(),
            volume.size_bytes, volume.referenced_bytes, volume.own_bytes,
            none_or(volume.tenant.map(|tenant| tenant.index() as u64)),
            volume.newest.map_or("", |name| name.as_str()), none_or(volume.limits.requests_per_s),
            none_or(volume.limits.bytes_per_s)
        });
    });
    for volume in volumes.distributed.volumes.iter().flatten() {
        let state = if volume.is_attached {
            "available"
        } else {
            "remote"
        };
        table.row(cells! {
            volume.name.as_str(), "distributed", state, volume.blocks * BLOCK_BYTES as u64,
            None::<u64>, None::<u64>, "none", "", "none", "none"
        });
    }
    let columns = columns![
        name reads read_bytes writes written_bytes flushes discards throttled failed
        damaged repaired
    ];
    let mut table = report.table("requests", columns);
    volumes.visit_volumes(&mut |volume| {
        let counters = &volume.counters;
        table.row(cells! {
            volume.name.as_str(), counters.reads, counters.read_bytes, counters.writes,
            counters.written_bytes, counters.flushes, counters.discards, counters.throttled,
            counters.failed, counters.damaged, counters.repaired
        });
    });
    Ok(())
}

fn snapshots(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![name volume before size_bytes referenced_bytes own_bytes];
    let mut table = report.table("snapshots", columns);
    around
        .get::<Storage>()
        .volumes
        .visit_snapshots(&mut |snapshot| {
            table.row(cells! {
                snapshot.name.as_str(), snapshot .volume .map_or("deleted", |name| name.as_str()) ,
                snapshot.parent.map_or("", |name| name.as_str()), snapshot.size_bytes,
                snapshot.referenced_bytes, snapshot.own_bytes
            });
        });
    Ok(())
}

fn create(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let kind = match call.text(1) {
        Some("object") => Kind::Object,
        Some("file") => Kind::File,
        _ => Kind::Block,
    };
    let word = call.text(2).unwrap_or_default();
    let bytes = bytes(word).ok_or_else(|| not_a_size(word))?;
    if call.text(1) == Some("distributed") {
        around.get::<Storage>().volumes.check_new(&name(call, 0)?)?;
        return change_distributed(around, name(call, 0)?, Some(bytes));
    }
    make(Change::Create {
        name: name(call, 0)?,
        kind,
        bytes,
    })
}

fn attach(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    make(Change::Attach {
        volume: name(call, 0)?,
        // The catalog lets only tenants through.
        tenant: call.tenant(1).unwrap_or(Tenant::KERNEL),
    })
}

fn detach(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    make(Change::Detach {
        volume: name(call, 0)?,
    })
}

fn snapshot(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    make(Change::Snapshot {
        volume: name(call, 0)?,
        name: name(call, 1)?,
    })
}

fn restore(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    make(Change::Restore {
        volume: name(call, 0)?,
        snapshot: name(call, 1)?,
    })
}

fn clone(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    make(Change::Clone {
        snapshot: name(call, 0)?,
        name: name(call, 1)?,
    })
}

fn delete(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    if around
        .get::<Storage>()
        .volumes
        .distributed_named(&name(call, 0)?)
        .is_some()
    {
        return change_distributed(around, name(call, 0)?, None);
    }
    make(Change::Delete {
        name: name(call, 0)?,
    })
}

fn qos(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let requests_per_s = limit(call, 1, Unit::Plain, "requests/s")?;
    let bytes_per_s = limit(call, 2, Unit::Bytes, "bytes/s")?;
    make(Change::Limit {
        volume: name(call, 0)?,
        limits: Limits {
            requests_per_s,
            bytes_per_s,
        },
    })
}

fn scrub(_: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(Wish::Scrub)
}

fn change_distributed(
    around: &mut Around,
    name: Name,
    bytes: Option<u64>,
) -> Result<Then, Failure> {
    let (distributed, (reply, answer)) = (
        &mut around.get_mut::<Storage>().volumes.distributed,
        question(),
    );
    distributed
        .volumes
        .as_ref()
        .ok_or(VolumeError::NeedsCluster)?;
    distributed.changes.push(DistributedChange {
        name: name.clone(),
        bytes,
        reply,
    });
    Ok(Then::wait(errands::LIMIT, async move |mut cx| {
        answer.await??;
        let done = bytes.map_or("deleted", |_| "created");
        cx.say(format_args!("{done} distributed volume {name}"));
        Ok(())
    }))
}

fn make(change: Change) -> Result<Then, Failure> {
    ask(Wish::Change(change))
}

pub(super) fn ask(wish: Wish) -> Result<Then, Failure> {
    Ok(Then::wait(errands::LIMIT, async move |mut cx| {
        cx.until(|around| !around.get::<Storage>().is_preparing())
            .await;
        let served = cx.ask(|around, reply| {
            let volumes = &mut around.get_mut::<Storage>().volumes;
            volumes.start(reply, Box::new(wish))
        });
        let served = served.await?;
        cx.with(|around, report| around.get::<Storage>().volumes.report(&served, report));
        Ok(())
    }))
}

pub(super) fn not_a_size(word: &str) -> Failure {
    let word = shown(word);
    Failure::new(format_args!(
        "invalid size \"{word}\"; expected for example 4096, 64M or 1G"
    ))
}

pub(super) fn name(call: &Call<'_>, index: usize) -> Result<Name, Failure> {
    let word = call.text(index).unwrap_or_default();
    match is_name(word) {
        true => Ok(Name::cut_from(word)),
        false => Err(VolumeError::BadName.into()),
    }
}

pub(super) fn bytes(word: &str) -> Option<u64> {
    whole(Quantity::parse(word, Unit::Bytes)?)
}

fn whole(quantity: Quantity) -> Option<u64> {
    let over = i128::from(quantity.denominator);
    let is_whole = quantity.numerator % over == 0;
    is_whole.then(|| u64::try_from(quantity.numerator / over).ok())?
}

fn limit(
    call: &Call<'_>,
    index: usize,
    unit: Unit,
    name: &'static str,
) -> Result<Option<u64>, Failure> {
    let word = call.text(index).unwrap_or_default();
    if word == "none" {
        return Ok(None);
    }
    let limit = Quantity::parse(word, unit)
        .and_then(whole)
        .filter(|limit| *limit > 0);
    limit
        .map(Some)
        .ok_or_else(|| Failure::not_a_limit(word, name))
}
