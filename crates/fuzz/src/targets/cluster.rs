//! Messages between nodes, and the records of the consensus logs and the system tables.

use crate::{Harness, accepted, messages, text};
use rayos_base::time::{Duration, Instant};
use rayos_kernel::cluster::{kv, notary, overlays, traces};
use rayos_kernel::workloads::containers::migration::{saved::SavedContainer, wire};
use rayos_kernel::workloads::schedule::{images, records};
use rayos_objects::catalog;
use rayos_peer::bulk;
use rayos_peer::content::Content;
use rayos_peer::datagram;
use rayos_proxy::gateway::message::Request;
use rayos_proxy::gateway::registry::Registry;
use rayos_raft::{Member, NodeId, Raft, Recovery, Start};
use rayos_redis::state::value::Hash;
use rayos_tcp::Tcp;
use rayos_wal::LogModel;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("datagram", |it| {
        accepted(datagram::Repr::parse(
            &[&[b'R', b'N', datagram::VERSION], it].concat(),
        ))
    }),
    ("content", |it| accepted(Content::parse(it))),
    ("raft", raft_node),
    ("raft-record", |it| accepted(rayos_raft::Record::parse(it))),
    ("pbft", pbft),
    ("database", |it| accepted(kv::message::Message::parse(it))),
    ("shards", |mut it| {
        accepted(kv::shards::Message::take(&mut it))
    }),
    ("diststore", diststore_peer),
    ("traces", |it| {
        accepted(traces::message::Message::parse(2, it))
    }),
    ("bulk", |it| accepted(bulk::stream::Head::parse(it))),
    ("notary", |it| {
        accepted(notary::founding::Introduction::parse(it))
    }),
    ("overlay", |it| {
        accepted(postcard::from_bytes::<overlays::Announcement>(it))
    }),
    ("migration", migration),
    ("schedule", schedule),
    ("schedule-image", |it| {
        accepted(records::decode::<images::Message>(it))
    }),
    ("mesh", mesh),
    ("diststore-catalog", diststore_catalog),
    ("diststore-chunk", |it| {
        rayos_objects::Blocks::parse(it.into())?
            .is_intact()
            .then_some(())
    }),
];

/// Node 1 of three gets the messages; an empty one lets time pass. Accepted if it commits an entry.
fn raft_node(input: &[u8]) -> Option<()> {
    let start = Start {
        node: NodeId(1),
        new_identity: 1,
        seed: 1,
        settings: rayos_raft::Settings::default(),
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
    accepted(rayos_pbft::Envelope::parse(input))
        .or(accepted(rayos_pbft::Message::parse(input)))
        .or(accepted(rayos_pbft::Record::parse(input)))
        .or(accepted(notary::Document::parse(input)))
}

fn diststore_peer(input: &[u8]) -> Option<()> {
    let mut peer = rayos_objects::peer::Peer::new(Instant::ZERO);
    accepted(
        messages(input)
            .filter_map(|it| peer.receive(it, true))
            .last(),
    )
}

/// A message without its length. Pages are written to memory, and connections are restored.
fn migration(input: &[u8]) -> Option<()> {
    match wire::decode(input).ok()? {
        (wire::Message::Pages(mut batch), payload) => {
            batch.bytes = payload.into();
            batch.write_to(&mut [0; 4096])
        }
        (wire::Message::State, payload) => {
            let (_, _, links, _): SavedContainer = wire::decode(payload).ok()?.0;
            let mut tcp = Tcp::new([7; 16], 1 << 20);
            links
                .used
                .iter()
                .try_for_each(|(.., it)| accepted(tcp.restore(Instant::ZERO, it)))
        }
        _ => Some(()),
    }
}

/// A table of the messages that consist of `prefix` and `FIELD=VALUE`.
fn table(input: &[u8], prefix: &str) -> Hash {
    let mut table = Hash::default();
    for message in messages(input).filter_map(|it| it.strip_prefix(prefix.as_bytes())) {
        if let Some(at) = message.iter().position(|it| *it == b'=') {
            table.insert(&message[..at], message[at + 1..].into());
        }
    }
    table
}

fn schedule(input: &[u8]) -> Option<()> {
    let tables = ["wishes", "plans", "reports"].map(|name| (name, table(input, name)));
    let find = |name: &str| Some((1, Some(&tables.iter().find(|it| name.ends_with(it.0))?.1)));
    let (mut reader, mut state, mut leases) = <(records::Reader, _, _)>::default();
    reader.read(Instant::ZERO, find, &mut state, &mut leases)?;
    accepted(reader.garbage(&state));
    Some(())
}

/// A message is a version of the table, with `FIELD=VALUE` lines. Accepted if the last one routes a request.
fn mesh(input: &[u8]) -> Option<()> {
    let request = Request::parse(b"GET /api HTTP/1.1\r\nHost: web\r\nx: 1\r\n\r\n").ok()??;
    let (mut registry, mut routed) = (Registry::new(1), None);
    for message in messages(input) {
        registry.learn(text(message)?.lines().filter_map(|it| it.split_once('=')));
        routed = accepted(registry.ask(Instant::ZERO, &request, [10, 0, 0, 2].into()));
    }
    routed
}

fn diststore_catalog(input: &[u8]) -> Option<()> {
    let table = table(input, "");
    for (_, record) in catalog::under(&table, "o/") {
        accepted(catalog::decode::<rayos_objects::Object>(record).map(|it| it.0.bytes()));
    }
    accepted(catalog::object_at(&table, 1));
    let mut map: rayos_objects::Map = catalog::get(&table, catalog::MAP).ok()??;
    map.plan();
    accepted(catalog::Space::of(&table))
}
