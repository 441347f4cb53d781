//! Assembles the file system that a container sees.
//!
//! Its neighbours can change a volume at any moment, so what is in one is reached through descriptors, not paths.

use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, fchown, lchown, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result, bail, ensure};
use rayos_init_protocol::archive::{ArchiveOperation, ArchiveSpec, RootSpec};
use rayos_init_protocol::{ContainerSpec, LinuxOptions, MountSpec, TmpfsMount, VIRTUAL_DEVICES};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Mode, OFlags, RenameFlags, ResolveFlags, Timespec, Timestamps,
    XattrFlags, chmod, fstat, getxattr, makedev, mkdirat, mknodat, openat, openat2, renameat_with,
    setxattr, utimensat,
};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, OpenTreeFlags,
    UnmountFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen, mount, mount_bind,
    mount_remount, move_mount, open_tree, unmount,
};
use rustix::thread::UnshareFlags;

use crate::disk::{self, Disk, MountedVolume};
use crate::extract::extract;
use crate::mount_table::MountTable;
use crate::{docker_socket, lock, reaper, sys};

const DEVICES: [(&str, u32, u32); 6] = [
    ("/dev/null", 1, 3),
    ("/dev/zero", 1, 5),
    ("/dev/full", 1, 7),
    ("/dev/random", 1, 8),
    ("/dev/urandom", 1, 9),
    ("/dev/tty", 5, 0),
];
const MISC_MAJOR: u32 = 10;
/// A mount whose name ends like this is plainly meant to be a file.
const FILE_ENDINGS: &str = ".cfg .cnf .conf .crt .env .html .ini .js .json .key .lua .pem .php .properties .py .rb \
    .sh .sql .sql.gz .toml .txt .xml .yaml .yml Caddyfile Corefile";
const DEVICE_LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];
const CLONE_FLAGS: OpenTreeFlags = OpenTreeFlags::OPEN_TREE_CLONE
    .union(OpenTreeFlags::OPEN_TREE_CLOEXEC)
    .union(OpenTreeFlags::AT_EMPTY_PATH);
/// Marks a root disk that has its initial archives. Containers do not see this namespace.
const INITIALIZED: &str = "trusted.rayos.initialized";

/// Held during a copy from an image, so that no neighbour starts with half of it.
static COPYING: Mutex<()> = Mutex::new(());

enum MountSource<'a> {
    Detached { tree: OwnedFd, is_read_only: bool },
    Tmpfs(&'a TmpfsMount),
}

type Mount<'a> = (&'a Path, MountSource<'a>);

/// A mount whose source does not exist, and may have to be a file.
pub struct MissingFile {
    pub target: PathBuf,
    /// For a copy: a mount of the directory of `target` that stays writable.
    target_parent: Option<OwnedFd>,
    top: File,
    subpath: PathBuf,
    copy_command: Option<String>,
}

/// Makes the disk the root of the calling thread, so that no symbolic link leads out of it.
pub fn change_root(root: &Disk, is_retained: bool) -> Result<()> {
    sys::unshare(UnshareFlags::NEWNS).context("cannot create a mount namespace")?;
    root.mount_root(is_retained)?;
    // An initramfs cannot be pivoted, only covered. Unlike "/", "/.." leads to the covering mount.
    mount_bind(&root.mount_point, "/").context("cannot bind the root disk")?;
    rustix::process::chroot("/..").context("chroot")
}

