//! A file that SFTP reads.
//!
//! Files on the exchange partition are read sequentially, so seeking backwards restarts the read.

use super::error::SftpError;
use super::location::SftpLocation;
use super::{files, volumes};
use crate::subsystem::TaskContext;
use alloc::vec::Vec;
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError};
use rayos_ssh::sftp::Attributes;
use rayos_volumes::{BLOCK_BYTES, KeyOperation, VolumeCommand};

/// Maximum bytes per response; clients request 32 KiB.
const READ_BYTES_MAX: u64 = 64 * 1024;

pub struct SftpDownload {
    location: SftpLocation,
    pub attributes: Attributes,
    size: u64,
    operation: Option<files::SftpFileOperation>,
    /// Read-ahead buffer, ending at file offset `fetched`.
    read_ahead: Vec<u8>,
    fetched: u64,
}

impl SftpDownload {
    pub async fn open(cx: &mut TaskContext, location: SftpLocation) -> Result<Self, SftpError> {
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

    /// Returns `None` at or past the end of the file.
    pub async fn read(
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
                (self.operation, self.read_ahead, self.fetched) = (None, Vec::new(), 0)
            }
            SftpLocation::File(_) => {}
            _ if is_backward || offset > self.fetched => {
                (self.read_ahead, self.fetched) =
                    (Vec::new(), offset - offset % BLOCK_BYTES as u64);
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
                let (volume, bytes) = (volume.clone(), BLOCK_BYTES);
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
            SftpLocation::Root | SftpLocation::Volumes => Ok(None),
        }
    }
}
