//! Files that SFTP reads, or writes sequentially.
//!
//! Files on the exchange partition are read sequentially, so seeking backwards restarts the read.
//!
//! Invariant: a file or value is replaced atomically on close. A block volume is written in place.

use super::error::{SftpError, unsupported};
use super::location::SftpLocation;
use super::{files, volumes};
use crate::subsystem::TaskContext;
use alloc::vec::Vec;
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError};
use rayos_ssh::sftp::{Attributes, OpenFlags, Status};
use rayos_volumes::{BLOCK_BYTES, KeyOperation, VolumeCommand};

/// The maximum number of bytes in a read response. Clients typically request 32 KiB.
const READ_BYTES_MAX: u64 = 64 * 1024;

const ONLY_WHOLE: &str = "files can only be written whole, from the beginning";

pub(super) struct SftpDownload {
    location: SftpLocation,
    pub attributes: Attributes,
    size: u64,
    operation: Option<files::SftpFileOperation>,
    /// Read-ahead buffer, ending at file offset `fetched`.
    read_ahead: Vec<u8>,
    fetched: u64,
}

impl SftpDownload {
    pub(super) async fn open(
        cx: &mut TaskContext,
        location: SftpLocation,
    ) -> Result<Self, SftpError> {
        let attributes = location.stat(cx).await?;
        Ok(Self {
            location,
            attributes,
            size: attributes.size_bytes.ok_or(FatError::IsADirectory)?,
            operation: None,
            read_ahead: Vec::new(),
            fetched: 0,
        })
    }

    /// Reads up to `bytes` bytes at `offset`. Returns `None` at or past the end of the file.
    pub(super) async fn read(
        &mut self,
        cx: &mut TaskContext,
        offset: u64,
        bytes: u32,
    ) -> Result<Option<Vec<u8>>, SftpError> {
        if offset >= self.size {
            return Ok(None);
        }

        let end = self.size.min(offset + READ_BYTES_MAX.min(bytes.into()));
        let is_backward = offset < self.fetched - self.read_ahead.len() as u64;
        match self.location {
            SftpLocation::File(_) if is_backward => {
                self.operation = None;
                self.read_ahead = Vec::new();
                self.fetched = 0;
            }
            SftpLocation::File(_) => {}
            _ if is_backward || offset > self.fetched => {
                self.read_ahead = Vec::new();
                self.fetched = offset - offset % BLOCK_BYTES as u64;
            }
            _ => {}
        }

        loop {
            let wanted = self.fetched.saturating_sub(offset) as usize;
            self.read_ahead
                .drain(..self.read_ahead.len().saturating_sub(wanted));
            if self.fetched >= end {
                return Ok(Some(
                    self.read_ahead.drain(..(end - offset) as usize).collect(),
                ));
            }

            let chunk = self.fetch(cx).await?.ok_or(FileError::Changed)?;
            self.fetched += chunk.len() as u64;
            self.read_ahead.extend(chunk);
        }
    }

    /// Fetches the next chunk; `None` if the file has changed since it was opened.
    async fn fetch(&mut self, cx: &mut TaskContext) -> Result<Option<Vec<u8>>, SftpError> {
        let offset = self.fetched;
        match &self.location {
            SftpLocation::File(path) => {
                let operation = match &mut self.operation {
                    Some(operation) => operation,
                    none => none
                        .insert(files::SftpFileOperation::start(cx, path, FileAction::Send).await?),
                };
                let chunk = operation.read(cx).await?;
                Ok(chunk.filter(|it| offset + it.len() as u64 <= self.size))
            }
            SftpLocation::Blocks(volume, _) => {
                let volume = volume.clone();
                let bytes = BLOCK_BYTES;
                let found = volumes::submit(
                    cx,
                    VolumeCommand::Read {
                        volume,
                        offset,
                        bytes,
                    },
                )
                .await?;
                Ok(Some(found.block.into()))
            }
            SftpLocation::Key(volume, key) => {
                let found =
                    volumes::submit_object(cx, volume, key, KeyOperation::Get { offset }, &[])
                        .await?;
                Ok((found.size_bytes == self.size).then(|| found.block.into()))
            }
            _ => Ok(None),
        }
    }
}

pub(super) struct SftpUpload {
    location: SftpLocation,
    operation: Option<files::SftpFileOperation>,
    pub received: u64,
    /// The bytes not yet written to the volume. The latest bytes are held back until it is known whether they end the
    /// file.
    pending: Vec<u8>,
    /// The minimum final size that the client expects.
    expected: u64,
    failure: Option<SftpError>,
}

