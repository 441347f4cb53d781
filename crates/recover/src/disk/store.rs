//! Rebuilds the replicated store from a node's snapshot and Raft log.
//!
//! As in a rescue, all entries count as committed. Clients' entries are applied too, because their keys decide whether a
//! change of the catalog fits into the quota.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::task::Poll;

use rayos_partition::{DiskLayout, log_setup};
use rayos_raft::proposal::{ProposalId, is_check, skip_target};
use rayos_raft::{
    DedupTable, RaftSnapshot, RecoveredReplicas, STORED_CHUNK_BYTES, SnapshotFiles, StateReader,
};
use rayos_redis::clients::RedisClients;
use rayos_redis::entry::is_shard_operation;
use rayos_redis::state::{RestoreError, SnapshotLoader, StoreState};
use rayos_volumes::{BLOCK_BYTES, VolumeOwner};
use rayos_wal::{LogArea, LogSetup};

use super::log::LogReader;
use super::pool::Pool;
use crate::Result;
use crate::output::Output;

const DAMAGED_SNAPSHOT: &str = "the store's snapshot is damaged";

#[derive(Default)]
struct Replica {
    state: StoreState,
    dedup: DedupTable,
    clients: RedisClients,
}

/// Returns the first shard, which has the kernel's tables.
pub(super) fn replay(
    pool: &mut Pool,
    layout: &DiskLayout,
    skips_damage: bool,
    output: &mut Output<'_>,
) -> Result<StoreState> {
    let reader = LogReader {
        name: LogArea::STORE.name,
        setup: store_log_setup(layout, pool.row.origin.log_sectors),
        skips_damage,
    };
    let mut recovered = RecoveredReplicas::default();
    let mut replay = |lsn, record: &[u8]| Ok(recovered.replay(lsn, record)?);
    let log = reader.replay(&mut pool.device, output, &mut replay)?;
    let recovery = recovered.take_first_shard();

    let mut replica = Replica::default();
    if let Some(snapshot) = recovery.snapshot()? {
        let volume = SnapshotFiles::volume_name(log.identity);
        replica.load(snapshot.clone(), &recovered.files, pool, &volume)?;
    }

    let entries = || recovery.data_entries();
    let skipped = BTreeSet::from_iter(entries().filter_map(|(_, data)| skip_target(data)));
    for (index, data) in entries() {
        if !is_check(data) && skip_target(data).is_none() {
            let applied = replica.apply(data, skipped.contains(&index));
            applied.map_err(|it| format!("entry {index} of the store is invalid: {}", it.text))?;
        }
    }
    Ok(replica.state)
}

/// On a mirror, the log has the size that it has on the pool's first disk.
fn store_log_setup(layout: &DiskLayout, original_sectors: u64) -> LogSetup {
    let mut original = *layout;
    original.log.sectors = original_sectors.min(layout.log.sectors);
    let mut setup = log_setup(layout, &LogArea::STORE);
    setup.region.sectors = log_setup(&original, &LogArea::STORE).region.sectors;
    setup
}

impl Replica {
    /// `volume` is the name of the volume that has the snapshot's file, if it is not inline.
    fn load(
        &mut self,
        snapshot: Rc<RaftSnapshot>,
        files: &SnapshotFiles,
        pool: &mut Pool,
        volume: &str,
    ) -> Result {
        // Otherwise the first requests would delete the other files.
        files.assume_empty();
        let mut reader = StateReader::new(snapshot);
        let mut loader = SnapshotLoader::default();
        loop {
            match reader.poll(|bytes| loader.push(bytes)) {
                Poll::Ready(Ok(Some(pushed))) => pushed.map_err(snapshot_error)?,
                Poll::Ready(Ok(None)) => break,
                Poll::Ready(Err(_)) => return Err(DAMAGED_SNAPSHOT.into()),
                Poll::Pending => read_chunk(files, pool, volume)?,
            }
        }

        self.dedup = DedupTable::parse(reader.dedup_table().ok_or(DAMAGED_SNAPSHOT)?)?;
        self.state = loader.finish().map_err(snapshot_error)?;
        Ok(())
    }

    fn apply(&mut self, data: &[u8], is_skipped: bool) -> Result {
        while self.state.is_restoring() {
            self.state.advance_restore(&mut self.clients);
        }
        while self.state.is_counting_prefixes() {
            self.state.count_prefixes(&mut self.clients);
        }

        let (proposal, entry) = ProposalId::parse_prefix(data)?;
        if !self.dedup.insert(&proposal) {
            return Ok(());
        }
        if is_skipped {
            self.state.skip_entry(entry);
        } else if is_shard_operation(entry) {
            self.state
                .apply_operation(entry, &mut self.clients, false)?;
        } else {
            let _outcome = self.state.apply(entry, &mut self.clients, None)?;
        }
        Ok(())
    }
}

/// Serves the next request for a snapshot's file.
fn read_chunk(files: &SnapshotFiles, pool: &mut Pool, volume: &str) -> Result {
    let request = files.next_request().ok_or(DAMAGED_SNAPSHOT)?;
    let volume = pool.open(VolumeOwner::Store, volume)?;
    let first = request.offset() / BLOCK_BYTES as u64;
    let blocks = first..first + (STORED_CHUNK_BYTES / BLOCK_BYTES) as u64;
    let stored = pool.read(volume, blocks)?.map_err(|_| DAMAGED_SNAPSHOT)?;
    request.complete(Ok(&stored));
    Ok(())
}

fn snapshot_error(error: RestoreError) -> String {
    match error {
        RestoreError::Version(_) => error.to_string(),
        _ => DAMAGED_SNAPSHOT.into(),
    }
}
