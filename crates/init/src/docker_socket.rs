//! A container's Docker socket, whose clients are relayed to the node.
//!
//! The node opens the stream for each client, so it knows whose client that is without trusting the init.

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::thread;

use anyhow::{Context, Result};
use rayos_init_protocol::Event;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::mount::mount_bind;

use crate::stream::NodeStream;
use crate::{container, rootfs};

/// The socket is created in the tmpfs at `/dev`, because the root disk may be read-only and would keep a stale socket.
const PATH: &str = "/dev/.docker.sock";

/// Creates the socket, in the root directory of the calling thread.
pub fn listen(target: &str) -> Result<UnixListener> {
    let listener = UnixListener::bind(PATH).context("bind")?;
    listener.set_nonblocking(true)?;
    // On a Docker host, a user other than root needs the host's group `docker`. There is no such group here.
    fs::set_permissions(PATH, Permissions::from_mode(0o666))?;
    rootfs::make_file(Path::new(target)).context("cannot create the mount point")?;
    mount_bind(PATH, target).context("mount")?;
    Ok(listener)
}

/// Waits for one client, and copies bytes until both sides have finished.
pub fn relay(stream: &NodeStream, id: u32) -> Result<()> {
    let listener = container::find(id)?.docker_socket()?;
    let Some(client) = accept(&listener, stream)? else {
        return Ok(());
    };
    drop(listener);
    stream.send(&Event::Started)?;

    // From here on the stream has no messages, so an error only ends the connection.
    thread::scope(|scope| {
        let requests = thread::Builder::new().spawn_scoped(scope, || {
            let _ = copy(&client, &stream.0);
            let _ = rustix::net::shutdown(&stream.0, rustix::net::Shutdown::Write);
        });
        if requests.is_ok() {
            let _ = copy(&stream.0, &client);
        }
        let _ = client.shutdown(Shutdown::Both);
    });
    Ok(())
}

/// Returns `None` if the node gives up first, as it does when the container ends.
fn accept(listener: &UnixListener, stream: &NodeStream) -> Result<Option<UnixStream>> {
    let node: &File = &stream.0;
    loop {
        let mut fds = [
            PollFd::new(listener, PollFlags::IN),
            PollFd::new(node, PollFlags::IN),
        ];
        retry_on_intr(|| poll(&mut fds, None)).context("poll")?;
        if !fds[1].revents().is_empty() {
            return Ok(None);
        }
        match listener.accept() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            accepted => return Ok(Some(accepted.context("accept")?.0)),
        }
    }
}

/// Unlike `io::copy`, this does not use splice(2), which holds a socket's lock while it waits.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; 32 << 10];
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(()),
            count => to.write_all(&buffer[..count])?,
        }
    }
}
