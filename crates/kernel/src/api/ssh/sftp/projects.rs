//! SFTP access to the directories of projects.
//!
//! Unlike other files, these have modes and times, and are written in place. An open one needs no lock.

use super::error::SftpError;
use crate::subsystem::TaskContext;
use crate::workloads::volumes::directory::client::{FILE_MODE, ProjectFile};
use alloc::vec::Vec;
use rayos_fat::FatError;
use rayos_init_protocol::files::{PathOperation, PathStat, StatChange};
use rayos_ssh::sftp::{AttributeChange, Attributes, DirEntry, OpenFlags};

pub(super) struct OpenProjectFile {
    pub file: ProjectFile,
    is_writable: bool,
}

impl OpenProjectFile {
    pub(super) async fn open(
        cx: &mut TaskContext,
        mut file: ProjectFile,
        flags: OpenFlags,
    ) -> Result<Self, SftpError> {
        if flags.writes && flags.creates {
            let operation = PathOperation::Create {
                mode: flags.mode.unwrap_or(FILE_MODE),
                is_exclusive: flags.is_exclusive,
            };
            file.request(cx, operation).await?;
        }
        let size_bytes = file
            .stat(cx)
            .await?
            .size_bytes
            .ok_or(FatError::IsADirectory)?;
        if flags.writes && flags.truncates && size_bytes > 0 {
            let change = StatChange {
                size_bytes: Some(0),
                ..StatChange::default()
            };
            file.request(cx, PathOperation::SetStat(change)).await?;
        }
        Ok(Self {
            file,
            is_writable: flags.writes,
        })
    }

    /// Returns `None` at the end of the file.
    pub(super) async fn read(
        &mut self,
        cx: &mut TaskContext,
        offset: u64,
        count: u32,
    ) -> Result<Option<Vec<u8>>, SftpError> {
        if self.is_writable {
            return Err("the file is open for writing".into());
        }
        let mut bytes = self.file.read(cx, offset).await?;
        bytes.truncate(count as usize);
        Ok(Some(bytes).filter(|it| !it.is_empty()))
    }

    pub(super) fn writable(&mut self) -> Result<&mut ProjectFile, SftpError> {
        if !self.is_writable {
            return Err("the file is open for reading".into());
        }
        Ok(&mut self.file)
    }

    pub(super) async fn close(mut self, cx: &mut TaskContext) -> Result<(), SftpError> {
        if self.is_writable {
            self.file.request(cx, PathOperation::Sync).await?;
        }
        Ok(())
    }
}

const fn attributes_of(stat: PathStat) -> Attributes {
    Attributes {
        size_bytes: stat.size_bytes,
        modified_unix_secs: Some(stat.modified_unix_secs),
        mode: Some(stat.mode),
    }
}

pub(super) async fn stat(
    cx: &mut TaskContext,
    file: &ProjectFile,
) -> Result<Attributes, SftpError> {
    Ok(attributes_of(file.clone().stat(cx).await?))
}

pub(super) async fn list(
    cx: &mut TaskContext,
    file: &ProjectFile,
) -> Result<Vec<DirEntry>, SftpError> {
    let entries = file.clone().list(cx).await?.into_iter();
    let entries = entries.map(|(name, stat)| DirEntry {
        name,
        attributes: attributes_of(stat),
    });
    Ok(entries.collect())
}

pub(super) async fn set_stat(
    cx: &mut TaskContext,
    file: &mut ProjectFile,
    change: AttributeChange,
) -> Result<(), SftpError> {
    let change = StatChange {
        size_bytes: change.size_bytes,
        owner: change.owner,
        mode: change.mode,
        modified_unix_secs: change.modified_unix_secs,
    };
    file.request(cx, PathOperation::SetStat(change)).await?;
    Ok(())
}
