//! Background I/O that makes disk and link faults observable.

use crate::World;
use crate::peer::Peer;
use crate::segment::Segment;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_block::{IoOwner, IoPriority, IoRequest, IoTag, SubmitIo};
use rayos_kernel::storage::Storage;
use smoltcp::iface::SocketHandle;
use std::net::SocketAddr;

/// Read sectors through the kernel's disk queue.
pub struct Readers {
    count: u64,
    buffers: Vec<Buffer>,
}

impl Readers {
    pub const fn new(count: u64) -> Self {
        Self {
            count,
            buffers: Vec::new(),
        }
    }

    /// Submits a one-sector read for each reader.
    pub fn read(&mut self, world: &mut World) {
        let now = world.now();
        let storage = world.kernel(0).cx().get_mut::<Storage>();
        // The kernel drains these only once it has run a load of its own.
        self.buffers.extend(
            storage
                .load_completions
                .drain(..)
                .filter_map(|done| done.request.data),
        );
        for number in 0..self.count {
            let fresh = || Buffer::new(vec![0; SECTOR_BYTES].leak(), 0);
            let request = IoRequest {
                disk: 0,
                tag: IoTag {
                    owner: IoOwner::Load,
                    number,
                },
                operation: DiskOperation::Read,
                sector: 2 * number,
                sectors: 1,
                data: Some(self.buffers.pop().unwrap_or_else(fresh)),
                priority: IoPriority::DEFAULT,
                deadline: None,
                tenant: Tenant::KERNEL,
            };
            if let Err((_, request)) = storage.queues.submit(now, request) {
                self.buffers.extend(request.data);
            }
        }
    }
}

/// Clients of the node's echo service.
pub struct EchoClients {
    peer: Peer,
    sockets: Vec<SocketHandle>,
}

impl EchoClients {
    pub fn new(segment: &Segment, seed: u64, count: u64) -> Self {
        let mut peer = Peer::on_lan(segment, seed, 9);
        let echo = SocketAddr::from(([10, 77, 0, 1], 7));
        let sockets = (0..count).map(|_| peer.dial(echo, 4096));
        let sockets = sockets.collect();
        Self { peer, sockets }
    }

    /// Sends one message per client, then runs for `span`.
    pub fn send(&mut self, world: &mut World, span: Duration) {
        for handle in &self.sockets {
            let socket = self.peer.socket(*handle);
            // A socket that is not connected yet, or is blocked, skips this round.
            let _ = socket.recv_slice(&mut [0; 4096]);
            let _ = socket.send_slice(&[0; 64]);
        }
        world.run_with(&mut self.peer, span, |_, _| false);
    }
}