/// Moves the calling thread into a new mount namespace for the container. Returns the container's Docker socket.
/// `shares` are from `network_mount::open_all`.
pub fn enter(spec: &ContainerSpec, shares: &[OwnedFd]) -> Result<Option<UnixListener>> {
    let root = Disk::plug(spec.root.slot)?;
    change_root(&root, spec.root.is_retained)?;
    let mounts = open_sources(spec, shares)?;
    unpack_initial_archives(&root, &spec.root)?;
    mount_system(&spec.options).context("cannot mount /dev, /proc and /sys")?;
    for (target, source) in &mounts {
        mount_at(target, source).with_context(|| format!("cannot mount {target:?}"))?;
    }
    for (index, (name, _)) in spec.secrets.iter().enumerate() {
        if name.starts_with('/') {
            bind_secret(index, name)
                .with_context(|| format!("cannot mount the secret at {name:?}"))?;
        }
    }
    let socket = spec
        .options
        .docker_socket
        .as_deref()
        .map(docker_socket::listen);
    let socket = socket
        .transpose()
        .context("cannot mount the Docker socket")?;
    make_directory(&Path::new("/").join(&spec.working_directory))
        .context("cannot create the working directory")?;
    protect_mounts(&mounts)?;
    // The image's /etc may be a link into a read-only mount.
    write_names(spec).context("cannot write to /etc")?;
    if let Some(zone) = &spec.time_zone {
        replace_file("/etc/localtime", &zone.file).context("cannot set the time zone")?;
        replace_file("/etc/timezone", format!("{}\n", zone.name))?;
    }
    // Many programs look for it to find out that they run in a container.
    replace_file("/.dockerenv", "").context("cannot create /.dockerenv")?;
    if spec.options.has_read_only_root {
        protect_root()?;
    }
    detach_inherited_mounts().context("cannot detach the init's mounts")?;
    Ok(socket)
}

/// Like `enter`, with only the root disk and the volumes. The working directory stays outside.
pub fn enter_files(spec: &ArchiveSpec) -> Result<Vec<MissingFile>> {
    let root = Disk::plug(spec.root.slot)?;
    change_root(&root, spec.root.is_retained)?;
    let (mut mounts, mut missing_files) =
        open_volumes(&spec.mounts, &|it| may_become_file(spec, it))?;
    unpack_initial_archives(&root, &spec.root)?;
    mounts.sort_by_key(|(target, _)| *target);
    for (target, source) in &mounts {
        mount_at(target, source).with_context(|| format!("cannot mount {target:?}"))?;
    }
    for file in &mut missing_files {
        let parent = file.target.parent().context("a mount point is the root")?;
        make_directory(parent).with_context(|| format!("cannot create {parent:?}"))?;
        file.target_parent = Some(open_tree(CWD, parent, CLONE_FLAGS).context("open_tree")?);
    }
    protect_mounts(&mounts)?;
    if spec.has_read_only_root {
        protect_root()?;
    }
    Ok(missing_files)
}

/// This precedes the mounts, because the volumes have their part already, and may have changed since.
fn unpack_initial_archives(root: &Disk, spec: &RootSpec) -> Result<()> {
    if !spec.is_retained {
        return Ok(());
    }
    let _lock = lock(&COPYING);
    if getxattr("/", INITIALIZED, &mut [0_u8; 1]).is_ok() {
        return Ok(());
    }
    let writes = root.watch_writes()?;
    for (destination, bytes) in &spec.initial_archives {
        make_directory(&Path::new("/").join(&destination.directory))
            .with_context(|| format!("cannot create {:?}", destination.directory))?;
        extract(
            bytes.as_slice().chain(io::repeat(0)),
            destination,
            &[],
            &MountTable::default(),
        )
        .context("cannot unpack what was copied before the first start")?;
        writes.sync()?;
    }
    setxattr("/", INITIALIZED, b"1", XattrFlags::empty()).context("setxattr of the root")
}

/// This comes late, because read-only mounts need their mount points, too.
fn protect_mounts(mounts: &[Mount]) -> Result<()> {
    for (target, source) in mounts {
        if let MountSource::Detached {
            tree,
            is_read_only: true,
        } = source
        {
            sys::make_mount_read_only(tree).with_context(|| format!("mount_setattr {target:?}"))?;
        }
    }
    Ok(())
}

/// The file system stays writable, or it could not be mounted for a copy.
fn protect_root() -> Result<()> {
    let top = File::open("/").context("cannot open the root")?;
    sys::make_mount_read_only(&top.into()).context("mount_setattr of the root")
}

/// An empty directory in place of a script such as `init.sh` makes the first start of a database fail halfway, and the
/// next start then skips the initialisation for good.
fn needs_file(mount: &MountSpec) -> bool {
    let target = Path::new(&mount.target);
    let names = [&mount.target, &mount.subpath].map(|it| it.rsplit('/').next().unwrap_or_default());
    let is_file_name = |name: &&str| FILE_ENDINGS.split_whitespace().any(|it| name.ends_with(it));
    let looks_like_file =
        mount.copy_command.is_some() && !target.is_dir() && names.iter().any(is_file_name);
    target.parent() == Some(Path::new("/run/secrets")) || target.is_file() || looks_like_file
}

