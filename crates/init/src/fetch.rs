//! Reads files from a snapshot or a backup of a volume.
//!
//! The thread makes the volume its root, so no symbolic link leads out of it.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rayos_init_protocol::archive::{ArchiveEvent, FetchOperation, FetchSpec};
use rustix::thread::UnshareFlags;

use crate::archive::{DataSender, TreeWriter, look_up, stat_of};
use crate::disk::Disk;
use crate::stream::{NodeStream, PAYLOAD_BYTES_MAX, error_text};
use crate::sys;

/// The top directory in the archive of a whole volume. With `.`, tar would change the owner of its working directory.
const VOLUME_DIRECTORY: &str = "volume";

pub fn serve(stream: &NodeStream, spec: &FetchSpec) -> Result<()> {
    let last = run(stream, spec).unwrap_or_else(|error| ArchiveEvent::Failed(error_text(&error)));
    stream.finish_with(&last)
}

/// Returns the last event.
fn run(stream: &NodeStream, spec: &FetchSpec) -> Result<ArchiveEvent> {
    sys::unshare(UnshareFlags::NEWNS).context("cannot create a mount namespace")?;
    let top = Disk::plug(spec.slot)?.mount_snapshot()?;
    rustix::process::chroot(top).context("the volume has no top directory")?;

    let path = Path::new("/").join(&spec.path);
    if look_up(&path)?.is_none() {
        return Ok(ArchiveEvent::NotFound);
    }
    match spec.operation {
        FetchOperation::List => list(stream, &path)?,
        FetchOperation::Get => get(stream, &path)?,
        FetchOperation::Export => {
            let name = path.file_name().unwrap_or(VOLUME_DIRECTORY.as_ref());
            let mut writer = TreeWriter::new(stream);
            writer.add(&path, name.as_bytes().into())?;
            writer.finish()?;
        }
    }
    Ok(ArchiveEvent::Done)
}

fn list(stream: &NodeStream, path: &Path) -> Result<()> {
    if !path.is_dir() {
        return send_stat(stream, path);
    }

    let mut names = Vec::new();
    for entry in fs::read_dir(path).context("cannot list the directory")? {
        names.push(entry.context("cannot list the directory")?.file_name());
    }
    names.sort();

    for name in names {
        send_stat(stream, &path.join(name))?;
    }
    Ok(())
}

fn send_stat(stream: &NodeStream, path: &Path) -> Result<()> {
    let Some(metadata) = look_up(path)? else {
        return Ok(());
    };
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    stream.send(&ArchiveEvent::Stat(stat_of(path, &name, &metadata)?))
}

fn get(stream: &NodeStream, path: &Path) -> Result<()> {
    // Opening a FIFO would block.
    let metadata = path.metadata().context("cannot follow the link")?;
    ensure!(
        metadata.is_file(),
        "not a regular file; use files export for a tar archive"
    );

    let mut file = File::open(path).context("cannot open the file")?;
    let mut sender = BufWriter::with_capacity(PAYLOAD_BYTES_MAX, DataSender(stream));
    io::copy(&mut file, &mut sender).context("cannot read the file")?;
    Ok(sender.flush()?)
}
