//! Adds the resources of the boot stick's `rayos.toml` to a new cluster.
//!
//! Invariant: a cluster takes such a file once, so a node that boots from an old stick cannot bring back a removed user.

use super::Lookup;
use crate::cmdline::FirstBootFile;
use crate::storage::{Storage, boot_volume};
use crate::subsystem::*;
use rayos_base::digest::sha256;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_config::{ConfigFile, Kind, PendingRevision, Resource, Schema};
use serde::{Deserialize, Serialize};

const FILE_NAME: &str = "rayos.toml";
const FILE_BYTES_MAX: usize = 256 << 10;

pub(super) const CONTROLLER: Controller = Controller::passive(&[Schema::of::<Applied>()]);

/// Marks a cluster that has taken its file.
#[derive(Serialize, Deserialize)]
struct Applied {}

impl Resource for Applied {
    const KIND: Kind = Kind::singleton("first-boot").internal();
}

/// Starts the task that applies the file, if that is due and a disk holds a boot image.
pub(super) fn maybe_start(cx: &mut KernelContext) -> Option<Receiver<Result<(), Failure>>> {
    let source = cx.boot_view().config.first_boot?;
    let volume = cx.get::<Storage>().layouts.find_boot_volume(|_| true)?;
    if !matches!(cx.config.disk, ConfigDisk::Absent | ConfigDisk::Loaded) {
        return None;
    }
    Some(cx.start_task(CONFIGURE_TIMEOUT, async move |mut task| {
        if task.with(|cx, _| cx.config.current().contains::<Applied>("")) {
            return Ok(());
        }
        let bytes = boot_volume::read_file(&mut task, volume, FILE_NAME, FILE_BYTES_MAX).await?;
        let bytes = bytes.ok_or("the boot partition has no such file of at most 256 KiB")?;
        if matches!(source, FirstBootFile::Pinned(digest) if digest != sha256(&[&bytes])) {
            return Err("its SHA-256 differs from the setting config".into());
        }
        if source == FirstBootFile::Any && task.with(|cx, _| cx.get::<Storage>().is_encrypted()) {
            return Err("an encrypted disk needs the file's SHA-256 in the setting config".into());
        }
        task.with(|cx, _| apply(cx, str::from_utf8(&bytes)?))
    }))
}

fn apply(cx: &mut KernelContext, text: &str) -> Result<(), Failure> {
    let schemas = cx.config.replica.schemas().clone();
    let current = cx.config.current().clone();
    // The node may have joined a cluster while the file was read.
    if current.contains::<Applied>("") {
        return Ok(());
    }
    let file = ConfigFile::parse(text, &schemas, cx.spare_heap_bytes())?;
    let mut draft = current.clone();
    file.apply_to(&mut draft);
    // Nobody has seen a diff, so what exists is neither changed nor removed.
    for (key, json) in current.iter() {
        draft.set_raw(key.clone(), Some(json.into()));
    }
    draft.put("", &Applied {});
    cx.config
        .check(&draft)
        .map_err(|error| file.locate(&error))?;
    let revision = ConfigChange::by_kernel(FILE_NAME).revision(cx, &draft);
    cx.push_revision(PendingRevision {
        is_atomic: true,
        ..revision
    });
    cx.write_log(Level::Info, "config", format_args!("applied {FILE_NAME}"));
    Ok(())
}
