//! `bench guest`: the same Linux guest under RayOS and under KVM with QEMU.

use std::cell::{Cell, RefCell};
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use xtask::guest::{self, DISK_BYTES, GuestOs};
use xtask::kernel::BuildProfile;
use xtask::namespace::Namespace;
use xtask::qemu::devices::Device;
use xtask::registry::StockRegistry;
use xtask::serve_once::serve_once;
use xtask::workspace::TempDir;
use xtask::{container_runtime, linux, process, qemu};

use super::comparison::{Bench, Comparison, Contender, Sample};
use super::guest::{Guest, table};
use super::linux_containers;
use super::net::guest::{HOST, create_network, machine_config};
use super::quantity::{RatioTarget, Unit};

const TIMEOUT: Duration = Duration::from_secs(90);
const MIB: u64 = 32;
/// Host port to which the guest connects its shell.
const PORT: u16 = 2000;
const SETTINGS: &str =
    "console=ttyS0 quiet clearcpuid=erms,fsrm address=10.77.0.3/24 shell_to=10.77.0.1";

/// The start of a KVM host's init script. `exec_guest` takes the memory in MiB, the disk, the serial line and the settings.
const KVM_INIT: &str = "#!/bin/busybox sh
/bin/busybox mkdir -p /proc /sys /dev /sbin /usr/sbin
/bin/busybox --install -s
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
for module in MODULES; do insmod /modules/$module.ko; done
tunctl -t tap0; brctl addbr br0; brctl addif br0 eth0; brctl addif br0 tap0
for link in eth0 tap0 br0; do ip link set $link up; done
exec_guest() {
    exec QEMU -accel kvm -cpu host -M microvm,rtc=on -m $1 -nodefaults -display none -serial $3 \\
        -kernel /vmlinuz -initrd /initrd -append \"$4\" -global virtio-mmio.force-legacy=false \\
        -drive file=$2,format=raw,if=none,id=d,cache=none,aio=native -device virtio-blk-device,drive=d \\
        -netdev tap,id=n,ifname=tap0,script=no,downscript=no,vhost=on -device virtio-net-device,netdev=n
}
";

/// Input lines alternately start and kill the guest.
const MONITOR_LOOP: &str = "while echo 'monitor waits'; read line; do
    exec_guest 192 /dev/vda file:/dev/console 'SETTINGS' &
    echo 'monitor runs'; read line; kill -9 $!; wait
done
";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Start,
    Write,
    Read,
    Receive,
    Send,
    Compute,
}

/// The machine that hosts the guest.
struct Host {
    machine: Guest,
    listener: TcpListener,
    shell: Option<BufReader<TcpStream>>,
    _guards: (Namespace, TempDir),
}

pub fn bench() -> anyhow::Result<Bench> {
    let [ours, peer] = [Host::boot(true)?, Host::boot(false)?].map(|it| Rc::new(RefCell::new(it)));

    let rate = (Unit::BytesPerSecond, RatioTarget::AtLeast(1.0));
    let loads = [
        (
            "start to a shell on the network",
            Load::Start,
            (Unit::Time, RatioTarget::AtMost(0.8)),
        ),
        ("disk, write", Load::Write, rate),
        ("disk, read", Load::Read, rate),
        ("TCP to the guest", Load::Receive, rate),
        ("TCP from the guest", Load::Send, rate),
        (
            "computing loop",
            Load::Compute,
            (Unit::Time, RatioTarget::Nothing),
        ),
    ];

    let [machines @ .., compute] = loads.map(|(conditions, load, (unit, promise))| {
        let contender = |name: &str, host: Rc<RefCell<Host>>| {
            Contender::new(name, move || host.borrow_mut().measure(load))
        };
        Comparison {
            conditions: conditions.into(),
            ours: contender("RayOS", ours.clone()),
            peer: contender("KVM, QEMU microvm", peer.clone()),
            unit,
            promise,
        }
    });

    let machine = |load| {
        let host = ours.clone();
        Contender::new("virtual machine", move || host.borrow_mut().measure(load))
    };
    let transfers = linux_containers::transfers(MIB, machine(Load::Send), machine(Load::Receive))?;

    let mut comparisons = Vec::from(machines);
    comparisons.extend(transfers);
    // The virtual machine ends after this load.
    comparisons.push(compute);
    comparisons.push(second_container()?);
    comparisons.push(linux_containers::idle_memory());
    comparisons.push(linux_containers::busy_threads()?);

    Ok(Bench {
        name: "guest",
        notes: vec![
            format!("Both hosts have one core; the one that is not measured stands still. The guest moves {MIB} MiB with dd, in direct requests of 1 MiB; times are taken outside."),
            "RayOS reads the guest's files from its disk and hashes them; the guest's disk is a checksummed volume, and its network has no quota. QEMU has the files in memory, a raw disk with direct I/O, and vhost-net.".into(),
        ],
        comparisons,
    })
}

