//! `wasi:filesystem`, on the files and descriptors of the WASI context.

use super::bindings::wasi::filesystem::preopens;
use super::bindings::wasi::filesystem::types::{
    self, Advice, DescriptorFlags, DescriptorStat, DescriptorType, DirectoryEntry, ErrorCode,
    MetadataHashValue, NewTimestamp, PathFlags,
};
use super::budget::Reservation;
use super::cli::{NANOS_PER_SECOND, datetime};
use super::errors::{FileError, FileResult};
use super::host::{Host, OwnedFd};
use super::io::{CHUNK_BYTES_MAX, IoError, Ready, StreamError, StreamResult};
use super::io::{DynInputStream, DynOutputStream, InputStream, OutputStream};
use crate::descriptor::{DescriptorTarget, FdFlags};
use crate::filesystem::{FileType, OpenFlags, OpenOptions};
use crate::tree::NAME_BYTES_MAX;
use crate::{Errno, InodeId, WasiContext, WasiResult};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};
use wasmtime::Result;
use wasmtime::component::{HasSelf, Linker, Resource};

pub fn add_to_linker(linker: &mut Linker<Host>) -> Result<()> {
    preopens::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    types::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)
}

#[derive(Clone)]
pub struct Descriptor {
    fd: u32,
    /// `None` for a preopened directory, which all instances share.
    _owner: Option<Arc<OwnedFd>>,
}

type File = Resource<Descriptor>;

pub struct DirectoryStream {
    directory: Descriptor,
    /// Unlike an index, a name stays valid when entries are removed during the listing.
    last_name: String,
    _memory: Reservation,
}

struct FileStream {
    file: Descriptor,
    offset: u64,
    is_appending: bool,
    /// Set while a write with `O_SYNC` waits for the disk.
    sync_version: Option<u64>,
}

impl Host {
    fn with_fd<T>(
        &mut self,
        file: &File,
        mut f: impl FnMut(&mut WasiContext, u32) -> WasiResult<T>,
    ) -> FileResult<T> {
        let fd = self.table.get(file)?.fd;
        Ok(self.block_on(|_, wasi| f(wasi, fd))??)
    }

    fn file_stream(&self, file: &File, offset: Option<u64>) -> Result<Box<FileStream>> {
        Ok(Box::new(FileStream {
            file: self.table.get(file)?.clone(),
            offset: offset.unwrap_or(0),
            is_appending: offset.is_none(),
            sync_version: None,
        }))
    }

    fn file_output(
        &mut self,
        file: &File,
        offset: Option<u64>,
    ) -> FileResult<Resource<DynOutputStream>> {
        self.with_fd(file, |wasi, fd| Ok(wasi.writable_file(fd)?))?;
        let stream: DynOutputStream = self.file_stream(file, offset)?;
        Ok(self.table.push(stream)?)
    }
}

impl preopens::Host for Host {
    fn get_directories(&mut self) -> Result<Vec<(File, String)>> {
        self.with(|table, wasi| {
            let mut directories = Vec::new();
            // A component cannot close its initial descriptors, so their numbers have no gaps.
            for (fd, descriptor) in (0..).zip(wasi.descriptors.iter()) {
                if let DescriptorTarget::Directory { node, is_preopened } = descriptor.target
                    && is_preopened
                {
                    let directory = table.push(Descriptor { fd, _owner: None })?;
                    directories.push((directory, wasi.files.name_of(node).into()));
                }
            }
            Ok(directories)
        })?
    }
}

impl types::Host for Host {
    fn filesystem_error_code(&mut self, error: Resource<IoError>) -> Result<Option<ErrorCode>> {
        FileError::from(self.table.get(&error)?.0).0.map(Some)
    }

    fn convert_error_code(&mut self, error: FileError) -> Result<ErrorCode> {
        error.0
    }
}

impl types::HostDescriptor for Host {
    fn read_via_stream(&mut self, file: File, at: u64) -> FileResult<Resource<DynInputStream>> {
        self.with_fd(&file, |wasi, fd| Ok(wasi.readable_file(fd)?))?;
        let stream: DynInputStream = self.file_stream(&file, Some(at))?;
        Ok(self.table.push(stream)?)
    }

