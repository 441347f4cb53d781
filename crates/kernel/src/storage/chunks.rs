//! Runs the store of logs, metrics and events on a volume of the pool.

use super::Storage;
use super::volume_client::{VolumeClient, VolumeTransfer, VolumeTransferResult, WRITE, creation};
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, TaskContext, uses};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Range;
use core::task::Poll;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;
use rayos_history::{
    Chunk, ChunkFault, ChunkIoError, ChunkIoResult, ChunkOperation, ChunkStore, Cursor, PoolSpace,
    VOLUME_BYTES,
};
use rayos_volumes::{
    BLOCK_BYTES, DamageKind, VolumeCaller, VolumeError, VolumeId, VolumeOperation, VolumeOwner,
};

uses!(Chunks: Storage);

pub const ENTRY: SubsystemEntry = SubsystemEntry::with_constructor(new);

const VOLUME_NAME: &str = "rayos.history";
/// One more than the store's writes, so that a flood leaves one to readers.
const REQUESTS_MAX: usize = 4;
/// The lowest that gets a share of a busy disk.
const PRIORITY: IoPriority = IoPriority::best_effort(7);
/// An idle store looks at the pool only this often, because most ticks are those of other work.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A transient disk fault looks like a bad sector, and the store deletes lost data. So a block counts as lost only if
/// it fails again after this long. New metrics may have to wait in memory meanwhile.
const LOST_AFTER: Duration = Duration::from_secs(30);
const UNREADABLE_BLOCKS_MAX: usize = 1024;

pub struct Chunks {
    pub store: ChunkStore,
    client: VolumeClient,
    /// Whether the boot has found out if there is a pool.
    has_started: bool,
    was_pool_ready: bool,
    check_at: Instant,
    unreadable: UnreadableBlocks,
    running: Vec<RunningRequest>,
}

struct RunningRequest {
    blocks: Range<u64>,
    reply: PoolReply,
    /// `None` for a probe of an unreadable block.
    sender: Option<Sender<ChunkIoResult>>,
}

enum PoolReply {
    Creation(Receiver<Result<(), VolumeError>>),
    Read(Receiver<VolumeTransferResult>),
    Other(Receiver<VolumeTransferResult>),
}

impl PoolReply {
    fn take_result(&self) -> Option<Result<Vec<u8>, VolumeError>> {
        Some(match self {
            Self::Creation(reply) => reply.try_recv()?.ok()?.map(|()| Vec::new()),
            Self::Read(reply) => reply.try_recv()?.ok()?.map(|it| it.bytes().to_vec()),
            Self::Other(reply) => reply.try_recv()?.ok()?.map(|_| Vec::new()),
        })
    }
}

/// The first read error of each block or map page, by the start and end of the blocks that it affects.
///
/// An error is forgotten once a request for one of these blocks succeeds, or the whole volume is intact. No query may
/// need the block for months, so a probe reads it after `LOST_AFTER`. Otherwise two transient faults would look like
/// one that lasts.
#[derive(Default)]
struct UnreadableBlocks(SortedMap<(u64, u64), ReadError>);

#[derive(Clone, Copy)]
struct ReadError {
    /// An error from then on means that the data is lost.
    lost_at: Instant,
    is_probed: bool,
}

impl UnreadableBlocks {
    /// Records that `blocks` were read, overwritten or discarded.
    fn on_success(&mut self, blocks: &Range<u64>) {
        self.0
            .retain(|&(start, end), _| end <= blocks.start || start >= blocks.end);
    }

    /// Returns whether the error means that data is lost.
    fn on_error(&mut self, now: Instant, error: &VolumeError) -> bool {
        let VolumeError::Damaged { damage } = error else {
            return false;
        };
        if !matches!(damage.kind, DamageKind::Unreadable(_)) {
            return true;
        }
        let affected = (damage.block, damage.block + damage.blocks);
        let first = self.0.get(&affected).copied();
        if first.is_none() && self.0.len() < UNREADABLE_BLOCKS_MAX {
            let error = ReadError {
                lost_at: now + LOST_AFTER,
                is_probed: false,
            };
            self.0.insert(affected, error);
        }
        first.is_some_and(|it| now >= it.lost_at)
    }

    fn next_probe_at(&self) -> Option<Instant> {
        let waiting = self.0.values().filter(|it| !it.is_probed);
        waiting.map(|it| it.lost_at).min()
    }

    /// Returns a block whose probe is due. Each block is returned once.
    fn take_probe(&mut self, now: Instant) -> Option<u64> {
        let mut errors = self.0.iter_mut();
        let (&(block, _), error) = errors.find(|(_, it)| !it.is_probed && now >= it.lost_at)?;
        error.is_probed = true;
        Some(block)
    }
}

