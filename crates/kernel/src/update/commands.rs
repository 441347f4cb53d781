//! `update`: installs a signed kernel beside the running one.

use super::area::UpdateArea;
use super::{Lookup, Updates};
use crate::encryption::sealing;
use crate::storage::commands::files::{is_storage_ready, stream_chunks};
use crate::storage::limits::DISK_COMMAND_BYTES;
use crate::subsystem::*;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::log::Level;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_boot::{BootState, KernelSlot, TrialState, UpdatePackage};

const TIMEOUT: Duration = Duration::from_secs(600);
const NOT_AN_UPDATE: &str = "the file is not an update; make one with cargo xtask update";
const NO_AREA: &str =
    "this node was not installed on its disk, so it cannot be updated; see install";

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "update",
    "update the kernel of an installed node",
    "FILE is made by cargo xtask update, and gets here by net fetch or scp. The next boot tries the new kernel once; if it does not get ready, the old one returns.",
    actions! {
        "status" [] "show which kernel boots, and what became of the last update", READ_ONLY, read_only_async(status);
        "install" [required("FILE", ArgumentKind::Text)] "check an update, and write it to the free slot",
            ADMINISTER_FROM_FILE, mutating(install);
    },
).with_examples(&["update status"])];

pub(super) async fn area(cx: &mut TaskContext) -> Option<UpdateArea> {
    cx.wait_until(is_storage_ready).await;
    cx.with(|kernel, _| UpdateArea::find(kernel))
}

fn status(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(TIMEOUT, async |mut cx| {
        let Some(area) = area(&mut cx).await else {
            cx.print_line(format_args!("{NO_AREA}"));
            return Ok(());
        };
        let BootState {
            trial, good, new, ..
        } = area.read_boot_state(&mut cx).await?;
        let good = good.package;
        let new = new.package;
        cx.with_report(|report| {
            let mut table = report.table("kernels", columns![name state digest]);
            let code = |it: &UpdatePackage| alloc::format!("{}", Hex(&it.code[..8]));
            match good.bytes {
                0 => table.row(cells!["as installed", "confirmed", ""]),
                _ => table.row(cells![good.name(), "confirmed", &*code(&good)]),
            };
            let state = match trial {
                TrialState::None => return,
                TrialState::Pending => "boots next",
                TrialState::Started => "on trial",
                TrialState::Failed => "rolled back",
            };
            table.row(cells![new.name(), state, &*code(&new)]);
        });
        Ok(())
    }))
}

fn install(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let key = kernel.boot_view().config.update_key;
    let key = key.ok_or("no key is trusted to sign updates; run boot set update-key=KEY")?;
    let path = String::from(call.text(0).unwrap_or_default());
    let claim = kernel.get_mut::<Updates>().claim()?;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let written = write(&mut cx, &path, &key).await;
        drop(claim);
        cx.with(|kernel, _| {
            kernel.get_mut::<Updates>().counters.refused += u64::from(written.is_err())
        });
        let new = written?;
        cx.with(|kernel, _| {
            kernel.get_mut::<Updates>().counters.installed += 1;
            kernel.write_log(
                Level::Info,
                "update",
                format_args!(
                    "installed {}; the hash of its code is {}",
                    new.name(),
                    Hex(&new.code)
                ),
            );
        });
        cx.print_line(format_args!("installed {}; reboot to try it", new.name()));
        Ok(())
    }))
}

/// Writes an update. Nothing is written before the signature is verified, and the slot becomes bootable only after it
/// has been read back.
async fn write(cx: &mut TaskContext, path: &str, key: &[u8; 32]) -> Result<UpdatePackage, Failure> {
    let area = area(cx).await.ok_or(NO_AREA)?;
    let mut state = area.read_boot_state(cx).await?;
    if state.trial == TrialState::Started {
        return Err("the last update is still on trial; see update status".into());
    }
    super::settings::check_settled(cx, area).await?;
    let first = area.spare_slot_sector(&state);
    let mut buffer = Vec::new();
    let mut written = 0;
    let mut package = None;
    stream_chunks(cx, path, async |cx, chunk| {
        buffer.extend_from_slice(chunk);
        if let (None, Some(header)) = (&package, buffer.first_chunk()) {
            let header = UpdatePackage::parse(header).ok_or(NOT_AN_UPDATE)?;
            if !header.is_signed_by(key) {
                return Err("the update is not signed with the key in update-key".into());
            }
            package = Some(header);
            buffer.drain(..UpdatePackage::HEADER_BYTES);
            // Cancel any pending update, since its slot is about to be overwritten.
            state.trial = TrialState::None;
            area.write_boot_state(cx, &state).await?;
        }
        let Some(package) = &package else {
            return Ok(());
        };
        if written + buffer.len() as u64 > package.bytes.min(UpdateArea::SLOT_BYTES) {
            return Err("the kernel exceeds the size in its header or the update slot; build the update again".into());
        }
        while let count @ 1.. = DISK_COMMAND_BYTES.min((package.bytes - written) as usize)
            && buffer.len() >= count
        {
            area.write(cx, first + written / SECTOR_BYTES as u64, &buffer[..count])
                .await?;
            buffer.drain(..count);
            written += count as u64;
        }
        Ok(())
    })
    .await?;
    let package = package.ok_or(NOT_AN_UPDATE)?;
    if written != package.bytes || area.digest(cx, first, 0..written).await? != package.digest {
        return Err(
            "the kernel is not the one that was signed; the file or the disk is damaged".into(),
        );
    }
    state.new = KernelSlot {
        sector: first,
        package,
    };
    if let Some(keys) = sealing::keys(cx).filter(|it| !it.slots.tpm.is_empty()) {
        let digests = area.kernel_digests(cx, &state.new).await?;
        sealing::seal_for_update(cx, keys, &digests).await?;
    }
    state.trial = TrialState::Pending;
    state.needs_address = cx.with(|kernel, _| super::has_address(kernel));
    area.write_boot_state(cx, &state).await?;
    Ok(package)
}
