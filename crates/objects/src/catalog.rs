//! The catalog: one hash of the replicated store, changed by compare-and-swap.
//!
//! ```text
//! map                      the map
//! next                     the first free chunk of the arena
//! k/NAME                   the secret of an access key
//! b/BUCKET, t/BUCKET       when it was created; a number that changes with every new object
//! o/BUCKET/KEY             an object
//! u/BUCKET/ID/KEY          a multipart upload
//! p/NUMBER/u/BUCKET/...    one of its parts
//! w/NODE/ID                data that a node is writing
//! ```
//!
//! Invariant: an extent is allocated together with the record that names it, so what no record names is garbage.

use crate::DISTSTORE_SHARDS;
use crate::chunk::CHUNK_BYTES;
use crate::error::{Outcome, StoreError};
use crate::map::{Arena, Extent, Map};
use crate::node::{Node, PATIENCE};
use crate::objects::Object;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::oneshot::question;
pub use rayos_redis::state::value::Hash as Catalog;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub const MAP: &str = "map";
const NEXT: &str = "next";
/// The first byte of every record and message.
const FORMAT: u8 = 1;

/// An empty value is an absent field. Without writes, it only brings this node's catalog up to date.
#[derive(Clone, Default)]
pub struct Swap {
    pub expected: Vec<(String, Vec<u8>)>,
    pub writes: Vec<(String, Vec<u8>)>,
}

/// A change that takes effect only if all that it has read is still the same.
pub struct Edit<'a> {
    pub catalog: &'a Catalog,
    swap: Swap,
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing to a vector does not fail.
    postcard::to_extend(value, vec![FORMAT]).unwrap_or_default()
}

/// The value, and what follows it.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Outcome<(T, &[u8])> {
    let value = bytes
        .strip_prefix(&[FORMAT])
        .and_then(|it| postcard::take_from_bytes(it).ok());
    value.ok_or(StoreError::OtherVersion)
}

/// A record, or its first fields.
pub fn get<T: DeserializeOwned>(catalog: &Catalog, field: &str) -> Outcome<Option<T>> {
    catalog
        .get(field.as_bytes())
        .map(|it| Ok(decode(it)?.0))
        .transpose()
}

/// The records with a prefix, by the rest of their names, in no order.
pub fn under<'a>(catalog: &'a Catalog, prefix: &str) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    catalog.iter().filter_map(|(field, value)| {
        Some((
            str::from_utf8(field.strip_prefix(prefix.as_bytes())?).ok()?,
            &**value,
        ))
    })
}

/// The extents of each object, part and draft, and whether all replicas have confirmed them.
fn objects(catalog: &Catalog) -> impl Iterator<Item = Outcome<(Vec<Extent>, bool)>> {
    catalog.iter().filter_map(|(field, value)| match field {
        [b'o' | b'p', b'/', ..] => {
            Some(decode::<Object>(value).map(|(it, _)| (it.extents, it.is_confirmed)))
        }
        [b'w', b'/', ..] => Some(decode(value).map(|(extents, _)| (extents, false))),
        _ => None,
    })
}

/// The extent of the object, part or draft that has the chunk.
pub fn object_at(catalog: &Catalog, chunk: u64) -> Outcome<Option<Extent>> {
    for record in objects(catalog) {
        if let Some(extent) = record?.0.iter().find(|it| it.chunks().contains(&chunk)) {
            return Ok(Some(*extent));
        }
    }
    Ok(None)
}

/// Which chunks are in use; the lists are in order, and none has the rest of the arena.
pub struct Space {
    pub used: Vec<Range<u64>>,
    /// The used ones in which a replica may have missed a write: all but those of confirmed objects.
    pub unconfirmed: Vec<Range<u64>>,
    pub free: Vec<Range<u64>>,
    pub arena: Arena,
}

impl Space {
    pub fn of(catalog: &Catalog) -> Outcome<Self> {
        let map: Map = get(catalog, MAP)?.ok_or(StoreError::NoCatalog)?;
        let rest = get(catalog, NEXT)?.unwrap_or(0)..map.arena.end;
        let mut unconfirmed: Vec<_> = map.volumes.values().map(|it| it.extent.chunks()).collect();
        let mut used = Vec::new();
        for record in objects(catalog) {
            let (extents, is_confirmed) = record?;
            match is_confirmed {
                true => used.extend(extents.iter().map(Extent::chunks)),
                false => unconfirmed.extend(extents.iter().map(Extent::chunks)),
            }
        }
        used.extend_from_slice(&unconfirmed);
        let used = joined(used);
        let (mut free, mut end) = (Vec::new(), 0);
        for taken in joined([&used[..], &[rest]].concat()) {
            free.extend((end < taken.start).then_some(end..taken.start));
            end = taken.end;
        }
        free.extend((end < map.chunks).then_some(end..map.chunks));
        Ok(Self {
            used,
            unconfirmed: joined(unconfirmed),
            free,
            arena: map.arena,
        })
    }
}

