//! Boots the kernel with two cores in Bochs, and runs the kernel's self-tests.
//!
//! Bochs checks rules of the architecture that QEMU's emulator skips. Its clock counts instructions.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::poll;
use rayos_tests::report::Report;
use xtask::kernel::{self, BuildProfile};
use xtask::namespace::Namespace;
use xtask::process;
use xtask::session::{SerialLine, Session};
use xtask::workspace::TempDir;

use super::pvh_disk::{self, MEMORY_MIB};
use crate::sched::selftest;

const WITHIN: Duration = Duration::from_secs(300);

/// Builds the Bochs configuration. A triple fault makes Bochs exit, which closes the serial line.
fn configuration(model: &str, serial: &TcpListener) -> Result<String> {
    let address = serial.local_addr()?;
    Ok(format!(
        "cpu: model={model}, count=2, ips=50000000, reset_on_triple_fault=0, ignore_bad_msrs=1
        panic: action=fatal
        megs: {MEMORY_MIB}
        clock: sync=none, time0=utc
        romimage: file=/usr/share/bochs/BIOS-bochs-latest, options=fastboot
        vgaromimage: file=/usr/share/vgabios/vgabios.bin
        display_library: rfb, options=\"timeout=0\"
        sound: driver=dummy
        com1: enabled=1, mode=socket-client, dev={address}
        ata0-master: type=disk, mode=flat, path=disk
        boot: disk
        "
    ))
}

struct Bochs {
    child: process::KillOnDrop,
    serial: TcpListener,
    scratch: TempDir,
    /// Keeps Bochs off the network: its only windowless display is a VNC server that listens on all addresses.
    _namespace: Namespace,
}

impl Bochs {
    fn start(model: &str) -> Result<Bochs> {
        let scratch = TempDir::new()?;
        let directory = scratch.path();
        let kernel = fs::read(kernel::ensure_built(BuildProfile::Release)?)?;
        let disk = pvh_disk::build(&kernel, "shell=framed-json")?;
        fs::write(directory.join("disk"), disk)?;

        let namespace = Namespace::new()?;
        let serial = namespace.run_inside(|| TcpListener::bind("127.0.0.1:0"))??;
        serial.set_nonblocking(true)?;
        fs::write(directory.join("bochsrc"), configuration(model, &serial)?)?;
        // Debian's build starts in its debugger.
        fs::write(directory.join("debugger"), "continue\nquit\n")?;
        let log = File::create(directory.join("log"))?;
        let mut command = namespace.command("bochs")?;
        command
            .args(["-q", "-f", "bochsrc", "-rc", "debugger"])
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        Ok(Bochs {
            child: process::spawn_long_lived(command)?,
            serial,
            scratch,
            _namespace: namespace,
        })
    }

    fn session(&mut self) -> Result<Session> {
        let stream = poll::until("the serial line", WITHIN, || match self.serial.accept() {
            Ok((stream, _)) => Ok(Some(stream)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                ensure!(self.child.0.try_wait()?.is_none(), "Bochs did not start");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        })?;
        // `SerialLine` takes a `UnixStream`, but Bochs offers only TCP. The conversion works because `SerialLine` uses
        // only calls that both socket types support.
        let stream = UnixStream::from(OwnedFd::from(stream));
        let mut session = Session::from_line(SerialLine::from_stream(stream)?);
        session.wait_until_ready(WITHIN)?;
        Ok(session)
    }

    /// The reason why Bochs aborted, if it did, and the tail of its log.
    fn diagnosis(&self) -> String {
        let log = fs::read(self.scratch.path().join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        let panic = lines.iter().position(|line| line.contains(">>PANIC<<"));
        let end = panic.map_or(lines.len(), |index| index + 1);
        let tail = lines[end.saturating_sub(30)..end].join("\n");
        match tail.contains("exception with no resolution") {
            true => format!("triple fault; Bochs's log ends with\n{tail}"),
            false => format!("Bochs's log ends with\n{tail}"),
        }
    }
}

fn run_self_tests(session: &mut Session, vendor: &str) -> Result<()> {
    let cpu = Report::query(session, "cpu")?;
    ensure!(cpu.fields("processor")?["vendor"] == vendor, "{cpu:?}");
    ensure!(cpu.number("processor", "cores_online")? == 2, "{cpu:?}");
    for test in ["exceptions", "wakeups 200", "preemption 1"] {
        selftest::check_passed(&selftest::run(session, test, WITHIN)?)?;
    }
    Ok(())
}

fn passes_self_tests(model: &str, vendor: &str) -> Result<()> {
    let mut bochs = Bochs::start(model)?;
    let session = bochs.session();
    let result = session.and_then(|mut session| run_self_tests(&mut session, vendor));
    result.with_context(|| bochs.diagnosis())
}

#[test]
fn two_intel_cores_pass_the_self_tests() -> Result<()> {
    passes_self_tests("corei7_haswell_4770", "GenuineIntel")
}

#[test]
fn two_amd_cores_pass_the_self_tests() -> Result<()> {
    passes_self_tests("ryzen", "AuthenticAMD")
}
