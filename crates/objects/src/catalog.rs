//! The catalog: an ordered table in the store, changed by compare-and-swap.
//!
//! ```text
//! map                      the map
//! next                     the first free chunk of the arena
//! k/NAME                   the secret of an access key; only older kernels write these
//! b/BUCKET, t/BUCKET       when it was created; a number that changes with every new object
//! o/BUCKET/KEY             an object
//! u/BUCKET/ID/KEY          a multipart upload
//! p/NUMBER/u/BUCKET/...    one of its parts
//! w/NODE/ID                a lease: chunks that a node allocates its objects from
//! ```
//!
//! Invariant: an extent is allocated together with the record that references it, so unreferenced chunks are garbage.

use crate::DISTSTORE_SHARDS;
use crate::chunk::CHUNK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{ChunkArena, ChunkExtent, PlacementMap};
use crate::node::REQUEST_TIMEOUT;
use crate::space::SpaceMap;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::oneshot::{Sender, channel};
use rayos_base::task::ExecutorHandle;
pub use rayos_redis::state::system::TableChanges as CatalogChanges;
pub use rayos_redis::state::value::Hash as Catalog;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub const MAP_FIELD: &str = "map";
pub(crate) const NEXT_FIELD: &str = "next";
/// The format version, which is the first byte of every record and message.
const FORMAT: u8 = 1;

/// A compare-and-swap on the catalog. An empty value stands for an absent field. A swap that writes nothing only brings
/// the local catalog up to date.
#[derive(Clone, Default)]
pub struct CatalogSwap {
    pub expected: Vec<(String, Vec<u8>)>,
    pub writes: Vec<(String, Vec<u8>)>,
}

/// A transaction that commits only if the fields it has read are unchanged.
pub struct CatalogEdit<'a> {
    pub catalog: &'a Catalog,
    space: &'a RefCell<SpaceMap>,
    swap: CatalogSwap,
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing to a vector does not fail.
    postcard::to_extend(value, vec![FORMAT]).unwrap_or_default()
}

/// Returns the value and the remaining bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> ObjectStoreResult<(T, &[u8])> {
    let value = bytes
        .strip_prefix(&[FORMAT])
        .and_then(|it| postcard::take_from_bytes(it).ok());
    value.ok_or(ObjectStoreError::OtherVersion)
}

/// Decodes a record. `T` may consist of only the record's leading fields.
pub fn get_record<T: DeserializeOwned>(
    catalog: &Catalog,
    field: &str,
) -> ObjectStoreResult<Option<T>> {
    catalog
        .get(field.as_bytes())
        .map(|it| Ok(decode(it)?.0))
        .transpose()
}

/// The fields from `first` on, in order, each with its record.
pub(crate) fn fields_from<'a>(
    catalog: &'a Catalog,
    first: &[u8],
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
    catalog.iter_from_name(first).map(|(field, record)| {
        #[cfg(test)]
        crate::tests::count_visit();
        (field, &**record)
    })
}

/// The records whose names start with `prefix`, with the prefix removed, in order.
pub fn records_with_prefix<'a>(
    catalog: &'a Catalog,
    prefix: &str,
) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    records_from(catalog, prefix, &[])
}

/// Like [`records_with_prefix`], but skips the names that are less than `first`.
pub(crate) fn records_from<'a, 'p>(
    catalog: &'a Catalog,
    prefix: &'p str,
    first: &[u8],
) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a, 'p> {
    fields_from(catalog, &[prefix.as_bytes(), first].concat())
        .map_while(|(field, record)| Some((field.strip_prefix(prefix.as_bytes())?, record)))
        .filter_map(|(name, record)| Some((str::from_utf8(name).ok()?, record)))
}