    fn write_via_stream(&mut self, file: File, at: u64) -> FileResult<Resource<DynOutputStream>> {
        self.file_output(&file, Some(at))
    }

    fn append_via_stream(&mut self, file: File) -> FileResult<Resource<DynOutputStream>> {
        self.file_output(&file, None)
    }

    fn advise(&mut self, file: File, _: u64, _: u64, _: Advice) -> FileResult {
        self.with_fd(&file, |wasi, fd| Ok(wasi.file(fd).map(drop)?))
    }

    fn sync(&mut self, file: File) -> FileResult {
        let mut version = None;
        self.with_fd(&file, |wasi, fd| wasi.sync(wasi.inode(fd)?, &mut version))
    }

    fn sync_data(&mut self, file: File) -> FileResult {
        self.sync(file)
    }

    fn get_flags(&mut self, file: File) -> FileResult<DescriptorFlags> {
        let it = self.with_fd(&file, |wasi, fd| Ok(wasi.descriptors.get(fd)?))?;
        Ok(match (it.can_read, it.can_write) {
            _ if it.directory().is_ok() => {
                DescriptorFlags::READ | DescriptorFlags::MUTATE_DIRECTORY
            }
            (true, true) => DescriptorFlags::READ | DescriptorFlags::WRITE,
            (true, false) => DescriptorFlags::READ,
            (false, true) => DescriptorFlags::WRITE,
            (false, false) => DescriptorFlags::empty(),
        })
    }

    fn get_type(&mut self, file: File) -> FileResult<DescriptorType> {
        Ok(self.stat(file)?.type_)
    }

    fn set_size(&mut self, file: File, size: u64) -> FileResult {
        self.with_fd(&file, |wasi, fd| {
            wasi.set_size(wasi.writable_file(fd)?, size)
        })
    }

    fn set_times(&mut self, file: File, atime: NewTimestamp, mtime: NewTimestamp) -> FileResult {
        self.with_fd(&file, |wasi, fd| {
            wasi.set_times(wasi.inode(fd)?, nanos(wasi, atime)?, nanos(wasi, mtime)?)
        })
    }

    fn set_times_at(
        &mut self,
        base: File,
        flags: PathFlags,
        path: String,
        atime: NewTimestamp,
        mtime: NewTimestamp,
    ) -> FileResult {
        self.with_fd(&base, |wasi, fd| {
            let node = wasi.inode_at((fd, &path), follows(flags))?;
            wasi.set_times(node, nanos(wasi, atime)?, nanos(wasi, mtime)?)
        })
    }

    fn read(&mut self, file: File, length: u64, mut at: u64) -> FileResult<(Vec<u8>, bool)> {
        self.with_fd(&file, |wasi, fd| read(wasi, fd, &mut at, length as usize))
    }

    fn write(&mut self, file: File, bytes: Vec<u8>, at: u64) -> FileResult<u64> {
        let _memory = self
            .budget
            .reserve(bytes.len().saturating_sub(CHUNK_BYTES_MAX))?;
        let mut stream = self.file_stream(&file, Some(at))?;
        for chunk in bytes.chunks(CHUNK_BYTES_MAX) {
            match self.block_on(|_, wasi| stream.write_chunk(wasi, chunk))? {
                Err(_) if stream.offset > at => break,
                result => result?,
            }
        }
        Ok(stream.offset - at)
    }

    fn read_directory(&mut self, file: File) -> FileResult<Resource<DirectoryStream>> {
        self.with_fd(&file, |wasi, fd| {
            Ok(wasi.descriptors.get(fd)?.directory()?)
        })?;
        Ok(self.table.push(DirectoryStream {
            directory: self.table.get(&file)?.clone(),
            last_name: String::new(),
            _memory: self.budget.reserve(NAME_BYTES_MAX)?,
        })?)
    }

    fn create_directory_at(&mut self, base: File, path: String) -> FileResult {
        self.with_fd(&base, |wasi, fd| wasi.create_directory((fd, &path)))
    }

