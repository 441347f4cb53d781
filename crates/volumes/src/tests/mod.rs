//! Tests of the volumes as a whole.

mod audit;
mod concurrency;
mod disk;
mod fuzz;
mod guarantees;
mod intents;
mod keys;
mod limits;
mod model;
mod owners;
mod power_cuts;
mod rows;
mod scrubbing;
mod shares;
mod space;

use super::*;
use crate::limits::VOLUME_REQUEST_BLOCKS_MAX;
use crate::row::{JournalRecord, JournalRow};
use crate::space_map::SpacePage;
use audit::PoolContents;
use disk::{Disks, Image};
use power_cuts::PowerCutter;
use rayos_base::buffer::Buffer;
use rayos_base::prng::Prng;
use rayos_base::subject::UserId;
use rayos_block::region::DiskRegion;
use rayos_block::{IoMemory, IoPriority};
use std::vec::Vec;

/// The pool's first sector. It is not zero, so that tests catch code that forgets to add this offset.
pub(crate) const FIRST: u64 = 24;
const LOG_HEADERS_BYTES: usize = 84;

fn name(text: &str) -> crate::VolumeName {
    crate::VolumeName::truncated(text)
}

/// An in-memory journal, whose newest records may not be durable yet.
#[derive(Clone, Default)]
pub(crate) struct MemoryJournal {
    /// Each record with its LSN.
    pub records: Vec<(u64, Vec<u8>)>,
    pub durable: u64,
    pub next: u64,
    pub checkpoint_every: usize,
    pub sectors: u64,
    /// What a real log would write: two copies of each record and its headers, in whole sectors.
    pub written_bytes: usize,
}

pub(crate) struct Rig {
    pub volumes: Box<Volumes>,
    pub disks: Disks,
    pub journal: MemoryJournal,
    pub prng: Prng,
    pub now: Instant,
    pub data: Vec<Buffer>,
    pub number: u64,
    pub caller: VolumeCaller,
    pub owner: VolumeOwner,
    pub user: Option<UserId>,
    /// States that recovery may produce after a power cut.
    pub allowed_states: Vec<PoolContents>,
    pub cutter: Option<PowerCutter>,
}

impl MemoryJournal {
    /// A journal with one durable record.
    pub(crate) fn of(generation: u64, rows: impl Iterator<Item = JournalRow>) -> Self {
        let mut record = JournalRecord::new(generation);
        rows.for_each(|row| assert_eq!(record.push(&row), Ok(())));
        Self {
            records: [(1, record.as_bytes().to_vec())].into(),
            durable: 1,
            next: 1,
            ..Self::default()
        }
    }

    pub(crate) fn cut(&mut self, prng: &mut Prng) {
        let unflushed = self
            .records
            .iter()
            .filter(|(number, _)| *number > self.durable)
            .count();
        let lost = prng.below(unflushed as u64 + 1) as usize;
        self.records.truncate(self.records.len() - lost);
        self.next = self
            .records
            .last()
            .map_or(self.durable, |(number, _)| *number);
        self.durable = self.next;
    }
}

impl Journal for MemoryJournal {
    fn append(&mut self, record: &[u8]) -> Result<Lsn, JournalError> {
        self.next += 1;
        self.written_bytes += 2 * (LOG_HEADERS_BYTES + record.len()).next_multiple_of(512);
        self.records.push((self.next, record.to_vec()));
        Ok(Lsn(self.next))
    }

    fn is_durable(&self, lsn: Lsn) -> bool {
        lsn.0 <= self.durable
    }

    fn has_failed(&self) -> bool {
        false
    }

    fn wants_checkpoint(&self) -> bool {
        self.checkpoint_every > 0 && self.records.len() > self.checkpoint_every
    }

    fn sectors(&self) -> u64 {
        self.sectors
    }

    fn checkpoint(&mut self, lsn: Lsn) {
        assert!(self.is_durable(lsn), "what is not durable is relied on");
        self.records.retain(|(number, _)| *number >= lsn.0);
    }
}

