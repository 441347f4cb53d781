//! The catalog: an ordered table in the store, changed by compare-and-swap.
//!
//! ```text
//! map                      the map
//! next                     the first free chunk of the arena
//! b/BUCKET, t/BUCKET       when it was created; a number that changes with every new object
//! o/BUCKET/KEY             an object, until it moves to a page
//! i/END                    a page of objects on the disks; see `page`
//! u/BUCKET/ID/KEY          a multipart upload
//! p/NUMBER/u/BUCKET/...    one of its parts
//! v/NAME                   a volume, its replicas and its snapshots
//! w/NODE/ID                a lease: chunks that a node allocates its objects from
//! ```
//!
//! Invariant: an extent is allocated together with the record that references it, so unreferenced chunks are garbage.

use crate::DISTSTORE_SHARDS;
use crate::chunk::CHUNK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{ChunkArena, ChunkExtent, PlacementMap};
use crate::node::REQUEST_TIMEOUT;
pub use crate::page::{Catalog, CatalogPage, PageCache};
use crate::page::{MemtableEntry, OBJECTS};
use crate::space::SpaceMap;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::oneshot::{Sender, channel};
use rayos_base::sorted::SortedMap;
use rayos_base::task::ExecutorHandle;
use rayos_base::time::Duration;
pub use rayos_redis::state::system::TableChanges as CatalogChanges;
pub use rayos_redis::state::value::Hash as CatalogTable;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

pub const MAP_FIELD: &str = "map";
pub(crate) const NEXT_FIELD: &str = "next";
/// The format version, which is the first byte of every record and message.
pub(crate) const FORMAT: u8 = 2;
/// The number of pages that a lookup should need at most. Longer listings and deletions are split.
pub(crate) const LOOKUP_PAGES: usize = 32;
/// A lookup gives up after this many loads, because its pages keep being replaced.
const LOADS_MAX: usize = 4 * LOOKUP_PAGES;
/// How long a write waits for compaction. It then goes ahead, because on full disks compaction waits for deletions.
const WRITE_STALL_MAX: Duration = Duration::from_secs(3);

/// A compare-and-swap on the catalog. An empty value stands for an absent field. A swap that writes nothing only brings
/// the local catalog up to date.
#[derive(Clone, Default)]
pub struct CatalogSwap {
    pub expected: Vec<(String, Vec<u8>)>,
    pub writes: Vec<(String, Vec<u8>)>,
}

/// A transaction that commits only if the fields it has read are unchanged.
pub struct CatalogEdit<'a> {
    pub catalog: &'a Catalog<'a>,
    space: &'a RefCell<SpaceMap>,
    expected: SortedMap<String, Vec<u8>>,
    writes: Vec<(String, Vec<u8>)>,
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing to a vector does not fail.
    postcard::serialize_with_flavor(value, vec![FORMAT]).unwrap_or_default()
}

/// Returns the value and the remaining bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> ObjectStoreResult<(T, &[u8])> {
    let value = bytes
        .strip_prefix(&[FORMAT])
        .and_then(|it| postcard::take_from_bytes(it).ok());
    value.ok_or(ObjectStoreError::OtherVersion)
}

/// Reads one of the last fields, which older records do not have.
pub(crate) fn or_default<'a, T: Deserialize<'a> + Default, D: Deserializer<'a>>(
    record: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(record).unwrap_or_default())
}

/// Decodes a record other than an object's. `T` may consist of only the record's leading fields.
pub fn get_record<T: DeserializeOwned>(
    catalog: &CatalogTable,
    field: &str,
) -> ObjectStoreResult<Option<T>> {
    catalog
        .get(field.as_bytes())
        .map(|it| Ok(decode(it)?.0))
        .transpose()
}

/// The fields from `first` on, in order, each with its record.
pub(crate) fn fields_from<'a>(
    catalog: &'a CatalogTable,
    first: &[u8],
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
    catalog.iter_from_name(first).map(|(field, record)| {
        #[cfg(test)]
        crate::tests::count_visit();
        (field, &**record)
    })
}

