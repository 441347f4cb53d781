//! Live migration of a VM between nodes: sending and receiving.
//!
//! The source sends the VM to the destination as a stream of records, with the pre-copy method. The first *round*
//! copies the disk and the memory while the VM runs. Each further round sends what the VM has changed in the meantime,
//! until little remains. The VM is suspended only for the last round. The source then sends the *commit*, a record that
//! says that the source will never run the VM again.
//!
//! Invariant: the destination runs the VM only after it has received the commit.
//!
//! If the stream ends before the destination has the whole VM, the destination discards what it has received. If the
//! stream ends after that but before the commit, the destination cannot know whether the source still runs the VM. So
//! the destination keeps its copy, paused.

use super::commands::name_argument;
use super::guest::{
    COPY_TIMEOUT, NO_TIMEOUT, SLOW_POLL, VmClaim, change_volumes, next_tick, poll_guests,
    read_chunk, transfer, with_guests,
};
use super::records::{EMPTY_PAGE, PAGES_PER_TICK, VmManifest, VmRecordBuffer, VmRecordKind};
use super::resources::VmConfig;
use super::scheduled::{CopiedPart, MigrationProgress};
use super::settings::VmSettings;
use super::zones::parse_rules;
use super::{Guests, Lookup};
use crate::cluster::Cluster;
use crate::storage::Storage;
use crate::storage::volume_client::{self, CHUNK_BLOCKS, SizedVolume, VolumeTransfer, WRITE};
use crate::subsystem::{
    Call, CommandOutcome, CommandResult, ConfigChange, KernelContext, TaskContext,
};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::Cell;
use core::ops::Range;
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::network_port::Offload;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::guest::{GuestMemory, NO_MEMORY, PAGE_BYTES, PageBatch};
use rayos_socket::packet_buffer::VmFrame;
use rayos_transport::bulk::{BulkService, BulkStreamId, BulkStreams};
use rayos_vmm::devices::DiskAddress;
use rayos_vmm::devices::network_card::FRAMES_MAX;
use rayos_vmm::{SLICE, STATE_DAMAGED, VmParts};
use rayos_volumes::{
    BLOCK_BYTES, ChangeBase, VolumeChange, VolumeError, VolumeName, VolumeOperation, VolumeOwner,
};

const ROUNDS_MAX: u64 = 20;
/// Once a round has taken no longer than this, little enough data remains to suspend the VM for the last round.
const SHORT_ROUND: Duration = Duration::from_millis(25);
/// Maximum number of sent pages to cache, so that later rounds can send only their changes.
const CACHED_PAGES_MAX: usize = 4096;
/// The most changed chunks of a root disk that one round sends. A guest can change far more by discarding them, which
/// costs it nothing, and would hold up a drain for hours.
const DIRTY_CHUNKS_MAX: usize = 1 << 15;
/// The low bits of a `Disk` record's number, which hold the chunk.
const CHUNK_BITS: u32 = 48;

pub(super) fn bulk_streams(cx: &mut KernelContext) -> Result<&mut BulkStreams, &'static str> {
    cx.get_mut::<Cluster>()
        .bulk_streams()
        .ok_or("this node is not in a cluster; boot it with node= and cluster-key=")
}

pub(crate) struct MigrationStats {
    elapsed: Duration,
    last_round_bytes: usize,
    pub sent_bytes: usize,
    pub downtime: Duration,
}

/// The stream of a migration. Dropping it closes the stream.
pub(super) struct MigrationStream {
    pub id: BulkStreamId,
    _open: Receiver<()>,
}

impl MigrationStream {
    pub(super) fn new(cx: &mut KernelContext, id: BulkStreamId) -> Self {
        let (sender, open) = channel();
        cx.get_mut::<Guests>().streams.push((id, sender));
        Self { id, _open: open }
    }
}

/// Returns the number of the `Disk` record for a chunk of the disk `index`, counted among the disks that are copied.
const fn disk_number(index: usize, chunk: u64) -> u64 {
    (index as u64) << CHUNK_BITS | chunk
}

const fn split_disk_number(number: u64) -> (usize, u64) {
    ((number >> CHUNK_BITS) as usize, number % (1 << CHUNK_BITS))
}

