//! `storage status`, `storage format` and `install`.

use super::disk::disk_argument;
use crate::storage::{Lookup, Storage};
use crate::subsystem::*;
use alloc::format;
use rayos_base::disk::{BLOCK_BYTES, SECTOR_BYTES};
use rayos_base::limits::DISKS_MAX;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::time::Duration;
use rayos_partition::gpt::GptError;
use rayos_partition::keys::{DiskKeys, RecoveryKey};
use rayos_partition::{DiskContents, DiskState, FormatRequest};
use rayos_volumes::limits::VOLUME_POOL_BLOCKS_MAX;

const DISK: Argument = required("DISK", ArgumentKind::Text);
const CODE: Argument = optional("CODE", ArgumentKind::Text);
const ENCRYPT: Argument = flag("--encrypt");

pub(crate) const COMMANDS: CommandTable = &[
    command(
        Group::Storage,
        "storage",
        "manage disks, volumes and logs",
        "A formatted disk has three partitions: a FAT partition that other systems can read and write, a log partition, and a pool for volumes. To encrypt the last two: storage format disk0 --encrypt",
        actions! {
            "status" [] "show the disks and the pool", READ_ONLY, read_only(status);
            "format" [DISK, CODE, ENCRYPT]
                "format a disk; show what would be lost without CODE", DISK_WRITE, mutating(format);
        },
    ).with_examples(&["storage format disk1", "storage create data --size 8M", "storage snapshot data monday", "storage restore data monday", "storage delete monday"]),
    command(
        Group::Storage,
        "install",
        "install RayOS from the boot stick on a disk",
        "Copies the boot loader, the kernel, the compiler, the Linux runtime and rayos.cfg, and formats the rest of the disk. Without CODE it only shows what would be lost.",
        &[sole_action(
            &[DISK, CODE, ENCRYPT],
            DISK_WRITE,
            mutating(install),
        )],
    ).with_examples(&["install disk1"]),
];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![disk size_bytes state note];
    let mut table = report.table("disks", columns);
    for DiskSummary { index, info, .. } in &cx.snapshot.disks {
        let state = cx.get::<Storage>().layouts.state(*index);
        let bytes = info.sectors.saturating_mul(SECTOR_BYTES as u64);
        let row = |note: Value<'_>| {
            table.row(cells! { info.name, bytes, state.name(), note });
        };
        note(&state, cx.get::<Storage>().layouts.keys().as_deref(), row);
    }
    super::pool::report_pool(cx.get::<Storage>(), report);
    Ok(())
}