fn to_chunk_error(error: &VolumeError, is_lost: bool) -> ChunkIoError {
    let fault = match error {
        _ if !is_lost => ChunkFault::Transient,
        VolumeError::Damaged { damage } if damage.is_in_map() => ChunkFault::LostMap {
            end_block: damage.block + damage.blocks,
        },
        _ => ChunkFault::LostBlock,
    };

    // The node has the only copy of its history, so it leaves the deletion to an admin.
    let text = if matches!(fault, ChunkFault::LostMap { .. }) {
        format!(
            "the history's block map is damaged; to give up the old history, run storage system delete history {VOLUME_NAME}"
        )
    } else {
        error.to_string()
    };
    ChunkIoError { fault, text }
}

fn new(cx: &mut KernelContext) -> Box<dyn Subsystem> {
    Box::new(Chunks {
        store: ChunkStore::new(cx.memory().total_bytes),
        client: VolumeClient::new(VolumeCaller::History),
        has_started: false,
        was_pool_ready: false,
        check_at: Instant::ZERO,
        unreadable: UnreadableBlocks::default(),
        running: Vec::new(),
    })
}

/// Returns the next chunk that overlaps the cursor's range. Waits for the mount, and skips damaged data.
///
/// All cursors together get a bounded number of bytes in a tick, so a loop over this need not yield.
pub(crate) async fn next_chunk(cx: &mut TaskContext, cursor: &mut Cursor) -> Option<Chunk> {
    cx.poll_each_tick(
        |kernel| match cursor.poll_next(&mut kernel.get_mut::<Chunks>().store) {
            Poll::Ready(chunk) => Some(chunk),
            Poll::Pending => None,
        },
    )
    .await
}

impl Chunks {
    fn is_due(&self, cx: &KernelContext) -> bool {
        let now = cx.now();
        let has_pool_changed = cx.get::<Storage>().volumes.is_ready() != self.was_pool_ready;
        let has_work =
            !self.store.is_ready() || self.store.next_deadline().is_some_and(|at| at <= now);
        has_pool_changed || has_work || now >= self.check_at
    }

    fn run_store(&mut self, cx: &mut KernelContext) {
        let storage = cx.get::<Storage>();
        self.check_at = cx.now() + CHECK_INTERVAL;
        self.was_pool_ready = storage.volumes.is_ready();
        let was_ready = self.store.is_ready();
        self.has_started = self.has_started || (cx.accepts_commands() && !storage.is_preparing());
        if !self.has_started {
            return;
        }
        let volumes = &storage.volumes;
        let found = volumes.volume_named(VolumeOwner::History, VOLUME_NAME);
        let has_pool = matches!(found, Ok(_) | Err(VolumeError::NoVolume));
        // A new volume has its name before it takes requests.
        let is_creating = self
            .running
            .iter()
            .any(|it| matches!(it.reply, PoolReply::Creation(_)));
        let volume = found.ok().filter(|_| !is_creating);
        if !volume.is_some_and(|it| volumes.is_damaged(it)) {
            self.unreadable = UnreadableBlocks::default();
        }
        self.store.step(has_pool.then(|| PoolSpace {
            size_bytes: volumes.view().size_bytes,
            free_bytes: volumes.writable_blocks() * BLOCK_BYTES as u64,
            volume: volume.map(|it| (volumes.unmounts() << 32) | u64::from(it.number())),
        }));
        if self.store.is_ready() != was_ready {
            cx.request_tick();
        }
        while self.running.len() < REQUESTS_MAX
            && self.store.has_request()
            && self.client.has_capacity(cx)
            && let Some(request) = self.store.next_request()
        {
            let blocks = match &request.operation {
                ChunkOperation::Read(blocks)
                | ChunkOperation::Write(blocks, _)
                | ChunkOperation::Discard(blocks) => blocks.clone(),
                ChunkOperation::Create | ChunkOperation::Flush => 0..0,
            };
            let reply = self.submit(cx, volume.unwrap_or_default(), request.operation);
            self.running.push(RunningRequest {
                blocks,
                reply,
                sender: Some(request.reply),
            });
        }

        if let Some(volume) = volume
            && self.running.len() < REQUESTS_MAX
            && self.client.has_capacity(cx)
            && let Some(block) = self.unreadable.take_probe(cx.now())
        {
            let blocks = block..block + 1;
            let reply = self.submit(cx, volume, ChunkOperation::Read(blocks.clone()));
            self.running.push(RunningRequest {
                blocks,
                reply,
                sender: None,
            });
        }
    }

