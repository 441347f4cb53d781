//! The standard streams of a process.
//!
//! Invariant: none of our ends blocks, because that would hold up `Kill`.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;

use anyhow::{Context, Result};
use rayos_init_protocol::{Event, ProcessIo, WindowSize};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{ioctl_fionbio, ioctl_fionread, retry_on_intr};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::stream::{NodeStream, PAYLOAD_BYTES_MAX};

/// The default size of a pipe.
const READ_BYTES_MAX: u64 = 64 << 10;
const LINE_END_TIMEOUT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 30_000_000,
};

pub struct StandardStreams {
    pub is_terminal: bool,
    /// The process's ends. Keeping them open keeps ours from hanging up.
    pub inner: [OwnedFd; 3],
    /// Our ends of the standard output and, if it is separate, of the standard error.
    outputs: Vec<File>,
    input: Option<File>,
    pub unwritten: Vec<u8>,
    pub has_input_ended: bool,
    pub is_output_held: bool,
}

impl StandardStreams {
    pub fn open(io: ProcessIo) -> Result<Self> {
        let mut input = None;
        let (inner, outputs) = if io.terminal.is_some() {
            let (master, peer) = terminal().context("cannot open a terminal")?;
            input = Some(master.try_clone()?);
            ([peer.try_clone()?, peer.try_clone()?, peer], vec![master])
        } else {
            let stdin = if io.has_input {
                let (stdin, writer) = pipe()?;
                input = Some(writer);
                stdin
            } else {
                File::open("/dev/null")
                    .context("cannot open /dev/null")?
                    .into()
            };
            let (output, stdout) = pipe()?;
            let (errors, stderr) = pipe()?;
            ([stdin, stdout, stderr], vec![output, errors])
        };

        for own in outputs.iter().chain(&input) {
            ioctl_fionbio(own, true).context("FIONBIO")?;
        }

        let streams = Self {
            is_terminal: io.terminal.is_some(),
            inner,
            outputs: outputs.into_iter().map(File::from).collect(),
            input: input.map(File::from),
            unwritten: Vec::new(),
            has_input_ended: false,
            is_output_held: false,
        };
        streams.resize(io.terminal.unwrap_or_default())?;
        Ok(streams)
    }

    pub fn resize(&self, size: WindowSize) -> Result<()> {
        if !self.is_terminal {
            return Ok(());
        }
        let size = Winsize {
            ws_row: size.rows,
            ws_col: size.columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&self.outputs[0], size).context("cannot resize the terminal")
    }

    pub fn output_poll_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        self.outputs.iter().map(|it| PollFd::new(it, PollFlags::IN))
    }

    pub fn input_poll_fd(&self) -> Option<PollFd<'_>> {
        let input = self.input.as_ref().filter(|_| !self.unwritten.is_empty())?;
        Some(PollFd::new(input, PollFlags::OUT))
    }

    /// Writes the input that fits now.
    pub fn forward_input(&mut self, stream: &NodeStream) -> Result<()> {
        if !self.unwritten.is_empty() {
            let count = match self.input.as_mut().map(|it| it.write(&self.unwritten)) {
                Some(Ok(count)) => count,
                Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                // The process goes on without it.
                _ => self.unwritten.len(),
            };
            self.unwritten.drain(..count);
            stream.send(&Event::InputTaken(count))?;
        }
        if self.has_input_ended && self.unwritten.is_empty() {
            self.input = None;
        }
        Ok(())
    }

    /// Sends the output that is available now.
    pub fn forward_output(&self, stream: &NodeStream) -> Result<()> {
        for (output, event) in self.outputs.iter().zip([Event::Output, Event::ErrorOutput]) {
            let mut bytes = read_available(output)?;
            // A terminal passes a line and its end separately, and this thread may run in between. An echo must not wait.
            if self.is_terminal && bytes.len() > 1 && !bytes.ends_with(b"\n") {
                let mut fds = [PollFd::new(output, PollFlags::IN)];
                retry_on_intr(|| poll(&mut fds, Some(&LINE_END_TIMEOUT))).context("poll")?;
                bytes.extend(read_available(output)?);
            }
            for chunk in bytes.chunks(PAYLOAD_BYTES_MAX) {
                stream.send(&event(chunk.into()))?;
            }
        }
        Ok(())
    }
}

fn read_available(mut output: &File) -> Result<Vec<u8>> {
    let available = ioctl_fionread(output).context("FIONREAD")?;
    let mut bytes = vec![0; available.min(READ_BYTES_MAX) as usize];
    let count = match output.read(&mut bytes) {
        // The container can empty the pipe through /proc.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
        result => result.context("cannot read the output")?,
    };
    bytes.truncate(count);
    Ok(bytes)
}

fn pipe() -> Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = io::pipe().context("cannot create a pipe")?;
    // Opening /dev/stdout checks the mode of the pipe, and entry points change their user.
    rustix::fs::fchmod(&writer, 0o666.into())?;
    Ok((reader.into(), writer.into()))
}

fn terminal() -> Result<(OwnedFd, OwnedFd)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = openpt(flags)?;
    unlockpt(&master)?;
    let peer = ioctl_tiocgptpeer(&master, flags)?;
    Ok((master, peer))
}
