//! Saves and restores a container's state for a live migration.
//!
//! The source node stops the program and saves the state, and the destination node restores it. The state includes the
//! TCP connections, but not the program's memory, which is copied separately. The *downtime* is the time for which the
//! program is stopped.

use super::wire::{STATE_COPIES, encode};
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Lookup;
use crate::workloads::containers::container::Container;
use crate::workloads::containers::network::links::Pipe;
use crate::workloads::containers::wasm::handler::HandlerClients;
use crate::workloads::containers::wasm::links::{ConnectionLinks, Link};
use crate::workloads::containers::wasm::process::WasmProcess;
use crate::workloads::containers::wasm::program::{Instance, ProgramError};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_reconciler::SavedLifecycle;
use rayos_socket::packet::Endpoint;
use rayos_tcp::{SavedConnection, SavedPort, Tcp};
use rayos_wasi::transit::{MigrationGoal, SavedCall};
use rayos_wasi::{DialState, Errno, SavedWasiContext};
use serde::{Deserialize, Serialize};

/// The data that `WasmProcess::save` encodes.
pub type SavedContainer = (
    SavedWasiContext,
    Option<HandlerClients>,
    SavedLinks,
    SavedMetadata,
);

#[derive(Serialize, Deserialize)]
pub struct SavedMetadata {
    call: Option<SavedCall>,
    resolved: SortedMap<String, IpAddr>,
    peers: Vec<Ipv4Addr>,
    /// The indexes, in the program's WASI connection table, of the connections that cannot migrate.
    broken: Vec<usize>,
    lifecycle: SavedLifecycle,
    is_ready: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub struct SavedLinks {
    /// The saved TCP connections. Each entry holds the connection's index in the program's WASI connection table, the
    /// server's port, and the TCP state.
    pub used: Vec<(usize, u16, SavedConnection)>,
    ports: Vec<SavedPort>,
}

impl ConnectionLinks {
    /// Removes the connections whose local address is `address` from the node's TCP stack, and returns their saved
    /// state.
    fn save(&mut self, now: Instant, address: IpAddr, ports: &[u16], tcp: &mut Tcp) -> SavedLinks {
        let mut used = Vec::new();
        self.streams.retain(|link| {
            let is_floating = tcp
                .endpoints(link.stream)
                .is_some_and(|(own, _)| own.address == address);
            if !is_floating {
                return true;
            }
            let Some(saved) = tcp.save_connection(now, link.stream) else {
                return true;
            };
            used.push((link.slot, link.port, saved));
            false
        });

        let ports = ports
            .iter()
            .map(|&port| tcp.save_port(now, Endpoint { address, port }));
        SavedLinks {
            used,
            ports: ports.collect(),
        }
    }

    /// Adds the saved connections to the node's TCP stack. Returns the number of connections for which the stack had no
    /// room; the program sees those as closed.
    pub(super) fn restore(&mut self, now: Instant, saved: &SavedLinks, tcp: &mut Tcp) -> usize {
        let before = self.streams.len();
        for &(slot, port, ref connection) in &saved.used {
            match tcp.restore_connection(now, connection) {
                Some(stream) => self.streams.push(Link { slot, stream, port }),
                None => self.add_broken(slot),
            }
        }
        for port in &saved.ports {
            tcp.restore_port(now, port);
        }
        let restored = self.streams.len() - before;
        saved.used.len() - restored
    }

    /// Makes the program see its connection with the index `slot` as closed by the peer. The connection is replaced
    /// with a pipe whose other end is dropped at once.
    fn add_broken(&mut self, slot: usize) {
        self.pipes.push((slot, Pipe::pair().0));
    }

    pub(super) fn reset_all(&mut self, tcp: &mut Tcp) {
        for link in self.streams.drain(..) {
            tcp.abort(link.stream);
            tcp.release(link.stream);
        }
    }
}

impl Container {
    pub(super) fn wasm(&mut self) -> Option<&mut WasmProcess> {
        self.process_as_mut()
    }

    pub(super) fn instance(&mut self) -> Option<&mut Instance> {
        self.wasm()?.stage.instance()
    }

    /// Lets the program run at once, even if it is over its CPU limit, so that the limit does not extend the downtime.
    pub(super) fn run_now(&mut self, now: Instant) {
        if let Some(process) = self.wasm() {
            process.due = Some(now);
            process.throttled_until = now;
        }
    }

