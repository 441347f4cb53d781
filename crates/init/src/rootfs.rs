//! Assembles the file system that the container sees.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rayos_oci::{ContainerSpec, TmpfsMount};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, Timespec, Timestamps, chmod, makedev, mknodat, syncfs, utimensat,
};
use rustix::mount::{MountFlags, mount, mount_bind};
use rustix::thread::UnshareFlags;

use crate::intercept::{INIT_ADDRESS, OWN_V4};
use crate::{disk, sys};

const DEVICES: [(&str, u32, u32); 6] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];
const DEVICE_LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];
/// The directory of a volume that the container gets, which keeps `lost+found` out of sight.
const DATA: &str = "data";

enum MountSource<'a> {
    Disk(usize),
    Tmpfs(&'a TmpfsMount),
}

/// Makes the root disk the root of the calling thread, so that no symbolic link leads out of it.
pub fn change_root() -> Result<()> {
    disk::mount(disk::ROOT)?;
    sys::unshare(UnshareFlags::NEWNS)?;
    // An initramfs cannot be pivoted, only covered. Unlike "/", "/.." leads to the covering mount.
    mount_bind(disk::mount_point(disk::ROOT), "/")?;
    Ok(rustix::process::chroot("/..")?)
}

/// Moves the calling thread into the container's mount namespace.
pub fn enter(spec: &ContainerSpec) -> Result<()> {
    for slot in 0..=spec.volumes.len() {
        crate::hotplug::plug(slot)?;
    }
    let mut volumes = Vec::from_iter(
        spec.volumes
            .iter()
            .map(|it| Path::new("/").join(it))
            .zip(1..),
    );
    // Outer mount points come first.
    volumes.sort();
    let for_each_volume = |step: fn(&Path, usize) -> Result<()>| {
        volumes.iter().try_for_each(|(path, index)| {
            step(path, *index).with_context(|| format!("cannot mount the volume at {path:?}"))
        })
    };
    for_each_volume(|_, index| disk::format_if_blank(index))?;
    change_root()?;
    for_each_volume(prepare_volume)?;
    mount_system(spec.options.shm_bytes).context("cannot mount /dev, /proc and /sys")?;
    mount_volumes_and_tmpfs(spec)?;
    write_names(spec).context("cannot write to /etc")?;
    if spec.options.has_node_time_zone {
        write_time_zone().context("cannot set the time zone")?;
    }
    write_secrets(&spec.secrets).context("cannot write to /run/secrets")?;
    make_directory(&Path::new("/").join(&spec.working_directory))
        .context("cannot create the working directory")?;
    // This comes last, because read-only disks need their mount points, too.
    for index in 1..=volumes.len() {
        if spec.read_only_disks.contains(&index) {
            disk::close(index)?;
        } else {
            disk::share(index)?;
        }
    }
    if spec.options.has_read_only_root {
        disk::close(disk::ROOT)?;
    }
    Ok(())
}

fn mount_volumes_and_tmpfs(spec: &ContainerSpec) -> Result<()> {
    let mut mounts = Vec::new();
    for (path, index) in spec.volumes.iter().zip(1..) {
        mounts.push((Path::new(path), MountSource::Disk(index)));
    }
    for tmpfs in &spec.options.tmpfs_mounts {
        mounts.push((Path::new(&tmpfs.path), MountSource::Tmpfs(tmpfs)));
    }
    // Either kind may be inside the other.
    mounts.sort_by_key(|(path, _)| *path);
    for (path, source) in mounts {
        mount_at(path, source).with_context(|| format!("cannot mount {path:?}"))?;
    }
    Ok(())
}

fn mount_at(path: &Path, source: MountSource) -> Result<()> {
    // As with runc, a tmpfs has the mode of the directory that it covers, unless a later option sets one.
    let mode = path.metadata().map_or(0o1777, |it| it.mode() & 0o7777);
    make_directory(path)?;
    match source {
        MountSource::Disk(index) => mount_bind(disk::mount_point(index).join(DATA), path)?,
        MountSource::Tmpfs(tmpfs) => {
            let mut options = vec![format!("mode={mode:o}")];
            options.extend_from_slice(&tmpfs.options);
            let options = CString::new(options.join(","))?;
            let flags = MountFlags::from_bits_retain(tmpfs.flags);
            mount("tmpfs", path, "tmpfs", flags, options.as_c_str())?;
        }
    }
    Ok(())
}

