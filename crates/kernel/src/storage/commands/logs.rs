//! `storage logs` and `storage accept-loss`.

use super::pool::PoolProblem;
use crate::storage::system_disk::AcceptedLoss;
use crate::storage::{Lookup, Storage, SubsystemLogs};
use crate::subsystem::*;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::crc32c::extend;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_wal::LogArea;
use rayos_wal::{Log, LogDamage, LogState};

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "storage",
    actions! {
        "logs" [] "show the write-ahead logs", READ_ONLY, read_only(run);
        "accept-loss" [required("LOG", ArgumentKind::Text), optional("CODE", ArgumentKind::Text)]
            "delete the lost records of a damaged log and use it again; show them without CODE",
            ADMINISTER, mutating(accept_loss);
    },
)];

const VOLUMES: &str = LogArea::VOLUMES.name;

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        log disk state first next durable used_bytes size_bytes batches flushes dropped
        repaired evicted reopened note
    ];

    let storage = cx.get::<Storage>();
    if storage.system_disk.logs().is_none() && storage.pool.logs().next().is_none() {
        match storage.system_disk.error() {
            Some(error) => report
                .text("")
                .line(format_args!("the disk cannot be used: {error}")),
            None => report.text("").line(SubsystemLogs::NO_DISK_MESSAGE),
        };
        return Ok(());
    }

    let mut table = report.table("logs", columns);
    for (log, name) in all_logs(storage) {
        let view = log.view();
        let is_known = !matches!(view.state, LogState::Recovering);
        let known = |number: u64| is_known.then_some(number);
        let bytes = |sectors: u64| sectors * SECTOR_BYTES as u64;
        let counters = view.counters;
        let mut row = |note: Value<'_>| {
            table.row(cells! {
                name, view.region.disk as u64, view.state.name(), known(view.first.0),
                known(view.next.0), known(view.durable.0), known(bytes(view.used_sectors)),
                bytes(view.area_sectors), counters.batches, counters.flushes,
                counters.batches_dropped, counters.batches_repaired, counters.evicted,
                counters.reopened, note
            });
        };
        match view.state {
            LogState::Damaged(damage) => row(Value::Format(format_args!("{damage}"))),
            LogState::Failed(error) => row(Value::Format(format_args!("{error}"))),
            LogState::Recovering | LogState::Open => row("".into()),
        }
    }
    Ok(())
}

pub(crate) fn all_logs(storage: &Storage) -> impl Iterator<Item = (&Log, &'static str)> {
    let of_volumes = storage.pool.logs().map(|log| (log, VOLUMES));
    let others = storage
        .system_disk
        .logs()
        .into_iter()
        .flat_map(SubsystemLogs::iter);
    of_volumes.chain(others.map(|(area, log)| (log, area.name)))
}

/// Calls `visit` with a message for each damaged or failed log, and for a pool that cannot be mounted.
pub(crate) fn visit_problems(
    storage: &Storage,
    visit: &mut dyn FnMut(&'static str, fmt::Arguments<'_>),
) {
    for (log, name) in all_logs(storage) {
        let view = log.view();
        let disk = view.region.disk;
        if let Some(damage) = log.damage() {
            visit(
                name,
                format_args!(
                    "the log on disk{disk} is damaged: {damage}; see storage accept-loss {name}"
                ),
            );
        } else if let LogState::Failed(error) = view.state {
            visit(
                name,
                format_args!("the log on disk{disk} has failed: {error}"),
            );
        }
    }
    match PoolProblem::of(storage) {
        None | Some(PoolProblem::Damaged { .. }) => {}
        Some(problem) => visit(VOLUMES, format_args!("{problem}")),
    }
}

/// Shows the lost records and a confirmation code. When called with that code, deletes the records.
fn accept_loss(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let given = call
        .text(1)
        .map(super::disks::parse_confirmation_code)
        .transpose()?;

    let storage = cx.get::<Storage>();
    let wanted = call.text(0).unwrap_or_default();
    if all_logs(storage).next().is_none() {
        return Err(SubsystemLogs::NO_DISK_MESSAGE.into());
    }
    let Some((_, name)) = all_logs(storage).find(|(_, name)| *name == wanted) else {
        return Err(format_args!("no log \"{wanted}\"; see storage logs").into());
    };

    let mut code = None;
    for (log, damage) in damaged(storage, name) {
        let numbers = [log.identity(), damage.lsn.0, damage.through.0];
        let add = |code, number: &u64| extend(code, &number.to_le_bytes());
        code = Some(numbers.iter().fold(code.unwrap_or(0), add));
    }

    match (code, given) {
        (Some(code), None) => {
            show_loss(storage, name, code, report);
            Ok(CommandOutcome::Done)
        }
        (Some(code), Some(given)) if code != given => {
            Err("wrong code; run the command without one to see the current code".into())
        }
        // `accept_loss` returns an error if the log is not damaged.
        _ => {
            let storage = cx.get_mut::<Storage>();
            let accepted = match name {
                VOLUMES => storage.pool.accept_loss().map(|()| AcceptedLoss::Deleted),
                _ => storage.system_disk.accept_loss(name),
            };
            let text = match accepted? {
                AcceptedLoss::Deleted => format_args!("deleted the lost records of the {name} log"),
                AcceptedLoss::FailedOver => format_args!(
                    "deleted nothing; reading the {name} log from the mirror; see storage logs, then run storage scrub"
                ),
            };
            report.text("").line(text);
            Ok(CommandOutcome::Done)
        }
    }
}

fn show_loss(storage: &Storage, name: &str, code: u32, report: &mut Report) {
    let columns = columns![disk first_record last_record records changed];
    let mut table = report.table("lost records", columns);
    for (log, damage) in damaged(storage, name) {
        let changed = storage
            .pool
            .volumes_affected_by_loss(log.view().region.disk);
        let names: Vec<_> = changed.iter().map(|it| it.as_str()).collect();
        let first = damage.lsn.0;
        let last = damage.last_record();
        table.row(cells! {
            log.view().region.disk as u64, first, last, last.map(|last| last + 1 - first),
            &*names.join(", ")
        });
    }
    let mut lines = report.text("");
    if name == VOLUMES {
        lines.line(format_args!(
            "all volumes return to their state before these records; changes in unreadable records are not listed"
        ));
    }
    lines.line(format_args!(
        "to delete these records and use the log again: storage accept-loss {name} {code:08x}"
    ));
}

/// Returns each damaged log called `name`.
fn damaged<'a>(storage: &'a Storage, name: &str) -> impl Iterator<Item = (&'a Log, LogDamage)> {
    let named = all_logs(storage).filter(move |(_, of)| *of == name);
    named.filter_map(|(log, _)| Some((log, *log.damage()?)))
}
