//! One request and its response: frames on one side, HTTP/1.1 on the other.

use super::frame::{self, FramePart, Http3FrameReader};
use super::{HTTP3_HEADER_BYTES_MAX, qpack};
use crate::http2::head::{self, RequestTraits};
use crate::http2::message::{IncomingMessage, MessagePart, OutgoingMessage};
use crate::quic::wire::put_varints;
use crate::quic::{QuicConnection, QuicError, QuicShared, READER_BYTES};
use alloc::vec::Vec;
use rayos_socket::stream::{SocketOwner, StreamState};

/// The maximum number of body bytes to read ahead from the transport.
const BODY_BYTES: usize = 8 * 1024;
/// Write space reserved for frame headers.
const SLACK_BYTES: usize = 256;

const _: () = assert!(HTTP3_HEADER_BYTES_MAX + 2 * BODY_BYTES <= READER_BYTES);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestOwner {
    /// The head has not arrived yet.
    Unclaimed,
    Backlog,
    User(SocketOwner),
}

pub(crate) struct RequestStream {
    id: u64,
    pub owner: RequestOwner,
    pub incoming: IncomingMessage,
    pub failure: Option<&'static str>,
    reader: Http3FrameReader,
    trailers: Option<Vec<u8>>,
    outgoing: OutgoingMessage,
    traits: RequestTraits,
}

impl RequestStream {
    pub(crate) fn new(id: u64, owner: RequestOwner) -> Self {
        Self {
            id,
            owner,
            incoming: IncomingMessage::default(),
            failure: None,
            reader: Http3FrameReader::default(),
            trailers: None,
            outgoing: match owner {
                RequestOwner::User(_) => OutgoingMessage::Request(Vec::new()),
                _ => OutgoingMessage::Response(Vec::new()),
            },
            traits: RequestTraits {
                is_https: true,
                ..RequestTraits::default()
            },
        }
    }

    pub(crate) fn state(&self, connection: &QuicConnection) -> StreamState {
        // Delay EOF until the response has ended, or an HTTP/1.1 server would assume that the client has left.
        let is_over =
            self.incoming.has_ended && (connection.is_client || self.outgoing.has_ended());
        if self.failure.is_some() {
            StreamState::Closed
        } else if connection.streams.get(self.id).is_none() {
            StreamState::Connecting
        } else if is_over && self.incoming.readable().is_empty() {
            StreamState::Ended
        } else {
            StreamState::Open
        }
    }

