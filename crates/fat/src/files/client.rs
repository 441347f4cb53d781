//! The interface for starting operations and collecting their output.

use super::operation::FileOperation;
use super::{FileOwner, Files, State, report};
use crate::limits::FILE_COMMANDS_MAX;
use crate::{FatError, path_components};
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::file_sink::{FileId, FileSink, SinkError};
use rayos_base::heap::TryGrow;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_block::IoError;

/// Command timeout; long enough for a large file on a slow disk.
pub const FILE_COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

impl FileSink for Files {
    fn write_space(&mut self, id: FileId) -> usize {
        self.operation(id)
            .map_or(0, |operation| operation.free_space())
    }

    fn write(&mut self, id: FileId, bytes: &[u8]) -> usize {
        let taken = self
            .operation(id)
            .map_or(0, |operation| operation.push_input(bytes));
        self.has_more |= taken > 0;
        taken
    }

    fn end(&mut self, id: FileId) {
        if let Some(operation) = self.operation(id) {
            operation.end_input();
            self.has_more = true;
        }
    }

    fn abort(&mut self, id: FileId) {
        self.cancel(id);
    }

    fn outcome(&mut self, id: FileId) -> Option<Result<u64, SinkError>> {
        let result = self.take_write_result(id)?;
        Some(result.map_err(|error| SinkError::format(format_args!("{error}"))))
    }
}

impl Files {
    /// Whether another command can start.
    pub fn has_free_slot(&self) -> bool {
        self.operations[..FILE_COMMANDS_MAX]
            .iter()
            .any(Option::is_none)
    }

    /// Starts an operation. `notifier`, if given, is signalled whenever `poll_output` has output.
    pub fn start(
        &mut self,
        owner: FileOwner,
        request: FileRequest,
        notifier: Option<Sender<()>>,
    ) -> Result<FileId, FileError> {
        if !owner.allows(&request) {
            return Err(FileError::Denied);
        }

        self.drop_abandoned();
        if let State::Failed(_, Some(volume)) = &self.state {
            // Retry the mount; the error may have been transient.
            self.state = State::Mounting(*volume);
            self.has_more = true;
        }

        let failure = match &self.state {
            State::NoDisk => return Err(FileError::NoDisk),
            State::Failed(reason, _) => Some(*reason),
            State::Mounting(_) | State::Mounted(_) => None,
        };
        let generation = match &self.state {
            State::Mounted(mounted) => mounted.generation,
            _ => 0,
        };

        let mut slots = self.operations[..FILE_COMMANDS_MAX].iter_mut();
        let free = slots.find(|slot| slot.is_none());
        let Some((slot, buffer)) = free.and_then(|slot| Some((slot, self.spare.pop()?))) else {
            self.counts.operations_refused += 1;
            return Err(FileError::Busy);
        };

        self.counts.operations += 1;
        let id = FileId(self.counts.operations);
        let mut operation = Box::new(FileOperation::new(Some(id), request, buffer, generation));
        operation.notifier = notifier;
        operation.payer = owner.payer;
        if let Some(reason) = failure {
            operation.fail(FileError::NotMounted(reason));
        }
        *slot = Some(operation);

        let used = self.operations[..FILE_COMMANDS_MAX]
            .iter()
            .flatten()
            .count();
        self.counts.operations_high_water = self.counts.operations_high_water.max(used);
        self.has_more = true;
        Ok(id)
    }

    /// Whether all commands that write have finished.
    pub fn are_writes_finished(&self) -> bool {
        let mut operations = self.operations[..FILE_COMMANDS_MAX].iter().flatten();
        operations.all(|operation| operation.is_ended() || operation.request.is_read_only())
    }

    /// Cancels the operations whose caller has gone.
    pub(super) fn drop_abandoned(&mut self) {
        for operation in self.operations.iter_mut().flatten() {
            if operation
                .notifier
                .take_if(|notifier| notifier.is_closed())
                .is_some()
            {
                operation.abandon();
                self.has_more = true;
            }
        }
        self.drop_ended();
    }

    /// Notifies each caller whose operation has output to collect or needs more input.
    pub(super) fn notify_callers(&self) {
        for operation in self
            .operations
            .iter()
            .flatten()
            .filter(|operation| operation.needs_caller())
        {
            if let Some(notifier) = &operation.notifier {
                notifier.send_replace(());
            }
        }
    }

    pub(super) fn operation(&mut self, id: FileId) -> Option<&mut FileOperation> {
        let mut operations = self.operations.iter_mut().flatten();
        operations
            .find(|operation| operation.id == Some(id))
            .map(|operation| &mut **operation)
    }