/// Unless something shows that it is a directory, the archive decides what a missing source becomes.
fn may_become_file(spec: &ArchiveSpec, mount: &MountSpec) -> bool {
    let target = Path::new(&mount.target);
    let prefix = format!("{}/", target.display());
    let is_entered = match &spec.operation {
        ArchiveOperation::Stat(path) => path.starts_with(&prefix),
        ArchiveOperation::Put(put) => Path::new(&put.directory).starts_with(target),
        _ => false,
    };
    let has_inner_mount = spec.mounts.iter().any(|it| it.target.starts_with(&prefix));
    needs_file(mount) || !(target.is_dir() || is_entered || has_inner_mount)
}

/// A missing source becomes a directory, unless `is_for_file` holds for its mount.
fn open_volumes<'a>(
    specs: &'a [MountSpec],
    is_for_file: &dyn Fn(&MountSpec) -> bool,
) -> Result<(Vec<Mount<'a>>, Vec<MissingFile>)> {
    let mut mounts = Vec::new();
    let mut missing_files = Vec::new();
    let mut volumes = Vec::from_iter(specs);
    // A directory is no longer empty once a subpath has been created in it.
    volumes.sort_by_key(|it| it.subpath.len());
    for volume in volumes {
        let target = Path::new(&volume.target);
        ensure!(target.is_absolute(), "a mount point is relative");
        if is_for_file(volume)
            && let Some(file) = MissingFile::of(volume)?
        {
            missing_files.push(file);
            continue;
        }
        let tree = open_source(volume)
            .with_context(|| format!("cannot mount the volume at {target:?}"))?;
        let is_read_only = volume.is_read_only;
        mounts.push((target, MountSource::Detached { tree, is_read_only }));
    }
    Ok((mounts, missing_files))
}

impl MissingFile {
    fn of(spec: &MountSpec) -> Result<Option<Self>> {
        let target = PathBuf::from(&spec.target);
        if spec.subpath.is_empty() {
            return Ok(None);
        }
        let top =
            File::open(MountedVolume::open(spec.slot)?.path()).context("cannot open a volume")?;
        let subpath = PathBuf::from(&spec.subpath);
        let is_missing = matches!(open_entry(&top, subpath.as_os_str()), Err(Errno::NOENT));
        Ok(is_missing.then_some(Self {
            target,
            target_parent: None,
            top,
            subpath,
            copy_command: spec.copy_command.clone(),
        }))
    }

    /// Creates the source, and mounts it.
    pub fn create(&self, is_directory: bool) -> Result<()> {
        if !is_directory
            && let Some((parent, name)) = self.subpath.parent().zip(self.subpath.file_name())
        {
            let parent = open_or_create(&self.top, parent).context("mkdirat")?;
            create_if_missing(&parent, name, false)?;
        }
        if let Some((parent, name)) = self.target_parent.as_ref().zip(self.target.file_name()) {
            create_if_missing(parent, name, is_directory)?;
        }
        let source = open_or_create(&self.top, &self.subpath).context("openat2")?;
        let tree = open_tree(source, "", CLONE_FLAGS).context("open_tree")?;
        let is_read_only = false;
        mount_at(&self.target, &MountSource::Detached { tree, is_read_only })
    }
}

fn create_if_missing(parent: impl AsFd, name: &OsStr, is_directory: bool) -> Result<()> {
    let result = if is_directory {
        mkdirat(parent, name, 0o755.into())
    } else {
        mknodat(parent, name, FileType::RegularFile, 0o600.into(), 0)
    };
    match result {
        Err(Errno::EXIST) => Ok(()),
        result => result.with_context(|| format!("cannot create {name:?}")),
    }
}

