//! Compaction: the leader merges the memtable into pages, round robin.
//!
//! Invariant: a swap that writes an `i/` field changes neither which objects exist nor their extents.

use crate::catalog::{Catalog, CatalogSwap, CatalogTable, decode, encode, fields_from};
use crate::chunk::CHUNK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::ChunkExtent;
use crate::node::ObjectNode;
use crate::objects::{ObjectRecord, ObjectWriter};
use crate::page::{
    CatalogPage, LAST_PAGE_FIELD, OBJECTS, PageRecord, Row, field_name, overlay, page_end,
};
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};

/// The number of pages that are rewritten concurrently.
const MERGES_MAX: usize = 8;
/// A merge takes no further entry once it has this many bytes. Its swap repeats them.
const MERGE_BYTES: usize = 40 * 1024;
const ROUND_PAUSE: Duration = Duration::from_millis(20);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The number of extents into which a page's record summarises its unconfirmed objects.
const UNCONFIRMED_EXTENTS_MAX: usize = 4;

/// Fields of the table, each with its value.
type Entries = Vec<(String, Vec<u8>)>;

/// A page that is to be replaced.
pub(crate) struct OldPage {
    field: String,
    value: Vec<u8>,
    page: Option<Rc<CatalogPage>>,
}

impl OldPage {
    fn read(catalog: &Catalog<'_>, field: &str) -> ObjectStoreResult<Self> {
        let page = match catalog.get_record(field)? {
            Some(record) => Some(catalog.page(record)?.clone()),
            None if field == LAST_PAGE_FIELD => None,
            None => return Err(ObjectStoreError::NoObject),
        };
        Ok(Self {
            field: field.into(),
            value: catalog.get(field.as_bytes())?.into(),
            page,
        })
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        self.page.iter().flat_map(|it| it.rows_from(&[]))
    }
}

/// Returns the first entries of the memtable from `first` on, and the field of the page to which they all belong.
fn next_entries(catalog: &Catalog<'_>, first: &[u8]) -> ObjectStoreResult<(String, Entries)> {
    let mut rows = fields_from(catalog.table, first).peekable();
    let page_field = catalog.find_page(rows.peek().map_or(first, |it| it.0))?.0;
    let mut entries = Vec::new();
    let mut bytes = 0;
    while let Some(row) = rows.next_if(|it| it.0 < page_end(page_field) && bytes < MERGE_BYTES) {
        bytes += CatalogPage::row_bytes(&row);
        entries.push((field_name(row.0)?.into(), row.1.into()));
    }
    Ok((page_field.into(), entries))
}

/// Removes the rows of one page from the start of `rows`, so that all pages have about the same size. A row that is
/// larger than `bytes_max` gets a page of its own.
fn take_page<'a, 'r>(rows: &mut &'a [Row<'r>], bytes_max: usize) -> &'a [Row<'r>] {
    let total: usize = rows.iter().map(CatalogPage::row_bytes).sum();
    let share = total / total.div_ceil(bytes_max).max(1);
    let mut bytes = 0;
    let fitting = rows.iter().take_while(|row| {
        let before = bytes;
        bytes += CatalogPage::row_bytes(row);
        before == 0 || (before < share && bytes <= bytes_max)
    });
    rows.split_off(..fitting.count()).unwrap_or_default()
}

