//! A serial line with deadlines and a log file.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

use super::client::SessionError;
use super::client::timed_out;
use crate::deadline::Deadline;
use crate::qemu::{BootSource, ExitKind, Machine, MachineExit, QemuConfig, is_retryable};
use crate::{kernel, workspace};

/// Time allowed for QEMU to exit after the serial line closes.
const END_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that one write blocks on a peer that is not reading, before the deadline is checked again.
const WRITE_SLICE_MAX: Duration = Duration::from_millis(200);

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    Bytes(Vec<u8>),
    /// No bytes arrived before the deadline.
    Nothing,
    /// The other end has closed the line.
    End,
}

#[derive(Debug)]
pub struct SerialLine {
    stream: UnixStream,
    machine: Option<Machine>,
    log: File,
    log_path: PathBuf,
}

impl SerialLine {
    /// Builds what is needed, starts the machine and takes its serial line. The timeout excludes the build.
    pub fn boot(config: &QemuConfig, timeout: Duration) -> Result<SerialLine, SessionError> {
        // Fail before building anything.
        if let Some(problem) = config.validation_error() {
            return Err(SessionError::Unusable(problem));
        }
        let start = || {
            let kernel = kernel::ensure_built(config.build)?;
            let payload = BootSource::prepare(config, &kernel)?;
            SerialLine::from_machine(Machine::start(config, &payload, Deadline::after(timeout))?)
        };
        start().map_err(|error: anyhow::Error| SessionError::from_start_error(&error))
    }

    pub fn from_machine(mut machine: Machine) -> anyhow::Result<SerialLine> {
        let stream = machine
            .take_serial()
            .context("the machine's serial line is in use")?;
        let mut line = SerialLine::from_stream(stream)?;
        line.machine = Some(machine);
        Ok(line)
    }

    /// Wraps a stream to any peer that speaks the kernel's serial protocol.
    pub fn from_stream(stream: UnixStream) -> anyhow::Result<SerialLine> {
        let log_path =
            workspace::new_serial_log().context("cannot create the serial log's directory")?;
        let log = File::create(&log_path)
            .with_context(|| format!("cannot create {}", log_path.display()))?;
        Ok(SerialLine {
            stream,
            machine: None,
            log,
            log_path,
        })
    }

    pub fn log_path(&self) -> &Path {
        &self.log_path
    }

    pub fn machine(&mut self) -> Option<&mut Machine> {
        self.machine.as_mut()
    }

    /// Waits until bytes arrive, the line closes or the deadline passes.
    pub fn receive(&mut self, deadline: Deadline) -> Result<Received, SessionError> {
        let mut buffer = [0; 4096];
        loop {
            let Some(left) = deadline.remaining() else {
                return Ok(Received::Nothing);
            };
            self.stream.set_read_timeout(Some(left)).map_err(broken)?;
            match self.stream.read(&mut buffer) {
                Ok(0) => return Ok(Received::End),
                Ok(count) => {
                    self.log.write_all(&buffer[..count]).map_err(broken)?;
                    return Ok(Received::Bytes(buffer[..count].to_vec()));
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                    return Ok(Received::End);
                }
                Err(error) if is_retryable(&error) => {}
                Err(error) => return Err(broken(error)),
            }
        }
    }

    /// Sends all of `bytes`. A closed line is not an error here: `receive` reports it after returning the remaining
    /// output.
    pub fn send(&mut self, mut bytes: &[u8], deadline: Deadline) -> Result<(), SessionError> {
        while !bytes.is_empty() {
            bytes = &bytes[self.send_some(bytes, deadline)?..];
        }
        Ok(())
    }

    /// Returns the number of bytes sent; 0 if the peer accepted none within a short time.
    pub fn send_some(&mut self, bytes: &[u8], deadline: Deadline) -> Result<usize, SessionError> {
        let Some(left) = deadline.remaining() else {
            return Err(timed_out("room on the serial line", Duration::ZERO));
        };
        self.stream
            .set_write_timeout(Some(left.min(WRITE_SLICE_MAX)))
            .map_err(broken)?;
        match self.stream.write(bytes) {
            Ok(count) => Ok(count),
            Err(error) if is_retryable(&error) => Ok(0),
            Err(error) if is_peer_gone(&error) => Ok(bytes.len()),
            Err(error) => Err(broken(error)),
        }
    }

    /// Returns how the peer terminated, after the line has closed.
    pub fn wait_for_exit(&mut self) -> MachineExit {
        let unknown = |what: &str| MachineExit {
            exit: ExitKind::Unknown(what.to_string()),
            reason: None,
        };
        let Some(machine) = &mut self.machine else {
            return unknown("its serial line closed");
        };
        match machine.wait(Deadline::after(END_TIMEOUT)) {
            Ok(Some(ending)) => ending,
            Ok(None) => unknown("its serial line closed while it still ran"),
            Err(error) => unknown(&error.to_string()),
        }
    }
}

fn broken(error: io::Error) -> SessionError {
    SessionError::Broken(error.to_string())
}

fn is_peer_gone(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
    )
}