/// Returns the targets with their sources, outer ones first.
fn open_sources<'a>(spec: &'a ContainerSpec, shares: &[OwnedFd]) -> Result<Vec<Mount<'a>>> {
    let detached = |tree, is_read_only| MountSource::Detached { tree, is_read_only };
    let (mut mounts, missing_files) = open_volumes(&spec.mounts, &needs_file)?;
    if let Some(file) = missing_files.first() {
        let MissingFile {
            target, subpath, ..
        } = file;
        let advice = file
            .copy_command
            .as_ref()
            .map(|it| format!("; copy it: {it}"));
        let advice = advice.unwrap_or_default();
        bail!("cannot mount {target:?}: the file {subpath:?} is missing{advice}");
    }
    for (share, tree) in spec.options.network_mounts.iter().zip(shares) {
        let tree = tree.try_clone()?;
        mounts.push((Path::new(&share.path), detached(tree, share.is_read_only())));
    }
    if spec.options.has_modules {
        let tree =
            open_tree(CWD, "lib/modules", CLONE_FLAGS).context("open_tree of the modules")?;
        mounts.push((Path::new("/lib/modules"), detached(tree, true)));
    }
    for tmpfs in &spec.options.tmpfs_mounts {
        mounts.push((Path::new(&tmpfs.path), MountSource::Tmpfs(tmpfs)));
    }
    if !spec.secrets.is_empty() {
        let tree = write_secrets(&spec.secrets).context("cannot write the secrets")?;
        mounts.push((Path::new("/run/secrets"), detached(tree, false)));
    }
    if spec.options.has_init {
        let tree = open_tree(CWD, "init", CLONE_FLAGS).context("open_tree of the init")?;
        mounts.push((Path::new(reaper::PATH), detached(tree, true)));
    }
    // Any other path would lead into the initramfs.
    ensure!(
        mounts.iter().all(|(it, _)| it.is_absolute()),
        "a mount point is relative"
    );
    mounts.sort_by_key(|(target, _)| *target);
    Ok(mounts)
}

fn open_source(spec: &MountSpec) -> Result<OwnedFd> {
    let volume = MountedVolume::open(spec.slot)?;
    let top = File::open(volume.path()).context("cannot open it")?;
    let source = match open_or_create(&top, Path::new(&spec.subpath)) {
        Err(Errno::LOOP) => bail!(
            "{:?} has a symbolic link; mount its target instead",
            spec.subpath
        ),
        result => result.with_context(|| format!("openat2 {:?}", spec.subpath))?,
    };
    let target = Path::new("/").join(&spec.target);
    if is_directory(&source)? {
        let has_original = !spec.is_nocopy && target.is_dir();
        let original = has_original.then(|| resolve_target(&target)).transpose()?;
        copy_up(original.as_deref(), &volume.disk, &source)
            .context("cannot copy the image's files")?;
    }
    open_tree(source, "", CLONE_FLAGS).context("open_tree")
}

/// Returns a detached mount of `subpath` below `top`.
pub fn clone_subpath(top: &Path, subpath: &str) -> Result<OwnedFd> {
    let top = File::open(top).context("cannot open it")?;
    let source = open_or_create(&top, Path::new(subpath));
    let source = source.with_context(|| format!("cannot open {subpath:?}"))?;
    open_tree(source, "", CLONE_FLAGS).context("open_tree")
}

/// Creates whatever is missing of `subpath` as directories.
fn open_or_create(top: &File, subpath: &Path) -> rustix::io::Result<OwnedFd> {
    let mut found = open_entry(top, OsStr::new("."))?;
    for name in subpath {
        found = match open_entry(&found, name) {
            Err(Errno::NOENT) => match mkdirat(&found, name, 0o755.into()) {
                Ok(()) | Err(Errno::EXIST) => open_entry(&found, name)?,
                Err(error) => return Err(error),
            },
            result => result?,
        };
    }
    Ok(found)
}

/// With a link, a container that has one directory of a volume could get any other at its next start.
fn open_entry(directory: impl AsFd, name: &OsStr) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    openat2(directory, name, flags, Mode::empty(), resolve)
}

fn is_directory(file: &OwnedFd) -> Result<bool> {
    let mode = fstat(file).context("fstat")?.st_mode;
    Ok(FileType::from_raw_mode(mode) == FileType::Directory)
}

fn resolve_target(target: &Path) -> Result<PathBuf> {
    let resolved = target.canonicalize().context("realpath")?;
    ensure!(resolved.parent().is_some(), "it would hide the image");
    Ok(resolved)
}

