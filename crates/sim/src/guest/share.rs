//! The stand-in for NFS, with which containers reach a shared path.
//!
//! Like a `hard` mount, the client repeats a request on new connections until the server has answered. The server
//! answers a write only when the write is durable.

use super::Record;
use super::disk::{Disk, File};
use super::network::{Namespace, SocketId};
use super::tcp::TcpState;
use super::vcpu::Cpu;
use super::vsock::take_message;
use rayos_init_protocol::{NFS_PORT, encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The mount option `timeo` of the real client.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The real init takes at least this long to notice that a server is silent.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// The answer is a list of records, which is empty for `Append`.
#[derive(Serialize, Deserialize)]
enum Request {
    Read(u8),
    /// Appends the records that the file does not have yet.
    Append(u8, Vec<Record>),
}

#[derive(Serialize, Deserialize)]
enum Session {
    Disconnected {
        retry_at: Duration,
    },
    Idle(SocketId),
    Waiting {
        socket: SocketId,
        request: Request,
        deadline: Duration,
    },
}

/// A container's mount of a shared path.
#[derive(Serialize, Deserialize)]
pub(super) struct ShareClient {
    server: Ipv4Addr,
    pub is_read_only: bool,
    session: Session,
    /// When the client last had a connection and no request.
    pub idle_at: Option<Duration>,
    pub files: BTreeMap<u8, File>,
}

impl ShareClient {
    pub const fn new(server: Ipv4Addr, is_read_only: bool) -> Self {
        Self {
            server,
            is_read_only,
            session: Session::Disconnected {
                retry_at: Duration::ZERO,
            },
            idle_at: None,
            files: BTreeMap::new(),
        }
    }

    pub fn is_silent(&self, now: Duration) -> bool {
        self.idle_at.is_some_and(|at| now > at + PROBE_INTERVAL)
    }

    /// Takes the server's answer, or notices that there will be none.
    pub fn receive(&mut self, cpu: &mut Cpu, network: &mut Namespace) {
        let (Session::Idle(socket) | Session::Waiting { socket, .. }) = self.session else {
            return;
        };
        let Some(connection) = network.connections.get_mut(&socket) else {
            let retry_at = cpu.now + RECONNECT_DELAY;
            self.session = Session::Disconnected { retry_at };
            return;
        };
        let Session::Waiting {
            request, deadline, ..
        } = &self.session
        else {
            if connection.state == TcpState::Established {
                self.idle_at = Some(cpu.now);
            }
            return;
        };
        let Some(records) = take_message::<Vec<Record>>(&mut connection.received) else {
            if cpu.now >= *deadline {
                connection.state = TcpState::Closed;
                cpu.wake_at(cpu.now);
            }
            return;
        };

        match request {
            Request::Read(number) => {
                let file = self.files.entry(*number).or_default();
                file.durable = records.len();
                file.records = records;
                file.is_loaded = true;
            }
            Request::Append(number, records) => {
                self.files.entry(*number).or_default().durable += records.len();
            }
        }
        self.session = Session::Idle(socket);
        self.idle_at = Some(cpu.now);
    }

    pub fn transmit(&mut self, cpu: &mut Cpu, network: &mut Namespace) {
        if let Session::Disconnected { retry_at } = self.session
            && cpu.is_due(retry_at)
        {
            let socket = network.connect(SocketAddrV4::new(self.server, NFS_PORT));
            self.session = Session::Idle(socket);
        }
        if let Session::Idle(socket) = self.session
            && let Some(request) = self.next_request()
            && let Some(connection) = network.connections.get_mut(&socket)
        {
            connection.unacknowledged.extend(encode(&request));
            self.session = Session::Waiting {
                socket,
                request,
                deadline: cpu.now + REQUEST_TIMEOUT,
            };
        }
        if let Session::Waiting { deadline, .. } = self.session {
            cpu.wake_at(deadline);
        }
    }

    fn next_request(&self) -> Option<Request> {
        self.files.iter().find_map(|(&number, file)| {
            if !file.is_loaded {
                return Some(Request::Read(number));
            }
            let unsent = file.records.get(file.durable..file.wanted)?;
            (!unsent.is_empty()).then(|| Request::Append(number, unsent.into()))
        })
    }
}

/// Answers the requests that have arrived. A request stays in its connection until the disk has done its part.
pub(super) fn serve(network: &mut Namespace, disk: &mut Disk) {
    for connection in network.connections.values_mut() {
        let mut rest = connection.received.clone();
        let Some(request) = take_message(&mut rest) else {
            continue;
        };
        let (Request::Read(number) | Request::Append(number, _)) = request;
        let file = disk.file(number);
        if !file.is_loaded {
            continue;
        }

        let answer = match request {
            Request::Read(_) => file.records.clone(),
            Request::Append(_, mut records) => {
                records.retain(|it| !file.records.contains(it));
                file.records.extend(records);
                Vec::new()
            }
        };
        if file.sync() {
            connection.unacknowledged.extend(encode(&answer));
            connection.received = rest;
        }
    }
}

/// The files of a NAS, which never loses a write.
#[derive(Default)]
pub(crate) struct NasFiles(BTreeMap<u8, Vec<Record>>);

impl NasFiles {
    /// Takes a request out of `received`, and returns the answer.
    pub fn serve(&mut self, received: &mut Vec<u8>) -> Option<Vec<u8>> {
        let answer = match take_message(received)? {
            Request::Read(number) => self.0.entry(number).or_default().clone(),
            Request::Append(number, mut records) => {
                let file = self.0.entry(number).or_default();
                records.retain(|it| !file.contains(it));
                file.extend(records);
                Vec::new()
            }
        };
        Some(encode(&answer))
    }
}
