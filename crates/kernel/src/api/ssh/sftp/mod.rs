//! SFTP, which `scp` uses too.
//!
//! The exchange partition is `/files`, the volumes are in `/volumes`, and the directories of projects in `/projects`.
//!
//! Limits: one open file and one open directory per session; `SSH_OPEN_FILES_MAX` open files in total, and further
//! opens wait. So does one beyond a user's share.
//! Invariant: every request is authorised as the equivalent shell command.

mod error;
mod files;
mod location;
mod projects;
mod transfer;
mod volumes;

use super::SSH_OPEN_FILES_MAX;
use crate::subsystem::{KernelContext, SharedPipe, TaskContext};
use crate::workloads::volumes::directory::client::{DIRECTORY_MODE, PROJECTS_PATH};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::{IntoIter, Vec};
use core::cell::RefCell;
use error::{SftpError, unsupported};
use location::{SftpAccess, SftpLocation};
use projects::OpenProjectFile;
use rayos_base::console::Console;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::share::has_share_left;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use rayos_base::wall_time::WallTime;
use rayos_fat::files::FileAction;
use rayos_init_protocol::files::PathOperation;
use rayos_ssh::sftp::{
    Attributes, DirEntry, OpenFlags, REQUEST_BYTES_MAX, Request, Response, Status,
};
use transfer::{SftpDownload, SftpUpload};

/// The session timeout, which is in effect unlimited. A session lasts until its client leaves.
const NO_LIMIT: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Time allowed for freeing the space of an unfinished upload.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

const LENGTH_BYTES: usize = 4;
const NAMES_PER_RESPONSE: usize = 32;
const BAD_HANDLE: &str = "invalid handle";
const _: () = assert!(LENGTH_BYTES + REQUEST_BYTES_MAX <= rayos_ssh::WINDOW_BYTES * 3 / 4);

/// The open files of all sessions.
type OpenPaths = Rc<RefCell<Vec<OpenPath>>>;

pub(super) struct OpenPath {
    path: String,
    subject: Subject,
}

#[derive(Default)]
pub(super) struct SftpTransfers {
    running: Vec<Transfer>,
    /// The paths of the open files. The first session allocates the list.
    open: Option<OpenPaths>,
}

struct Transfer {
    task: Receiver<Result<(), Failure>>,
    pipe: SharedPipe,
    disconnected_at: Option<Instant>,
}

impl SftpTransfers {
    pub(super) fn start(&mut self, pipe: SharedPipe, subject: Subject, kernel: &mut KernelContext) {
        let session = SftpSession::new(
            pipe.clone(),
            subject,
            self.open.get_or_insert_default().clone(),
        );
        self.running.push(Transfer {
            task: kernel.start_task(NO_LIMIT, async move |mut cx| {
                cx.set_caller(subject);
                session.serve(&mut cx).await;
                Ok(())
            }),
            pipe,
            disconnected_at: None,
        });
    }

    pub(super) fn drop_ended(&mut self, now: Instant) {
        self.running.retain_mut(|it| {
            it.disconnected_at =
                it.disconnected_at
                    .or(it.pipe.borrow().is_disconnected.then_some(now));
            !it.task.is_ready()
                && it
                    .disconnected_at
                    .is_none_or(|at| now < at + CLEANUP_TIMEOUT)
        });
    }

    pub(super) const fn count(&self) -> usize {
        self.running.len()
    }

    pub(super) fn open_files(&self) -> usize {
        self.open.as_ref().map_or(0, |it| it.borrow().len())
    }
}

/// Exclusive permission to have a file open.
struct FileLock {
    open: OpenPaths,
    path: String,
    pipe: SharedPipe,
}