impl SftpUpload {
    pub(super) async fn open(
        cx: &mut TaskContext,
        location: SftpLocation,
        mode: OpenFlags,
    ) -> Result<Self, SftpError> {
        let old = match location.stat(cx).await {
            Ok(_) if mode.is_exclusive => return Err(FatError::Exists.into()),
            Ok(attributes) => attributes.size_bytes.ok_or(FatError::IsADirectory)?,
            Err(failure) if mode.creates && failure.status() == Status::NotFound => 0,
            Err(failure) => return Err(failure),
        };

        let retained = if mode.truncates { 0 } else { old };
        if mode.appends && retained > 0 {
            return Err(unsupported(ONLY_WHOLE));
        }

        let mut operation = None;
        if let SftpLocation::File(path) = &location {
            // Report a missing directory at open time.
            operation
                .insert(files::SftpFileOperation::start(cx, path, FileAction::Receive).await?)
                .write(cx, &[])
                .await?;
        }

        Ok(Self {
            location,
            operation,
            received: 0,
            pending: Vec::new(),
            expected: retained,
            failure: None,
        })
    }

    /// Sets the file's size. `scp` does this after its last write, rather than truncating on open.
    pub(super) fn set_size(&mut self, size: u64) -> Result<(), SftpError> {
        if size < self.received {
            return self.record_failure(Err(unsupported(ONLY_WHOLE)));
        }
        self.expected = size;
        Ok(())
    }

    pub(super) async fn write(
        &mut self,
        cx: &mut TaskContext,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), SftpError> {
        self.check()?;
        let written = if offset == self.received {
            self.append(cx, bytes).await
        } else {
            Err(unsupported(ONLY_WHOLE))
        };
        self.record_failure(written)
    }

    fn record_failure(&mut self, result: Result<(), SftpError>) -> Result<(), SftpError> {
        result.inspect_err(|failure| self.failure = Some(failure.clone()))
    }

    fn check(&self) -> Result<(), SftpError> {
        match self.failure.clone() {
            None => Ok(()),
            // Report a generic failure, because the specific status applied only to the request that first failed.
            Some(SftpError::Other(_, text)) => Err(SftpError::Other(Status::Failed, text)),
            Some(error) => Err(error),
        }
    }

    async fn append(&mut self, cx: &mut TaskContext, bytes: &[u8]) -> Result<(), SftpError> {
        self.received += bytes.len() as u64;
        if let Some(operation) = &mut self.operation {
            return operation.write(cx, bytes).await;
        }
        self.pending.extend_from_slice(bytes);
        while self.pending.len() > BLOCK_BYTES {
            self.store_block(cx, false).await?;
        }
        Ok(())
    }

    async fn store_block(&mut self, cx: &mut TaskContext, is_last: bool) -> Result<(), SftpError> {
        let offset = self.received - self.pending.len() as u64;
        let count = self.pending.len().min(BLOCK_BYTES);
        let mut block: Vec<u8> = self.pending.drain(..count).collect();

        match &self.location {
            SftpLocation::Key(volume, key) => {
                let action = KeyOperation::Put {
                    offset,
                    bytes: count,
                    is_last,
                };
                volumes::submit_object(cx, volume, key, action, &block).await?;
            }
            SftpLocation::Blocks(volume, _) if count > 0 => {
                let volume = volume.clone();
                if count < BLOCK_BYTES {
                    let read = VolumeCommand::Read {
                        volume: volume.clone(),
                        offset,
                        bytes: BLOCK_BYTES,
                    };
                    block.extend(volumes::submit(cx, read).await?.block.iter().skip(count));
                }

                let bytes = block.into();
                let is_synced = is_last;
                volumes::submit(
                    cx,
                    VolumeCommand::WriteBlock {
                        volume,
                        offset,
                        bytes,
                        is_synced,
                    },
                )
                .await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Closes the file and waits until all its data is durable.
    pub(super) async fn close(mut self, cx: &mut TaskContext) -> Result<(), SftpError> {
        let finished = self.finish(cx).await;
        if finished.is_err() {
            self.abort(cx).await;
        }
        finished
    }

    async fn finish(&mut self, cx: &mut TaskContext) -> Result<(), SftpError> {
        self.check()?;
        if self.received < self.expected && !matches!(self.location, SftpLocation::Blocks(..)) {
            return Err(unsupported(ONLY_WHOLE));
        }
        match &mut self.operation {
            Some(operation) => operation.finish(cx).await,
            None => self.store_block(cx, true).await,
        }
    }

    /// Frees a partly written value by starting a new write at offset 0. If that fails, the next write to the key frees
    /// the value.
    pub(super) async fn abort(self, cx: &mut TaskContext) {
        if let SftpLocation::Key(volume, key) = &self.location
            && self.received > BLOCK_BYTES as u64
        {
            let action = KeyOperation::Put {
                offset: 0,
                bytes: 0,
                is_last: false,
            };
            let _ = volumes::submit_object(cx, volume, key, action, &[]).await;
        }
    }
}
