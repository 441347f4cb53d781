//! Mounts the pool from one of its disks, and reads its volumes.

use std::ops::Range;

use rayos_base::time::Instant;
use rayos_block::{IoCompletion, IoPriority};
use rayos_partition::{DiskLayout, log_setup};
use rayos_volumes::limits::VOLUME_REQUEST_BLOCKS_MAX;
use rayos_volumes::{
    BLOCK_BYTES, BLOCK_SECTORS, ChangeBase, DamageKind, Journal, JournalError, Lsn, MemberLocation,
    MemberLocations, PoolRow, VolumeCaller, VolumeChange, VolumeError, VolumeId, VolumeName,
    VolumeOperation, VolumeOwner, VolumeRequest, VolumeTable, Volumes,
};
use rayos_wal::LogArea;

use super::device::{Buffers, Device, Engine};
use super::log::LogReader;
use crate::Result;
use crate::extraction::BlockSink;
use crate::output::Output;
use crate::progress::Progress;

const READ_BLOCKS: u64 = VOLUME_REQUEST_BLOCKS_MAX as u64;

type VolumeResult<T> = std::result::Result<T, VolumeError>;

pub(super) struct Pool {
    pub device: Device,
    pub row: PoolRow,
    engine: PoolEngine,
}

struct PoolEngine {
    volumes: Box<Volumes>,
    journal: NullJournal,
}

/// No later mount will look for what this one commits.
struct NullJournal {
    sectors: u64,
    last: u64,
}

/// A volume that can be read.
#[derive(Clone, Copy)]
pub(super) struct OpenVolume {
    pub id: VolumeId,
    /// An attached volume serves only its tenant.
    caller: VolumeCaller,
}

impl Journal for NullJournal {
    fn append(&mut self, _: &[u8]) -> std::result::Result<Lsn, JournalError> {
        self.last += 1;
        Ok(Lsn(self.last))
    }

    fn is_durable(&self, _: Lsn) -> bool {
        true
    }

    fn has_failed(&self) -> bool {
        false
    }

    fn wants_checkpoint(&self) -> bool {
        false
    }

    fn checkpoint(&mut self, _: Lsn) {}

    fn sectors(&self) -> u64 {
        self.sectors
    }
}

impl Engine for PoolEngine {
    fn step(&mut self, device: &mut Device) {
        self.volumes.step(device.now, device, &mut self.journal);
    }

    fn on_done(&mut self, done: IoCompletion, _: &mut Device) {
        self.volumes.on_done(done);
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.volumes.next_deadline()
    }
}

impl Drop for PoolEngine {
    fn drop(&mut self) {
        let volumes = std::mem::replace(&mut self.volumes, Volumes::boxed());
        let buffers = volumes.into_buffers();
        buffers.into_iter().for_each(Buffers::release);
    }
}

impl Pool {
    pub(super) fn mount(
        mut device: Device,
        layout: &DiskLayout,
        skips_damage: bool,
        output: &mut Output<'_>,
    ) -> Result<Self> {
        let reader = LogReader {
            name: LogArea::VOLUMES.name,
            setup: log_setup(layout, &LogArea::VOLUMES),
            skips_damage,
        };
        let mut table = VolumeTable::new();
        let mut replay = |_, record: &[u8]| Ok(table.replay(record)?);
        let log = reader.replay(&mut device, output, &mut replay)?;
        let row = table.pool().ok_or("the disk has no pool")?.clone();

        let member = row.disks.iter().position(|it| *it == log.identity);
        let Some(member) = member.filter(|it| row.stale >> it & 1 == 0) else {
            return Err("this disk of a mirror was not filled yet; use another one".into());
        };
        let mut region = layout.pool;
        // The pool must not grow into the rest of its partition, which would take a walk of all block maps.
        region.sectors = region.sectors.min(u64::from(row.blocks) * BLOCK_SECTORS);
        let mut locations = MemberLocations::default();
        locations[member] = Some(MemberLocation {
            region,
            journal: log.identity,
            origin: row.origin,
        });

        let mut engine = PoolEngine {
            volumes: Volumes::boxed(),
            journal: NullJournal {
                sectors: log.sectors,
                last: 0,
            },
        };
        let volumes = &mut engine.volumes;
        volumes.swap_table(&mut table);
        // The view has the reason of a failure.
        let _ = volumes.mount(device.now, &locations, row.id, &mut Buffers);
        device.run(&mut engine, |it| (!it.volumes.is_mounting()).then_some(()))?;
        if let Some(failure) = engine.volumes.view().failure {
            return Err(format!("cannot mount the pool: {failure}").into());
        }
        Ok(Self {
            device,
            row,
            engine,
        })
    }

    pub(super) fn volumes(&self) -> &Volumes {
        &self.engine.volumes
    }

    pub(super) fn open(&self, owner: VolumeOwner, name: &str) -> Result<OpenVolume> {
        let id = self.volumes().volume_named(owner, name);
        let id = id.map_err(|_| format!("the pool lacks its volume {name}"))?;
        let mut caller = VolumeCaller::Kernel;
        self.volumes().visit_volumes(owner, &mut |volume| {
            if let Some(tenant) = volume.tenant.filter(|_| volume.name.as_str() == name) {
                caller = VolumeCaller::Tenant(tenant);
            }
        });
        Ok(OpenVolume { id, caller })
    }