impl FileLock {
    async fn acquire(
        cx: &mut TaskContext,
        open: &OpenPaths,
        path: &str,
        pipe: &SharedPipe,
    ) -> Result<Self, Failure> {
        let subject = cx.caller();
        let has_quota = cx.with(|kernel, _| kernel.has_quota(subject));
        let is_free = || {
            let open = open.borrow();
            let has_room = if has_quota {
                let holders = open.iter().map(|it| it.subject);
                has_share_left(SSH_OPEN_FILES_MAX, holders, &subject)
            } else {
                open.len() < SSH_OPEN_FILES_MAX
            };
            has_room && open.iter().all(|it| it.path != path)
        };

        while !is_free() {
            cx.wait_until(|_| is_free() || pipe.borrow().is_disconnected)
                .await;
            if pipe.borrow().is_disconnected {
                return Err("the client has left".into());
            }
        }

        open.borrow_mut().push(OpenPath {
            path: path.into(),
            subject,
        });
        pipe.borrow_mut().is_holding = true;
        Ok(Self {
            open: open.clone(),
            path: path.into(),
            pipe: pipe.clone(),
        })
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        self.open.borrow_mut().retain(|it| it.path != self.path);
        self.pipe.borrow_mut().is_holding = false;
    }
}

enum OpenFile {
    Reading(SftpDownload),
    Writing(SftpUpload),
}

pub(super) struct SftpSession {
    pipe: SharedPipe,
    subject: Subject,
    wakeups: Receiver<()>,
    open: OpenPaths,
    /// The open file, with its SFTP handle and its lock.
    file: Option<(u32, OpenFile, FileLock)>,
    project_file: Option<(u32, OpenProjectFile)>,
    directory: Option<(u32, IntoIter<DirEntry>)>,
    last_handle: u32,
    /// The last failure that went to the client's standard error.
    last_error: String,
}

impl SftpSession {
    pub(super) fn new(pipe: SharedPipe, subject: Subject, open: OpenPaths) -> Self {
        let (waker, wakeups) = channel();
        pipe.borrow_mut().notifier = Some(waker);
        Self {
            pipe,
            subject,
            wakeups,
            open,
            file: None,
            project_file: None,
            directory: None,
            last_handle: 0,
            last_error: String::new(),
        }
    }

    pub(super) async fn serve(mut self, cx: &mut TaskContext) {
        let verdict = loop {
            let packet = match self.next_packet().await {
                Ok(packet) => packet,
                Err(verdict) => break verdict,
            };
            let Some((id, request)) = Request::parse(&packet) else {
                break Verdict::Malformed;
            };
            let response = match request {
                Ok(request) => {
                    // Keep `mkdir` errors quiet, because clients create directories without checking whether they
                    // exist.
                    let is_quiet = matches!(request, Request::MakeDirectory(..));
                    let result = Box::pin(self.handle_request(cx, request)).await;
                    result.unwrap_or_else(|failure| self.error_response(failure, is_quiet))
                }
                Err(error) => Response::Status(Status::BadMessage, error.to_string()),
            };
            self.pipe.borrow_mut().output.extend(response.emit(id));
        };
        if let Some((_, OpenFile::Writing(upload), _lock)) = self.file.take() {
            upload.abort(cx).await;
        }
        self.pipe.borrow_mut().verdict = Some(verdict);
    }

    async fn next_packet(&mut self) -> Result<Vec<u8>, Verdict> {
        loop {
            if let Some(packet) = self.take_packet()? {
                return Ok(packet);
            }
            self.wakeups.recv().await.map_err(|_| Verdict::Failed)?;
        }
    }

    /// Takes the next request, if it has fully arrived and there is space for a response. An error ends the session.
    fn take_packet(&self) -> Result<Option<Vec<u8>>, Verdict> {
        let mut pipe = self.pipe.borrow_mut();
        let head = pipe.input.iter().take(LENGTH_BYTES);
        let length = head.fold(0, |length, byte| length << 8 | usize::from(*byte));
        if pipe.is_disconnected || length > REQUEST_BYTES_MAX {
            return Err(Verdict::Malformed);
        }
        if pipe.input.len() < LENGTH_BYTES + length {
            return if pipe.has_input_ended {
                Err(Verdict::Succeeded)
            } else {
                Ok(None)
            };
        }
        let has_space = pipe.write_space() > 0;
        Ok(has_space.then(|| {
            pipe.input
                .drain(..LENGTH_BYTES + length)
                .skip(LENGTH_BYTES)
                .collect()
        }))
    }

    /// Builds an error response. OpenSSH shows only the status, so the reason is also sent to standard error.
    fn error_response(&mut self, failure: SftpError, is_quiet: bool) -> Response {
        let status = failure.status();
        let text = failure.to_string();
        if status != Status::NotFound && !is_quiet && text != self.last_error {
            self.last_error.clone_from(&text);
            self.pipe
                .borrow_mut()
                .errors
                .extend(format!("error: {}\n", self.last_error).as_bytes());
        }
        Response::Status(status, text)
    }