    fn stat(&mut self, file: File) -> FileResult<DescriptorStat> {
        self.with_fd(&file, |wasi, fd| stat(wasi, wasi.inode(fd)?))
    }

    fn stat_at(
        &mut self,
        base: File,
        flags: PathFlags,
        path: String,
    ) -> FileResult<DescriptorStat> {
        self.with_fd(&base, |wasi, fd| {
            stat(wasi, wasi.inode_at((fd, &path), follows(flags))?)
        })
    }

    fn link_at(
        &mut self,
        base: File,
        flags: PathFlags,
        old: String,
        new_base: File,
        new: String,
    ) -> FileResult {
        let new = (self.table.get(&new_base)?.fd, &*new);
        self.with_fd(&base, |wasi, fd| wasi.link((fd, &old), new, follows(flags)))
    }

    fn open_at(
        &mut self,
        base: File,
        path_flags: PathFlags,
        path: String,
        open_flags: types::OpenFlags,
        flags: DescriptorFlags,
    ) -> FileResult<File> {
        let is_synced = flags.intersects(
            DescriptorFlags::FILE_INTEGRITY_SYNC | DescriptorFlags::DATA_INTEGRITY_SYNC,
        );
        let options = OpenOptions {
            // The bits are those of preview 1.
            open_flags: OpenFlags::from_bits_truncate(open_flags.as_array()[0]),
            flags: if is_synced {
                FdFlags::SYNC
            } else {
                FdFlags::empty()
            },
            follow_links: follows(path_flags),
            can_read: flags.contains(DescriptorFlags::READ),
            can_write: flags.contains(DescriptorFlags::WRITE),
        };
        let fd = self.with_fd(&base, |wasi, fd| wasi.open((fd, &path), options))?;
        let _owner = Some(self.closed.own(fd));
        Ok(self.table.push(Descriptor { fd, _owner })?)
    }

    fn readlink_at(&mut self, base: File, path: String) -> FileResult<String> {
        self.with_fd(&base, |wasi, fd| wasi.read_link((fd, &path)))
    }

    fn remove_directory_at(&mut self, base: File, path: String) -> FileResult {
        self.with_fd(&base, |wasi, fd| wasi.remove_directory((fd, &path)))
    }

    fn rename_at(&mut self, base: File, old: String, new_base: File, new: String) -> FileResult {
        let new = (self.table.get(&new_base)?.fd, &*new);
        self.with_fd(&base, |wasi, fd| wasi.rename((fd, &old), new))
    }

    fn symlink_at(&mut self, base: File, target: String, path: String) -> FileResult {
        self.with_fd(&base, |wasi, fd| wasi.symlink(&target, (fd, &path)))
    }

    fn unlink_file_at(&mut self, base: File, path: String) -> FileResult {
        self.with_fd(&base, |wasi, fd| wasi.unlink_file((fd, &path)))
    }

    fn is_same_object(&mut self, one: File, other: File) -> Result<bool> {
        let one = self.table.get(&one)?.fd;
        let other = self.table.get(&other)?.fd;
        self.with(|_, wasi| wasi.inode(one) == wasi.inode(other))
    }

    fn metadata_hash(&mut self, file: File) -> FileResult<MetadataHashValue> {
        self.with_fd(&file, |wasi, fd| Ok(identity(wasi.inode(fd)?)))
    }

    fn metadata_hash_at(
        &mut self,
        base: File,
        flags: PathFlags,
        path: String,
    ) -> FileResult<MetadataHashValue> {
        self.with_fd(&base, |wasi, fd| {
            wasi.inode_at((fd, &path), follows(flags)).map(identity)
        })
    }

    fn drop(&mut self, file: File) -> Result<()> {
        self.delete(file)
    }
}

impl types::HostDirectoryEntryStream for Host {
    fn read_directory_entry(
        &mut self,
        stream: Resource<DirectoryStream>,
    ) -> FileResult<Option<DirectoryEntry>> {
        Ok(self.block_on(|table, wasi| {
            let stream = table.get_mut(&stream).map_err(|_| Errno::BadDescriptor)?;
            let entries = wasi.files.entries(wasi.inode(stream.directory.fd)?)?;
            let rest = (Excluded(&*stream.last_name), Unbounded);
            let Some((name, node)) = entries.range::<str, _>(rest).next() else {
                return Ok(None);
            };
            let type_ = stat(wasi, *node)?.type_;
            let name = String::from(&**name);
            stream.last_name = name.clone();
            Ok(Some(DirectoryEntry { type_, name }))
        })??)
    }

