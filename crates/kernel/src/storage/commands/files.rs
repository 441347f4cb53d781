//! `ls`, `cat`, `put` and the other commands on files.

use crate::storage::Storage;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::file_sink::FileSink;
use rayos_base::heap::TryGrow;
use rayos_base::oneshot::question;
use rayos_base::report::Report;
use rayos_fat::files::{self, Act, Files, Wish};

const FILE: Argument = required("FILE", Word::File);
const TEXT: Argument = any_number_of("TEXT", Word::Text);
const DESTINATION: Argument = required("DESTINATION", Word::File);
const SOURCE: Argument = required("SOURCE", Word::File);

pub const ROWS: Rows = &[
    command(
        Group::Storage,
        "ls",
        "list the files of the exchange partition",
        "PATH is a directory or a file, such as logs/today; the default is the root directory. Names are not case-sensitive.",
        &[only(
            &[optional("PATH", Word::File)],
            DISK_READ,
            change(list),
        )],
    ),
    command(
        Group::Storage,
        "cat",
        "show the contents of a file",
        "Of a binary file it shows the first bytes.",
        &[only(&[FILE], DISK_READ, change(show))],
    ),
    command(
        Group::Storage,
        "sum",
        "compute the SHA-256 of a file, like sha256sum",
        "",
        &[only(&[FILE], DISK_READ, change(sum))],
    ),
    command(
        Group::Storage,
        "put",
        "write a line of text to a file, replacing its contents",
        "The old contents are kept until the new ones are safe on the disk. Without TEXT the file is empty.",
        &[only(&[FILE, TEXT], DISK_WRITE, change(put))],
    ),
    command(
        Group::Storage,
        "append",
        "append a line of text to a file",
        "The file is created if it does not exist.",
        &[only(&[FILE, TEXT], DISK_WRITE, change(append))],
    ),
    command(
        Group::Storage,
        "cp",
        "copy a file",
        "If DESTINATION is a directory, the copy goes into it. An existing file is replaced once the copy is complete.",
        &[only(&[SOURCE, DESTINATION], DISK_WRITE, change(copy))],
    ),
    command(
        Group::Storage,
        "mv",
        "move or rename a file or a directory",
        "If DESTINATION is a directory, SOURCE goes into it. An existing file is replaced, an existing directory is not.",
        &[only(&[SOURCE, DESTINATION], DISK_WRITE, change(rename))],
    ),
    command(
        Group::Storage,
        "edit",
        "edit a text file",
        "Ctrl-S saves, Ctrl-Q quits. The file is replaced once the new text is safe on the disk. At most 32 KiB.",
        &[only(&[FILE], DISK_READ_WRITE, change(edit))],
    ),
    command(
        Group::Storage,
        "rm",
        "remove a file or an empty directory",
        "",
        &[only(&[FILE], DISK_WRITE, change(remove))],
    ),
    command(
        Group::Storage,
        "mkdir",
        "create a directory",
        "",
        &[only(
            &[required("DIRECTORY", Word::File)],
            DISK_WRITE,
            change(make_directory),
        )],
    ),
    command(
        Group::Storage,
        "df",
        "show the free space of the exchange partition",
        "Reclaimed is what belonged to no file, as power cuts leave it, and was freed since the boot.",
        &[only(&[], DISK_READ, change(measure))],
    ),
    command(
        Group::Storage,
        "run",
        "run the commands in a file",
        "Empty lines and lines that begin with # are skipped. The script stops at the first line that fails. Scripts can run other scripts, up to four deep.",
        &[only(&[FILE], DISK_READ, change(run))],
    ),
];

fn list(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::List)
}

fn show(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::Show)
}

fn sum(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::Sum)
}

fn put(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::Put { text: line(call) })
}

fn append(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::Append { text: line(call) })
}

fn copy(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let to = call.text(1).unwrap_or_default().into();
    ask(call, Act::Copy { to })
}

fn rename(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let to = call.text(1).unwrap_or_default().into();
    ask(call, Act::Move { to })
}

fn remove(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::Remove)
}

fn make_directory(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::MakeDirectory)
}

fn measure(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::Measure)
}

fn edit(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::Edit)
}

fn run(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    ask(call, Act::Script)
}