impl Rig {
    pub(crate) fn new(seed: u64, blocks: u64, members: usize) -> Self {
        let image = || Image::new(FIRST + blocks * BLOCK_SECTORS);
        let images = (0..members).map(|_| image()).collect();
        let journal = MemoryJournal {
            checkpoint_every: 40,
            ..MemoryJournal::default()
        };
        let mut rig = Self::with(images, journal, Prng::new(seed), Vec::new());
        rig.mount();
        rig
    }

    /// Creates a pool on one disk, with the block volume `db`.
    pub(crate) fn with_db(seed: u64, pool_blocks: u64, blocks: u64) -> Self {
        let mut rig = Self::new(seed, pool_blocks, 1);
        assert_eq!(rig.create("db", blocks), Ok(()));
        rig
    }

    pub(crate) fn with(
        images: Vec<Image>,
        journal: MemoryJournal,
        prng: Prng,
        spare: Vec<Buffer>,
    ) -> Self {
        let mut disks = Disks::new(images);
        disks.spare = spare;
        Self {
            volumes: Box::new(Volumes::new()),
            disks,
            journal,
            prng,
            now: Instant::ZERO,
            data: Vec::new(),
            number: 0,
            caller: VolumeCaller::Kernel,
            owner: VolumeOwner::Users,
            user: None,
            allowed_states: [PoolContents::default()].into(),
            cutter: None,
        }
    }

    pub(crate) fn latest_state(&self) -> &PoolContents {
        self.allowed_states.last().expect("there is one")
    }

    pub(crate) fn push_state(&mut self, change: impl FnOnce(&mut PoolContents)) {
        let mut next = self.latest_state().clone();
        change(&mut next);
        self.allowed_states.push(next);
    }

    /// Removes the last allowed state, because its operation failed.
    pub(crate) fn pop_state(&mut self) {
        self.allowed_states.pop();
    }

    /// Removes all allowed states except the latest.
    pub(crate) fn mark_durable(&mut self) {
        self.allowed_states.drain(..self.allowed_states.len() - 1);
    }

    pub(crate) fn check(&self, found: &PoolContents) {
        assert!(
            self.allowed_states.contains(found),
            "not one of {} possible states; the last one is {:?} and found was {found:?}",
            self.allowed_states.len(),
            self.latest_state()
        );
    }

    pub(crate) fn locations(&self) -> MemberLocations {
        let region = |disk: usize| DiskRegion {
            disk,
            first: FIRST,
            sectors: self.disks.images[disk].sectors - FIRST,
        };
        let mut locations = MemberLocations::default();
        for (disk, _) in self.disks.images.iter().enumerate() {
            let journal = disk as u64 + 1;
            locations[disk] = Some(MemberLocation {
                origin: Default::default(),
                region: region(disk),
                journal,
            });
        }
        locations
    }

    pub(crate) fn mount(&mut self) {
        self.begin_mount();
        self.run_until_idle();
    }

    pub(crate) fn begin_mount(&mut self) {
        for (_, record) in &self.journal.records {
            assert_eq!(self.volumes.pool.table.replay(record), Ok(()));
        }
        let locations = self.locations();
        let result = self
            .volumes
            .mount(self.now, &locations, 0xfeed, &mut self.disks);
        assert_eq!(result, Ok(()));
    }

    /// Flips a bit in one member's copy of a block.
    pub(crate) fn corrupt(&mut self, disk: usize, block: u32) {
        self.disks.images[disk].sector_mut(FIRST + u64::from(block) * BLOCK_SECTORS)[77] ^= 4;
    }

    /// Flips a bit in the current version of a page of the space map.
    pub(crate) fn corrupt_space_page(&mut self, disk: usize, page: SpacePage) {
        let block = audit::locate_space_page(self, disk, page);
        self.corrupt(disk, block);
    }

    /// Consumes the rig and returns its buffers.
    pub(crate) fn into_memory(mut self) -> Vec<Buffer> {
        let mut spare = core::mem::take(&mut self.disks.spare);
        let waiting = self.disks.waiting.drain(..);
        spare.extend(waiting.filter_map(|request| request.data));
        spare.append(&mut self.data);
        spare.extend(self.volumes.into_buffers());
        spare
    }

    pub(crate) fn step(&mut self) {
        self.volumes.grow_cache(&mut self.disks);
        self.volumes
            .step(self.now, &mut self.disks, &mut self.journal);
    }

