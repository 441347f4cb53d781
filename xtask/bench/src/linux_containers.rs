//! The rows of `bench guest` for a container's network, memory and cores.

use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use xtask::container_runtime;
use xtask::namespace::Namespace;
use xtask::qemu::QemuConfig;
use xtask::qemu::devices::Device;
use xtask::registry::StockRegistry;
use xtask::serve_once::serve_once_at;
use xtask::workspace::TempDir;

use super::comparison::{Comparison, Contender, Sample};
use super::guest::{Guest, cell, table};
use super::net::guest::{GUEST, HOST, PREFIX_LEN, create_network, machine_config};
use super::quantity::{RatioTarget, Unit};
use super::s3::retry;

const TIMEOUT: Duration = Duration::from_secs(180);
const DISK_BYTES: u64 = 8 << 30;
/// Linux reports its free pages a few at a time.
const SETTLING_TIME: Duration = Duration::from_secs(30);
const MEMORY_BUDGET_BYTES: u32 = 400 << 20;
pub const DOWNLOAD_PORT: u16 = 8081;
const UPLOAD_PORT: u16 = 8082;

/// A PC on a tap, with a blank disk and a registry.
pub struct ContainerHost {
    pub guest: Guest,
    pub registry: StockRegistry,
    pub namespace: Namespace,
    /// Has the disk's image.
    pub scratch: TempDir,
}

impl AsMut<Guest> for ContainerHost {
    fn as_mut(&mut self) -> &mut Guest {
        &mut self.guest
    }
}

/// Compares a download and an upload of `mib` MiB with those of the peers.
pub fn transfers(mib: u64, sender: Contender, receiver: Contender) -> Result<[Comparison; 2]> {
    let bytes = mib << 20;
    let mut host = ContainerHost::boot(1)?;
    host.run(&format!(
        "containers run busybox:1 -p {DOWNLOAD_PORT} -p {UPLOAD_PORT} -- sh -c '\
         nc -ll -p {UPLOAD_PORT} -e dd of=/dev/null bs=1M status=none & \
         nc -ll -p {DOWNLOAD_PORT} -e dd if=/dev/zero bs=1M count={mib} status=none'"
    ))?;
    retry(|| host.download(bytes))?;
    host.guest.pause()?;
    let host = Rc::new(RefCell::new(host));
    let download = Contender::from_guest("container", &host, move |it| it.download(bytes));
    let upload = Contender::from_guest("container", &host, move |it| it.upload(bytes));
    let compare = |conditions: &str, ours, peer| Comparison {
        conditions: conditions.into(),
        ours,
        peer,
        unit: Unit::BytesPerSecond,
        promise: RatioTarget::AtLeast(0.8),
    };
    Ok([
        compare("download from a container", download, sender),
        compare("upload to a container", upload, receiver),
    ])
}

pub fn idle_memory() -> Comparison {
    Comparison {
        conditions: "memory of ten idle nginx containers".into(),
        ours: Contender::new("RayOS", measure_idle_memory),
        peer: Contender::new("the budget", || {
            Ok(Sample {
                value: MEMORY_BUDGET_BYTES.into(),
                command_line: String::new(),
            })
        }),
        unit: Unit::Bytes,
        promise: RatioTarget::AtMost(1.0),
    }
}

fn measure_idle_memory() -> Result<Sample> {
    let mut host = ContainerHost::boot(2)?;
    host.registry.push_debian_images()?;
    // The pull may boot the machine that containers are cloned from, which must count too.
    let before = host.free_bytes()?;
    for port in 8081..=8090 {
        host.run(&format!(
            "containers run nginx:1 --name web{port} -p {port}:80"
        ))?;
        retry(|| host.get_page(port))?;
    }
    thread::sleep(SETTLING_TIME);
    Ok(Sample {
        value: before - host.free_bytes()?,
        command_line: host.guest.command_line().into(),
    })
}

pub fn busy_threads() -> Result<Comparison> {
    let mut host = ContainerHost::boot(4)?;
    host.run("containers run busybox:1")?;
    host.guest.pause()?;
    let host = Rc::new(RefCell::new(host));
    Ok(Comparison {
        conditions: "processor time of a busy container".into(),
        ours: Contender::from_guest("two threads", &host, |it| it.busy_ms_per_second(2)),
        peer: Contender::from_guest("one thread", &host, |it| it.busy_ms_per_second(1)),
        unit: Unit::PerSecond("ms"),
        promise: RatioTarget::AtLeast(1.8),
    })
}

