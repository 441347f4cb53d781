//! Session channels (RFC 4254, sections 5 and 6), without forwarding.
//!
//! Limits: `CHANNELS_MAX`; at most `WINDOW_BYTES` of unconsumed data per channel.

use super::{Connection, Event, KexState, OUTPUT_BYTES};
use crate::SshError;
use crate::wire::{Reader, ReaderExt, Writer, number};
use alloc::string::String;

/// The maximum number of channels per connection. OpenSSH has the same limit.
pub const CHANNELS_MAX: usize = 10;
pub const WINDOW_BYTES: usize = 128 * 1024;
/// Maximum data per packet, in either direction.
const DATA_BYTES_MAX: usize = 32 * 1024;
const PROHIBITED: u32 = 1;
const RESOURCE_SHORTAGE: u32 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    Shell,
    Command(String),
    Sftp,
}

/// Terminal size as reported by the client; 0 if unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PtySize {
    pub columns: u32,
    pub rows: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChannelStream {
    Output,
    Errors,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Opened,
    Running,
    /// Closed by us, but not yet by the client.
    Closing,
}

pub struct Channel {
    id: u32,
    /// The client's channel number.
    peer: u32,
    stage: Stage,
    terminal: Option<PtySize>,
    /// The number of bytes that we may still send. Each packet may carry at most `packet_bytes_max` of them.
    remote_window: u32,
    packet_bytes_max: u32,
    /// The number of bytes that the client may still send. The next window adjustment raises it by `consumed`.
    local_window: usize,
    consumed: usize,
}

impl Connection {
    /// Sends as many bytes as currently allowed and returns the count.
    pub fn write(&mut self, id: u32, stream: ChannelStream, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while let KexState::Idle = self.exchange {
            let space = OUTPUT_BYTES.saturating_sub(self.output.len());
            let Some(channel) = self.running(id) else {
                break;
            };
            let allowed = channel.remote_window.min(channel.packet_bytes_max) as usize;
            let count = rest.len().min(allowed).min(space);
            if count == 0 {
                break;
            }
            channel.remote_window -= count as u32;
            let head = match stream {
                ChannelStream::Output => Writer::new(number::CHANNEL_DATA).u32(channel.peer),
                ChannelStream::Errors => Writer::new(number::CHANNEL_EXTENDED_DATA)
                    .u32(channel.peer)
                    .u32(1),
            };
            self.send(head.string(&rest[..count]));
            self.maybe_rekey();
            rest = &rest[count..];
        }
        bytes.len() - rest.len()
    }

    /// Reports that `count` bytes of `Event::Data` have been processed, so that the client may send more.
    pub fn on_consumed(&mut self, id: u32, count: usize) {
        let Some(channel) = self.running(id) else {
            return;
        };
        channel.consumed += count;
        if channel.consumed >= WINDOW_BYTES / 4 {
            let more = core::mem::take(&mut channel.consumed);
            channel.local_window += more;
            let message = Writer::new(number::CHANNEL_WINDOW_ADJUST).u32(channel.peer);
            self.send(message.u32(more as u32));
        }
    }

    /// Sends the exit status and closes the channel, which yields no further events.
    pub fn exit_channel(&mut self, id: u32, status: u32) {
        let Some(channel) = self.running(id) else {
            return;
        };
        channel.stage = Stage::Closing;
        let peer = channel.peer;
        let head = |kind| Writer::new(kind).u32(peer);
        self.send(
            head(number::CHANNEL_REQUEST)
                .string("exit-status")
                .byte(0)
                .u32(status),
        );
        self.send(head(number::CHANNEL_EOF));
        self.send(head(number::CHANNEL_CLOSE));
    }

    /// Returns whether the client still has a channel open.
    pub fn has_channels(&self) -> bool {
        !self.channels.is_empty()
    }

    fn running(&mut self, id: u32) -> Option<&mut Channel> {
        let mut channels = self.channels.iter_mut();
        channels.find(|it| it.id == id && it.stage == Stage::Running)
    }

