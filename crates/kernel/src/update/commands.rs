//! `update`: installs a signed kernel beside the running one.

use super::Updates;
use super::area::Area;
use super::package::{NO_UPDATE, Package};
use super::state::{BootState, Slot, Trial};
use crate::storage::commands::files::{is_ready, pass_pieces};
use crate::subsystem::*;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::limits::DISK_ERRAND_BYTES;
use rayos_base::log::Level;
use rayos_base::report::Report;
use rayos_base::time::Duration;

const LIMIT: Duration = Duration::from_secs(600);
const NO_AREA: &str =
    "this node was not installed on its disk, so it takes no updates; see install";

pub const ROWS: Rows = &[command(
    Group::Machine,
    "update",
    "update the kernel of an installed node",
    "FILE is made by cargo xtask update, and gets here by net fetch or scp. The next boot tries the new kernel once; if it does not get ready, the old one returns.",
    actions! {
        "status" [] "show which kernel boots, and what became of the last update", LOOK, ask(status);
        "install" [required("FILE", Word::Text)] "check an update, and write it to the free slot",
            ADMINISTER_FROM_FILE, change(install);
    },
)];

async fn area(cx: &mut Cx) -> Option<Area> {
    cx.until(is_ready).await;
    cx.with(|around, _| Area::find(around))
}

fn status(_: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    Ok(Then::wait(LIMIT, async |mut cx| {
        let Some(area) = area(&mut cx).await else {
            cx.say(format_args!("{NO_AREA}"));
            return Ok(());
        };
        let BootState {
            trial, good, new, ..
        } = area.state(&mut cx).await?;
        cx.show(|report| {
            let mut table = report.table("kernels", columns![name state digest]);
            let code = |slot: &Slot| alloc::format!("{}", Hex(&slot.code[..8]));
            match good.bytes {
                0 => table.row(cells!["as installed", "confirmed", ""]),
                _ => table.row(cells![&*good.name, "confirmed", &*code(&good)]),
            };
            let state = match trial {
                Trial::None => return,
                Trial::Waiting => "boots next",
                Trial::Begun => "on trial",
                Trial::Failed => "rolled back",
            };
            table.row(cells![&*new.name, state, &*code(&new)]);
        });
        Ok(())
    }))
}

fn install(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let key = around.boot().config.update_key;
    let key = key.ok_or("no key is trusted to sign updates; set update-key in rayos.cfg")?;
    let path = String::from(call.text(0).unwrap_or_default());
    let updates = around.get_mut::<Updates>();
    if updates.installing.strong_count() > 0 {
        return Err("another update is being installed".into());
    }
    let claim = Rc::new(());
    updates.installing = Rc::downgrade(&claim);
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let written = write(&mut cx, &path, &key).await;
        drop(claim);
        cx.with(|around, _| {
            around.get_mut::<Updates>().counters.refused += u64::from(written.is_err())
        });
        let new = written?;
        cx.with(|around, _| {
            around.get_mut::<Updates>().counters.installed += 1;
            around.note(
                Level::Info,
                "update",
                format_args!(
                    "installed {}; the hash of its code is {}",
                    new.name,
                    Hex(&new.code)
                ),
            );
        });
        cx.say(format_args!("installed {}; reboot to try it", new.name));
        Ok(())
    }))
}

/// Nothing is written before the signature is checked, and nothing boots before it was read back.
async fn write(cx: &mut Cx, path: &str, key: &[u8; 32]) -> Result<Slot, Failure> {
    let area = area(cx).await.ok_or(NO_AREA)?;
    let mut state = area.state(cx).await?;
    if state.trial == Trial::Begun {
        return Err("the last update is still on trial; see update status".into());
    }
    let (first, mut waiting, mut written, mut package) =
        (area.free_slot(&state), Vec::new(), 0, None);
    pass_pieces(cx, path, async |cx, piece| {
        waiting.extend_from_slice(piece);
        if let (None, Some(header)) = (&package, waiting.first_chunk()) {
            package = Some(Package::open(header, key)?);
            waiting.drain(..Package::HEADER_BYTES);
            // An update that waits is in the slot that is overwritten now.
            state.trial = Trial::None;
            area.set_state(cx, &state).await?;
        }
        let Some(package) = &package else {
            return Ok(());
        };
        if written + waiting.len() as u64 > package.bytes.min(Area::SLOT_BYTES) {
            return Err("the kernel is larger than its header says, or than a slot".into());
        }
        while let count @ 1.. = DISK_ERRAND_BYTES.min((package.bytes - written) as usize)
            && waiting.len() >= count
        {
            area.write(cx, first + written / SECTOR_BYTES as u64, &waiting[..count])
                .await?;
            waiting.drain(..count);
            written += count as u64;
        }
        Ok(())
    })
    .await?;
    let Package {
        bytes,
        digest,
        code,
        name,
    } = package.ok_or(NO_UPDATE)?;
    if written != bytes || area.digest(cx, first, bytes).await? != digest {
        return Err(
            "the kernel is not the one that was signed; the file or the disk is damaged".into(),
        );
    }
    state.new = Slot {
        sector: first,
        bytes,
        code,
        name,
    };
    state.trial = Trial::Waiting;
    state.needs_address = cx.with(|around, _| super::has_address(around));
    area.set_state(cx, &state).await?;
    Ok(state.new)
}
