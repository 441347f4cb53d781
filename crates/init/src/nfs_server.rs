//! Exports a directory with Linux's NFS server. This is the process of the container that serves a shared path.
//!
//! It does the work of rpc.nfsd(8) and rpc.mountd(8) for one export and NFS 4 alone; see nfsd(7). Every client is
//! accepted, because the nodes let only the containers that mount the path reach this one.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::thread;

use anyhow::{Context, Result};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::mount::{MountFlags, mount};

use crate::sys;

const CONTROL_PATH: &str = "/nfsd";
const THREAD_COUNT: &str = "8";
/// The name of the one group of clients.
const DOMAIN: &str = "all";
/// The expiry of every answer, in seconds since 1970. Linux reads it as a `time64_t`; see `get_expiry` in
/// linux/sunrpc/cache.h. This is after the year 30,000, and leaves Linux room to add to it.
const NEVER: u64 = 1 << 40;
/// `insecure`, `no_subtree_check` and `fsid`, from linux/nfsd/export.h. Writes are synchronous, and root stays root.
const EXPORT_FLAGS: u32 = 0x2402;
const NOBODY: u32 = 65_534;
/// The type and the value of `fsid=0`, which is the root of NFS 4. It keeps file handles valid on the next node.
const ROOT_FSID: &str = "1 \\x00000000";

/// Serves `directory` until the container is stopped.
pub fn run(directory: &str) -> Result<()> {
    sys::block_signals().context("cannot block signals")?;
    fs::create_dir_all(CONTROL_PATH)?;
    mount("nfsd", CONTROL_PATH, "nfsd", MountFlags::empty(), None).context("cannot mount nfsd")?;

    let export = format!("{EXPORT_FLAGS} {NOBODY} {NOBODY} 0");
    for (cache, known, answer) in [
        ("auth.unix.ip", None, DOMAIN.into()),
        ("nfsd.export", Some(format!("{DOMAIN} {directory}")), export),
        (
            "nfsd.fh",
            Some(format!("{DOMAIN} {ROOT_FSID}")),
            directory.into(),
        ),
    ] {
        let path = format!("/proc/net/rpc/{cache}/channel");
        let channel = File::options()
            .read(true)
            .write(true)
            .open(&path)
            .context(path)?;
        thread::Builder::new().spawn(move || {
            loop {
                if let Err(error) = answer_upcall(&channel, known.as_deref(), &answer) {
                    eprintln!("{cache}: {error:#}");
                }
            }
        })?;
    }

    control("versions", "-2 -3")?;
    // No record of the last node's clients is kept, so none can reclaim a lock. This is the shortest grace period.
    control("nfsv4gracetime", "10")?;
    control(
        "portlist",
        &format!("tcp {}", rayos_init_protocol::NFS_PORT),
    )?;
    control("threads", THREAD_COUNT)?;
    println!("serving {directory}");

    // The freezer interrupts the wait.
    while !matches!(sys::wait_for_signal(), Ok(libc::SIGTERM)) {}
    control("threads", "0")
}

fn control(name: &str, value: &str) -> Result<()> {
    let written = fs::write(format!("{CONTROL_PATH}/{name}"), format!("{value}\n"));
    written.with_context(|| format!("cannot set {name}"))
}

/// Waits for a request of Linux, and answers it. Any other request than `known` gets a negative answer.
fn answer_upcall(mut channel: &File, known: Option<&str>, answer: &str) -> Result<()> {
    retry_on_intr(|| poll(&mut [PollFd::new(channel, PollFlags::IN)], None)).context("poll")?;
    let mut buffer = [0; 4096];
    let count = channel.read(&mut buffer)?;
    let request = String::from_utf8_lossy(&buffer[..count]);
    let request = request.trim_end();
    if request.is_empty() {
        return Ok(());
    }

    let answer = if known.is_none_or(|it| it == request) {
        answer
    } else {
        ""
    };
    Ok(channel.write_all(format!("{request} {NEVER} {answer}\n").as_bytes())?)
}
