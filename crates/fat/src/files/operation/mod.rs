//! The state machine of one file operation.
//!
//! Invariants: a step either reads sectors and saves its position, or makes one whole transaction; lookup results are
//! invalid once any directory has changed; unpublished clusters are freed when the operation fails.
//!
//! Output is streamed: whenever the buffer is full, the operation waits until the caller has consumed it.

mod transfer;

use super::charges::ClusterCharges;
use super::client::{FileAction, FileError, FileRequest};
use super::locate::{PathWalk, ResolvedPath};
use crate::files::listing;
use crate::{
    ChainBuilder, ChainToFree, ClusterChain, ClusterReclaimer, ClusterSearch, CommitStage,
    DirectoryWalk, EntryTarget, FatAbort, FatEntry, FatError, FatGeometry, FatLookupResult,
    FatReader, FatVolume, FreeClusterCounter, LongName, ReclaimedClusters, SlotLocation,
    is_directory_path,
};
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::digest::Hasher;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::file_sink::FileId;
use rayos_base::oneshot::Sender;
use rayos_base::subject::UserId;
use transfer::CopyOrMove;

/// The maximum number of file chunks or directory entries handled in one step.
pub(crate) const CHUNKS_PER_STEP: usize = 64;
/// The maximum size of a chunk, which is either one sector of a file or one directory entry.
pub(crate) const CHUNK_BYTES_MAX: usize = 1024;

/// The volume state that a step works on.
pub(crate) struct FatContext<'a> {
    pub fat: &'a mut FatVolume<'a>,
    /// The shared allocation cursor.
    pub search: &'a mut ClusterSearch,
    pub free: &'a mut Option<u32>,
    pub charges: &'a mut ClusterCharges,
    /// The operation's payer.
    pub payer: Option<UserId>,
    pub reclaimed: &'a mut Option<ReclaimedClusters>,
    /// A counter that is incremented whenever a directory changes.
    pub generation: u64,
    /// A counter that is incremented by every change to the volume.
    pub changes: u64,
}

impl FatContext<'_> {
    /// Runs a transaction that may allocate clusters, searching from the operation's `cursor`. That cursor, the shared
    /// cursor and the free count change only if the transaction succeeds.
    ///
    /// `chain` is the first cluster of the chain that grows, or 0 for a new one.
    fn allocate<T>(
        &mut self,
        cursor: &mut Option<ClusterSearch>,
        chain: u32,
        transaction: impl FnOnce(&mut FatVolume<'_>, &mut ClusterSearch) -> Result<T, FatAbort>,
    ) -> Result<T, FatAbort> {
        let mut search = cursor.unwrap_or(self.search.restarted()).with_new_budget();
        let result = transaction(self.fat, &mut search)?;
        if let Some(payer) = self.payer.filter(|_| search.found > 0) {
            let first = if chain == 0 {
                search.first_found
            } else {
                chain
            };
            let usage = self.charges.usage(payer, self.fat.geometry, *self.free);
            self.charges.charge(payer, usage, first, search.found)?;
        }
        *cursor = Some(search);
        *self.search = search;
        *self.free = self.free.map(|free| free.saturating_sub(search.found));
        Ok(result)
    }
}

enum Phase {
    Locating(Box<PathWalk>),
    Listing(Box<DirectoryWalk>),
    Reading(FatReader),
    /// Writing the buffer to new clusters.
    Writing,
    Publishing(Box<LongName>, FatLookupResult),
    /// Following the file's chain to its end. The `u32` is the cluster that holds the file's last byte, or 0 until that
    /// cluster is reached.
    Seeking(Box<FatEntry>, ClusterChain, u32),
    Appending(Box<FatEntry>, u32),
    /// Checking that a directory is empty.
    CheckingEmpty(Box<FatEntry>, Box<DirectoryWalk>),
    Removing(Box<FatEntry>),
    MakingDirectory(u32),
    /// Moving to the given directory and name.
    Moving(u32, Box<LongName>, FatLookupResult),
    /// Clearing the new entry's `MOVING` mark, before freeing the clusters of the replaced file.
    EndingMove(SlotLocation, u32),
    Counting(FreeClusterCounter),
    /// Freeing lost clusters. The reclaimer is created in the first step.
    Reclaiming(Option<Box<ClusterReclaimer>>),
    Freeing(ChainToFree),
    Ended,
}