    /// Appends the operation's new output to `out`. Returns whether the operation has finished.
    pub fn poll_output(&mut self, id: FileId, out: &mut Report) -> bool {
        let mut stats = self.stats();
        let Some(operation) = self.operation(id) else {
            return true;
        };
        let is_shown =
            operation.needs_caller() && operation.streams_output() && operation.result.is_ok();
        if is_shown {
            report::show(operation, out);
        }
        if !operation.is_ended() {
            self.has_more |= is_shown;
            return false;
        }
        if let Some(stats) = &mut stats {
            stats.free = stats.free.or(operation.counted);
        }
        report::finish(operation, stats, out);
        operation.abandon();
        self.drop_ended();
        true
    }

    pub fn cancel(&mut self, id: FileId) {
        if let Some(operation) = self.operation(id) {
            operation.abandon();
            self.has_more = true;
        }
        self.drop_ended();
    }

    /// Returns the size of the written file once the write is durable, or the error if it failed. Returns `None` while
    /// the write is pending.
    pub fn take_write_result(&mut self, id: FileId) -> Option<Result<u64, FileError>> {
        let operation = self
            .operation(id)
            .filter(|operation| !operation.streams_output());
        let Some(operation) = operation else {
            return Some(Err(FileError::NotOpen));
        };
        if !operation.is_ended() {
            return None;
        }
        let outcome = operation.result.map(|()| operation.size);
        operation.abandon();
        self.drop_ended();
        Some(outcome)
    }

    /// Returns the size of the file that is being read, or 0 until it has been found.
    pub fn size(&mut self, id: FileId) -> usize {
        self.operation(id).map_or(0, |it| it.size as usize)
    }

