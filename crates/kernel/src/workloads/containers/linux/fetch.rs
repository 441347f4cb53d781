//! Lists and sends the files in a snapshot or a backup of a Linux volume.
//!
//! The kernel does not parse ext4. So each command boots a sandbox of its own, whose init mounts the saved volume and
//! reads the files. The command's task serves that sandbox's disk, so only the blocks that Linux asks for are read.
//! Nothing is stored, and the sandbox ends with the task.
//!
//! Limits: one sandbox for each command. A user's share of the running commands therefore bounds the user's sandboxes.

use super::overlay::OverlayDisk;
use super::{INIT_LIMITS, Init, PROTOCOL_ERROR, receive};
use crate::subsystem::{Failure, SharedPipe, TaskContext, excerpt};
use crate::workloads::containers::storage_names;
use crate::workloads::vm::{ServedOperation, ServedRequest};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::{ByteSize, Report};
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_init_protocol::HostRequest;
use rayos_init_protocol::archive::{ArchiveEvent, EntryStat, FetchOperation, FetchSpec};
use rayos_service_spec::project::{ProjectName, VOLUME_BYTES_MAX, abbreviate, directory_volume};
use rayos_vmm::devices::vsock::VsockStream;

/// How long a command waits for one read of the volume. The whole transfer may take any time.
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(3600);
/// The transfer pauses while the client has this much to read. The rest of its buffer is for lines of progress.
const UNSENT_BYTES_MAX: usize = 16 << 10;
/// The free heap that a request to the disk may need, for a window and its copies.
const HEAP_BYTES_MIN: usize = 12 << 20;
/// The most names that an error lists.
const NAMES_SHOWN_MAX: usize = 64;
/// The type of a file is in these bits of `st_mode`.
const S_IFMT: u32 = 0o170_000;
const S_IFDIR: u32 = 0o040_000;
const S_IFREG: u32 = 0o100_000;
const S_IFLNK: u32 = 0o120_000;

/// What a command such as `backup files get` asks for.
pub(crate) struct FileFetch {
    /// The first component of the command's path.
    pub volume: String,
    path: String,
    operation: FetchOperation,
    /// The client's streams. `None` for a listing, which goes to the report.
    pipe: Option<SharedPipe>,
}

enum SandboxMessage {
    Disk(ServedRequest),
    Archive(ArchiveEvent),
}

pub(crate) fn is_ext4_volume(storage_name: &str) -> bool {
    let [_, prefix] = storage_names("");
    storage_name.starts_with(&prefix)
}

/// Returns the names in storage that `word` may stand for, best first. `word` may be such a name (`ext4.shop-data`), a
/// volume's key (`shop-data`), its name in Docker (`shop_data`), or a project (`shop`), which stands for its directory.
///
/// The configuration is not consulted, because the volume may have been deleted, or be that of another cluster.
pub(crate) fn possible_names(word: &str) -> Vec<String> {
    let mut keys = Vec::from_iter(abbreviate(word, VOLUME_BYTES_MAX));
    for (end, _) in word.match_indices('_') {
        if let Some(project) = ProjectName::parse(&word[..end]) {
            keys.extend(project.qualify_within(&word[end + 1..], VOLUME_BYTES_MAX));
        }
    }
    if let Some(project) = ProjectName::parse(word) {
        keys.extend(directory_volume(&project));
    }

    let mut names = Vec::from([String::from(word)]);
    for key in keys {
        let [_, linux] = storage_names(&key);
        names.push(linux);
    }
    names
}

/// The error for a wrong name. It lists the names that exist last, because a long error is cut.
pub(crate) fn unknown_name<'a>(
    kind: &str,
    word: &str,
    advice: &str,
    names: impl Iterator<Item = &'a str>,
) -> Failure {
    let mut known = Vec::from_iter(names.take(NAMES_SHOWN_MAX)).join(", ");
    if known.is_empty() {
        known = "none".into();
    }
    let word = excerpt(word);
    format!("no {kind} \"{word}\"; {advice}; found: {known}").into()
}

impl FileFetch {
    /// Splits `VOLUME/PATH`. Fails if the command has no client that could take the data.
    pub(crate) fn new(
        cx: &TaskContext,
        text: &str,
        operation: FetchOperation,
    ) -> Result<Self, Failure> {
        let text = text.trim_start_matches('/');
        let (volume, path) = text.split_once('/').unwrap_or((text, ""));
        let pipe = match (operation, cx.pipe()) {
            (FetchOperation::List, _) => None,
            (_, Ok(pipe)) => Some(pipe),
            (_, Err(_)) => {
                return Err("the data has nowhere to go; use ssh NODE COMMAND > FILE".into());
            }
        };
        Ok(Self {
            volume: volume.into(),
            path: path.into(),
            operation,
            pipe,
        })
    }

    /// Whether the command asks for the list of volumes.
    pub(crate) fn lists_volumes(&self) -> bool {
        self.operation == FetchOperation::List && self.volume.is_empty()
    }

