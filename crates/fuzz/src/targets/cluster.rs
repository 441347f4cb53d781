//! Messages between nodes, and the records of the consensus logs.

use crate::{Harness, accepted, messages};
use rayos_kernel::base::time::{Duration, Instant};
use rayos_kernel::cluster::raft::{self, Member, NodeId, Raft, Recovery, Start};
use rayos_kernel::cluster::transport::{content::Content, datagram};
use rayos_kernel::cluster::{bft, bulk, database, diststore, notary, traces};
use rayos_kernel::storage::log::LogModel;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("datagram", |it| {
        accepted(datagram::Repr::parse(
            &[&[b'R', b'N', datagram::VERSION], it].concat(),
        ))
    }),
    ("content", |it| accepted(Content::parse(it))),
    ("raft", raft_node),
    ("raft-record", |it| accepted(raft::Record::parse(it))),
    ("pbft", pbft),
    ("database", |it| {
        accepted(database::message::Message::parse(it))
    }),
    ("shards", |mut it| {
        accepted(database::shards::Message::take(&mut it))
    }),
    ("diststore", diststore_peer),
    ("traces", |it| {
        accepted(traces::message::Message::parse(2, it))
    }),
    ("bulk", |it| accepted(bulk::stream::Head::parse(it))),
    ("notary", |it| {
        accepted(notary::founding::Introduction::parse(it))
    }),
];

/// Node 1 of three gets the messages; an empty one lets time pass. Accepted if it commits an entry.
fn raft_node(input: &[u8]) -> Option<()> {
    let start = Start {
        node: NodeId(1),
        new_identity: 1,
        seed: 1,
        settings: raft::Settings::default(),
    };
    let (mut log, mut now) = (LogModel::default(), Instant::ZERO);
    let mut raft = Raft::new(Recovery::default(), start, now, log.durable()).ok()?;
    let member = |number| Member {
        node: NodeId(number),
        identity: number.into(),
    };
    raft.found(&[1, 2, 3].map(member)).ok()?;
    let founded = raft.view().commit;
    for message in messages(input) {
        let commit = raft.view().commit;
        // The third byte starts the sender's identity.
        match message.get(2) {
            Some(from) => _ = raft.receive(now, NodeId(2 + from % 2), message),
            None => now = now + Duration::from_secs(1),
        }
        raft.persist(&mut |record| Some(log.append(record)));
        log.flush(log.last_lsn());
        raft.step(now, log.durable());
        while raft.next_message().is_some() {}
        while raft.next_committed().is_some() {}
        assert!(raft.view().commit >= commit);
    }
    (raft.view().commit > founded).then_some(())
}

/// These formats share most of their parts, so an input for one is a good start for the others.
fn pbft(input: &[u8]) -> Option<()> {
    accepted(bft::Envelope::parse(input))
        .or(accepted(bft::Message::parse(input)))
        .or(accepted(bft::Record::parse(input)))
        .or(accepted(notary::Document::parse(input)))
}

fn diststore_peer(input: &[u8]) -> Option<()> {
    let mut peer = diststore::peer::Peer::new(Instant::ZERO);
    accepted(
        messages(input)
            .filter_map(|it| peer.receive(it, true))
            .last(),
    )
}