/// In order, with neighbours and overlaps as one range.
fn joined(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.retain(|it| !it.is_empty());
    ranges.sort_unstable_by_key(|it| it.start);
    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        if touches {
            last.end = last.end.max(next.end);
        }
        touches
    });
    ranges
}

impl Edit<'_> {
    pub fn depend_on(&mut self, field: &str) -> bool {
        let value = self.catalog.get(field.as_bytes());
        self.swap.expected.push((
            field.into(),
            value.map(|it| it.to_vec()).unwrap_or_default(),
        ));
        value.is_some()
    }

    pub fn require(&mut self, field: &str, missing: StoreError) -> Outcome<()> {
        self.depend_on(field).then_some(()).ok_or(missing)
    }

    pub fn get<T: DeserializeOwned>(&mut self, field: &str) -> Outcome<Option<T>> {
        self.depend_on(field);
        get(self.catalog, field)
    }

    pub fn set(&mut self, field: &str, value: &impl Serialize) {
        self.swap.writes.push((field.into(), encode(value)));
    }

    pub fn remove(&mut self, field: &str) {
        self.swap.writes.push((field.into(), Vec::new()));
    }

    /// `change` sees the next epoch, which is used up only if it changes something.
    pub fn change_map(
        &mut self,
        change: &mut dyn FnMut(&mut Self, &mut Map) -> Outcome<()>,
    ) -> Outcome<()> {
        let mut map: Map = get(self.catalog, MAP)?.ok_or(StoreError::NoCatalog)?;
        if map.shards.len() != DISTSTORE_SHARDS || map.epoch == u64::MAX {
            return Err(StoreError::OtherVersion);
        }
        map.epoch += 1;
        let before = map.clone();
        change(self, &mut map)?;
        if map != before {
            self.depend_on(MAP);
            self.set(MAP, &map);
        }
        Ok(())
    }

    /// When the arena is used up, the largest free range becomes the next one.
    pub fn allocate(&mut self, map: &mut Map, bytes: u64) -> Outcome<Extent> {
        let (mut first, count) = (
            self.get(NEXT)?.unwrap_or(0),
            bytes.div_ceil(CHUNK_BYTES as u64),
        );
        if count
            .checked_add(first)
            .is_none_or(|end| end > map.arena.end)
        {
            let largest = Space::of(self.catalog)?
                .free
                .into_iter()
                .max_by_key(|it| it.end - it.start);
            let free = largest
                .filter(|it| count <= it.end - it.start)
                .ok_or(StoreError::Full)?;
            (first, map.arena) = (
                free.start,
                Arena {
                    end: free.end,
                    epoch: map.epoch,
                },
            );
        }
        // With the epoch, the value never repeats.
        self.set(NEXT, &(first + count, map.arena.epoch));
        Ok(Extent {
            first,
            bytes,
            epoch: map.arena.epoch,
        })
    }
}

type Editor = dyn Fn(&mut Edit<'_>) -> Outcome<()>;

impl Node {
    /// Reads this node's catalog, which has all changes that were made through this node.
    pub async fn look_up<T: 'static>(
        &self,
        read: impl FnOnce(&Catalog) -> Outcome<T> + 'static,
    ) -> Outcome<T> {
        let (reply, answer) = question();
        self.state()
            .lookups
            .push(Box::new(|catalog| reply.send(read(catalog))));
        self.outcome(answer).await
    }

    /// Afterwards the catalog has the changes of all other nodes, too.
    pub async fn refresh(&self) -> Outcome<()> {
        self.swap(Swap::default()).await.map(drop)
    }

    async fn swap(&self, swap: Swap) -> Outcome<bool> {
        let (reply, answer) = question();
        self.state().swaps.push((swap, reply));
        self.outcome(answer).await
    }

    /// After `NoCatalog`, the change may have been made.
    pub async fn edit(
        &self,
        editor: impl Fn(&mut Edit<'_>) -> Outcome<()> + 'static,
    ) -> Outcome<()> {
        self.commit(Rc::new(editor)).await
    }

    async fn commit(&self, editor: Rc<Editor>) -> Outcome<()> {
        let deadline = self.now() + PATIENCE;
        while self.now() < deadline {
            let editor = editor.clone();
            let swap = self.look_up(move |catalog| {
                let mut edit = Edit {
                    catalog,
                    swap: Swap::default(),
                };
                editor(&mut edit).map(|()| edit.swap)
            });
            let swap = swap.await?;
            if swap.writes.is_empty() || self.swap(swap).await? {
                return Ok(());
            }
        }
        Err(StoreError::NoCatalog)
    }

    pub async fn edit_map(
        &self,
        change: impl Fn(&mut Map) -> Outcome<()> + 'static,
    ) -> Outcome<()> {
        self.edit(move |edit| edit.change_map(&mut |_, map| change(map)))
            .await
    }
}
