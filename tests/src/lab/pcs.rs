//! PCs that are installed from one stick and form a cluster on the lab's network.

use std::fs::{self, File};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_sim::framed::{Answer, Decoder};
use xtask::deadline::Deadline;
use xtask::image::BootFiles;
use xtask::qemu::devices::{Device, HardwareModel, NetBackend};
use xtask::qemu::{Boot, BootMedium, BootSource, Machine, QemuConfig};

use super::dhcp_server::DhcpServer;
use super::distribution::Distribution;
use super::transient::{ensure_yet, is_transient};
use super::{BRIDGE, Lab, shell};
use crate::docker::DockerCli;
use crate::report::Report;
use crate::{poll, screen};

pub const FLOATING: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 250));
pub const FLOATING_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x250));
/// Only detects hangs.
pub const WITHIN: Duration = Duration::from_secs(300);

const LEASE_SECONDS: u32 = 3600;
/// The client accepts the first host key that it sees, and no other.
pub const SSH_OPTIONS: &str = "-F none -i key -o BatchMode=yes -o LogLevel=error \
    -o UserKnownHostsFile=known_hosts -o StrictHostKeyChecking=accept-new";

/// The files of the default stick, with further `settings`.
pub fn boot_files(settings: &str) -> Result<BootFiles> {
    let kernel = xtask::kernel::ensure_built(QemuConfig::new(Boot::Uefi).build)?;
    BootFiles::new(&kernel, settings)
}

/// A network with DHCP, a Linux client, and a stick.
pub struct Site {
    dhcp: Mutex<Option<DhcpServer>>,
    pub lab: Lab,
    stick: BootSource,
    pub distribution: Distribution,
    /// The memory of each PC.
    pub memory_mib: u32,
    pub disk_bytes: u64,
}

/// A running PC. Dropping it cuts the power, and its disk stays.
pub struct Pc {
    pub number: u8,
    pub machine: Machine,
    serial: UnixStream,
    answers: Receiver<Answer>,
}

impl Site {
    pub fn new(files: BootFiles) -> Result<Site> {
        Site::with_distribution(Distribution::Checkout(files))
    }

    fn with_distribution(distribution: Distribution) -> Result<Site> {
        let lab = Lab::new()?;
        // Otherwise the bridge takes the lowest address of its ports, which changes as they come and go.
        let pin = format!("link set {BRIDGE} address 52:54:00:00:01:00");
        lab.namespace().run_ip(&pin)?;
        let image = distribution.write_stick(lab.scratch_dir().path())?;
        Ok(Site {
            dhcp: Mutex::new(Some(DhcpServer::dnsmasq(&lab, LEASE_SECONDS, &[])?)),
            lab,
            stick: BootSource::Image(image),
            distribution,
            memory_mib: 256,
            disk_bytes: 768 << 20,
        })
    }

    pub fn for_linux_containers() -> Result<Site> {
        let mut site = Site::with_distribution(Distribution::for_linux_containers()?)?;
        site.memory_mib = 2048;
        site.disk_bytes = 8 << 30;
        Ok(site)
    }

    /// Installs the nodes 1 to 3, and gives them the floating addresses and the client's SSH key.
    pub fn cluster(&self) -> Result<Vec<Pc>> {
        let mut pcs = self.cluster_without_addresses()?;
        for address in [FLOATING, FLOATING_V6] {
            pcs[0].retry(&format!("cluster address add {address}"))?;
        }
        Ok(pcs)
    }

    /// Like `cluster`, without the floating addresses.
    pub fn cluster_without_addresses(&self) -> Result<Vec<Pc>> {
        let mut pcs = self.install(1..=3)?;
        let (first, others) = pcs.split_first_mut().context("no PC")?;
        for blank in others {
            first.admit(blank)?;
        }
        first.wait_for_count("cluster keys", "registered", 3)?;
        first.wait_for_count("raft nodes", "voter", 3)?;
        self.add_ssh_key(first)?;
        Ok(pcs)
    }

    /// Lets the client log in. Creates its SSH key if it has none.
    pub fn add_ssh_key(&self, pc: &mut Pc) -> Result<()> {
        let key = shell(
            &self.lab,
            "test -e key || ssh-keygen -qN '' -t ed25519 -f key; cat key.pub",
        )?;
        pc.retry(&format!("ssh add {}", key.trim()))?;
        Ok(())
    }

    /// Installs new PCs, and boots them without the stick.
    pub fn install(&self, numbers: RangeInclusive<u8>) -> Result<Vec<Pc>> {
        let install = |number: u8| -> Result<Pc> {
            File::create(self.disk(number))?.set_len(self.disk_bytes)?;
            self.lab.namespace().add_tap(&tap(number))?;
            self.connect(number)?;
            self.start(number, &self.stick)?.confirm("install disk0")?;
            self.boot(number)
        };
        start_together(numbers, install)
    }