    /// Returns the bytes read since the last call, or `None` at the end of the file. The vector may be empty. The
    /// caller is notified when more bytes are ready.
    pub fn read(&mut self, id: FileId) -> Option<Result<Vec<u8>, FileError>> {
        let Some(operation) = self.operation(id) else {
            return Some(Err(FileError::NotOpen));
        };
        if operation.take_stale() {
            return Some(Err(FileError::Changed));
        }
        if let Err(error) = operation.result {
            return Some(Err(error));
        }
        if !operation.needs_caller() {
            return Some(Ok(Vec::new()));
        }
        let bytes = operation.buffer.bytes()[..operation.filled].to_vec();
        if bytes.is_empty() && operation.is_ended() {
            return None;
        }
        operation.consume_output(bytes.len());
        self.has_more = true;
        Some(Ok(bytes))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileRequest {
    pub path: Box<str>,
    pub action: FileAction,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FileAction {
    List,
    Show,
    /// Computes the file's SHA-256.
    Sum,
    /// Reads a script to run. Fails if the script does not fit in the operation's buffer.
    Script,
    /// Reads the text verbatim; a missing file counts as empty.
    Edit,
    Put {
        text: Box<str>,
    },
    Append {
        text: Box<str>,
    },
    /// Writes contents that the caller streams in.
    Receive,
    /// Streams the contents to the caller.
    Send,
    Copy {
        to: Box<str>,
    },
    Move {
        to: Box<str>,
    },
    Remove,
    MakeDirectory,
    /// Counts the free clusters.
    CountFree,
    /// Internal: frees clusters that belong to no file.
    Reclaim,
}

impl FileRequest {
    pub fn new(path: &str, action: FileAction) -> Result<Self, FileError> {
        let needs_name = !matches!(
            action,
            FileAction::List | FileAction::CountFree | FileAction::Reclaim
        );
        if needs_name && path_components(path).next().is_none() {
            return Err(FileError::Root);
        }
        let path = path.into();
        Ok(Self { path, action })
    }

    /// The text to write, if it is part of the request.
    pub fn text(&self) -> Option<&str> {
        match &self.action {
            FileAction::Put { text } | FileAction::Append { text } => Some(text),
            _ => None,
        }
    }

    /// Returns the destination path of a copy or move.
    pub(crate) fn destination(&self) -> Option<&str> {
        match &self.action {
            FileAction::Copy { to } | FileAction::Move { to } => Some(to),
            _ => None,
        }
    }

    /// Whether the request only reads files and directories.
    pub(crate) const fn is_read_only(&self) -> bool {
        matches!(
            self.action,
            FileAction::List
                | FileAction::Show
                | FileAction::Sum
                | FileAction::Script
                | FileAction::Send
        )
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FileError {
    #[error("{0}")]
    Fat(#[from] FatError),
    #[error("{0}")]
    Disk(IoError),
    /// The path is that of the root directory.
    #[error("is the root directory")]
    Root,
    #[error("permission denied: files outside apps/ belong to the admins")]
    Denied,
    /// The exchange partition cannot be used, for the given reason.
    #[error("cannot use the exchange partition: {0}")]
    NotMounted(FatMountError),
    /// The disk was unplugged or reformatted during the operation.
    #[error("the disk was unplugged; see disk list")]
    DiskGone,
    /// The caller cancelled the operation.
    #[error("cancelled")]
    Cancelled,
    #[error("no disk is formatted for RayOS; see storage format")]
    NoDisk,
    #[error("too many file commands are running; try again later")]
    Busy,
    /// The data read so far is stale.
    #[error("the file changed during the transfer; try again")]
    Changed,
    /// The `FileId` is unknown, or its operation does not support this call.
    #[error("the file is no longer open")]
    NotOpen,
    #[error("the file is too large; the limit is {0} bytes")]
    TooLarge(usize),
    #[error("not enough free memory to read the file; see mem")]
    NoMemory,
}

/// Adds a chunk to a file that is read into memory, and that may have `max` bytes. `size` is the size of the whole
/// file, or 0 if that is unknown. With it, the file is allocated once and never copied.
pub fn append_chunk(
    contents: &mut Vec<u8>,
    chunk: Vec<u8>,
    size: usize,
    max: usize,
) -> Result<(), FileError> {
    let size = size.max(contents.len() + chunk.len());
    if size > max {
        return Err(FileError::TooLarge(max));
    }
    if size == chunk.len() {
        *contents = chunk;
        return Ok(());
    }
    contents
        .try_grow(size - contents.len())
        .or(Err(FileError::NoMemory))?;
    contents.extend_from_slice(&chunk);
    Ok(())
}

impl From<FileError> for String {
    fn from(error: FileError) -> Self {
        error.to_string()
    }
}

/// Why an exchange partition cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FatMountError {
    #[error("{0}")]
    Fat(FatError),
    #[error("{0}")]
    Disk(IoError),
    #[error("no memory for files; add memory to the machine")]
    NoMemory,
}

pub struct FileTask {
    id: FileId,
    kind: Kind,
}

enum Kind {
    /// The data read so far, and the maximum size.
    Read(Vec<u8>, usize),
    /// The data to write, and the number of bytes accepted so far.
    Write(Vec<u8>, usize),
}

impl FileTask {
    /// Reads a whole file or directory listing of at most `max` bytes.
    pub fn read(
        files: &mut Files,
        owner: FileOwner,
        path: &str,
        action: FileAction,
        max: usize,
    ) -> Result<Self, FileError> {
        let id = files.start(owner, FileRequest::new(path, action)?, None)?;
        let kind = Kind::Read(Vec::new(), max);
        Ok(Self { id, kind })
    }

    /// Replaces a file, or runs an action that needs no data.
    pub fn write(
        files: &mut Files,
        owner: FileOwner,
        path: &str,
        action: FileAction,
        bytes: Vec<u8>,
    ) -> Result<Self, FileError> {
        let id = files.start(owner, FileRequest::new(path, action)?, None)?;
        let kind = Kind::Write(bytes, 0);
        Ok(Self { id, kind })
    }

    /// Returns a receiver that is notified when `step` has work. Dropping it cancels the operation.
    pub fn subscribe(&self, files: &mut Files) -> Receiver<()> {
        let (notifier, receiver) = channel();
        if let Some(operation) = files.operation(self.id) {
            operation.notifier = Some(notifier);
        }
        receiver
    }

    pub fn abort(self, files: &mut Files) {
        files.cancel(self.id);
    }

    /// Returns the contents once a read is complete, or an empty vector once a write is durable.
    pub fn step(&mut self, files: &mut Files) -> Option<Result<Vec<u8>, FileError>> {
        let result = match &mut self.kind {
            Kind::Read(contents, max) => loop {
                match files.read(self.id) {
                    None => break Ok(core::mem::take(contents)),
                    Some(Err(error)) => break Err(error),
                    Some(Ok(chunk)) if chunk.is_empty() => return None,
                    Some(Ok(chunk)) => {
                        if let Err(error) = append_chunk(contents, chunk, files.size(self.id), *max)
                        {
                            break Err(error);
                        }
                    }
                }
            },
            Kind::Write(bytes, taken) => {
                *taken += files.write(self.id, &bytes[*taken..]);
                if *taken == bytes.len() {
                    files.end(self.id);
                }
                return Some(files.take_write_result(self.id)?.map(|_| Vec::new()));
            }
        };
        files.cancel(self.id);
        Some(result)
    }
}