/// Fills `source` if it is empty. The copy is made out of any container's sight, and is durable before it is moved.
/// If a crash interrupts the move, the next user of `source` finishes it.
fn copy_up(original: Option<&Path>, disk: &Disk, source: &OwnedFd) -> Result<()> {
    let _lock = lock(&COPYING);
    let source = openat(source, ".", OFlags::CLOEXEC, Mode::empty()).context("openat")?;
    let source = File::from(source);
    let inode = source.metadata()?.ino();
    let complete = disk.mount_point.join(format!(".rayos-copy-{inode}"));

    if !complete.try_exists()? {
        // Two entries are `.` and `..`.
        let is_empty = Dir::read_from(&source)?.nth(2).is_none();
        let Some(original) = original.filter(|_| is_empty) else {
            return Ok(());
        };

        let partial = disk.mount_point.join(".rayos-partial");
        remove(&partial)?;
        let writes = disk.watch_writes()?;
        if let Err(error) = copy_tree(original, &partial) {
            // It may have filled the volume, and no user could delete it.
            remove(&partial)?;
            return Err(error.into());
        }
        writes.sync()?;
        fs::rename(&partial, &complete).context("rename")?;
    }

    let metadata = complete.metadata()?;
    fchown(&source, Some(metadata.uid()), Some(metadata.gid())).context("fchown")?;
    source.set_permissions(metadata.permissions())?;

    // The directory itself must stay, because a neighbour may have it mounted.
    for entry in fs::read_dir(&complete)? {
        let name = entry?.file_name();
        match renameat_with(
            CWD,
            complete.join(&name),
            &source,
            &name,
            RenameFlags::NOREPLACE,
        ) {
            Err(Errno::EXIST) => {}
            result => result.context("renameat2")?,
        }
    }

    remove(&complete)?;
    source.sync_all().context("fsync")
}

fn mount_at(target: &Path, source: &MountSource) -> Result<()> {
    match source {
        MountSource::Detached { tree, .. } => {
            if is_directory(tree)? {
                make_directory(target).context("the source is a directory, or was missing")?;
            } else {
                // An earlier run may have mounted a directory here, because the source was missing.
                let _ = fs::remove_dir(target);
                make_file(target).context("the source is a file")?;
            }
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            move_mount(tree, "", CWD, resolve_target(target)?, flags).context("move_mount")
        }
        MountSource::Tmpfs(tmpfs) => {
            // As with runc, a tmpfs has the mode of the directory that it covers, unless a later option sets one.
            let mode = target.metadata().map_or(0o1777, |it| it.mode() & 0o7777);
            make_directory(target)?;
            let mut options = vec![format!("mode={mode:o}")];
            options.extend_from_slice(&tmpfs.options);
            let options = CString::new(options.join(","))?;
            let flags = MountFlags::from_bits_retain(tmpfs.flags);
            Ok(mount("tmpfs", target, "tmpfs", flags, options.as_c_str())?)
        }
    }
}

pub fn make_file(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), make_directory)?;
    let flags = OFlags::CREATE | OFlags::NONBLOCK | OFlags::CLOEXEC;
    openat(CWD, path, flags, 0o644.into())?;
    Ok(())
}