    /// Registers the credential of a program that has migrated to this node. The program still has `secret` in its
    /// memory, so the credential must stay the same.
    pub(super) fn adopt_credential(&mut self, secret: &str, cx: &mut KernelContext) {
        let variables = self.issue_credential(secret, cx);
        if let Some(instance) = self.instance() {
            let environment = instance.wasi_mut().environment.iter_mut();
            for (old, new) in environment.zip(variables) {
                *old = new;
            }
        }
    }

    /// Resumes the program after it was stopped.
    pub(super) fn resume_program(&mut self, now: Instant) {
        let Some(instance) = self.instance() else {
            return;
        };
        if let Some(handler) = instance.handler() {
            handler.is_held = false;
        } else if let Some(transit) = &mut instance.wasi_mut().transit {
            transit.goal = MigrationGoal::Run;
            transit.wants_batch = false;
        }
        self.run_now(now);
    }
}

impl WasmProcess {
    /// Saves the container's state. Returns the encoded state, and the saved TCP connections.
    ///
    /// The connections are removed from the node's TCP stack, so the caller must restore them if the migration fails.
    /// From now on, the node buffers the TCP segments that arrive for the container's address.
    pub(super) fn save(
        &mut self,
        container: &Container,
        is_ready: bool,
        cx: &mut KernelContext,
    ) -> Result<(Vec<u8>, SavedLinks), ProgramError> {
        let now = cx.now();
        let spare_bytes = cx.spare_heap_bytes();
        let (Some(instance), Some(address)) = (self.stage.instance(), container.network.address)
        else {
            return Err(super::ENDED.into());
        };

        // Check that the heap has room for the encoded state before removing any connection from the TCP stack. Then
        // nothing has to be undone if the check fails.
        let network = cx.get_mut::<Network>();
        let connections = network
            .tcp()
            .connections()
            .filter(|(_, it)| it.local.address == address);
        let queued = connections.map(|(_, it)| {
            size_of::<SavedConnection>() + it.send_queue_bytes + it.receive_queue_bytes
        });
        let buffered = instance.handler().map_or(0, |it| it.buffered_bytes());
        let state_bytes = queued.sum::<usize>() + buffered + instance.wasi_mut().saved_state_size();
        if STATE_COPIES * state_bytes > spare_bytes {
            return Err(super::SHORT_OF_MEMORY.into());
        }

        network.hold_segments(address);
        let ports = Vec::from_iter(container.settings.node_ports());
        let links = self.links.save(now, address, &ports, network.tcp_mut());

        let pipes = self.links.pipes.iter().map(|(slot, _)| *slot);
        let wasi = instance.wasi_mut();
        let metadata = SavedMetadata {
            call: wasi.transit.as_ref().and_then(|it| it.call.clone()),
            resolved: container.network.outgoing.resolved.clone(),
            peers: container.network.outgoing.peers.clone(),
            broken: pipes
                .chain(self.links.streams.iter().map(|it| it.slot))
                .collect(),
            lifecycle: container.lifecycle.save(now),
            is_ready,
        };

        let mut bytes = encode(&wasi.save());
        let clients = instance.handler().map(|it| &it.clients);
        bytes.extend(encode(&(clients, &links, metadata)));
        if let Some(credential) = &container.credential {
            bytes.extend(encode(&credential.secret));
        }
        Ok((bytes, links))
    }

    /// Restores a saved container, and returns the number of connections that were broken.
    pub(super) fn restore(
        &mut self,
        now: Instant,
        container: &mut Container,
        saved: SavedContainer,
        tcp: &mut Tcp,
    ) -> usize {
        let (wasi, clients, links, metadata) = saved;
        self.links.reset_all(tcp);

        if let Some(instance) = self.stage.instance() {
            if let Some((handler, clients)) = instance.handler().zip(clients) {
                handler.adopt_clients(now, clients);
            }
            let own = instance.wasi_mut();
            own.restore(wasi);
            if let Some(transit) = &mut own.transit {
                transit.call = metadata.call;
            }

            for &slot in &metadata.broken {
                self.links.add_broken(slot);
                if let Ok(it) = own.connections.get(slot)
                    && it.dial == DialState::Connecting
                {
                    it.dial = DialState::Done;
                    it.error = Some(Errno::ConnectionRefused);
                }
            }
        }

        if metadata.is_ready {
            for probe in &mut container.probes.0 {
                probe.record_result(now, true);
            }
        }

        container.lifecycle.on_migrated(now, metadata.lifecycle);
        container.network.outgoing.resolved = metadata.resolved;
        container.network.outgoing.peers = metadata.peers;

        let lost_links = self.links.restore(now, &links, tcp);
        metadata.broken.len() + lost_links
    }
}
