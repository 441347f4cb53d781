//! The init of a Linux container's sandbox: serves the requests of the node.
//!
//! Each request has a thread, which may change its own root directory and namespaces. Linux never picks process 1 when
//! memory runs out, so the init outlives the container.

mod activity;
mod archive;
mod cgroup;
mod container;
mod disk;
mod docker_socket;
mod entries;
mod extract;
mod fetch;
mod files;
mod fsck;
mod hotplug;
mod inspect;
mod lan;
mod layer;
mod memory;
mod mount_table;
mod network;
mod network_mount;
mod nfs_server;
mod reaper;
mod rootfs;
mod seccomp;
mod stdio;
mod stream;
mod sys;
mod user;
mod watch;

use std::fs::{self, File};
use std::io::{self, Read};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use rayos_init_protocol::{Event, GuestRequest, HostRequest, INIT_FAILED, OPEN_FILES_MAX, VERSION};
use rustix::mount::{MountFlags, mount};
use rustix::net::{SocketFlags, accept_with};
use rustix::process::{Resource, Rlimit, setrlimit};
use rustix::system::{RebootCommand, finit_module, reboot};
use rustix::time::{ClockId, clock_settime};

use stream::NodeStream;

/// A node that shuts down waits 30 s for its sandboxes, which must also unmount their volumes in that time.
const POWER_BUTTON_GRACE_MAX: Duration = Duration::from_secs(20);
/// A hostile layer gets an error before the node kills the sandbox, which runs nothing else.
const UNPACK_HEAP_BYTES_MAX: u64 = 192 << 20;
const BUSYBOX: &str = "/bin/busybox";
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// A larger error of the clock is stepped, because Linux slews by only 0.5 ms a second.
const SLEW_MICROS_MAX: u64 = 60_000;

fn main() {
    if let Err(error) = run() {
        give_up(&error);
    }
}

fn give_up(error: &anyhow::Error) -> ! {
    eprintln!("{INIT_FAILED}{error:#}");
    // Linux panics as soon as its init exits.
    let _ = rustix::termios::tcdrain(io::stderr());
    std::process::exit(1)
}

fn run() -> Result<()> {
    if reaper::is_invoked() {
        return reaper::run();
    }
    boot()?;
    let listener = sys::listen_vsock().context("cannot listen on vsock")?;
    let accept = || -> io::Result<NodeStream> {
        let socket = accept_with(&listener, SocketFlags::CLOEXEC)?;
        Ok(NodeStream(socket.into()))
    };
    spawn(watch_power_button);
    NodeStream::open(&GuestRequest::Ready { version: VERSION })?;
    // The template is frozen here. All that follows runs in each of its clones.
    let first = accept().context("cannot accept on vsock")?;
    if let Err(error) = resume(&first) {
        // While the stream is open, the node waits for the reason.
        give_up(&error);
    }
    drop(first);
    serve(accept, |stream| {
        answer(&stream).or_else(|error| stream.fail(&error))
    })
}

fn resume(stream: &NodeStream) -> Result<()> {
    let HostRequest::Resume { seed, time_ns } = stream.receive()? else {
        bail!("the first request is not Resume");
    };
    sys::reseed(seed).context("cannot reseed /dev/urandom")?;
    if let Some(time_ns) = time_ns {
        set_time(time_ns)?;
    }
    stream.send(&Event::Started)
}

fn set_time(time_ns: u64) -> Result<()> {
    let time = Duration::from_nanos(time_ns).try_into()?;
    clock_settime(ClockId::Realtime, time).context("cannot set the clock")
}

/// Slews the clock if it is nearly right, so that programs do not see the time run backwards.
fn correct_time(time_ns: u64) -> Result<()> {
    let own_micros = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64;
    let error_micros = (time_ns / 1_000) as i64 - own_micros;
    if error_micros.unsigned_abs() > SLEW_MICROS_MAX {
        return set_time(time_ns);
    }
    sys::slew_clock(error_micros).context("cannot slew the clock")
}