    /// Removes the disk and the cable of a PC that is off, so that a new PC can have its number.
    pub fn destroy(&self, number: u8) -> Result<()> {
        fs::remove_file(self.disk(number))?;
        let line = format!("link delete {}", tap(number));
        self.lab.namespace().run_ip(&line).map(drop)
    }

    pub fn boot_all(&self, numbers: &[u8]) -> Result<Vec<Pc>> {
        start_together(numbers.iter().copied(), |number| self.boot(number))
    }

    /// Switches an installed PC on.
    pub fn boot(&self, number: u8) -> Result<Pc> {
        self.start(number, &BootSource::Installed)
    }

    fn start(&self, number: u8, source: &BootSource) -> Result<Pc> {
        let mac = mac(number);
        let card = Device::network("net0", NetBackend::Tap(tap(number)), &mac);
        let disk = Device::disk(self.disk(number)).with_model(HardwareModel::NVME);
        let config = QemuConfig::new(Boot::Uefi)
            .memory_mib(self.memory_mib)
            .medium(BootMedium::UsbStorage)
            .in_namespace(self.lab.namespace().proc_path())
            .with_device(card.with_model(HardwareModel::E1000E))
            .with_device(disk.with_property("bootindex=1"))
            .allow_reboot();
        let mut machine = Machine::start(&config, source, Deadline::after(WITHIN))?;

        let serial = machine.take_serial().context("no serial line")?;
        let (sender, answers) = channel();
        let mut output = serial.try_clone()?;
        let mut sink = SerialSink {
            log: File::create(xtask::workspace::new_serial_log()?)?,
            decoder: Decoder::default(),
            answers: sender,
        };
        // The firmware stalls if nobody reads the serial line, and a PC may reboot at any time.
        std::thread::spawn(move || std::io::copy(&mut output, &mut sink));

        let mut pc = Pc {
            number,
            machine,
            serial,
            answers,
        };
        pc.wait_for_screen("ok    10.77.0.")?;
        Ok(pc)
    }

    pub fn disk(&self, number: u8) -> PathBuf {
        self.lab.scratch_dir().path().join(format!("disk{number}"))
    }

    pub fn connect(&self, number: u8) -> Result<()> {
        let line = format!("link set {} master {BRIDGE}", tap(number));
        self.lab.namespace().run_ip(&line).map(drop)
    }

    /// Drops all frames from and to a PC. Its link stays up.
    pub fn cut_off(&self, number: u8) -> Result<()> {
        let line = format!("link set {} nomaster", tap(number));
        self.lab.namespace().run_ip(&line).map(drop)
    }

    /// Makes the server ignore all clients of DHCP. It still answers DNS, which applications need.
    pub fn stop_dhcp(&self) -> Result<()> {
        self.restart_dnsmasq(&["--dhcp-ignore=tag:!known".to_string()])
    }

    /// Makes the server ignore the client with this MAC address, so that another server can answer it.
    pub fn ignore_dhcp_client(&self, mac: &str) -> Result<()> {
        self.restart_dnsmasq(&[format!("--dhcp-host={mac},ignore")])
    }

    /// Starts a DHCP server that refuses the PCs' leases, and gives each PC the address that is listed with its number.
    pub fn start_dhcp(&self, addresses: &[(u8, Ipv4Addr)]) -> Result<()> {
        let mut options = vec!["--dhcp-authoritative".to_string()];
        for (number, address) in addresses {
            options.push(format!("--dhcp-host={},{address}", mac(*number)));
        }
        self.restart_dnsmasq(&options)
    }

    fn restart_dnsmasq(&self, options: &[String]) -> Result<()> {
        let options = Vec::from_iter(options.iter().map(String::as_str));
        let mut server = self.dhcp.lock().expect("no panic");

        // The old server must release its ports first.
        *server = None;
        *server = Some(DhcpServer::dnsmasq(&self.lab, LEASE_SECONDS, &options)?);
        Ok(())
    }

    /// Runs a shell line on the client, and repeats it after a transient error.
    pub fn client(&self, line: &str) -> Result<String> {
        retry(line, || shell(&self.lab, line))
    }

    /// Runs a command at the floating address, and repeats it after a transient error.
    pub fn ssh(&self, command: &str) -> Result<String> {
        self.client(&format!("ssh {SSH_OPTIONS} {FLOATING} '{command}'"))
    }

    /// Returns Docker's clients, which log in at `address`.
    pub fn docker(&self, address: IpAddr) -> Result<DockerCli> {
        let mut docker = DockerCli::new(&self.lab.scratch_dir().path().join("key"))?;
        docker.host = Some(format!("ssh://{address}"));
        docker.namespace = Some(self.lab.namespace().proc_path().into());
        Ok(docker)
    }