/// Returns the final phase, which frees the unreferenced chain at `first`. `first` is 0 if there is no chain.
const fn freeing(first: u32) -> Phase {
    match first {
        0 => Phase::Ended,
        first => Phase::Freeing(ChainToFree::new(first)),
    }
}

pub(crate) struct FileOperation {
    /// The ID by which the caller refers to the operation, or `None` once no caller is waiting for it.
    pub id: Option<FileId>,
    /// Signalled when there is output.
    pub notifier: Option<Sender<()>>,
    pub request: FileRequest,
    /// The user whose share pays for new clusters.
    pub payer: Option<UserId>,
    /// The sector that must be loaded before the next step.
    pub waits_for: Option<u64>,
    pub buffer: Buffer,
    /// Bytes of the buffer that are in use.
    pub filled: usize,
    /// The size of the file read or written.
    pub size: u64,
    /// Whether the caller has consumed any output.
    pub has_shown: bool,
    /// Whether the output already consumed is stale because reading restarted.
    is_output_stale: bool,
    /// The running hash for `FileAction::Sum`.
    pub hasher: Hasher,
    pub result: Result<(), FileError>,
    /// Whether this operation's transaction is being committed.
    pub is_committing: bool,
    phase: Phase,
    is_input_complete: bool,
    /// The state of a copy or move.
    transfer: Option<Box<CopyOrMove>>,
    new_chain: ChainBuilder,
    /// `new_chain` as of the last successful commit.
    committed_chain: ChainBuilder,
    /// The position of a suspended read. A read is suspended while its file is looked up again, or while a copy writes
    /// its buffer.
    paused: Option<FatReader>,
    /// The number of free clusters counted.
    pub counted: Option<u32>,
    /// The change counter when counting began.
    changes_before: Option<u64>,
    /// The cached lookup of the destination, with the directory generation in which it was made. This avoids scanning a
    /// large directory again if no directory has changed.
    target: Option<(u64, Box<LongName>, FatLookupResult)>,
    /// The first cluster of the directory in which the latest lookup ended; 0 for the root.
    directory: u32,
    /// This operation's allocation cursor. It starts as a copy of the shared cursor.
    search: Option<ClusterSearch>,
    /// Whether the contents are all written and only the directory entry is missing.
    is_prepared: bool,
    /// Whether an existing file was replaced.
    pub has_replaced: bool,
    /// Whether to restart once the new chain has been freed.
    restarts: bool,
    seen_generation: u64,
}

impl FileOperation {
    pub(crate) fn new(
        id: Option<FileId>,
        request: FileRequest,
        buffer: Buffer,
        generation: u64,
    ) -> Self {
        let mut operation = Self {
            id,
            notifier: None,
            payer: None,
            waits_for: None,
            buffer,
            filled: 0,
            size: 0,
            has_shown: false,
            is_output_stale: false,
            hasher: Hasher::default(),
            result: Ok(()),
            is_committing: false,
            phase: match request.action {
                FileAction::CountFree => Phase::Counting(FreeClusterCounter::default()),
                FileAction::Reclaim => Phase::Reclaiming(None),
                _ => Phase::Locating(Box::default()),
            },
            is_input_complete: !matches!(
                request.action,
                FileAction::Receive | FileAction::Copy { .. }
            ),
            transfer: request.destination().map(CopyOrMove::new),
            request,
            new_chain: ChainBuilder::default(),
            committed_chain: ChainBuilder::default(),
            paused: None,
            counted: None,
            changes_before: None,
            target: None,
            directory: 0,
            search: None,
            is_prepared: false,
            has_replaced: false,
            restarts: false,
            seen_generation: generation,
        };
        operation.fill();
        operation
    }

