//! A vsock stream that carries messages to and from the node.

use std::fs::File;
use std::io::{self, Read, Write};

use anyhow::{Context, Result};
use rayos_init_protocol::{Event, GuestRequest, MESSAGE_BYTES_MAX};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::net::{SendFlags, Shutdown, send, shutdown};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::sys;

/// The most text or output in one event.
pub const PAYLOAD_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 16;

pub struct NodeStream(pub File);

impl NodeStream {
    pub fn open(request: &GuestRequest) -> Result<Self> {
        let stream = Self(
            sys::connect_vsock()
                .context("cannot reach the node")?
                .into(),
        );
        stream.send(request)?;
        Ok(stream)
    }

    pub fn send(&self, message: &impl Serialize) -> Result<()> {
        Ok((&self.0).write_all(&rayos_init_protocol::encode(message))?)
    }

    /// Sends the events in one packet.
    pub fn send_all(&self, events: &[Event]) -> Result<()> {
        let bytes = Vec::from_iter(events.iter().flat_map(rayos_init_protocol::encode));
        Ok((&self.0).write_all(&bytes)?)
    }

    /// Reads one message, and nothing of what follows it.
    pub fn receive<T: DeserializeOwned>(&self) -> Result<T> {
        let mut length = [0; 4];
        (&self.0).read_exact(&mut length)?;
        let mut body = vec![0; u32::from_le_bytes(length) as usize];
        (&self.0).read_exact(&mut body)?;
        postcard::from_bytes(&body).ok().context("invalid message")
    }

    /// Whether the node has sent something, or has closed the stream.
    pub fn has_input(&self) -> Result<bool> {
        let mut fds = [PollFd::new(&self.0, PollFlags::IN)];
        let ready_count = retry_on_intr(|| poll(&mut fds, Some(&Timespec::default())));
        Ok(ready_count.context("poll")? > 0)
    }

    pub fn fail(&self, error: &anyhow::Error) -> Result<()> {
        self.finish_with(&Event::Failed(error_text(error)))
    }

    /// Sends the last message, and discards what the node sends until it has noticed.
    pub fn finish_with(&self, message: &impl Serialize) -> Result<()> {
        if self.is_closed() {
            return Ok(());
        }
        self.send(message)?;
        let _ = shutdown(&self.0, Shutdown::Write);
        io::copy(&mut &self.0, &mut io::sink())?;
        Ok(())
    }

    /// Whether the node no longer receives. `poll` cannot tell that from a half-close.
    pub fn is_closed(&self) -> bool {
        send(&self.0, &[], SendFlags::empty()).is_err()
    }
}

pub fn error_text(error: &anyhow::Error) -> String {
    let mut text = format!("{error:#}").replace(char::is_control, "");
    text.truncate(text.floor_char_boundary(PAYLOAD_BYTES_MAX));
    text
}
