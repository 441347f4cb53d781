//! Checks and repairs a volume's file system with `e2fsck`.

use std::io::{BufRead, BufReader, Read};
use std::process::{ChildStderr, ChildStdout, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rayos_init_protocol::Event;
use rayos_init_protocol::fsck::{ERRORS_CORRECTED, FsckMode, FsckProgress, OPERATIONAL_ERROR};

use crate::disk::{BACKUP_GROUPS, BLOCK_BYTES, Disk, GROUP_BYTES};
use crate::spawn;
use crate::stream::{NodeStream, PAYLOAD_BYTES_MAX};

/// Some passes report nothing for a long time, so the progress is repeated to show that the sandbox is alive.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

struct FsckRun {
    exit_code: u8,
    /// Whether `e2fsck` has accepted a superblock, and has begun its passes.
    has_begun: bool,
}

/// Returns the exit code of `e2fsck`.
pub fn run(stream: &NodeStream, slot: usize, mode: FsckMode) -> Result<u8> {
    let disk = Disk::plug(slot)?;
    match mode {
        FsckMode::Check => check(stream, &disk),
        FsckMode::Repair => repair(stream, &disk),
    }
}

/// The clone of a mounted volume is consistent only after its journal is replayed, which `-n` does not do. With `-y`,
/// the exit code would count the totals of free blocks as errors, although a mounted ext4 does not keep them current.
fn check(stream: &NodeStream, disk: &Disk) -> Result<u8> {
    let replay = e2fsck(stream, disk, "-p -E journal_only")?;
    let passes = e2fsck(stream, disk, "-f -n")?;
    Ok(replay.exit_code | passes.exit_code)
}

fn repair(stream: &NodeStream, disk: &Disk) -> Result<u8> {
    let mut last = e2fsck(stream, disk, "-f -y")?;

    // `e2fsck` tries a backup of the superblock by itself only for some kinds of damage.
    let size_bytes = disk.size_bytes()?;
    for offset in BACKUP_GROUPS.map(|group| group * GROUP_BYTES) {
        let lacks_superblock = last.exit_code & OPERATIONAL_ERROR != 0 && !last.has_begun;
        if !lacks_superblock || offset >= size_bytes {
            break;
        }
        let options = format!("-f -y -B {BLOCK_BYTES} -b {}", offset / BLOCK_BYTES);
        last = e2fsck(stream, disk, &options)?;
    }

    if last.exit_code == ERRORS_CORRECTED
        && let Some(name) = disk.expose_lost_files()?
    {
        let line = format!("files that have lost their names are in the volume's folder {name}\n");
        stream.send(&Event::Output(line.into()))?;
    }
    Ok(last.exit_code)
}

/// Runs `e2fsck` once, and sends its output and its progress to the node.
fn e2fsck(stream: &NodeStream, disk: &Disk, options: &str) -> Result<FsckRun> {
    let mut child = Command::new("/sbin/e2fsck")
        .args(options.split(' '))
        .args(["-C", "2"])
        .arg(&disk.device)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run e2fsck")?;
    let stdout = child.stdout.take().context("e2fsck has no stdout")?;
    let stderr = child.stderr.take().context("e2fsck has no stderr")?;
    let (sender, events) = sync_channel(1);
    let stdout_sender = sender.clone();
    spawn(move || read_stdout(stdout, &stdout_sender));
    spawn(move || read_stderr(stderr, &sender));

    let mut progress = FsckProgress::default();
    let mut sent_at = Instant::now();
    loop {
        match events.recv_timeout(PROGRESS_INTERVAL) {
            Ok(Event::FsckProgress(latest)) => progress = latest,
            Ok(output) => stream.send(&output)?,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        if sent_at.elapsed() >= PROGRESS_INTERVAL {
            stream.send(&Event::FsckProgress(progress))?;
            sent_at = Instant::now();
        }
    }

    let status = child.wait().context("cannot wait for e2fsck")?;
    let code = status.code();
    Ok(FsckRun {
        exit_code: code.with_context(|| format!("e2fsck has ended with {status}"))? as u8,
        has_begun: progress.pass > 0,
    })
}

/// One line can list millions of blocks, so this does not wait for its end.
fn read_stdout(mut stdout: ChildStdout, events: &SyncSender<Event>) -> Result<()> {
    let mut buffer = [0; PAYLOAD_BYTES_MAX];
    loop {
        let count = stdout.read(&mut buffer)?;
        if count == 0 {
            return Ok(());
        }
        events.send(Event::Output(buffer[..count].into()))?;
    }
}

fn read_stderr(stderr: ChildStderr, events: &SyncSender<Event>) -> Result<()> {
    for line in BufReader::new(stderr).split(b'\n') {
        let mut line = line?;
        if let Some(progress) = FsckProgress::parse(&String::from_utf8_lossy(&line)) {
            events.send(Event::FsckProgress(progress))?;
        } else {
            line.truncate(PAYLOAD_BYTES_MAX - 1);
            line.push(b'\n');
            events.send(Event::Output(line))?;
        }
    }
    Ok(())
}
