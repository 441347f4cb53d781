//! The standard streams of a process.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;

use anyhow::Result;
use rayos_oci::{Event, ExecIo};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{ioctl_fionbio, ioctl_fionread, retry_on_intr};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::spawn;
use crate::stream::{NodeStream, PAYLOAD_BYTES_MAX};

const INPUT_BUFFER_BYTES: usize = 32 << 10;
const TERMINAL_SIZE: Winsize = Winsize {
    ws_row: 24,
    ws_col: 80,
    ws_xpixel: 0,
    ws_ypixel: 0,
};

pub struct StandardStreams {
    pub kind: ExecIo,
    /// The process's ends. Keeping them open keeps ours from hanging up.
    pub inner: [OwnedFd; 3],
    /// Our ends of the standard output and, if it is separate, of the standard error.
    pub outputs: Vec<File>,
    input: Option<OwnedFd>,
}

impl StandardStreams {
    pub fn open(kind: ExecIo) -> Result<Self> {
        let mut input = None;
        let (inner, outputs) = match kind {
            ExecIo::Log => {
                let (output, stdout) = pipe()?;
                // The container can empty the pipe through /proc. A read that blocked would hold up `Kill`.
                ioctl_fionbio(&output, true)?;
                (
                    [File::open("/dev/null")?.into(), stdout.try_clone()?, stdout],
                    vec![output],
                )
            }
            ExecIo::Pipes => {
                let (stdin, writer) = pipe()?;
                let (output, stdout) = pipe()?;
                let (errors, stderr) = pipe()?;
                input = Some(writer);
                ([stdin, stdout, stderr], vec![output, errors])
            }
            ExecIo::Terminal => {
                let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
                let master = openpt(flags)?;
                unlockpt(&master)?;
                tcsetwinsize(&master, TERMINAL_SIZE)?;
                let peer = ioctl_tiocgptpeer(&master, flags)?;
                input = Some(master.try_clone()?);
                ([peer.try_clone()?, peer.try_clone()?, peer], vec![master])
            }
        };
        Ok(Self {
            kind,
            inner,
            outputs: outputs.into_iter().map(File::from).collect(),
            input,
        })
    }

    /// Starts a thread, which would keep the caller's namespaces alive.
    pub fn forward_input(&mut self, stream: &NodeStream) -> Result<()> {
        let input = self.input.take();
        input.map_or(Ok(()), |it| forward_input(stream, it.into()))
    }

    /// Sends the output that is available now.
    pub fn forward_output(&self, stream: &NodeStream) -> Result<()> {
        for (mut output, event) in self.outputs.iter().zip([Event::Output, Event::ErrorOutput]) {
            let mut bytes = vec![0; ioctl_fionread(output)? as usize];
            let count = match output.read(&mut bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                result => result?,
            };
            for chunk in bytes[..count].chunks(PAYLOAD_BYTES_MAX) {
                stream.send(&event(chunk.into()))?;
            }
        }
        Ok(())
    }
}

fn pipe() -> Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    // Opening /dev/stdout checks the mode of the pipe, and entry points change their user.
    rustix::fs::fchmod(&writer, 0o666.into())?;
    Ok((reader.into(), writer.into()))
}

fn forward_input(stream: &NodeStream, input: File) -> Result<()> {
    let stream = NodeStream(stream.0.try_clone()?);
    spawn(move || {
        // `io::copy` would splice, which keeps the pipe locked while it waits.
        let mut buffer = [0_u8; INPUT_BUFFER_BYTES];
        while let Ok(count @ 1..) = retry_on_intr(|| rustix::io::read(&stream.0, &mut buffer[..])) {
            if (&input).write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        if stream.is_closed() {
            // The input was cut, so the process must not see an end of it before it is killed.
            retry_on_intr(|| poll(&mut [PollFd::new(&input, PollFlags::empty())], None))?;
        }
        Ok(())
    });
    Ok(())
}
