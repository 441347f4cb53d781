//! SFTP paths: resolution, authorisation and metadata operations.

use super::error::{SftpError, unsupported};
use super::{files, projects, volumes};
use crate::security::users::Scope;
use crate::storage::commands;
use crate::subsystem::{CommandRequest, TaskContext};
use crate::workloads::volumes::directory::{self, client::ProjectFile};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::subject::Subject;
use rayos_fat::FatError;
use rayos_fat::files::FileAction;
use rayos_init_protocol::files::PathOperation;
use rayos_ssh::sftp::{Attributes, DirEntry};
use rayos_volumes::{self as pool, KeyOperation, VolumeKey};

const FILES: &str = "files";
const PROJECTS: &str = "projects";
const VOLUMES: &str = "volumes";

pub(super) enum SftpLocation {
    Root,
    Volumes,
    /// A path of the exchange partition.
    File(String),
    /// A block volume, with its size.
    Blocks(pool::VolumeName, u64),
    /// A key or key prefix in a volume.
    Key(pool::VolumeName, VolumeKey),
    Projects,
    Project(ProjectFile),
}

#[derive(Clone, Copy)]
pub(super) enum SftpAccess {
    List,
    Read,
    Write,
    Remove,
    MakeDirectory,
    Move,
}

/// Makes a path absolute and resolves `.` and `..`; the home directory is the exchange partition.
pub(super) fn absolute_path(path: &str) -> String {
    let mut names = Vec::from_iter((!path.starts_with('/')).then_some(FILES));
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    format!("/{}", names.join("/"))
}

pub(super) fn directory_entry(name: &str) -> DirEntry {
    DirEntry {
        name: name.into(),
        attributes: Attributes::default(),
    }
}

impl SftpLocation {
    /// Checks that the caller may access a path, and resolves the path to a location.
    pub(super) async fn resolve(
        cx: &mut TaskContext,
        subject: Subject,
        path: &str,
        access: SftpAccess,
    ) -> Result<Self, SftpError> {
        let path = absolute_path(path);
        let (top, rest) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
        let location = match (top, rest) {
            ("", _) => Self::Root,
            (FILES, _) => Self::File(rest.into()),
            (PROJECTS, "") => Self::Projects,
            (PROJECTS, _) => Self::Project(ProjectFile::parse(rest)?),
            (VOLUMES, "") => Self::Volumes,
            (VOLUMES, _) => volumes::find(cx, rest).await?,
            _ => return Err(FatError::NotFound.into()),
        };

        let (name, action) = location.command_for(access)?;
        let rows = commands::COMMANDS
            .iter()
            .copied()
            .flatten()
            .chain(directory::commands::COMMANDS)
            .filter(|it| it.name == name);
        let mut actions = rows.flat_map(|row| row.actions.iter().map(move |it| (row, it)));
        let (command, action) = actions
            .find(|(_, it)| it.name == action)
            .ok_or("no such command")?;

        let access = CommandRequest {
            subject,
            command,
            action,
            // Each path of a move is resolved separately, so it stands for both arguments.
            arguments: &[rest, rest][..if matches!(top, FILES | PROJECTS) {
                2
            } else {
                0
            }],
            line: &format!("sftp {path}"),
            is_scoped: matches!(location, Self::Projects),
        };
        cx.with(|kernel, _| kernel.authorize(&access))?;
        Ok(location)
    }

    fn command_for(&self, access: SftpAccess) -> Result<(&'static str, &'static str), SftpError> {
        Ok(match (self, access) {
            (Self::File(_), SftpAccess::List) => ("ls", ""),
            (Self::File(_), SftpAccess::Read) => ("cat", ""),
            (Self::File(_), SftpAccess::Write) => ("put", ""),
            (Self::File(_), SftpAccess::Remove) => ("rm", ""),
            (Self::File(_), SftpAccess::MakeDirectory) => ("mkdir", ""),
            (Self::File(_), SftpAccess::Move) => ("mv", ""),
            (Self::Root | Self::Volumes | Self::Blocks(..), SftpAccess::List) => {
                ("storage", "volumes")
            }
            (Self::Blocks(..), SftpAccess::Read) => ("storage", "read"),
            (Self::Blocks(..), SftpAccess::Write) => ("storage", "write"),
            (Self::Key(..), SftpAccess::List) => ("storage", "keys list"),
            (Self::Key(..), SftpAccess::Read) => ("storage", "keys get"),
            (Self::Key(..), SftpAccess::Write | SftpAccess::MakeDirectory) => {
                ("storage", "keys put")
            }
            (Self::Key(..), SftpAccess::Remove) => ("storage", "keys delete"),
            (Self::Projects, SftpAccess::List)
            | (Self::Project(_), SftpAccess::List | SftpAccess::Read) => ("project", "get"),
            (Self::Project(_), _) => ("project", "put"),
            (Self::Root | Self::Volumes | Self::Projects, SftpAccess::Read | SftpAccess::Write) => {
                return Err(FatError::IsADirectory.into());
            }
            _ => return Err(unsupported("not supported for volumes; see help storage")),
        })
    }

