//! Fuzzes node messages, consensus log records and system tables.

use crate::{Harness, accepted, messages, text};
use rayos_base::time::{Duration, Instant};
use rayos_diststore::catalog;
use rayos_kernel::cluster::{fetch, kv, notary, overlays, traces};
use rayos_kernel::workloads::containers::wasm::migration::saved::SavedContainer;
use rayos_kernel::workloads::containers::wasm::migration::wire;
use rayos_kernel::workloads::remote::{ContainerFrame, ContainerRequest};
use rayos_kernel::workloads::volumes::directory::{DirectoryReply, DirectoryRequest};
use rayos_planner::{address, state, update};
use rayos_proxy::gateway::message::MeshRequest;
use rayos_proxy::gateway::registry::MeshRegistry;
use rayos_raft::{Member, NodeId, Raft, RaftRecovery, RaftStartup};
use rayos_redis::state::value::Hash;
use rayos_tcp::Tcp;
use rayos_transport::session::SessionPayload;
use rayos_transport::{bulk, datagram, link, mux};
use rayos_wal::LogModel;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("datagram", |it| {
        accepted(datagram::ClusterDatagram::parse(
            &[&[b'R', b'N', datagram::VERSION], it].concat(),
        ))
    }),
    ("admission-code", |it| {
        let probe = [rayos_transport::BEACON, it].concat();
        let answer = rayos_transport::AdmissionCode::new([1; 16]).answer(&probe);
        assert!(answer.is_none(), "forged probe");
        rayos_transport::AdmissionCode::parse(&format!("token={}", String::from_utf8_lossy(it)))
            .map(drop)
    }),
    ("content", |it| accepted(SessionPayload::parse(it))),
    ("raft", raft_node),
    ("raft-record", |it| {
        accepted(rayos_raft::RaftRecord::parse(it))
    }),
    ("raft-chunk", |it| {
        rayos_raft::parse_stored_chunk(1, 2, it).map(drop)
    }),
    ("pbft", pbft),
    ("timeline", |it| {
        rayos_timeline::TimelineRequest::decode(it).map(drop)
    }),
    ("database", |it| accepted(kv::message::KvMessage::parse(it))),
    ("shards", |mut it| {
        accepted(kv::shards::ShardMessage::decode_next(&mut it))
    }),
    ("diststore", diststore_peer),
    ("link-offer", |it| accepted(link::parse_offer(it))),
    ("link-records", link_records),
    ("traces", |it| accepted(traces::TraceMessage::parse(2, it))),
    ("bulk", |it| accepted(bulk::BulkHeader::parse(it))),
    ("fetch-request", |it| {
        accepted(postcard::from_bytes::<fetch::FetchRequest>(it))
    }),
    ("fetch-answer", |it| {
        accepted(postcard::from_bytes::<Option<fetch::FileHeader>>(it))
    }),
    ("notary", |it| {
        accepted(notary::bootstrap::KeyAnnouncement::parse(it))
    }),
    ("overlay", |it| {
        accepted(postcard::from_bytes::<overlays::OverlayAnnouncement>(it))
    }),
    ("migration", migration),
    ("schedule", schedule),
    ("multiplexer", |it| {
        let mut multiplexer = mux::Multiplexer::new(mux::MuxActivity::default());
        let mut streams = Vec::new();
        let result = multiplexer.receive(it, &mut streams);
        multiplexer.transmit(&mut |bytes| bytes.len());
        result.ok()
    }),
    ("container-request", |it| {
        accepted(state::decode::<ContainerRequest>(it))
    }),
    ("container-frame", |it| {
        accepted(state::decode::<ContainerFrame>(it))
    }),
    ("directory-request", |it| {
        accepted(state::decode::<DirectoryRequest>(it))
    }),
    ("directory-reply", |it| {
        accepted(state::decode::<DirectoryReply>(it))
    }),
    ("mesh", mesh),
    ("diststore-volume", |it| {
        catalog::decode::<rayos_diststore::volume::VolumeRecord>(it)
            .ok()
            .map(drop)
    }),
    ("diststore-catalog", diststore_catalog),
    ("diststore-page", |it| {
        let page = catalog::CatalogPage::parse(it.into())?;
        page.rows_from(b"o/b/k").last().map(drop)
    }),
    ("diststore-chunk", |it| {
        rayos_diststore::StampedBlocks::parse(it).map(drop)
    }),
];

/// Delivers the messages to node 1 of a three-node cluster. An empty message advances time. Returns `Some` if the node
/// commits an entry.
fn raft_node(input: &[u8]) -> Option<()> {
    let start = RaftStartup {
        node: NodeId(1),
        new_identity: 1,
        seed: 1,
        settings: rayos_raft::RaftConfig::default(),
    };
    let mut log = LogModel::default();
    let mut now = Instant::ZERO;
    let mut raft = Raft::new(RaftRecovery::default(), start, now, log.durable()).ok()?;

    let member = |number| Member {
        node: NodeId(number),
        identity: number.into(),
    };
    raft.bootstrap(&[1, 2, 3].map(member)).ok()?;
    let founded = raft.status().commit;

    for message in messages(input) {
        let commit = raft.status().commit;
        // The sender's identity starts at the third byte.
        match message.get(2) {
            Some(from) => _ = raft.receive(now, NodeId(2 + from % 2), message),
            None => now = now + Duration::from_secs(1),
        }

        raft.persist(&mut |parts| Some(log.append(&parts.concat())));
        log.flush(log.last_lsn());
        raft.step(now, log.durable());
        while raft.next_message().is_some() {}
        while raft.next_committed().is_some() {}

        assert!(raft.status().commit >= commit);
    }

    (raft.status().commit > founded).then_some(())
}