    pub(crate) async fn run(
        &self,
        cx: &mut TaskContext,
        mut disk: OverlayDisk,
    ) -> Result<(), Failure> {
        check_heap(cx)?;
        let init = cx.with(|cx, _| Init::new(cx, "fetch", INIT_LIMITS));
        Box::pin(init.boot(cx)).await?;

        let (sender, requests) = channel();
        let block_count = disk.block_count;
        let slot = cx.with(|cx, _| init.sandbox.attach_served_disk(cx, block_count, sender))?;
        let stream = init.request(&HostRequest::Fetch(FetchSpec {
            slot,
            path: self.path.clone(),
            operation: self.operation,
        }));
        if self.pipe.is_none() {
            cx.with_report(|report| add_rows(report, None));
        }

        loop {
            // The control loop must deliver what the last round has produced, to the sandbox or to the client.
            cx.with(|cx, _| cx.wake_all());
            match init.wait(cx, || self.poll(&requests, &stream)).await {
                Ok(SandboxMessage::Disk(request)) => serve_disk(cx, &mut disk, request).await?,
                Ok(SandboxMessage::Archive(event)) => {
                    if self.on_event(cx, event)? {
                        return Ok(());
                    }
                }
                Err(_) if self.is_client_behind() => {
                    return Err("the client has stopped reading".into());
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    fn is_client_behind(&self) -> bool {
        let unsent = self.pipe.as_ref().map(|it| it.borrow().output.len());
        unsent.is_some_and(|it| it >= UNSENT_BYTES_MAX)
    }

    /// Takes the sandbox's next message. Data comes before the disk, so that the client does not wait for a read-ahead.
    fn poll(
        &self,
        requests: &Receiver<ServedRequest>,
        stream: &VsockStream,
    ) -> Result<Option<SandboxMessage>, Failure> {
        if !self.is_client_behind()
            && let Some(event) = receive(stream)?
        {
            return Ok(Some(SandboxMessage::Archive(event)));
        }
        let request = requests.try_recv().and_then(Result::ok);
        Ok(request.map(SandboxMessage::Disk))
    }

    /// Returns whether the command is done.
    fn on_event(&self, cx: &mut TaskContext, event: ArchiveEvent) -> Result<bool, Failure> {
        let why = match (event, &self.pipe) {
            (ArchiveEvent::Data(bytes), Some(pipe)) => {
                pipe.borrow_mut().output.extend(&bytes);
                return Ok(false);
            }
            (ArchiveEvent::Stat(entry), None) => {
                cx.with_report(|report| add_rows(report, Some(&entry)));
                return Ok(cx.with_report(|report| report.is_truncated()));
            }
            (ArchiveEvent::Done, _) => return Ok(true),
            (ArchiveEvent::NotFound, _) => "no such file or directory; see files list".into(),
            (ArchiveEvent::Failed(why), _) => why.replace(char::is_control, " "),
            _ => return Err(PROTOCOL_ERROR.into()),
        };
        Err(format!("/{}: {why}", self.path).into())
    }
}

fn check_heap(cx: &mut TaskContext) -> Result<(), Failure> {
    if cx.with(|cx, _| cx.spare_heap_bytes()) < HEAP_BYTES_MIN {
        return Err("not enough memory; see mem".into());
    }
    Ok(())
}

/// A failure ends the command with its own message. Linux would only report an I/O error.
async fn serve_disk(
    cx: &mut TaskContext,
    disk: &mut OverlayDisk,
    request: ServedRequest,
) -> Result<(), Failure> {
    // Commands that start together all find the same free heap, so each request checks again.
    check_heap(cx)?;

    let mut data = Vec::new();
    match request.operation {
        ServedOperation::Read => {
            data = disk.read(request.blocks).await?;
            cx.set_progress(format!("read {} of the volume", ByteSize(disk.read_bytes)));
        }
        ServedOperation::Write(written) => {
            disk.write(request.blocks, &written)?;
        }
        ServedOperation::Flush => {}
    }
    request.reply.send(data);
    Ok(())
}

/// Starts or continues the table of a listing.
fn add_rows(report: &mut Report, entry: Option<&EntryStat>) {
    let mut table = report.continue_table("files", columns![name kind size_bytes modified]);
    let Some(entry) = entry else {
        return;
    };

    let (kind, size_bytes) = match entry.mode & S_IFMT {
        S_IFREG => ("file", Some(entry.size_bytes)),
        S_IFDIR => ("directory", None),
        S_IFLNK => ("link", None),
        _ => ("special", None),
    };
    let name = entry.name.replace(char::is_control, "?");
    let modified = WallTime::from_secs(entry.modified_unix_secs.into()).text();
    table.row(cells! { name.as_str(), kind, size_bytes, modified.as_str() });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_found_by_each_of_its_names() {
        for (word, name) in [
            ("ext4.shop-uploads", "ext4.shop-uploads"),
            ("shop-uploads", "ext4.shop-uploads"),
            ("shop_uploads", "ext4.shop-uploads"),
            ("my_shop_db_data", "ext4.my_shop-db_data"),
            ("my-shop_data", "ext4.my--shop-data"),
            ("shared", "ext4.shared"),
            ("shop", "ext4.shop-_dir"),
        ] {
            assert!(possible_names(word).contains(&name.into()), "{word}");
        }
    }
}