/// Returns the write or discard that applies the `bytes` of a `Disk` record.
fn chunk_transfer(
    volume: SizedVolume,
    chunk: u64,
    bytes: &[u8],
) -> Result<VolumeTransfer, &'static str> {
    if bytes.is_empty() {
        return Ok(VolumeTransfer::for_chunk(
            volume,
            VolumeOperation::Discard,
            chunk,
        ));
    }
    let write = VolumeTransfer::for_chunk(volume, WRITE, chunk);
    if bytes.len() != write.blocks as usize * BLOCK_BYTES {
        return Err(STATE_DAMAGED);
    }
    Ok(write)
}

/// Queues a frame that the source has forwarded to the VM `name`. `number` is that of the `Frame` record.
fn queue_frame(
    guests: &mut Guests,
    name: &str,
    number: u64,
    bytes: &[u8],
) -> Result<(), &'static str> {
    let link = guests.find(name)?.running_mut()?.link.as_mut();
    let offload = if number == 0 {
        Offload::None
    } else {
        Offload::Checksum {
            start: 0,
            offset: 0,
        }
    };
    if let Some(link) = link.filter(|it| it.rx_queue.len() < FRAMES_MAX) {
        link.rx_queue.push_back(VmFrame {
            bytes: bytes.into(),
            offload,
        });
    }
    Ok(())
}