    pub(super) fn on_open(&mut self, mut reader: Reader<'_>) -> Result<(), SshError> {
        let kind = reader.string()?;
        let peer = reader.u32()?;
        let remote_window = reader.u32()?;
        let packet_bytes_max = reader.u32()?;

        let open_failure = |code, reason| {
            let message = Writer::new(number::CHANNEL_OPEN_FAILURE)
                .u32(peer)
                .u32(code);
            message.string(reason).string("")
        };

        let id = self.channels_opened;
        let reply = match id.checked_add(1) {
            _ if kind != b"session" => open_failure(PROHIBITED, "RayOS forwards nothing"),
            Some(next) if self.channels.len() < CHANNELS_MAX => {
                self.channels_opened = next;
                self.channels.push(Channel {
                    id,
                    peer,
                    stage: Stage::Opened,
                    terminal: None,
                    remote_window,
                    packet_bytes_max,
                    local_window: WINDOW_BYTES,
                    consumed: 0,
                });
                let message = Writer::new(number::CHANNEL_OPEN_CONFIRMATION)
                    .u32(peer)
                    .u32(id);
                message.u32(WINDOW_BYTES as u32).u32(DATA_BYTES_MAX as u32)
            }
            _ => open_failure(RESOURCE_SHORTAGE, "too many sessions on this connection"),
        };

        self.send(reply);
        Ok(())
    }

    pub(super) fn on_channel(
        &mut self,
        kind: u8,
        mut reader: Reader<'_>,
    ) -> Result<Option<Event>, SshError> {
        let id = reader.u32()?;
        let index = self.channels.iter().position(|it| it.id == id);
        let index = index.ok_or(SshError::Unexpected)?;
        let channel = &mut self.channels[index];
        let peer = channel.peer;
        let stage = channel.stage;

        let event = match kind {
            number::CHANNEL_CLOSE => {
                self.channels.swap_remove(index);
                if stage != Stage::Closing {
                    self.send(Writer::new(number::CHANNEL_CLOSE).u32(peer));
                }
                Event::Closed(id)
            }
            _ if stage == Stage::Closing => return Ok(None),
            number::CHANNEL_WINDOW_ADJUST => {
                channel.remote_window = channel.remote_window.saturating_add(reader.u32()?);
                return Ok(None);
            }
            number::CHANNEL_DATA if stage == Stage::Running => {
                let bytes = reader.string()?;
                let left = channel.local_window.checked_sub(bytes.len());
                channel.local_window = left.ok_or(SshError::WindowExceeded)?;
                Event::Data(id, bytes.into())
            }
            number::CHANNEL_EOF => Event::InputEnded(id),
            number::CHANNEL_REQUEST => {
                let name = reader.string()?;
                let wants_reply = reader.flag()?;
                let (reply, event) = channel.on_request(name, reader)?;
                if wants_reply {
                    self.send(Writer::new(reply).u32(peer));
                }
                return Ok(event);
            }
            _ => return Err(SshError::Unexpected),
        };
        Ok((stage == Stage::Running).then_some(event))
    }
}

impl Channel {
    /// Returns the reply's message number and any event.
    fn on_request(
        &mut self,
        name: &[u8],
        mut reader: Reader<'_>,
    ) -> Result<(u8, Option<Event>), SshError> {
        let program = match (name, self.stage) {
            (b"pty-req", Stage::Opened) => {
                reader.string()?;
                self.terminal = Some(size(reader)?);
                return Ok((number::CHANNEL_SUCCESS, None));
            }
            (b"window-change", _) if self.terminal.is_some() => {
                let size = *self.terminal.insert(size(reader)?);
                let event = (self.stage == Stage::Running).then_some(Event::Resized(self.id, size));
                return Ok((number::CHANNEL_SUCCESS, event));
            }
            (b"shell", Stage::Opened) => Some(Program::Shell),
            (b"exec", Stage::Opened) => reader.text().ok().map(|it| Program::Command(it.into())),
            (b"subsystem", Stage::Opened) => (reader.string()? == b"sftp").then_some(Program::Sftp),
            _ => None,
        };
        let Some(program) = program else {
            return Ok((number::CHANNEL_FAILURE, None));
        };
        self.stage = Stage::Running;
        Ok((
            number::CHANNEL_SUCCESS,
            Some(Event::Started(self.id, program, self.terminal)),
        ))
    }
}

fn size(mut reader: Reader<'_>) -> Result<PtySize, SshError> {
    Ok(PtySize {
        columns: reader.u32()?,
        rows: reader.u32()?,
    })
}
