//! `bench backup`: compares backups and a restore with restic's.

mod files;
mod store;

use std::cell::Cell;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use xtask::compile::service;
use xtask::namespace::Namespace;
use xtask::qemu::QemuConfig;
use xtask::qemu::devices::Device;
use xtask::registry::StockRegistry;
use xtask::workspace::TempDir;
use xtask::{container_runtime, linux, process};

pub use files::FileWriter;
pub use store::RemoteStore;

use crate::comparison::{Bench, Comparison, Contender, Sample};
use crate::guest::{Guest, cell, table};
use crate::linux_server;
use crate::net::guest::{GUEST, HOST, PREFIX_LEN, create_network, machine_config};
use crate::quantity::{RatioTarget, Unit};
use crate::s3::retry;
use store::{ACCESS_KEY, ROUND_TRIP, SECRET_KEY};

const CORES: u32 = 2;
const MEMORY_MIB: u32 = 1024;
const DISK_BYTES: u64 = 4 << 30;
const TIMEOUT: Duration = Duration::from_secs(600);

const LOADS: [&str; 3] = ["first backup", "nightly backup", "restore"];

/// Runs the lines of the console. The init sends the output of its server to a file, so this takes the console back.
const LINUX_SHELL: &str = r#"#!/bin/busybox sh
exec </dev/console >/dev/console 2>&1
/bin/busybox --install -s /bin
stty -echo
echo '<ready>'
while read -r line; do eval "$line"; echo "status $?<done>"; done
"#;

/// A machine with the files, and its backup program.
trait BackupSystem {
    /// Runs `write-files` in the given mode, and syncs.
    fn write_files(&mut self, mode: &str) -> Result<()>;
    fn back_up(&mut self) -> Result<()>;
    /// Restores the files beside the original ones, and returns when they are durable.
    fn restore(&mut self) -> Result<()>;
    fn guest(&self) -> &Guest;
}

/// The network, disk and store of one run.
struct Testbed {
    store: RemoteStore,
    config: QemuConfig,
    namespace: Rc<Namespace>,
    disk: PathBuf,
    _disk_directory: TempDir,
}

/// Boots a system that is ready for its first backup, except that it has no files yet.
type BootFn = fn(&Testbed, &Rc<FileWriter>) -> Result<Box<dyn BackupSystem>>;

pub fn bench() -> Result<Bench> {
    container_runtime::build()?;
    let writer = Rc::new(FileWriter::build()?);
    let ours = contenders("RayOS", RayOs::boot, writer.clone());
    let peers = contenders("restic", Restic::boot, writer);

    let mut comparisons = Vec::new();
    for (load, (ours, peer)) in LOADS.into_iter().zip(ours.into_iter().zip(peers)) {
        comparisons.push(Comparison {
            conditions: load.into(),
            ours,
            peer,
            unit: Unit::Time,
            promise: RatioTarget::AtMost(1.0),
        });
    }
    Ok(Bench {
        name: "backup",
        notes: vec![format!(
            "Each run has a new guest with {CORES} cores and {MEMORY_MIB} MiB, and a new MinIO on the host, behind a round trip of {ROUND_TRIP:?}. Both systems have the same files in ext4, and their default settings. RayOS also saves the container's image and the Linux runtime. restic has its own cache and Linux's page cache warm."
        )],
        comparisons,
    })
}

/// Returns a contender for each of `LOADS`. Each load builds on the one before it, so the first contender measures all.
fn contenders(name: &str, boot: BootFn, writer: Rc<FileWriter>) -> [Contender; 3] {
    let nightly_sample = Rc::new(Cell::new(None));
    let restore_sample = Rc::new(Cell::new(None));
    let take = |sample: Rc<Cell<Option<Sample>>>| {
        Contender::new(name, move || {
            sample.take().context("the first backup was not measured")
        })
    };
    let nightly = take(nightly_sample.clone());
    let restore = take(restore_sample.clone());

    let first = Contender::new(name, move || {
        let [first, nightly, restore] = measure(boot, &writer)?;
        nightly_sample.set(Some(nightly));
        restore_sample.set(Some(restore));
        Ok(first)
    });
    [first, nightly, restore]
}

fn measure(boot: BootFn, writer: &Rc<FileWriter>) -> Result<[Sample; 3]> {
    let mut testbed = Testbed::new()?;
    let mut system = boot(&testbed, writer)?;
    let command_line = system.guest().command_line().to_string();
    let [first, nightly, restore] = LOADS;

    system.write_files("home")?;
    let first = testbed.time(first, || system.back_up())?;
    system.write_files("day")?;
    let nightly = testbed.time(nightly, || system.back_up())?;
    let restore = testbed.time(restore, || system.restore())?;

    let times = [first, nightly, restore];
    Ok(times.map(|it| Sample::from_duration(it, command_line.clone())))
}

impl Testbed {
    fn new() -> Result<Self> {
        let namespace = create_network()?;
        let disk_directory = TempDir::new()?;
        let disk = disk_directory.path().join("disk.img");
        File::create(&disk)?.set_len(DISK_BYTES)?;
        let config = machine_config(&namespace)
            .cores(CORES)
            .memory_mib(MEMORY_MIB)
            .with_device(Device::disk(&disk));
        Ok(Self {
            store: RemoteStore::start(&namespace)?,
            config,
            namespace: Rc::new(namespace),
            disk,
            _disk_directory: disk_directory,
        })
    }

