//! Mounts NFS and CIFS shares, through the network of the container that uses them.

use std::fs::{self, File};
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rayos_init_protocol::{ContainerSpec, NetworkMount};
use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, UnmountFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount, unmount,
};
use rustix::process::{Pid, fchdir};
use rustix::thread::UnshareFlags;

use crate::stream::NodeStream;
use crate::{BUSYBOX, rootfs, spawn, sys};

const STAGING_PATH: &str = "/share";
/// After a power cut, the server may start later than its clients. mount.nfs(8) waits for as long.
const SERVER_TIMEOUT: Duration = Duration::from_secs(120);
/// A probe that has not ended when the next is due has failed.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a mount that waits for its server looks whether the node has cancelled the start.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The mounts of a container's shares.
pub struct Shares {
    pub trees: Vec<OwnedFd>,
    /// The init's `/proc/self/fd`. Its links lead to the mounts without a lookup, which could wait for a server.
    descriptors: File,
}

impl Shares {
    /// Takes the shares out of the container's mount namespace. This needs no server, because `trees` still refers to
    /// them. Otherwise the namespace might end after `close_all`, and its disks would be released only after the shares.
    pub fn detach(&self) {
        self.unmount_all(UnmountFlags::DETACH);
    }

    /// Makes the pending requests to the servers fail. The shares stay mounted, because `trees` keeps them busy.
    ///
    /// Containers share an NFS superblock only if they share a network namespace, so only a pod's members notice.
    pub fn abort_requests(&self) {
        self.unmount_all(UnmountFlags::FORCE);
    }

    /// The calling thread must be in the container's mount namespace. It loses its working directory.
    fn unmount_all(&self, flags: UnmountFlags) {
        if fchdir(&self.descriptors).is_err() {
            return;
        }
        for tree in &self.trees {
            // An inner mount may have gone with the outer one.
            let _ = unmount(tree.as_raw_fd().to_string(), flags);
        }
    }
}

/// Makes a detached mount for each of the container's shares. The calling thread must be in the container's network
/// and UTS namespaces, but still have the init's root, so that no file of the image takes part in resolving names.
pub fn open_all(spec: &ContainerSpec, stream: &NodeStream) -> Result<Option<Shares>> {
    let mounts = &spec.options.network_mounts;
    if mounts.is_empty() {
        return Ok(None);
    }

    let descriptors = File::open("/proc/self/fd").context("cannot open /proc/self/fd")?;
    sys::unshare(UnshareFlags::NEWNS).context("cannot create a mount namespace")?;
    fs::create_dir_all(STAGING_PATH)?;
    fs::create_dir_all("/etc")?;
    let gateway = Ipv4Addr::from(spec.network.gateway);
    if !Path::new("/etc/resolv.conf").exists() {
        fs::write("/etc/resolv.conf", format!("nameserver {gateway}\n"))?;
    }

    // An NFS 4 server tells its clients apart by their host names, and all containers of a node have one address.
    let mut random = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    let name = format!("rayos-{:016x}", u64::from_le_bytes(random));
    rustix::system::sethostname(name.as_bytes())?;

    let trees = mounts.iter().map(|mount| {
        open(mount, stream)
            .with_context(|| format!("cannot mount {} at {:?}", mount.device, mount.path))
    });
    let trees = trees.collect::<Result<_>>()?;
    Ok(Some(Shares { trees, descriptors }))
}

fn open(mount: &NetworkMount, stream: &NodeStream) -> Result<OwnedFd> {
    let deadline = Instant::now() + SERVER_TIMEOUT;
    let whole = loop {
        match connect_unless_cancelled(mount, stream) {
            Err(error) if is_server_down(&error) && Instant::now() < deadline => {
                thread::sleep(RETRY_INTERVAL)
            }
            result => break result?,
        }
    };

    // Linux 6.1 cannot bind a directory of a detached mount.
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    move_mount(whole, "", CWD, STAGING_PATH, flags).context("move_mount")?;
    let tree = rootfs::clone_subpath(Path::new(STAGING_PATH), &mount.subdirectory());
    unmount(STAGING_PATH, UnmountFlags::DETACH).context("umount")?;
    tree
}