/// The records whose names start with `prefix`, with the prefix removed, in order. Not for objects.
pub fn records_with_prefix<'a>(
    catalog: &'a CatalogTable,
    prefix: &str,
) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    records_from(catalog, prefix, &[])
}

/// Like [`records_with_prefix`], but skips the names that are less than `first`.
pub(crate) fn records_from<'a, 'p>(
    catalog: &'a CatalogTable,
    prefix: &'p str,
    first: &[u8],
) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a, 'p> {
    fields_from(catalog, &[prefix.as_bytes(), first].concat())
        .map_while(|(field, record)| Some((field.strip_prefix(prefix.as_bytes())?, record)))
        .filter_map(|(name, record)| Some((str::from_utf8(name).ok()?, record)))
}

impl CatalogEdit<'_> {
    /// Returns whether the table has the field.
    pub(crate) fn depend_on(&mut self, field: &str) -> bool {
        let value = self.catalog.table.get(field.as_bytes());
        let expected = self.expected.entry(field.into());
        expected.or_insert_with(|| value.map(|it| it.to_vec()).unwrap_or_default());
        value.is_some()
    }

    pub fn require(&mut self, field: &str, missing: ObjectStoreError) -> ObjectStoreResult<()> {
        self.get_record(field)?.ok_or(missing)
    }

    pub(crate) fn get_record<T: DeserializeOwned>(
        &mut self,
        field: &str,
    ) -> ObjectStoreResult<Option<T>> {
        // An object may be written and move to its page before this commits, which leaves its field absent again.
        if !self.depend_on(field) && field.as_bytes().starts_with(OBJECTS) {
            self.depend_on(self.catalog.find_page(field.as_bytes())?.0);
        }
        self.catalog.get_record(field)
    }

    pub fn set(&mut self, field: &str, value: &impl Serialize) {
        self.writes.push((field.into(), encode(value)));
    }

    pub fn remove(&mut self, field: &str) {
        self.writes.push((field.into(), Vec::new()));
    }

    /// Checks the buckets' shares, and turns the written objects into entries of the memtable.
    fn into_swap(mut self, store_bytes: Option<usize>) -> ObjectStoreResult<CatalogSwap> {
        let mut writes = core::mem::take(&mut self.writes);
        for (field, record) in &mut writes {
            if let Some(store_bytes) = store_bytes {
                let buckets = &self.space.borrow().buckets;
                buckets.check(self.catalog.table, field.as_bytes(), record, store_bytes)?;
            }
            if field.as_bytes().starts_with(OBJECTS) {
                self.depend_on(field);
                let hidden = match self.catalog.table.get(field.as_bytes()) {
                    Some(value) => MemtableEntry::parse(value).hidden,
                    None => self.get_record(field)?,
                };
                *record = MemtableEntry { hidden, record }.emit();
            }
        }
        let expected = self.expected.into_iter().collect();
        Ok(CatalogSwap { expected, writes })
    }

    /// Increments the map's epoch, and then calls `change` on the map. The new epoch is committed only if `change`
    /// modifies the map.
    pub(crate) fn change_map(
        &mut self,
        change: &mut dyn FnMut(&mut Self, &mut PlacementMap) -> ObjectStoreResult<()>,
    ) -> ObjectStoreResult<()> {
        let mut map: PlacementMap =
            get_record(self.catalog.table, MAP_FIELD)?.ok_or(ObjectStoreError::NoCatalog)?;
        if map.shards.len() != DISTSTORE_SHARDS || map.epoch == u64::MAX {
            return Err(ObjectStoreError::OtherVersion);
        }
        map.epoch += 1;
        let before = map.clone();
        change(self, &mut map)?;
        if map != before {
            self.depend_on(MAP_FIELD);
            self.set(MAP_FIELD, &map);
        }
        Ok(())
    }

    /// Allocates `count` chunks, and up to `spare` more. When the arena is exhausted, the largest free range becomes the
    /// new arena.
    pub(crate) fn allocate(
        &mut self,
        map: &mut PlacementMap,
        count: u64,
        spare: u64,
    ) -> ObjectStoreResult<ChunkExtent> {
        let mut first = self.get_record(NEXT_FIELD)?.unwrap_or(0);
        if count
            .checked_add(first)
            .is_none_or(|end| end > map.arena.end)
        {
            let free = Some(self.space.borrow().largest_free()?)
                .filter(|it| count <= it.end - it.start)
                .ok_or(ObjectStoreError::Full)?;
            first = free.start;
            map.arena = ChunkArena {
                end: free.end,
                epoch: map.epoch,
            };
        }
        let count = (count + spare).min(map.arena.end - first);
        // Store the epoch too, so that a compare-and-swap cannot mistake a reused position for an unchanged one.
        self.set(NEXT_FIELD, &(first + count, map.arena.epoch));
        Ok(ChunkExtent {
            first,
            bytes: count.saturating_mul(CHUNK_BYTES as u64),
            epoch: map.arena.epoch,
        })
    }
}