/// Feeds the input to all PBFT parsers. Their formats overlap, so a seed for one is useful for the others.
fn pbft(input: &[u8]) -> Option<()> {
    accepted(rayos_pbft::BftEnvelope::parse(input))
        .or(accepted(rayos_pbft::BftMessage::parse(input)))
        .or(accepted(rayos_pbft::BftRecord::parse(input)))
        .or(accepted(rayos_pbft::NotaryDocument::parse(input)))
}

fn diststore_peer(input: &[u8]) -> Option<()> {
    let mut peer = rayos_diststore::peer::ReplicaPeer::new(Instant::ZERO);
    accepted(
        messages(input)
            .filter_map(|it| peer.receive(it, true))
            .last(),
    )
}

/// Encrypts the first message as a record. The others follow it on the connection as they are.
fn link_records(input: &[u8]) -> Option<()> {
    let key = link::LinkKey {
        secret: [7; 32],
        is_aes_gcm: input.len().is_multiple_of(2),
    };
    let [mut sender, mut receiver] = [key; 2].map(link::RecordBuffer::new);
    let mut messages = messages(input);
    let mut last = None;
    let record = sender.seal(&[messages.next()?]);
    for mut bytes in [record].into_iter().chain(messages) {
        while !bytes.is_empty() {
            receiver.open(&mut bytes, |it| last = Some(it.len())).ok()?;
        }
    }
    accepted(last)
}

/// Decodes a migration message without its length prefix, then writes its pages or restores its connections.
fn migration(input: &[u8]) -> Option<()> {
    match wire::decode(input).ok()? {
        (wire::MigrationMessage::Pages(mut batch), payload) => {
            batch.bytes = payload.into();
            batch.write_to(&mut [0; 4096])
        }
        (wire::MigrationMessage::State, payload) => {
            let (_, _, links, _): SavedContainer = wire::decode(payload).ok()?.0;
            let mut tcp = Tcp::new([7; 16], 1 << 20);
            links
                .used
                .iter()
                .try_for_each(|(.., it)| accepted(tcp.restore_connection(Instant::ZERO, it)))
        }
        _ => Some(()),
    }
}

/// Builds a table from the messages that consist of `prefix` followed by `FIELD=VALUE`.
fn table(input: &[u8], prefix: &str) -> Hash {
    let mut table = Hash::ordered_by_name();
    for message in messages(input).filter_map(|it| it.strip_prefix(prefix.as_bytes())) {
        if let Some(at) = message.iter().position(|it| *it == b'=') {
            table.insert(&message[..at], message[at + 1..].into());
        }
    }
    table
}

fn schedule(input: &[u8]) -> Option<()> {
    accepted(state::decode::<address::AddressRecord>(input));
    accepted(state::decode::<update::ClusterUpdate>(input));
    let tables = ["requests", "plans", "reports"].map(|name| (name, table(input, name)));
    let find = |name: &str| Some((1, Some(&tables.iter().find(|it| name.ends_with(it.0))?.1)));
    let (mut reader, mut state, mut leases) = <(state::ScheduleReader, _, _)>::default();
    reader.read(Instant::ZERO, find, &mut state, &mut leases)?;
    accepted(reader.next_cleanup(&state));
    Some(())
}

/// Each message is a version of the mesh table, as `FIELD=VALUE` lines. Returns `Some` if the last version routes a
/// request.
fn mesh(input: &[u8]) -> Option<()> {
    let request = MeshRequest::parse(b"GET /api HTTP/1.1\r\nHost: web\r\nx: 1\r\n\r\n").ok()??;
    let mut registry = MeshRegistry::new(1);
    let mut routed = None;
    for message in messages(input) {
        registry.reload(text(message)?.lines().filter_map(|it| it.split_once('=')));
        routed = accepted(registry.admit(Instant::ZERO, &request, [10, 0, 0, 2].into()));
    }
    routed
}

fn diststore_catalog(input: &[u8]) -> Option<()> {
    let table = table(input, "");
    for (_, record) in catalog::records_with_prefix(&table, "o/") {
        accepted(
            catalog::decode::<rayos_diststore::ObjectRecord>(record).map(|it| it.0.size_bytes()),
        );
    }
    let mut space = rayos_diststore::space::SpaceMap::default();
    while !space.has_scanned_table() {
        space.update(&table, Some(catalog::CatalogChanges::new()));
    }
    let cache = catalog::PageCache::default();
    while !space.has_scanned_objects() {
        space
            .scan_objects(&catalog::Catalog::new(&table, &cache))
            .ok()?;
    }
    accepted(space.epoch_at(1));
    let mut map: rayos_diststore::PlacementMap =
        catalog::get_record(&table, catalog::MAP_FIELD).ok()??;
    map.plan_moves();
    accepted(space.largest_free())
}