/// Linux waits for a silent server for minutes, so another thread makes the attempt, and may be left behind. Until the
/// container has its mounts, the node sends nothing but `Kill`.
fn connect_unless_cancelled(mount: &NetworkMount, stream: &NodeStream) -> Result<OwnedFd> {
    let (sender, receiver) = mpsc::channel();
    let mount = mount.clone();
    spawn(move || {
        // Nobody receives the result if the start was cancelled.
        let _ = sender.send(connect(&mount));
        Ok(())
    });

    loop {
        ensure!(!stream.has_input()?, "the start was cancelled");
        match receiver.recv_timeout(CANCEL_CHECK_INTERVAL) {
            Ok(result) => return result,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => bail!("cannot start a thread"),
        }
    }
}

/// Ends the sessions with the servers, by closing the last references to the mounts. That takes minutes if a server is
/// down, so another thread does it. The calling thread must not be in the container's mount namespace, which the other
/// thread would keep alive, and with it the mounts of the container's disks.
pub fn close_all(shares: Arc<Shares>, timeout: Duration) {
    let (sender, receiver) = mpsc::channel::<()>();
    spawn(move || {
        drop(shares);
        drop(sender);
        Ok(())
    });
    let _ = receiver.recv_timeout(timeout);
}

fn is_server_down(error: &anyhow::Error) -> bool {
    let errors = [
        Errno::CONNREFUSED,
        Errno::CONNRESET,
        Errno::HOSTUNREACH,
        Errno::INPROGRESS,
        Errno::TIMEDOUT,
    ];
    error.downcast_ref().is_some_and(|it| errors.contains(it))
}

/// Returns a detached mount of the whole share.
fn connect(mount: &NetworkMount) -> Result<OwnedFd> {
    let host = mount.host().context("it names no server")?;
    let addresses = (host, 0).to_socket_addrs();
    let address = addresses
        .ok()
        .and_then(|mut it| it.find(SocketAddr::is_ipv4));
    let address = address.with_context(|| format!("{host} has no IPv4 address"))?;

    let context =
        fsopen(mount.file_system.name(), FsOpenFlags::FSOPEN_CLOEXEC).context("fsopen")?;
    for (key, value) in mount.driver_options(&address.ip().to_string()) {
        let result = match value {
            Some(value) => fsconfig_set_string(&context, key, value),
            None => fsconfig_set_flag(&context, key),
        };
        result.map_err(|_| anyhow!("invalid option {key}"))?;
    }
    fsconfig_create(&context)?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NODEV;
    fsmount(context, FsMountFlags::FSMOUNT_CLOEXEC, attributes).context("fsmount")
}

/// Finds out whether the servers of a container's shares answer. A request to an NFS server that is gone waits for ever,
/// so it is made by a process, which can be killed.
#[derive(Default)]
pub struct ShareProbe {
    process: Option<Child>,
    started_at: Option<Instant>,
    has_failed: bool,
}

impl ShareProbe {
    /// Returns whether the last probe has failed. `pid` is a process of the container.
    pub fn step(&mut self, pid: Pid, mounts: &[NetworkMount]) -> bool {
        if let Some(Ok(Some(status))) = self.process.as_mut().map(Child::try_wait) {
            self.has_failed = !status.success();
            self.process = None;
        }
        if mounts.is_empty()
            || self
                .started_at
                .is_some_and(|it| it.elapsed() < PROBE_INTERVAL)
        {
            return self.has_failed;
        }

        self.has_failed |= self.process.is_some();
        self.stop();
        let paths = mounts
            .iter()
            .map(|it| format!("/proc/{}/root{}", pid.as_raw_nonzero(), it.path));
        let mut command = Command::new(BUSYBOX);
        command
            .args(["stat", "-f"])
            .args(paths)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        self.process = command.spawn().ok();
        self.started_at = Some(Instant::now());
        self.has_failed
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for ShareProbe {
    fn drop(&mut self) {
        self.stop();
    }
}
