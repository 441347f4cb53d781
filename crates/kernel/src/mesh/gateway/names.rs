//! Answers DNS queries for `SERVICE.mesh` with this node's own address.
//!
//! Every node is a gateway to all services, so the answer is the address that the query reached. Other domains are
//! refused: the node is not a recursive resolver.

use crate::net::network::Network;
use crate::net::udp::UdpSocket;
use crate::subsystem::KernelContext;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::log::Level;
use rayos_dns::{DnsQuestion, DnsVerdict};
use rayos_proxy::gateway::registry::MeshRegistry;
use rayos_proxy::gateway::routes::DOMAIN;

const DNS_PORT: u16 = 53;
/// Short, so that clients soon fail over to another node.
const TTL_SECS: u32 = 5;

counters! {
    /// Mesh DNS counters.
    pub struct Counters: "mesh_dns" {
        /// DNS queries for names in the mesh.
        answered,
        /// DNS queries for other domains.
        refused,
        /// Datagrams that were not valid DNS queries.
        malformed,
    }
}

#[derive(Default)]
pub struct NameServer {
    socket: Option<UdpSocket>,
    pub counters: Counters,
}

impl NameServer {
    pub fn open(&mut self, cx: &mut KernelContext) {
        match cx.get_mut::<Network>().open_datagrams(DNS_PORT) {
            Ok(socket) => self.socket = Some(socket),
            Err(why) => cx.write_log(Level::Warn, "mesh", format_args!("cannot serve DNS: {why}")),
        }
    }

    pub fn step(&mut self, registry: &MeshRegistry, network: &mut Network, cx: &mut KernelContext) {
        let Some(socket) = self.socket else { return };
        let now = cx.now();
        let outside = (&mut cx.machine as _, &mut *cx.handlers);
        network.answer_datagrams(now, outside, socket, &mut |query| {
            self.reply(registry, query.local.address, query.payload())
        });
    }

    pub fn close(&mut self, cx: &mut KernelContext) {
        let Some(socket) = self.socket.take() else {
            return;
        };
        cx.with(|network: &mut Network, cx| {
            network.close_datagrams(cx.now(), (&mut cx.machine, &mut cx.handlers), socket);
        });
    }

    fn reply(&mut self, registry: &MeshRegistry, address: IpAddr, query: &[u8]) -> Option<Vec<u8>> {
        let Some(question) = DnsQuestion::parse(query) else {
            self.counters.malformed += 1;
            return None;
        };
        let name = question.name.as_str();
        let Some(service) = name.strip_suffix(DOMAIN) else {
            self.counters.refused += 1;
            return Some(question.reply(DnsVerdict::Refused));
        };
        self.counters.answered += 1;
        let is_known = registry.index_of_host(service).is_some()
            || registry
                .routes
                .iter()
                .any(|route| route.host.eq_ignore_ascii_case(name));
        Some(question.reply(match is_known {
            true => DnsVerdict::Address {
                address,
                ttl_secs: TTL_SECS,
            },
            false => DnsVerdict::NoSuchName,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x03wEb\x04mesh\0\0\x01\0\x01";

    #[test]
    fn replies_are_never_answered_and_barely_longer_than_their_queries() {
        let (mut server, mut registry) = (NameServer::default(), MeshRegistry::new(1));
        registry.reload([("instance web 10.0.0.9:80", "")].into_iter());
        let mut ask = |query: &[u8]| server.reply(&registry, [10, 0, 0, 1].into(), query);
        assert!(ask(QUERY).is_some_and(|reply| reply.ends_with(&[0, 4, 10, 0, 0, 1])));
        let mut prng = Prng::new(1);
        for _ in 0..100_000 {
            let mut query = QUERY[..QUERY.len() - prng.below(2) as usize].to_vec();
            for _ in 0..=prng.below(3) {
                query[prng.below(25) as usize] = prng.next_u64() as u8;
            }
            if let Some(reply) = ask(&query) {
                assert!(reply.len() <= query.len() + 16);
                assert_eq!(ask(&reply), None);
            }
        }
    }
}
