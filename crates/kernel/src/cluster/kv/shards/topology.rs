//! The shards as Redis Cluster clients see them: `CLUSTER` and `MOVED`.
//!
//! Every node is a master, with the slots of the shards that it leads.

use super::ShardHub;
use super::router::{error, reply};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_redis::arguments::Arguments;
use rayos_redis::resp::{RespVersion, RespWriter};
use rayos_redis::sharding::{ShardId, keys_of, slot_of};

/// Address and ranges of slots, by node.
type Masters = BTreeMap<u8, (SocketAddr, Vec<[usize; 2]>)>;

fn id_of(node: u8) -> String {
    format!("{node:040x}")
}

impl ShardHub {
    /// The shard's leader or, if there is none, this node, which forwards commands after the election.
    fn master(&self, shard: ShardId) -> Option<(u8, SocketAddr)> {
        let mut nodes = self
            .leader(shard)
            .into_iter()
            .chain([self.config.me.node.0]);
        nodes.find_map(|node| Some((node, self.report(node)?.address?)))
    }

    pub(super) fn redirect(&mut self, shard: ShardId, args: Arguments<'_>) -> Option<Vec<u8>> {
        let slot = slot_of(keys_of(args).next()?);
        let (_, address) = self
            .master(shard)
            .filter(|it| it.0 != self.config.me.node.0)?;
        self.counters.redirected += 1;
        Some(error(&format_args!("MOVED {slot} {address}")))
    }

    pub(super) fn serve_cluster(&self, args: Arguments<'_>, protocol: RespVersion) -> Vec<u8> {
        let known = self
            .reports
            .keys()
            .filter_map(|node| Some((*node, (self.report(*node)?.address?, Vec::new()))));
        let mut masters: Masters = known.collect();
        for (shard, first, last) in self.directory.ranges() {
            if let Some((_, ranges)) = self.master(shard).and_then(|it| masters.get_mut(&it.0)) {
                ranges.push([first, last]);
            }
        }
        reply(protocol, |reply| {
            match (&*args.at(1).to_ascii_lowercase(), args.len()) {
                (b"keyslot", 3) => reply.count(slot_of(args.at(2))),
                (b"myid", 2) => reply.bulk_text(&id_of(self.config.me.node.0)),
                (b"slots", 2) => slots(&masters, reply),
                (b"shards", 2) => shards(&masters, reply),
                (b"nodes", 2) => reply.bulk_text(&self.nodes_text(&masters)),
                (b"info", 2) => reply.bulk_text(&self.info_text(&masters)),
                _ => reply.error(
                    &"ERR unknown subcommand or wrong number of arguments. Try CLUSTER SLOTS.",
                ),
            }
        })
    }

    fn nodes_text(&self, masters: &Masters) -> String {
        let mut text = String::new();
        for (node, (address, ranges)) in masters {
            let myself = if *node == self.config.me.node.0 {
                "myself,"
            } else {
                ""
            };
            let (id, epoch) = (id_of(*node), self.directory.version);
            text += &format!("{id} {address}@0 {myself}master - 0 0 {epoch} connected");
            text.extend(
                ranges
                    .iter()
                    .map(|[first, last]| format!(" {first}-{last}")),
            );
            text += "\n";
        }
        text
    }

    fn info_text(&self, masters: &Masters) -> String {
        let led = self
            .directory
            .ranges()
            .filter(|it| self.leader(it.0).is_some());
        let served: usize = led.map(|(_, first, last)| last + 1 - first).sum();
        format!(
            "cluster_state:{}\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:{served}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\ncluster_current_epoch:{}\r\n",
            if served == 16_384 { "ok" } else { "fail" },
            self.members.len(),
            masters.values().filter(|it| !it.1.is_empty()).count(),
            self.directory.version
        )
    }
}

fn slots(masters: &Masters, reply: &mut RespWriter<'_>) {
    reply.array(masters.values().map(|it| it.1.len()).sum());
    for (node, (address, ranges)) in masters {
        for range in ranges {
            reply.array(3);
            range.iter().for_each(|slot| reply.count(*slot));
            reply.array(3);
            reply.bulk_text(&address.ip());
            reply.integer(address.port().into());
            reply.bulk_text(&id_of(*node));
        }
    }
}

fn shards(masters: &Masters, reply: &mut RespWriter<'_>) {
    reply.array(masters.len());
    for (node, (address, ranges)) in masters {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2 * ranges.len());
        ranges.iter().flatten().for_each(|slot| reply.count(*slot));
        reply.bulk(b"nodes");
        reply.array(1);
        reply.map(6);
        reply.bulk(b"port");
        reply.integer(address.port().into());
        let (id, ip) = (id_of(*node), format!("{}", address.ip()));
        for word in [
            "id", &id, "ip", &ip, "endpoint", &ip, "role", "master", "health", "online",
        ] {
            reply.bulk(word.as_bytes());
        }
    }
}
