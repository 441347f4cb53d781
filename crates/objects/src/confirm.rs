//! Marks objects that all replicas have caught up on, so restarts skip them.

use crate::catalog::{Catalog, CatalogEdit, decode};
use crate::chunk::{shard_of, stripe_from};
use crate::error::ObjectStoreResult;
use crate::map::ChunkExtent;
use crate::node::ObjectNode;
use crate::objects::ObjectRecord;
use crate::peer::ChunkOperation;
use crate::quorum::QuorumRound;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;
use rayos_base::time::Duration;

const CONFIRM_INTERVAL: Duration = Duration::from_secs(30);
/// A transaction takes no further record once it has this many bytes.
const BATCH_BYTES: usize = 8 * 1024;

/// Fields of the catalog, each with its record.
type Batch = Vec<(Box<[u8]>, Box<[u8]>)>;

impl ObjectNode {
    /// Errors are ignored, since the next iteration retries.
    pub(crate) async fn confirm_objects(self) {
        loop {
            self.tasks.sleep(CONFIRM_INTERVAL).await;
            let mut after = Box::default();
            while let Ok(batch) = self.next_unconfirmed(after).await
                && let Some((last, _)) = batch.last()
                && self.state().is_leader
                && self.health() == "healthy"
            {
                after = last.clone();
                let _ = self.confirm(batch).await;
            }
        }
    }

    async fn next_unconfirmed(&self, after: Box<[u8]>) -> ObjectStoreResult<Batch> {
        let space = self.catalog.space.clone();
        let find = move |catalog: &Catalog| {
            let (space, mut bytes) = (space.borrow(), 0);
            let fields =
                (space.unconfirmed_fields).range((Bound::Excluded(after), Bound::Unbounded));
            let records = fields.filter_map(|it| Some((it.clone(), catalog.get(it)?.clone())));
            let batch = records.take_while(|(field, record)| {
                let has_room = bytes < BATCH_BYTES;
                bytes += field.len() + record.len();
                has_room
            });
            Ok(batch.collect())
        };
        self.catalog.look_up(find).await
    }

    async fn confirm(&self, batch: Batch) -> ObjectStoreResult<()> {
        let mut confirmed = Vec::new();
        for (field, record) in batch {
            // Rewriting the record of a newer kernel would drop its trailing fields.
            if let Ok((mut object, [])) = decode::<ObjectRecord>(&record)
                && let Ok(field) = String::from_utf8(field.into())
                && self.are_replicas_equal(&object.extents).await
            {
                object.is_replicated = true;
                confirmed.push((field, record, object));
            }
        }
        let confirm = move |edit: &mut CatalogEdit<'_>| {
            for (field, record, object) in &confirmed {
                if edit.catalog.get(field.as_bytes()) == Some(record) {
                    edit.depend_on(field);
                    edit.set(field, object);
                }
            }
            Ok(())
        };
        self.catalog.edit(confirm).await
    }

    /// A majority has the chunks of a published object, so all replicas have them if they are equal. If they are not,
    /// they are told to compare themselves.
    async fn are_replicas_equal(&self, extents: &[ChunkExtent]) -> bool {
        let mut are_equal = true;
        for mut rest in extents.iter().map(ChunkExtent::chunks) {
            while !rest.is_empty() {
                let shard = shard_of(rest.start);
                let chunks = rest.start..rest.end.min(stripe_from(shard, rest.start).end);
                rest.start = chunks.end;
                let mut round = QuorumRound::new(self, chunks.start);
                round.send_to_all(&|_| ChunkOperation::Digest {
                    chunks: chunks.clone(),
                    checks_data: false,
                });
                round.collect(&|_| false).await;
                if round.silent_nodes().next().is_some() {
                    return false;
                }
                let digests = || round.responses.iter().map(|it| &it.1.digests);
                if digests().any(|it| it.contains(&None) || Some(it) != digests().next()) {
                    let holders = round.shard().holders();
                    holders.for_each(|it| self.record_miss(it.node, shard));
                    are_equal = false;
                }
            }
        }
        are_equal
    }
}