/// Covers the unconfirmed objects by leaving out the widest gaps between them. Little else is covered, because the
/// objects that were written during an outage are neighbours.
fn cover_unconfirmed(rows: &[Row<'_>]) -> ObjectStoreResult<Vec<ChunkExtent>> {
    let mut extents = Vec::new();
    for (_, record) in rows {
        let object: ObjectRecord = decode(record)?.0;
        if !object.is_replicated {
            extents.extend(object.extents.iter().filter(|it| it.bytes > 0));
        }
    }
    extents.sort_indirect_by_key(|it: &ChunkExtent| it.first);
    let gap =
        |left: &ChunkExtent, right: &ChunkExtent| right.first.saturating_sub(left.chunks().end);
    let mut gaps: Vec<_> = extents.windows(2).map(|it| gap(&it[0], &it[1])).collect();
    gaps.sort_indirect();
    let bridged = gaps.into_iter().nth_back(UNCONFIRMED_EXTENTS_MAX - 1);
    extents.dedup_by(|right, left| {
        let is_joined = gap(left, right) <= bridged.unwrap_or(0);
        if is_joined {
            let bytes = (right.chunks().end - left.first) * CHUNK_BYTES as u64;
            left.bytes = left.bytes.max(bytes);
        }
        is_joined
    });
    Ok(extents)
}

impl ObjectNode {
    pub(crate) fn is_compaction_behind(&self, table: &CatalogTable) -> bool {
        let bytes_max = self.state().memtable_bytes_max;
        self.catalog.space.borrow().memtable_bytes > bytes_max + MERGE_BYTES.max(bytes_max / 4)
            && table.contains(LAST_PAGE_FIELD.as_bytes())
    }

    /// Errors are ignored, since the next round retries.
    pub(crate) async fn compact(self) {
        let mut cursor = OBJECTS.to_vec();
        let mut merges = SortedMap::<_, Receiver<()>>::new();
        loop {
            let is_due = || {
                merges.retain(|_, it| !it.is_ready());
                let state = self.state();
                let space = self.catalog.space.borrow();
                let is_full = space.memtable_bytes > state.memtable_bytes_max;
                (state.is_leader && is_full && merges.len() < MERGES_MAX).then_some(())
            };
            self.tasks.timeout_at(Instant::FAR_FUTURE, is_due).await;
            let first = core::mem::replace(&mut cursor, OBJECTS.into());
            let next = self.catalog.look_up(move |it| next_entries(it, &first));
            let Some((page_field, entries)) = next.await.ok().filter(|it| !it.1.is_empty()) else {
                self.tasks.sleep(ROUND_PAUSE).await;
                continue;
            };
            cursor = page_end(&page_field).into();
            merges.entry(page_field).or_insert_with(|| {
                self.spawn(async |node| {
                    if node.merge(entries).await.is_err() {
                        node.tasks.sleep(RETRY_AFTER).await;
                    }
                })
            });
        }
    }

    /// Moves entries to their page. The second try leaves out those that have changed, or a key that is written all
    /// the time would keep its neighbours in the memtable.
    async fn merge(&self, mut entries: Entries) -> ObjectStoreResult<()> {
        for _ in 0..2 {
            let read = move |catalog: &Catalog<'_>| {
                let first = entries.first().ok_or(ObjectStoreError::NoObject)?;
                let old = OldPage::read(catalog, catalog.find_page(first.0.as_bytes())?.0)?;
                let unchanged = entries.iter().filter(|(field, value)| {
                    let current = catalog.table.get(field.as_bytes());
                    field.as_bytes() < page_end(&old.field)
                        && current.is_some_and(|it| **it == **value)
                });
                Ok((unchanged.cloned().collect(), old))
            };
            let old;
            (entries, old) = self.catalog.look_up(read).await?;
            let newer = entries.iter().map(|it| (it.0.as_bytes(), &it.1[..]));
            let rows = overlay(old.rows(), newer).collect();
            if entries.is_empty() || self.replace_page(&old, rows, entries.clone()).await? {
                break;
            }
        }
        Ok(())
    }

    pub(crate) async fn read_page(&self, field: String) -> ObjectStoreResult<OldPage> {
        let read = self.catalog.look_up(move |it| OldPage::read(it, &field));
        read.await
    }

    /// Replaces `old` by pages with `rows`, and removes `merged` from the table. Returns `false` after a conflict.
    pub(crate) async fn replace_page(
        &self,
        old: &OldPage,
        rows: Vec<Row<'_>>,
        merged: Entries,
    ) -> ObjectStoreResult<bool> {
        // The format version takes a byte of the chunk.
        let bytes_max = self.state().memtable_bytes_max.clamp(1, CHUNK_BYTES - 1);

        // Join a small page with the next, so that the index shrinks with the catalog.
        let mut next = None;
        if rows.iter().map(CatalogPage::row_bytes).sum::<usize>() <= bytes_max / 4
            && old.field != LAST_PAGE_FIELD
        {
            let end = page_end(&old.field).to_vec();
            let read = move |it: &Catalog<'_>| OldPage::read(it, it.find_page(&end)?.0);
            next = self.catalog.look_up(read).await.ok();
        }
        let rows = Vec::from_iter(rows.into_iter().chain(next.iter().flat_map(OldPage::rows)));

        let mut expected = merged;
        let replaced = [old].into_iter().chain(&next);
        expected.extend(replaced.map(|it| (it.field.clone(), it.value.clone())));
        let mut writes = SortedMap::from_iter(expected.iter().map(|it| (it.0.clone(), Vec::new())));

        let mut rest = &rows[..];
        let mut writers = Vec::new();
        while writers.is_empty() || !rest.is_empty() {
            let rows = take_page(&mut rest, bytes_max);
            let mut unconfirmed = cover_unconfirmed(rows)?;
            let writer = ObjectWriter::write_page(self, &CatalogPage::emit(rows)).await?;
            unconfirmed.extend((!writer.is_replicated()).then_some(writer.extent));
            let record = PageRecord {
                extent: writer.extent,
                row_count: rows.len(),
                unconfirmed,
            };

            let field = match rest.first() {
                Some((end, _)) => ["i/", field_name(end)?].concat(),
                None => next.as_ref().unwrap_or(old).field.clone(),
            };
            writes.insert(field, encode(&record));
            expected.push(self.read_lease(&writer).await?);
            writers.push(writer);
        }

        let writes = writes.into_iter().collect();
        let result = self.catalog.swap(CatalogSwap { expected, writes }).await;
        writers.into_iter().for_each(ObjectWriter::record_misses);
        result
    }

    async fn read_lease(&self, writer: &ObjectWriter) -> ObjectStoreResult<(String, Vec<u8>)> {
        let field = String::clone(&writer.lease);
        let read = move |catalog: &Catalog<'_>| match catalog.get(field.as_bytes())? {
            [] => Err(ObjectStoreError::NoCatalog),
            record => Ok((field.clone(), record.into())),
        };
        self.catalog.look_up(read).await
    }
}
