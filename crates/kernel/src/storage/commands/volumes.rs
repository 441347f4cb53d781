//! Commands that list and manage volumes and snapshots.

use super::pool::PoolProblem;
use crate::storage::queue_config::parse_rate_limit;
use crate::storage::{Lookup, Storage};
use crate::subsystem::*;
use alloc::boxed::Box;
use rayos_base::quantity::parse_size;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::unit::Unit;
use rayos_block::overwrite;
use rayos_volumes::{
    BLOCK_BYTES, DistributedAction, ScrubMode, VolumeChange, VolumeCommand, VolumeError,
    VolumeKind, VolumeLimits, VolumeName, VolumeOwner, VolumeView, Volumes, commands,
    is_valid_name,
};

const SIZE: Argument = required("SIZE", ArgumentKind::Text).named("--size");
const TENANT: Argument = required("TENANT", ArgumentKind::Tenant { min: 1 });
const TYPE: Argument = optional("TYPE", ArgumentKind::Keyword(VOLUME_TYPES)).named("--type");
pub(crate) const VOLUME: Argument = required("VOLUME", ArgumentKind::Text);

/// Any owner but the users.
const OWNER: Argument = required(
    "OWNER",
    ArgumentKind::Keyword(VolumeOwner::NAMES.split_at(1).1),
);
pub(crate) const NAME: Argument = required("NAME", ArgumentKind::Text);
const IOPS: Argument = required("REQUESTS", ArgumentKind::Text).named("--iops");
const BANDWIDTH: Argument = required("BYTES", ArgumentKind::Text).named("--bandwidth");
pub(crate) const FORCE: Argument = flag(overwrite::FORCE);

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "storage",
    actions! {
        "volumes" [] "list volumes", READ_ONLY, read_only(volumes);
        "create" [VOLUME, TYPE, SIZE] "create a volume; the default --type is block", DISK_WRITE, mutating(create);
        "resize" [VOLUME, SIZE] "grow a distributed volume, even while it is in use", DISK_WRITE, mutating(resize);
        "attach" [VOLUME, TENANT] "attach a volume to a tenant", DISK_WRITE, mutating(attach);
        "detach" [VOLUME] "detach a volume from its tenant", DISK_WRITE, mutating(detach);
        "system delete" [OWNER, NAME, FORCE]
            "delete a volume or a snapshot of the kernel, if it is damaged", ADMINISTER, mutating(system_delete);
        "qos" [VOLUME, IOPS, BANDWIDTH]
            "limit requests and bytes per second of a volume; none removes a limit",
            DISK_WRITE, mutating(qos);
        "scrub" [] "check all used blocks and repair them from other disks",
            DISK_READ, mutating(scrub);
    },
)];

/// The volume types that `storage create` accepts. `distributed` needs a cluster.
pub(crate) const VOLUME_TYPES: &[&str] = &["block", "object", "file", "distributed"];

/// Reports the mounted pool for `storage status`.
pub(crate) fn report_mounted_pool(volumes: &Volumes, report: &mut Report) {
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
        .count("metadata_bytes", view.metadata_bytes)
        .value("reclaiming", view.is_reclaiming)
        .count("lost_pages", view.lost_pages)
        .count("rebuilds", view.rebuilds)
        .count("transactions", view.transactions)
        .value("transaction_max_ns", view.commit_latency_max.as_nanos())
        .count("checkpoints", view.checkpoints)
        .count("page_misses", view.page_misses)
        .count("refcount_underflows", view.underflows)
        .count("answers_ignored", view.stray_completions);
    members(volumes, report);

    let walks = [view.running, view.scrubbed];
    let mut table = report.table("scrub", columns![name state checked total repaired lost]);
    for progress in walks.iter().flatten() {
        let what = match progress.mode {
            ScrubMode::Count => "count",
            ScrubMode::Check => "check",
            ScrubMode::Resync(_) => "fill",
        };
        let (state, of) = match progress.ended_at {
            // A finished walk has checked every block that was in use at the time.
            Some(_) => ("ended", progress.checked),
            None => ("runs", view.used_bytes / BLOCK_BYTES as u64),
        };
        table.row(cells! { what, state, progress.checked, of, progress.repaired, progress.lost });
    }

    let mut table = report.table("lost", columns![owner location]);
    volumes.visit_lost_blocks(&mut |found| {
        let location = format_args!("{}", found.damage);
        table.row(cells! { found.name.as_str(), location });
    });
}

