//! Marks objects that all replicas have caught up on, so restarts skip them.

use crate::catalog::{Catalog, CatalogEdit, decode, encode};
use crate::chunk::{shard_of, stripe_from};
use crate::error::ObjectStoreResult;
use crate::map::ChunkExtent;
use crate::node::{ObjectNode, StorageHealth};
use crate::objects::ObjectRecord;
use crate::page::{MemtableEntry, field_name};
use crate::peer::ChunkOperation;
use crate::quorum::QuorumRound;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;
use core::ops::Range;
use rayos_base::sorted::SortedMap;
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
                && self.shard_health() == StorageHealth::Healthy
            {
                after = last.clone();
                let _ = self.confirm(batch).await;
            }
        }
    }

    async fn next_unconfirmed(&self, after: Box<[u8]>) -> ObjectStoreResult<Batch> {
        let space = self.catalog.space.clone();
        let find = move |catalog: &Catalog<'_>| {
            let space = space.borrow();
            let mut bytes = 0;
            let fields = (space.unconfirmed_fields)
                .range((Bound::Excluded(after.clone()), Bound::Unbounded));
            let records =
                fields.filter_map(|it| Some((it.clone(), catalog.table.get(it)?.clone())));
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
            let field = String::from(field_name(&field)?);
            if field.starts_with("i/") {
                let _ = self.confirm_page(field).await;
            } else if let Some(object) = self.confirmed(MemtableEntry::parse(&record).record).await
            {
                confirmed.push((field, record, object));
            }
        }
        let confirm = move |edit: &mut CatalogEdit<'_>| {
            for (field, record, object) in &confirmed {
                if edit.catalog.table.get(field.as_bytes()) == Some(record) {
                    edit.depend_on(field);
                    edit.set(field, object);
                }
            }
            Ok(())
        };
        self.catalog.edit(confirm).await
    }

    /// Rewrites a page, which also gives it to the replicas that have missed it.
    async fn confirm_page(&self, field: String) -> ObjectStoreResult<()> {
        let compared = self.read_page(field.clone()).await?;
        let mut confirmed = SortedMap::new();
        for (_, record) in compared.rows() {
            confirmed.extend(self.confirmed(record).await.map(|it| (record, encode(&it))));
        }
        // The comparisons take so long that a busy page has been replaced since.
        let page = self.read_page(field).await?;
        let rows = page
            .rows()
            .map(|(field, old)| (field, confirmed.get(old).map_or(old, |it| it)));
        let replace = self.replace_page(&page, rows.collect(), Vec::new());
        replace.await.map(drop)
    }

    /// Returns the new record of an unconfirmed object, if all replicas have the object by now.
    async fn confirmed(&self, record: &[u8]) -> Option<ObjectRecord> {
        let (mut object, rest) = decode::<ObjectRecord>(record).ok()?;
        // Rewriting the record of a newer kernel would drop its trailing fields.
        if object.is_replicated || !rest.is_empty() {
            return None;
        }
        object.is_replicated = self.are_replicas_equal(&object.extents).await;
        object.is_replicated.then_some(object)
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
                let Some(is_equal) = self.is_stripe_equal(chunks).await else {
                    return false;
                };
                are_equal &= is_equal;
            }
        }
        are_equal
    }

    /// Whether all replicas have the same version of `chunks`, and know of no damage there. `None` if one is silent.
    pub(crate) async fn is_stripe_equal(&self, chunks: Range<u64>) -> Option<bool> {
        let mut round = QuorumRound::new(self, chunks.start);
        round.send_to_all(&|_| ChunkOperation::Digest {
            chunks: chunks.clone(),
            checks_data: false,
        });
        round.collect(&|_| false).await;
        if round.silent_nodes().next().is_some() {
            return None;
        }

        let digests = || round.responses.iter().map(|it| &it.1.digests);
        let is_equal = digests().all(|it| !it.contains(&None) && Some(it) == digests().next());
        if !is_equal {
            let holders = round.shard().holders();
            holders.for_each(|it| self.record_miss(it.node, shard_of(chunks.start)));
        }
        Some(is_equal)
    }
}