impl CatalogEdit<'_> {
    pub fn depend_on(&mut self, field: &str) -> bool {
        let value = self.catalog.get(field.as_bytes());
        self.swap.expected.push((
            field.into(),
            value.map(|it| it.to_vec()).unwrap_or_default(),
        ));
        value.is_some()
    }

    pub fn require(&mut self, field: &str, missing: ObjectStoreError) -> ObjectStoreResult<()> {
        self.depend_on(field).then_some(()).ok_or(missing)
    }

    pub(crate) fn get_record<T: DeserializeOwned>(
        &mut self,
        field: &str,
    ) -> ObjectStoreResult<Option<T>> {
        self.depend_on(field);
        get_record(self.catalog, field)
    }

    pub fn set(&mut self, field: &str, value: &impl Serialize) {
        self.swap.writes.push((field.into(), encode(value)));
    }

    pub fn remove(&mut self, field: &str) {
        self.swap.writes.push((field.into(), Vec::new()));
    }

    /// Increments the map's epoch, and then calls `change` on the map. The new epoch is committed only if `change`
    /// modifies the map.
    pub(crate) fn change_map(
        &mut self,
        change: &mut dyn FnMut(&mut Self, &mut PlacementMap) -> ObjectStoreResult<()>,
    ) -> ObjectStoreResult<()> {
        let mut map: PlacementMap =
            get_record(self.catalog, MAP_FIELD)?.ok_or(ObjectStoreError::NoCatalog)?;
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
            (first, map.arena) = (
                free.start,
                ChunkArena {
                    end: free.end,
                    epoch: map.epoch,
                },
            );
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

type Lookup = Box<dyn FnOnce(&Catalog)>;

/// Queues catalog reads and changes for the engine's caller, which owns the catalog.
#[derive(Default)]
pub struct CatalogClient {
    /// Changes for the caller to submit to the replicated store.
    pub swaps: RefCell<Vec<(CatalogSwap, Sender<ObjectStoreResult<bool>>)>>,
    /// Matches the catalog that lookups see.
    pub(crate) space: Rc<RefCell<SpaceMap>>,
    lookups: RefCell<Vec<Lookup>>,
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
    pub(crate) fn serve_lookups(&self, catalog: Option<&Catalog>) {
        for read in self.lookups.take() {
            self.tasks.notify();
            if let Some(catalog) = catalog {
                read(catalog);
            }
        }
    }

    /// Reads this node's catalog, which has all changes that were made through this node.
    pub(crate) async fn look_up<T: 'static>(
        &self,
        read: impl FnOnce(&Catalog) -> ObjectStoreResult<T> + 'static,
    ) -> ObjectStoreResult<T> {
        let (sender, receiver) = channel();
        self.lookups
            .borrow_mut()
            .push(Box::new(|catalog| sender.send(read(catalog))));
        let result = self.tasks.wait(receiver).await;
        result.ok_or(ObjectStoreError::NoCatalog)?
    }

    /// Reads the space map, once it is complete.
    pub(crate) async fn look_up_space<T: 'static>(
        &self,
        read: impl FnOnce(&SpaceMap) -> ObjectStoreResult<T> + 'static,
    ) -> ObjectStoreResult<T> {
        let space = self.space.clone();
        let is_complete = || space.borrow().is_complete().then_some(());
        self.tasks.timeout(REQUEST_TIMEOUT, is_complete).await;
        self.look_up(move |_| read(&space.borrow())).await
    }

    /// Brings the local catalog up to date with the changes of all other nodes.
    pub async fn refresh(&self) -> ObjectStoreResult<()> {
        self.swap(CatalogSwap::default()).await.map(drop)
    }

    async fn swap(&self, swap: CatalogSwap) -> ObjectStoreResult<bool> {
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
        while self.tasks.now() < deadline {
            let (editor, space) = (editor.clone(), self.space.clone());
            let swap = self.look_up(move |catalog| {
                let mut edit = CatalogEdit {
                    catalog,
                    space: &space,
                    swap: CatalogSwap::default(),
                };
                editor(&mut edit).map(|()| edit.swap)
            });
            let swap = swap.await?;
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
