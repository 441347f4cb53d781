//! The system calls for which rustix has no safe wrapper.

use std::ffi::{CStr, c_int};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use rayos_init_protocol::{LinuxOptions, Ulimit, UnixUser};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, RawDir, statat};
use rustix::mount::{MountFlags, mount, mount_bind, mount_remount};
use rustix::net::{AddressFamily, SocketFlags, SocketType, listen, socket_with};
use rustix::process::{Gid, Uid};
use rustix::stdio::stdin;
use rustix::thread::{self, CapabilitySet, UnshareFlags};

/// Through `kernel.core_pattern`, root would get all capabilities back. The others also act on the whole sandbox.
const READ_ONLY_PATHS: [&CStr; 3] = [c"/proc/sys", c"/proc/sysrq-trigger", c"/proc/irq"];
const ALL_SIGNALS: u64 = u64::MAX;

type AddressCall = unsafe extern "C" fn(c_int, *const libc::sockaddr, u32) -> c_int;

fn check(result: c_int) -> io::Result<c_int> {
    match result {
        ..0 => Err(io::Error::last_os_error()),
        _ => Ok(result),
    }
}

fn vsock(call: AddressCall, cid: u32) -> io::Result<OwnedFd> {
    let socket = socket_with(
        AddressFamily::VSOCK,
        SocketType::STREAM,
        SocketFlags::CLOEXEC,
        None,
    )?;
    let address = libc::sockaddr_vm {
        svm_family: libc::AF_VSOCK as u16,
        svm_reserved1: 0,
        svm_port: rayos_init_protocol::PORT,
        svm_cid: cid,
        svm_zero: [0; 4],
    };

    // The default of 2 s is too short for a sandbox that is paused or has a small share of a core.
    const CONNECT_TIMEOUT: c_int = 6;
    let fd = socket.as_raw_fd();
    let timeval = [60_i64, 0];
    // SAFETY: both calls only read their argument, which has the given size.
    unsafe {
        check(libc::setsockopt(
            fd,
            libc::AF_VSOCK,
            CONNECT_TIMEOUT,
            timeval.as_ptr().cast(),
            16,
        ))?;
        check(call(
            fd,
            (&raw const address).cast(),
            size_of_val(&address) as u32,
        ))?;
    }
    Ok(socket)
}

/// Moves the wall clock gradually, by less than a second. This replaces what is left of an earlier call.
pub fn slew_clock(micros: i64) -> io::Result<()> {
    let delta = libc::timeval {
        tv_sec: 0,
        tv_usec: micros,
    };
    // SAFETY: the call only reads `delta`, and accepts a null pointer for its result.
    check(unsafe { libc::adjtime(&raw const delta, std::ptr::null_mut()) }).map(drop)
}

pub fn listen_vsock() -> io::Result<OwnedFd> {
    let socket = vsock(libc::bind, libc::VMADDR_CID_ANY)?;
    listen(&socket, libc::SOMAXCONN)?;
    Ok(socket)
}

pub fn connect_vsock() -> io::Result<OwnedFd> {
    vsock(libc::connect, libc::VMADDR_CID_HOST)
}

/// Makes all further random numbers depend on `seed`.
pub fn reseed(seed: [u8; 32]) -> io::Result<()> {
    // From linux/random.h.
    const RNDADDENTROPY: libc::Ioctl = 0x4008_5203;
    const RNDRESEEDCRNG: libc::Ioctl = 0x5207;
    let bytes = seed.len() as c_int;
    let bits = 8 * bytes;
    let pool_info = [&bits.to_ne_bytes()[..], &bytes.to_ne_bytes(), &seed].concat();
    let device = std::fs::File::open("/dev/urandom")?;
    // SAFETY: the first call only reads `pool_info`, which states its own size. The second accesses no memory.
    unsafe {
        check(libc::ioctl(
            device.as_raw_fd(),
            RNDADDENTROPY,
            pool_info.as_ptr(),
        ))?;
        check(libc::ioctl(device.as_raw_fd(), RNDRESEEDCRNG, 0_usize))?;
    }
    Ok(())
}

/// Gives the calling thread its own root directory, and the namespaces in `flags`.
pub fn unshare(flags: UnshareFlags) -> io::Result<()> {
    // SAFETY: the threads keep sharing their file descriptors.
    Ok(unsafe { thread::unshare_unsafe((flags | UnshareFlags::FS) - UnshareFlags::FILES) }?)
}

/// Sends any signal, also a real-time one, unless the process has ended.
pub fn send_signal(pidfd: &OwnedFd, signal: c_int) {
    // SAFETY: without a `siginfo_t`, the call accesses no memory.
    unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_raw_fd(),
            signal,
            0_usize,
            0,
        )
    };
}

fn set_signal_mask(mask: u64) -> io::Result<()> {
    // SAFETY: the call only reads `mask`, which has the given size.
    let result = unsafe {
        libc::syscall(
            libc::SYS_rt_sigprocmask,
            libc::SIG_SETMASK,
            &raw const mask,
            0_usize,
            size_of_val(&mask),
        )
    };
    check(result as c_int).map(drop)
}

pub fn block_signals_except_in(command: &mut Command) -> io::Result<()> {
    // SAFETY: the closure only makes a system call.
    unsafe { command.pre_exec(|| set_signal_mask(0)) };
    block_signals()
}