    fn drop(&mut self, stream: Resource<DirectoryStream>) -> Result<()> {
        self.delete(stream)
    }
}

impl Ready for FileStream {
    fn ready(&mut self, _: &mut WasiContext) -> WasiResult {
        Ok(())
    }
}

impl InputStream for FileStream {
    fn read(&mut self, wasi: &mut WasiContext, bytes_max: usize) -> StreamResult<Vec<u8>> {
        match read(wasi, self.file.fd, &mut self.offset, bytes_max)? {
            (bytes, true) if bytes.is_empty() => Err(StreamError::Closed),
            (bytes, _) => Ok(bytes),
        }
    }
}

impl OutputStream for FileStream {
    fn capacity(&mut self, _: &mut WasiContext) -> StreamResult<usize> {
        Ok(CHUNK_BYTES_MAX)
    }

    fn write(&mut self, wasi: &mut WasiContext, bytes: &[u8]) -> StreamResult<()> {
        Ok(self.write_chunk(wasi, bytes)?)
    }
}

impl FileStream {
    fn write_chunk(&mut self, wasi: &mut WasiContext, bytes: &[u8]) -> WasiResult {
        let node = wasi.writable_file(self.file.fd)?;
        if self.sync_version.is_none() {
            let offset = (!self.is_appending).then_some(self.offset);
            self.offset += wasi.write_at(node, offset, bytes)? as u64;
        }
        if wasi.descriptors.get(self.file.fd)?.is_synced() {
            wasi.sync(node, &mut self.sync_version)
        } else {
            Ok(())
        }
    }
}

/// Also returns whether the end of the file cut the read short.
fn read(
    wasi: &mut WasiContext,
    fd: u32,
    at: &mut u64,
    length: usize,
) -> WasiResult<(Vec<u8>, bool)> {
    let length = length.min(CHUNK_BYTES_MAX);
    let mut bytes = vec![0; length];
    let count = wasi.read_at(wasi.readable_file(fd)?, *at, &mut bytes)?;
    *at += count as u64;
    bytes.truncate(count);
    Ok((bytes, count < length))
}

fn stat(wasi: &WasiContext, node: InodeId) -> WasiResult<DescriptorStat> {
    let stat = wasi.stat(node)?;
    Ok(DescriptorStat {
        type_: match stat.file_type {
            FileType::Directory => DescriptorType::Directory,
            FileType::File => DescriptorType::RegularFile,
            FileType::Link => DescriptorType::SymbolicLink,
        },
        link_count: stat.link_count.into(),
        size: stat.size,
        data_access_timestamp: Some(datetime(stat.times.accessed)),
        data_modification_timestamp: Some(datetime(stat.times.modified)),
        status_change_timestamp: Some(datetime(stat.times.changed)),
    })
}

/// C libraries use the lower half as the inode number, so it must not depend on the file's contents.
fn identity(node: InodeId) -> MetadataHashValue {
    let lower = u64::from(node.tree()) << 40 | node.number();
    MetadataHashValue { lower, upper: 0 }
}

fn follows(flags: PathFlags) -> bool {
    flags.contains(PathFlags::SYMLINK_FOLLOW)
}

fn nanos(wasi: &WasiContext, time: NewTimestamp) -> Result<Option<u64>, Errno> {
    match time {
        NewTimestamp::NoChange => Ok(None),
        NewTimestamp::Now => Ok(Some(wasi.wall_time_ns())),
        NewTimestamp::Timestamp(time) => {
            let nanos = time.seconds.checked_mul(NANOS_PER_SECOND);
            let nanos = nanos.and_then(|it| it.checked_add(time.nanoseconds.into()));
            nanos.map(Some).ok_or(Errno::Invalid)
        }
    }
}