type Editor = dyn Fn(&mut CatalogEdit<'_>) -> ObjectStoreResult<()>;

type Lookup = Box<dyn FnOnce(Catalog<'_>)>;

type PageLoad = (ChunkExtent, Sender<ObjectStoreResult<Vec<u8>>>);

/// The pages that one lookup has loaded.
#[derive(Default)]
struct PagePins {
    pages: Vec<Rc<CatalogPage>>,
    load_count: usize,
    failure: Option<(ChunkExtent, ObjectStoreError)>,
}

/// Queues catalog reads and changes for the engine's caller, which owns the catalog.
#[derive(Default)]
pub struct CatalogClient {
    /// Changes for the caller to submit to the replicated store.
    pub swaps: RefCell<Vec<(CatalogSwap, Sender<ObjectStoreResult<bool>>)>>,
    /// Matches the catalog that lookups see.
    pub(crate) space: Rc<RefCell<SpaceMap>>,
    lookups: RefCell<Vec<Lookup>>,
    pub(crate) cache: RefCell<PageCache>,
    /// Pages for the engine to read.
    pub(crate) loads: RefCell<Vec<PageLoad>>,
    /// Whether compaction is so far behind that writes of objects wait, instead of filling the store.
    pub(crate) is_stalled: Cell<bool>,
    /// The quota of the replicated store, if it has one. The buckets' shares follow it.
    pub store_bytes: Cell<Option<usize>>,
    tasks: ExecutorHandle,
}

impl CatalogClient {
    pub(crate) fn new(tasks: &ExecutorHandle) -> Self {
        Self {
            tasks: tasks.clone(),
            ..Self::default()
        }
    }

    /// Runs the queued reads; they fail if there is no catalog.
    pub(crate) fn serve_lookups(&self, catalog: Option<&CatalogTable>) {
        for read in self.lookups.take() {
            self.tasks.notify();
            if let Some(catalog) = catalog {
                read(Catalog::new(catalog, &self.cache.borrow()));
            }
        }
    }

    /// Reads this node's catalog, which has all changes that were made through this node.
    ///
    /// If `read` misses a page, it runs again once the page is loaded.
    pub(crate) async fn look_up<T: 'static>(
        &self,
        read: impl Fn(&Catalog<'_>) -> ObjectStoreResult<T> + 'static,
    ) -> ObjectStoreResult<T> {
        let read = Rc::new(read);
        let mut pins = PagePins::default();
        loop {
            let (sender, receiver) = channel();
            let read = read.clone();
            let count = pins.load_count;
            self.lookups.borrow_mut().push(Box::new(move |mut catalog| {
                catalog.load_count = count;
                sender.send((read(&catalog), catalog.missed.get()));
            }));
            let result = self.tasks.wait(receiver).await;
            match result.ok_or(ObjectStoreError::NoCatalog)? {
                (Err(ObjectStoreError::PageMiss), Some(page)) => self.load(page, &mut pins).await?,
                (result, _) => return result,
            }
        }
    }

    async fn load(&self, extent: ChunkExtent, pins: &mut PagePins) -> ObjectStoreResult<()> {
        match pins.failure {
            Some((failed, error)) if failed == extent => return Err(error),
            _ if pins.load_count == LOADS_MAX => return Err(ObjectStoreError::NoCatalog),
            _ => pins.load_count += 1,
        }
        let (sender, receiver) = channel();
        self.loads.borrow_mut().push((extent, sender));
        let result = self.tasks.wait(receiver).await;
        match result.ok_or(ObjectStoreError::NoCatalog)? {
            Ok(bytes) => {
                let page = CatalogPage::parse(bytes).ok_or(ObjectStoreError::OtherVersion)?;
                pins.pages
                    .push(self.cache.borrow_mut().insert(extent, page));
                Ok(())
            }
            // This node may not know yet that the page was replaced and freed.
            Err(error) => {
                pins.failure = Some((extent, error));
                self.refresh().await
            }
        }
    }

    /// Reads the space map, once it has scanned the table.
    pub(crate) async fn look_up_space<T: 'static>(
        &self,
        read: impl Fn(&SpaceMap) -> ObjectStoreResult<T> + 'static,
    ) -> ObjectStoreResult<T> {
        let space = self.space.clone();
        let is_ready = || space.borrow().has_scanned_table().then_some(());
        self.tasks.timeout(REQUEST_TIMEOUT, is_ready).await;
        self.look_up(move |_| read(&space.borrow())).await
    }

    /// Brings the local catalog up to date with the changes of all other nodes.
    pub async fn refresh(&self) -> ObjectStoreResult<()> {
        self.swap(CatalogSwap::default()).await.map(drop)
    }

    pub(crate) async fn swap(&self, swap: CatalogSwap) -> ObjectStoreResult<bool> {
        let (sender, receiver) = channel();
        self.swaps.borrow_mut().push((swap, sender));
        let result = self.tasks.wait(receiver).await;
        result.ok_or(ObjectStoreError::NoCatalog)?
    }

    /// Runs a transaction. The transaction may have been committed even if this returns `NoCatalog`.
    pub async fn edit(
        &self,
        editor: impl Fn(&mut CatalogEdit<'_>) -> ObjectStoreResult<()> + 'static,
    ) -> ObjectStoreResult<()> {
        self.commit(Rc::new(editor)).await
    }

    async fn commit(&self, editor: Rc<Editor>) -> ObjectStoreResult<()> {
        let deadline = self.tasks.now() + REQUEST_TIMEOUT;
        let mut may_stall = true;
        while self.tasks.now() < deadline {
            let editor = editor.clone();
            let space = self.space.clone();
            let store_bytes = self.store_bytes.get();
            let swap = self.look_up(move |catalog| {
                let mut edit = CatalogEdit {
                    catalog,
                    space: &space,
                    expected: SortedMap::new(),
                    writes: Vec::new(),
                };
                editor(&mut edit).and_then(|()| edit.into_swap(store_bytes))
            });
            let swap = swap.await?;
            let mut fields = swap.writes.iter().map(|it| it.0.as_bytes());
            if may_stall && self.is_stalled.get() && fields.any(|it| it.starts_with(OBJECTS)) {
                let has_room = || (!self.is_stalled.get()).then_some(());
                self.tasks.timeout(WRITE_STALL_MAX, has_room).await;
                may_stall = false;
                continue;
            }
            if swap.writes.is_empty() || self.swap(swap).await? {
                return Ok(());
            }
        }
        Err(ObjectStoreError::NoCatalog)
    }

    pub(crate) async fn edit_map(
        &self,
        change: impl Fn(&mut PlacementMap) -> ObjectStoreResult<()> + 'static,
    ) -> ObjectStoreResult<()> {
        self.edit(move |edit| edit.change_map(&mut |_, map| change(map)))
            .await
    }
}