    /// Copies the request's text into the buffer.
    fn fill(&mut self) {
        let text = self.request.text().unwrap_or_default().as_bytes();
        if let Some(target) = self.buffer.bytes_mut().get_mut(..text.len()) {
            target.copy_from_slice(text);
            self.filled = text.len();
        }
    }

    /// Whether the caller has output to consume or input to supply.
    pub(crate) fn needs_caller(&self) -> bool {
        let is_streaming = self.streams_output() || self.notifier.is_some();
        self.id.is_some() && (self.is_ended() || is_streaming && self.is_waiting_for_caller())
    }

    /// Like `needs_caller`, but returns false while a notification is pending, so that a slow caller does not keep the
    /// main loop spinning.
    pub(crate) fn needs_notification(&self) -> bool {
        self.needs_caller() && !self.notifier.as_ref().is_some_and(Sender::has_unread)
    }

    pub(crate) const fn is_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended) && !self.is_committing
    }

    pub(crate) const fn free_space(&self) -> usize {
        if self.is_input_complete || self.is_ended() {
            0
        } else {
            self.buffer.capacity() - self.filled
        }
    }

    /// Buffers file contents; returns the number of bytes accepted.
    pub(crate) fn push_input(&mut self, bytes: &[u8]) -> usize {
        let count = self.free_space().min(bytes.len());
        let free_space = &mut self.buffer.bytes_mut()[self.filled..];
        free_space[..count].copy_from_slice(&bytes[..count]);
        self.filled += count;
        count
    }

    pub(crate) const fn end_input(&mut self) {
        self.is_input_complete = true;
    }

    /// Stops the operation and frees its unpublished clusters.
    pub(crate) fn fail(&mut self, error: FileError) {
        if self.result.is_ok() {
            self.result = Err(error);
        }
        self.phase = match self.phase {
            Phase::Freeing(_) | Phase::Ended => Phase::Ended,
            _ if self.new_chain.first != 0 => {
                Phase::Freeing(ChainToFree::unpublished(&self.new_chain))
            }
            _ => Phase::Ended,
        };
        self.new_chain = ChainBuilder::default();
    }

    /// Records that the transaction was committed.
    pub(crate) const fn on_committed(&mut self) {
        self.is_committing = false;
        self.committed_chain = self.new_chain;
    }

    /// Handles a transaction that was only partly written. Frees only the clusters from earlier commits. The failed
    /// transaction's clusters may still be marked as free on disk, so other operations may allocate them.
    pub(crate) fn on_commit_failed(&mut self, error: FileError) {
        self.is_committing = false;
        self.new_chain = self.committed_chain;
        self.fail(error);
    }

    /// Detaches the caller, and cancels the operation unless it is almost done.
    pub(crate) fn abandon(&mut self) {
        self.id = None;
        if !self.is_almost_done() {
            self.fail(FileError::Cancelled);
        }
    }

    /// Ends the operation immediately and without cleanup, for example because its disk is gone.
    pub(crate) fn abort(&mut self) {
        if !self.is_ended() {
            self.result = Err(FileError::DiskGone);
            self.phase = Phase::Ended;
            self.is_committing = false;
        }
    }

    /// Whether the operation waits for the caller to supply or consume data.
    pub(crate) fn is_waiting_for_caller(&self) -> bool {
        match self.phase {
            Phase::Writing => {
                let has_space = self.filled < self.buffer.capacity();
                has_space && !self.is_input_complete && self.transfer.is_none()
            }
            Phase::Listing(_) | Phase::Reading(_) => self.streams_output() && self.is_output_full(),
            _ => false,
        }
    }

    /// Runs one step of an operation that is not idle. Its changes take effect only if it returns `Ok`.
    pub(crate) fn step(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        if self.seen_generation != cx.generation && self.depends_on_directories() {
            self.restart();
        }
        self.seen_generation = cx.generation;

        match &mut self.phase {
            Phase::Locating(locate) => {
                let path = match &self.transfer {
                    Some(transfer) => transfer.current_path(&self.request.path),
                    None => &self.request.path,
                };
                let located = locate.step(path, cx.fat)?;
                self.on_located(located, cx)?;
            }
            Phase::Listing(_) => self.list(cx)?,
            Phase::Reading(_) => self.read(cx)?,
            Phase::Writing => self.write(cx)?,
            Phase::Publishing(..) => self.publish(cx)?,
            Phase::Seeking(..) => self.seek(cx)?,
            Phase::Appending(..) => self.append(cx)?,
            Phase::CheckingEmpty(item, walk) => {
                if walk.next_entry(cx.fat)?.is_some() {
                    return Err(FatError::NotEmpty.into());
                }
                self.phase = Phase::Removing(item.clone());
            }
            Phase::Removing(item) => {
                crate::remove(cx.fat.sectors, item, CommitStage::Visible)?;
                self.phase = freeing(item.first);
            }
            &mut Phase::MakingDirectory(parent) => self.make_directory(parent, cx)?,
            Phase::Moving(..) => self.rename(cx)?,
            Phase::EndingMove(at, replaced) => {
                crate::end_move(cx.fat.sectors, *at)?;
                self.phase = freeing(*replaced);
            }
            Phase::Reclaiming(_) => self.reclaim(cx)?,
            Phase::Counting(count) => {
                let before = *self.changes_before.get_or_insert(cx.changes);
                let known = *cx.free;
                let counted = match known {
                    Some(_) => known,
                    None => count.step(cx.fat)?,
                };
                if counted.is_some() {
                    self.counted = counted;
                    self.phase = Phase::Ended;
                    // Cache the count only if the volume did not change while it was being counted.
                    if before == cx.changes {
                        *cx.free = counted;
                    }
                }
            }
            Phase::Freeing(freeing) => {
                let (left, freed) = freeing.step(cx.fat)?;
                cx.charges.refund(freeing.first());
                *cx.free = cx.free.map(|free| free.saturating_add(freed));
                let is_done = left.is_done();
                let restarts = is_done && self.restarts;
                if restarts {
                    self.restarts = false;
                }
                self.phase = match (is_done, restarts && self.id.is_some()) {
                    (false, _) => Phase::Freeing(left),
                    (true, true) => Phase::Locating(Box::default()),
                    (true, false) => Phase::Ended,
                };
            }
            Phase::Ended => {}
        }
        Ok(())
    }

    /// Moves on to the directory entry once the contents are written.
    fn begin_publishing(&mut self, generation: u64) {
        self.is_prepared = true;
        self.phase = match self.target.take() {
            Some((of, name, found)) if of == generation => Phase::Publishing(name, found),
            _ => Phase::Locating(Box::default()),
        };
    }

    /// Restarts an append because another operation has created the file meanwhile.
    fn restart_append(&mut self) -> Phase {
        let freeing = ChainToFree::unpublished(&self.new_chain);
        self.new_chain = ChainBuilder::default();
        self.committed_chain = ChainBuilder::default();
        self.is_prepared = false;
        self.restarts = true;
        self.fill();
        Phase::Freeing(freeing)
    }

    const fn depends_on_directories(&self) -> bool {
        match self.phase {
            // A copy that has not read all of its source still depends on the source's entry.
            Phase::Writing => self.transfer.is_some() && !self.is_input_complete,
            Phase::Counting(_) | Phase::Reclaiming(_) => false,
            _ => !self.is_almost_done(),
        }
    }

    const fn is_almost_done(&self) -> bool {
        matches!(
            self.phase,
            Phase::EndingMove(..) | Phase::Freeing(_) | Phase::Ended
        )
    }

    fn restart(&mut self) {
        match self.phase {
            Phase::Reading(reading) => self.paused = Some(reading),
            Phase::Listing(_) => self.restart_output(),
            _ => {}
        }
        self.restart_transfer();
        self.phase = Phase::Locating(Box::default());
    }

    fn on_located(
        &mut self,
        located: Option<ResolvedPath>,
        cx: &FatContext<'_>,
    ) -> Result<(), FatError> {
        self.directory = located.as_ref().map_or(0, |it| it.parent);
        if self.transfer.is_some() {
            self.phase = self.on_transfer_located(located, cx)?;
            return Ok(());
        }

        let Some(ResolvedPath {
            name,
            parent,
            found,
        }) = located
        else {
            if self.request.action != FileAction::List {
                return Err(FatError::IsADirectory);
            }
            self.phase =
                Phase::Listing(Box::new(DirectoryWalk::new(cx.fat.geometry.root_cluster())));
            return Ok(());
        };

        let is_directory_wanted = is_directory_path(&self.request.path);
        let makes_directory = self.request.action == FileAction::MakeDirectory;
        match &found {
            FatLookupResult::Present(item) if is_directory_wanted && !item.is_directory => {
                return Err(FatError::NotADirectory);
            }
            FatLookupResult::Absent(_)
                if is_directory_wanted && !makes_directory
                    || self.request.is_read_only()
                    || self.request.action == FileAction::Remove =>
            {
                return Err(FatError::NotFound);
            }
            FatLookupResult::Absent(_) => name.check_creatable()?,
            FatLookupResult::Present(_) => {}
        }

        self.phase = match (&self.request.action, found) {
            (FileAction::List, FatLookupResult::Present(item)) => {
                if !item.is_directory {
                    self.push_entry(&item);
                    Phase::Ended
                } else {
                    cx.fat.geometry.check_cluster(item.first)?;
                    Phase::Listing(Box::new(DirectoryWalk::new(item.first)))
                }
            }
            (FileAction::Edit, FatLookupResult::Absent(_)) => Phase::Ended,
            (FileAction::MakeDirectory, FatLookupResult::Present(_)) => {
                return Err(FatError::Exists);
            }
            (FileAction::Remove, FatLookupResult::Present(item)) => removal(item, cx.fat.geometry)?,
            (_, FatLookupResult::Present(item)) if item.is_directory => {
                return Err(FatError::IsADirectory);
            }
            (
                FileAction::Show
                | FileAction::Sum
                | FileAction::Script
                | FileAction::Edit
                | FileAction::Send,
                FatLookupResult::Present(item),
            ) => self.begin_reading(&item),
            (_, FatLookupResult::Present(item)) if item.is_read_only => {
                return Err(FatError::ReadOnly);
            }
            (FileAction::Append { .. }, FatLookupResult::Present(_)) if self.is_prepared => {
                self.restart_append()
            }
            (FileAction::Append { .. }, FatLookupResult::Present(item)) => match item.size {
                0 => Phase::Appending(item, 0),
                _ => {
                    let chain = ClusterChain::new(cx.fat.geometry, item.first)?;
                    Phase::Seeking(item, chain, 0)
                }
            },
            (_, found) if self.is_prepared => Phase::Publishing(name, found),
            (_, found) => {
                self.target = Some((cx.generation, name, found));
                if makes_directory {
                    Phase::MakingDirectory(parent)
                } else {
                    Phase::Writing
                }
            }
        };
        Ok(())
    }

    /// Whether the output is delivered in chunks.
    pub(crate) const fn streams_output(&self) -> bool {
        matches!(
            self.request.action,
            FileAction::List | FileAction::Show | FileAction::Send
        )
    }

    /// Whether the caller must consume output before another chunk fits.
    pub(crate) const fn is_output_full(&self) -> bool {
        self.buffer.capacity() - self.filled < CHUNK_BYTES_MAX
    }

    /// Drops the first `bytes` of output, which the caller has consumed.
    pub(crate) fn consume_output(&mut self, bytes: usize) {
        self.buffer.bytes_mut().copy_within(bytes..self.filled, 0);
        self.filled -= bytes;
        self.has_shown = true;
    }

    /// Ends the operation because no more output is wanted.
    pub(crate) fn stop_output(&mut self) {
        self.phase = Phase::Ended;
        self.filled = 0;
    }

    /// Returns whether the earlier output is stale and will be sent again, and clears that flag.
    pub(crate) const fn take_stale(&mut self) -> bool {
        core::mem::replace(&mut self.is_output_stale, false)
    }

    const fn restart_output(&mut self) {
        self.filled = 0;
        self.is_output_stale = self.has_shown;
        self.has_shown = false;
    }

    /// Adds an entry to the listing.
    fn push_entry(&mut self, item: &FatEntry) {
        if let Some(end) = listing::push(self.buffer.bytes_mut(), self.filled, item) {
            self.filled = end;
        }
    }

    /// Starts reading the file, or resumes a suspended read if the file is unchanged. Comparing the first cluster and
    /// size is enough: a replacement gets different clusters, and a file cannot be replaced twice between two steps.
    fn begin_reading(&mut self, item: &FatEntry) -> Phase {
        let paused = self.paused.take();
        if let Some(reading) = paused.filter(|reading| reading.is_reading(item)) {
            return Phase::Reading(reading);
        }
        self.restart_output();
        self.hasher = Hasher::default();
        self.size = u64::from(item.size);
        Phase::Reading(FatReader::new(item.first, item.size))
    }

    fn list(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        for _ in 0..CHUNKS_PER_STEP {
            let is_full = self.is_output_full();
            let Phase::Listing(walk) = &mut self.phase else {
                return Ok(());
            };
            if is_full {
                return Ok(());
            }
            match walk.next_entry(cx.fat)? {
                Some(item) => self.push_entry(&item),
                None => self.phase = Phase::Ended,
            }
        }
        Ok(())
    }

    fn read(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        for _ in 0..CHUNKS_PER_STEP {
            let Phase::Reading(reading) = &mut self.phase else {
                return Ok(());
            };

            let buffer = &mut self.buffer;
            let filled = &mut self.filled;
            let is_sum = self.request.action == FileAction::Sum;
            let hasher = &mut self.hasher;
            let has_space = is_sum || *filled + SECTOR_BYTES <= buffer.capacity();
            let has_more = (has_space || reading.is_at_end())
                && reading.read_chunk(cx.fat, &mut |chunk| {
                    if is_sum {
                        return hasher.update(chunk);
                    }
                    let free = &mut buffer.bytes_mut()[*filled..];
                    let count = free.len().min(chunk.len());
                    free[..count].copy_from_slice(&chunk[..count]);
                    *filled += count;
                })?;
            if has_more {
                continue;
            }

            let is_done = reading.is_done();
            match self.request.action {
                FileAction::Copy { .. } => self.begin_writing(),
                // The caller must consume the buffer first.
                FileAction::Show | FileAction::Send if !is_done => {}
                _ => self.phase = Phase::Ended,
            }
            return Ok(());
        }
        Ok(())
    }

    fn write(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let data = &self.buffer.bytes()[..self.filled];
        let (new_chain, bytes) =
            cx.allocate(&mut self.search, self.new_chain.first, |fat, search| {
                crate::extend(fat, search, self.new_chain, data)
            })?;
        self.new_chain = new_chain;
        self.buffer.bytes_mut().copy_within(bytes..self.filled, 0);
        self.filled -= bytes;
        if self.filled > 0 {
            return Ok(());
        }
        if self.is_input_complete {
            self.size = u64::from(self.new_chain.size);
            self.begin_publishing(cx.generation);
        } else if let Some(reading) = self.paused.take() {
            // A copy continues with its next chunk.
            self.phase = Phase::Reading(reading);
        }
        Ok(())
    }

    fn publish(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let Phase::Publishing(name, found) = &self.phase else {
            unreachable!("not publishing");
        };
        let first = self.new_chain.first;
        let size = self.new_chain.size;
        let entry = match self.request.action {
            FileAction::MakeDirectory => EntryTarget::Directory { first },
            _ => EntryTarget::File { first, size },
        };
        let published = cx.allocate(&mut self.search, self.directory, |fat, search| {
            crate::publish(fat, search, name, found, entry)
        })?;
        if published.is_some() {
            self.has_replaced = matches!(found, FatLookupResult::Present(_));
            self.new_chain = ChainBuilder::default();
            self.phase = freeing(found.first_cluster());
        }
        Ok(())
    }

    /// Runs one step of freeing lost clusters. The operation's otherwise unused buffer serves as the mark bitmap.
    fn reclaim(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let Phase::Reclaiming(reclaim) = &mut self.phase else {
            unreachable!("not reclaiming");
        };
        let marks = self.buffer.bytes_mut();
        let reclaim = match reclaim {
            Some(reclaim) => reclaim,
            none => none.insert(Box::new(ClusterReclaimer::new(cx.fat.geometry, marks))),
        };
        if let Some(found) = reclaim.step(marks, cx.fat)? {
            *cx.free = Some(found.free);
            *cx.reclaimed = Some(found);
            self.phase = Phase::Ended;
        }
        Ok(())
    }

    fn seek(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        for _ in 0..CHUNKS_PER_STEP {
            let Phase::Seeking(item, chain, last) = &mut self.phase else {
                return Ok(());
            };
            let clusters = item.size.div_ceil(cx.fat.geometry.cluster_bytes());
            if chain.clusters_walked() == clusters {
                *last = chain.cluster;
            }
            // Follow the chain to its end to rule out a cycle.
            if chain.advance(cx.fat)? {
                continue;
            }
            if chain.clusters_walked() < clusters {
                let cluster = chain.cluster;
                return Err(FatError::BrokenChain { cluster }.into());
            }
            self.phase = Phase::Appending(item.clone(), *last);
        }
        Ok(())
    }

    fn append(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let Phase::Appending(item, last) = &self.phase else {
            unreachable!("not appending");
        };
        let data = &self.buffer.bytes()[..self.filled];
        let chain = if *last == 0 { 0 } else { item.first };
        let appended = cx.allocate(&mut self.search, chain, |fat, search| {
            crate::append(fat, search, item, *last, data)
        })?;
        if let Some(size) = appended {
            self.size = u64::from(size);
            // An empty file may still have clusters.
            let unused = if *last == 0 { item.first } else { 0 };
            self.phase = freeing(unused);
        }
        Ok(())
    }

    fn make_directory(&mut self, parent: u32, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let made = cx.allocate(&mut self.search, 0, |fat, search| {
            crate::make_directory(fat, search, parent)
        })?;
        if let Some(first) = made {
            self.new_chain = ChainBuilder::of_directory(first);
            self.begin_publishing(cx.generation);
        }
        Ok(())
    }
}

/// Returns the first phase of removing `item`.
fn removal(item: Box<FatEntry>, geometry: &FatGeometry) -> Result<Phase, FatError> {
    if item.is_read_only {
        return Err(FatError::ReadOnly);
    }
    if !item.is_directory {
        return Ok(Phase::Removing(item));
    }
    geometry.check_cluster(item.first)?;
    let walk = Box::new(DirectoryWalk::new(item.first));
    Ok(Phase::CheckingEmpty(item, walk))
}
