//! `ls`, `cat`, `put` and the other commands on files.
//!
//! Invariant: a function that takes no `FileOwner` has only the rights of its task's caller.

use crate::storage::{Lookup, Storage};
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::capability::Capability;
use rayos_base::file_sink::FileSink;
use rayos_base::oneshot::channel;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_fat::FatError;
use rayos_fat::files::{self, FileAction, FileError, FileOwner, FileRequest, FileTask, Files};

/// How often a file that changes is read again.
const ATTEMPTS: u32 = 5;

const FILE: Argument = required("FILE", ArgumentKind::File);
const TEXT: Argument = any_number_of("TEXT", ArgumentKind::Text);
const DESTINATION: Argument = required("DESTINATION", ArgumentKind::File);
const SOURCE: Argument = required("SOURCE", ArgumentKind::File);

pub(crate) const COMMANDS: CommandTable = &[
    command(
        Group::Storage,
        "ls",
        "list the files of the exchange partition",
        "PATH is a directory or a file, such as logs/today; the default is the root directory. Names are not case-sensitive.",
        &[sole_action(
            &[optional("PATH", ArgumentKind::File)],
            DISK_READ,
            mutating(list),
        )],
    ).with_examples(&["ls | match wasm"]),
    command(
        Group::Storage,
        "cat",
        "show the contents of a file",
        "Of a binary file it shows the first bytes.",
        &[sole_action(&[FILE], DISK_READ, mutating(show))],
    ).with_examples(&["cat notes.txt"]),
    command(
        Group::Storage,
        "sum",
        "compute the SHA-256 of a file, like sha256sum",
        "",
        &[sole_action(&[FILE], DISK_READ, mutating(sum))],
    ).with_examples(&["sum web.wasm"]),
    command(
        Group::Storage,
        "put",
        "write a line of text to a file, replacing its contents",
        "The old contents are kept until the new ones are safe on the disk. Without TEXT the file is empty.",
        &[sole_action(&[FILE, TEXT], DISK_WRITE, mutating(put))],
    ).with_examples(&["put notes.txt first line"]),
    command(
        Group::Storage,
        "append",
        "append a line of text to a file",
        "The file is created if it does not exist.",
        &[sole_action(&[FILE, TEXT], DISK_WRITE, mutating(append))],
    ).with_examples(&["append notes.txt second line"]),
    command(
        Group::Storage,
        "cp",
        "copy a file",
        "If DESTINATION is a directory, the copy goes into it. An existing file is replaced once the copy is complete.",
        &[sole_action(
            &[SOURCE, DESTINATION],
            DISK_WRITE,
            mutating(copy),
        )],
    ).with_examples(&["cp notes.txt copy.txt"]),
    command(
        Group::Storage,
        "mv",
        "move or rename a file or a directory",
        "If DESTINATION is a directory, SOURCE goes into it. An existing file is replaced, an existing directory is not.",
        &[sole_action(
            &[SOURCE, DESTINATION],
            DISK_WRITE,
            mutating(rename),
        )],
    ).with_examples(&["mv notes.txt old.txt"]),
    command(
        Group::Storage,
        "edit",
        "edit a text file",
        "Ctrl-S saves, Ctrl-Q quits. The file is replaced once the new text is safe on the disk. At most 32 KiB.",
        &[sole_action(&[FILE], DISK_READ_WRITE, mutating(edit))],
    ).with_examples(&["edit notes.txt"]),
    command(
        Group::Storage,
        "rm",
        "remove a file or an empty directory",
        "",
        &[sole_action(&[FILE], DISK_WRITE, mutating(remove))],
    ).with_examples(&["rm notes.txt"]),
    command(
        Group::Storage,
        "mkdir",
        "create a directory",
        "",
        &[sole_action(
            &[required("DIRECTORY", ArgumentKind::File)],
            DISK_WRITE,
            mutating(make_directory),
        )],
    ).with_examples(&["mkdir apps"]),
    command(
        Group::Storage,
        "run",
        "run the commands in a file",
        "Empty lines and lines that begin with # are skipped. The script stops at the first line that fails. Scripts can run other scripts, up to four deep.",
        &[sole_action(&[FILE], DISK_READ, mutating(run))],
    ).with_examples(&["put check.txt status", "run check.txt"]),
];

fn list(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(call, FileAction::List)
}

fn show(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(call, FileAction::Show)
}

fn sum(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(call, FileAction::Sum)
}

fn put(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(call, FileAction::Put { text: line(call) })
}

fn append(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(call, FileAction::Append { text: line(call) })
}

fn copy(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let to = call.text(1).unwrap_or_default().into();
    submit(call, FileAction::Copy { to })
}

fn rename(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let to = call.text(1).unwrap_or_default().into();
    submit(call, FileAction::Move { to })
}

