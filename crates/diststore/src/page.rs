//! Pages: immutable sorted runs of object records, and the view through them.
//!
//! The catalog is a log-structured merge tree with one level. The `o/` entries of the table are its memtable. The field
//! `i/END` names the page for the fields from the previous page's end up to, but not including, `END`.
//!
//! Invariant: an entry of the memtable has the extents of the paged record that it hides, if there is one.

use crate::catalog::{CatalogTable, FORMAT, decode, encode, fields_from};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::ChunkExtent;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use core::cell::Cell;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) const OBJECTS: &[u8] = b"o/";
/// Its end follows all objects. It is never removed, so a compare-and-swap can rely on its absence.
pub(crate) const LAST_PAGE_FIELD: &str = "i/o0";
/// The first byte of an entry that hides a paged record.
const HIDES: u8 = 0x80;

/// A field and its record.
pub(crate) type Row<'a> = (&'a [u8], &'a [u8]);

/// The value of an `o/` field in the table.
pub(crate) struct MemtableEntry<'a> {
    /// Lets every node free the data of the paged record without reading its page.
    pub hidden: Option<Vec<ChunkExtent>>,
    /// Empty in a tombstone.
    pub record: &'a [u8],
}

impl<'a> MemtableEntry<'a> {
    /// A malformed entry yields a record that cannot be decoded.
    pub(crate) fn parse(value: &'a [u8]) -> Self {
        let (hidden, record) = match value.strip_prefix(&[HIDES]).map(decode) {
            Some(Ok((extents, record))) => (Some(extents), record),
            _ => (None, value),
        };
        Self { hidden, record }
    }

    pub(crate) fn emit(&self) -> Vec<u8> {
        match &self.hidden {
            Some(extents) => [&[HIDES], &encode(extents)[..], self.record].concat(),
            None => self.record.into(),
        }
    }
}

/// The value of an `i/` field.
#[derive(Serialize, Deserialize)]
pub(crate) struct PageRecord {
    pub extent: ChunkExtent,
    pub row_count: usize,
    /// Covers the chunks, of the page and of its objects, that not every replica has acknowledged.
    pub unconfirmed: Vec<ChunkExtent>,
}

/// The format version, and then fields and records in turn, each after its length.
pub struct CatalogPage {
    bytes: Vec<u8>,
    row_offsets: Vec<u32>,
}

fn take_row<'a>(bytes: &mut &'a [u8]) -> Option<Row<'a>> {
    let mut take = || {
        let (length, rest) = bytes.split_first_chunk()?;
        *bytes = rest;
        bytes.split_off(..u32::from_le_bytes(*length) as usize)
    };
    Some((take()?, take()?))
}

impl CatalogPage {
    pub fn parse(bytes: Vec<u8>) -> Option<Self> {
        let mut rest = bytes.strip_prefix(&[FORMAT])?;
        let mut row_offsets = Vec::new();
        let mut previous = &[][..];
        while !rest.is_empty() {
            row_offsets.push(u32::try_from(bytes.len() - rest.len()).ok()?);
            previous = take_row(&mut rest).filter(|it| it.0 > previous)?.0;
        }
        Some(Self { bytes, row_offsets })
    }

    pub(crate) fn emit(rows: &[Row<'_>]) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        for part in rows.iter().flat_map(|it| [it.0, it.1]) {
            bytes.extend((part.len() as u32).to_le_bytes());
            bytes.extend_from_slice(part);
        }
        bytes
    }

    pub(crate) const fn row_bytes(row: &Row<'_>) -> usize {
        2 * size_of::<u32>() + row.0.len() + row.1.len()
    }

    pub fn rows_from<'a>(&'a self, first: &[u8]) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let row = |offset: &u32| take_row(&mut &self.bytes[*offset as usize..]).unwrap_or_default();
        let skipped = self.row_offsets.partition_point(|it| row(it).0 < first);
        self.row_offsets[skipped..].iter().map(move |offset| {
            #[cfg(test)]
            crate::tests::count_visit();
            row(offset)
        })
    }
}

/// Applies entries of the memtable to the rows of a page.
pub(crate) fn overlay<'a>(
    paged: impl Iterator<Item = Row<'a>>,
    entries: impl Iterator<Item = Row<'a>>,
) -> impl Iterator<Item = Row<'a>> {
    let mut paged = paged.peekable();
    let mut entries = entries.peekable();
    let rows = core::iter::from_fn(move || {
        let is_next = |entry: &Row<'_>| paged.peek().is_none_or(|it| entry.0 <= it.0);
        let Some((field, value)) = entries.next_if(is_next) else {
            return paged.next();
        };
        paged.next_if(|it| it.0 == field);
        Some((field, MemtableEntry::parse(value).record))
    });
    rows.filter(|it| !it.1.is_empty())
}

/// Pages by their epoch and first chunk, which no other page ever has. The oldest is evicted first.
#[derive(Default)]
pub struct PageCache {
    pages: BTreeMap<(u64, u64), Rc<CatalogPage>>,
    queue: VecDeque<(u64, u64)>,
    bytes: usize,
}