/// The new namespace began as a copy of the init's, with the volumes of all neighbours.
fn detach_inherited_mounts() -> io::Result<()> {
    for entry in fs::read_dir(disk::MOUNT_POINTS)?.chain(fs::read_dir(".")?) {
        match unmount(entry?.path(), UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            // Nothing is mounted there.
            Err(Errno::INVAL | Errno::NOENT) => {}
            result => result?,
        }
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

fn mount_system(options: &LinuxOptions) -> Result<()> {
    // A link into a volume could be changed between a mount and its restriction.
    for path in ["/dev", "/proc"] {
        ensure!(!Path::new(path).is_symlink(), "{path} is a symbolic link");
    }

    let shm_options = CString::new(format!("size={}", options.shm_bytes))?;
    for (kind, path, data) in [
        ("tmpfs", "/dev", c"mode=755"),
        ("devpts", "/dev/pts", c"ptmxmode=666,mode=620,gid=5"),
        ("tmpfs", "/dev/shm", shm_options.as_c_str()),
        ("mqueue", "/dev/mqueue", c""),
    ] {
        make_directory(Path::new(path))?;
        mount(kind, path, kind, MountFlags::NOSUID, data)?;
    }

    make_directory(Path::new("/sys"))?;
    mount("sysfs", "/sys", "sysfs", sys::system_flags(options), None)?;

    // Linux loads the driver of a virtual device when the device is first opened.
    let mut devices = Vec::from(DEVICES);
    for (path, minor) in VIRTUAL_DEVICES {
        if options.has_all_privileges || options.devices.iter().any(|it| it == path) {
            devices.push((path, MISC_MAJOR, minor));
        }
    }
    for (path, major, minor) in devices {
        Path::new(path).parent().map_or(Ok(()), make_directory)?;
        mknodat(
            CWD,
            path,
            FileType::CharacterDevice,
            Mode::empty(),
            makedev(major, minor),
        )?;
        chmod(path, 0o666.into())?;
        mount_bind(path, path).with_context(|| format!("cannot bind {path}"))?;
    }

    // Those devices are now mounts of their own. Any that the container creates, such as a disk, cannot be opened.
    if !options.has_all_privileges {
        for path in ["/dev", "/dev/shm"] {
            let flags = MountFlags::BIND | MountFlags::NOSUID | MountFlags::NODEV;
            mount_remount(path, flags, "").with_context(|| format!("cannot remount {path}"))?;
        }
    }

    for (name, target) in DEVICE_LINKS {
        symlink(target, format!("/dev/{name}"))?;
    }
    Ok(make_directory(Path::new("/proc"))?)
}

fn write_names(spec: &ContainerSpec) -> io::Result<()> {
    let hostname = &spec.hostname;
    rustix::system::sethostname(hostname.as_bytes())?;
    make_directory(Path::new("/etc"))?;
    let own = Ipv4Addr::from(spec.network.address);
    let gateway = Ipv4Addr::from(spec.network.gateway);
    let mut hosts = format!("127.0.0.1 localhost\n::1 localhost\n{own} {hostname}\n");
    for (name, address) in &spec.options.hosts {
        hosts += &format!("{} {name}\n", address.unwrap_or(gateway.into()));
    }

    let mut resolver = format!("nameserver {gateway}\n");
    for (key, words) in [
        ("search", &spec.options.dns_search),
        ("options", &spec.options.dns_options),
    ] {
        if !words.is_empty() {
            resolver += &format!("{key} {}\n", words.join(" "));
        }
    }

    for (path, text) in [
        ("/etc/hostname", format!("{hostname}\n")),
        ("/etc/hosts", hosts),
        ("/etc/resolv.conf", resolver),
    ] {
        replace_file(path, text)?;
    }
    Ok(())
}

/// Does not follow a symbolic link at `path`, and leaves a file alone that is mounted there or read-only.
fn replace_file(path: &str, contents: impl AsRef<[u8]>) -> io::Result<()> {
    match remove(Path::new(path)) {
        Ok(()) => File::create_new(path)?.write_all(contents.as_ref()),
        Err(error) if error.kind() == ErrorKind::ResourceBusy => Ok(()),
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => Ok(()),
        Err(error) => Err(error),
    }
}

/// A secret with an absolute path is in the tmpfs too, so that it reaches no disk.
fn secret_file(index: usize, name: &str) -> String {
    if name.starts_with('/') {
        return format!(".target-{index}");
    }
    name.into()
}

/// Linux 6.1 cannot bind a file of a detached mount, so `/run/secrets` must be mounted by now.
fn bind_secret(index: usize, name: &str) -> Result<()> {
    let source = Path::new("/run/secrets").join(secret_file(index, name));
    make_file(Path::new(name)).context("cannot create the mount point")?;
    mount_bind(source, name).context("mount")
}

/// Returns a tmpfs that is not mounted anywhere yet.
fn write_secrets(secrets: &[(String, Vec<u8>)]) -> Result<OwnedFd> {
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC).context("fsopen")?;
    fsconfig_set_string(&context, "mode", "755").context("fsconfig")?;
    fsconfig_create(&context).context("fsconfig")?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    let tree = fsmount(context, FsMountFlags::FSMOUNT_CLOEXEC, attributes).context("fsmount")?;
    for (index, (name, value)) in secrets.iter().enumerate() {
        let name = secret_file(index, name);
        let flags = OFlags::CREATE | OFlags::TRUNC | OFlags::WRONLY | OFlags::CLOEXEC;
        let file = openat(&tree, name, flags, 0o644.into()).context("openat")?;
        File::from(file).write_all(value)?;
    }
    Ok(tree)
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
