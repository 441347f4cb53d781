//! Brings bytes from the node's connections to a program's, and back.

use super::program::Instance;
use crate::net::stream::{StreamId, StreamState, Streams};
use crate::workloads::wasi::Connection;
use alloc::vec::Vec;

/// Each of the program's connections with the node's.
#[derive(Default)]
pub struct Links(Vec<(usize, StreamId)>);

impl Links {
    /// Says whether the program may find something new.
    pub fn exchange(
        &mut self,
        instance: &mut Instance,
        (ports, takes_more): (&[u16], bool),
        streams: &mut dyn Streams,
    ) -> bool {
        let connections = &mut instance.world_mut().connections;
        let mut is_news = false;
        for (index, port) in ports.iter().enumerate() {
            while takes_more
                && connections.has_room()
                && let Some(stream) = streams.accept(*port)
            {
                is_news = true;
                match connections.open(index) {
                    Some(place) => {
                        if let Ok(connection) = connections.get(place) {
                            connection.ends = streams.remote(stream).map(|it| (it.address, *port));
                        }
                        self.0.push((place, stream));
                    }
                    None => streams.release(stream),
                }
            }
        }
        self.0.retain(|(place, stream)| {
            let Ok(connection) = connections.get(*place) else {
                streams.release(*stream);
                return false;
            };
            is_news |= carry(connection, *stream, streams);
            let is_over = connection.is_closed && connection.sent.is_empty();
            if is_over || (connection.is_closed && connection.is_broken) {
                streams.finish(*stream);
                streams.release(*stream);
                connections.remove(*place);
                return false;
            }
            true
        });
        is_news
    }

    /// The program is gone. What it has sent goes out if there is room, else the other side learns that something
    /// is missing.
    pub fn end(&mut self, instance: Option<&mut Instance>, streams: &mut dyn Streams) {
        let mut connections = instance.map(|it| &mut it.world_mut().connections);
        for (place, stream) in self.0.drain(..) {
            let connection = connections.as_mut().and_then(|it| it.get(place).ok());
            let is_whole = connection.is_some_and(|connection| {
                carry(connection, stream, streams);
                connection.sent.is_empty()
            });
            match is_whole {
                true => streams.finish(stream),
                false => streams.abort(stream),
            }
            streams.release(stream);
        }
    }
}

/// Says whether anything has moved or ended.
fn carry(connection: &mut Connection, id: StreamId, streams: &mut dyn Streams) -> bool {
    let mut is_news = false;
    while !connection.sent.is_empty() {
        let count = streams.write(id, connection.sent.oldest());
        if count == 0 {
            break;
        }
        connection.sent.skip(count);
        is_news = true;
    }
    loop {
        let count = connection.received.push_some(streams.readable(id));
        if count == 0 {
            break;
        }
        streams.consume(id, count);
        is_news = true;
    }
    let state = streams.state(id);
    let has_ended = matches!(state, StreamState::Ended | StreamState::Gone);
    if has_ended && !connection.is_ended && streams.readable(id).is_empty() {
        connection.is_ended = true;
        is_news = true;
    }
    if state == StreamState::Gone && !connection.is_broken {
        connection.is_broken = true;
        is_news = true;
    }
    if connection.is_finished && connection.sent.is_empty() {
        streams.finish(id);
    }
    is_news
}