impl PageCache {
    /// The page stays in the cache for as long as the result is held.
    pub(crate) fn insert(&mut self, extent: ChunkExtent, page: CatalogPage) -> Rc<CatalogPage> {
        let key = (extent.epoch, extent.first);
        let cached = self.pages.entry(key).or_insert_with(|| {
            self.queue.push_back(key);
            self.bytes += page.bytes.len();
            page.into()
        });
        cached.clone()
    }

    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        let mut pinned = 0;
        while self.bytes > bytes_max
            && let Some(key) = self.queue.get(pinned)
        {
            if Rc::strong_count(&self.pages[key]) > 1 {
                pinned += 1;
            } else {
                self.bytes -= self.pages.remove(key).map_or(0, |it| it.bytes.len());
                self.queue.remove(pinned);
            }
        }
    }
}

/// The table together with the cached pages. A read of another page fails with `PageMiss`.
pub struct Catalog<'a> {
    /// Has all records except those of objects.
    pub(crate) table: &'a CatalogTable,
    cache: &'a PageCache,
    /// The page that the last `PageMiss` was about.
    pub(crate) missed: Cell<Option<ChunkExtent>>,
    /// The number of pages that were loaded for this lookup. They are pinned until it ends.
    pub(crate) load_count: usize,
}

impl<'a> Catalog<'a> {
    pub const fn new(table: &'a CatalogTable, cache: &'a PageCache) -> Self {
        Self {
            table,
            cache,
            missed: Cell::new(None),
            load_count: 0,
        }
    }

    /// The `i/` field that covers an object's field, with its record unless there are no pages yet.
    pub(crate) fn find_page(
        &self,
        field: &[u8],
    ) -> ObjectStoreResult<(&'a str, Option<PageRecord>)> {
        let next = fields_from(self.table, &[b"i/", field, &[0]].concat()).next();
        match next.filter(|it| it.0.starts_with(b"i/")) {
            Some((name, record)) => Ok((field_name(name)?, Some(decode(record)?.0))),
            None => Ok((LAST_PAGE_FIELD, None)),
        }
    }

    pub(crate) fn page(&self, record: PageRecord) -> ObjectStoreResult<&'a Rc<CatalogPage>> {
        let key = (record.extent.epoch, record.extent.first);
        self.cache.pages.get(&key).ok_or_else(|| {
            self.missed.set(Some(record.extent));
            ObjectStoreError::PageMiss
        })
    }

    /// Returns a field's record, which is empty if there is none.
    pub(crate) fn get(&self, field: &[u8]) -> ObjectStoreResult<&'a [u8]> {
        if let Some(value) = self.table.get(field) {
            return Ok(MemtableEntry::parse(value).record);
        }
        if field.starts_with(OBJECTS)
            && let (_, Some(page)) = self.find_page(field)?
            && let Some((found, record)) = self.page(page)?.rows_from(field).next()
            && found == field
        {
            return Ok(record);
        }
        Ok(&[])
    }

    /// Decodes a record. `T` may consist of only the record's leading fields.
    pub(crate) fn get_record<T: DeserializeOwned>(
        &self,
        field: &str,
    ) -> ObjectStoreResult<Option<T>> {
        let record = Some(self.get(field.as_bytes())?).filter(|it| !it.is_empty());
        record.map(|it| Ok(decode(it)?.0)).transpose()
    }

    /// Passes the rows that start with `prefix`, from `first` on, to `visit`, until that returns something.
    pub(crate) fn find_map<T>(
        &self,
        prefix: &[u8],
        first: &[u8],
        mut visit: impl FnMut(Row<'a>) -> Option<T>,
    ) -> ObjectStoreResult<Option<T>> {
        let mut start = first.max(prefix);
        let has_prefix = |it: &Row<'_>| it.0.starts_with(prefix);
        if !prefix.starts_with(OBJECTS) {
            let rows = fields_from(self.table, start);
            return Ok(rows.take_while(has_prefix).find_map(visit));
        }
        while start.starts_with(prefix) {
            let (page_field, page) = self.find_page(start)?;
            let end = page_end(page_field);
            let entries = || fields_from(self.table, start).take_while(|it| it.0 < end);
            // Skip a page whose rows are all deleted, or the search for one row could pin any number of pages.
            let is_tombstone = |it: &Row<'_>| MemtableEntry::parse(it.1).record.is_empty();
            let page = page.filter(|it| entries().take_while(is_tombstone).count() < it.row_count);
            let page = page.map(|it| self.page(it)).transpose()?;
            let paged = page.map(|it| it.rows_from(start)).into_iter().flatten();
            let mut rows = overlay(paged, entries()).take_while(has_prefix);
            if let Some(found) = rows.find_map(&mut visit) {
                return Ok(Some(found));
            }
            start = end;
        }
        Ok(None)
    }
}

pub(crate) fn page_end(page_field: &str) -> &[u8] {
    &page_field.as_bytes()["i/".len()..]
}

pub(crate) fn field_name(field: &[u8]) -> ObjectStoreResult<&str> {
    str::from_utf8(field).map_err(|_| ObjectStoreError::OtherVersion)
}