    async fn handle_request(
        &mut self,
        cx: &mut TaskContext,
        request: Request<'_>,
    ) -> Result<Response, SftpError> {
        match request {
            Request::Init => return Ok(Response::Version),
            Request::RealPath(path) => {
                return Ok(names([location::directory_entry(
                    &location::absolute_path(path),
                )]));
            }
            Request::Stat(path) => {
                let location =
                    SftpLocation::resolve(cx, self.subject, path, SftpAccess::List).await?;
                return location.stat(cx).await.map(Response::Attributes);
            }
            Request::Open(path, mode) => return self.open_file(cx, path, mode).await,
            Request::OpenDirectory(path) => return self.open_directory(cx, path).await,
            Request::ReadDirectory(handle) => return self.read_directory(handle),
            Request::StatOpen(handle) if let Some(open) = self.project_file(handle) => {
                return projects::stat(cx, &open.file)
                    .await
                    .map(Response::Attributes);
            }
            Request::Read {
                handle,
                offset,
                bytes,
            } if let Some(open) = self.project_file(handle) => {
                let data = open.read(cx, offset, bytes).await?;
                return Ok(data.map_or_else(end, Response::Data));
            }
            Request::Write {
                handle,
                offset,
                bytes,
            } if let Some(open) = self.project_file(handle) => {
                open.writable()?.write(cx, offset, bytes).await?;
            }
            Request::SetStatOpen(handle, change) if let Some(open) = self.project_file(handle) => {
                projects::set_stat(cx, open.writable()?, change).await?;
            }
            Request::SetStat(path, change)
                if location::absolute_path(path).starts_with(PROJECTS_PATH) =>
            {
                let location =
                    SftpLocation::resolve(cx, self.subject, path, SftpAccess::Write).await?;
                if let SftpLocation::Project(mut file) = location {
                    projects::set_stat(cx, &mut file, change).await?;
                }
            }
            Request::StatOpen(handle) => {
                return Ok(Response::Attributes(self.file(handle)?.attributes()));
            }
            Request::Read {
                handle,
                offset,
                bytes,
            } => {
                let OpenFile::Reading(download) = self.file(handle)? else {
                    return Err(unsupported("the file is open for writing"));
                };
                return Ok(download
                    .read(cx, offset, bytes)
                    .await?
                    .map_or_else(end, Response::Data));
            }
            Request::Write {
                handle,
                offset,
                bytes,
            } => self.upload(handle)?.write(cx, offset, bytes).await?,
            Request::SetStatOpen(handle, change) if let Some(size) = change.size_bytes => {
                self.upload(handle)?.set_size(size)?
            }
            // Ignore the attributes: other files have no owners or permissions, and their timestamp is the time of writing.
            Request::SetStat(_, change) if change.size_bytes.is_none() => {}
            Request::SetStatOpen(..) => {}
            Request::Close(handle) => self.close(cx, handle).await?,
            Request::Remove(path) => SftpLocation::remove(cx, self.subject, path, false).await?,
            Request::RemoveDirectory(path) => {
                SftpLocation::remove(cx, self.subject, path, true).await?
            }
            Request::MakeDirectory(path, mode) => {
                let location =
                    SftpLocation::resolve(cx, self.subject, path, SftpAccess::MakeDirectory)
                        .await?;
                if let SftpLocation::Project(mut file) = location {
                    let mode = mode.unwrap_or(DIRECTORY_MODE);
                    file.request(cx, PathOperation::MakeDirectory { mode })
                        .await?;
                } else {
                    location.apply_action(cx, FileAction::MakeDirectory).await?;
                }
            }
            Request::Rename(from, to) => {
                let from = SftpLocation::resolve(cx, self.subject, from, SftpAccess::Move).await?;
                let to = SftpLocation::resolve(cx, self.subject, to, SftpAccess::Move).await?;
                from.rename(cx, to).await?;
            }
            Request::SetStat(..) | Request::Unsupported => {
                return Err(unsupported("not supported"));
            }
        }
        Ok(Response::Status(Status::Ok, String::new()))
    }