impl ContainerHost {
    /// Calls `boot` with the PC's configuration and the path of its disk.
    pub fn boot_with(
        cores: u32,
        boot: impl FnOnce(QemuConfig, &Path) -> Result<Guest>,
    ) -> Result<Self> {
        let namespace = create_network()?;
        let registry = StockRegistry::start_in(&namespace)?;
        let scratch = TempDir::new()?;
        let image = scratch.path().join("disk.img");
        fs::File::create(&image)?.set_len(DISK_BYTES)?;
        let config = machine_config(&namespace)
            .cores(cores)
            .memory_mib(2048)
            .setting(&format!("ip={GUEST}/{PREFIX_LEN}"))
            .with_device(Device::disk(&image));
        Ok(Self {
            guest: boot(config, &image)?,
            registry,
            namespace,
            scratch,
        })
    }

    /// Boots a cluster of one with the runtime of Linux containers.
    pub fn boot(cores: u32) -> Result<Self> {
        let runtime = fs::read(container_runtime::build()?)?;
        let mut host = Self::boot_with(cores, |config, _| Guest::boot_rayos(config))?;
        host.guest.format_disk()?;
        let serve = || serve_once_at(HOST, runtime);
        let (port, _) = host.namespace.run_inside(serve)??;
        for line in [
            format!("containers pull http://{HOST}:{port}/linux-runtime"),
            format!("containers registry set {HOST}:{}", host.registry.port),
        ] {
            host.run(&line)?;
        }
        Ok(host)
    }

    pub fn run(&mut self, line: &str) -> Result<Value> {
        self.guest.run_rayos(line, TIMEOUT)
    }

    pub fn connect(&self, port: u16) -> Result<TcpStream> {
        let connect = || TcpStream::connect((GUEST, port));
        let stream = self.namespace.run_inside(connect)??;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(stream)
    }

    pub fn download(&self, bytes: u64) -> Result<f64> {
        let begun = Instant::now();
        let received = io::copy(&mut self.connect(DOWNLOAD_PORT)?, &mut io::sink())?;
        ensure!(received == bytes, "received {received} of {bytes} bytes");
        Ok(bytes as f64 / begun.elapsed().as_secs_f64())
    }

    fn upload(&self, bytes: u64) -> Result<f64> {
        let begun = Instant::now();
        let mut stream = self.connect(UPLOAD_PORT)?;
        io::copy(&mut io::repeat(1).take(bytes), &mut stream)?;
        stream.shutdown(Shutdown::Write)?;
        // The container closes the connection when it has read everything.
        io::copy(&mut stream, &mut io::sink())?;
        Ok(bytes as f64 / begun.elapsed().as_secs_f64())
    }

    fn get_page(&self, port: u16) -> Result<()> {
        let mut stream = self.connect(port)?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let page = io::read_to_string(stream)?;
        ensure!(page.contains("Welcome to nginx"), "port {port}: {page}");
        Ok(())
    }

    pub fn free_bytes(&mut self) -> Result<f64> {
        let document = self.run("mem")?;
        let bytes = table(&document, "memory").and_then(|it| it["fields"]["free_bytes"].as_f64());
        bytes.with_context(|| format!("no free memory in {document}"))
    }

    fn busy_ms_per_second(&mut self, thread_count: usize) -> Result<f64> {
        let threads = "timeout 10 md5sum /dev/zero & ".repeat(thread_count);
        let begun = Instant::now();
        let before = self.busy_ns()?;
        self.run(&format!("containers exec busybox sh -c '{threads}wait'"))?;
        let busy_ms = (self.busy_ns()? - before) / 1e6;
        Ok(busy_ms / begun.elapsed().as_secs_f64())
    }

    fn busy_ns(&mut self) -> Result<f64> {
        let document = self.run("containers list")?;
        let time = table(&document, "containers")
            .and_then(|it| cell(it, ("name", "busybox"), "busy_ns")?.as_f64());
        time.with_context(|| format!("no processor time in {document}"))
    }
}