fn remove(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(call, FileAction::Remove)
}

fn make_directory(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(call, FileAction::MakeDirectory)
}

fn edit(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(call, FileAction::Edit)
}

fn run(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    submit(call, FileAction::Script)
}

/// A subject's rights to files. Those of the consoles and of the boot settings are limited only by the gate.
pub(crate) fn owner_for(cx: &KernelContext, subject: Subject) -> FileOwner {
    if !matches!(subject, Subject::User(_) | Subject::Anonymous) {
        return FileOwner::KERNEL;
    }
    let held = cx.handlers.grants().held_capabilities(subject);
    let may_write_all = held.contains(Capability::DiskWrite);
    FileOwner {
        may_read_all: may_write_all || held.contains(Capability::DiskRead),
        may_write_all,
        payer: cx.charged_user(subject),
    }
}

/// The rights of the task's caller.
pub(crate) fn task_owner(cx: &mut TaskContext) -> FileOwner {
    let caller = cx.caller();
    cx.with(|kernel, _| owner_for(kernel, caller))
}

/// Builds a request; fails if `path` is invalid.
pub(crate) fn file_request(path: &str, action: FileAction) -> Result<FileRequest, Failure> {
    FileRequest::new(path, action)
        .map_err(|error| Failure::malformed(format_args!("\"{}\": {error}", excerpt(path))))
}

fn submit(call: &Call, action: FileAction) -> CommandResult {
    let path = call.text(0).unwrap_or_default();
    let purpose = match action {
        FileAction::Script => TaskPurpose::Run { is_quiet: false },
        FileAction::Edit => TaskPurpose::Edit(path.into()),
        _ => TaskPurpose::Show,
    };
    Ok(CommandOutcome::Wait(file_task(
        file_request(path, action)?,
        purpose,
    )))
}

/// Returns a task that runs the request and streams its output.
pub(crate) fn file_task(request: FileRequest, purpose: TaskPurpose) -> Task {
    Task::new(files::FILE_COMMAND_TIMEOUT, purpose, async move |mut cx| {
        report_file_request(&mut cx, request).await
    })
}

/// Runs a request, and adds its output to the command's report.
pub(crate) async fn report_file_request(
    cx: &mut TaskContext,
    request: FileRequest,
) -> Result<(), Failure> {
    cx.wait_until(is_storage_ready).await;
    let (notifier, mut notifications) = channel();
    let owner = task_owner(cx);
    let id = cx.with(|kernel, _| files(kernel).start(owner, request, Some(notifier)))?;
    loop {
        notifications.recv().await?;
        if cx.with(|kernel, report| files(kernel).poll_output(id, report)) {
            return Ok(());
        }
    }
}

/// The path that stands for the standard input of a command that reads a file.
pub(crate) const STDIN: &str = "-";

/// Reads a file of at most `max` bytes into memory.
pub(crate) async fn read_file(
    cx: &mut TaskContext,
    path: &str,
    max: usize,
) -> Result<Vec<u8>, Failure> {
    let mut contents = Vec::new();
    stream_with_size(cx, path, async |_, chunk, size| {
        files::append_chunk(&mut contents, chunk, size, max)
            .map_err(|error| Failure::new(format_args!("{path}: {error}")))
    })
    .await?;
    Ok(contents)
}