pub fn block_signals() -> io::Result<()> {
    set_signal_mask(ALL_SIGNALS)
}

pub fn wait_for_signal() -> io::Result<c_int> {
    let mask = ALL_SIGNALS;
    // SAFETY: without a `siginfo_t` and a timeout, the call only reads `mask`, which has the given size.
    let result = unsafe {
        libc::syscall(
            libc::SYS_rt_sigtimedwait,
            &raw const mask,
            0_usize,
            0_usize,
            size_of_val(&mask),
        )
    };
    check(result as c_int)
}

/// Changes neither the file system nor the mounts below this one.
pub fn make_mount_read_only(mount: &OwnedFd) -> io::Result<()> {
    let attributes = [libc::MOUNT_ATTR_RDONLY, 0, 0, 0];
    // SAFETY: the call only reads the path, and a `mount_attr` of the given size.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    };
    check(result as c_int).map(drop)
}

/// Filters the system calls of the calling thread, and of its future children.
pub fn set_seccomp_filter(code: &[libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: code.len() as u16,
        filter: code.as_ptr().cast_mut(),
    };
    // SAFETY: the call only reads `program` and `code`.
    let result = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            0,
            &raw const program,
        )
    };
    check(result as c_int).map(drop)
}

fn set_ulimit(ulimit: &Ulimit) -> io::Result<()> {
    let limit = libc::rlimit {
        rlim_cur: ulimit.soft,
        rlim_max: ulimit.hard,
    };
    // SAFETY: the call only reads `limit`.
    check(unsafe { libc::setrlimit(ulimit.resource, &limit) }).map(drop)
}

/// Closes the init's files and directories in a child. `O_CLOEXEC` acts too late: a program or its interpreter could be
/// a path through `/proc/self/fd` (CVE-2024-21626).
fn close_files() -> io::Result<()> {
    let directory = rustix::fs::open(c"/proc/self/fd", OFlags::CLOEXEC, Mode::empty())?;
    let mut buffer = [MaybeUninit::uninit(); 1024];
    let mut entries = RawDir::new(&directory, &mut buffer);
    while let Some(entry) = entries.next() {
        let entry = entry?;
        let name = entry.file_name();
        let Ok(fd) = name.to_str().unwrap_or_default().parse::<c_int>() else {
            continue;
        };
        let kind = FileType::from_raw_mode(statat(&directory, name, AtFlags::empty())?.st_mode);
        if fd != directory.as_raw_fd()
            && matches!(kind, FileType::Directory | FileType::RegularFile)
        {
            // SAFETY: the child runs a program or exits, without using or dropping the descriptor's owner.
            unsafe { libc::close(fd) };
        }
    }
    Ok(())
}

/// The flags for the mounts of sysfs and of the cgroups.
pub const fn system_flags(options: &LinuxOptions) -> MountFlags {
    if options.has_all_privileges {
        MountFlags::NOSUID
    } else {
        MountFlags::NOSUID.union(MountFlags::RDONLY)
    }
}

/// Makes the command run as `user` in `cgroup` and in a new session. Only a member of a PID namespace can mount its
/// `/proc`.
pub fn confine(
    command: &mut Command,
    user: &UnixUser,
    options: &LinuxOptions,
    cgroup: OwnedFd,
    mounts_proc: bool,
) {
    let uid = Uid::from_raw(user.uid);
    let gid = Gid::from_raw(user.gid);
    let groups = Vec::from_iter(user.groups.iter().copied().map(Gid::from_raw));
    let capabilities = CapabilitySet::from_bits_retain(options.capabilities());
    let options = options.clone();

    let prepare = move || {
        if mounts_proc {
            mount(c"proc", c"/proc", c"proc", MountFlags::empty(), None)?;
        }
        if mounts_proc && !options.has_all_privileges {
            for path in READ_ONLY_PATHS {
                mount_bind(path, path)?;
                mount_remount(path, MountFlags::BIND | MountFlags::RDONLY, c"")?;
            }
        }

        rustix::io::write(&cgroup, b"0")?;
        // Runtimes such as Java's read their limits there; /proc/meminfo shows the whole node.
        unshare(UnshareFlags::NEWCGROUP)?;
        if mounts_proc {
            mount(
                c"cgroup2",
                c"/sys/fs/cgroup",
                c"cgroup2",
                system_flags(&options),
                None,
            )?;
        }

        close_files()?;
        rustix::process::setsid()?;
        if rustix::termios::isatty(stdin()) {
            rustix::process::ioctl_tiocsctty(stdin())?;
            rustix::fs::fchown(stdin(), Some(uid), None)?;
        }

        options.ulimits.iter().try_for_each(set_ulimit)?;
        if options.forbids_new_privileges {
            thread::set_no_new_privs(true)?;
        }
        for (_, capability) in capabilities.complement().iter_names() {
            thread::remove_capability_from_bounding_set(capability)?;
        }

        thread::set_thread_groups(&groups)?;
        thread::set_thread_gid(gid)?;
        Ok(thread::set_thread_uid(uid)?)
    };

    // SAFETY: the closure only makes system calls; it neither allocates nor locks.
    unsafe { command.pre_exec(prepare) };
}
