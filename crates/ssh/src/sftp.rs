//! SFTP version 3 (draft-ietf-secsh-filexfer-02), as used by OpenSSH.

use crate::SshError;
use crate::wire::{Reader, ReaderExt, Writer};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// Maximum size of a request, excluding its four-byte length. Clients write 32 KiB at a time.
pub const REQUEST_BYTES_MAX: usize = 65 * 1024;

const HAS_SIZE: u32 = 1;
const HAS_OWNER: u32 = 2;
const HAS_PERMISSIONS: u32 = 4;
const HAS_TIMES: u32 = 8;

#[derive(Debug, PartialEq, Eq)]
pub enum Request<'a> {
    Init,
    Open(&'a str, OpenFlags),
    Close(u32),
    Read {
        handle: u32,
        offset: u64,
        bytes: u32,
    },
    Write {
        handle: u32,
        offset: u64,
        bytes: &'a [u8],
    },
    Stat(&'a str),
    StatOpen(u32),
    SetStat(&'a str, AttributeChange),
    SetStatOpen(u32, AttributeChange),
    OpenDirectory(&'a str),
    ReadDirectory(u32),
    Remove(&'a str),
    RemoveDirectory(&'a str),
    /// Holds the path and the mode.
    MakeDirectory(&'a str, Option<u32>),
    RealPath(&'a str),
    Rename(&'a str, &'a str),
    /// An unsupported request, such as a link operation or an extension.
    Unsupported,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFlags {
    pub writes: bool,
    pub appends: bool,
    pub creates: bool,
    pub truncates: bool,
    pub is_exclusive: bool,
    /// The mode of a new file.
    pub mode: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttributeChange {
    pub size_bytes: Option<u64>,
    /// The user and the group.
    pub owner: Option<(u32, u32)>,
    pub mode: Option<u32>,
    pub modified_unix_secs: Option<u32>,
}

impl AttributeChange {
    fn parse(reader: &mut Reader<'_>) -> Result<Self, SshError> {
        let flags = reader.u32()?;
        let mut change = Self::default();
        if flags & HAS_SIZE != 0 {
            change.size_bytes = Some(reader.u64()?);
        }
        if flags & HAS_OWNER != 0 {
            change.owner = Some((reader.u32()?, reader.u32()?));
        }
        if flags & HAS_PERMISSIONS != 0 {
            change.mode = Some(reader.u32()?);
        }
        if flags & HAS_TIMES != 0 {
            let _accessed = reader.u32()?;
            change.modified_unix_secs = Some(reader.u32()?);
        }
        Ok(change)
    }
}

impl<'a> Request<'a> {
    /// Returns the request id and the request; `None` if the id is missing.
    pub fn parse(packet: &'a [u8]) -> Option<(u32, Result<Self, SshError>)> {
        let mut reader = Reader::over(packet);
        let kind = reader.u8().ok()?;
        let id = reader.u32().ok()?;
        Some((id, Self::parse_fields(kind, &mut reader)))
    }

    fn parse_fields(kind: u8, reader: &mut Reader<'a>) -> Result<Self, SshError> {
        let handle = |reader: &mut Reader<'_>| Reader::over(reader.string()?).u32();
        let mode = |reader: &mut Reader<'_>| AttributeChange::parse(reader).ok()?.mode;

        Ok(match kind {
            1 => Self::Init,
            3 => {
                let path = reader.text()?;
                let flags = reader.u32()?;
                let [writes, appends, creates, truncates, is_exclusive] =
                    [2, 4, 8, 16, 32].map(|bit| flags & bit != 0);
                Self::Open(
                    path,
                    OpenFlags {
                        writes,
                        appends,
                        creates,
                        truncates,
                        is_exclusive,
                        mode: mode(reader),
                    },
                )
            }
            4 => Self::Close(handle(reader)?),
            5 => Self::Read {
                handle: handle(reader)?,
                offset: reader.u64()?,
                bytes: reader.u32()?,
            },
            6 => Self::Write {
                handle: handle(reader)?,
                offset: reader.u64()?,
                bytes: reader.string()?,
            },
            7 | 17 => Self::Stat(reader.text()?),
            8 => Self::StatOpen(handle(reader)?),
            9 => Self::SetStat(reader.text()?, AttributeChange::parse(reader)?),
            10 => Self::SetStatOpen(handle(reader)?, AttributeChange::parse(reader)?),
            11 => Self::OpenDirectory(reader.text()?),
            12 => Self::ReadDirectory(handle(reader)?),
            13 => Self::Remove(reader.text()?),
            15 => Self::RemoveDirectory(reader.text()?),
            14 => Self::MakeDirectory(reader.text()?, mode(reader)),
            16 => Self::RealPath(reader.text()?),
            18 => Self::Rename(reader.text()?, reader.text()?),
            _ => Self::Unsupported,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Ok = 0,
    End = 1,
    NotFound = 2,
    Denied = 3,
    Failed = 4,
    BadMessage = 5,
    Unsupported = 8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The size of a file, or `None` for a directory.
    pub size_bytes: Option<u64>,
    pub modified_unix_secs: Option<u32>,
    pub mode: Option<u32>,
}

impl Attributes {
    fn permissions(self) -> u32 {
        let default = self.size_bytes.map_or(0o755, |_| 0o644);
        self.mode.unwrap_or(default) & 0o777
    }

    /// The first column of `ls -l`.
    fn mode_text(self) -> String {
        let mut text = String::from(self.size_bytes.map_or('d', |_| '-'));
        for (index, letter) in "rwxrwxrwx".char_indices() {
            let is_set = self.permissions() & (0o400 >> index) != 0;
            text.push(if is_set { letter } else { '-' });
        }
        text
    }

    fn emit(self, writer: Writer) -> Writer {
        let times = self.modified_unix_secs.map_or(0, |_| HAS_TIMES);
        let writer = match self.size_bytes {
            Some(size) => writer
                .u32(HAS_SIZE | HAS_PERMISSIONS | times)
                .u64(size)
                .u32(0o100_000 | self.permissions()),
            None => writer
                .u32(HAS_PERMISSIONS | times)
                .u32(0o040_000 | self.permissions()),
        };
        let times = [self.modified_unix_secs; 2];
        times.into_iter().flatten().fold(writer, Writer::u32)
    }
}

/// An entry of a directory.
#[derive(Debug, PartialEq, Eq)]
pub struct DirEntry {
    pub name: String,
    pub attributes: Attributes,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Response {
    Version,
    Status(Status, String),
    Handle(u32),
    Data(Vec<u8>),
    /// Each entry with its human-readable timestamp.
    Names(Vec<(DirEntry, String)>),
    Attributes(Attributes),
}

impl Response {
    /// Encodes the response, including its length prefix.
    pub fn emit(self, id: u32) -> Vec<u8> {
        let head = |kind| Writer::new(kind).u32(id);
        let body = match self {
            Self::Version => Writer::new(2).u32(3),
            Self::Status(status, text) => head(101).u32(status as u32).string(text).string("en"),
            Self::Handle(handle) => head(102).string(handle.to_be_bytes()),
            Self::Data(bytes) => head(103).string(bytes),
            Self::Names(names) => {
                let head = head(104).u32(names.len() as u32);
                names
                    .iter()
                    .fold(head, |writer, (DirEntry { name, attributes }, time)| {
                        let mode = attributes.mode_text();
                        let size = attributes.size_bytes.unwrap_or(0);
                        let line = format!("{mode} 1 rayos rayos {size:>11} {time:>20} {name}");
                        attributes.emit(writer.string(name).string(line))
                    })
            }
            Self::Attributes(attributes) => attributes.emit(head(105)),
        };
        Writer::default().string(body.0).0
    }
}
