//! A cluster whose first host runs a Linux guest on the volume under test.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::json;
use xtask::serve_once::serve_once;
use xtask::workspace::TempDir;
use xtask::{guest, linux};

use super::load::Load;
use crate::cluster::{GuestCluster, GuestShape};
use crate::s3::retry;
use crate::{machines, processor_time};

const SHAPE: GuestShape = GuestShape {
    cores: 2,
    memory_mib: 1536,
    disk_mib: 4 << 10,
    is_sparse: true,
};
const GUEST_MIB: u32 = 512;
const GUEST_SETTINGS: &str = "console=ttyS0 quiet cryptomgr.notests clearcpuid=erms,fsrm address=10.0.2.99/24 shell_to=10.0.2.2";
/// A cluster forwards one port, which is not needed here.
const UNUSED_PORT: u16 = 80;
const TIMEOUT: Duration = Duration::from_secs(900);

const DRBD_PROGRAMS: [&str; 2] = ["/sbin/drbdmeta", "/lib/drbd/drbdsetup-84"];

/// The DRBD in Linux has two replicas. A new UUID with a clear bitmap skips their initial synchronisation. Only the
/// primary reaches the end of this script.
const START_DRBD: &str = "set -e
setup=/lib/drbd/drbdsetup-84
mkdir -p /var/lock /var/lib/drbd /var/run/drbd
ip addr add $eth1 dev eth1
ip link set eth1 up
dd if=/dev/zero of=/dev/vda bs=1M count=1 conv=fsync
drbdmeta --force 0 v08 /dev/vda internal create-md
$setup new-resource data
$setup new-minor data 0 0
$setup attach 0 /dev/vda /dev/vda internal
$setup connect data 10.77.0.$node:7789 10.77.0.$((3 - node)):7789 --protocol=C --ping-timeout=100
echo 'server starts'
[ $node = 1 ] || exec sleep 1000000
until grep -q cs:Connected /proc/drbd; do sleep 1; done
$setup new-current-uuid 0 --clear-bitmap
until grep -q UpToDate/UpToDate /proc/drbd; do sleep 1; done
$setup primary 0
";

#[derive(Clone, Copy)]
pub enum Backend {
    Distributed,
    Local,
    Drbd,
}

impl Backend {
    pub fn name(self) -> &'static str {
        match self {
            Backend::Distributed => "distributed volume",
            Backend::Local => "local volume",
            Backend::Drbd => "DRBD",
        }
    }
}

/// The results of one run. The bytes are those of the disk that has moved most.
pub struct VolumeReport {
    pub per_second: f64,
    pub written_bytes: u64,
    pub read_bytes: u64,
}

struct HostStats {
    processor_ms: f64,
    written_bytes: u64,
    read_bytes: u64,
}

pub struct Testbed {
    cluster: GuestCluster,
    /// The guest's shell. Lines typed at its console would be written to the audit trail, and counted.
    shell: BufReader<TcpStream>,
}

impl Testbed {
    /// Boots the hosts and the guest, sets the load up, and pauses them.
    pub fn boot(backend: Backend, load: Load) -> anyhow::Result<Self> {
        eprintln!("starting {} on {}", load.name(), backend.name());
        let files = TempDir::new()?;
        load.write_guest(files.path())?;
        // Only `TcpStream` has timeout setters; the timeout also applies to `accept` and to accepted sockets.
        let socket = TcpStream::from(OwnedFd::from(TcpListener::bind("127.0.0.1:0")?));
        socket.set_read_timeout(Some(TIMEOUT))?;
        let listener = TcpListener::from(OwnedFd::from(socket));
        let port = listener.local_addr()?.port();
        let settings = format!("{GUEST_SETTINGS} shell_port={port}");
        let cluster = match backend {
            Backend::Distributed => boot_rayos("distributed", files.path(), &settings)?,
            Backend::Local => boot_rayos("block", files.path(), &settings)?,
            Backend::Drbd => boot_drbd(files.path(), &settings)?,
        };
        let (shell, _) = listener.accept().context("the guest did not connect")?;
        let mut testbed = Self {
            cluster,
            shell: BufReader::new(shell),
        };
        eprintln!("filling the volume");
        testbed.run(&load.setup_script())?;
        testbed.cluster.pause()?;
        Ok(testbed)
    }

    pub fn command_line(&self) -> &str {
        &self.cluster.command_line
    }