    /// Only volumes can be read, so this makes one in the overlay.
    pub(super) fn open_snapshot(&mut self, snapshot: &VolumeName) -> Result<OpenVolume> {
        let name = VolumeName::format(format_args!("rayos-recover.{}", self.engine.journal.last));
        let clone = VolumeChange::Clone {
            snapshot: snapshot.clone(),
            name: name.clone(),
            user: None,
        };
        let failed = |error| format!("cannot open the snapshot: {error}");
        let change = self.engine.volumes.submit_change(VolumeOwner::Users, clone);
        let change = change.map_err(failed)?;
        let poll = |engine: &mut PoolEngine| engine.volumes.poll_change(change);
        self.device.run(&mut self.engine, poll)?.map_err(failed)?;
        self.open(VolumeOwner::Users, &name)
    }

    /// Reads up to `READ_BLOCKS`. The inner error concerns only these blocks.
    pub(super) fn read(
        &mut self,
        volume: OpenVolume,
        blocks: Range<u64>,
    ) -> Result<VolumeResult<Vec<u8>>> {
        let count = blocks.end - blocks.start;
        let submitted = self.engine.volumes.submit(VolumeRequest {
            volume: volume.id,
            caller: volume.caller,
            tag: 0,
            operation: VolumeOperation::Read,
            block: blocks.start,
            blocks: count,
            data: Some(Buffers::take(READ_BLOCKS as usize * BLOCK_BYTES)),
            priority: IoPriority::DEFAULT,
        });
        let (result, request) = match submitted {
            Err((error, request)) => (Err(error), request),
            Ok(()) => {
                let poll = |engine: &mut PoolEngine| engine.volumes.next_completion();
                let done = self.device.run(&mut self.engine, poll)?;
                (done.result, done.request)
            }
        };

        let buffer = request.data.ok_or("a read has lost its buffer")?;
        let data = result.map(|()| buffer.bytes()[..count as usize * BLOCK_BYTES].to_vec());
        Buffers::release(buffer);
        Ok(data)
    }

    /// Passes the written blocks among the first `block_count` to `sink`.
    pub(super) fn copy(
        &mut self,
        volume: OpenVolume,
        block_count: u64,
        sink: &mut dyn BlockSink,
        progress: &Progress,
    ) -> Result {
        let mut start = 0;
        let mut end = block_count;
        while start < block_count {
            let mut rest = start..end;
            match self.list_extents(volume, &mut rest)? {
                Ok(extents) => {
                    for extent in extents {
                        self.copy_extent(volume, extent, sink, progress)?;
                    }
                    start = rest.start;
                }
                // A lost map page has kept a logged write in this range from being replayed. Bisect to find it.
                Err(VolumeError::ReadOnly) if end - start > 1 => end = start.midpoint(end),
                Err(error) => {
                    let reason = loss_reason(&error)?;
                    let lost_end = match error {
                        VolumeError::Damaged { damage } => damage.block + damage.blocks,
                        _ => end,
                    };
                    let lost = start..lost_end.clamp(start + 1, end);
                    start = lost.end;
                    sink.on_lost(lost.clone(), &describe_loss(&lost, reason))?;
                }
            }
            if start == end {
                end = block_count;
            }
        }
        Ok(())
    }

    /// Returns the extents of one leaf of the block map, and advances `rest`.
    fn list_extents(
        &mut self,
        volume: OpenVolume,
        rest: &mut Range<u64>,
    ) -> Result<VolumeResult<Vec<Range<u64>>>> {
        self.device.run(&mut self.engine, |engine| {
            let mut extents = Vec::new();
            let mut add = |blocks, _| extents.push(blocks);
            let volumes = &mut engine.volumes;
            match volumes.list_changes(volume.id, ChangeBase::Empty, rest, &mut add) {
                Err(VolumeError::Busy) => None,
                result => Some(result.map(|()| extents)),
            }
        })
    }

    fn copy_extent(
        &mut self,
        volume: OpenVolume,
        mut extent: Range<u64>,
        sink: &mut dyn BlockSink,
        progress: &Progress,
    ) -> Result {
        // After an error, the blocks before this one are read singly.
        let mut suspect_end = 0;
        while !extent.is_empty() {
            let count_max = if extent.start < suspect_end {
                1
            } else {
                READ_BLOCKS
            };
            let blocks = extent.start..extent.end.min(extent.start + count_max);
            match self.read(volume, blocks.clone())? {
                Ok(data) => sink.write(blocks.start, &data)?,
                Err(_) if count_max > 1 => {
                    suspect_end = blocks.end;
                    continue;
                }
                Err(error) => {
                    let reason = loss_reason(&error)?;
                    sink.on_lost(blocks.clone(), &describe_loss(&blocks, reason))?;
                }
            }
            progress.add((blocks.end - blocks.start) * BLOCK_BYTES as u64);
            extent.start = blocks.end;
        }
        Ok(())
    }
}

/// Fails if the error is not damage. The pool's own texts give advice that needs a node.
fn loss_reason(error: &VolumeError) -> Result<&'static str> {
    match error {
        VolumeError::Damaged { damage } => Ok(match damage.kind {
            DamageKind::Data => "checksum mismatch",
            DamageKind::Poisoned => "it was lost on another node",
            DamageKind::Unreadable(_) => "the disk cannot read it",
            DamageKind::Map(_) => "its block map is damaged",
        }),
        VolumeError::ReadOnly => Ok("a block map is damaged"),
        _ => Err(error.into()),
    }
}

fn describe_loss(blocks: &Range<u64>, reason: &str) -> String {
    let offset = blocks.start * BLOCK_BYTES as u64;
    format!("the data at byte {offset} is lost ({reason})")
}
