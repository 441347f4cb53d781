//! Test rig: nodes from 10.77.0.1 up, and three hosts with TCP sockets.

use rayos_base::time::Duration;
use rayos_sim::Host;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{Socket, SocketBuffer};

use crate::lan_node;

const STEP_MS: u64 = 10;

/// A host's index and one of the host's sockets. The last byte of the host's address is 100 plus the index.
pub type Stream = (usize, SocketHandle);

pub struct Lab {
    pub world: World,
    hosts: [Peer; 3],
}

impl Lab {
    /// Boots one node per command line. Each node has 64 MiB of memory and a formatted disk.
    pub fn boot(command_lines: &[&str]) -> Self {
        Self::boot_with(command_lines, |it| it)
    }

    pub fn boot_with(command_lines: &[&str], change: fn(Settings) -> Settings) -> Self {
        let lan = Segment::new(0);
        let machines = (1..).zip(command_lines).map(|(node, settings)| Settings {
            memory_bytes: 64 << 20,
            ..lan_node(&lan, node, DiskSettings::ssd(64), settings)
        });
        let world =
            World::with_formatted_disks(machines.map(change).collect(), Duration::from_secs(3));
        let host = |last: u8| Peer::on_lan(&lan, last.into(), last);
        let hosts = [100, 101, 102].map(host);
        Self { world, hosts }
    }

    /// Runs a command on the first node.
    pub fn run(&mut self, line: &str) -> String {
        self.world.exec_ok(0, line)
    }

    pub fn wait_ms(&mut self, millis: u64) {
        for _ in 0..millis / STEP_MS {
            self.world.run_for(Duration::from_millis(STEP_MS));
            let now = self.world.now();
            self.hosts.iter_mut().for_each(|host| host.poll(now));
        }
    }

    pub fn socket(&mut self, (host, handle): Stream) -> &mut Socket<'static> {
        self.hosts[host].socket(handle)
    }

    pub fn listen(&mut self, host: usize, port: u16) -> Stream {
        (host, self.hosts[host].listen(new_socket(), port))
    }

    /// Starts to connect to the first node.
    pub fn dial(&mut self, host: usize, port: u16) -> Stream {
        let node = ([10, 77, 0, 1], port).into();
        (host, self.hosts[host].connect(new_socket(), node))
    }

    /// Connects to the first node and sends `text`.
    pub fn request(&mut self, host: usize, port: u16, text: &str) -> Stream {
        let stream = self.dial(host, port);
        self.wait_ms(50);
        self.send(stream, text);
        self.wait_ms(50);
        stream
    }

    /// Sends as many bytes as the connection accepts. Sends nothing if the connection is not open.
    pub fn send(&mut self, stream: Stream, bytes: impl AsRef<[u8]>) {
        let _ = self.socket(stream).send_slice(bytes.as_ref());
    }

    pub fn receive(&mut self, stream: Stream) -> Vec<u8> {
        let mut bytes = vec![0; self.socket(stream).recv_queue()];
        let count = self.socket(stream).recv_slice(&mut bytes).unwrap_or(0);
        bytes.truncate(count);
        bytes
    }

    #[track_caller]
    pub fn expect_status(&mut self, stream: Stream, status: u16) {
        self.wait_ms(300);
        let response = String::from_utf8_lossy(&self.receive(stream)).into_owned();
        let expected = format!("HTTP/1.1 {status} ");
        assert!(response.starts_with(&expected), "{response:?}");
    }
}

fn new_socket() -> Socket<'static> {
    let buffer = || SocketBuffer::new(vec![0; 4096]);
    let mut socket = Socket::new(buffer(), buffer());
    socket.set_nagle_enabled(false);
    socket
}