/// Passes a file to `consume` in chunks.
pub(crate) async fn stream_chunks(
    cx: &mut TaskContext,
    path: &str,
    mut consume: impl AsyncFnMut(&mut TaskContext, &[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    stream_with_size(cx, path, async |cx, chunk, _| consume(cx, &chunk).await).await
}

/// Passes each chunk to `consume` with the size of the whole file, or with 0 if that is unknown.
pub(crate) async fn stream_with_size(
    cx: &mut TaskContext,
    path: &str,
    mut consume: impl AsyncFnMut(&mut TaskContext, Vec<u8>, usize) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if path == STDIN {
        while let Some(bytes) = cx.read_stdin().await? {
            consume(cx, bytes, 0).await?;
        }
        return Ok(());
    }
    let request = file_request(path, FileAction::Send)?;
    let about = |reason: &dyn fmt::Display| Failure::new(format_args!("{path}: {reason}"));
    cx.wait_until(is_storage_ready).await;
    let (notifier, mut notifications) = channel();
    let owner = task_owner(cx);
    let id = cx.with(|kernel, _| files(kernel).start(owner, request, Some(notifier)))?;
    loop {
        notifications.recv().await?;
        let Some(chunk) = cx.with(|kernel, _| files(kernel).read(id)) else {
            return Ok(());
        };
        let chunk = chunk.map_err(|error| about(&error))?;
        let size = cx.with(|kernel, _| files(kernel).size(id));
        consume(cx, chunk, size).await?;
    }
}

/// Runs a file operation, and returns what it has read; `None` if the file or its directory does not exist.
pub(crate) async fn access_file(
    task: &mut TaskContext,
    path: &str,
    action: FileAction,
    mut input: Vec<u8>,
) -> Result<Option<Vec<u8>>, Failure> {
    let owner = task_owner(task);
    for _ in 0..ATTEMPTS {
        task.wait_until(|cx| is_storage_ready(cx) && cx.get::<Storage>().files.has_free_slot())
            .await;

        let is_read = matches!(action, FileAction::List | FileAction::Send);
        let (mut ready, mut operation) = task.with(|cx, _| {
            let bytes_max = cx.spare_heap_bytes();
            let files = &mut cx.get_mut::<Storage>().files;
            let operation = if is_read {
                FileTask::read(files, owner, path, action.clone(), bytes_max)
            } else {
                FileTask::write(
                    files,
                    owner,
                    path,
                    action.clone(),
                    core::mem::take(&mut input),
                )
            };
            operation.map(|it| (it.subscribe(files), it))
        })?;

        loop {
            ready.recv().await?;
            return match task.with(|cx, _| operation.step(&mut cx.get_mut::<Storage>().files)) {
                None => continue,
                Some(Ok(bytes)) => Ok(Some(bytes)),
                Some(Err(FileError::Changed)) if is_read => break,
                Some(Err(FileError::Fat(FatError::NotFound))) => Ok(None),
                Some(Err(FileError::Fat(FatError::Exists)))
                    if action == FileAction::MakeDirectory =>
                {
                    Ok(Some(Vec::new()))
                }
                Some(Err(error)) => Err(format!("{path}: {error}").into()),
            };
        }
    }
    Err(format!("{path}: {}", FileError::Changed).into())
}

/// Writes a file. An existing file is kept until the new one is durable.
pub(crate) async fn write_file(
    cx: &mut TaskContext,
    path: &str,
    bytes: &[u8],
) -> Result<(), Failure> {
    let owner = task_owner(cx);
    execute_as(cx, owner, path, FileAction::Receive, bytes).await
}

/// Runs an operation that has no output.
pub(crate) async fn run_file_action(
    cx: &mut TaskContext,
    path: &str,
    action: FileAction,
) -> Result<(), Failure> {
    let owner = task_owner(cx);
    execute_as(cx, owner, path, action, &[]).await
}

/// Runs an operation that writes `bytes` or needs no data, with other rights than those of the task's caller.
pub(crate) async fn execute_as(
    cx: &mut TaskContext,
    owner: FileOwner,
    path: &str,
    action: FileAction,
    mut bytes: &[u8],
) -> Result<(), Failure> {
    write_chunks(cx, owner, path, action, async |_| {
        Ok(core::mem::take(&mut bytes))
    })
    .await
}

/// Writes what `produce` returns, up to its first empty chunk.
pub(crate) async fn write_chunks<Chunk: AsRef<[u8]>>(
    cx: &mut TaskContext,
    owner: FileOwner,
    path: &str,
    action: FileAction,
    mut produce: impl AsyncFnMut(&mut TaskContext) -> Result<Chunk, Failure>,
) -> Result<(), Failure> {
    let request = file_request(path, action)?;
    cx.wait_until(is_storage_ready).await;
    let (notifier, mut notifications) = channel();
    let id = cx.with(|kernel, _| files(kernel).start(owner, request, Some(notifier)))?;

    let mut chunk = produce(cx).await?;
    let mut taken = 0;
    loop {
        notifications.recv().await?;
        while !chunk.as_ref().is_empty() {
            taken += cx.with(|kernel, _| files(kernel).write(id, &chunk.as_ref()[taken..]));
            if taken < chunk.as_ref().len() {
                break;
            }
            chunk = produce(cx).await?;
            taken = 0;
        }

        let outcome = cx.with(|kernel, _| {
            let files = files(kernel);
            if chunk.as_ref().is_empty() {
                files.end(id);
            }
            files.outcome(id)
        });
        if let Some(outcome) = outcome {
            let failed = |error| Failure::new(format_args!("{path}: {error}"));
            return outcome.map(drop).map_err(failed);
        }
    }
}

pub(crate) fn is_storage_ready(cx: &KernelContext) -> bool {
    !cx.get::<Storage>().is_preparing()
}

fn files(cx: &mut KernelContext) -> &mut Files {
    &mut cx.get_mut::<Storage>().files
}

/// Joins the arguments after the file name into one space-separated line.
fn line(call: &Call) -> Box<str> {
    let arguments = call.rest();
    if arguments.is_empty() {
        return Box::default();
    }
    (arguments.join(" ") + "\n").into()
}