    /// Runs one external event: a disk request completes, a record becomes durable, or time passes.
    pub(crate) fn run_event(&mut self) -> bool {
        let waiting = self.disks.waiting.len() as u64;
        let has_records = self.journal.durable < self.journal.next;
        if has_records && (waiting == 0 || self.prng.one_in(3)) {
            self.journal.durable += 1;
        } else if waiting > 0 {
            // Requests complete in random order.
            let at = self.prng.below(waiting) as usize;
            if let Some(done) = self.disks.execute(at) {
                self.volumes.on_done(done);
            }
        } else if let Some(at) = self.volumes.next_deadline() {
            self.now = self.now.max(at);
        } else {
            return false;
        }
        self.step();
        if let Some(mut cutter) = self.cutter.take() {
            cutter.cut(self);
            self.cutter = Some(cutter);
        }
        true
    }

    pub(crate) fn run_until_idle(&mut self) {
        self.step();
        for _ in 0..200_000 {
            if !self.run_event() {
                return;
            }
        }
        panic!("it never comes to rest");
    }

    pub(crate) fn buffer(&mut self) -> Buffer {
        let bytes = VOLUME_REQUEST_BLOCKS_MAX * BLOCK_BYTES;
        let spare = self.data.pop();
        spare.unwrap_or_else(|| self.disks.take_buffer(bytes).expect("the host has memory"))
    }

    pub(crate) fn submit(
        &mut self,
        volume: &str,
        operation: VolumeOperation,
        block: u64,
        blocks: u64,
        data: Option<Buffer>,
    ) -> Result<u64, VolumeError> {
        let volume = self.volumes.volume_named(self.owner, volume)?;
        self.number += 1;
        let request = VolumeRequest {
            volume,
            caller: self.caller,
            tag: self.number,
            operation,
            block,
            blocks,
            data,
            priority: IoPriority::DEFAULT,
        };
        match self.volumes.submit(request) {
            Ok(()) => Ok(self.number),
            Err((error, request)) => {
                self.data.extend(request.data);
                Err(error)
            }
        }
    }

    pub(crate) fn start_read(&mut self, volume: &str, block: u64) -> Result<u64, VolumeError> {
        let data = self.buffer();
        self.submit(volume, VolumeOperation::Read, block, 1, Some(data))
    }

    /// Writes to `db` until the pool is full, and returns the number of blocks written.
    pub(crate) fn fill_pool(&mut self) -> u64 {
        let is_refused = |block: &u64| self.write("db", *block, &[block + 1], false).is_err();
        (0..).find(is_refused).unwrap()
    }

    /// Runs until a request completes.
    pub(crate) fn wait(&mut self) -> VolumeCompletion {
        self.run_until(Volumes::next_completion)
    }

    pub(crate) fn run_until<T>(&mut self, mut poll: impl FnMut(&mut Volumes) -> Option<T>) -> T {
        self.step();
        for _ in 0..100_000 {
            if let Some(done) = poll(&mut self.volumes) {
                return done;
            }
            assert!(self.run_event(), "nothing happens and there is no answer");
        }
        panic!("there is no answer");
    }

    pub(crate) fn write(
        &mut self,
        volume: &str,
        block: u64,
        tags: &[u64],
        is_synced: bool,
    ) -> Result<(), VolumeError> {
        let mut data = self.buffer();
        for (segment, tag) in tags.iter().enumerate() {
            fill(crate::serve::block_mut(&mut data, segment), *tag);
        }
        let operation = VolumeOperation::Write { is_synced };
        self.submit(volume, operation, block, tags.len() as u64, Some(data))?;
        let done = self.wait();
        self.data.extend(done.request.data);
        done.result
    }

    /// Returns the tags of the blocks.
    pub(crate) fn read(
        &mut self,
        volume: &str,
        block: u64,
        blocks: u64,
    ) -> Result<Vec<u64>, VolumeError> {
        let mut data = self.buffer();
        data.bytes_mut().fill(0xee);
        self.submit(volume, VolumeOperation::Read, block, blocks, Some(data))?;
        let done = self.wait();
        let data = done.request.data.expect("it comes back");
        let blocks = data.bytes().chunks(BLOCK_BYTES).take(blocks as usize);
        let tags = done.result.map(|()| blocks.map(tag_of).collect());
        self.data.push(data);
        tags
    }

