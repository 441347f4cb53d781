//! A NAS on the LAN, which keeps its files when it gets another address.

use crate::Host;
use crate::chaos::Sim;
use crate::guest::NasFiles;
use crate::peer::Peer;
use rayos_base::time::Instant;
use rayos_init_protocol::NFS_PORT;
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{Socket, SocketBuffer, State};
use smoltcp::time::Duration;

/// The last bytes of the addresses that the NAS has in turn.
const HOSTS: [u8; 2] = [94, 95];
const BUFFER_BYTES: usize = 64 << 10;
/// smoltcp sends only one ARP request a second, which the connections of dead clients must not use up.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);

struct Connection {
    socket: SocketHandle,
    received: Vec<u8>,
}

pub(super) struct Nas {
    host: u8,
    peer: Peer,
    /// One of them waits for a client.
    connections: Vec<Connection>,
    files: NasFiles,
}

impl Nas {
    pub fn new(sim: &Sim) -> Self {
        Self::at(sim, HOSTS[0], NasFiles::default())
    }

    fn at(sim: &Sim, host: u8, files: NasFiles) -> Self {
        Self {
            host,
            peer: Peer::on_lan(sim.lan(), sim.below(u64::MAX), host),
            connections: Vec::new(),
            files,
        }
    }

    /// Nobody answers at the old address any more.
    pub fn change_address(&mut self, sim: &Sim) {
        let host = HOSTS[usize::from(self.host == HOSTS[0])];
        *self = Self::at(sim, host, std::mem::take(&mut self.files));
    }

    /// The value of `project shared add --from`.
    pub fn export(&self) -> String {
        format!("10.77.0.{}:/export", self.host)
    }

    pub fn poll(&mut self, now: Instant) {
        self.peer.poll(now);

        let mut is_listening = false;
        self.connections.retain_mut(|connection| {
            let socket = self.peer.socket(connection.socket);
            is_listening |= socket.is_listening();
            connection.serve(socket, &mut self.files);

            let is_open = socket.is_open();
            if !is_open {
                self.peer.remove(connection.socket);
            }
            is_open
        });

        if !is_listening {
            let buffer = || SocketBuffer::new(vec![0; BUFFER_BYTES]);
            let mut socket = Socket::new(buffer(), buffer());
            socket.set_timeout(Some(CLIENT_TIMEOUT));
            self.connections.push(Connection {
                socket: self.peer.listen(socket, NFS_PORT),
                received: Vec::new(),
            });
        }
    }
}

impl Connection {
    fn serve(&mut self, socket: &mut Socket<'_>, files: &mut NasFiles) {
        let mut bytes = vec![0; socket.recv_queue()];
        if socket.recv_slice(&mut bytes).is_ok() {
            self.received.extend(bytes);
        }

        // A client that gets no answer repeats its request on a new connection.
        if let Some(answer) = files.serve(&mut self.received) {
            let _ = socket.send_slice(&answer);
        }
        if socket.state() == State::CloseWait {
            socket.close();
        }
    }
}