/// Times two `containers run` on a new node that has the runtime. The first one pulls and unpacks the image.
fn second_container() -> anyhow::Result<Comparison> {
    let registry = StockRegistry::start()?;
    let first = Rc::new(Cell::new(None));
    registry.push_debian_images()?;
    let result = first.clone();
    let run_both = move || {
        // Capturing only its port would end the registry.
        let registry = &registry;

        let scratch = TempDir::new()?;
        let image = scratch.path().join("disk.img");
        fs::File::create(&image)?.set_len(DISK_BYTES)?;
        let config = qemu::QemuConfig::new(qemu::Boot::Pvh)
            .cores(1)
            .memory_mib(1024);
        let mut node = Guest::boot_rayos(
            config
                .with_device(Device::user_network())
                .with_device(Device::disk(image)),
        )?;
        node.format_disk()?;

        let (port, _) = serve_once(fs::read(container_runtime::build()?)?)?;
        let mut time = |action: &str| {
            let begun = Instant::now();
            node.run_rayos(&format!("containers {action}"), 4 * TIMEOUT)?;
            anyhow::Ok(Sample::from_duration(
                begun.elapsed(),
                node.command_line().into(),
            ))
        };

        time(&format!("pull http://10.0.2.2:{port}/linux-runtime"))?;
        time(&format!("registry set 10.0.2.2:{}", registry.port))?;
        result.set(Some(time("run nginx:1 --name first")?));
        time("pause first")?;
        time("run nginx:1 --name second")
    };

    Ok(Comparison {
        conditions: "start of an nginx container".into(),
        ours: Contender::new("the second", run_both),
        peer: Contender::new("the first", move || {
            first.take().context("it did not start")
        }),
        unit: Unit::Time,
        promise: RatioTarget::AtMost(0.25),
    })
}