/// Calls `row` with a note that describes the disk's state.
fn note(state: &DiskState, keys: Option<&DiskKeys>, row: impl FnOnce(Value<'_>)) {
    match state {
        DiskState::Known(DiskContents::Foreign { what }) => row((*what).into()),
        DiskState::Known(DiskContents::Unpartitioned { what }) => row(Value::Format(format_args!(
            "no partition table, but {what} at 1 MiB"
        ))),
        DiskState::Known(DiskContents::Damaged(error)) => {
            row(Value::Format(format_args!("{error}")))
        }
        DiskState::Known(DiskContents::Unreadable(error)) => {
            row(Value::Format(format_args!("{error}")))
        }
        DiskState::Known(DiskContents::Ours {
            damage: Some(GptError::Absent),
            ..
        }) => row("one copy of the partition table is missing; using the other".into()),
        DiskState::Known(DiskContents::Ours {
            damage: Some(error),
            ..
        }) => row(Value::Format(format_args!(
            "one copy of the partition table is damaged ({error}); using the other"
        ))),
        DiskState::Known(DiskContents::Ours { .. }) if let Some(keys) = keys => row(Value::Format(
            format_args!("encrypted; {}", keys.slots.describe()),
        )),
        DiskState::Known(DiskContents::Locked { .. }) => {
            row("encrypted; see storage unlock".into())
        }
        DiskState::Known(DiskContents::OtherVersion { error, .. }) => {
            row(Value::Format(format_args!("{error}")))
        }
        DiskState::Known(DiskContents::Unencrypted) => {
            row("ignored: not encrypted, unlike the other disks".into())
        }
        _ => row("".into()),
    }
}

fn format(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let disk = disk_argument(call, cx)?;
    let code = code_argument(call)?;
    run_layout(call, FormatRequest::Format { disk, code })
}

fn install(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let disk = disk_argument(call, cx)?;
    let code = code_argument(call)?;
    run_layout(call, FormatRequest::Install { disk, code })
}

fn code_argument(call: &Call) -> Result<Option<u32>, Failure> {
    call.text(CODE).map(parse_confirmation_code).transpose()
}

/// Returns the keys to encrypt a disk with, and the recovery key if they are new.
async fn choose_keys(
    cx: &mut TaskContext,
    request: FormatRequest,
) -> Result<(DiskKeys, Option<RecoveryKey>), Failure> {
    let (FormatRequest::Format { disk, .. } | FormatRequest::Install { disk, .. }) = request;
    let is_install = matches!(request, FormatRequest::Install { .. });
    match cx.with(|kernel, _| kernel.get::<Storage>().layouts.inherited_keys(disk)) {
        Some(keys) if is_install && keys.slots.setting.is_some() => {
            Err("this would copy disk-key to a disk that it opens; unplug the other disks".into())
        }
        Some(keys) => Ok((keys, None)),
        None => {
            let recovery = RecoveryKey(cx.with(|kernel, _| kernel.random_bytes()));
            let mut keys = DiskKeys::new(cx.with(|kernel, _| kernel.random_bytes()), recovery);
            if let Some(seal) = cx.with(|kernel, _| kernel.get::<Storage>().seal_keys) {
                seal(cx, &mut keys, is_install).await?;
            }
            Ok((keys, Some(recovery)))
        }
    }
}

fn report_keys(keys: &DiskKeys, recovery: Option<RecoveryKey>, report: &mut Report) {
    let mut text = report.text("");
    text.line(format_args!(
        "encrypted, except for files; {}",
        keys.slots.describe()
    ));
    match recovery {
        Some(key) => text
            .line("the recovery key is shown only now; keep this command in a safe place:")
            .line(format_args!("storage unlock {key}")),
        None => text.line("the recovery key is the same as for the node's other disks"),
    };
}

fn report_other_pools(storage: &Storage, installed: usize, report: &mut Report) {
    for disk in (0..DISKS_MAX).filter(|it| *it != installed && storage.pool.has_pool_on(*it)) {
        report.text("").line(format_args!(
            "disk{disk} has a pool, so the node keeps its data; to erase it, see storage format disk{disk}"
        ));
    }
}

/// Shows how far `install` has got with discarding, until it is done or the time for discarding is over.
async fn show_discard_progress(cx: &mut TaskContext, is_done: &dyn Fn() -> bool) {
    let until = cx.with(|kernel, _| kernel.now()) + FormatRequest::DISCARD_TIMEOUT;
    while !is_done() && cx.with(|kernel, _| kernel.now()) < until {
        cx.wait_at_most(Duration::from_secs(2), &|_| is_done())
            .await;
        let percent = cx.with(|kernel, _| kernel.get::<Storage>().layouts.discarded_percent());
        if let Some(percent) = percent {
            cx.set_progress(format!("discarding the old contents: {percent} %"));
        }
    }
}

fn run_layout(call: &Call, request: FormatRequest) -> CommandResult {
    let is_encrypted = call.has(ENCRYPT);
    Ok(CommandOutcome::wait(
        FormatRequest::TIMEOUT,
        async move |mut cx| {
            cx.wait_until(|kernel| kernel.get::<Storage>().layouts.is_idle())
                .await;
            let encryption = if is_encrypted {
                Some(choose_keys(&mut cx, request).await?)
            } else {
                None
            };

            let keys = encryption.clone().map(|(keys, _)| keys);
            let outcome = cx.start_request(|kernel, reply| {
                let storage = kernel.get_mut::<Storage>();
                storage
                    .layouts
                    .start_format(reply, request, keys, &storage.queues)
            })?;
            if matches!(request, FormatRequest::Install { code: Some(_), .. }) {
                show_discard_progress(&mut cx, &|| outcome.is_ready()).await;
            }
            let outcome = outcome.await?;

            cx.with(|kernel, report| {
                let devices = kernel.devices();
                let unit = devices
                    .units
                    .iter()
                    .find(|it| it.label == outcome.disk_name());
                let model = unit.map(|it| it.model.as_str()).filter(|it| !it.is_empty());
                outcome.report((VOLUME_POOL_BLOCKS_MAX * BLOCK_BYTES) as u64, report);
                outcome.make_bootable(kernel.machine.uefi_variables(), model, report);
                if let Some((keys, recovery)) = encryption.filter(|_| outcome.is_formatted()) {
                    report_keys(&keys, recovery, report);
                }
                if let FormatRequest::Install { disk, .. } = request
                    && outcome.is_formatted()
                {
                    kernel.get_mut::<Storage>().has_run_install = true;
                    report_other_pools(kernel.get::<Storage>(), disk, report);
                }
            });
            Ok(())
        },
    ))
}

/// Parses a confirmation code, as shown by `format` and `accept-loss`.
pub(crate) fn parse_confirmation_code(word: &str) -> Result<u32, Failure> {
    let is_code = word.len() == 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let code = u32::from_str_radix(word, 16).ok().filter(|_| is_code);
    code.ok_or_else(|| {
        Failure::new(format_args!(
            "invalid code \"{}\"; run the command without a code to get one",
            excerpt(word)
        ))
    })
}