/// Runs once, in the template. Whatever is the same for all containers belongs here.
fn boot() -> Result<()> {
    for (kind, path) in [("devtmpfs", "/dev"), ("proc", "/proc"), ("sysfs", "/sys")] {
        fs::create_dir_all(path)?;
        mount(kind, path, kind, MountFlags::empty(), None)?;
    }
    hotplug::disable_autoprobe()?;
    for name in fs::read_to_string("/modules/order")?.lines() {
        let parameters = match name {
            // The node copies a frame as soon as it sees it, so an interrupt for each sent frame would tell nothing.
            "virtio_net" => c"napi_tx=0",
            _ => c"",
        };
        finit_module(File::open(format!("/modules/{name}.ko"))?, parameters, 0)
            .with_context(|| format!("cannot load {name}"))?;
    }
    hotplug::bind_fixed_devices()?;
    fs::remove_dir_all("/modules").context("cannot remove /modules")?;
    // Linux derives its defaults from the size of memory, and images expect those of a large host.
    set_limit(Resource::Nofile, OPEN_FILES_MAX)?;
    set_limit(Resource::Nproc, libc::RLIM_INFINITY)?;
    // In a user namespace, root could mount a writable /proc/sys. As in Docker, creating one takes SYS_ADMIN.
    sysctl("kernel/unprivileged_userns_clone", 0)?;
    // Elasticsearch demands more than the default, and Compose files leave that to the host.
    sysctl("vm/max_map_count", 1 << 20)?;
    sysctl("fs/file-max", 1 << 20)?;
    sysctl("kernel/threads-max", 1 << 15)?;
    cgroup::set_up()?;
    memory::set_up()
}

fn answer(stream: &NodeStream) -> Result<()> {
    match stream.receive()? {
        HostRequest::Unpack { layer_sizes } => {
            set_limit(Resource::Data, UNPACK_HEAP_BYTES_MAX).context("cannot limit the heap")?;
            layer::unpack(&stream.0, &layer_sizes)?;
            stream.send(&Event::Exited(0))
        }
        HostRequest::Start(spec) => stream.send(&Event::Exited(container::run(stream, *spec)?)),
        HostRequest::Exec { container, spec } => {
            stream.send(&Event::Exited(container::exec(stream, container, spec)?))
        }
        HostRequest::ListProcesses { container } => inspect::list_processes(stream, container),
        HostRequest::MeasureUsage { container } => {
            stream.send(&Event::Usage(inspect::measure_usage(container)?))
        }
        HostRequest::FitVolumes(spaces) => {
            disk::fit_volumes(&spaces)?;
            stream.send(&Event::Exited(0))
        }
        HostRequest::Watch { container } => watch::report(stream, container),
        HostRequest::Mount { slot } => stream.send(&disk::mount_volume(stream, slot)?),
        HostRequest::MakeReadOnly { slot } => {
            disk::make_read_only(slot)?;
            stream.send(&Event::Exited(0))
        }
        HostRequest::Sync { slot } => {
            disk::MountedVolume::open(slot)?.disk.sync()?;
            stream.send(&Event::Exited(0))
        }
        HostRequest::Fsck { slot, mode } => {
            stream.send(&Event::Exited(fsck::run(stream, slot, mode)?))
        }
        HostRequest::Unplug { slot } => {
            disk::unplug(slot)?;
            stream.send(&Event::Exited(0))
        }
        HostRequest::ServeFiles { slot } => files::serve(stream, slot),
        HostRequest::Archive(spec) => archive::serve(stream, &spec),
        HostRequest::Fetch(spec) => fetch::serve(stream, &spec),
        HostRequest::AcceptDockerClient { container } => docker_socket::relay(stream, container),
        HostRequest::LimitCaches => memory::limit_caches(stream),
        HostRequest::SetTime(time_ns) => correct_time(time_ns),
        HostRequest::Resume { .. } => bail!("the machine has resumed already"),
    }
}

fn watch_power_button() -> Result<()> {
    // The button is the only input device.
    File::open("/dev/input/event0")?.read_exact(&mut [0; size_of::<libc::input_event>()])?;
    // The node ends the sandbox once its containers have ended, and its volumes are unmounted.
    if container::maybe_stop_all(POWER_BUTTON_GRACE_MAX) || disk::has_volumes() {
        return Ok(());
    }
    Ok(reboot(RebootCommand::PowerOff)?)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn set_limit(resource: Resource, limit: u64) -> Result<()> {
    let current = Some(limit);
    let maximum = Some(limit);
    Ok(setrlimit(resource, Rlimit { current, maximum })?)
}

fn sysctl(name: &str, value: impl ToString) -> Result<()> {
    fs::write(format!("/proc/sys/{name}"), value.to_string())
        .with_context(|| format!("cannot set {name}"))
}

/// Runs `work` in a thread. Errors go to the serial line.
fn spawn(work: impl FnOnce() -> Result<()> + Send + 'static) {
    let report = |error: anyhow::Error| eprintln!("init: {error:#}");
    if let Err(error) = thread::Builder::new().spawn(move || work().map_err(report)) {
        report(error.into());
    }
}

/// Handles everything that `accept` returns in a thread of its own.
fn serve<T: Send + 'static>(accept: impl Fn() -> io::Result<T>, handle: fn(T) -> Result<()>) -> ! {
    loop {
        match accept() {
            Ok(request) => spawn(move || handle(request)),
            // The container may have used up the memory.
            Err(_) => thread::sleep(RETRY_INTERVAL),
        }
    }
}
