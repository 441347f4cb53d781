//! Boots the BIOS image in Bochs.
//!
//! Bochs checks rules of the architecture that QEMU's emulator skips. Its clock counts instructions. Its VNC display
//! has only 256 colours, so the kernel gets no screen.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use xtask::image::{BootFiles, Firmware};
use xtask::kernel::{self, BuildProfile};
use xtask::namespace::Namespace;
use xtask::process;
use xtask::session::{SerialLine, Session};
use xtask::workspace::TempDir;

use crate::lab::guest::Guest;
use crate::poll;

pub const WITHIN: Duration = Duration::from_secs(300);
/// The name of an option ROM that the firmware runs, if the scratch directory has one.
pub const OPTION_ROM: &str = "option.rom";

/// Builds the Bochs configuration. A triple fault makes Bochs exit, which closes the serial line.
fn configuration(processor: &str, serial: &TcpListener) -> Result<String> {
    let address = serial.local_addr()?;
    Ok(format!(
        "cpu: {processor}, reset_on_triple_fault=0, ignore_bad_msrs=0
        panic: action=fatal
        megs: 512
        clock: sync=none, time0=utc
        romimage: file=/usr/share/bochs/BIOS-bochs-latest, options=fastboot
        vgaromimage: file=/usr/share/vgabios/vgabios.bin
        display_library: rfb, options=\"timeout=0\"
        sound: driver=dummy
        com1: enabled=1, mode=socket-client, dev={address}
        ata0-master: type=disk, mode=flat, path=rayos-bios.img
        boot: disk
        pci: enabled=1, chipset=i440fx, slot1=e1000, slot2=usb_xhci
        e1000: enabled=1, mac=52:54:00:12:34:56, ethmod=slirp
        usb_xhci: enabled=1, port1=disk, options1=\"speed:super, path:usb.img\"
        "
    ))
}

pub struct Bochs {
    child: process::KillOnDrop,
    serial: TcpListener,
    pub scratch: TempDir,
    /// Keeps Bochs off the network: its only windowless display is a VNC server that listens on all addresses.
    pub namespace: Namespace,
}

impl Bochs {
    fn start(processor: &str, scratch: TempDir) -> Result<Bochs> {
        let directory = scratch.path();
        let kernel = kernel::ensure_built(BuildProfile::Release)?;
        BootFiles::new(&kernel, "shell=framed-json")?.write_disk(Firmware::Bios, directory)?;

        let namespace = Namespace::new()?;
        let serial = namespace.run_inside(|| TcpListener::bind("127.0.0.1:0"))??;
        serial.set_nonblocking(true)?;
        let mut configuration = configuration(processor, &serial)?;
        if directory.join(OPTION_ROM).exists() {
            configuration += &format!("optromimage1: file={OPTION_ROM}, address=0xd0000\n");
        }
        fs::write(directory.join("bochsrc"), configuration)?;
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
            namespace,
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
        if tail.contains("exception with no resolution") {
            format!("triple fault; Bochs's log ends with\n{tail}")
        } else {
            format!("Bochs's log ends with\n{tail}")
        }
    }
}

/// Boots a machine whose USB disk is the file `usb.img` in `scratch`. A failure of `test` includes the end of the log.
pub fn with_bochs(
    processor: &str,
    scratch: TempDir,
    test: impl FnOnce(Guest, &Bochs) -> Result<()>,
) -> Result<()> {
    let mut bochs = Bochs::start(processor, scratch)?;
    let result = bochs
        .session()
        .and_then(|session| test(Guest { session }, &bochs));
    result.with_context(|| bochs.diagnosis())
}
