//! Carries a Linux container's connections and name lookups over vsock.
//!
//! The relay uses the connection table as a WebAssembly program does, so the node treats both alike.

use super::{Init, receive};
use crate::subsystem::KernelContext;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};
use rayos_oci::{Event, GuestRequest, HostRequest, encode};
use rayos_socket::packet::Endpoint;
use rayos_vmm::devices::vsock::VsockStream;
use rayos_wasi::{DialState, WasiConnection, WasiConnections, WasiStop};

/// The most streams of the guest that have no connection slot.
const REQUESTS_MAX: usize = 32;
/// While the heap has less room than this, new clients wait, and the guest's new streams are reset.
const SPARE_HEAP_BYTES_MIN: usize = 2 << 20;
/// When all slots are taken, a connection that has never transferred data is closed at this age.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct ConnectionRelay {
    streams: Vec<(VsockStream, RelayState)>,
    /// The slots that are `Accepting`.
    accepting: SortedSet<usize>,
    /// The slots of clients that have neither sent nor received anything, and when they may be closed.
    silent: SortedMap<usize, Instant>,
    /// Whether all slots are taken.
    pub is_crowded: bool,
}

#[derive(PartialEq)]
enum RelayState {
    AwaitingRequest,
    Resolving(String),
    /// The last answer is on its way.
    Answered,
    Dialing(usize),
    /// The connection stays in its accept queue until a process has it, which is what a TCP probe waits for.
    Accepting(usize),
    Open(usize),
    Closed,
}

impl ConnectionRelay {
    /// Whether the connection table has everything that the guest has sent.
    pub(super) fn is_drained(&self) -> bool {
        self.streams
            .iter()
            .filter(|(_, state)| matches!(state, RelayState::Open(_)))
            .all(|(stream, _)| stream.is_at_eof())
    }

    /// Returns when the next step is due, if nothing else happens.
    pub(super) fn step(
        &mut self,
        cx: &KernelContext,
        init: &Init,
        connections: &mut WasiConnections,
    ) -> Option<Instant> {
        use RelayState::{Accepting, Answered, AwaitingRequest, Closed, Open, Resolving};
        let has_room = || cx.spare_heap_bytes() > SPARE_HEAP_BYTES_MIN;
        for index in 0..connections.waiting.len() {
            for slot in connections.waiting[index].clone() {
                if self.accepting.contains(&slot) || !has_room() {
                    continue;
                }
                self.accepting.insert(slot);
                let endpoints = connections.get(slot).ok().and_then(|it| it.endpoints);
                let (client, dialed_port) = endpoints.unzip();
                let declared_port = connections.ports.get(index).copied();
                let port = declared_port.or(dialed_port).unwrap_or(0);
                let stream = init.request(&HostRequest::Connect { port, client });
                self.streams.push((stream.with_buffers(), Accepting(slot)));
            }
        }
        let requests = self
            .streams
            .iter()
            .filter(|(_, state)| matches!(state, AwaitingRequest | Resolving(_) | Answered))
            .count();
        for _ in requests..REQUESTS_MAX {
            let Some(stream) = init.sandbox.vsock.accept() else {
                break;
            };
            if has_room() {
                self.streams.push((stream.with_buffers(), AwaitingRequest));
            }
        }
        let now = cx.now();
        let mut has_changed = false;
        let is_crowded = !connections.has_free_slot();
        self.is_crowded = is_crowded;
        self.streams.retain_mut(|(stream, state)| {
            let mut has_moved = false;
            while let Some(next) = state.step(now, stream, connections, &mut has_moved) {
                match *state {
                    Accepting(slot) => {
                        self.accepting.remove(&slot);
                        for queue in &mut connections.waiting {
                            queue.retain(|waiting| *waiting != slot);
                        }
                        if next != Closed {
                            self.silent.insert(slot, now + CROWDED_TIMEOUT);
                        }
                    }
                    Open(slot) => {
                        self.silent.remove(&slot);
                    }
                    _ => {}
                }
                *state = next;
                has_changed = true;
            }
            if let Open(slot) = *state
                && let Some(&evict_at) = self.silent.get(&slot)
                && (has_moved || (is_crowded && evict_at <= now))
            {
                self.silent.remove(&slot);
                if !has_moved {
                    connections.close(slot);
                    *state = Closed;
                    has_changed = true;
                }
            }
            has_changed |= has_moved;
            *state != Closed
        });
        if has_changed {
            Some(now)
        } else if is_crowded {
            self.silent.values().min().copied()
        } else {
            None
        }
    }
}

impl RelayState {
    /// Returns the next state, if it is another.
    fn step(
        &self,
        now: Instant,
        stream: &VsockStream,
        connections: &mut WasiConnections,
        has_moved: &mut bool,
    ) -> Option<Self> {
        let answer = |event: Event, next| {
            stream.write_all(&encode(&event));
            Some(next)
        };
        let slot = match *self {
            Self::Closed => return None,
            Self::Answered => {
                let is_delivered = stream.finish();
                return is_delivered.then_some(Self::Closed);
            }
            Self::AwaitingRequest => {
                return Some(match receive(stream).transpose()? {
                    Ok(GuestRequest::Resolve(host)) => Self::Resolving(host.to_ascii_lowercase()),
                    Ok(GuestRequest::Connect(to)) => {
                        let to = Endpoint {
                            address: to.ip().to_canonical(),
                            port: to.port(),
                        };
                        connections.dial(to).map_or(Self::Closed, Self::Dialing)
                    }
                    _ => Self::Closed,
                });
            }
            Self::Resolving(ref host) => {
                return match connections.look_up(host.clone(), now) {
                    Err(WasiStop::Blocked(_)) => None,
                    address => answer(Event::Resolved(address.ok()), Self::Answered),
                };
            }
            Self::Dialing(slot) | Self::Accepting(slot) | Self::Open(slot) => slot,
        };
        let Ok(connection) = connections.get(slot) else {
            return Some(Self::Closed);
        };
        match self {
            Self::Dialing(_) if connection.error.is_none() && !stream.is_broken() => {
                if connection.dial != DialState::Done {
                    return None;
                }
                return answer(Event::Started, Self::Open(slot));
            }
            Self::Accepting(_) => match receive(stream) {
                Ok(Some(Event::Started)) => return Some(Self::Open(slot)),
                Ok(None) if !connection.is_broken => return None,
                _ => connection.reset_at = Some(now),
            },
            Self::Open(_) => {
                let is_over = transfer(stream, connection, has_moved);
                if !is_over {
                    return None;
                }
            }
            _ => connection.reset_at = Some(now),
        }
        connections.close(slot);
        Some(Self::Closed)
    }
}

/// Moves bytes both ways, and returns whether the connection is over.
fn transfer(stream: &VsockStream, connection: &mut WasiConnection, has_moved: &mut bool) -> bool {
    loop {
        let count = stream.write(connection.received.front_slice());
        if count == 0 {
            break;
        }
        connection.received.skip(count);
        *has_moved = true;
    }
    let read_bytes = stream.read(|bytes| {
        if connection.is_broken {
            bytes.len()
        } else {
            connection.sent.push_partial(bytes)
        }
    });
    if read_bytes > 0 {
        *has_moved = true;
    }
    if stream.is_at_eof() && !connection.is_finished {
        connection.is_finished = true;
        *has_moved = true;
    }
    let mut is_delivered = false;
    if connection.is_ended && connection.received.is_empty() {
        is_delivered = stream.finish();
    }
    (is_delivered || stream.is_broken()) && (connection.is_finished || connection.is_broken)
}