    /// Copies a file to the node that holds the floating address.
    pub fn upload(&self, name: &str, bytes: &[u8]) -> Result<()> {
        fs::write(self.lab.scratch_dir().path().join(name), bytes)?;
        let line = format!("scp {SSH_OPTIONS} {name} {FLOATING}:");
        self.client(&line).map(drop)
    }
}

impl Pc {
    /// Runs a command that may fail. A PC that is rebooting loses the line.
    pub fn try_run(&mut self, line: &str) -> Result<Answer> {
        writeln!(self.serial, "{line}")?;
        let answer = self.answers.recv_timeout(WITHIN);
        answer.with_context(|| format!("PC {} does not answer {line}", self.number))
    }

    pub fn run(&mut self, line: &str) -> Result<String> {
        let answer = self.try_run(line)?;
        ensure!(answer.has_succeeded, "{line}: {}", answer.text);
        Ok(answer.text)
    }

    /// Prints the answers to commands that may fail.
    pub fn print(&mut self, lines: &[impl AsRef<str>]) -> Result<()> {
        for line in lines {
            let line = line.as_ref();
            let answer = self.try_run(line)?;
            println!("node {}> {line}\n{}", self.number, answer.text);
        }
        Ok(())
    }

    /// Repeats a command after a transient error, because a slow host can cause an election at any moment.
    pub fn retry(&mut self, line: &str) -> Result<String> {
        retry(line, || self.run(line))
    }

    /// Repeats a command until its answer has `part` exactly `count` times.
    pub fn wait_for_count(&mut self, line: &str, part: &str, count: usize) -> Result<()> {
        retry(line, || {
            let answer = self.try_run(line)?;
            let text = answer.text;
            // Any error would pass for the absence of `part`.
            ensure!(count > 0 || answer.has_succeeded, "{text}");

            let found = text.matches(part).count();
            ensure_yet(
                found == count,
                &format!("expected {count} times {part}: {text}"),
            )
        })
    }

    pub fn wait_for_screen(&mut self, text: &str) -> Result<()> {
        let picture = format!("pc{}", self.number);
        screen::wait_for_text(&mut self.machine, &[text], &picture, WITHIN).map(drop)
    }

    /// Runs a command, and then the one that it asks for.
    pub fn confirm(&mut self, line: &str) -> Result<()> {
        let plan = self.retry(line)?;
        let (_, command) = plan.split_once("run: ").with_context(|| plan.clone())?;
        self.run(command.trim()).map(drop)
    }

    pub fn report(&mut self, line: &str) -> Result<Report> {
        Report::parse(self.run(&format!("{line} | json"))?.trim())
    }

    pub fn holds_address(&mut self) -> Result<bool> {
        Ok(self.run("cluster address | json")?.contains("\"holding\""))
    }

    pub fn admit(&mut self, blank: &mut Pc) -> Result<()> {
        let command = blank.retry("cluster code")?;
        self.run(command.trim()).map(drop)
    }
}

/// Logs a PC's serial output, and passes on the answers in it.
struct SerialSink {
    log: File,
    decoder: Decoder,
    answers: Sender<Answer>,
}

impl Write for SerialSink {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.log.write_all(bytes)?;
        for answer in self.decoder.decode_answers(bytes) {
            self.answers.send(answer).map_err(std::io::Error::other)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.log.flush()
    }
}

/// Waits until a PC has a role, and returns its number.
pub fn find(pcs: &mut [Pc], has_role: impl Fn(&mut Pc) -> Result<bool>) -> Result<u8> {
    poll::until("a PC with the role", WITHIN, || {
        for pc in pcs.iter_mut() {
            if has_role(pc)? {
                return Ok(Some(pc.number));
            }
        }
        Ok(None)
    })
}

fn start_together(
    numbers: impl Iterator<Item = u8>,
    start: impl Fn(u8) -> Result<Pc> + Copy + Send,
) -> Result<Vec<Pc>> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(numbers.map(|it| scope.spawn(move || start(it))));
        let results = threads.into_iter().map(|it| it.join().expect("no panic"));
        results.collect()
    })
}

fn mac(number: u8) -> String {
    format!("52:54:00:00:01:{number:02x}")
}

fn tap(number: u8) -> String {
    format!("pc{number}")
}

/// Repeats `attempt` while its error is [transient](super::transient). A timeout names the last error.
pub fn retry<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let mut last_error = String::new();
    let result = poll::rarely_until(what, WITHIN, || match attempt() {
        Ok(value) => Ok(Some(value)),
        Err(error) if is_transient(&error) => {
            last_error = format!("{error:#}");
            Ok(None)
        }
        Err(error) => {
            last_error = format!("{what}: the error is not one that passes by itself");
            Err(error)
        }
    });
    result.context(last_error)
}
