//! Leases: ranges of chunks that a node allocates without asking the others.
//!
//! A lease is the record `w/NODE/ID`. It keeps its chunks from being collected, and an object is published only if its
//! lease still exists. Invariants: a record never changes; a lease is used by one boot of one node, and each of its
//! chunks is allocated once.

use crate::catalog::{CatalogEdit, records_with_prefix};
use crate::chunk::CHUNK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::maintenance::REMOVALS_MAX;
use crate::map::ChunkExtent;
use crate::node::{ObjectNode, REQUEST_TIMEOUT};
use alloc::format;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::task::{LocalSemaphore, SemaphorePermit};

/// The bounds on the chunks that a new lease has for later objects. Between them, it has as many as the node has
/// allocated since it booted. Moves and scrubs read leased chunks even if they are unused.
const SPARE_CHUNKS_MIN: u64 = 64;
const SPARE_CHUNKS_MAX: u64 = 16 * 1024;

/// The field of a lease. The garbage collector removes the record once the last of these has been dropped.
pub(crate) type LeaseField = Rc<String>;

/// Pages are short-lived. Among objects, they would leave holes that fragment the space map.
#[derive(Clone, Copy)]
pub(crate) enum LeaseKind {
    Objects,
    Pages,
}

struct Lease {
    field: LeaseField,
    /// The chunks that have not been allocated.
    rest: ChunkExtent,
    is_used: bool,
}

impl Lease {
    fn allocate(&mut self, bytes: u64) -> Option<(LeaseField, ChunkExtent)> {
        let extent = ChunkExtent { bytes, ..self.rest };
        let taken_bytes = bytes.checked_next_multiple_of(CHUNK_BYTES as u64)?;
        self.rest.bytes = self.rest.bytes.checked_sub(taken_bytes)?;
        self.rest.first = extent.chunks().end;
        self.is_used = true;
        Some((self.field.clone(), extent))
    }
}

#[derive(Default)]
pub(crate) struct Leases {
    /// Indexed by `LeaseKind`.
    current: [Option<Lease>; 2],
    held: Vec<Weak<String>>,
    allocated_chunks: u64,
    /// Held while `current` is being replaced.
    replacing: LocalSemaphore<1>,
}

impl ObjectNode {
    /// Allocates the extent of an object. This changes the catalog only if the current lease has no room.
    pub(crate) async fn allocate(
        &self,
        kind: LeaseKind,
        bytes: u64,
    ) -> ObjectStoreResult<(LeaseField, ChunkExtent)> {
        let mut found = self.allocate_from_current(kind, bytes).await?;
        if found.is_none() {
            let _permit = self.lock_lease().await?;
            found = self.allocate_from_current(kind, bytes).await?;
            if found.is_none() {
                let mut lease = self.acquire_lease(bytes).await?;
                found = lease.allocate(bytes);
                self.state().leases.current[kind as usize] = Some(lease);
            }
        }
        self.state().leases.allocated_chunks += bytes.div_ceil(CHUNK_BYTES as u64);
        found.ok_or(ObjectStoreError::Full)
    }

    async fn allocate_from_current(
        &self,
        kind: LeaseKind,
        bytes: u64,
    ) -> ObjectStoreResult<Option<(LeaseField, ChunkExtent)>> {
        let node = self.clone();
        let allocated = self.catalog.look_up(move |catalog| {
            let current = &mut node.state().leases.current[kind as usize];
            // The leader ends the leases of a node that it has given up.
            current.take_if(|it| !catalog.table.contains(it.field.as_bytes()));
            Ok(current.as_mut().and_then(|it| it.allocate(bytes)))
        });
        allocated.await
    }

    async fn lock_lease(&self) -> ObjectStoreResult<SemaphorePermit> {
        let acquire = || self.state().leases.replacing.try_acquire();
        let permit = self.tasks.timeout(REQUEST_TIMEOUT, acquire).await;
        permit.ok_or(ObjectStoreError::NoCatalog)
    }

    fn new_lease_field(&self) -> LeaseField {
        let mut state = self.state();
        let field = Rc::new(format!("w/{}/{:x}", self.number, state.unique_id()));
        state.leases.held.push(Rc::downgrade(&field));
        field
    }

    async fn acquire_lease(&self, bytes: u64) -> ObjectStoreResult<Lease> {
        let field = self.new_lease_field();
        let allocated = self.state().leases.allocated_chunks;
        let count = bytes.div_ceil(CHUNK_BYTES as u64);
        let name = field.clone();
        let spare = allocated.clamp(SPARE_CHUNKS_MIN, SPARE_CHUNKS_MAX);
        let edit = self.catalog.edit(move |edit| {
            edit.change_map(&mut |edit, map| {
                // Leave most of a small address space to the other nodes.
                let extent = edit.allocate(map, count, spare.min(map.chunks / 16))?;
                edit.set(&name, &[extent].as_slice());
                Ok(())
            })
        });
        edit.await?;
        let name = field.clone();
        let record = self
            .catalog
            .look_up(move |catalog| catalog.get_record::<Vec<ChunkExtent>>(&name));
        let rest = record.await?.and_then(|mut it| it.pop());
        Ok(Lease {
            field,
            rest: rest.ok_or(ObjectStoreError::NoCatalog)?,
            is_used: false,
        })
    }

    /// Moves the rest of the current lease to a new one, so that deleted and unfinished objects in the old one can be
    /// collected. Also removes the leases that nobody can use any more.
    pub(crate) async fn renew_leases(&self, kind: LeaseKind) -> ObjectStoreResult<()> {
        let used = self.state().leases.current[kind as usize]
            .as_ref()
            .map(|it| it.is_used);
        if used != Some(true) {
            let node = self.clone();
            let remove = move |edit: &mut CatalogEdit<'_>| node.remove_leases(edit);
            return self.catalog.edit(remove).await;
        }

        let _permit = self.lock_lease().await?;
        let Some(Lease { field, rest, .. }) = self.state().leases.current[kind as usize].take()
        else {
            return Ok(());
        };

        let old = String::clone(&field);
        let node = self.clone();
        drop(field);
        let field = self.new_lease_field();
        let new = field.clone();
        let edit = self.catalog.edit(move |edit| {
            edit.require(&old, ObjectStoreError::NoCatalog)?;
            edit.set(&new, &[rest].as_slice());
            node.remove_leases(edit)
        });
        edit.await?;

        self.state().leases.current[kind as usize] = Some(Lease {
            field,
            rest,
            is_used: false,
        });
        Ok(())
    }

    /// Removes this node's leases that have no writer left, and on the leader those of nodes that are out.
    fn remove_leases(&self, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<()> {
        let map = self.map();
        let mut state = self.state();
        state.leases.held.retain(|it| it.strong_count() > 0);
        let is_abandoned = |field: &String| {
            let owner = field.split('/').nth(1).and_then(|it| it.parse().ok());
            match owner.unwrap_or(0) {
                node if node == self.number => {
                    let mut held = state.leases.held.iter().filter_map(Weak::upgrade);
                    held.all(|it| *it != *field)
                }
                node => {
                    state.is_leader
                        && map.nodes.get(&node).is_none_or(|it| it.is_out)
                        && state.peers.get(&node).is_none_or(|it| !it.is_up)
                }
            }
        };
        records_with_prefix(edit.catalog.table, "w/")
            .map(|(name, _)| ["w/", name].concat())
            .filter(is_abandoned)
            .take(REMOVALS_MAX)
            .for_each(|it| edit.remove(&it));
        Ok(())
    }
}