impl Host {
    fn boot(is_rayos: bool) -> anyhow::Result<Self> {
        let namespace = create_network()?;
        let scratch = TempDir::new()?;
        let image = scratch.path().join("disk.img");
        let root = scratch.path().join("root");
        guest::write_files(GuestOs::Debian, &root)?;

        let config = machine_config(&namespace)
            .memory_mib(768)
            .with_device(Device::disk(image.clone()));
        let mut machine = if is_rayos {
            let commands = [
                "storage create data --type block --size 128M",
                &format!(
                    "vm create g kernel=vmlinuz initrd=initrd mem=192 disk=data net=eth0 'cmdline={SETTINGS}'"
                ),
                "scalability rule add g limit network-in none",
                "scalability rule add g limit network-out none",
            ];
            guest::make_disk(&image, DISK_BYTES, &root, BuildProfile::Release, &commands)?;
            let mut machine = Guest::boot_rayos(config)?;
            machine.run_rayos("ls", TIMEOUT)?;
            machine
        } else {
            fs::File::create(&image)?.set_len(DISK_BYTES)?;
            let script = MONITOR_LOOP.replace("SETTINGS", SETTINGS);
            let linux = linux::Guest::with_initramfs(|version| {
                kvm_initramfs(&root, version, &[], &script)
            })?;
            Guest::boot_linux(config, &linux.kernel, &linux.initramfs, "monitor waits")?
        };
        machine.pause()?;

        // Only `TcpStream` has timeout setters; the timeouts also apply to `accept` and to accepted sockets.
        let socket = TcpStream::from(OwnedFd::from(
            namespace.run_inside(|| TcpListener::bind((HOST, PORT)))??,
        ));
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self {
            machine,
            listener: OwnedFd::from(socket).into(),
            shell: None,
            _guards: (namespace, scratch),
        })
    }

    fn measure(&mut self, load: Load) -> anyhow::Result<Sample> {
        self.machine.resume()?;
        let begun = Instant::now();
        let result = self.run(load);
        let seconds = begun.elapsed().as_secs_f64();
        if self.machine.is_rayos() {
            let statistics = self.machine.run_rayos("vm stats g", TIMEOUT)?;
            eprintln!(
                "exits so far: {}",
                table(&statistics, "exits").context("no exits")?["rows"]
            );
        }
        if load == Load::Compute {
            self.execute("vm kill g", "monitor waits")?;
        }
        self.machine.pause()?;
        let value = match load {
            Load::Start | Load::Compute => seconds,
            _ => (MIB << 20) as f64 / seconds,
        };
        result.map(|()| Sample {
            value,
            command_line: self.machine.command_line().into(),
        })
    }

    fn execute(&mut self, command: &str, linux_answer: &str) -> anyhow::Result<()> {
        if self.machine.is_rayos() {
            self.machine.run_rayos(command, TIMEOUT).map(drop)
        } else {
            self.machine.run_linux("", linux_answer, TIMEOUT).map(drop)
        }
    }

    fn run(&mut self, load: Load) -> anyhow::Result<()> {
        let command = match load {
            Load::Start => {
                self.execute("vm start g", "monitor runs")?;
                self.shell = Some(BufReader::new(self.listener.accept()?.0));
                "true".into()
            }
            Load::Write => {
                format!("dd if=/dev/zero of=/dev/vda bs=1M count={MIB} oflag=direct conv=fsync")
            }
            Load::Read => format!("dd if=/dev/vda of=/dev/null bs=1M count={MIB} iflag=direct"),
            Load::Receive => format!("nc {HOST} {PORT} -e dd of=/dev/null bs=1M status=none"),
            Load::Send => {
                format!("nc {HOST} {PORT} -e dd if=/dev/zero bs=1M count={MIB} status=none")
            }
            Load::Compute => "awk 'BEGIN { for (i = 0; i < 50000; i++) sum += i }'".into(),
        };

        let shell = self.shell.as_mut().context("the guest has not started")?;
        shell
            .get_mut()
            .write_all(format!("{command} 2>/dev/null; echo $?\n").as_bytes())?;

        let moved = match load {
            Load::Receive => io::copy(
                &mut io::repeat(1).take(MIB << 20),
                &mut self.listener.accept()?.0,
            )?,
            Load::Send => io::copy(&mut self.listener.accept()?.0, &mut io::sink())?,
            _ => MIB << 20,
        };

        let mut status = String::new();
        shell.read_line(&mut status)?;
        ensure!(
            status == "0\n" && moved == MIB << 20,
            "{command}: status {status}, {moved} bytes"
        );
        Ok(())
    }
}

/// Builds a Linux system with KVM and this host's QEMU, which runs `script`. The nested guest's files must already be in `root`.
pub fn kvm_initramfs(
    root: &Path,
    version: &str,
    more_modules: &[&str],
    script: &str,
) -> anyhow::Result<PathBuf> {
    let monitor = process::find_program(qemu::PROGRAM).context("QEMU is not on PATH")?;
    linux::copy_with_libraries(root, &monitor)?;
    linux::copy_file(root, Path::new(linux::BUSYBOX))?;
    for firmware in ["bios-microvm.bin", "linuxboot_dma.bin", "kvmvapic.bin"] {
        linux::copy_file(root, &Path::new("/usr/share/qemu").join(firmware))?;
    }
    let modules = [
        linux::NETWORK_MODULES,
        &["virtio_blk"],
        linux::KVM_MODULES,
        more_modules,
    ]
    .concat();
    linux::copy_modules(root, version, &modules)?;
    let init = KVM_INIT
        .replace("MODULES", &modules.join(" "))
        .replace("QEMU", &monitor.to_string_lossy());
    linux::write_executable(&root.join("init"), &(init + script))?;
    linux::pack_initramfs(root, "initramfs-kvm")
}
