//! What a path names, who may touch it, and what is done with names.

use super::{files, volumes};
use crate::storage::commands;
use crate::subsystem::{Cx, Wanted};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::subject::Subject;
use rayos_base::verdict::Verdict;
use rayos_fat::FatError;
use rayos_fat::files::Act;
use rayos_ssh::sftp::{Attributes, Name, Status};
use rayos_volumes::{self as pool, Key, ObjectAct, VolumeError};

const FILES: &str = "files";
const VOLUMES: &str = "volumes";

pub enum Place {
    Root,
    Volumes,
    /// A path of the exchange partition.
    File(String),
    /// A block volume, with its size.
    Blocks(pool::Name, u64),
    /// A key of a volume, or how keys begin.
    Key(pool::Name, Key),
}

#[derive(Clone, Copy)]
pub enum Use {
    List,
    Read,
    Write,
    Remove,
    MakeDirectory,
    Move,
}

/// From the root, without `.` and `..`; the home directory is the exchange partition.
pub fn absolute(path: &str) -> String {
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

pub fn directory(name: &str) -> Name {
    Name {
        name: name.into(),
        attributes: Attributes::default(),
    }
}

pub fn unsupported(text: &str) -> Failure {
    Failure::malformed(format_args!("{text}"))
}

pub fn status_of(failure: &Failure) -> Status {
    let is = |error: &dyn ToString| failure.text == error.to_string();
    match failure.verdict {
        Verdict::Forbidden => Status::Denied,
        Verdict::Malformed => Status::Unsupported,
        _ if is(&FatError::NotFound) || is(&VolumeError::NoObject) => Status::NotFound,
        _ => Status::Failed,
    }
}

impl Place {
    /// The place of a path, if the gate allows this use of it.
    pub async fn find(cx: &mut Cx, path: &str, wanted: Use) -> Result<Self, Failure> {
        let path = absolute(path);
        let (top, rest) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
        let place = match (top, rest) {
            ("", _) => Self::Root,
            (FILES, _) => Self::File(rest.into()),
            (VOLUMES, "") => Self::Volumes,
            (VOLUMES, _) => volumes::find(cx, rest).await?,
            _ => return Err(FatError::NotFound.into()),
        };
        let (name, action) = place.command_for(wanted)?;
        let rows = commands::ROWS
            .iter()
            .copied()
            .flatten()
            .filter(|it| it.name == name);
        let mut actions = rows.flat_map(|row| row.actions.iter().map(move |it| (row, it)));
        let (command, action) = actions
            .find(|(_, it)| it.name == action)
            .ok_or("no such command")?;
        let wanted = Wanted {
            subject: Subject::Ssh,
            command,
            action,
            arguments: &[],
            line: &format!("sftp {path}"),
        };
        cx.with(|around, _| around.authorize(&wanted))?;
        Ok(place)
    }

    fn command_for(&self, wanted: Use) -> Result<(&'static str, &'static str), Failure> {
        Ok(match (self, wanted) {
            (Self::File(_), Use::List) => ("ls", ""),
            (Self::File(_), Use::Read) => ("cat", ""),
            (Self::File(_), Use::Write) => ("put", ""),
            (Self::File(_), Use::Remove) => ("rm", ""),
            (Self::File(_), Use::MakeDirectory) => ("mkdir", ""),
            (Self::File(_), Use::Move) => ("mv", ""),
            (Self::Root | Self::Volumes | Self::Blocks(..), Use::List) => ("storage", "volumes"),
            (Self::Blocks(..), Use::Read) => ("storage", "read"),
            (Self::Blocks(..), Use::Write) => ("storage", "write"),
            (Self::Key(..), Use::List) => ("storage", "list"),
            (Self::Key(..), Use::Read) => ("storage", "get"),
            (Self::Key(..), Use::Write | Use::MakeDirectory) => ("storage", "put"),
            (Self::Key(..), Use::Remove) => ("storage", "remove"),
            (Self::Root | Self::Volumes, Use::Read | Use::Write) => {
                return Err(FatError::IsADirectory.into());
            }
            _ => return Err(unsupported("not supported for volumes; see help storage")),
        })
    }

    pub async fn stat(&self, cx: &mut Cx) -> Result<Attributes, Failure> {
        let size_bytes = match self {
            Self::Root | Self::Volumes => None,
            Self::File(path) => return files::stat(cx, path).await,
            Self::Blocks(_, size) => Some(*size),
            Self::Key(volume, key) => volumes::size(cx, volume, key).await?,
        };
        Ok(Attributes {
            size_bytes,
            modified_unix_secs: None,
        })
    }

    pub async fn list(&self, cx: &mut Cx) -> Result<Vec<Name>, Failure> {
        match self {
            Self::Root => Ok([FILES, VOLUMES].map(directory).into()),
            Self::Volumes => Ok(volumes::all(cx).await),
            Self::File(path) => files::list(cx, &format!("{path}/"), usize::MAX).await,
            Self::Blocks(..) => Err(FatError::NotADirectory.into()),
            Self::Key(volume, key) => volumes::list(cx, volume, key).await,
        }
    }

    /// Scripts rely on it that `rmdir` never deletes data.
    pub async fn remove(cx: &mut Cx, path: &str, is_directory: bool) -> Result<(), Failure> {
        let place = Self::find(cx, path, Use::Remove).await?;
        match (is_directory, place.stat(cx).await?.size_bytes) {
            (true, Some(_)) => Err(FatError::NotADirectory.into()),
            (false, None) => Err(FatError::IsADirectory.into()),
            _ => place.change(cx, Act::Remove).await,
        }
    }

    /// `act` removes, makes a directory, or moves.
    pub async fn change(&self, cx: &mut Cx, act: Act) -> Result<(), Failure> {
        match (self, act) {
            (Self::File(path), act) => files::Work::start(cx, path, act).await?.finish(cx).await,
            (Self::Key(volume, key), Act::Remove) => {
                volumes::on_key(cx, volume, key, ObjectAct::Remove, &[])
                    .await
                    .map(drop)
            }
            // A directory of a volume exists while it has keys.
            _ => Ok(()),
        }
    }
}