    fn submit(
        &mut self,
        cx: &mut KernelContext,
        volume: VolumeId,
        operation: ChunkOperation,
    ) -> PoolReply {
        let (operation, blocks, bytes) = match operation {
            ChunkOperation::Create => {
                let change = creation(VOLUME_NAME, VOLUME_BYTES, None);
                return PoolReply::Creation(self.client.submit_change(
                    cx,
                    VolumeOwner::History,
                    change,
                ));
            }
            ChunkOperation::Read(blocks) => (VolumeOperation::Read, blocks, Vec::new()),
            ChunkOperation::Write(blocks, bytes) => (WRITE, blocks, bytes),
            ChunkOperation::Discard(blocks) => (VolumeOperation::Discard, blocks, Vec::new()),
            ChunkOperation::Flush => (VolumeOperation::Flush, 0..0, Vec::new()),
        };

        let transfer = VolumeTransfer::new(volume, operation, &blocks);
        let reply = self.client.submit_with(PRIORITY, cx, transfer, |buffer| {
            let (data, padding) = buffer.split_at_mut(bytes.len());
            data.copy_from_slice(&bytes);
            padding.fill(0);
        });
        if operation == VolumeOperation::Read {
            PoolReply::Read(reply)
        } else {
            PoolReply::Other(reply)
        }
    }
}

impl Subsystem for Chunks {
    fn step(&mut self, cx: &mut KernelContext) {
        self.client.step(cx);
        let running_count = self.running.len();
        self.running.retain(|request| {
            let Some(result) = request.reply.take_result() else {
                return true;
            };
            if result.is_ok() {
                self.unreadable.on_success(&request.blocks);
            }
            let result = result.map_err(|error| {
                let is_lost = self.unreadable.on_error(cx.now(), &error);
                to_chunk_error(&error, is_lost)
            });
            if let Some(sender) = &request.sender {
                sender.send_replace(result);
            }
            false
        });
        let has_completions = self.running.len() < running_count;
        // Cursors and writers may be waiting.
        if has_completions || self.store.is_throttling() {
            cx.wake_all();
        }
        self.store.begin_tick(cx.now());
        if has_completions || self.is_due(cx) {
            self.run_store(cx);
        }
    }

    fn send(&mut self, cx: &mut KernelContext) {
        if self.store.has_request() {
            self.run_store(cx);
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        // Another subsystem may have stepped the pool.
        let has_completions = !cx.get::<Storage>().volumes.history_done.is_empty();
        if self.client.has_submitted || has_completions {
            return Some(cx.now());
        }

        let probe_at = self.unreadable.next_probe_at();
        let probe_at = probe_at.map(|at| at.max(self.check_at));
        self.store.next_deadline().into_iter().chain(probe_at).min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.store.is_ready() && self.running.is_empty() && !self.store.has_request()
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if let Some(reason) = self.store.failure() {
            visit(
                "storage status",
                format_args!("new logs, metrics and events are only in memory: {reason}"),
            );
        }
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.store.counters.visit(&[], visit);
    }

    fn quiesce(&mut self) {
        self.store.quiesce();
    }

    fn is_quiesced(&self, _: &KernelContext) -> bool {
        self.store.is_durable() || !self.store.is_persistent()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::disk::DiskError;
    use rayos_block::IoError;
    use rayos_volumes::VolumeDamage;

    fn read_error(block: u64, blocks: u64) -> VolumeError {
        let error = IoError::Disk(DiskError::Device { sector: 0 });
        let damage = VolumeDamage {
            block,
            blocks,
            sector: 0,
            disk: 0,
            kind: DamageKind::Unreadable(error),
        };
        VolumeError::Damaged { damage }
    }

    #[test]
    fn a_block_that_was_read_between_two_errors_is_not_lost() {
        let mut unreadable = UnreadableBlocks::default();
        for block in [1, 2] {
            assert!(!unreadable.on_error(Instant::ZERO, &read_error(block, 1)));
        }
        unreadable.on_success(&(0..2));
        let later = Instant::ZERO + LOST_AFTER;
        assert!(!unreadable.on_error(later, &read_error(1, 1)));
        assert!(unreadable.on_error(later, &read_error(2, 1)));
    }

    #[test]
    fn a_map_page_that_was_used_between_two_errors_is_not_lost() {
        let mut unreadable = UnreadableBlocks::default();
        let pages = [read_error(0, 100), read_error(100, 100)];
        for page in &pages {
            assert!(!unreadable.on_error(Instant::ZERO, page));
        }
        unreadable.on_success(&(99..100));
        let later = Instant::ZERO + LOST_AFTER;
        assert!(!unreadable.on_error(later, &pages[0]));
        assert!(unreadable.on_error(later, &pages[1]));
    }
}
