//! Connects the shards to clients and to the network, once they are needed.

use super::message::Message;
use super::server::Server;
use super::shards::{Moment, Outcome, Recovered, Setup, ShardError, ShardOrder, Shards};
use super::{Facts, Replica};
use crate::cluster::Cluster;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_base::oneshot::Reply;
use rayos_base::span::Spans;
use rayos_peer::{CLUSTER_PEER_MESSAGES_MAX, Channel, PIECE_BYTES, Refused};
use rayos_redis::clients::Clients;
use rayos_wal::Durable;

pub struct Sharding {
    setup: Setup,
    pub shards: Option<Box<Shards>>,
    /// At most one for each session of the shell.
    orders: BTreeMap<u64, Reply<Result<(), ShardError>>>,
}

impl Sharding {
    pub fn new(setup: Setup, recovered: Recovered) -> Self {
        let shards = (!recovered.is_empty()).then(|| Box::new(Shards::new(setup, recovered)));
        Self {
            setup,
            shards,
            orders: BTreeMap::new(),
        }
    }

    pub fn started(&mut self) -> &mut Shards {
        self.shards
            .get_or_insert_with(|| Box::new(Shards::new(self.setup, Recovered::default())))
    }

    pub fn order(&mut self, order: ShardOrder, reply: Reply<Result<(), ShardError>>) {
        let number = self.started().order(order);
        self.orders.insert(number, reply);
    }

    pub fn step(
        &mut self,
        (facts, durable, is_clock_usable): (&Facts, Durable, bool),
        first: &mut Replica,
        (server, clients): (&mut Server, &mut Clients),
        spans: &mut Spans,
    ) {
        if self.shards.is_none() && first.answers.is_empty() && first.state.directory().is_none() {
            return;
        }
        let (now, now_ms) = (facts.now, facts.now_ms);
        self.started().address = facts.address;
        self.started().step(
            Moment {
                now,
                now_ms,
                is_clock_usable,
                durable,
            },
            first,
            clients,
        );
        let node = facts.node(&first.state);
        while let Some(outcome) = self.started().next_outcome() {
            match outcome {
                Outcome::Request(client, Ok(served)) => {
                    server.answer(now, client, spans, |session| {
                        session.on_served(served, &node, clients)
                    })
                }
                Outcome::Request(client, Err(failure)) => server.fail(now, client, spans, failure),
                Outcome::Order(number, result) => {
                    if let Some(reply) = self.orders.remove(&number) {
                        reply.send(result);
                    }
                }
            }
        }
        server.deliver(clients);
    }

    pub fn send(&mut self, cluster: &mut Cluster) {
        let (Some(shards), Some(transport)) = (&mut self.shards, cluster.transport_mut()) else {
            return;
        };
        let mut bytes = Vec::new();
        shards.send(&mut |node, bundle| {
            // The transport has few buffers for long messages, and a dead node must not hold all of them.
            let has_buffer = bundle.len() + 2 <= PIECE_BYTES || transport.long_backlog(node) < 3;
            has_buffer && transport.backlog(node) < CLUSTER_PEER_MESSAGES_MAX / 2 && {
                Message::Shards(bundle).emit(&mut bytes);
                transport.send(node, Channel::Store, &bytes) != Err(Refused::Full)
            }
        });
    }
}