    fn next_handle(&mut self) -> u32 {
        self.last_handle = self.last_handle.wrapping_add(1);
        self.last_handle
    }

    async fn open_file(
        &mut self,
        cx: &mut TaskContext,
        path: &str,
        mode: OpenFlags,
    ) -> Result<Response, SftpError> {
        if self.file.is_some() || self.project_file.is_some() {
            return Err("a session can have only one file open".into());
        }

        let location = SftpLocation::resolve(
            cx,
            self.subject,
            path,
            if mode.writes {
                SftpAccess::Write
            } else {
                SftpAccess::Read
            },
        )
        .await?;

        if let SftpLocation::Project(file) = location {
            let file = OpenProjectFile::open(cx, file, mode).await?;
            self.project_file = Some((self.next_handle(), file));
            return Ok(Response::Handle(self.last_handle));
        }

        let lock =
            FileLock::acquire(cx, &self.open, &location::absolute_path(path), &self.pipe).await?;
        let file = if mode.writes {
            OpenFile::Writing(SftpUpload::open(cx, location, mode).await?)
        } else {
            OpenFile::Reading(SftpDownload::open(cx, location).await?)
        };
        self.last_error.clear();
        self.file = Some((self.next_handle(), file, lock));
        Ok(Response::Handle(self.last_handle))
    }

    async fn open_directory(
        &mut self,
        cx: &mut TaskContext,
        path: &str,
    ) -> Result<Response, SftpError> {
        if self.directory.is_some() {
            return Err("a session can have only one directory open".into());
        }
        let entries = SftpLocation::resolve(cx, self.subject, path, SftpAccess::List)
            .await?
            .list(cx)
            .await?;
        self.directory = Some((self.next_handle(), entries.into_iter()));
        Ok(Response::Handle(self.last_handle))
    }

    fn read_directory(&mut self, handle: u32) -> Result<Response, SftpError> {
        let (_, entries) = self
            .directory
            .as_mut()
            .filter(|it| it.0 == handle)
            .ok_or(BAD_HANDLE)?;
        Ok(match entries.len() {
            0 => end(),
            _ => names(entries.take(NAMES_PER_RESPONSE)),
        })
    }

    fn file(&mut self, handle: u32) -> Result<&mut OpenFile, SftpError> {
        Ok(&mut self
            .file
            .as_mut()
            .filter(|it| it.0 == handle)
            .ok_or(BAD_HANDLE)?
            .1)
    }

    fn project_file(&mut self, handle: u32) -> Option<&mut OpenProjectFile> {
        let (own, file) = self.project_file.as_mut()?;
        (*own == handle).then_some(file)
    }

    fn upload(&mut self, handle: u32) -> Result<&mut SftpUpload, SftpError> {
        match self.file(handle)? {
            OpenFile::Writing(upload) => Ok(upload),
            OpenFile::Reading(_) => Err("the file is open for reading".into()),
        }
    }

    async fn close(&mut self, cx: &mut TaskContext, handle: u32) -> Result<(), SftpError> {
        if self.directory.take_if(|it| it.0 == handle).is_some() {
            return Ok(());
        }
        if let Some((_, file)) = self.project_file.take_if(|it| it.0 == handle) {
            return file.close(cx).await;
        }
        match self.file.take_if(|it| it.0 == handle).ok_or(BAD_HANDLE)? {
            (_, OpenFile::Writing(upload), _lock) => upload.close(cx).await,
            _ => Ok(()),
        }
    }
}

impl OpenFile {
    const fn attributes(&self) -> Attributes {
        match self {
            Self::Reading(download) => download.attributes,
            Self::Writing(upload) => Attributes {
                size_bytes: Some(upload.received),
                modified_unix_secs: None,
                mode: None,
            },
        }
    }
}

const fn end() -> Response {
    Response::Status(Status::End, String::new())
}

fn names(entries: impl IntoIterator<Item = DirEntry>) -> Response {
    let dated = entries.into_iter().map(|entry| {
        let time = entry
            .attributes
            .modified_unix_secs
            .map(|secs| WallTime::from_secs(secs.into()));
        (entry, time.map_or("unknown".into(), |it| it.to_string()))
    });
    Response::Names(dated.collect())
}