    pub(super) async fn stat(&self, cx: &mut TaskContext) -> Result<Attributes, SftpError> {
        let size_bytes = match self {
            Self::Root | Self::Volumes | Self::Projects => None,
            Self::Project(file) => return projects::stat(cx, file).await,
            Self::File(path) => return files::stat(cx, path).await,
            Self::Blocks(_, size) => Some(*size),
            Self::Key(volume, key) => volumes::size(cx, volume, key).await?,
        };
        Ok(Attributes {
            size_bytes,
            ..Attributes::default()
        })
    }

    pub(super) async fn list(&self, cx: &mut TaskContext) -> Result<Vec<DirEntry>, SftpError> {
        match self {
            Self::Root => Ok([FILES, PROJECTS, VOLUMES].map(directory_entry).into()),
            Self::Projects => {
                let caller = cx.caller();
                let scope = cx.with(|kernel, _| Scope::of(kernel, caller));
                let mut names = cx.with(|kernel, _| ProjectFile::project_names(kernel));
                names.retain(|it| scope.sees(Some(it)));
                Ok(names.iter().map(|it| directory_entry(it)).collect())
            }
            Self::Project(file) => projects::list(cx, file).await,
            Self::Volumes => Ok(volumes::list_volumes(cx).await),
            Self::File(path) => files::list(cx, &format!("{path}/"), usize::MAX).await,
            Self::Blocks(..) => Err(FatError::NotADirectory.into()),
            Self::Key(volume, key) => volumes::list(cx, volume, key).await,
        }
    }

    /// Removes a file or directory. Fails if `is_directory` does not match, so `rmdir` never deletes a file.
    pub(super) async fn remove(
        cx: &mut TaskContext,
        subject: Subject,
        path: &str,
        is_directory: bool,
    ) -> Result<(), SftpError> {
        let location = Self::resolve(cx, subject, path, SftpAccess::Remove).await?;
        if let Self::Project(mut file) = location {
            file.request(cx, PathOperation::Remove { is_directory })
                .await?;
            return Ok(());
        }
        match (is_directory, location.stat(cx).await?.size_bytes) {
            (true, Some(_)) => Err(FatError::NotADirectory.into()),
            (false, None) => Err(FatError::IsADirectory.into()),
            _ => location.apply_action(cx, FileAction::Remove).await,
        }
    }

    pub(super) async fn rename(self, cx: &mut TaskContext, to: Self) -> Result<(), SftpError> {
        match (self, to) {
            (from @ Self::File(_), Self::File(to)) => {
                from.apply_action(cx, FileAction::Move { to: to.into() })
                    .await
            }
            (Self::Project(mut from), Self::Project(to)) if from.project == to.project => {
                from.request(cx, PathOperation::Rename { to: to.path })
                    .await?;
                Ok(())
            }
            _ => Err(unsupported("cannot move a file into or out of a project")),
        }
    }

    /// Applies `action`: remove, move or make directory.
    pub(super) async fn apply_action(
        &self,
        cx: &mut TaskContext,
        action: FileAction,
    ) -> Result<(), SftpError> {
        match (self, action) {
            (Self::File(path), action) => {
                files::SftpFileOperation::start(cx, path, action)
                    .await?
                    .finish(cx)
                    .await
            }
            (Self::Key(volume, key), FileAction::Remove) => {
                volumes::submit_object(cx, volume, key, KeyOperation::Remove, &[])
                    .await
                    .map(drop)
            }
            // There is nothing to do, because a volume's directory exists exactly as long as it contains keys.
            _ => Ok(()),
        }
    }
}