    /// Processes input. Any error but `MALFORMED` ends the whole connection.
    pub(crate) fn receive(
        &mut self,
        connection: &mut QuicConnection,
        shared: &mut QuicShared,
    ) -> Result<(), QuicError> {
        let is_client = connection.is_client;
        while let Some(stream) = connection.streams.get(self.id) {
            if stream.is_refused {
                self.fail(
                    QuicError(frame::REJECTED.0, "out of memory for QUIC"),
                    connection,
                    shared,
                );
            } else if stream.is_reset || stream.is_cancelled() && !is_client {
                self.fail(frame::CANCELLED, connection, shared);
            } else if self.incoming.has_ended {
                break;
            } else if stream.is_fully_read() {
                self.reader.is_between_frames().ok_or(frame::BAD_FRAME)?;
                self.incoming
                    .on_end(self.trailers.take())
                    .map_err(|_| frame::MALFORMED)?;
                connection
                    .streams
                    .end_reading(self.id, self.incoming.capacity(), shared);
            } else if self.is_full() && is_client {
                return Ok(());
            } else if let (false, bytes @ [_, ..]) = (self.is_full(), stream.readable()) {
                let (used, part) = self.reader.next(&bytes[..bytes.len().min(BODY_BYTES)])?;
                // A request has no body if its stream ends with its head.
                self.on_part(part, stream.ends_after(used), is_client)?;
                connection.streams.consume(self.id, used, shared);
            } else {
                break;
            }
        }

        // A response that has arrived completely stays valid.
        if !(is_client && self.incoming.has_ended) {
            self.failure = self.failure.or(connection.close_reason());
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        let incoming = &self.incoming;
        incoming.buffered() >= BODY_BYTES || !incoming.has_head && !incoming.readable().is_empty()
    }

    fn on_part(
        &mut self,
        part: FramePart<'_>,
        is_last: bool,
        is_client: bool,
    ) -> Result<(), QuicError> {
        let block = match part {
            FramePart::Nothing => return Ok(()),
            FramePart::Data(bytes) => {
                (self.incoming.has_head && self.trailers.is_none()).ok_or(frame::UNEXPECTED)?;
                return self.incoming.on_data(bytes).map_err(|_| frame::MALFORMED);
            }
            FramePart::Whole(frame::HEADERS, block) if self.trailers.is_none() => block,
            FramePart::Whole(kind, _) => return (!frame::is_known(kind)).ok_or(frame::UNEXPECTED),
        };

        let fields = qpack::decode(&block, HTTP3_HEADER_BYTES_MAX).ok_or(frame::COMPRESSION)?;
        if self.incoming.has_head {
            self.trailers = Some(head::trailers(&fields).ok_or(frame::MALFORMED)?);
        } else if is_client {
            let head = head::response(&fields, is_last, self.traits);
            self.incoming.on_head(head.ok_or(frame::MALFORMED)?);
        } else {
            // The FIN may arrive in a later packet, so assume that GET and HEAD have no body unless they announce one.
            let has = |name: &[u8], values: &[&[u8]]| {
                let mut all = fields.iter();
                all.any(|(it, value)| it == name && values.contains(&value))
            };
            let is_bodiless = is_last || has(b":method", &[b"GET", b"HEAD"]);
            let (mut head, traits) = head::request(&fields, is_bodiless).ok_or(frame::MALFORMED)?;
            head.length = head.length.or(is_bodiless.then_some(0));
            self.traits = traits;
            self.incoming.on_head(head);
        }
        Ok(())
    }

    /// Fails the request and releases its stream. Buffered output is still sent if the response is complete.
    pub(crate) fn fail(
        &mut self,
        QuicError(code, reason): QuicError,
        connection: &mut QuicConnection,
        shared: &mut QuicShared,
    ) {
        self.failure.get_or_insert(reason);
        connection.streams.release(self.id, code, shared);
    }

    pub(crate) fn abort(&mut self, connection: &mut QuicConnection, shared: &mut QuicShared) {
        let fault = match (connection.is_client, self.outgoing.has_ended()) {
            (true, _) => frame::CANCELLED,
            (false, true) => frame::NO_ERROR,
            (false, false) => frame::INTERNAL_ERROR,
        };
        self.fail(fault, connection, shared);
    }

    pub(crate) fn write_space(&self, connection: &QuicConnection) -> usize {
        self.stream_space(connection).saturating_sub(SLACK_BYTES)
    }

    fn stream_space(&self, connection: &QuicConnection) -> usize {
        let stream = connection
            .streams
            .get(self.id)
            .filter(|_| self.failure.is_none());
        stream.map_or(0, |it| it.write_space())
    }

    pub(crate) fn write(
        &mut self,
        bytes: &[u8],
        connection: &mut QuicConnection,
        shared: &mut QuicShared,
    ) -> usize {
        let mut rest = bytes;
        let mut header = Vec::new();
        // A frame's header has at most nine bytes.
        while let limit @ 1.. = self
            .stream_space(connection)
            .saturating_sub(9)
            .min(rest.len())
        {
            let Some((count, part)) =
                self.outgoing
                    .next(&rest[..limit], &mut self.traits, qpack::encode)
            else {
                self.abort(connection, shared);
                break;
            };
            rest = &rest[count..];

            header.clear();
            let payload = match &part {
                MessagePart::Nothing | MessagePart::Data([]) => &[][..],
                MessagePart::Data(data) => {
                    put_varints(&mut header, &[frame::DATA, data.len() as u64]);
                    data
                }
                MessagePart::Block(block) => {
                    put_varints(
                        &mut header,
                        &[frame::HEADERS, (qpack::PREFIX.len() + block.len()) as u64],
                    );
                    header.extend(qpack::PREFIX);
                    block
                }
            };

            connection.streams.write(self.id, &header);
            connection.streams.write(self.id, payload);
            if self.outgoing.has_ended() {
                connection.streams.finish(self.id);
                return bytes.len();
            }
        }

        bytes.len() - rest.len()
    }

    pub(crate) fn finish(&mut self, connection: &mut QuicConnection) {
        if matches!(self.outgoing, OutgoingMessage::UntilFinish) {
            self.outgoing = OutgoingMessage::Ended;
            connection.streams.finish(self.id);
        }
    }
}