    pub fn measure(&mut self, load: Load) -> anyhow::Result<VolumeReport> {
        let before = self.host_stats()?;
        self.cluster.resume()?;
        let output = self.run(&load.run_script())?;
        self.cluster.pause()?;
        let after = self.host_stats()?;
        let rate = output.lines().last().and_then(|it| it.parse::<f64>().ok());
        let mut report = VolumeReport {
            per_second: rate.with_context(|| format!("no rate in {output:?}"))?,
            written_bytes: 0,
            read_bytes: 0,
        };
        eprintln!("  {}", load.unit().format(report.per_second));
        for (host, (before, after)) in (1..).zip(before.iter().zip(&after)) {
            let written_bytes = after.written_bytes - before.written_bytes;
            let read_bytes = after.read_bytes - before.read_bytes;
            let ms = after.processor_ms - before.processor_ms;
            eprintln!(
                "  host {host} wrote {written_bytes} bytes, read {read_bytes}, and ran for {ms} ms"
            );
            report.written_bytes = report.written_bytes.max(written_bytes);
            report.read_bytes = report.read_bytes.max(read_bytes);
        }
        Ok(report)
    }

    /// Returns the counters of each host's emulator and of its only disk.
    fn host_stats(&mut self) -> anyhow::Result<Vec<HostStats>> {
        let mut all = Vec::new();
        self.cluster.each(|machine| {
            let disks = machine.qmp().execute("query-blockstats", json!({}))?;
            let counter = |name: &str| disks[0]["stats"][name].as_u64().context("no disk");
            all.push(HostStats {
                processor_ms: processor_time::read_ms(machine.pid())?,
                written_bytes: counter("wr_bytes")?,
                read_bytes: counter("rd_bytes")?,
            });
            Ok(())
        })?;
        Ok(all)
    }

    /// Runs a script in the guest, and returns its output.
    fn run(&mut self, script: &str) -> anyhow::Result<String> {
        let input = format!("(set -e; {script}) </dev/null 2>&1; echo status $?\n");
        self.shell.get_mut().write_all(input.as_bytes())?;
        let mut output = String::new();
        for line in (&mut self.shell).lines() {
            let line = line.with_context(|| format!("{script}: {output}"))?;
            if let Some(status) = line.strip_prefix("status ") {
                ensure!(status == "0", "{script}: {output}");
                return Ok(output);
            }
            output.push_str(&line);
            output.push('\n');
        }
        bail!("the guest's shell has ended: {output}")
    }
}

fn boot_rayos(volume_type: &str, files: &Path, settings: &str) -> anyhow::Result<GuestCluster> {
    let mut cluster = GuestCluster::boot_rayos(SHAPE, 3, UNUSED_PORT)?;
    retry(|| cluster.run("kv set ready yes"))?;
    // The node may still wait for DHCP.
    let (port, _) = serve_once(b"ready".into())?;
    retry(|| cluster.run(&format!("net fetch http://10.0.2.2:{port}/")))?;
    for name in [guest::KERNEL, guest::RAM_DISK] {
        let (port, _) = serve_once(fs::read(files.join(name))?)?;
        cluster.run(&format!("net fetch http://10.0.2.2:{port}/ -o {name}"))?;
    }
    retry(|| cluster.run("diststore start --replicas 3"))?;
    let create = format!("storage create data --type {volume_type} --size 256M");
    retry(|| cluster.run(&create))?;
    cluster.run(&format!(
        "vm create g kernel=vmlinuz initrd=initrd mem={GUEST_MIB} disk=data net=eth0 'cmdline={settings}'"
    ))?;
    cluster.run("vm start g")?;
    Ok(cluster)
}

fn boot_drbd(files: &Path, settings: &str) -> anyhow::Result<GuestCluster> {
    for program in DRBD_PROGRAMS {
        linux::copy_with_libraries(files, Path::new(program))?;
    }
    let (kernel, version) = linux::drbd_kernel()?;
    // Nobody reads the console from here on, and a full one would stall the host.
    let script =
        format!("{START_DRBD}dmesg -n 1; exec_guest {GUEST_MIB} /dev/drbd0 null '{settings}'\n");
    let host = linux::Guest {
        initramfs: machines::kvm_initramfs(files, &version, linux::DRBD_MODULES, &script)?,
        version,
        kernel,
    };
    GuestCluster::boot_linux(&host, SHAPE, 2, UNUSED_PORT)
}
