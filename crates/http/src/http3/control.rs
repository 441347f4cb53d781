//! The control and QPACK streams (RFC 9114, 6.2).

use super::HTTP3_HEADER_BYTES_MAX;
use super::frame::{self, FramePart, Http3FrameReader};
use crate::quic::wire::{QuicRead, QuicReader, put_varints};
use crate::quic::{QuicConnection, QuicError, QuicShared, UNIDIRECTIONAL};
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;

const CONTROL: u64 = 0;
const PUSH: u64 = 1;
const ENCODER: u64 = 2;
const DECODER: u64 = 3;
const UNKNOWN: u64 = 4;

const MAX_FIELD_SECTION_SIZE: u64 = 6;
/// The size limit of a control stream frame. A longer one would need more memory than a connection reserves.
const SETTINGS_BYTES_MAX: usize = 1024;
/// Sets the table capacity to 0. This is the only valid instruction from an encoder without a dynamic table.
const NO_TABLE: u8 = 0x20;

#[derive(Default)]
pub(crate) struct ControlStreams {
    /// Id of our control stream.
    local_stream: Option<u64>,
    /// The peer's unidirectional streams. A stream's type is `None` until it has been received.
    streams: SortedMap<u64, (Option<u64>, Http3FrameReader)>,
    has_settings: bool,
    /// The number of bytes read from the current frame.
    frame_bytes: usize,
}

impl ControlStreams {
    /// Sends our settings, once.
    pub(crate) fn start(&mut self, connection: &mut QuicConnection, shared: &mut QuicShared) {
        if self.local_stream.is_none()
            && let Some(id) = connection.streams.open(UNIDIRECTIONAL, shared)
        {
            let mut settings = Vec::new();
            let mut out = Vec::new();
            put_varints(
                &mut settings,
                &[MAX_FIELD_SECTION_SIZE, HTTP3_HEADER_BYTES_MAX as u64],
            );
            put_varints(&mut out, &[CONTROL, frame::SETTINGS, settings.len() as u64]);
            connection.streams.write(id, &[out, settings].concat());
            self.local_stream = Some(id);
        }
    }

    pub(crate) fn serve(
        &mut self,
        id: u64,
        connection: &mut QuicConnection,
        shared: &mut QuicShared,
    ) -> Result<(), QuicError> {
        while let Some(stream) = connection.streams.get(id) {
            if self.local_stream == Some(id) {
                return (!stream.is_cancelled()).ok_or(frame::CLOSED_STREAM);
            }
            let bytes = stream.readable();
            let is_over = stream.is_reset || stream.is_fully_read();
            match (self.streams.entry(id).or_default().0, is_over) {
                (Some(CONTROL | ENCODER | DECODER), true) => return Err(frame::CLOSED_STREAM),
                (Some(UNKNOWN..), _) | (None, true) => {
                    self.streams.remove(&id);
                    connection.streams.release(id, frame::BAD_STREAM.0, shared);
                }
                _ if bytes.is_empty() => break,
                _ => {
                    let used = self.read(id, bytes, connection.is_client)?;
                    connection.streams.consume(id, used, shared);
                }
            }
        }
        Ok(())
    }

    fn read(&mut self, id: u64, bytes: &[u8], is_client: bool) -> Result<usize, QuicError> {
        let (kind, reader) = self.streams.entry(id).or_default();
        match *kind {
            None => {
                *kind = reader.next_varint(bytes[0]);
                let kind = kind.filter(|it| *it <= DECODER);
                let count = self.streams.values().filter(|(it, _)| *it == kind).count();
                kind.is_none_or(|it| it != PUSH && count == 1)
                    .ok_or(frame::BAD_STREAM)?;
                Ok(1)
            }
            Some(CONTROL) => {
                let (used, part) = reader.next(bytes)?;
                self.frame_bytes += used;
                (self.frame_bytes <= SETTINGS_BYTES_MAX).ok_or(frame::TOO_LARGE)?;
                self.on_part(part, is_client).map(|()| used)
            }
            Some(ENCODER) if bytes.iter().any(|it| *it != NO_TABLE) => Err(frame::BAD_ENCODER),
            Some(_) => Ok(bytes.len()),
        }
    }

    fn on_part(&mut self, part: FramePart<'_>, is_client: bool) -> Result<(), QuicError> {
        let (kind, payload) = match part {
            FramePart::Nothing => return Ok(()),
            FramePart::Data(_) => (frame::DATA, Vec::new()),
            FramePart::Whole(kind, payload) => (kind, payload),
        };
        self.frame_bytes = 0;
        let mut rest = QuicReader::over(&payload);
        match (kind, core::mem::replace(&mut self.has_settings, true)) {
            // The peer's settings are validated but not applied, because we stay within limits that every peer accepts.
            (frame::SETTINGS, false) => {
                while !rest.is_empty() {
                    let (Ok(name), Ok(_)) = (rest.varint(), rest.varint()) else {
                        return Err(frame::BAD_FRAME);
                    };
                    (!matches!(name, 0 | 2..=5)).ok_or(frame::BAD_SETTINGS)?;
                }
                Ok(())
            }
            (_, false) => Err(frame::NO_SETTINGS),
            (frame::MAX_PUSH_ID, _) if is_client => Err(frame::UNEXPECTED),
            // These frames need no action: we never push, and a server resets any request that it will not answer.
            (frame::GOAWAY | frame::MAX_PUSH_ID | frame::CANCEL_PUSH, _) => {
                (rest.varint().is_ok() && rest.is_empty()).ok_or(frame::BAD_FRAME)
            }
            _ => (!frame::is_known(kind)).ok_or(frame::UNEXPECTED),
        }
    }
}