/// Returns the chunks of a local volume that have been written. A root disk is far larger than its contents.
async fn mapped_chunks(
    cx: &mut TaskContext,
    volume: SizedVolume,
) -> Result<BTreeSet<u64>, Failure> {
    // The pool lists only the writes that have reached its maps.
    let commit = VolumeTransfer::new(volume.id, VolumeOperation::Commit, &(0..0));
    transfer(cx, commit, &[]).await?;

    let mut chunks = BTreeSet::new();
    let mut rest = 0..volume.blocks;
    while !rest.is_empty() {
        let mut found = |blocks: Range<u64>, _: bool| {
            chunks.extend(blocks.start / CHUNK_BLOCKS..blocks.end.div_ceil(CHUNK_BLOCKS));
        };
        let listed = cx.with(|kernel, _| {
            let volumes = &mut kernel.get_mut::<Storage>().volumes;
            volumes.list_changes(volume.id, ChangeBase::Empty, &mut rest, &mut found)
        });
        match listed {
            Ok(()) => next_tick(cx, Duration::ZERO).await?,
            Err(VolumeError::Busy) => next_tick(cx, SLOW_POLL).await?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(chunks)
}

pub(crate) struct OutgoingMigration {
    pub(super) claim: VmClaim,
    stream: MigrationStream,
    /// The disks that are copied.
    disks: Vec<(DiskAddress, SizedVolume)>,
    pub unsent: VmRecordBuffer,
    responses: VmRecordBuffer,
    page_cache: BTreeMap<u32, Box<[u8; PAGE_BYTES]>>,
    cached_pages_max: usize,
    rounds: u64,
    /// On a node with one core, the migration and the VM take turns on that core. This is the time at which the
    /// migration's current turn began. `None` on other nodes, and once the VM is suspended.
    busy_since: Option<Instant>,
    sent_bytes: usize,
    started_at: Instant,
    suspended_at: Instant,
    /// The value of `sent_bytes` when the VM was suspended.
    pre_copy_bytes: usize,
    progress: Rc<Cell<MigrationProgress>>,
}

pub(super) fn migrate(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let node = call.number(1).unwrap_or_default() as u8;
    kernel
        .get::<Guests>()
        .check_unscheduled(name_argument(call))?;
    let mut migration = OutgoingMigration::new(kernel, name_argument(call), node)?;
    Ok(CommandOutcome::wait(COPY_TIMEOUT, async move |mut cx| {
        let stats = migration.run(&mut cx).await?;
        cx.with_report(|report| {
            report
                .fields("migration")
                .value("node", node)
                .value("took_ns", stats.elapsed)
                .value("rounds", migration.rounds)
                .value("sent_bytes", stats.sent_bytes)
                .value("last_round_bytes", stats.last_round_bytes)
                .value("downtime_ns", stats.downtime);
        });
        Ok(())
    }))
}

/// Builds the manifest, the first record, which describes the VM to the destination. A VM inherits rules, such as
/// quotas, from its zone (a group of VMs) and from its parent VMs. The VM joins the zone of the same name on the
/// destination. Its parent VMs stay behind, so the manifest lists their rules as the VM's own.
fn manifest(cx: &KernelContext, claim: &VmClaim, disk_blocks: u64) -> VmManifest {
    let guests = cx.get::<Guests>();
    let name = &claim.settings.name;
    let mut options = claim.settings.spec.spelling.clone();
    options.retain(|option| !option.starts_with("parent="));
    if let Some(zone) = guests.zone_of(name) {
        options.push(format!("zone={zone}"));
    }
    let rules = guests
        .rules_of(name)
        .filter(|(of, ..)| guests.get(of).is_ok());
    VmManifest {
        options,
        is_scheduled: claim.settings.is_scheduled,
        rules: rules.map(|(.., rule)| rule.to_string()).collect(),
        disk_blocks,
        digest: claim.digest,
        ..VmManifest::for_migration(name, cx.config.current())
    }
}

fn now(cx: &mut TaskContext) -> Instant {
    cx.with(|kernel, _| kernel.now())
}

impl OutgoingMigration {
    pub(super) fn new(cx: &mut KernelContext, name: &str, node: u8) -> Result<Self, Failure> {
        let claim = VmClaim::new(cx, name)?;
        let now = cx.now();
        bulk_streams(cx)?;
        if !cx.get::<Cluster>().peers().any(|peer| peer.node == node) {
            return Err("no other node has that number; see cluster peers".into());
        }
        let guests = cx.get_mut::<Guests>();
        guests.check_childless(&claim.settings.name)?;
        let disk = claim.running(guests)?.disks.first().map(|it| it.volume);
        let disk_blocks = disk.map_or(0, |it| it.blocks);
        let unsent = VmRecordBuffer::with_manifest(&manifest(cx, &claim, disk_blocks));
        let stream = bulk_streams(cx)?.open(now, node, BulkService::Machines)?;
        let stream = MigrationStream::new(cx, stream);
        let disks = Vec::from_iter(disk.map(|it| (DiskAddress::Fixed(0), it)));
        Ok(Self::with_stream(cx, claim, stream, disks, unsent))
    }

    /// `unsent` has the first record.
    pub(super) fn with_stream(
        cx: &mut KernelContext,
        claim: VmClaim,
        stream: MigrationStream,
        disks: Vec<(DiskAddress, SizedVolume)>,
        unsent: VmRecordBuffer,
    ) -> Self {
        let now = cx.now();
        let cached_pages_max = CACHED_PAGES_MAX.min(cx.spare_heap_bytes() / 4 / PAGE_BYTES);
        let progress = Rc::default();
        if claim.settings.is_scheduled {
            cx.get_mut::<Guests>().scheduled_progress = Rc::downgrade(&progress);
        }
        Self {
            claim,
            stream,
            disks,
            unsent,
            responses: VmRecordBuffer::default(),
            page_cache: BTreeMap::new(),
            cached_pages_max,
            rounds: 0,
            busy_since: (cx.cpu().cores_present == 1).then_some(now),
            sent_bytes: 0,
            started_at: now,
            suspended_at: now,
            pre_copy_bytes: 0,
            progress,
        }
    }

    pub(super) async fn run(&mut self, cx: &mut TaskContext) -> Result<MigrationStats, Failure> {
        self.pre_copy(cx).await?;

        let saved = self.suspend(cx).await?;
        self.send_round(cx).await?;
        self.unsent.put_record(VmRecordKind::State, 0, &saved);
        self.sync(cx).await?;

        self.forward_frames(cx).await?;
        let is_paused = with_guests(cx, |guests, _| self.give_up(guests))?;
        let committed = self.commit(cx, is_paused.into()).await;
        let stats = committed.map_err(|Failure { text, .. }| {
            Failure::new(format_args!(
                "{text}; the machine has left this node, and may need vm resume on node {}",
                self.stream.id.node
            ))
        })?;

        self.forward_frames(cx).await?;
        self.send(cx, false).await?;
        if !self.disks.is_empty() {
            let name = VolumeName::truncated(&self.claim.settings.spec.volume);
            change_volumes(cx, VolumeOwner::Users, VolumeChange::Delete { name }).await?;
        }
        Ok(stats)
    }

    /// Sends rounds while the VM runs, until little remains.
    pub(crate) async fn pre_copy(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        self.sync(cx).await?;

        let mut shortest = COPY_TIMEOUT;
        let mut stalled_rounds = 0;
        while (shortest > SHORT_ROUND || self.rounds < 3)
            && stalled_rounds < 3
            && self.rounds < ROUNDS_MAX
        {
            let start = now(cx);
            self.send_round(cx).await?;
            self.sync(cx).await?;
            let elapsed = now(cx).since(start);
            if elapsed >= shortest {
                stalled_rounds += 1;
            }
            shortest = shortest.min(elapsed);
        }
        Ok(())
    }

    /// Begins the downtime: the VM stays suspended for the last round and the commit. Returns the VM's saved state.
    pub(super) async fn suspend(&mut self, cx: &mut TaskContext) -> Result<Vec<u8>, Failure> {
        self.suspended_at = now(cx);
        self.pre_copy_bytes = self.sent_bytes;
        self.busy_since = None;
        self.claim.suspend(cx).await
    }

    /// Sends everything in the first round, and afterwards the data dirtied since the previous round.
    pub(super) async fn send_round(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        self.rounds += 1;
        let is_first = self.rounds == 1;
        for index in 0..self.disks.len() {
            self.send_disk(cx, index).await?;
        }

        let batches = self.claim.batches(cx, !is_first).await?;
        for (done, batch) in batches.iter().enumerate() {
            self.note_position(CopiedPart::Memory, done, batches.len());
            self.send_pages(cx, batch).await?;
        }
        Ok(())
    }

    /// Records that this round has sent `done` of the `total` chunks or batches of `part`.
    fn note_position(&self, part: CopiedPart, done: usize, total: usize) {
        self.progress.update(|it| MigrationProgress {
            round: self.rounds,
            part,
            percent: done * 100 / total.max(1),
            ..it
        });
    }

    async fn send_disk(&mut self, cx: &mut TaskContext, index: usize) -> Result<(), Failure> {
        let is_first = self.rounds == 1;
        let (address, volume) = self.disks[index];
        let dirty = with_guests(cx, |guests, _| {
            let mut disks = self.claim.running(guests)?.disks.iter_mut();
            let disk = disks.find(|it| it.address == address && it.volume.id == volume.id);
            let disk = disk.ok_or("a disk has been detached")?;
            Ok::<_, Failure>(disk.dirty_chunks.replace(BTreeSet::new()))
        })?;

        let mut all = 0..0;
        let mut listed = dirty.unwrap_or_default();
        match address {
            DiskAddress::Fixed(_) if is_first => all = 0..volume.blocks.div_ceil(CHUNK_BLOCKS),
            DiskAddress::Slot(_) if is_first => listed = mapped_chunks(cx, volume).await?,
            DiskAddress::Slot(_) if listed.len() > DIRTY_CHUNKS_MAX => {
                return Err("its files change faster than they can be copied".into());
            }
            _ => {}
        }

        let total = all.end as usize + listed.len();
        for (done, chunk) in all.chain(listed).enumerate() {
            self.note_position(CopiedPart::Disk, done, total);
            let data = read_chunk(cx, volume, chunk).await?;
            let number = disk_number(index, chunk);
            let (blocks, _) = data.bytes().as_chunks();
            if blocks.iter().any(|block| block != EMPTY_PAGE) {
                self.unsent
                    .put_record(VmRecordKind::Disk, number, data.bytes());
            } else if !is_first {
                self.unsent.put_record(VmRecordKind::Disk, number, &[]);
            }
            self.send_and_yield(cx).await?;
        }
        Ok(())
    }

    async fn send_pages(&mut self, cx: &mut TaskContext, batch: &PageBatch) -> Result<(), Failure> {
        let is_first = self.rounds == 1;
        let pages = self
            .claim
            .with_board(cx, |_, board, _| {
                let dirty = board.memory.write_protect(batch);
                if is_first {
                    board.memory.used_page_numbers(batch)
                } else {
                    dirty
                }
            })
            .await?;
        if pages.is_empty() {
            return self.send_and_yield(cx).await;
        }

        for numbers in pages.chunks(PAGES_PER_TICK) {
            self.claim
                .with_board(cx, |_, board, _| {
                    for number in numbers {
                        let page = board.read_page(*number);
                        let copy = self.page_cache.remove(number);
                        let known = match copy.as_deref() {
                            None if is_first => Some(EMPTY_PAGE),
                            cached => cached,
                        };
                        self.unsent.put_page(*number, &page, known);
                        if !is_first && self.page_cache.len() < self.cached_pages_max {
                            self.page_cache.insert(*number, Box::new(page));
                        }
                    }
                })
                .await?;
            self.send_and_yield(cx).await?;
        }
        Ok(())
    }

    async fn send_and_yield(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        self.send(cx, false).await?;
        if self.busy_since.is_none_or(|since| now(cx) < since + SLICE) {
            return next_tick(cx, Duration::ZERO).await;
        }
        let until = now(cx) + SLICE;
        poll_guests(cx, SLICE, |_, kernel| {
            let may_continue = kernel.now() >= until || kernel.jobs.pending_count() == 0;
            Ok(may_continue.then_some(()))
        })
        .await?;
        self.busy_since = Some(now(cx));
        Ok(())
    }

    /// Makes sure that the VM never runs on this node again. Returns whether a user has paused it.
    pub(crate) fn give_up(&self, guests: &mut Guests) -> Result<bool, Failure> {
        // Refuse if this node is shutting down. The node may already have pressed the VM's power button, and the guest
        // would then shut down on the destination.
        guests.check_node_stays_on()?;
        guests.check_childless(&self.claim.settings.name)?;
        guests.is_changed = true;
        let running = self.claim.running(guests)?;
        running.has_migrated = true;
        Ok(running.is_paused)
    }

    /// Sends the `Commit` record with `number`, and waits until the destination runs the VM. Call after `give_up`.
    pub(crate) async fn commit(
        &mut self,
        cx: &mut TaskContext,
        number: u64,
    ) -> Result<MigrationStats, Failure> {
        self.unsent.put_record(VmRecordKind::Commit, number, &[]);
        self.sync(cx).await?;
        let ended = now(cx);
        Ok(MigrationStats {
            elapsed: ended.since(self.started_at),
            last_round_bytes: self.sent_bytes - self.pre_copy_bytes,
            sent_bytes: self.sent_bytes,
            downtime: ended.since(self.suspended_at),
        })
    }

    /// Queues for the destination the network frames that reached this node but were not delivered to the suspended VM.
    /// Otherwise the frames would be lost, and their senders would retransmit them only after a timeout.
    pub(super) async fn forward_frames(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        let frames = self.claim.with_board(cx, |running, board, kernel| {
            let link = running.link.as_mut()?;
            Some(link.take_undelivered(kernel, board))
        });
        for frame in frames.await?.unwrap_or_default() {
            self.unsent.put_record(
                VmRecordKind::Frame,
                (frame.offload != Offload::None).into(),
                &frame.bytes,
            );
        }
        Ok(())
    }

    /// Waits until the destination has applied all records.
    pub(super) async fn sync(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        self.unsent.put_record(VmRecordKind::Sync, 0, &[]);
        self.send(cx, true).await
    }

    async fn send(&mut self, cx: &mut TaskContext, awaits_ack: bool) -> Result<(), Failure> {
        poll_guests(cx, SLOW_POLL, |_, kernel| {
            let bulk = bulk_streams(kernel)?;
            let mut bytes = [0; 512];
            let count = bulk.read(self.stream.id, &mut bytes)?;
            self.responses.feed(&bytes[..count]);
            match self.responses.next_record()? {
                Some((VmRecordKind::Done, ..)) if awaits_ack => return Ok(Some(())),
                Some((.., reason)) => {
                    return Err(Failure::new(format_args!(
                        "node {}: {}",
                        self.stream.id.node,
                        String::from_utf8_lossy(reason)
                    )));
                }
                None => {}
            }
            let count = bulk.write(self.stream.id, &self.unsent.bytes)?;
            self.unsent.bytes.drain(..count);
            self.sent_bytes += count;
            self.progress.update(|it| MigrationProgress {
                sent_bytes: self.sent_bytes,
                elapsed_ns: kernel.now().since(self.started_at).as_nanos(),
                ..it
            });
            let is_done = self.unsent.bytes.is_empty() && !awaits_ack;
            Ok(is_done.then_some(()))
        })
        .await
    }
}

pub(super) struct OwnedRecord {
    pub kind: VmRecordKind,
    pub number: u64,
    pub bytes: Vec<u8>,
}

/// The destination's end of a migration's stream, for any kind of VM.
pub(crate) struct MigrationReceiver {
    stream: MigrationStream,
    records: VmRecordBuffer,
    /// The volumes of the disks that are copied. Each is opened only once. A remount of the storage pool may lose
    /// earlier writes, but it also invalidates these handles. So the migration fails instead of continuing with a
    /// damaged disk.
    pub disks: Vec<SizedVolume>,
    /// The indices of the `disks` that have been written since their last flush.
    unflushed: Vec<usize>,
    /// The space that the `disks` must leave free in the pool.
    pool_reserve_bytes: u64,
}

impl MigrationReceiver {
    pub(super) fn new(cx: &mut KernelContext, id: BulkStreamId, pool_reserve_bytes: u64) -> Self {
        Self {
            stream: MigrationStream::new(cx, id),
            records: VmRecordBuffer::default(),
            disks: Vec::new(),
            unflushed: Vec::new(),
            pool_reserve_bytes,
        }
    }

    /// Sends a record to the source. The write always fits into the stream's buffer, because the source waits for each
    /// answer before it asks for another.
    pub(super) fn answer(
        &self,
        cx: &mut KernelContext,
        kind: VmRecordKind,
        text: &str,
    ) -> Result<usize, Failure> {
        let mut answer = VmRecordBuffer::default();
        answer.put_record(kind, 0, text.as_bytes());
        Ok(bulk_streams(cx)?.write(self.stream.id, &answer.bytes)?)
    }

    pub(crate) fn refuse(&self, cx: &mut KernelContext, reason: &str) {
        // Ignore errors, because the stream itself may have failed.
        let _ = self.answer(cx, VmRecordKind::Refused, reason);
    }

    pub(super) fn check_free_space(&self, cx: &KernelContext, bytes: u64) -> Result<(), Failure> {
        let free_bytes = cx.get::<Storage>().volumes.writable_blocks() * BLOCK_BYTES as u64;
        if free_bytes < bytes.saturating_add(self.pool_reserve_bytes) {
            return Err(
                "the pool has no room for the container's files; see storage status".into(),
            );
        }
        Ok(())
    }

    /// Writes all rounds to `memory` and to the `disks`, and returns the VM's saved state.
    pub(super) async fn receive_rounds(
        &mut self,
        cx: &mut TaskContext,
        memory: &mut GuestMemory,
    ) -> Result<Vec<u8>, Failure> {
        loop {
            let record = self.next_record(cx, Some(&mut *memory)).await?;
            match record.kind {
                VmRecordKind::Disk => self.write_chunk(cx, &record).await?,
                VmRecordKind::State => return Ok(record.bytes),
                _ => return Err(STATE_DAMAGED.into()),
            }
        }
    }

    async fn write_chunk(
        &mut self,
        cx: &mut TaskContext,
        record: &OwnedRecord,
    ) -> Result<(), Failure> {
        // The guest may have filled its disks since the migration began.
        cx.with(|kernel, _| self.check_free_space(kernel, 0))?;

        let (index, chunk) = split_disk_number(record.number);
        let volume = *self.disks.get(index).ok_or(STATE_DAMAGED)?;
        let request = chunk_transfer(volume, chunk, &record.bytes)?;
        transfer(cx, request, &record.bytes).await?;
        if !self.unflushed.contains(&index) {
            self.unflushed.push(index);
        }
        Ok(())
    }

    /// Tells the source that this node can run the VM `name`, and passes forwarded frames to it until the source has
    /// given it up. Returns the number of the `Commit` record.
    pub(crate) async fn wait_for_commit(
        &mut self,
        cx: &mut TaskContext,
        name: &str,
    ) -> Result<u64, Failure> {
        loop {
            let record = self.next_record(cx, None).await?;
            match record.kind {
                VmRecordKind::Frame => with_guests(cx, |guests, _| {
                    queue_frame(guests, name, record.number, &record.bytes)
                })?,
                VmRecordKind::Commit => return Ok(record.number),
                _ => return Err(STATE_DAMAGED.into()),
            }
        }
    }

    /// Applies `Memory` and `Sync` records, and returns the first record of another kind.
    pub(super) async fn next_record(
        &mut self,
        cx: &mut TaskContext,
        mut memory: Option<&mut GuestMemory>,
    ) -> Result<OwnedRecord, Failure> {
        loop {
            let read = poll_guests(cx, SLOW_POLL, |_, kernel| {
                self.read(kernel, memory.as_deref_mut())
            });
            let record = read.await?;
            if record.kind != VmRecordKind::Sync {
                return Ok(record);
            }

            while let Some(index) = self.unflushed.pop() {
                transfer(cx, VolumeTransfer::flush(self.disks[index].id), &[]).await?;
            }
            cx.with(|kernel, _| self.answer(kernel, VmRecordKind::Done, ""))?;
        }
    }

    /// Writes the pages that have arrived to `memory`, up to the next record of another kind. The stream's receive
    /// window bounds the work of one call.
    fn read(
        &mut self,
        cx: &mut KernelContext,
        mut memory: Option<&mut GuestMemory>,
    ) -> Result<Option<OwnedRecord>, Failure> {
        let mut buffer = [0; 8192];
        loop {
            match self.records.next_record()? {
                Some((VmRecordKind::Memory, address, bytes)) => {
                    let memory = memory.as_deref_mut().ok_or(STATE_DAMAGED)?;
                    match memory.write(address, bytes) {
                        Some(()) if !memory.must_wait() => {}
                        _ if memory.is_elastic() => return Err(NO_MEMORY.into()),
                        // All pages are reserved, so the address is wrong.
                        _ => return Err(STATE_DAMAGED.into()),
                    }
                }
                Some((kind, number, bytes)) => {
                    return Ok(Some(OwnedRecord {
                        kind,
                        number,
                        bytes: bytes.into(),
                    }));
                }
                None => match bulk_streams(cx)?.read(self.stream.id, &mut buffer)? {
                    0 => return Ok(None),
                    count => self.records.feed(&buffer[..count]),
                },
            }
        }
    }
}

/// How much of an incoming VM this node has.
enum Arrival {
    Nothing,
    /// The volume that was created for the VM. It is deleted if the migration fails now.
    Volume(VolumeName),
    /// The whole VM of this name, paused.
    Complete(String),
    Committed,
}

impl Guests {
    pub(super) fn step_streams(&mut self, cx: &mut KernelContext) {
        // While no migration is running, check for new incoming streams only when the control loop has just visited all
        // subsystems. It does so shortly after any event, so no stream is missed. Checking more often would be
        // wasteful, because each access to `Cluster` makes the control loop run that subsystem again.
        if self.streams.is_empty() && !cx.is_end_of_round() {
            return;
        }
        let Ok(streams) = bulk_streams(cx) else {
            return;
        };

        for (stream, _) in self.streams.extract_if(.., |(_, open)| open.is_closed()) {
            streams.close(stream);
        }
        while let Ok(streams) = bulk_streams(cx)
            && let Some(id) = streams.accept(BulkService::Machines)
        {
            self.keep_task(cx.start_task(NO_TIMEOUT, async move |cx| serve(cx, id).await));
        }
    }

    /// Creates an incoming VM from its restored `parts`, and leaves it paused. This can fail, so it happens before the
    /// commit, while the source can still keep the VM. The commit then only has to resume the VM.
    fn add_incoming(
        &mut self,
        cx: &mut KernelContext,
        manifest: &VmManifest,
        settings: &VmSettings,
        parts: VmParts,
    ) -> Result<(), Failure> {
        let rules = parse_rules(&manifest.rules).map_err(|(_, failure)| failure)?;
        self.check_expected(settings)?;
        self.start_copy(cx, settings.clone(), rules, parts, manifest.digest)?;
        self.find(&manifest.name)?.running_mut()?.is_paused = true;

        if !settings.is_scheduled {
            let vm = VmConfig::new(&settings.spec, manifest.rules.clone());
            ConfigChange::by_kernel("vm migrate").record(cx, |config| {
                config.put(&manifest.name, &vm);
                manifest.restore_owner(config);
            });
        }
        Ok(())
    }

    fn on_commit(&mut self, name: &str, is_paused: bool) -> Result<(), Failure> {
        let settings = self.get(name)?.settings.clone();
        if let Some(has_arrived) = self.check_expected(&settings)? {
            *has_arrived = true;
        }
        let running = self.find(name)?.running_mut()?;
        running.is_paused = is_paused;
        if let Some(link) = &mut running.link {
            link.announce();
        }
        self.is_changed = true;
        Ok(())
    }
}

/// Receives the VM that another node sends on the stream `id`, and cleans up if the stream ends early.
async fn serve(mut cx: TaskContext, id: BulkStreamId) -> Result<(), Failure> {
    let mut receiver = cx.with(|kernel, _| MigrationReceiver::new(kernel, id, 0));
    let mut arrival = Arrival::Nothing;
    let received = Box::pin(receive(&mut cx, &mut receiver, &mut arrival)).await;
    let Err(Failure { text: reason, .. }) = received else {
        return Ok(());
    };

    let node = id.node;
    with_guests(&mut cx, |guests, kernel| {
        receiver.refuse(kernel, &reason);
        match &arrival {
            Arrival::Committed => {}
            Arrival::Complete(name)
                if guests.get(name).is_ok_and(|it| !it.settings.is_scheduled) =>
            {
                let text = format_args!(
                    "{name} is paused; resume it only if node {node} does not have it: {reason}"
                );
                kernel.write_log(Level::Error, "vm", text);
            }
            _ => {
                let text = format_args!("migration from node {node} failed: {reason}");
                kernel.write_log(Level::Warn, "vm", text);
            }
        }
        if let Arrival::Volume(name) = arrival {
            let deletion = VolumeChange::Delete { name };
            let client = &mut guests.volume_client;
            client.submit_change(kernel, VolumeOwner::Users, deletion);
        }
    });
    Ok(())
}

async fn receive(
    cx: &mut TaskContext,
    receiver: &mut MigrationReceiver,
    arrival: &mut Arrival,
) -> Result<(), Failure> {
    let first = receiver.next_record(cx, None).await?;
    if first.kind != VmRecordKind::Manifest {
        return Err(STATE_DAMAGED.into());
    }
    let manifest = VmManifest::parse(first.number, &first.bytes)?;
    let name = &manifest.name;
    let settings = VmSettings {
        is_scheduled: manifest.is_scheduled,
        ..VmSettings::parse(name, &manifest.options)?
    };
    let mut parts = with_guests(cx, |guests, kernel| {
        guests.check_new(&settings)?;
        guests.new_parts(kernel, &settings)
    })?;

    let volume = &settings.spec.volume;
    if !volume.is_empty() {
        let bytes = manifest.disk_blocks.saturating_mul(BLOCK_BYTES as u64);
        let owner = manifest.owner.as_deref().and_then(Subject::parse);
        let creation = volume_client::creation(volume, bytes, owner.and_then(Subject::user));
        change_volumes(cx, VolumeOwner::Users, creation).await?;
        *arrival = Arrival::Volume(VolumeName::truncated(volume));
        let disk = cx.with(|kernel, _| volume_client::find(kernel, VolumeOwner::Users, volume))?;
        receiver.disks.push(disk);
    }

    let saved = receiver.receive_rounds(cx, &mut parts.board.memory).await?;
    parts.restore(&saved)?;
    with_guests(cx, |guests, kernel| {
        guests.add_incoming(kernel, &manifest, &settings, parts)
    })?;
    *arrival = Arrival::Complete(name.clone());

    let is_paused = receiver.wait_for_commit(cx, name).await? != 0;
    with_guests(cx, |guests, _| guests.on_commit(name, is_paused))?;
    *arrival = Arrival::Committed;
    cx.with(|kernel, _| {
        let text = format_args!("{name}: arrived from node {}", receiver.stream.id.node);
        kernel.write_log(Level::Info, "vm", text);
    });

    // No second commit follows, but the source forwards more frames until it closes the stream.
    receiver.wait_for_commit(cx, name).await.map(drop)
}
