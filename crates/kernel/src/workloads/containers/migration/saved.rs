//! All of a stopped container but its memory, as plain data.

use super::wire::{COPIES, encode};
use crate::net::network::Network;
use crate::subsystem::Around;
use crate::workloads::containers::container::{Body, Container};
use crate::workloads::containers::handler::Clients;
use crate::workloads::containers::links::{Link, Links};
use crate::workloads::containers::pipe::Pipe;
use crate::workloads::containers::program::{Instance, Trouble};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::time::Instant;
use rayos_socket::packet::Endpoint;
use rayos_tcp::{SavedConnection, SavedPort, Tcp};
use rayos_wasi::transit::{Goal, SavedCall};
use rayos_wasi::{Dial, Errno, SavedWorld};
use serde::{Deserialize, Serialize};

/// What `Container::save` writes.
pub type SavedContainer = (SavedWorld, Option<Clients>, SavedLinks, Particulars);

#[derive(Serialize, Deserialize)]
pub struct Particulars {
    call: Option<SavedCall>,
    resolved: BTreeMap<String, IpAddr>,
    /// Places of the connections that stay behind.
    broken: Vec<usize>,
    uptime_ns: u64,
    restarts: u32,
    is_ready: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub struct SavedLinks {
    /// With the place and the port of their `Link`.
    pub used: Vec<(usize, u16, SavedConnection)>,
    ports: Vec<SavedPort>,
}

impl Links {
    /// Takes the connections of that address out of TCP.
    fn save(&mut self, now: Instant, address: IpAddr, ports: &[u16], tcp: &mut Tcp) -> SavedLinks {
        let mut used = Vec::new();
        self.streams.retain(|link| {
            let is_floating = tcp
                .endpoints(link.stream)
                .is_some_and(|(own, _)| own.address == address);
            let saved = is_floating.then(|| tcp.save(now, link.stream)).flatten();
            saved
                .map(|it| used.push((link.place, link.port, it)))
                .is_none()
        });
        let ports = ports
            .iter()
            .map(|&port| tcp.save_port(now, Endpoint { address, port }));
        SavedLinks {
            used,
            ports: ports.collect(),
        }
    }

    /// Says for how many there was no room.
    pub(super) fn restore(&mut self, now: Instant, saved: &SavedLinks, tcp: &mut Tcp) -> usize {
        let before = self.streams.len();
        for &(place, port, ref connection) in &saved.used {
            match tcp.restore(now, connection) {
                Some(stream) => self.add_stream(Link {
                    place,
                    stream,
                    port,
                }),
                None => self.add_broken(place),
            }
        }
        saved
            .ports
            .iter()
            .for_each(|port| tcp.restore_port(now, port));
        before + saved.used.len() - self.streams.len()
    }

    /// The program finds that the other side has gone.
    fn add_broken(&mut self, place: usize) {
        self.add_pipe(place, Pipe::pair().0);
    }

    pub(super) fn reset_all(&mut self, tcp: &mut Tcp) {
        for link in self.streams.drain(..) {
            tcp.abort(link.stream);
            tcp.release(link.stream);
        }
    }
}

impl Container {
    pub(super) fn instance(&mut self) -> Option<&mut Instance> {
        match &mut self.body {
            Body::Here(instance) => Some(instance),
            _ => None,
        }
    }

    /// Its limit of CPU time is not to make the pause longer.
    pub(super) const fn hurry(&mut self, now: Instant) {
        (self.due, self.throttled_until) = (Some(now), now);
    }

    /// Lets the program go on after it was stopped.
    pub(super) fn thaw(&mut self, now: Instant) {
        let Some(instance) = self.instance() else {
            return;
        };
        if let Some(handler) = instance.handler() {
            handler.is_held = false;
        } else if let Some(transit) = &mut instance.world_mut().transit {
            (transit.goal, transit.wants_batch) = (Goal::Run, false);
        }
        self.hurry(now);
    }

    /// From now on the packets for its address are held, and its connections are only in what is returned.
    pub(super) fn save(
        &mut self,
        is_ready: bool,
        around: &mut Around,
    ) -> Result<(Vec<u8>, SavedLinks), Trouble> {
        let (now, spare_bytes) = (around.now(), around.spare_bytes());
        let (Body::Here(instance), Some(address)) = (&mut self.body, self.address) else {
            return Err(super::ENDED.into());
        };
        let network = around.get_mut::<Network>();
        let connections = network
            .tcp()
            .connections()
            .filter(|(_, it)| it.local.address == address);
        let queued = connections.map(|(_, it)| {
            size_of::<SavedConnection>() + it.send_queue_bytes + it.receive_queue_bytes
        });
        let buffered = instance.handler().map_or(0, |it| it.buffered_bytes());
        if COPIES * (queued.sum::<usize>() + buffered + instance.world_mut().saved_bytes())
            > spare_bytes
        {
            return Err(super::SHORT_OF_MEMORY.into());
        }
        network.hold(address);
        let links = self
            .links
            .save(now, address, &self.settings.ports, network.tcp_mut());
        let pipes = self.links.pipes.iter().map(|(place, _)| *place);
        let world = instance.world_mut();
        let particulars = Particulars {
            call: world.transit.as_ref().and_then(|it| it.call.clone()),
            resolved: self.outgoing.resolved.clone(),
            broken: pipes
                .chain(self.links.streams.iter().map(|it| it.place))
                .collect(),
            uptime_ns: now.since(self.started).as_nanos(),
            restarts: self.restarts,
            is_ready,
        };
        let mut bytes = encode(&world.save());
        let clients = instance.handler().map(|it| &it.clients);
        bytes.extend(encode(&(clients, &links, particulars)));
        Ok((bytes, links))
    }

    /// Says how many of its connections are broken.
    pub(super) fn restore(&mut self, now: Instant, saved: SavedContainer, tcp: &mut Tcp) -> usize {
        let (world, clients, links, particulars) = saved;
        self.links.reset_all(tcp);
        if let Body::Here(instance) = &mut self.body {
            if let Some((handler, clients)) = instance.handler().zip(clients) {
                handler.adopt(now, clients);
            }
            let own = instance.world_mut();
            own.restore(world);
            if let Some(transit) = &mut own.transit {
                transit.call = particulars.call;
            }
            for &place in &particulars.broken {
                self.links.add_broken(place);
                if let Ok(it) = own.connections.get(place)
                    && it.dial == Dial::Connecting
                {
                    (it.dial, it.error) = (Dial::Done, Some(Errno::ConnectionRefused));
                }
            }
        }
        for probe in &mut self.probes.0 {
            probe.answered = particulars.is_ready.then_some(now);
        }
        self.restarts = particulars.restarts;
        self.outgoing.resolved = particulars.resolved;
        self.started = Instant::from_nanos(now.as_nanos().saturating_sub(particulars.uptime_ns));
        particulars.broken.len() + self.links.restore(now, &links, tcp)
    }
}