/// Shows `None` as "none" rather than as unknown.
fn none_or(number: Option<u64>) -> Value<'static> {
    number.map_or("none".into(), Value::from)
}

fn members(volumes: &Volumes, report: &mut Report) {
    let mut table = report.table("members", columns![disk state errors]);
    for member in volumes.members() {
        let disk = member.region.map(|region| region.disk as u64);
        table.row(cells! { disk, member.state.name(), member.errors });
    }
}

fn visit_all_volumes(volumes: &Volumes, mut visit: impl FnMut(VolumeOwner, &VolumeView<'_>)) {
    for owner in VolumeOwner::ALL {
        volumes.visit_listed_volumes(owner, &mut |volume| visit(owner, volume));
    }
}

fn volumes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let storage = cx.get::<Storage>();
    if let Some(problem) = PoolProblem::of(storage) {
        report.fail(format_args!("{problem}"));
        return Ok(());
    }

    let volumes = &storage.volumes;
    let columns = columns![
        name owner type state size_bytes referenced_bytes exclusive_bytes tenant newest_snapshot
        requests_limit_per_s bytes_limit_per_s
    ];
    let mut table = report.table("volumes", columns);
    visit_all_volumes(volumes, |owner, volume| {
        table.row(cells! {
            volume.name.as_str(), owner.name(), volume.kind.map_or("", VolumeKind::name), volume.state.name(),
            volume.size_bytes, volume.referenced_bytes, volume.exclusive_bytes,
            none_or(volume.tenant.map(|tenant| tenant.index() as u64)),
            volume.latest_snapshot.map_or("", |name| name.as_str()), none_or(volume.limits.requests_per_s),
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
            volume.name.as_str(), VolumeOwner::Users.name(), "distributed", state,
            volume.blocks * BLOCK_BYTES as u64,
            volume.used_bytes, None::<u64>, "none", "", "none", "none"
        });
    }

    let columns = columns![
        name owner reads read_bytes writes written_bytes flushes discards throttled failed
        damaged repaired
    ];
    let mut table = report.table("requests", columns);
    visit_all_volumes(volumes, |owner, volume| {
        let counters = &volume.counters;
        table.row(cells! {
            volume.name.as_str(), owner.name(), counters.reads, counters.read_bytes, counters.writes,
            counters.written_bytes, counters.flushes, counters.discards, counters.throttled,
            counters.failed, counters.damaged, counters.repaired
        });
    });
    Ok(())
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = call.text(SIZE).unwrap_or_default();
    let bytes = parse_size(word).ok_or_else(|| not_a_size(word))?;
    let name = name_argument(call, VOLUME)?;
    let user = cx.charged_user(call.subject);
    // The only other type is `distributed`.
    let Some(kind) = VolumeKind::parse(call.text(TYPE).unwrap_or("block")) else {
        cx.get::<Storage>()
            .volumes
            .check_new_name(VolumeOwner::Users, &name)?;
        return change_distributed(cx, name, DistributedAction::Create { bytes, user });
    };
    submit_change(VolumeChange::Create {
        name,
        kind,
        bytes,
        user,
    })
}

fn resize(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = call.text(SIZE).unwrap_or_default();
    let bytes = parse_size(word).ok_or_else(|| not_a_size(word))?;
    let name = name_argument(call, VOLUME)?;
    let user = cx.charged_user(call.subject);
    let volumes = &cx.get::<Storage>().volumes;
    let Some(volume) = volumes.find_distributed(&name) else {
        volumes.volume_named(VolumeOwner::Users, &name)?;
        return Err("a local volume cannot be resized; copy its data to a larger one".into());
    };
    if bytes.div_ceil(BLOCK_BYTES as u64) < volume.blocks {
        return Err("a volume cannot shrink; see storage volumes".into());
    }
    change_distributed(cx, name, DistributedAction::Grow { bytes, user })
}

fn attach(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit_change(VolumeChange::Attach {
        volume: name_argument(call, VOLUME)?,
        tenant: invariant!(some call.tenant(TENANT), "the argument was validated"),
    })
}

fn detach(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit_change(VolumeChange::Detach {
        volume: name_argument(call, VOLUME)?,
    })
}

/// The only command that reaches what the kernel owns. A lost map page keeps the pool read-only until it has run.
fn system_delete(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let owner = call.text(OWNER).and_then(VolumeOwner::parse);
    let owner = invariant!(some owner, "the argument was validated");
    let name = name_argument(call, NAME)?;
    if !call.has(FORCE) {
        return Err(format_args!(
            "{name} may hold the only copy of its data; add {FORCE} to delete it"
        )
        .into());
    }
    submit_as(owner, VolumeCommand::Change(VolumeChange::Delete { name }))
}

fn qos(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let requests_per_s = parse_rate_limit(
        call.text(IOPS).unwrap_or_default(),
        Unit::Plain,
        "requests/s",
    )?;
    let bytes_per_s = parse_rate_limit(
        call.text(BANDWIDTH).unwrap_or_default(),
        Unit::Bytes,
        "bytes/s",
    )?;
    submit_change(VolumeChange::Limit {
        volume: name_argument(call, VOLUME)?,
        limits: VolumeLimits {
            requests_per_s,
            bytes_per_s,
        },
    })
}

fn scrub(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(VolumeCommand::Scrub)
}

pub(crate) fn change_distributed(
    kernel: &mut KernelContext,
    name: VolumeName,
    action: DistributedAction,
) -> CommandResult {
    let volumes = &mut kernel.get_mut::<Storage>().volumes;
    let receiver = volumes.change_distributed(name.clone(), action.clone())?;
    Ok(CommandOutcome::wait(
        commands::TIMEOUT,
        async move |mut cx| {
            receiver.await??;
            let done = match action {
                DistributedAction::Grow { .. } => "resized",
                DistributedAction::Delete => "deleted",
                _ => "created",
            };
            cx.print_line(format_args!("{done} distributed volume {name}"));
            Ok(())
        },
    ))
}

pub(crate) fn submit_change(change: VolumeChange) -> CommandResult {
    submit(VolumeCommand::Change(change))
}

pub(super) fn submit(request: VolumeCommand) -> CommandResult {
    submit_as(VolumeOwner::Users, request)
}

fn submit_as(owner: VolumeOwner, request: VolumeCommand) -> CommandResult {
    Ok(CommandOutcome::wait(
        commands::TIMEOUT,
        async move |mut cx| run_command(&mut cx, owner, request).await,
    ))
}

/// Writes the result to the task's report, even if it is an error.
pub(crate) async fn run_command(
    cx: &mut TaskContext,
    owner: VolumeOwner,
    request: VolumeCommand,
) -> Result<(), Failure> {
    cx.wait_until(super::files::is_storage_ready).await;
    let result = cx.request(|kernel, reply| {
        let volumes = &mut kernel.get_mut::<Storage>().volumes;
        volumes.start_command(owner, reply, Box::new(request))
    });
    let result = result.await?;
    cx.with(|kernel, report| {
        kernel
            .get::<Storage>()
            .volumes
            .report_command(&result, report)
    });
    Ok(())
}

pub(super) fn not_a_size(word: &str) -> Failure {
    let word = excerpt(word);
    Failure::new(format_args!(
        "invalid size \"{word}\"; expected for example 4096, 64M or 1G"
    ))
}

pub(crate) fn name_argument(call: &Call, argument: Argument) -> Result<VolumeName, Failure> {
    let word = call.text(argument).unwrap_or_default();
    if is_valid_name(word) {
        Ok(VolumeName::truncated(word))
    } else {
        Err(VolumeError::BadName.into())
    }
}
