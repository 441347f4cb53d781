//! SFTP access to the files of the exchange partition.

use super::error::SftpError;
use crate::api::ssh::Lookup;
use crate::storage::Storage;
use crate::storage::commands::files::{file_request, is_storage_ready, task_owner};
use crate::subsystem::TaskContext;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::oneshot::{Receiver, channel};
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError, Files, listing};
use rayos_ssh::sftp::{Attributes, DirEntry};

/// The number of attempts to list a directory. A listing restarts if any directory changes while it runs.
const LISTING_TRIES: usize = 8;
/// Free memory required to extend a listing by one more chunk of names.
const CHUNK_NAMES_BYTES: usize = 512 * 1024;

/// A file operation, cancelled on drop.
pub(super) struct SftpFileOperation {
    id: FileId,
    wakeups: Receiver<()>,
}

fn with_files<R>(cx: &mut TaskContext, operation: impl FnOnce(&mut Files) -> R) -> R {
    cx.with(|kernel, _| operation(&mut kernel.get_mut::<Storage>().files))
}

impl SftpFileOperation {
    /// Starts the operation and waits for its first notification.
    pub(super) async fn start(
        cx: &mut TaskContext,
        path: &str,
        action: FileAction,
    ) -> Result<Self, SftpError> {
        let request = file_request(path, action)?;
        cx.wait_until(|kernel| {
            is_storage_ready(kernel) && kernel.get::<Storage>().files.has_free_slot()
        })
        .await;
        let (waker, mut wakeups) = channel();
        let owner = task_owner(cx);
        let id = with_files(cx, |files| files.start(owner, request, Some(waker)))?;
        wakeups.recv().await?;
        Ok(Self { id, wakeups })
    }

    /// Reads the next chunk of the file. Returns `None` at the end of the file.
    pub(super) async fn read(
        &mut self,
        cx: &mut TaskContext,
    ) -> Result<Option<Vec<u8>>, SftpError> {
        loop {
            match with_files(cx, |files| files.read(self.id)).transpose()? {
                Some(chunk) if chunk.is_empty() => self.wakeups.recv().await?,
                chunk => return Ok(chunk),
            }
        }
    }

    pub(super) async fn write(
        &mut self,
        cx: &mut TaskContext,
        mut bytes: &[u8],
    ) -> Result<(), SftpError> {
        loop {
            with_files(cx, |files| files.take_write_result(self.id)).transpose()?;
            bytes = &bytes[with_files(cx, |files| files.write(self.id, bytes))..];
            if bytes.is_empty() {
                return Ok(());
            }
            self.wakeups.recv().await?;
        }
    }

    /// Waits until the change is durable.
    pub(super) async fn finish(&mut self, cx: &mut TaskContext) -> Result<(), SftpError> {
        with_files(cx, |files| files.end(self.id));
        while with_files(cx, |files| files.take_write_result(self.id))
            .transpose()?
            .is_none()
        {
            self.wakeups.recv().await?;
        }
        Ok(())
    }
}

pub(super) async fn stat(cx: &mut TaskContext, path: &str) -> Result<Attributes, SftpError> {
    match list(cx, &format!("{path}/"), 1).await {
        Ok(_) => Ok(Attributes::default()),
        Err(SftpError::File(FileError::Fat(FatError::NotADirectory))) => {
            let file = list(cx, path, 1).await?.pop().ok_or(FatError::NotFound)?;
            Ok(file.attributes)
        }
        Err(failure) => Err(failure),
    }
}

/// Lists up to about `limit` entries of a directory. If the path is a file, only that file is listed.
pub(super) async fn list(
    cx: &mut TaskContext,
    path: &str,
    limit: usize,
) -> Result<Vec<DirEntry>, SftpError> {
    for _ in 1..LISTING_TRIES {
        match list_once(cx, path, limit).await {
            Err(SftpError::File(FileError::Changed)) => {}
            listed => return listed,
        }
    }
    list_once(cx, path, limit).await
}

async fn list_once(
    cx: &mut TaskContext,
    path: &str,
    limit: usize,
) -> Result<Vec<DirEntry>, SftpError> {
    let mut operation = SftpFileOperation::start(cx, path, FileAction::List).await?;
    let mut names = Vec::new();
    while names.len() < limit
        && let Some(chunk) = operation.read(cx).await?
    {
        let needed = CHUNK_NAMES_BYTES + 2 * size_of_val(&names[..]);
        if cx.with(|kernel, _| kernel.spare_heap_bytes()) < needed {
            return Err("not enough memory to list the directory".into());
        }
        names.extend(listing::parse_rows(&chunk).take(limit).map(|row| {
            DirEntry {
                name: row.name.into(),
                attributes: Attributes {
                    size_bytes: (!row.is_directory).then_some(row.size.into()),
                    modified_unix_secs: row
                        .timestamp
                        .to_wall_time()
                        .and_then(|it| it.as_secs().try_into().ok()),
                    mode: None,
                },
            }
        }));
    }
    Ok(names)
}