    pub(crate) fn execute(
        &mut self,
        volume: &str,
        operation: VolumeOperation,
        block: u64,
        blocks: u64,
    ) -> Result<(), VolumeError> {
        let is_read = operation == VolumeOperation::Read;
        let data = is_read.then(|| self.buffer());
        self.submit(volume, operation, block, blocks, data)?;
        let done = self.wait();
        self.data.extend(done.request.data);
        done.result
    }

    pub(crate) fn flush(&mut self, volume: &str) -> Result<(), VolumeError> {
        self.execute(volume, VolumeOperation::Flush, 0, 0)
    }

    pub(crate) fn commit(&mut self, volume: &str) -> Result<(), VolumeError> {
        self.execute(volume, VolumeOperation::Commit, 0, 0)
    }

    pub(crate) fn change(&mut self, change: VolumeChange) -> Result<(), VolumeError> {
        let id = self.volumes.submit_change(self.owner, change)?;
        self.run_until(|volumes| volumes.poll_change(id))
    }

    pub(crate) fn snapshot(&mut self, volume: &str, to: &str) -> Result<(), VolumeError> {
        let volume = name(volume);
        let name = name(to);
        self.change(VolumeChange::Snapshot {
            volume,
            name,
            user: self.user,
        })
    }

    pub(crate) fn restore(&mut self, volume: &str, to: &str) -> Result<(), VolumeError> {
        let volume = name(volume);
        let snapshot = name(to);
        self.change(VolumeChange::Restore { volume, snapshot })
    }

    pub(crate) fn clone_snapshot(&mut self, snapshot: &str, to: &str) -> Result<(), VolumeError> {
        let snapshot = name(snapshot);
        let name = name(to);
        self.change(VolumeChange::Clone {
            snapshot,
            name,
            user: self.user,
        })
    }

    pub(crate) fn fork(&mut self, from: &str, to: &str) -> Result<(), VolumeError> {
        let from = name(from);
        let name = name(to);
        self.change(VolumeChange::Fork { from, name })
    }

    pub(crate) fn delete(&mut self, target: &str) -> Result<(), VolumeError> {
        self.change(VolumeChange::Delete { name: name(target) })
    }

    pub(crate) fn live(&self, slot: usize) -> &LiveVolume {
        self.volumes.pool.live[slot].as_ref().expect("it is there")
    }

    pub(crate) fn create(&mut self, volume: &str, blocks: u64) -> Result<(), VolumeError> {
        self.create_as(volume, VolumeKind::Block, blocks)
    }

    fn create_as(&mut self, text: &str, kind: VolumeKind, blocks: u64) -> Result<(), VolumeError> {
        let name = name(text);
        let bytes = blocks * BLOCK_BYTES as u64;
        self.change(VolumeChange::Create {
            name,
            kind,
            bytes,
            user: self.user,
        })
    }

    /// Cuts the power and remounts.
    pub(crate) fn cut(self) -> Self {
        let mut next = self.cut_without_mount();
        next.mount();
        next
    }

    pub(crate) fn cut_without_mount(mut self) -> Self {
        let mut prng = self.prng.clone();
        let images = self.disks.after_cut(&mut prng);
        let mut journal = self.journal.clone();
        journal.cut(&mut prng);
        let now = self.now;
        let allowed_states = core::mem::take(&mut self.allowed_states);
        let mut next = Self::with(images, journal, prng, self.into_memory());
        next.now = now;
        next.allowed_states = allowed_states;
        next
    }
}

/// Fills a block with a pattern derived from `tag`; tag 0 gives zeroes.
pub(crate) fn fill(bytes: &mut [u8], tag: u64) {
    for (at, word) in bytes.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        *word = match tag {
            0 => [0; 8],
            tag => (tag.rotate_left(at as u32) ^ at as u64).to_le_bytes(),
        };
    }
}

pub(crate) fn tag_of(bytes: &[u8]) -> u64 {
    let tag = u64::from_le_bytes(*bytes.first_chunk().expect("it is a block"));
    let mut expected = [0; BLOCK_BYTES];
    fill(&mut expected, tag);
    assert!(bytes == expected, "a block is of two minds");
    tag
}