/// Mounts a volume. A new one gets a copy of its mount point, atomically.
fn prepare_volume(path: &Path, index: usize) -> Result<()> {
    make_directory(path)?;
    let source = path.canonicalize()?;
    let top = disk::mount_point(index);
    ensure!(source.parent().is_some(), "it would hide the image");
    disk::mount(index)?;
    if !top.join(DATA).try_exists()? {
        let partial = top.join(".rayos-partial");
        let volume = File::open(&top)?;
        remove(&partial)?;
        copy_tree(&source, &partial)?;
        syncfs(&volume)?;
        fs::rename(partial, top.join(DATA))?;
        volume.sync_all()?;
    }
    Ok(())
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    match FileType::from_raw_mode(metadata.mode()) {
        FileType::Directory => {
            fs::create_dir(to)?;
            for entry in fs::read_dir(from)? {
                let name = entry?.file_name();
                copy_tree(&from.join(&name), &to.join(&name))?;
            }
        }
        FileType::RegularFile => drop(fs::copy(from, to)?),
        FileType::Symlink => symlink(from.read_link()?, to)?,
        kind => mknodat(CWD, to, kind, Mode::empty(), metadata.rdev())?,
    }
    lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    if !metadata.is_symlink() {
        fs::set_permissions(to, metadata.permissions())?;
    }
    set_time(to, metadata.mtime())
}

fn mount_system(shm_bytes: u64) -> io::Result<()> {
    let shm_options = CString::new(format!("size={shm_bytes}"))?;
    for (kind, path, options) in [
        ("tmpfs", "/dev", c"mode=755"),
        ("devpts", "/dev/pts", c"ptmxmode=666,mode=620,gid=5"),
        ("tmpfs", "/dev/shm", shm_options.as_c_str()),
    ] {
        make_directory(Path::new(path))?;
        mount(kind, path, kind, MountFlags::NOSUID, options)?;
    }
    make_directory(Path::new("/sys"))?;
    mount(
        "sysfs",
        "/sys",
        "sysfs",
        MountFlags::NOSUID | MountFlags::RDONLY,
        None,
    )?;
    for (name, major, minor) in DEVICES {
        let path = format!("/dev/{name}");
        let number = makedev(major, minor);
        mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), number)?;
        chmod(path, 0o666.into())?;
    }
    for (name, target) in DEVICE_LINKS {
        symlink(target, format!("/dev/{name}"))?;
    }
    make_directory(Path::new("/proc"))
}

fn write_names(spec: &ContainerSpec) -> io::Result<()> {
    let hostname = &spec.hostname;
    rustix::system::sethostname(hostname.as_bytes())?;
    make_directory(Path::new("/etc"))?;
    let mut hosts = format!("127.0.0.1 localhost\n::1 localhost\n{OWN_V4} {hostname}\n");
    for (name, address) in &spec.options.hosts {
        hosts += &format!("{address} {name}\n");
    }
    for (path, text) in [
        ("/etc/hostname", format!("{hostname}\n")),
        ("/etc/hosts", hosts),
        ("/etc/resolv.conf", format!("nameserver {INIT_ADDRESS}\n")),
    ] {
        replace_file(path, text)?;
    }
    Ok(())
}

/// A node's time zone is UTC.
fn write_time_zone() -> io::Result<()> {
    // One local time type and no transitions, for versions 1 and 2 alike (RFC 8536).
    let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes);
    let block = [
        &b"TZif2"[..],
        &[0; 15],
        counts.as_flattened(),
        &[0; 6],
        b"UTC\0",
    ]
    .concat();
    replace_file("/etc/localtime", [&block[..], &block, b"\nUTC0\n"].concat())?;
    replace_file("/etc/timezone", "Etc/UTC\n")
}

/// Does not follow a symbolic link at `path`.
fn replace_file(path: &str, contents: impl AsRef<[u8]>) -> io::Result<()> {
    remove(Path::new(path))?;
    fs::write(path, contents)
}

fn write_secrets(secrets: &[(String, Vec<u8>)]) -> io::Result<()> {
    let directory = Path::new("/run/secrets");
    if !secrets.is_empty() {
        make_directory(directory)?;
        mount("tmpfs", directory, "tmpfs", MountFlags::NOSUID, c"mode=755")?;
    }
    secrets
        .iter()
        .try_for_each(|(name, value)| fs::write(directory.join(name), value))
}

/// Like `create_dir_all`, but also creates the targets of dangling symbolic links.
pub fn make_directory(path: &Path) -> io::Result<()> {
    match (path.metadata(), path.parent()) {
        (Err(error), Some(parent)) if error.kind() == ErrorKind::NotFound => {
            make_directory(parent)?;
            match path.read_link() {
                Ok(target) => make_directory(&parent.join(target)),
                Err(_) => fs::create_dir_all(path),
            }
        }
        (metadata, _) => {
            if metadata?.is_dir() {
                Ok(())
            } else {
                Err(ErrorKind::NotADirectory.into())
            }
        }
    }
}

/// Removes whatever is at `path`, if anything.
pub fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => Ok(()),
        ErrorKind::IsADirectory => fs::remove_dir_all(path),
        _ => Err(error),
    })
}

pub fn set_time(path: &Path, tv_sec: i64) -> io::Result<()> {
    let time = Timespec { tv_sec, tv_nsec: 0 };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