/// A wish about a path, if it is one.
pub fn wish(path: &str, act: Act) -> Result<Wish, Failure> {
    Wish::new(path, act)
        .map_err(|error| Failure::malformed(format_args!("\"{}\": {error}", shown(path))))
}

fn ask(call: &Call<'_>, act: Act) -> Result<Then, Failure> {
    let path = call.text(0).unwrap_or_default();
    let purpose = match act {
        Act::Script => Purpose::Run,
        Act::Edit => Purpose::Edited(path.into()),
        _ => Purpose::Shown,
    };
    Ok(Then::Wait(task(wish(path, act)?, purpose)))
}

/// Carries out a wish; the answer comes piece by piece.
pub fn task(wish: Wish, purpose: Purpose) -> Task {
    Task::new(files::LIMIT, purpose, async move |mut cx| {
        cx.until(is_ready).await;
        let (bell, mut rung) = question();
        let id = cx.with(|around, _| files(around).start(wish, Some(bell)))?;
        loop {
            rung.next().await?;
            if cx.with(|around, report| files(around).show(id, report)) {
                return Ok(());
            }
        }
    })
}

/// Reads a file into memory, if it has at most so many bytes.
pub async fn read_whole(cx: &mut Cx, path: &str, most: usize) -> Result<Vec<u8>, Failure> {
    let mut whole = Vec::new();
    read_pieces(cx, path, &mut |piece| {
        let has_room = whole.len() + piece.len() <= most && whole.try_grow(piece.len()).is_ok();
        has_room.then(|| whole.extend_from_slice(piece))
    })
    .await?;
    Ok(whole)
}

/// Hands over a file piece by piece; it is too large for somebody who answers `None`.
pub async fn read_pieces(
    cx: &mut Cx,
    path: &str,
    take: &mut dyn FnMut(&[u8]) -> Option<()>,
) -> Result<(), Failure> {
    let too_large = || Failure::new(format_args!("{path}: the file is too large"));
    pass_pieces(cx, path, async |_, piece| take(piece).ok_or_else(too_large)).await
}

/// The same for somebody who waits in between.
pub async fn pass_pieces(
    cx: &mut Cx,
    path: &str,
    mut take: impl AsyncFnMut(&mut Cx, &[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let wish = wish(path, Act::Send)?;
    let about = |reason: &dyn fmt::Display| Failure::new(format_args!("{path}: {reason}"));
    cx.until(is_ready).await;
    let (bell, mut rung) = question();
    let id = cx.with(|around, _| files(around).start(wish, Some(bell)))?;
    loop {
        rung.next().await?;
        let Some(piece) = cx.with(|around, _| files(around).read(id)) else {
            return Ok(());
        };
        let piece = piece.map_err(|error| about(&error))?;
        take(cx, &piece).await?;
    }
}

/// Writes a file; an older one stays until the new one is safe on the disk.
pub async fn write_whole(cx: &mut Cx, path: &str, bytes: &[u8]) -> Result<(), Failure> {
    carry_out(cx, path, Act::Receive, bytes).await
}

/// Does something that has no answer but its success.
pub async fn perform(cx: &mut Cx, path: &str, act: Act) -> Result<(), Failure> {
    carry_out(cx, path, act, &[]).await
}

async fn carry_out(cx: &mut Cx, path: &str, act: Act, mut rest: &[u8]) -> Result<(), Failure> {
    let wish = wish(path, act)?;
    cx.until(is_ready).await;
    let (bell, mut rung) = question();
    let id = cx.with(|around, _| files(around).start(wish, Some(bell)))?;
    loop {
        rung.next().await?;
        let outcome = cx.with(|around, _| {
            let files = files(around);
            rest = &rest[files.take(id, rest)..];
            if rest.is_empty() {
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

pub fn is_ready(around: &Around) -> bool {
    !around.get::<Storage>().is_preparing()
}

fn files(around: &mut Around) -> &mut Files {
    &mut around.get_mut::<Storage>().files
}

/// The words behind the file's name with blanks between them, as one line.
fn line(call: &Call<'_>) -> Box<str> {
    let words = call.arguments.get(1..).unwrap_or_default();
    if words.is_empty() {
        return Box::default();
    }
    let mut line = String::new();
    for (index, word) in words.iter().enumerate() {
        if index > 0 {
            line.push(' ');
        }
        line.push_str(word);
    }
    line.push('\n');
    line.into_boxed_str()
}