    fn time(&mut self, load: &str, work: impl FnOnce() -> Result<()>) -> Result<Duration> {
        let start_bytes = self.store.traffic_bytes()?;
        let started = Instant::now();
        work()?;
        let time = started.elapsed();

        let kib = (self.store.traffic_bytes()? - start_bytes) >> 10;
        eprintln!("  {load}: {time:.1?}, {kib} KiB over the link");
        Ok(time)
    }
}

/// One node, whose idle container has the files on a distributed volume.
struct RayOs {
    guest: Guest,
    container: String,
    writer: Rc<FileWriter>,
    namespace: Rc<Namespace>,
}

impl RayOs {
    fn boot(testbed: &Testbed, writer: &Rc<FileWriter>) -> Result<Box<dyn BackupSystem>> {
        let namespace = testbed.namespace.clone();
        let registry = StockRegistry::start_in(&namespace)?;
        let listener = namespace.run_inside(|| TcpListener::bind((HOST, 0)))??;
        let config = testbed
            .config
            .clone()
            .setting(&format!("ip={GUEST}/{PREFIX_LEN} gateway={HOST} ntp=off"))
            .setting("node=1 founders=1 cluster-key=key-of-the-bench-0123456789abcdef01")
            .setting(&service::start(listener)?);
        let mut guest = Guest::boot_rayos(config)?;
        guest.format_disk()?;

        for line in [
            "kv set ready yes",
            "diststore start --replicas 1",
            &RemoteStore::put_keys_command(),
        ] {
            retry(|| guest.run_rayos(line, TIMEOUT))?;
        }
        for line in [
            format!(
                "backup target add far {} --key keys",
                RemoteStore::location()
            ),
            format!("containers registry set {HOST}:{}", registry.port),
            "schedule run busybox:1 --volume data:/srv --disk 1G --memory 256M -- sleep 999999"
                .into(),
        ] {
            guest.run_rayos(&line, TIMEOUT)?;
        }

        let container = retry(|| {
            let document = guest.run_rayos("schedule containers", TIMEOUT)?;
            let name = table(&document, "containers")
                .and_then(|it| cell(it, ("state", "ready"), "name")?.as_str());
            let name = name.with_context(|| format!("no container is ready: {document}"))?;
            Ok(name.to_string())
        })?;
        Ok(Box::new(Self {
            guest,
            container,
            writer: writer.clone(),
            namespace,
        }))
    }

    fn run(&mut self, line: &str) -> Result<()> {
        self.guest.run_rayos(line, TIMEOUT).map(drop)
    }
}

impl BackupSystem for RayOs {
    fn write_files(&mut self, mode: &str) -> Result<()> {
        let arguments = format!("/srv/files {mode}");
        let script = self
            .writer
            .serve_script(&self.namespace, HOST, &arguments)?;
        let line = format!("containers exec {} -- sh -ec '{script}'", self.container);
        self.run(&line)
    }

    fn back_up(&mut self) -> Result<()> {
        self.run("backup create far")
    }

    fn restore(&mut self) -> Result<()> {
        self.run("backup restore far --volume ext4.data --as ext4.restored")
    }

    fn guest(&self) -> &Guest {
        &self.guest
    }
}

/// Linux with restic.
struct Restic {
    guest: Guest,
}

impl Restic {
    fn boot(testbed: &Testbed, writer: &Rc<FileWriter>) -> Result<Box<dyn BackupSystem>> {
        let program = process::find_program("restic").context("restic is not installed")?;
        let add = |root: &Path| {
            fs::copy(writer.path(), root.join("write-files"))?;
            std::os::unix::fs::symlink(&program, root.join("restic"))?;
            linux::write_executable(&root.join("shell"), LINUX_SHELL)
        };
        let image = linux_server::prepare("restic", &program.to_string_lossy(), "/shell", &add)?;
        linux_server::format_ext4(&testbed.disk)?;

        let address = format!("eth0={GUEST}/{PREFIX_LEN}");
        let config = testbed.config.clone().setting(&address);
        let mut restic = Self {
            guest: Guest::boot_linux(config, &image.kernel, &image.initramfs, "<ready>")?,
        };
        for line in [
            format!("ip route add default via {HOST}"),
            format!("export AWS_ACCESS_KEY_ID={ACCESS_KEY} AWS_SECRET_ACCESS_KEY={SECRET_KEY}"),
            format!("export RESTIC_REPOSITORY=s3:{}", RemoteStore::location()),
            "export RESTIC_PASSWORD=sesame RESTIC_CACHE_DIR=/data/cache".into(),
            "/restic --quiet init".into(),
        ] {
            restic.run(&line)?;
        }
        Ok(Box::new(restic))
    }

    fn run(&mut self, line: &str) -> Result<()> {
        let output = self.guest.run_linux(line, "<done>", TIMEOUT)?;
        ensure!(output.ends_with("status 0"), "{line}: {output}");
        Ok(())
    }
}

impl BackupSystem for Restic {
    fn write_files(&mut self, mode: &str) -> Result<()> {
        self.run(&format!("/write-files /data/files {mode} && sync"))
    }

    fn back_up(&mut self) -> Result<()> {
        self.run("/restic --quiet backup /data/files")
    }

    fn restore(&mut self) -> Result<()> {
        self.run("/restic --quiet restore latest --target /data/restored && sync")
    }

    fn guest(&self) -> &Guest {
        &self.guest
    }
}
